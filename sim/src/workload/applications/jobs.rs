//! The topics that [workers](super::worker) read, their producers, and an administrator who changes them.

use super::{DELIVERY_TIMEOUT, Deployment, Process, topic};
use crate::history::{self, Attempt, EventKind, Outcome, Tp};
use crate::run_plan::TopicPlan;
use crate::workload::produce::value_of;
use crate::world::ClientSoftware;
use rand::RngExt;
use strandline_client::{
    Acks, Client, ErrorCode, NewTopic, OffsetSpec, ReadOptions, Record, Result, TopicPartition,
};

/// A topic that gets more partitions.
pub const JOBS: &str = "jobs";
/// A topic that is deleted and created again.
pub const DRAFTS: &str = "drafts";
const MOST_PARTITIONS: i32 = 6;

/// Both topics as they begin.
pub fn topics() -> Vec<TopicPlan> {
    vec![topic(JOBS, 2), topic(DRAFTS, 2)]
}

/// A producer that lets the SDK choose partitions, and is deployed again now and then.
pub fn producer(deployment: &Deployment, topic: &'static str) -> ClientSoftware {
    deployment.supervise(async move |process| match produce(process, topic).await {
        // The deletion of a topic fails the records for it.
        Err(error) if topic == DRAFTS && error.code() == Some(ErrorCode::UnknownTopicOrPartition) => Ok(()),
        ended => ended,
    })
}

async fn produce(process: &mut Process, topic: &str) -> Result<()> {
    let producer = process.client.producer().delivery_timeout(DELIVERY_TIMEOUT).build()?;
    let recorder = process.world.recorder.clone();
    let name = process.world.name.clone();
    let session = recorder.new_session();
    while process.runs() && process.rng.random_bool(0.95) {
        let mut handles = Vec::new();
        for _ in 0..process.rng.random_range(1..if topic == JOBS { 12 } else { 4 }) {
            let attempt = recorder.new_attempt();
            let record = Record::to(topic).key(attempt.0.to_string()).value(value_of(attempt, 40));
            handles.push((attempt, producer.send(record).await?));
        }
        for (attempt, handle) in handles {
            let delivery = handle.await?;
            // The partition is known only now.
            if topic == JOBS {
                let tp = Tp::new(JOBS, delivery.partition);
                let acks = history::Acks::All;
                let outcome = Outcome::Acknowledged(delivery.offset);
                recorder.record(
                    &name,
                    EventKind::Send { session, attempt, tp, acks, idempotent: true, once: true, key: None },
                );
                recorder.record(&name, EventKind::Sent { session, attempt, outcome });
            }
        }
        process.pause(0..1_500).await;
    }
    producer.close().await
}

/// Sends records without acknowledgements, and closes the producer at once.
pub async fn send_and_close(client: Client, records: Vec<(Tp, Attempt)>) -> Result<()> {
    let producer = client.producer().acks(Acks::None).build()?;
    for (tp, attempt) in records {
        drop(producer.send(Record::to(tp.topic).partition(tp.partition).value(value_of(attempt, 40))).await?);
    }
    producer.close().await
}

/// An administrator who changes the topics, and uses each change at once with the same client.
pub fn administrator(deployment: &Deployment) -> ClientSoftware {
    deployment.supervise(async |process| {
        let mut grows = process.rng.random_bool(0.5);
        loop {
            process.pause(1_000..7_000).await;
            match (process.runs(), grows) {
                (false, _) => return Ok(()),
                (true, true) => grow(process).await?,
                (true, false) => recreate(process).await?,
            }
            grows = !grows;
        }
    })
}

async fn grow(process: &mut Process) -> Result<()> {
    let admin = process.client.admin();
    let total = admin.describe_topic(JOBS).await?.partitions.len() as i32 + process.rng.random_range(1..=2);
    if total > MOST_PARTITIONS {
        return Ok(());
    }
    let added = admin.add_partitions(JOBS, total).await;
    process.note(format_args!("gives {JOBS} {total} partitions: {added:?}"));
    // It is refused if an earlier request has arrived late.
    if added.is_ok() {
        let last = TopicPartition::new(JOBS, total - 1);
        process.client.read(&last, OffsetSpec::Earliest, ReadOptions::default()).await?;
    }
    Ok(())
}

async fn recreate(process: &mut Process) -> Result<()> {
    process.note(format_args!("deletes {DRAFTS}"));
    unless(ErrorCode::UnknownTopicOrPartition, process.client.admin().delete_topic(DRAFTS).await)?;
    process.pause(0..3_000).await;
    let partitions = process.rng.random_range(1..=3);
    process.note(format_args!("creates {DRAFTS} with {partitions} partitions"));
    create_drafts(&process.client, partitions).await?;
    let read = process
        .client
        .read(&TopicPartition::new(DRAFTS, 0), OffsetSpec::Earliest, ReadOptions::default())
        .await;
    // An earlier deletion may have arrived late.
    unless(ErrorCode::UnknownTopicOrPartition, read)
}

/// Creates [`DRAFTS`] unless it exists.
pub async fn create_drafts(client: &Client, partitions: i32) -> Result<()> {
    let topic = NewTopic::new(DRAFTS).partitions(partitions).replication_factor(3).may_grow();
    unless(ErrorCode::TopicExists, client.admin().create_topic(topic).await)
}

fn unless<T>(code: ErrorCode, result: Result<T>) -> Result<()> {
    result.map(drop).or_else(|error| if error.code() == Some(code) { Ok(()) } else { Err(error) })
}
