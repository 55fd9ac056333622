//! A member of a group that passes each record to a task. Tasks hold their records across rebalances, and then
//! acknowledge them, ask for them again, or forget them. The member seeks at any time, and cancels its calls (I63).

use super::cancellation::maybe_cancel;
use super::{Program, Round, TASKS};
use crate::invariants::careless_oracle::CarelessOracle;
use crate::workload::tp_of;
use crate::world::Recorder;
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use strandline_client::{
    Assignor, ConsumerHandle, ConsumerRecord, ErrorKind, OffsetSpec, RebalanceListener, Result,
    TopicPartition, async_trait,
};
use tokio::time::{Instant, sleep};

const GROUP: &str = "careless-workers";
const WAIT: Duration = Duration::from_millis(200);
const WRITE_INTERVAL: Duration = Duration::from_millis(100);

/// The part of a member that its loop, its tasks and its listener share.
#[derive(Clone)]
struct Member {
    name: Arc<str>,
    recorder: Recorder,
    oracle: CarelessOracle,
    state: Arc<Mutex<State>>,
}

struct State {
    rng: StdRng,
    /// The offsets that the consumer has handed out, in all its assignments.
    received: BTreeMap<TopicPartition, BTreeSet<i64>>,
}

pub async fn run(round: &mut Round<'_>, assignor: Assignor) -> Result<()> {
    let process = &mut *round.process;
    let state = State { rng: process.world.seed.fork("member").rng(), received: BTreeMap::new() };
    let member = Member {
        name: process.world.name.clone(),
        recorder: process.world.recorder.clone(),
        oracle: round.oracle.clone(),
        state: Arc::new(Mutex::new(state)),
    };
    let auto_commit = process.rng.random_bool(0.5);
    let mut consumer = process
        .consumer(GROUP)
        .assignors([assignor])
        .heartbeat_interval(Duration::from_millis(400))
        .auto_commit(auto_commit)
        .auto_commit_interval(Duration::from_millis(500))
        .acknowledge_records(true)
        .rebalance_listener(member.clone())
        .build()?;
    consumer.subscribe([TASKS])?;
    let producer = process.client.producer().build()?;

    // Members with a short life cause the rebalances of those with a long one.
    let life_ms = if process.rng.random_bool(0.6) { 1_000..2_500 } else { 6_000..15_000 };
    let end = Instant::now() + Duration::from_millis(process.rng.random_range(life_ms));
    let mut next_write = Instant::now();
    while round.process.runs() && Instant::now() < end {
        if next_write <= Instant::now() {
            next_write = Instant::now() + WRITE_INTERVAL;
            let (attempt, record) = round.record(TASKS, 40);
            drop(producer.try_send(record.key(attempt.0.to_string())));
        }
        let rng = &mut round.process.rng;
        let most = rng.random_range(1..10);
        let polled = maybe_cancel(rng, consumer.poll(most, WAIT)).await.transpose()?;
        for record in polled.into_iter().flatten() {
            member.receive(&consumer, record);
            round.oracle.count_round(Program::Worker, round.oracle.health());
        }
        if rng.random_bool(0.03) {
            member.seek_anywhere(&consumer);
        }
        if rng.random_bool(0.05) {
            consumer.commit_async()?;
        } else if rng.random_bool(0.15)
            && let Some(Err(error)) = maybe_cancel(rng, consumer.commit()).await
            && let ErrorKind::Unacknowledged { partition, offset } = error.kind()
        {
            member.seek(&consumer, partition, *offset);
        }
        round.process.pause(0..60).await;
    }
    if round.process.rng.random_bool(0.8) {
        let closed = maybe_cancel(&mut round.process.rng, consumer.close()).await;
        round.process.note(format_args!("closes its consumer: {closed:?}"));
    }
    Ok(())
}

impl Member {
    /// Passes a record to a task.
    fn receive(&self, consumer: &ConsumerHandle, record: ConsumerRecord) {
        let partition = record.topic_partition();
        self.note(format_args!("gets offset {} of {partition}", record.offset));
        let is_done =
            self.oracle.open_records(|open| open.hand_out(GROUP, &tp_of(&partition), record.offset));
        let mut state = self.state.lock();
        state.received.entry(partition).or_default().insert(record.offset);
        if is_done {
            consumer.acknowledge(&record);
            return;
        }
        let work_ms = if state.rng.random_bool(0.25) { 1_000..5_000 } else { 0..100 };
        let work = Duration::from_millis(state.rng.random_range(work_ms));
        let member = self.clone();
        let consumer = consumer.clone();
        tokio::task::spawn_local(async move {
            sleep(work).await;
            member.finish(&consumer, &record);
        });
    }

    fn finish(&self, consumer: &ConsumerHandle, record: &ConsumerRecord) {
        let partition = record.topic_partition();
        let fate = self.state.lock().rng.random_range(0..100);
        match fate {
            0..8 => self.seek(consumer, &partition, record.offset),
            8..10 => self.note(format_args!("forgets offset {} of {partition}", record.offset)),
            _ => {
                self.note(format_args!("acknowledges offset {} of {partition}", record.offset));
                self.oracle.open_records(|open| open.finish(GROUP, &tp_of(&partition), record.offset));
                consumer.acknowledge(record);
            }
        }
    }

    /// Seeks a little back or forward in one of the consumer's partitions.
    fn seek_anywhere(&self, consumer: &ConsumerHandle) {
        let partition = consumer.assignment().into_iter().choose(&mut self.state.lock().rng);
        let Some(partition) = partition else { return };
        let Some(lag) = consumer.lag(&partition) else { return };
        let distance = self.state.lock().rng.random_range(-10..10);
        self.seek(consumer, &partition, (lag.position + distance).min(lag.high_watermark).max(0));
    }

    fn seek(&self, consumer: &ConsumerHandle, partition: &TopicPartition, to: i64) {
        // It fails if another member has the partition now.
        if consumer.seek(partition, OffsetSpec::Offset(to)).is_err() {
            return;
        }
        self.note(format_args!("seeks to offset {to} of {partition}"));
        let mut state = self.state.lock();
        let received = state.received.entry(partition.clone()).or_default();
        self.oracle.open_records(|open| open.seek(GROUP, &tp_of(partition), to, received));
    }

    fn note(&self, what: std::fmt::Arguments<'_>) {
        self.recorder.note(&self.name, what);
    }
}

#[async_trait]
impl RebalanceListener for Member {
    /// Sometimes lets a task fail at this moment, and seek to a recent record of an earlier assignment. The listener's own
    /// seek would choose a start, and so skip the records before it.
    async fn on_assigned(&self, consumer: &ConsumerHandle, partitions: &[TopicPartition]) {
        for partition in partitions {
            self.note(format_args!("is assigned {partition}"));
            let recent = {
                let State { rng, received } = &mut *self.state.lock();
                let newest_first = received.get(partition).into_iter().flatten().rev();
                newest_first.take(5).copied().choose(rng).filter(|_| rng.random_bool(0.5))
            };
            if let Some(offset) = recent {
                let member = self.clone();
                let consumer = consumer.clone();
                let partition = partition.clone();
                let task = tokio::spawn(async move { member.seek(&consumer, &partition, offset) });
                task.await.expect("a seek does not panic");
            }
        }
    }
}
