//! A producer that sends numbered records and records the outcome of each.

use super::{Signal, outcome_of};
use crate::history::{Acks, Attempt, EventKind, Outcome, Tp};
use crate::world::ClientWorld;
use bytes::Bytes;
use rand::RngExt;
use std::time::Duration;
use strandline_client::{Compression, DeliveryHandle, Error, Producer, Record};
use strandline_record::RecordHeader;

/// Behaviour of one producer.
#[derive(Clone, Debug)]
pub struct ProducerPlan {
    pub bootstrap: String,
    pub topic: String,
    pub partitions: i32,
    pub acks: Acks,
    pub idempotent: bool,
    pub compression: Compression,
    /// Mean time between two records.
    pub pause: Duration,
    /// Mean number of records sent between two pauses.
    pub burst: u32,
    pub value_bytes: usize,
    /// Range of the difference between record timestamps and the wall clock. `None`: the SDK sets the
    /// timestamps.
    pub clock_off_ms: Option<(i64, i64)>,
    pub kind: TopicKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TopicKind {
    Plain,
    /// Some records are tombstones.
    Compacted,
    /// The topic recognizes repeated records by a header (`dedup.key`), so the producer repeats every record
    /// without a response, and some that were acknowledged.
    Keyed,
    /// The producer is not idempotent, and its timestamps are out of order.
    Tiered,
}

/// Header with the attempt's value, for tombstones and for topics that deduplicate by it.
pub const ATTEMPT: &str = "attempt";

/// The record value of an attempt: its number, filled up with a pattern to `bytes`.
pub fn value_of(attempt: Attempt, bytes: usize) -> Vec<u8> {
    let mut value = format!("{:016x};", attempt.0).into_bytes();
    while value.len() < bytes {
        value.push(b'a' + ((value.len() as u64).wrapping_mul(attempt.0 | 1) % 26) as u8);
    }
    value
}

/// The attempt that a record value belongs to, if a client of this run made it.
pub fn attempt_of(value: &[u8]) -> Option<Attempt> {
    let text = std::str::from_utf8(value.get(..16)?).ok()?;
    let attempt = Attempt(u64::from_str_radix(text, 16).ok()?);
    (value == value_of(attempt, value.len())).then_some(attempt)
}

/// Like [`attempt_of`], but takes the number of a tombstone from its header.
pub fn attempt_of_parts(value: Option<&[u8]>, headers: &[RecordHeader]) -> Option<Attempt> {
    match value {
        Some(value) => attempt_of(value),
        None => {
            attempt_of(headers.iter().find(|header| *header.key == *ATTEMPT.as_bytes())?.value.as_deref()?)
        }
    }
}

async fn outcome(sent: Result<DeliveryHandle, Error>) -> Outcome<Option<i64>> {
    let delivered = match sent {
        Ok(delivery) => delivery.await,
        Err(error) => Err(error),
    };
    delivered.map_or_else(|error| outcome_of(&error), |delivery| Outcome::Acknowledged(delivery.offset))
}

/// Repeats a record that its topic deduplicates by key, which is safe at any time.
struct KeyedRetry {
    producer: Producer,
    record: Record,
    /// Delay after which an acknowledged record is sent once more, like a webhook that is delivered twice.
    duplicate_after: Option<Duration>,
    stop: Signal,
}

impl KeyedRetry {
    async fn until_outcome_known(self, first: Outcome<Option<i64>>, report: impl Fn(Outcome<Option<i64>>)) {
        let mut outcome = first;
        while matches!(outcome, Outcome::Unknown(_)) && !self.stop.is_set() {
            tokio::time::sleep(Duration::from_millis(100)).await;
            outcome = match self.send().await {
                // Only this copy certainly failed; an earlier one may have been appended.
                Outcome::Failed(why) => Outcome::Unknown(why),
                known => known,
            };
        }
        let is_known = matches!(outcome, Outcome::Acknowledged(_));
        report(outcome);
        let Some(pause) = self.duplicate_after.filter(|_| is_known) else { return };
        tokio::time::sleep(pause).await;
        // The first acknowledgement stands, whatever the outcome of the duplicate.
        if !self.stop.is_set()
            && let known @ Outcome::Acknowledged(_) = self.send().await
        {
            report(known);
        }
    }

    async fn send(&self) -> Outcome<Option<i64>> {
        outcome(self.producer.send(self.record.clone()).await).await
    }
}

pub async fn produce(world: ClientWorld, plan: ProducerPlan, stop: Signal) {
    let mut rng = world.seed.fork("producer").rng();
    let client = world.sdk(&plan.bootstrap).build().expect("the plan's options are usable");
    let acks = match plan.acks {
        Acks::All => strandline_client::Acks::All,
        Acks::Leader => strandline_client::Acks::Leader,
        Acks::None => strandline_client::Acks::None,
    };
    let producer = client
        .producer()
        .acks(acks)
        .idempotent(plan.idempotent)
        .compression(plan.compression)
        .linger(Duration::from_millis(rng.random_range(0..10)))
        .delivery_timeout(Duration::from_secs(20))
        .build()
        .expect("the plan's options are usable");
    let session = world.recorder.new_session();
    let mut partition = 0;
    while !stop.is_set() {
        let attempt = world.recorder.new_attempt();
        // Staying on one partition for several records makes batches of more than one record.
        if rng.random_bool(0.3) {
            partition = rng.random_range(0..plan.partitions);
        }
        let number = rng.random_range(0..20);
        let value = value_of(attempt, rng.random_range(18..=plan.value_bytes.max(18)));
        let mut record =
            Record::to(plan.topic.as_str()).partition(partition).key(Bytes::from(format!("key-{number}")));
        let compacted = plan.kind == TopicKind::Compacted;
        let keyed = plan.kind == TopicKind::Keyed;
        let deletes = compacted && rng.random_bool(0.1);
        if deletes || keyed {
            record = record.header(ATTEMPT, value_of(attempt, 18));
        }
        if !deletes {
            record = record.value(value);
        }
        let key = compacted.then_some(number);
        if let Some((earliest, latest)) = plan.clock_off_ms {
            let off = rng.random_range(earliest..=latest);
            record = record.timestamp_ms((world.clock.read_ms(world.recorder.now_us()) + off).max(0));
        }
        let tp = Tp::new(plan.topic.as_str(), partition);
        // Records that are repeated later may be appended out of order, so the order of an idempotent
        // producer is not expected.
        let acks = plan.acks;
        let idempotent = plan.idempotent && !keyed;
        // Without idempotence the SDK does not repeat records that got no response.
        let sent = EventKind::Send { session, attempt, tp, acks, idempotent, once: true, key };
        world.recorder.record(&world.name, sent);
        let retry = keyed.then(|| KeyedRetry {
            producer: producer.clone(),
            record: record.clone(),
            duplicate_after: rng.random_bool(0.1).then(|| Duration::from_millis(rng.random_range(0..10_000))),
            stop: stop.clone(),
        });
        let sent = producer.send(record).await;
        let task_world = world.clone();
        tokio::task::spawn_local(async move {
            let report = |outcome| {
                task_world.recorder.record(&task_world.name, EventKind::Sent { session, attempt, outcome });
            };
            let outcome = outcome(sent).await;
            match retry {
                Some(retry) => retry.until_outcome_known(outcome, report).await,
                None => report(outcome),
            }
        });
        if rng.random_ratio(1, plan.burst) {
            tokio::time::sleep((plan.pause * plan.burst).mul_f64(rng.random_range(0.0..2.0))).await;
        }
    }
    // Everything in flight ends within the delivery timeout.
    if let Err(error) = producer.close().await {
        world.recorder.note(&world.name, format_args!("close: {error}"));
    }
    world.recorder.record(&world.name, EventKind::Gone { session });
}
