//! Deduplication by idempotency keys (`dedup.key`): within a time window, a second record with the same key
//! is not appended, and its sender is told the offset of the first.
//!
//! ```text
//!   leader:    batch ─▶ keys ─▶ [index] ─▶ all new: the batch is appended unchanged
//!                                          some known: the others, with the same offsets and sequences
//!                                          all known: an idempotent producer's header, otherwise nothing
//!   follower:  batch ─▶ append ─▶ keys ─▶ [index], as a list that cannot be searched yet
//!   start:     the keys of the window are read again in pieces (`catch_up_dedup`), from their own files (`file`)
//!              or else from the segments
//!   first append of a new leader: the list is made searchable (`read_keys_before_append`)
//! ```
//!
//! The index is derived from the log alone, on every replica. So it survives a change of leader and a
//! restart, and a truncated record does not count. Times are those of the append at the leader, even where a
//! follower copies an old log. After a restart they are those of the newest append of each segment, so a key
//! may be remembered for longer than the window, never for less. While the time is unknown, no key expires
//! ([`crate::time`]). A record that retention has deleted is no
//! longer known.
//!
//! Invariants: the index covers `[window start, next)`. A leader appends only when `next` is the log end, so
//! it never appends a record whose key it has not compared. Records without the key are always appended.
//! Every offset that is returned as the first record's is in the log, and counts as acknowledged only when it
//! is durable there (see the partition).
//!
//! The index is in the storage layer because truncation, resets, damage and the order of appends are decided here,
//! under one lock. A batch with some known records is rewritten without them, and not refused, because a client cannot
//! know which of its records are new. Keys expire by append time, so that a producer's clock cannot shorten or extend
//! their lifetime (compare KIP-937).
//!
//! Only the keys of flushed records are saved, because a power loss may remove the others. The first append after a
//! start reads up to a megabyte of records.

mod eviction;
mod file;
pub(crate) mod index;
mod log;
mod reconfigure;
mod table;

use crate::config::KEYED_DECOMPRESSED_MAX;
use crate::time::TIME_UNKNOWN;
use bytes::Bytes;
use file::FilePosition;
use index::{Hash, Index};
use siphasher::sip128::SipHasher13;
use std::sync::Arc;
use strandline_record::{
    BatchHeader, BatchIter, DecodeLimits, DedupConfig, DedupKey, Offset, ScannedRecord, decode_verified_batch,
};
use uuid::Uuid;

pub(crate) use file::end_of_intact_keys;
pub use index::KeyBudget;
pub(crate) use reconfigure::DedupIndexes;

/// Largest number of keys for which room is reserved before a batch is decoded, since its header may claim
/// any number of records.
const KEYS_RESERVED_MAX: usize = 4096;

/// A record that was not appended, because the log already has one with its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DuplicateRecord {
    /// Position in the batch, from 0.
    pub index: i32,
    /// Offset of the record that the log already has.
    pub first: Offset,
}

/// Size of the key indexes of all logs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DedupStats {
    /// Number of remembered keys.
    pub keys: u64,
    /// Memory that the indexes take, in bytes.
    pub bytes: u64,
    /// Keys forgotten within their window for lack of room, since the start of the process.
    pub forgotten_early: u64,
}

/// The key index of one log, and how far it has read the log.
#[derive(Debug)]
pub(crate) struct Dedup {
    config: DedupConfig,
    index: Index,
    /// Offset below which all records of the window are indexed.
    next: Offset,
    /// Incremented by every change that invalidates a read in progress.
    changes: u64,
    /// Offset below which the keys are in files (see [`mod@file`]), and where the next ones go.
    saved: Offset,
    file_position: FilePosition,
    /// Where the next keys are read from a file, and the segment whose file has no more.
    reading: FilePosition,
    without_file: Option<u64>,
    /// Start of the first damaged range whose keys are missing. No later keys are saved.
    skipped_from: Option<Offset>,
}

/// Returns the bytes that identify a record; `None` if it has none.
fn key_of<'a>(key: &DedupKey, record: &ScannedRecord<'a>) -> Option<&'a [u8]> {
    match key {
        DedupKey::Key => record.key,
        DedupKey::Header(name) => record.header(name.as_bytes()),
    }
}

/// Calls `each` with the offset and the key's hash of every record in a batch that has the key. `false`: not
/// all records could be read.
pub(crate) fn for_each_key(
    config: &DedupConfig,
    secret: Uuid,
    batch: &Bytes,
    mut each: impl FnMut(Offset, Hash),
) -> bool {
    let limits = DecodeLimits { max_decompressed_bytes: KEYED_DECOMPRESSED_MAX };
    let Ok(decoded) = decode_verified_batch(batch.clone(), limits) else { return false };
    // Transactions were written before `dedup.key` was set. An aborted record must not suppress its repetition.
    if decoded.header().is_control() || decoded.header().is_transactional() {
        return true;
    }
    let hasher = SipHasher13::new_with_key(secret.as_bytes());
    let mut seen = 0;
    for record in decoded.scan() {
        seen += 1;
        if let Some(key) = key_of(&config.key, &record) {
            let hash = hasher.hash(key);
            each(record.offset, [hash.h1, hash.h2]);
        }
    }
    seen == decoded.header().count()
}

impl Dedup {
    fn new(config: DedupConfig, next: Offset, budget: Arc<KeyBudget>) -> Dedup {
        let index = Index::new(config.window_ms, budget);
        let file_position = FilePosition::default();
        let reading = FilePosition::default();
        Dedup {
            config,
            index,
            next,
            changes: 0,
            saved: next,
            file_position,
            reading,
            without_file: None,
            skipped_from: None,
        }
    }

    /// Changes how long keys are remembered. Those that are already forgotten stay so.
    fn set_window(&mut self, window_ms: i64) {
        self.config.window_ms = window_ms;
        self.index.set_window(window_ms);
    }

    /// Adjusts the index to a truncation: the log now ends at `end`.
    pub(crate) fn cut(&mut self, end: Offset) {
        self.index.truncate(end);
        (self.next, self.saved) = (self.next.min(end), self.saved.min(end));
        self.changes += 1;
        self.skipped_from.take_if(|from| *from >= end);
    }

    /// Forgets keys that are older than the window, if the time is known.
    pub(crate) fn expire(&mut self, wall_ms: i64) {
        if wall_ms != TIME_UNKNOWN {
            self.index.expire(wall_ms);
        }
    }

    /// Indexes whole batches that have just been appended. If the index has not reached them yet, they are
    /// read later.
    pub(crate) fn appended(
        &mut self,
        secret: Uuid,
        batches: &Bytes,
        headers: &[BatchHeader],
        wall_ms: i64,
        key_ages: &[(i64, i64)],
    ) {
        if self.next == headers[0].base_offset() {
            self.expire(wall_ms);
            let age = |last: Offset| {
                let at = key_ages.partition_point(|(end, _)| *end <= last.get());
                key_ages.get(at).map_or(0, |(_, age_ms)| (*age_ms).max(0))
            };
            self.index_batches(secret, batches, |last| wall_ms.saturating_sub(age(last)));
        }
    }

    /// Indexes whole batches, of which the first may begin before `next`. `time_of` maps the last offset of a
    /// batch to its time.
    fn index_batches(&mut self, secret: Uuid, batches: &Bytes, time_of: impl Fn(Offset) -> i64) {
        let mut at = 0;
        for (header, batch) in BatchIter::new(batches).map_while(Result::ok) {
            let whole = batches.slice(at..at + batch.len());
            at += batch.len();
            let wall_ms = time_of(header.last_offset());
            let next = self.next;
            self.index.begin(usize::try_from(header.count()).unwrap_or(0).min(KEYS_RESERVED_MAX));
            // A key that is still indexed had outlived its window on the leader, which accepted it again.
            for_each_key(&self.config, secret, &whole, |offset, hash| {
                if offset >= next {
                    self.index.push(hash, offset, wall_ms);
                }
            });
            self.index.end();
            self.next = self.next.max(header.next_offset());
        }
    }
}
