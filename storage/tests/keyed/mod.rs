//! A compacted log on a simulated disk, and everything that was written to it.
#![allow(dead_code)]

use crate::common::{NOW, Node, log_config, tp};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline_record::{
    BatchBuilder, BatchHeader, Compression, DecodeLimits, LeaderEpoch, ProducerEpoch, ProducerId,
    ProducerStamp, SharedBatchIter, decode_batch,
};
use strandline_storage::disk::SimDisk;
use strandline_storage::{AppendError, CompactionConfig, LogConfig, PartitionLog};

pub const LIMITS: DecodeLimits = DecodeLimits { max_decompressed_bytes: 1 << 24 };
pub const TOMBSTONES_MS: i64 = 1000;

pub fn config() -> LogConfig {
    let compaction = CompactionConfig {
        delete_retention_ms: TOMBSTONES_MS,
        max_lag_ms: i64::MAX,
        ..CompactionConfig::default()
    };
    LogConfig { segment_bytes: 700, compaction: Some(compaction), ..log_config() }
}

pub type Value = Option<u32>;

/// One record: its key and value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Put {
    pub key: u8,
    pub value: Value,
}

/// Builds a batch of these records; `producer` is an id and its next sequence.
pub fn batch(puts: &[Put], codec: Compression, producer: Option<(i64, i32)>, timestamp: i64) -> Bytes {
    let mut builder = BatchBuilder::new(codec);
    builder.set_producer(producer.map(|(id, base_sequence)| ProducerStamp {
        id: ProducerId(id),
        epoch: ProducerEpoch(0),
        base_sequence,
    }));
    for (n, put) in puts.iter().enumerate() {
        let value = put.value.map(|value| format!("{value:06}{}", "v".repeat((value % 40) as usize)));
        let value = value.as_ref().map(String::as_bytes);
        builder.append(timestamp + n as i64, Some(&[put.key]), value, &[]);
    }
    builder.build()
}

/// A record as it was read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ObservedRecord {
    pub offset: i64,
    pub key: u8,
    pub value: Value,
    pub timestamp: i64,
}

/// Reads all records, and checks that batches are contiguous and epochs do not decrease.
pub fn read_all(log: &Arc<PartitionLog>) -> Vec<ObservedRecord> {
    let start = log.log_start();
    let end = log.log_end();
    let mut from = start;
    let mut next = None;
    let mut epoch = LeaderEpoch(-1);
    let mut seen = Vec::new();
    while from < end {
        let read =
            log.read(from, 900, true, end).unwrap_or_else(|error| panic!("reading at {from}: {error}"));
        assert!(!read.bytes.is_empty(), "there is a batch at {from} below {end}");
        for item in SharedBatchIter::new(read.bytes.clone()) {
            let (header, bytes) = item.expect("whole batches are read");
            assert!(next.is_none_or(|next| next == header.base_offset()), "batches are contiguous");
            assert!(epoch <= header.leader_epoch(), "epochs do not decrease");
            (next, epoch) = (Some(header.next_offset()), header.leader_epoch());
            let decoded = decode_batch(bytes, LIMITS).expect("intact");
            for record in decoded.iter() {
                let record = record.expect("a whole record");
                if record.offset < start {
                    continue;
                }
                let value = record.value.map(|value| {
                    let number = std::str::from_utf8(&value[..6]).expect("digits").parse().expect("digits");
                    assert_eq!(value.len(), 6 + (number % 40) as usize, "the value is whole");
                    number
                });
                let key = record.key.expect("a key")[0];
                let offset = record.offset.get();
                seen.push(ObservedRecord { offset, key, value, timestamp: record.timestamp_ms });
            }
        }
        from = read.next_offset;
    }
    assert!(from == end, "batches end at the log end");
    seen
}

pub fn keyed() -> KeyedLog {
    KeyedLog::open(&SimDisk::new(1)).expect("a fresh disk opens")
}

/// Appends batches of one record: all of these keys in turn, repeated `rounds` times.
pub fn rounds(it: &mut KeyedLog, keys: std::ops::Range<u8>, rounds: usize) {
    for _ in 0..rounds {
        for key in keys.clone() {
            it.append(&[(key, false)], Compression::None, None).unwrap();
        }
    }
    it.flush().unwrap();
}

/// Closes the active segment: the second batch is too large to fit into it.
pub fn roll(it: &mut KeyedLog) {
    let keys: Vec<(u8, bool)> = (200..212).map(|key| (key, false)).collect();
    it.append(&keys, Compression::None, None).unwrap();
    it.append(&keys, Compression::None, None).unwrap();
    it.flush().unwrap();
}

/// Reads the headers of all batches in the log.
pub fn headers(log: &Arc<PartitionLog>) -> Vec<BatchHeader> {
    let mut headers = Vec::new();
    let mut from = log.log_start();
    while from < log.log_end() {
        let read = log.read(from, 1 << 20, true, log.log_end()).unwrap();
        headers.extend(SharedBatchIter::new(read.bytes).map(|item| item.unwrap().0));
        from = read.next_offset;
    }
    headers
}

pub fn files(disk: &SimDisk, extension: &str) -> Vec<String> {
    let files = disk.files().into_iter().map(|(path, _)| path);
    let named = files.filter(|path| path.extension().is_some_and(|e| e == extension));
    named.map(|path| path.file_name().unwrap().to_string_lossy().into_owned()).collect()
}

/// The log, and everything that was ever written to it, in order.
pub struct KeyedLog {
    pub node: Node,
    pub written: Vec<ObservedRecord>,
    pub epoch: i32,
    pub now: i64,
    /// Next sequence of each producer, with its last batch and that batch's offset.
    pub producers: BTreeMap<i64, (i32, Bytes, i64)>,
    pub next_value: u32,
    /// Part of the producer ids, so that new ones differ from the old.
    pub generation: i64,
    pub config: LogConfig,
}

impl KeyedLog {
    pub fn open(disk: &SimDisk) -> Option<KeyedLog> {
        let node = Node::try_open(disk).ok()?;
        node.store.open_log(tp(0), &config()).ok()?;
        let producers = BTreeMap::new();
        Some(KeyedLog {
            node,
            written: vec![],
            epoch: 1,
            now: NOW,
            producers,
            next_value: 0,
            generation: 1,
            config: config(),
        })
    }

    pub fn log(&self) -> Arc<PartitionLog> {
        self.node.store.open_log(tp(0), &self.config).expect("the log is open")
    }

    /// Appends a batch of these keys. `None`: the disk has failed.
    pub fn append(&mut self, keys: &[(u8, bool)], codec: Compression, producer: Option<i64>) -> Option<()> {
        let puts: Vec<Put> = keys
            .iter()
            .map(|(key, tombstone)| {
                self.next_value += 1;
                Put { key: *key, value: (!tombstone).then_some(self.next_value) }
            })
            .collect();
        let producer = producer.map(|id| self.generation * 100 + id);
        let sequence = producer.map(|id| (id, self.producers.get(&id).map_or(0, |known| known.0)));
        let timestamp = self.now + self.written.len() as i64;
        let batch = batch(&puts, codec, sequence, timestamp);
        match self.log().check_and_append(&batch, LeaderEpoch(self.epoch), self.now) {
            Ok(appended) => {
                let base = appended.base_offset.get();
                if let Some((id, sequence)) = sequence {
                    self.producers.insert(id, (sequence + puts.len() as i32, batch, base));
                }
                for (n, put) in puts.iter().enumerate() {
                    let n = n as i64;
                    let Put { key, value } = *put;
                    self.written.push(ObservedRecord {
                        offset: base + n,
                        key,
                        value,
                        timestamp: timestamp + n,
                    });
                }
                Some(())
            }
            Err(AppendError::Failed(_) | AppendError::Stopped | AppendError::StorageFull) => None,
            Err(error) => panic!("append: {error}"),
        }
    }

    /// Makes all flushed records eligible, and compacts until nothing is due.
    pub fn compact(&mut self) -> Option<()> {
        let log = self.log();
        log.set_retention_bound(log.flushed_end());
        log.set_tombstone_bound(log.flushed_end());
        self.node.store.compact(self.now, 1 << 30, true);
        self.node.host.run_named("compaction").ok()
    }

    pub fn flush(&mut self) -> Option<()> {
        self.node.host.run_named("journal").ok()
    }

    pub fn checkpoint(&mut self) -> Option<()> {
        self.node.host.run_all().ok()?;
        self.node.store.request_checkpoint();
        self.node.host.run_all().ok()
    }

    /// Checks that all records read were written that way, and that only records that may be missing are.
    pub fn check(&self) {
        let log = self.log();
        let start = log.log_start().get();
        let end = log.log_end().get();
        let written: BTreeMap<i64, ObservedRecord> =
            self.written.iter().map(|seen| (seen.offset, *seen)).collect();
        let seen = read_all(&log);
        for record in &seen {
            assert_eq!(written.get(&record.offset), Some(record), "a record is as it was written");
        }
        assert!(seen.windows(2).all(|pair| pair[0].offset < pair[1].offset), "offsets increase");
        let mut last: BTreeMap<u8, ObservedRecord> = BTreeMap::new();
        for record in self.written.iter().filter(|record| (start..end).contains(&record.offset)) {
            last.insert(record.key, *record);
        }
        let there: BTreeMap<i64, ObservedRecord> = seen.iter().map(|seen| (seen.offset, *seen)).collect();
        for (key, record) in &last {
            if record.value.is_some() {
                assert_eq!(there.get(&record.offset), Some(record), "the last value of key {key} is there");
            } else if !there.contains_key(&record.offset) {
                assert!(seen.iter().all(|seen| seen.key != *key), "key {key} is deleted for good");
            }
        }
        // Below the compacted end, each key occurs once.
        let compacted_to = log.compacted_to().get();
        let mut keys = BTreeMap::new();
        for record in seen.iter().filter(|record| record.offset < compacted_to) {
            let before = keys.insert(record.key, record.offset);
            assert_eq!(before, None, "key {} is there twice below {compacted_to}", record.key);
        }
    }

    /// Checks that every producer whose last batch is in the log is still known by it.
    pub fn check_producers(&self) {
        let log = self.log();
        for (_, batch, base) in self.producers.values() {
            if *base < log.log_start().get() || *base >= log.log_end().get() {
                continue;
            }
            match log.check_and_append(batch, LeaderEpoch(self.epoch), self.now) {
                Err(AppendError::Duplicate { base_offset, .. }) => assert_eq!(base_offset.get(), *base),
                other => panic!("a repetition is known: {other:?}"),
            }
        }
    }

    /// Opens the disk in a new process, which continues with a new epoch and other producers.
    pub fn reopen(self, disk: &SimDisk) -> KeyedLog {
        let node = Node::open(disk);
        let log = node.store.open_log(tp(0), &self.config).expect("the log opens");
        let mut it = KeyedLog { node, epoch: self.epoch + 1, generation: self.generation + 1, ..self };
        it.written.retain(|record| record.offset < log.log_end().get());
        it.check();
        it.check_producers();
        it.producers.clear();
        it
    }
}
