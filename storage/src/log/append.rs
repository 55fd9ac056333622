//! Appending: the checks run outside the lock; then follow one write and one journal entry.

use super::{LogState, PartitionLog, StorageFault};
use crate::cache;
use crate::checkpoint;
use crate::config::KEYED_DECOMPRESSED_MAX;
use crate::dedup::DuplicateRecord;
use crate::error::AppendError;
use crate::journal::Op;
use crate::segment::log_dir;
use bytes::{Bytes, BytesMut};
use std::io;
use std::sync::Arc;
use strandline_record::{
    BatchError, BatchHeader, BatchIter, BatchLimits, DecodeLimits, DelayCheck, InvalidRecord, LeaderEpoch,
    Offset, ProducerStamp, RecordRules, RecordSizes, RecordsError, SchemaIdPolicy, TimestampType,
    check_records, check_records_and_schema_ids, decode_verified_batch, filler_batch, stamp_log_append_time,
    validate_batch, write_base_offset, write_leader_epoch, write_max_timestamp,
};

/// Largest batch accepted from a leader: the largest that the format allows.
pub(super) const FOLLOWER_BATCH_MAX: usize = i32::MAX as usize;

/// Largest decompressed size of a producer's batch; the SDK's consumers read no larger one.
pub(crate) const DECOMPRESSED_MAX: usize = 256 << 20;
/// Largest offset range of one write, because indexes and journal entries store offsets relative to the
/// first.
pub(super) const SPAN_MAX: i64 = i32::MAX as i64;

/// Producer batches whose headers match their records, ready for [`PartitionLog::append_as_leader`].
#[derive(Clone, Debug)]
pub struct CheckedBatches {
    pub(super) bytes: Bytes,
    pub(super) headers: Vec<BatchHeader>,
    /// Records outside the topic's limits of timestamps. A retry passes, as with `refused`.
    pub(super) mistimed: Vec<InvalidRecord>,
    /// Largest timestamp of each batch's records. It replaces a different one in the header, as in Kafka.
    max_timestamps: Vec<i64>,
    /// Records with a wrong schema id or size. Their batch is never appended, but if it is a retry, it gets the
    /// response of its first copy: the rules may have changed since that was accepted.
    pub(super) refused: Vec<InvalidRecord>,
    /// One for each batch.
    pub(super) sizes: Vec<RecordSizes>,
    /// Set if the topic has delays. A retry passes this check too: the first leader may have had another
    /// time.
    delays: Option<DelayCheck>,
}

impl CheckedBatches {
    /// The producer, if the batches are transactional: then they all are, with one producer id and epoch.
    pub fn transactional(&self) -> Option<ProducerStamp> {
        self.headers[0].producer().filter(|_| self.headers[0].is_transactional())
    }
}

/// Result of an append.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppendOutcome {
    /// Offset of the first record.
    pub base_offset: Offset,
    /// Offset of the last record, inclusive.
    pub last_offset: Offset,
    /// Time of the append in ms since the Unix epoch, with `message.timestamp.type=LogAppendTime`.
    pub log_append_time: Option<i64>,
    /// `false`: nothing was written, because all records were in the log already, up to `last_offset`.
    pub written: bool,
    /// With `dedup.key`: the records whose keys are in the log already, in the order of the batch. Their own
    /// offsets stay unused.
    pub repeats: Vec<DuplicateRecord>,
}

pub(super) fn rejected(error: BatchError) -> AppendError {
    match error {
        BatchError::TooLarge { size, max } => AppendError::TooLarge { size, max },
        BatchError::BadChecksum { .. }
        | BatchError::Truncated { .. }
        | BatchError::TrailingBytes { .. }
        | BatchError::InvalidLength { .. } => AppendError::Corrupt(error),
        other => AppendError::Invalid(other.to_string()),
    }
}

/// Validates `bytes`, which must be one or more whole batches and nothing else.
pub(super) fn validate(bytes: &[u8], limits: BatchLimits) -> Result<Vec<BatchHeader>, AppendError> {
    let mut headers = Vec::with_capacity(1);
    for batch in BatchIter::new(bytes) {
        let (header, batch) = match batch {
            // An oversized batch is reported as such even if its end is missing.
            Err(BatchError::Truncated { needed, .. }) if needed > limits.max_batch_bytes => {
                return Err(AppendError::TooLarge { size: needed, max: limits.max_batch_bytes });
            }
            batch => batch.map_err(rejected)?,
        };
        validate_batch(batch, limits).map_err(rejected)?;
        headers.push(header);
    }
    if headers.is_empty() {
        return Err(AppendError::Invalid("at least one batch is required".to_owned()));
    }
    Ok(headers)
}

/// Gives consecutive batches, and their parsed headers, the leader epoch.
pub(super) fn stamp_epoch(
    bytes: &mut [u8],
    headers: &mut [BatchHeader],
    epoch: LeaderEpoch,
) -> Result<(), AppendError> {
    let mut at = 0;
    for header in headers {
        let batch = &mut bytes[at..];
        write_leader_epoch(batch, epoch);
        at += header.size_in_bytes();
        *header = BatchHeader::parse(batch).map_err(rejected)?;
    }
    Ok(())
}

/// Checks that all batches belong to one transaction or none to any, so that one decision holds for all of them.
fn check_one_transaction(headers: &[BatchHeader]) -> Result<(), AppendError> {
    let transaction = |header: &BatchHeader| {
        header.producer().filter(|_| header.is_transactional()).map(|stamp| (stamp.id, stamp.epoch))
    };
    if headers.windows(2).all(|pair| transaction(&pair[0]) == transaction(&pair[1])) {
        return Ok(());
    }
    Err(AppendError::Invalid(
        "the batches of a transaction cannot be appended together with others".to_owned(),
    ))
}

/// Splits consecutive batches into runs that span at most [`SPAN_MAX`] offsets, or a single batch. One batch
/// may span more than that in any size: fillers of compacted logs do, and so do batches accepted by releases
/// without this check.
pub(super) fn split_by_span(headers: &[BatchHeader]) -> impl Iterator<Item = &[BatchHeader]> {
    let mut rest = headers;
    std::iter::from_fn(move || {
        let base = rest.first()?.base_offset().get();
        let fits = |header: &&BatchHeader| header.next_offset().get() - base <= SPAN_MAX;
        let run;
        (run, rest) = rest.split_at(rest.iter().take_while(fits).count().max(1));
        Some(run)
    })
}

impl PartitionLog {
    /// Creates the directory of a log that has no file yet. Otherwise its first append does, under the log's lock, and
    /// waits while the file system reads its tables to find free space.
    pub fn create_directory(&self) -> io::Result<()> {
        let directories = self.shared.directories.lock();
        let state = self.lock();
        let is_needed = state.usable().is_ok() && state.segments.is_empty();
        drop(state);
        if !is_needed || self.shared.is_full() || !self.shared.has_logs() {
            return Ok(());
        }
        let directory = log_dir(&self.shared.root, self.tp);
        if self.shared.disk.exists(&directory)? {
            return Ok(());
        }
        self.shared.disk.create_dir_all(&directory)?;
        drop(directories);
        // Otherwise the next checkpoint would write the directories of a large topic all at once.
        checkpoint::sync_dir_or_end(&self.shared, &directory)
    }

    /// Checks one or more producer batches, including their records, without appending them. Holds no lock
    /// while reading them, so that a large batch delays no other append.
    pub fn check_batches(&self, batches: &Bytes) -> Result<CheckedBatches, AppendError> {
        self.check_batches_with(batches, None, None)
    }

    /// Like [`PartitionLog::check_batches`], and lets `policy` validate the schema ids of the records. Its
    /// refusals are reported by [`PartitionLog::append_as_leader`], which can tell a retry from a new batch.
    /// A batch that decompresses to more than `effort_bytes` is [`AppendError::Unchecked`].
    pub fn check_batches_with(
        &self,
        batches: &Bytes,
        mut policy: Option<&mut dyn SchemaIdPolicy>,
        effort_bytes: Option<usize>,
    ) -> Result<CheckedBatches, AppendError> {
        let (max_message_bytes, compacted, mut delays) = {
            let state = self.lock();
            state.usable()?;
            let config = &state.config;
            let delays = (config.delay_max_ms > 0)
                .then(|| DelayCheck::new(config.delay_max_ms, config.message_timestamp_type));
            (config.max_message_bytes, config.compaction.is_some(), delays)
        };
        self.shared.admit(batches.len())?;
        let headers = validate(batches, BatchLimits::producer(max_message_bytes))?;
        check_one_transaction(&headers)?;
        let is_decoded = compacted || delays.is_some();
        let rules = RecordRules {
            max_decompressed_bytes: if is_decoded { KEYED_DECOMPRESSED_MAX } else { DECOMPRESSED_MAX },
            keys_required: compacted,
        };
        let mut max_timestamps = Vec::with_capacity(headers.len());
        let mut at = 0;
        let mut refused = Vec::new();
        let mut sizes = Vec::new();
        for header in &headers {
            let batch = batches.slice(at..at + header.size_in_bytes());
            at += header.size_in_bytes();
            let effort =
                effort_bytes.filter(|_| header.compression() != strandline_record::Compression::None);
            let max_decompressed_bytes = rules.max_decompressed_bytes.min(effort.unwrap_or(usize::MAX));
            let rules = RecordRules { max_decompressed_bytes, ..rules };
            let checked = match &mut policy {
                Some(policy) if refused.is_empty() => {
                    check_records_and_schema_ids(&batch, rules, &mut **policy).map(|(summary, records)| {
                        refused = records;
                        summary
                    })
                }
                _ => check_records(&batch, rules),
            };
            let summary = checked.map_err(|error| match error {
                RecordsError::Unreadable(BatchError::DecompressedTooLarge { .. }) if effort.is_some() => {
                    AppendError::Unchecked
                }
                RecordsError::Unreadable(error) => AppendError::Invalid(error.to_string()),
                RecordsError::Invalid(records) => AppendError::InvalidRecords(records),
            })?;
            max_timestamps.push(summary.max_timestamp);
            sizes.push(summary.sizes);
            if let Some(delays) = &mut delays {
                let limits = DecodeLimits { max_decompressed_bytes: rules.max_decompressed_bytes };
                delays.read(&decode_verified_batch(batch, limits).map_err(rejected)?);
            }
        }
        Ok(CheckedBatches {
            bytes: batches.clone(),
            headers,
            mistimed: Vec::new(),
            sizes,
            max_timestamps,
            refused,
            delays,
        })
    }

    /// Appends producer batches as the leader of `epoch`: assigns offsets and epoch, and caches the resulting
    /// bytes for readers at the tail. If one batch is a duplicate or out of order, none is appended. The
    /// batches are durable once the flushed end passes the last offset.
    ///
    /// If `checked` is the last reference to its buffer, the batches are stamped in place, and the cache keeps the whole
    /// buffer. Otherwise they are copied.
    ///
    /// A transactional batch opens a transaction unless its producer has one. The caller decides whether it may.
    ///
    /// # Panics
    /// If `epoch` is older than that of the last batch. A leader's epoch is never older than its log's.
    pub fn append_as_leader(
        self: &Arc<Self>,
        checked: CheckedBatches,
        epoch: LeaderEpoch,
        wall_ms: i64,
    ) -> Result<AppendOutcome, AppendError> {
        let CheckedBatches { bytes: batches, mut headers, mistimed, max_timestamps, refused, delays, .. } =
            checked;
        // Reported only after the search for duplicates: a retry gets the response of its first copy.
        let refusal = refusal_of_records(refused, mistimed, delays, wall_ms);

        let state = self.lock();
        state.usable()?;
        if headers[0].is_transactional() && state.config.dedup.is_some() {
            return Err(AppendError::TransactionWithDedup);
        }
        let timestamp_type = state.config.message_timestamp_type;
        let dedup = state.dedup_in_force();
        drop(state);

        let keys = match &dedup {
            Some(_) if headers.len() > 1 => {
                return Err(AppendError::Invalid(
                    "a topic with dedup.key accepts one batch at a time".to_owned(),
                ));
            }
            Some(dedup) => self.keys_to_append(dedup, &headers[0], &batches, self.shared.time(wall_ms))?,
            None => Vec::new(),
        };
        let mut bytes = BytesMut::from(batches);
        let log_append_time = (timestamp_type == TimestampType::LogAppendTime).then_some(wall_ms);
        stamp_batches(&mut bytes, &headers, &max_timestamps, epoch, log_append_time);

        let mut state = self.lock();
        state.usable()?;
        assert!(state.epochs.last().is_none_or(|last| last <= epoch), "a leader's epoch follows the log's");
        let base_offset = state.end;
        let end = assign_offsets(&mut bytes, &mut headers, base_offset)?;
        let bytes = bytes.freeze();
        // Under the lock, so that `Store::set_time` dates this append if the time is still unknown here.
        let wall_ms = self.shared.time(wall_ms);
        if state.dedup_in_force() != dedup {
            // The keys were computed for another configuration. The next attempt uses the new one.
            return Err(AppendError::KeysNotRead);
        }
        if dedup.is_some() {
            let appended = self.append_new_records(&mut state, headers[0], bytes, &keys, refusal, wall_ms)?;
            drop(state);
            if !appended.written {
                return Ok(appended);
            }
            self.after_append();
            return Ok(AppendOutcome { log_append_time, ..appended });
        }
        if headers.iter().any(|header| header.producer().is_some()) {
            let append_state = match state.load(&self.shared, self.tp) {
                Ok(append_state) => append_state,
                Err(fault) => return Err(self.append_error(&mut state, fault)),
            };
            append_state.producers.check(&headers)?;
        }
        if let Some(refusal) = refusal {
            return Err(refusal);
        }
        self.write_batches(&mut state, &bytes, &headers, wall_ms, &[], true)?;
        drop(state);
        self.after_append();
        let last_offset = end.plus(-1);
        Ok(AppendOutcome { base_offset, last_offset, log_append_time, written: true, repeats: Vec::new() })
    }

    /// Appends a leader's batches unchanged. They must be intact, start at the log end, and their epochs must
    /// not decrease. An empty log may begin inside the first batch, where its leader's log start is. Of a
    /// filler that begins before the log end (the leader has compacted more than this replica) only the rest
    /// is appended. `key_ages` says how long ago the leader saw their idempotency keys, see
    /// [`key_ages`](Self::key_ages).
    pub fn append_as_follower(
        self: &Arc<Self>,
        batches: &Bytes,
        wall_ms: i64,
        key_ages: &[(i64, i64)],
    ) -> Result<AppendOutcome, AppendError> {
        self.shared.admit(batches.len())?;
        self.append_admitted(batches, wall_ms, key_ages)
    }

    /// Like [`append_as_follower`](Self::append_as_follower) on a full disk, for batches without which retention cannot
    /// free a segment that it has deleted in part. They may take half of the reserve.
    pub fn append_into_reserve(
        self: &Arc<Self>,
        batches: &Bytes,
        wall_ms: i64,
        key_ages: &[(i64, i64)],
    ) -> Result<AppendOutcome, AppendError> {
        let space = self.shared.space();
        let state = self.lock();
        let holds_deleted = state.segments.front().is_some_and(|first| first.base < state.start);
        drop(state);
        if !holds_deleted || space.free_bytes < space.reserved_bytes / 2 + batches.len() as u64 {
            return Err(AppendError::StorageFull);
        }
        self.append_admitted(batches, wall_ms, key_ages)
    }

    fn append_admitted(
        self: &Arc<Self>,
        batches: &Bytes,
        wall_ms: i64,
        key_ages: &[(i64, i64)],
    ) -> Result<AppendOutcome, AppendError> {
        let mut headers = validate(batches, BatchLimits::log(FOLLOWER_BATCH_MAX))?;
        self.shared.make_room_for_keys(wall_ms);
        let mut state = self.lock();
        state.usable()?;
        let rest = state.rest_of_filler(batches, &mut headers);
        let batches = rest.as_ref().unwrap_or(batches);
        state.check_continues(&headers)?;
        let wall_ms = self.shared.time(wall_ms);
        let mut at = 0;
        let written = split_by_span(&headers).try_for_each(|run| {
            let size: usize = run.iter().map(BatchHeader::size_in_bytes).sum();
            let bytes = batches.slice(at..at + size);
            at += size;
            // These batches are not cached: followers are hardly ever read from, and the slices would keep
            // the whole received message in memory.
            self.write_batches(&mut state, &bytes, run, wall_ms, key_ages, false)
        });
        drop(state);
        // Also after an error, because earlier runs were appended.
        self.after_append();
        written?;
        Ok(AppendOutcome {
            base_offset: headers[0].base_offset(),
            last_offset: headers[headers.len() - 1].last_offset(),
            log_append_time: None,
            written: true,
            repeats: Vec::new(),
        })
    }

    pub(crate) fn write_batches(
        self: &Arc<Self>,
        state: &mut LogState,
        bytes: &Bytes,
        headers: &[BatchHeader],
        wall_ms: i64,
        key_ages: &[(i64, i64)],
        keep: bool,
    ) -> Result<(), AppendError> {
        state.begin_keys_of_empty(&self.shared.dedup);
        let written = state.write(&self.shared, self.tp, bytes, headers, wall_ms);
        let file = written.map_err(|fault| self.append_error(state, fault))?;
        if self.publish_transactions(state) {
            // From that checkpoint on, releases without transactions refuse the directory.
            self.shared.request_checkpoint();
        }
        state.dedup.appended(self.shared.directory_id, bytes, headers, wall_ms, key_ages);
        state.led = keep;
        if keep {
            let mut at = 0;
            for header in headers {
                let batch = bytes.slice(at..at + header.size_in_bytes());
                at += header.size_in_bytes();
                let log = Arc::downgrade(self);
                state.cache.push(&self.shared.cache, log, header.base_offset(), header.next_offset(), batch);
            }
        } else {
            state.cache.clear(&self.shared.cache);
        }
        if state.journaled {
            let active = *state.active().expect("it was just written to");
            let base = headers[0].base_offset();
            let end = state.end;
            let number = active.number;
            let position =
                u32::try_from(active.bytes - bytes.len() as u64).expect("a segment is below 4 GiB");
            let append = Op::Append { base, end, number, position, bytes: bytes.clone() };
            self.journal_written(state, append, Some(Arc::downgrade(&file)));
        } else {
            state.flushed = state.end;
            state.check_invariants();
            self.shared.appended_unjournaled(bytes.len());
        }
        Ok(())
    }

    /// Records a fault of an append in the log or the store, and converts it to the caller's error.
    pub(crate) fn append_error(self: &Arc<Self>, state: &mut LogState, fault: StorageFault) -> AppendError {
        match fault {
            StorageFault::Full => {
                self.shared.space.mark_full();
                AppendError::StorageFull
            }
            StorageFault::Damaged(from) => AppendError::Unreadable(self.note_suspect(state, from)),
            StorageFault::Unreadable(from, error) => {
                self.note_unreadable(state, from, &error);
                AppendError::Unreadable(error.to_string())
            }
            StorageFault::Io(error) => {
                let reason = error.to_string();
                self.shared.write_failed(self.tp, error);
                AppendError::Failed(reason)
            }
        }
    }

    pub(super) fn after_append(&self) {
        self.shared.journal.wake();
        cache::enforce_budget(&self.shared.cache);
    }
}

impl LogState {
    /// If the first batch is a filler that begins before the log end and extends beyond it, returns the
    /// batches with only the rest of that filler, and adjusts `headers` to match.
    fn rest_of_filler(&self, batches: &Bytes, headers: &mut [BatchHeader]) -> Option<Bytes> {
        let first = headers[0];
        let goes_beyond = first.base_offset() < self.end && self.end < first.next_offset();
        if !first.is_filler() || !goes_beyond || self.start == self.end {
            return None;
        }
        let rest = filler_batch(self.end, first.last_offset(), first.leader_epoch());
        headers[0] = BatchHeader::parse(&rest).expect("a filler is a batch");
        Some([&rest, &batches[first.size_in_bytes()..]].concat().into())
    }

    /// Checks that batches from a leader or from the journal continue this log.
    pub(crate) fn check_continues(&self, headers: &[BatchHeader]) -> Result<(), AppendError> {
        let mut next = self.end;
        let mut epoch = self.epochs.last();
        for (at, header) in headers.iter().enumerate() {
            let base = header.base_offset();
            let begins_inside =
                at == 0 && self.start == self.end && base < next && header.next_offset() > next;
            if base != next && !begins_inside {
                return Err(AppendError::NotContiguous { expected: next, found: base });
            }
            if header.leader_epoch() < LeaderEpoch(0)
                || epoch.is_some_and(|last| last > header.leader_epoch())
            {
                let least = epoch.unwrap_or_default();
                let reason =
                    format!("leader epoch {} at offset {base} is below {least}", header.leader_epoch());
                return Err(AppendError::Invalid(reason));
            }
            (next, epoch) = (header.next_offset(), Some(header.leader_epoch()));
        }
        Ok(())
    }
}

/// Returns the error for batches with records that the topic refuses. A wrong schema id or size is reported before a
/// wrong timestamp, and that before a wrong delivery time.
fn refusal_of_records(
    refused: Vec<InvalidRecord>,
    mistimed: Vec<InvalidRecord>,
    delays: Option<DelayCheck>,
    wall_ms: i64,
) -> Option<AppendError> {
    if !refused.is_empty() {
        return Some(AppendError::InvalidRecords(refused));
    }
    if !mistimed.is_empty() {
        return Some(AppendError::InvalidTimes(mistimed));
    }
    let wrongly_delayed = delays?.refused(wall_ms);
    if wrongly_delayed.is_empty() { None } else { Some(AppendError::InvalidTimes(wrongly_delayed)) }
}

/// Writes the leader epoch into each batch, and either the time of the append or its records' largest timestamp.
fn stamp_batches(
    bytes: &mut [u8],
    headers: &[BatchHeader],
    max_timestamps: &[i64],
    epoch: LeaderEpoch,
    log_append_time: Option<i64>,
) {
    let mut at = 0;
    for (header, &max_timestamp) in headers.iter().zip(max_timestamps) {
        let batch = &mut bytes[at..at + header.size_in_bytes()];
        write_leader_epoch(batch, epoch);
        if let Some(wall_ms) = log_append_time {
            stamp_log_append_time(batch, wall_ms);
        } else if header.max_timestamp() != max_timestamp {
            write_max_timestamp(batch, max_timestamp);
        }
        at += header.size_in_bytes();
    }
}

/// Numbers the batches from `base_offset` on, and reads their headers again. Returns the offset after the last batch.
fn assign_offsets(
    bytes: &mut [u8],
    headers: &mut [BatchHeader],
    base_offset: Offset,
) -> Result<Offset, AppendError> {
    let mut next = base_offset;
    let mut at = 0;
    for header in headers {
        let batch = &mut bytes[at..];
        write_base_offset(batch, next);
        at += header.size_in_bytes();
        *header = BatchHeader::parse(batch).map_err(rejected)?;
        next = header.next_offset();
    }
    Ok(next)
}
