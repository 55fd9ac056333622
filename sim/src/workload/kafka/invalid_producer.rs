//! A producer with a bug: one field of most of its batches is wrong, and the checksum is correct because it
//! was computed afterwards. No node may crash on such a batch, and every record that is acknowledged must be
//! readable.
//!
//! It sends each batch once and waits for the response. Valid batches are mixed in, since a broker that
//! refuses everything would pass otherwise. Each batch has its own invented producer id, or none.

use super::batch::{Batch, Entry, ProducerIdentity, SendResult};
use super::cluster::Cluster;
use super::encode::{HeaderField, RecordField, WrongField};
use super::records;
use crate::history::{Acks, EventKind, Outcome, Tp};
use crate::workload::Signal;
use crate::workload::produce::value_of;
use crate::world::ClientWorld;
use kafka_protocol::error::ResponseError::{CorruptMessage, InvalidRecord};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use std::time::Duration;
use strandline_kafka::RequestError;
use strandline_kafka::requests::{self, produced};
use strandline_record::Compression;
use tokio::time::Instant;

/// Prefix of these clients' host names. Refusing their records says nothing about how others are served. The
/// name is part of a run's random streams: changing it changes the runs of all seeds with such a client.
pub const INVALID_PRODUCER: &str = "kafka-liar";
const TIMEOUT: Duration = Duration::from_secs(4);
const DEADLINE: Duration = Duration::from_secs(6);
const RETRY: Duration = Duration::from_millis(100);
/// Last version of produce requests that uses topic names.
const VERSION: i16 = 12;
/// Smallest invented producer id; no cluster hands out ids this large.
const INVENTED: i64 = 1 << 60;

/// Behaviour of one such producer.
#[derive(Clone, Debug)]
pub struct KafkaInvalidProducer {
    pub bootstrap: String,
    /// A topic that keeps every record.
    pub topic: String,
    pub partitions: i32,
    /// Mean pause between two batches.
    pub pause: Duration,
}

pub async fn produce(world: ClientWorld, plan: KafkaInvalidProducer, stop: Signal) {
    let mut rng = world.seed.fork("liar").rng();
    let cluster = Cluster::new(&world, &plan.bootstrap, std::slice::from_ref(&plan.topic));
    cluster.refresh_soon();
    let session = world.recorder.new_session();
    while !stop.is_set() {
        let tp = Tp::new(plan.topic.as_str(), rng.random_range(0..plan.partitions));
        let Some(connection) = cluster.leader_connection(&tp).await else {
            cluster.refresh_soon();
            tokio::time::sleep(RETRY).await;
            continue;
        };
        let batch = batch(&world, &mut rng);
        let wrong_field = rng.random_bool(0.8).then(|| draw(&mut rng, batch.entries.len()));
        let wrong_field = wrong_field.filter(|wrong_field| !reads_as_other_values(&batch, *wrong_field));
        let compression = *[Compression::None, Compression::Lz4, Compression::Zstd]
            .choose(&mut rng)
            .expect("it is not empty");
        for entry in &batch.entries {
            let attempt = entry.attempt;
            let tp = tp.clone();
            let acks = Acks::All;
            let sent =
                EventKind::Send { session, attempt, tp, acks, idempotent: false, once: true, key: None };
            world.recorder.record(&world.name, sent);
        }
        let records = batch.bytes_with(compression, wrong_field);
        let request = requests::produce(&plan.topic, tp.partition, -1, records)
            .with_timeout_ms(TIMEOUT.as_millis() as i32);
        let response = match connection.call(VERSION, &request, DEADLINE).await {
            Ok(response) => produced(&response)
                .map(|partition| (partition.error_code, partition.base_offset))
                .ok_or(SendResult::MaybeAppended),
            Err(RequestError::NotSent(_)) => Err(SendResult::NotAppended),
            Err(_) => Err(SendResult::MaybeAppended),
        };
        world
            .recorder
            .note(&world.name, format_args!("{wrong_field:?} in {compression} to {tp}: {response:?}"));
        for (number, entry) in batch.entries.iter().enumerate() {
            let attempt = entry.attempt;
            let outcome = outcome_of(response, number as i64);
            world.recorder.record(&world.name, EventKind::Sent { session, attempt, outcome });
        }
        if !matches!(response, Ok((0, _))) {
            cluster.refresh_soon();
        }
        tokio::time::sleep(plan.pause.mul_f64(rng.random_range(0.0..2.0))).await;
    }
    world.recorder.record(&world.name, EventKind::Gone { session });
}

/// Whether the batch with this wrong field is a valid batch with other values. A longer key, for example, can
/// end inside the value so that the rest still parses as a record. No broker can tell such a batch from a
/// correct one.
fn reads_as_other_values(batch: &Batch, wrong_field: WrongField) -> bool {
    let Ok((reads, _)) =
        records::read(batch.bytes_with(Compression::None, Some(wrong_field)), 0, Default::default())
    else {
        return false;
    };
    reads.len() == batch.entries.len()
        && reads.iter().zip(&batch.entries).any(|(read, entry)| read.attempt != Some(entry.attempt))
}

/// Outcome of the record at this index of the batch.
fn outcome_of(response: Result<(i16, i64), SendResult>, index: i64) -> Outcome<Option<i64>> {
    let result = match response {
        // Kafka's clients retry after these codes. This client does not, and they mean that nothing was
        // appended.
        Ok((code, _)) if code == CorruptMessage.code() || code == InvalidRecord.code() => {
            SendResult::Rejected(code)
        }
        Ok((code, base)) => SendResult::of(code, base),
        Err(result) => result,
    };
    match result {
        SendResult::Appended(base) => Outcome::Acknowledged(base.map(|base| base + index)),
        SendResult::MaybeAppended => Outcome::Unknown(format!("{response:?}")),
        SendResult::NotAppended | SendResult::OutOfOrder | SendResult::Rejected(_) => {
            Outcome::Failed(format!("{response:?}"))
        }
    }
}

fn batch(world: &ClientWorld, rng: &mut StdRng) -> Batch {
    let deadline = Instant::now();
    let entries = (0..rng.random_range(1..=5)).map(|_| {
        let attempt = world.recorder.new_attempt();
        let timestamp_ms = world.clock.read_ms(world.recorder.now_us());
        let value = value_of(attempt, rng.random_range(18..200));
        Entry { attempt, timestamp_ms, key: b"lie".to_vec(), value, deadline }
    });
    let entries = entries.collect();
    let invented = ProducerIdentity { id: INVENTED + rng.random_range(0..INVENTED), epoch: 0 };
    Batch::new(entries, rng.random_bool(0.5).then_some((invented, 0)))
}

/// Draws a field and an error, small or as large as the field allows.
fn draw(rng: &mut StdRng, records: usize) -> WrongField {
    use HeaderField::{
        Attributes, BaseSequence, BaseTimestamp, Count, LastOffsetDelta, Length, MaxTimestamp, Records,
    };
    let little = [-1, 1, 2, rng.random_range(-100..100)];
    let int = [i64::from(i32::MAX), i64::from(i32::MIN), i64::from(i32::MAX) - records as i64];
    let long = [i64::MAX, i64::MIN, 1 << 40, -(1 << 40)];
    let by = match rng.random_range(0..3) {
        0 => *int.choose(rng).expect("it is not empty"),
        1 => *long.choose(rng).expect("it is not empty"),
        _ => *little.choose(rng).expect("it is not empty"),
    };
    if rng.random_bool(0.5) {
        let fields = [
            Length,
            Attributes,
            LastOffsetDelta,
            BaseTimestamp,
            MaxTimestamp,
            BaseSequence,
            Count,
            // Passes every check that looks only at the header.
            Records,
            Records,
        ];
        let field = *fields.choose(rng).expect("it is not empty");
        return WrongField::Header(field, if matches!(field, BaseTimestamp) { not_old(by) } else { by });
    }
    let fields = [
        RecordField::Length,
        RecordField::Timestamp,
        RecordField::Offset,
        RecordField::KeyLength,
        RecordField::ValueLength,
        RecordField::Headers,
    ];
    let record = rng.random_range(0..records);
    let field = *fields.choose(rng).expect("it is not empty");
    WrongField::Record(record, field, if matches!(field, RecordField::Timestamp) { not_old(by) } else { by })
}

/// Turns an error of days or years back into one ahead. A record with an old timestamp is valid, and retention rightly
/// deletes it.
fn not_old(by_ms: i64) -> i64 {
    if by_ms < -100 { by_ms.wrapping_neg() } else { by_ms }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Attempt;

    #[test]
    fn a_wrong_length_that_leaves_a_valid_record_is_recognized() {
        // A key that is two bytes longer swallows the value's length and first digit. The next digit, '0',
        // then reads as a value length of 24, which leaves the zero that stands for "no headers".
        let batch = |bytes| {
            let attempt = Attempt(0x198);
            let key = b"lie".to_vec();
            let value = value_of(attempt, bytes);
            Batch::new(vec![Entry { attempt, timestamp_ms: 5, key, value, deadline: Instant::now() }], None)
        };
        let longer_key = WrongField::Record(0, RecordField::KeyLength, 2);
        assert!(reads_as_other_values(&batch(26), longer_key));
        assert!(!reads_as_other_values(&batch(27), longer_key));
        assert!(!reads_as_other_values(&batch(26), WrongField::Header(HeaderField::Count, 1)));
    }

    #[test]
    fn refused_batches_are_not_appended() {
        let outcome = |code| outcome_of(Ok((code, 5)), 2);
        assert_eq!(outcome(0), Outcome::Acknowledged(Some(7)));
        assert!(matches!(outcome(CorruptMessage.code()), Outcome::Failed(_)));
        assert!(matches!(outcome(InvalidRecord.code()), Outcome::Failed(_)));
        assert!(matches!(outcome(7), Outcome::Unknown(_)), "a timeout does not tell");
        assert!(matches!(outcome_of(Err(SendResult::MaybeAppended), 0), Outcome::Unknown(_)));
    }
}
