//! Readers of committed records. They record each range of offsets that they pass, with the records in it.

use super::session_history::SessionHistory;
use super::{ClientSettings, partitions};
use crate::history::transactions::{COPIERS, TransactionStep};
use crate::history::{Attempt, EventKind, Tp};
use crate::workload::kafka::CommittedReader;
use crate::workload::produce::attempt_of_parts;
use crate::workload::read::record_error;
use crate::workload::tp_of;
use crate::world::ClientWorld;
use rand::RngExt;
use rand::seq::IndexedRandom;
use std::collections::BTreeMap;
use std::time::Duration;
use strandline_client::{AutoOffsetReset, Consumer, ConsumerHandle, OffsetSpec, TopicPartition};

/// Offsets and attempts of the records of one poll. `None`: a value that nobody sent.
pub type PolledRecords = BTreeMap<Tp, Vec<(i64, Option<Attempt>)>>;

#[derive(Clone, Debug)]
pub enum ReaderKind {
    Sdk,
    /// `rack` is empty if it has none.
    Kafka {
        rack: String,
    },
}

enum Source {
    Sdk(Box<Consumer>),
    Kafka(Box<CommittedReader>),
}

pub struct Reader {
    history: SessionHistory,
    source: Source,
    /// The end of the last range that was recorded for each partition.
    positions: BTreeMap<Tp, i64>,
}

fn named(tp: &Tp) -> TopicPartition {
    TopicPartition::new(tp.topic.clone(), tp.partition)
}

impl Reader {
    /// Starts at offset 0 of these partitions.
    pub fn new(
        world: &ClientWorld,
        kind: &ReaderKind,
        partitions: Vec<Tp>,
        client_settings: &ClientSettings,
    ) -> Reader {
        let history = SessionHistory::new(world);
        let source = match kind {
            ReaderKind::Sdk => {
                let client = world.sdk(&client_settings.grpc).build().expect("the options are usable");
                let builder = client.consumer().group(COPIERS).auto_commit(false);
                let consumer = builder.auto_offset_reset(AutoOffsetReset::Error).build();
                let consumer = consumer.expect("the options are usable");
                consumer.assign(partitions.iter().map(named)).expect("it has not subscribed");
                Source::Sdk(Box::new(consumer))
            }
            ReaderKind::Kafka { rack } => {
                Source::Kafka(Box::new(CommittedReader::new(&history, &client_settings.kafka, rack)))
            }
        };
        let mut reader = Reader { history, source, positions: BTreeMap::new() };
        partitions.iter().for_each(|tp| reader.seek(tp, 0));
        reader
    }

    pub fn positions(&self) -> &BTreeMap<Tp, i64> {
        &self.positions
    }

    /// The SDK's consumer, if it has one.
    pub fn consumer(&self) -> Option<ConsumerHandle> {
        match &self.source {
            Source::Sdk(consumer) => Some(consumer.handle()),
            Source::Kafka(_) => None,
        }
    }

    fn seek(&mut self, tp: &Tp, offset: i64) {
        match &mut self.source {
            Source::Sdk(consumer) => {
                consumer.seek(&named(tp), OffsetSpec::Offset(offset)).expect("it is assigned")
            }
            Source::Kafka(reader) => reader.seek(tp, offset),
        }
        self.positions.insert(tp.clone(), offset);
        self.history.record(EventKind::Position { session: self.history.session, tp: tp.clone(), offset });
    }

    /// Goes to the offsets of the copier's group. Returns `false` if they cannot be read now.
    pub async fn rewind(&mut self) -> bool {
        let partitions: Vec<Tp> = self.positions.keys().cloned().collect();
        let committed = match &self.source {
            Source::Sdk(consumer) => {
                match consumer.committed(&Vec::from_iter(partitions.iter().map(named))).await {
                    Ok(offsets) => {
                        Ok(offsets.iter().map(|(tp, position)| (tp_of(tp), position.offset)).collect())
                    }
                    Err(error) => Err(error.to_string()),
                }
            }
            Source::Kafka(reader) => reader.committed(&partitions).await,
        };
        let Ok(committed) = committed.inspect_err(|why| self.history.note(why)) else { return false };
        partitions.iter().for_each(|tp| self.seek(tp, committed.get(tp).copied().unwrap_or(0)));
        true
    }

    /// Waits briefly for records. After an error about its position it continues where the cluster says.
    pub async fn poll(&mut self) -> PolledRecords {
        let mut polled = PolledRecords::new();
        let mut resets = Vec::new();
        match &mut self.source {
            Source::Sdk(consumer) => match consumer.poll(100, Duration::from_millis(500)).await {
                Ok(records) => {
                    for record in &records {
                        let attempt = attempt_of_parts(record.value.as_deref(), &record.headers);
                        polled
                            .entry(tp_of(&record.topic_partition()))
                            .or_default()
                            .push((record.offset, attempt));
                    }
                }
                Err(error) => match record_error(&self.history.world, self.history.session, &error) {
                    Some((tp, offset)) => resets.push((tp_of(&tp), offset)),
                    None => tokio::time::sleep(Duration::from_millis(50)).await,
                },
            },
            Source::Kafka(reader) => (polled, resets) = reader.poll().await,
        }
        resets.iter().for_each(|(tp, offset)| self.seek(tp, *offset));
        for (tp, from) in &mut self.positions {
            let position = match &self.source {
                Source::Sdk(consumer) => consumer.position(&named(tp)),
                Source::Kafka(reader) => reader.position(tp),
            };
            let to = position.unwrap_or(*from);
            let records = polled.get(tp).cloned().unwrap_or_default();
            if to != *from || !records.is_empty() {
                self.history.step(TransactionStep::Read { tp: tp.clone(), range: *from..to, records });
                *from = to;
            }
        }
        polled
    }

    /// Asks the leader for the stable end.
    async fn list_stable_end(&self, tp: &Tp) {
        let listed = match &self.source {
            Source::Sdk(consumer) => consumer.end_offset(&named(tp)).await.map_err(|error| error.to_string()),
            Source::Kafka(reader) => reader.stable_end(tp).await,
        };
        match listed {
            Ok(offset) => {
                self.history.step(TransactionStep::StableEnd { tp: tp.clone(), offset, is_listed: true })
            }
            Err(why) => self.history.note(why),
        }
    }
}

/// Reads all partitions until the run stops. If `seeks`, it now and then goes back, often into a transaction.
pub async fn follow(world: ClientWorld, kind: &ReaderKind, seeks: bool, client_settings: &ClientSettings) {
    let mut rng = world.seed.fork("reader").rng();
    let all = partitions();
    let mut reader = Reader::new(&world, kind, all.clone(), client_settings);
    while !client_settings.stop.is_set() {
        reader.poll().await;
        let tp = all.choose(&mut rng).expect("there are partitions");
        match rng.random_range(0..50) {
            0 | 1 if seeks => reader.seek(tp, rng.random_range(0..=reader.positions[tp])),
            2..6 => reader.list_stable_end(tp).await,
            _ => {}
        }
    }
}
