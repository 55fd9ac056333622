//! Drives [`Positions`] with a careless application, another member and a log that loses records. The model knows only
//! the log and the deliveries, and judges the offsets that would be committed.

use super::*;
use crate::consumer::positions::Positions;
use crate::consumer::progress::{AutoOffsetReset, FetchedPartition, HandOutResult};
use crate::consumer::testing::batches;
use crate::error::Error;
use crate::types::{OffsetAndMetadata, OffsetSpec};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use strandline_effort::quick_or_whole;
use tokio::time::Instant;

const END: i64 = 30;

fn tp() -> TopicPartition {
    TopicPartition::new("t", 0)
}

/// Returns a record of the topic with this number, which is also its timestamp.
fn record(topic: i64, offset: i64) -> ConsumerRecord {
    ConsumerRecord {
        topic: "t".into(),
        partition: 0,
        offset,
        timestamp_ms: topic,
        leader_epoch: 1,
        key: None,
        value: None,
        headers: Vec::new(),
    }
}

struct World {
    rng: StdRng,
    positions: Positions,
    /// Number of times that the topic was created again.
    topic: i64,
    log_start: i64,
    /// The offsets that have a record.
    log: BTreeSet<i64>,
    group_offset: Option<i64>,
    /// The deliveries that workers still have.
    workers: Vec<ConsumerRecord>,
    /// The offsets that were handed out, and that no member has processed since.
    unprocessed: BTreeSet<i64>,
    /// Whether reading began at the log start and has found no record yet, so that a deletion skips nothing.
    follows_log_start: bool,
}

impl World {
    fn new(seed: u64) -> Self {
        let reset = if seed.is_multiple_of(2) { AutoOffsetReset::Earliest } else { AutoOffsetReset::Latest };
        let mut positions = Positions::new(reset).acknowledged_singly(true);
        positions.assign([tp()], true);
        World {
            rng: StdRng::seed_from_u64(seed),
            positions,
            topic: 0,
            log_start: 0,
            log: (0..END).collect(),
            group_offset: None,
            workers: Vec::new(),
            unprocessed: BTreeSet::new(),
            follows_log_start: false,
        }
    }

    fn step(&mut self) {
        let offset = self.rng.random_range(0..=END);
        match self.rng.random_range(0..40) {
            0..14 => self.read(1 + offset as usize % 6),
            14..26 => self.end_worker(),
            26..28 => self.seek(OffsetSpec::Offset(offset)),
            28 => self.seek(if offset % 2 == 0 { OffsetSpec::Earliest } else { OffsetSpec::Latest }),
            29..33 => self.commit(),
            33..36 => self.rebalance(offset),
            36 => {
                self.log_start = self.log_start.max(offset / 2);
                self.log = self.log.split_off(&self.log_start);
            }
            37 if offset < END - 1 => self.log.retain(|kept| *kept != offset),
            38 => {
                let stream = self.positions.open_stream(&tp()).unwrap();
                self.positions.close_stream(&tp(), stream);
            }
            39 if offset < 8 => self.create_topic_again(),
            _ => {}
        }
    }

    fn topic_id(&self) -> TopicId {
        TopicId(uuid::Uuid::from_u128(self.topic as u128))
    }

    /// Responds to the lookups that are due.
    fn look_up(&mut self) {
        let topic = self.topic_id();
        for (tp, incarnation) in self.positions.take_committed_lookups(Instant::now()) {
            self.positions.read_from(&tp, incarnation, topic);
            self.positions.committed(
                &tp,
                incarnation,
                self.group_offset.map(OffsetAndMetadata::new).as_ref(),
            );
        }
        for (tp, incarnation, spec) in self.positions.take_lookups(Instant::now(), 1) {
            self.positions.read_from(&tp, incarnation, topic);
            self.follows_log_start = spec == OffsetSpec::Earliest;
            let offset = if spec == OffsetSpec::Earliest { self.log_start } else { END };
            self.positions.looked_up(&tp, incarnation, offset);
        }
    }

    /// Hands out up to `max` records, as the fetcher and the reader do.
    fn read(&mut self, max: usize) {
        self.look_up();
        let Some(fetch) = self.positions.due_fetches(Instant::now(), 1).pop() else { return };
        self.positions.read_from(&tp(), fetch.incarnation, self.topic_id());
        if fetch.offset < self.log_start {
            self.positions.out_of_range(&tp(), fetch.incarnation, self.log_start, END);
            let follows_log_start = self.follows_log_start;
            self.look_up();
            let position = self.positions.position(&tp()).unwrap();
            let reported = self.positions.take_skipped().pop().map(|skipped| skipped.offsets);
            let is_due = reported.is_some() || !follows_log_start;
            assert!(!is_due || reported == Some(fetch.offset..position), "{reported:?} was reported");
            return;
        }
        let offsets: Vec<i64> = self.log.range(fetch.offset..).copied().take(max).collect();
        let Some(last) = offsets.last() else { return };
        self.follows_log_start = false;
        let batches = batches(fetch.offset, 1, &[(last + 1 - fetch.offset) as usize]);
        self.positions.fetched(&tp(), fetch.incarnation, &FetchedPartition { batches, ..Default::default() });
        let (_, _, progress, chunk) = self.positions.take_chunk().unwrap();
        for offset in offsets {
            let record = record(self.topic, offset);
            assert_eq!(progress.hand_out_record(&record), HandOutResult::Done);
            self.unprocessed.insert(offset);
            self.workers.push(record);
        }
        progress.pass_to(chunk.end, chunk.epoch);
        self.positions.release(chunk.bytes.len());
    }

    /// Lets a worker succeed, fail and ask for its record again, or vanish.
    fn end_worker(&mut self) {
        if self.workers.is_empty() {
            return;
        }
        let record = self.workers.swap_remove(self.rng.random_range(0..self.workers.len()));
        match self.rng.random_range(0..8) {
            0 => self.seek(OffsetSpec::Offset(record.offset)),
            1 => {}
            _ => {
                self.positions.acknowledge(&record);
                if record.timestamp_ms == self.topic {
                    self.unprocessed.remove(&record.offset);
                }
            }
        }
    }

    fn seek(&mut self, to: OffsetSpec) {
        self.positions.seek(&tp(), to);
    }

    fn commit(&mut self) {
        let Some(commit) = self.positions.offsets(false, &|_| true).remove(&tp()) else { return };
        let offset = commit.position.offset;
        let passed = self.unprocessed.range(..offset).find(|offset| self.log.contains(offset));
        assert_eq!(passed, None, "a commit of {offset} passes an unprocessed record");
        let is_held_back = self.positions.position(&tp()).is_some_and(|position| offset < position);
        assert!(
            !is_held_back || self.unprocessed.contains(&offset),
            "a processed record holds back {offset}"
        );
        self.group_offset = Some(offset);
    }

    /// Takes the partition away and gives it back. In between, another member may commit `offset`.
    fn rebalance(&mut self, offset: i64) {
        self.positions.unassign(&[tp()]);
        self.end_worker();
        if self.rng.random_bool(0.4) {
            self.group_offset = Some(offset);
        }
        self.positions.assign([tp()], true);
        // The application may seek before the group's offset is known.
        self.end_worker();
        self.look_up();
        self.unprocessed = self.unprocessed.split_off(&self.group_offset.unwrap_or(0));
    }

    fn create_topic_again(&mut self) {
        // Only acknowledgements that are still due can be told from those of the new topic.
        let mut open = std::mem::take(&mut self.unprocessed);
        let topic = self.topic;
        let log = &self.log;
        self.workers.retain(|record| {
            record.timestamp_ms == topic && log.contains(&record.offset) && open.remove(&record.offset)
        });
        self.topic += 1;
        self.log_start = 0;
        self.log = (0..END).collect();
        self.group_offset = None;
        self.positions.unassign(&[tp()]);
        self.positions.assign([tp()], true);
        self.look_up();
    }

    /// Cancels all workers, and works correctly after one more rebalance.
    fn recover(&mut self) {
        self.workers.clear();
        self.rebalance(0);
        for _ in 0..3 {
            self.read(END as usize);
        }
        for record in &self.workers {
            self.positions.acknowledge(record);
            self.unprocessed.remove(&record.offset);
        }
        self.commit();
        assert_eq!(self.group_offset, Some(END), "commits are stuck");
    }
}

#[test]
fn commits_pass_no_unprocessed_record_and_wait_for_no_other() {
    for seed in 0..quick_or_whole(1000, 50_000) {
        println!("seed {seed}");
        let mut world = World::new(seed);
        (0..120).for_each(|_| world.step());
        world.recover();
    }
}

fn id(offset: i64) -> RecordId {
    RecordId::of(&record(0, offset))
}

#[test]
fn a_partition_is_forgotten_once_it_is_neither_assigned_nor_open() {
    let mut open = OpenRecords::default();
    open.entry(&tp()).lock().assign();
    open.entry(&tp()).lock().hand_out(0, id(0));
    open.update("t", 0, PartitionRecords::unassign);
    assert_eq!(open.topics.len(), 1);
    open.update("t", 0, |records| records.acknowledge(id(0)));
    assert!(open.topics.is_empty());
}

#[test]
fn only_a_further_record_exceeds_the_limit() {
    let max = UNACKNOWLEDGED_MAX as i64;
    let mut records = PartitionRecords::default();
    assert!((0..max).all(|offset| records.hand_out(offset, id(offset))));
    assert!(!records.hand_out(max, id(max)));
    records.note_move();
    assert!(records.hand_out(max, id(max)));
    assert!(!records.hand_out(max + 1, id(max + 1)));
}

#[test]
fn skips_that_are_never_taken_use_bounded_memory() {
    let mut records = PartitionRecords::default();
    for start in (0..1000).step_by(10) {
        records.skip(LostProgress {
            partition: tp(),
            offsets: start..start + 5,
            cause: Error::invalid("deleted"),
        });
    }
    assert_eq!(records.skipped.len(), SKIPS_MAX);
    assert_eq!(records.skipped[0].offsets, 0..5);
    assert_eq!(records.skipped[SKIPS_MAX - 1].offsets, 150..995);
}
