//! Decides which records of a batch compaction keeps. Pure: bytes in, bytes out.
//!
//! A record is removed if a later record has its key. A tombstone is also removed once every replica has it
//! and its retention time is over (KIP-534: the first pass over a tombstone stores that time in the batch).
//! The remaining records stay unchanged, in a batch with the same offsets, producer, sequences, leader epoch
//! and codec. If no record of a batch remains, its header is kept where the producer's sequence is still
//! remembered; otherwise the batch is removed and a filler takes its place (see [`super`]).
//!
//! Records without a key (appended before the topic was compacted) cannot be superseded and stay. A batch
//! that cannot be decoded stays unchanged. No tombstone after such a batch is removed, since the batch may
//! hold a record that the tombstone deletes.
//!
//! Records of aborted transactions are removed, and supersede nothing. Markers are never compared by key. A marker
//! begins to age once no batch of its transaction is left, and is then removed like a tombstone: after its retention
//! time, and only if every replica has it. A replica that had the batches and missed the marker would assign them to
//! the producer's next transaction.
//!
//! Known limitation: a commit marker stays only for `delete.retention.ms`, since a busy producer's markers of seven
//! days would outweigh a compacted log. A new replica may continue with a second leader whose cleaner is further ahead
//! than that. It then keeps superseded records without their marker. Its last stable offset stays there, and with it
//! its retention, its compaction and its readers of committed records, until the producer's next marker arrives or the
//! replica leads and sweeps. Other replicas are not affected.

use super::keys::KeyMap;
use super::transactions::{AbortedBatches, OpenTransactions, RemainingBatches};
use crate::config::KEYED_DECOMPRESSED_MAX;
use crate::damage::replaces_lost_records;
use crate::time::TIME_UNKNOWN;
use bytes::Bytes;
use std::collections::BTreeSet;
use strandline_record::{
    BatchBuilder, BatchError, BatchHeader, DecodeLimits, DecodedBatch, LeaderEpoch, Marker, Offset,
    ProducerId, Record, TransactionOutcome, batch_without_records, clear_transactional,
    decode_verified_batch, filler_batch,
};

/// Shortest time for which an abort marker outlives its records, whatever `delete.retention.ms` says. Replicas compact
/// independently. A new replica may copy the records from one that has not removed them yet, and continue with another
/// leader, which must still have the marker.
const ABORT_RETENTION_MIN_MS: i64 = 7 * 86_400_000;

/// Decodes a batch and checks that every record can be read.
pub fn decode_checked(batch: &Bytes) -> Result<DecodedBatch, BatchError> {
    let decoded = decode_verified_batch(
        batch.clone(),
        DecodeLimits { max_decompressed_bytes: KEYED_DECOMPRESSED_MAX },
    )?;
    for record in decoded.iter() {
        record?;
    }
    Ok(decoded)
}

/// Inputs for the decisions of one pass.
#[derive(Debug)]
pub struct Rules<'a> {
    /// Last offset of each key.
    pub keys: &'a KeyMap,
    /// End of the records that this pass or an earlier one has seen; later records stay.
    pub mapped_to: Offset,
    /// The aborted transactions of the segment that is being read.
    pub aborted: &'a AbortedBatches,
    /// Offset below which every replica has all tombstones and markers, so that they may be removed.
    pub tombstone_bound: Offset,
    /// Base offsets of the batches by which producers are remembered.
    pub remembered: &'a BTreeSet<Offset>,
    /// Producers whose last marker may yet be truncated. An earlier marker is then the last, so all their markers stay.
    pub undecided: &'a BTreeSet<ProducerId>,
    /// The present time. While it is unknown, no tombstone is removed, and none begins to age.
    pub wall_ms: i64,
    /// `delete.retention.ms`.
    pub delete_retention_ms: i64,
}

impl Rules<'_> {
    /// Whether a tombstone or marker at `offset` in this batch has been kept for long enough, and every replica has it.
    fn has_expired(&self, header: &BatchHeader, offset: Offset) -> bool {
        self.wall_ms != TIME_UNKNOWN
            && header.delete_horizon().is_some_and(|horizon_ms| horizon_ms <= self.wall_ms)
            && offset < self.tombstone_bound
    }

    /// Decides on a batch of which no record stays.
    fn without_records(&self, header: &BatchHeader) -> BatchAction {
        if !self.remembered.contains(&header.base_offset()) {
            return BatchAction::Remove;
        }
        if header.count() == 0 && !header.is_transactional() {
            return BatchAction::Keep;
        }
        // The header leaves its transaction, so that it needs no marker.
        let mut emptied = batch_without_records(header).to_vec();
        clear_transactional(&mut emptied);
        BatchAction::Replace(emptied.into())
    }
}

/// Result of compaction for a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BatchAction {
    Keep,
    Replace(Bytes),
    /// The batch is removed, and a filler takes its place.
    Remove,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RecordAction {
    Keep,
    /// The record is a tombstone and stays.
    KeepTombstone,
    Remove,
}

/// Decides on the batches of one log. They must be passed in the order of their offsets.
#[derive(Clone, Debug, Default)]
pub struct Filter {
    /// An earlier batch could not be decoded.
    pub unreadable: bool,
    /// Number of records removed so far.
    pub removed: u64,
    /// End of the last batch from which an expired tombstone or marker was removed.
    pub purged_to: Offset,
    open_transactions: OpenTransactions,
    /// End of the last batch.
    end: Offset,
}

impl Filter {
    /// Decides on one batch, which must be whole and intact.
    pub fn decide(&mut self, rules: &Rules, header: &BatchHeader, batch: &Bytes) -> BatchAction {
        assert!(self.end <= header.base_offset(), "a pass goes from low offsets to high ones");
        self.end = header.next_offset();
        if header.is_filler() {
            // A repair must be able to tell a loss from compaction.
            return if replaces_lost_records(header) { BatchAction::Keep } else { BatchAction::Remove };
        }
        if header.is_control() {
            return self.decide_marker(rules, header, batch);
        }
        let action = self.decide_records(rules, header, batch);
        self.open_transactions.note(header, action.is_some());
        action.unwrap_or_else(|| rules.without_records(header))
    }

    fn decide_marker(&mut self, rules: &Rules, header: &BatchHeader, batch: &Bytes) -> BatchAction {
        if !header.is_transactional() {
            return BatchAction::Keep;
        }
        let Some(marker) = Marker::from_batch(batch) else { return BatchAction::Keep };
        let remaining = self.open_transactions.end(marker.producer);
        let offset = header.base_offset();
        let may_be_last = rules.remembered.contains(&offset) || rules.undecided.contains(&marker.producer);
        if remaining == RemainingBatches::Nothing && rules.has_expired(header, offset) && !may_be_last {
            self.purged_to = header.next_offset();
            return BatchAction::Remove;
        }
        if remaining == RemainingBatches::Batches
            || header.delete_horizon().is_some()
            || rules.wall_ms == TIME_UNKNOWN
        {
            return BatchAction::Keep;
        }
        let Ok(decoded) = decode_checked(batch) else { return BatchAction::Keep };
        let retention_ms = match marker.outcome {
            TransactionOutcome::Committed => rules.delete_retention_ms,
            TransactionOutcome::Aborted => rules.delete_retention_ms.max(ABORT_RETENTION_MIN_MS),
        };
        let mut builder = BatchBuilder::rewrite(header);
        builder.set_delete_horizon(rules.wall_ms.saturating_add(retention_ms));
        for record in decoded.iter().flatten() {
            builder.append_record(&record);
        }
        BatchAction::Replace(builder.build())
    }

    /// `None`: no record stays.
    fn decide_records(&mut self, rules: &Rules, header: &BatchHeader, batch: &Bytes) -> Option<BatchAction> {
        if rules.aborted.contains(header) {
            self.removed += u64::from(header.count().unsigned_abs());
            return None;
        }
        if header.base_offset() >= rules.mapped_to {
            return Some(BatchAction::Keep);
        }
        let Ok(decoded) = decode_checked(batch) else {
            self.unreadable = true;
            return Some(BatchAction::Keep);
        };
        // Two passes over the records need less memory than one that keeps all of them.
        let mut kept = 0u64;
        let mut has_tombstones = false;
        let mut removed = 0u64;
        for record in decoded.iter().flatten() {
            match self.decide_record(rules, header, &record) {
                RecordAction::Keep => kept += 1,
                RecordAction::KeepTombstone => {
                    kept += 1;
                    has_tombstones = true;
                }
                RecordAction::Remove => removed += 1,
            }
        }
        if removed > 0 && rules.has_expired(header, header.base_offset()) {
            self.purged_to = header.next_offset();
        }
        if kept == 0 {
            self.removed += removed;
            return None;
        }
        // The horizon is set only when the map covers the whole batch, so that each tombstone stays for the full time.
        let sets_horizon = rules.wall_ms != TIME_UNKNOWN
            && has_tombstones
            && header.delete_horizon().is_none()
            && header.last_offset() < rules.mapped_to;
        if removed == 0 && !sets_horizon {
            return Some(BatchAction::Keep);
        }
        let mut builder = BatchBuilder::rewrite(header);
        if sets_horizon {
            builder.set_delete_horizon(rules.wall_ms.saturating_add(rules.delete_retention_ms));
        }
        for record in decoded.iter().flatten() {
            if self.decide_record(rules, header, &record) != RecordAction::Remove {
                builder.append_record(&record);
            }
        }
        self.removed += removed;
        Some(BatchAction::Replace(builder.build()))
    }

    fn decide_record(&self, rules: &Rules, header: &BatchHeader, record: &Record) -> RecordAction {
        if record.offset >= rules.mapped_to {
            return RecordAction::Keep;
        }
        let Some(key) = &record.key else { return RecordAction::Keep };
        if rules.keys.last(key).is_some_and(|last| last > record.offset) {
            return RecordAction::Remove;
        }
        if record.value.is_some() {
            return RecordAction::Keep;
        }
        if rules.has_expired(header, record.offset) && !self.unreadable {
            RecordAction::Remove
        } else {
            RecordAction::KeepTombstone
        }
    }
}

/// A run of removed batches, to be replaced by as few fillers as possible.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gap {
    base: Offset,
    last: Offset,
    epoch: LeaderEpoch,
}

impl Gap {
    /// Extends `gap` by a removed batch. If one filler cannot cover both (a filler has a single leader
    /// epoch), starts a new gap and returns the filler for the previous one.
    pub fn widen(gap: &mut Option<Gap>, header: &BatchHeader) -> Option<Bytes> {
        let base = header.base_offset();
        let last = header.last_offset();
        if let Some(known) = gap.as_mut()
            && known.last.plus(1) == base
            && known.epoch == header.leader_epoch()
            && last.get() - known.base.get() <= i64::from(i32::MAX)
        {
            known.last = last;
            return None;
        }
        gap.replace(Gap { base, last, epoch: header.leader_epoch() }).map(Gap::filler)
    }

    pub fn filler(self) -> Bytes {
        filler_batch(self.base, self.last, self.epoch)
    }
}
