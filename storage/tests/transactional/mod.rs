//! A log with transactions on a simulated disk, and a list of everything that was appended to it. Every expectation is
//! computed from that list by a plain search.

use crate::common::{NOW, Node, files, tp};
use crate::keyed::LIMITS;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use strandline_record::TransactionOutcome::{self, Aborted};
use strandline_record::{
    BatchBuilder, LeaderEpoch, Marker, Offset, ProducerEpoch, ProducerId, ProducerStamp, SharedBatchIter,
    TransactionNumber, decode_batch,
};
use strandline_storage::disk::{Disk, SimDisk};
use strandline_storage::{LogConfig, PartitionLog};

/// Key and value of a record; `None` is a tombstone.
pub type Put = (u8, Option<u32>);
/// Records by their offsets.
pub type Records = BTreeMap<i64, Put>;

/// Builds a batch; `producer` is id, epoch and first sequence.
pub fn batch(puts: &[Put], producer: Option<(i64, i16, i32)>, transactional: bool) -> Bytes {
    let mut builder = BatchBuilder::default();
    builder.set_transactional(transactional).set_producer(producer.map(|(id, epoch, base_sequence)| {
        ProducerStamp { id: ProducerId(id), epoch: ProducerEpoch(epoch), base_sequence }
    }));
    for (key, value) in puts {
        builder.append(NOW, Some(&[*key]), value.map(u32::to_be_bytes).as_ref().map(|value| &value[..]), &[]);
    }
    builder.build()
}

/// Reads up to `upto` as a Kafka client does: it skips a producer's transactional batches from the first offset of a
/// listed transaction to the next abort marker, and keeps nothing from one response to the next.
pub fn read_committed(log: &Arc<PartitionLog>, upto: i64, max_bytes: usize) -> Records {
    let start = log.log_start();
    let upto = Offset(upto);
    let mut from = start;
    let mut records = Records::new();
    loop {
        let cached = log.read_cached_with_aborted(|| log.read_cached(from, max_bytes, true, upto)).unwrap();
        let (read, mut listed) = log.read_with_aborted(|| log.read(from, max_bytes, true, upto)).unwrap();
        assert!(cached.is_none_or(|cached| cached.0 == read && cached.1 == listed));
        let pinned = log.read_pinned_with_aborted(|| log.read_pinned(from, max_bytes, true, upto));
        if let Some((pinned, aborted)) = pinned {
            assert_eq!((pinned.offsets, &aborted), (read.base_offset..read.next_offset, &listed));
        }
        if read.bytes.is_empty() {
            assert!(from >= upto, "there is a batch at {from} below {upto}");
            return records;
        }
        let mut skipping = BTreeSet::new();
        for (header, bytes) in SharedBatchIter::new(read.bytes).map(Result::unwrap) {
            let begun = listed.extract_if(.., |aborted| aborted.first_offset <= header.last_offset());
            skipping.extend(begun.map(|aborted| aborted.producer));
            if let Some(marker) = Marker::from_batch(&bytes) {
                if marker.outcome == Aborted {
                    skipping.remove(&marker.producer);
                }
            } else if !header.is_transactional() || !skipping.contains(&header.producer().unwrap().id) {
                for record in decode_batch(bytes, LIMITS).unwrap().records().unwrap() {
                    let value = record.value.map(|value| u32::from_be_bytes(value[..].try_into().unwrap()));
                    if record.offset >= start {
                        records.insert(record.offset.get(), (record.key.unwrap()[0], value));
                    }
                }
            }
        }
        from = read.next_offset;
    }
}

#[derive(Clone, Debug)]
pub enum Content {
    Records { puts: Vec<Put>, bytes: Bytes },
    Marker(Marker),
}

/// One batch that was appended.
#[derive(Clone, Debug)]
pub struct AppendedBatch {
    pub base: i64,
    pub end: i64,
    /// Id and epoch; only transactions have a producer here.
    pub producer: Option<(i64, i16)>,
    pub content: Content,
}

impl AppendedBatch {
    fn marker(&self) -> Option<&Marker> {
        match &self.content {
            Content::Marker(marker) => Some(marker),
            Content::Records { .. } => None,
        }
    }

    fn is_of(&self, id: i64) -> bool {
        self.producer.is_some_and(|(producer, _)| producer == id)
    }
}

pub struct TransactionalLog {
    pub node: Node,
    pub config: LogConfig,
    pub appended: Vec<AppendedBatch>,
    pub high_watermark: i64,
    pub epoch: i32,
    pub now: i64,
    next_value: u32,
}

impl TransactionalLog {
    pub fn open(seed: u64, config: LogConfig) -> Self {
        let node = Node::open(&SimDisk::new(seed));
        let it = TransactionalLog {
            node,
            config,
            appended: vec![],
            high_watermark: 0,
            epoch: 1,
            now: NOW,
            next_value: 0,
        };
        it.log();
        it.node.checkpoint();
        it
    }

    pub fn log(&self) -> Arc<PartitionLog> {
        self.node.store.open_log(tp(0), &self.config).expect("the log opens")
    }

    fn of(&self, id: i64) -> impl DoubleEndedIterator<Item = &AppendedBatch> {
        self.appended.iter().filter(move |batch| batch.is_of(id))
    }

    /// Appends records with these keys (`true`: a tombstone) in a producer's transaction, or without a producer. Returns
    /// the first offset.
    pub fn write(&mut self, id: Option<i64>, keys: &[(u8, bool)]) -> i64 {
        let put = |&(key, tombstone): &(u8, bool)| {
            self.next_value += 1;
            (key, (!tombstone).then_some(self.next_value))
        };
        let puts: Vec<Put> = keys.iter().map(put).collect();
        let producer = id.map(|id| (id, self.producer_epoch(id)));
        // Deleting batches may make the log forget sequences, so it is asked. `check_producer` checks what it must know.
        let known = self.log().producers(usize::MAX).unwrap();
        let stamp = producer.map(|(id, epoch)| {
            let known = known.iter().find(|known| (known.id.get(), known.epoch.get()) == (id, epoch));
            (id, epoch, known.and_then(|known| known.last_sequence).map_or(0, |last| last + 1))
        });
        let bytes = batch(&puts, stamp, id.is_some());
        let outcome = self.log().check_and_append(&bytes, LeaderEpoch(self.epoch), self.now).unwrap();
        let base = outcome.base_offset.get();
        let end = outcome.last_offset.get() + 1;
        self.appended.push(AppendedBatch { base, end, producer, content: Content::Records { puts, bytes } });
        base
    }

    fn producer_epoch(&self, id: i64) -> i16 {
        self.of(id).next_back().and_then(|last| last.producer).map_or(0, |(_, epoch)| epoch)
    }

    /// Appends the next marker of a producer, and returns its offset.
    pub fn end(&mut self, id: i64, outcome: TransactionOutcome, raises_epoch: bool) -> i64 {
        let epoch = self.producer_epoch(id) + i16::from(raises_epoch);
        let last = self.of(id).rev().find_map(AppendedBatch::marker);
        let number = last.map_or(TransactionNumber(u32::MAX - 1), |last| last.number.next());
        let marker = Marker { producer: ProducerId(id), epoch: ProducerEpoch(epoch), outcome, number };
        let base =
            self.log().append_marker(&marker, LeaderEpoch(self.epoch), self.now).unwrap().base_offset.get();
        let producer = Some((id, epoch));
        let content = Content::Marker(marker);
        self.appended.push(AppendedBatch { base, end: base + 1, producer, content });
        base
    }

    /// Flushes, and raises the high watermark to the end of the batch that is `behind` batches from the last one.
    pub fn replicate(&mut self, behind: usize) {
        self.node.run();
        let end = self.appended.iter().rev().nth(behind).map_or(0, |batch| batch.end);
        self.high_watermark = self.high_watermark.max(end);
        self.log().set_retention_bound(Offset(self.high_watermark));
    }

    /// Lets compaction work, as if every replica had the offsets below `held_by_all`.
    pub fn compact(&self, held_by_all: i64, budget_bytes: u64) {
        self.log().set_tombstone_bound(Offset(held_by_all));
        self.node.store.compact(self.now, budget_bytes, true);
        self.node.host.run_named("compaction").expect("the disk works");
    }

    /// Forgets the batches that the log has lost at its end.
    pub fn follow_log_end(&mut self) {
        let end = self.log().log_end().get();
        assert!(end >= self.high_watermark, "the log keeps what is below the high watermark");
        self.appended.retain(|batch| batch.end <= end);
        self.epoch += 1;
    }

    /// Continues in a new process, after `stop` has ended this one. Index files are removed where `lost` has a bit set.
    pub fn restart(self, stop: impl FnOnce(Node) -> SimDisk, lost: u64) -> Self {
        let disk = stop(self.node);
        for (n, (path, _)) in files(&disk, ".index").iter().enumerate() {
            if lost >> (n % 64) & 1 == 1 {
                disk.remove_file(path).unwrap();
            }
        }
        let mut it = TransactionalLog { node: Node::open(&disk), ..self };
        assert!(it.node.report.damaged.is_empty(), "{:?}", it.node.report);
        it.follow_log_end();
        it.log().set_retention_bound(Offset(it.high_watermark));
        it
    }

    /// The marker that ends the transaction of a batch, and its offset.
    fn marker_after(&self, batch: &AppendedBatch) -> Option<(&Marker, i64)> {
        let later = self.of(batch.producer?.0).filter(|later| later.base >= batch.base);
        later.into_iter().find_map(|later| Some((later.marker()?, later.base)))
    }

    /// The last stable offset, if the batches that end at or below `from` did not exist.
    pub fn last_stable_offset(&self, high_watermark: i64, from: i64) -> i64 {
        let undecided = self.appended.iter().find(|batch| {
            let is_decided = || self.marker_after(batch).is_some_and(|(_, offset)| offset < high_watermark);
            batch.end > from && batch.producer.is_some() && batch.marker().is_none() && !is_decided()
        });
        undecided.map_or(high_watermark, |batch| batch.base.max(from).min(high_watermark))
    }

    /// The records from `start` to `end` that were not aborted.
    fn committed(&self, start: i64, end: i64) -> Records {
        let mut records = Records::new();
        for batch in &self.appended {
            if let Content::Records { puts, .. } = &batch.content
                && self.marker_after(batch).is_none_or(|(marker, _)| marker.outcome != Aborted)
            {
                records.extend(
                    (batch.base..).zip(puts.iter().copied()).filter(|(at, _)| (start..end).contains(at)),
                );
            }
        }
        records
    }

    /// Compares a log, this one or a copy, with the list. Returns its committed records.
    pub fn check_log(&self, log: &Arc<PartitionLog>) -> Records {
        let start = log.log_start().get();
        let end = log.log_end().get();
        for high_watermark in self.high_watermark..=end {
            // A transaction whose first batches were deleted may count from there or from its next batch.
            let allowed = self.last_stable_offset(high_watermark, 0).max(start)
                ..=self.last_stable_offset(high_watermark, start);
            let stable = log.try_last_stable_offset(Offset(high_watermark)).unwrap().get();
            assert!(allowed.contains(&stable), "stable end {stable} at {high_watermark}, not {allowed:?}");
        }
        let stable = log.last_stable_offset(Offset(self.high_watermark)).get();
        let read = read_committed(log, stable, 1 << 20);
        let expected = self.committed(start, stable);
        assert_eq!(read, read_committed(log, stable, 1), "the size of reads changes nothing");
        if self.config.compaction.is_none() {
            assert_eq!(read, expected);
        }
        assert!(
            read.iter().all(|(at, put)| expected.get(at) == Some(put)),
            "{read:?} is not part of {expected:?}"
        );
        let last_values = |records: &Records| {
            let mut values: BTreeMap<u8, Option<u32>> = records.values().copied().collect();
            values.retain(|_, value| value.is_some());
            values
        };
        assert_eq!(last_values(&read), last_values(&expected));
        let ids: BTreeSet<i64> = self.appended.iter().filter_map(|batch| Some(batch.producer?.0)).collect();
        ids.iter().for_each(|id| self.check_producer(log, *id));
        read
    }

    pub fn check(&self) -> Records {
        self.check_log(&self.log())
    }

    /// Checks the state of a producer, as far as it follows from batches at or after the log start.
    fn check_producer(&self, log: &Arc<PartitionLog>, id: i64) {
        let start = log.log_start().get();
        let Some(last) = self.of(id).next_back().filter(|last| last.end > start) else { return };
        let first_open = self.of(id).rev().take_while(|batch| batch.marker().is_none()).last();
        let Some(found) = log.producer_transaction(ProducerId(id)).unwrap() else {
            let has_expired = first_open.is_none() && last.base < self.high_watermark && self.now > NOW;
            return assert!(has_expired, "producer {id} is known");
        };
        assert_eq!(found.open.is_some(), first_open.is_some(), "producer {id}: {found:?}");
        let open = log.open_transactions().unwrap().into_iter().find(|open| open.producer.get() == id);
        assert_eq!(open.map(|open| open.first_offset), found.open);
        if let Some(first) = first_open.filter(|first| first.base >= start) {
            assert_eq!(found.open, Some(Offset(first.base)), "producer {id}");
        }
        if self.now > NOW {
            // The producer may have expired, and compaction may have removed its last marker then.
            return;
        }
        assert_eq!(Some((id, found.epoch.get())), last.producer);
        let marker = self.of(id).rev().find_map(|batch| Some((batch.marker()?.number, Offset(batch.base))));
        if marker.is_some_and(|(_, offset)| offset.get() >= start) {
            assert_eq!(found.last_ended, marker, "producer {id}");
        }
        if let Content::Records { bytes, .. } = &last.content {
            let again = log.check_and_append(bytes, LeaderEpoch(self.epoch), self.now);
            assert!(matches!(again, Err(strandline_storage::AppendError::Duplicate { .. })), "{again:?}");
        }
    }

    /// Copies the log from its start into a new replica.
    pub fn copy(&self) -> (Node, Arc<PartitionLog>) {
        let node = Node::open(&SimDisk::new(1));
        let log = self.log();
        let copy = node.store.open_log(tp(0), &self.config).unwrap();
        copy.reset_to(log.log_start()).unwrap();
        while copy.log_end() < log.log_end() {
            let read = log.read(copy.log_end(), 400, true, log.log_end()).unwrap();
            copy.append_as_follower(&read.bytes, self.now, &[]).unwrap();
        }
        (node, copy)
    }
}
