//! Appending the batches of a backup at the offsets that they had.
//!
//! A restored batch keeps its offsets, timestamps, codec and records. Two fields of its header change:
//! * The leader epoch becomes the current one, because the epochs of the old log mean nothing here.
//! * The producer becomes that of the restore. Ids that another cluster gave out may belong to other
//!   producers in this one, whose sequences would then be compared with those of the backup. For the same reason a
//!   batch leaves its transaction: a backup holds committed records only, and no markers.
//!
//! Offsets without a record are covered by empty batches of the same producer, so the log is contiguous, and
//! followers copy it like any other.
//!
//! The producer id also shows which records come from this restore. They are appended only to a log that
//! never held a record, or that ends with a batch of the same restore, so a restore cannot continue after
//! records of anyone else. A request that is repeated, perhaps at a new leader that has a part of its
//! batches, appends only what is missing.

use super::PartitionLog;
use super::append::{
    AppendOutcome, DECOMPRESSED_MAX, FOLLOWER_BATCH_MAX, SPAN_MAX, rejected, stamp_epoch, validate,
};
use crate::error::AppendError;
use bytes::Bytes;
use std::sync::Arc;
use strandline_record::{
    BatchHeader, BatchLimits, LeaderEpoch, Offset, ProducerEpoch, ProducerId, ProducerStamp, RecordsError,
    check_stored_records, clear_transactional, filler_batch, stamp_producer,
};

/// Consecutive batches of a backup.
#[derive(Clone, Debug)]
pub struct BackupBatches {
    /// Whole batches with records, in the order of their offsets; may be empty.
    pub batches: Bytes,
    /// The log end before the append.
    pub base: Offset,
    /// The log end after it. At most 2³¹ - 1 offsets after `base`.
    pub end: Offset,
    /// Producer id that the restore uses for nothing else.
    pub producer: ProducerId,
}

/// Batches that cover all offsets of a [`BackupBatches`], ready for [`PartitionLog::append_backup`].
#[derive(Clone, Debug)]
pub struct CheckedBackup {
    bytes: Vec<u8>,
    headers: Vec<BatchHeader>,
    producer: ProducerId,
    resumes: bool,
}

impl CheckedBackup {
    /// Sets whether the batches may follow those of any producer. The log may have forgotten an earlier restore.
    #[must_use]
    pub fn resuming(self, resumes: bool) -> Self {
        CheckedBackup { resumes, ..self }
    }

    /// Adds a batch and makes it one of the restore.
    fn push(&mut self, batch: &[u8]) -> Result<(), AppendError> {
        let at = self.bytes.len();
        self.bytes.extend_from_slice(batch);
        let header = BatchHeader::parse(batch).map_err(rejected)?;
        if header.is_transactional() {
            clear_transactional(&mut self.bytes[at..]);
        }
        let base = header.base_offset();
        // Sequences count like offsets, so they are continuous.
        let base_sequence = (base.get() & i64::from(i32::MAX)) as i32;
        let stamp = ProducerStamp { id: self.producer, epoch: ProducerEpoch(0), base_sequence };
        stamp_producer(&mut self.bytes[at..], Some(stamp));
        self.headers.push(BatchHeader::parse(&self.bytes[at..]).map_err(rejected)?);
        Ok(())
    }

    /// Covers the offsets from `from` up to `to`, which have no records.
    fn fill(&mut self, from: Offset, to: Offset) -> Result<(), AppendError> {
        if from < to { self.push(&filler_batch(from, to.plus(-1), LeaderEpoch(0))) } else { Ok(()) }
    }
}

impl PartitionLog {
    /// Checks batches of a backup without appending them, and without holding a lock while reading them.
    pub fn check_backup(&self, backup: &BackupBatches) -> Result<CheckedBackup, AppendError> {
        self.lock().usable()?;
        self.shared.admit(backup.batches.len())?;
        let &BackupBatches { ref batches, base, end, producer } = backup;
        if base < Offset::ZERO || end <= base || end.get() - base.get() > SPAN_MAX || producer.get() < 0 {
            return Err(AppendError::Invalid(format!(
                "offsets {base} to {end} of producer {producer} cannot be restored at once"
            )));
        }
        let mut checked = CheckedBackup {
            bytes: Vec::with_capacity(batches.len()),
            headers: Vec::new(),
            producer,
            resumes: false,
        };
        let headers = match batches.is_empty() {
            true => Vec::new(),
            false => validate(batches, BatchLimits::log(FOLLOWER_BATCH_MAX))?,
        };
        let mut at = 0;
        let mut next = base;
        for header in headers {
            let batch = batches.slice(at..at + header.size_in_bytes());
            at += header.size_in_bytes();
            if header.is_control() || header.count() == 0 {
                return Err(AppendError::Invalid("only batches with records can be restored".to_owned()));
            }
            if header.base_offset() < next || header.next_offset() > end {
                return Err(AppendError::Invalid(format!(
                    "a batch with offsets {} to {} does not fit between {next} and {end}",
                    header.base_offset(),
                    header.last_offset()
                )));
            }
            check_stored_records(&batch, DECOMPRESSED_MAX).map_err(|error| match error {
                RecordsError::Unreadable(error) => AppendError::Invalid(error.to_string()),
                RecordsError::Invalid(records) => AppendError::InvalidRecords(records),
            })?;
            checked.fill(next, header.base_offset())?;
            checked.push(&batch)?;
            next = header.next_offset();
        }
        checked.fill(next, end)?;
        Ok(checked)
    }

    /// Appends batches of a backup as the leader of `epoch`. They are durable once the flushed end passes the
    /// last offset.
    ///
    /// # Errors
    /// [`AppendError::Invalid`] if the log has records that are not of this restore, or does not end where
    /// the batches begin.
    ///
    /// # Panics
    /// If `epoch` is older than that of the last batch. A leader's epoch is never older than its log's.
    pub fn append_backup(
        self: &Arc<Self>,
        checked: CheckedBackup,
        epoch: LeaderEpoch,
        wall_ms: i64,
    ) -> Result<AppendOutcome, AppendError> {
        let CheckedBackup { mut bytes, mut headers, producer, resumes } = checked;
        stamp_epoch(&mut bytes, &mut headers, epoch)?;
        let first = headers[0];
        let last = headers[headers.len() - 1];
        self.shared.make_room_for_keys(wall_ms);
        let mut state = self.lock();
        state.usable()?;
        assert!(state.epochs.last().is_none_or(|last| last <= epoch), "a leader's epoch follows the log's");
        let log_end = state.end;
        let written =
            state.load(&self.shared, self.tp).map(|append_state| append_state.producers.end_of(producer));
        let written = written.map_err(|fault| self.append_error(&mut state, fault))?;
        // An earlier attempt has appended these.
        let present = headers.iter().take_while(|header| header.next_offset() <= log_end).count();
        let continues = headers.get(present).is_none_or(|next| next.base_offset() == log_end);
        let is_first = log_end == Offset::ZERO || resumes && present == 0;
        if !continues || !is_first && written != Some(log_end) {
            return Err(AppendError::Invalid(format!(
                "the partition ends at offset {log_end} and not at {}, or has records that this restore did not write; \
                 records can be restored only into a new topic that nothing else writes to",
                first.base_offset()
            )));
        }
        let missing = &headers[present..];
        if !missing.is_empty() {
            let skipped = headers[..present].iter().map(BatchHeader::size_in_bytes).sum::<usize>();
            let bytes = Bytes::from(bytes).slice(skipped..);
            let wall_ms = self.shared.time(wall_ms);
            self.write_batches(&mut state, &bytes, missing, wall_ms, &[], true)?;
        }
        drop(state);
        self.after_append();
        Ok(AppendOutcome {
            base_offset: first.base_offset(),
            last_offset: last.last_offset(),
            log_append_time: None,
            written: present < headers.len(),
            repeats: Vec::new(),
        })
    }
}
