//! Integration of the key index with its log: appends and truncations update it, a start rebuilds it, and the
//! leader's appends search it.

use super::file::{self, FilePosition};
use super::index::Hash;
use super::{Dedup, DedupStats, DuplicateRecord, KEYS_RESERVED_MAX, for_each_key};
use crate::config::KEYED_DECOMPRESSED_MAX;
use crate::error::{AppendError, ReadError};
use crate::log::{AppendOutcome, LogState, PartitionLog};
use crate::store::Store;
use crate::time::TIME_UNKNOWN;
use bytes::Bytes;
use std::collections::BTreeSet;
use std::sync::Arc;
use strandline_record::{
    BatchBuilder, BatchHeader, DecodeLimits, DedupConfig, Offset, batch_without_records,
    decode_verified_batch,
};

/// Most bytes that an append reads to complete the index, so that a small log accepts its first record at
/// once.
const BEFORE_AN_APPEND: usize = 1 << 20;
/// Steps in which an append reads them, most of them from the files of keys.
const STEPS_BEFORE_AN_APPEND: usize = 8;
/// Number of keys made searchable at a time, and how often that is repeated, before the first append of a new
/// leader. A million keys take less than a tenth of a second, and other operations can use the log in
/// between.
const READY_AT_ONCE: usize = 1 << 15;
const READY_TIMES: usize = 64;

/// The result of one read step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum KeysRead {
    /// No keys are missing now.
    All,
    Some,
    /// Some, from records, which takes the longest.
    FromRecords,
}

impl Store {
    /// Returns the size of the key indexes of all logs.
    pub fn dedup_stats(&self) -> DedupStats {
        let shared = self.shared();
        let logs = shared.all_logs();
        let bytes = logs.iter().map(|log| log.lock().dedup.memory_bytes());
        DedupStats {
            bytes: bytes.sum::<usize>() as u64,
            keys: shared.dedup.used() as u64,
            forgotten_early: shared.dedup.forgotten_early() as u64,
        }
    }
}

impl PartitionLog {
    /// Whether [`catch_up_dedup`](Self::catch_up_dedup) has work to do.
    pub fn dedup_is_behind(&self) -> bool {
        let state = self.lock();
        state.lacks_keys() || state.dedup.next.is_some()
    }

    /// Whether this log would refuse records as a leader until more keys have been read.
    pub fn lacks_keys(&self) -> bool {
        let state = self.lock();
        state.lacks_keys() && state.start < state.end
    }

    /// Reads about `max_bytes` (and at least one batch) of the window into the index. Returns `true` once the
    /// index covers the log, and if there is no `dedup.key`. Call it repeatedly after a start; until it is
    /// done, the leader refuses records ([`AppendError::KeysNotRead`]).
    ///
    /// # Errors
    /// If the log cannot be read.
    pub fn catch_up_dedup(self: &Arc<Self>, max_bytes: usize, wall_ms: i64) -> Result<bool, ReadError> {
        Ok(self.read_more_keys(max_bytes, wall_ms)? == KeysRead::All)
    }

    /// Creates the index of a log that has none.
    fn begin_keys(&self, wall_ms: i64) {
        let (segments, config, mut from) = {
            let state = self.lock();
            let Some(config) = state.config.dedup.clone() else { return };
            if state.dedup.current.is_some() || state.dedup.next.is_some() {
                return;
            }
            (state.segments.clone(), config.clone(), state.window_start(wall_ms, config.window_ms))
        };
        // Of older segments nothing would be kept.
        let disk = &*self.shared.disk;
        let tp = self.topic_partition();
        let mut keys = 0;
        for segment in segments.iter().rev().take_while(|segment| segment.end > from) {
            keys += file::count(disk, &file::keys_path(&self.shared, tp, segment));
            if keys > self.shared.dedup.max() as u64 {
                from = from.max(segment.base);
                break;
            }
        }
        let mut state = self.lock();
        let unchanged = state.config.dedup.as_ref() == Some(&config);
        if unchanged && state.dedup.current.is_none() && state.dedup.next.is_none() {
            let from = from.clamp(state.start, state.end);
            state.dedup.current = Some(Dedup::new(config, from, self.shared.dedup.clone()));
        }
    }

    /// Reads the next keys: from the file of a segment as far as that has them, otherwise from its records.
    fn read_more_keys(self: &Arc<Self>, max_bytes: usize, wall_ms: i64) -> Result<KeysRead, ReadError> {
        self.shared.make_room_for_keys(wall_ms);
        let wall_ms = self.shared.time(wall_ms);
        self.begin_keys(wall_ms);
        let (from, end, changes, saved) = {
            let mut state = self.lock();
            let start = state.start;
            let end = state.end;
            state.dedup.advance(end);
            let segment =
                |from| state.segments.get(state.segments.partition_point(|segment| segment.end <= from));
            let next = state.dedup.behind_at(end).map(|next| next.max(start));
            let segment = next.and_then(segment).copied();
            let Some(dedup) = state.dedup.behind(end) else { return Ok(KeysRead::All) };
            dedup.next = dedup.next.max(start);
            if dedup.next >= end {
                state.dedup.advance(end);
                return Ok(KeysRead::All);
            }
            let saved = segment.filter(|segment| dedup.without_file != Some(segment.number)).map(|segment| {
                let setting = file::identify(&dedup.config.key, self.shared.directory_id);
                (segment, dedup.reading.within(&segment), setting)
            });
            (dedup.next, end, dedup.changes, saved)
        };
        if let Some((segment, file_position, setting)) = saved {
            let path = file::keys_path(&self.shared, self.topic_partition(), &segment);
            let read = file::read(&*self.shared.disk, &path, file_position.position, max_bytes, setting);
            let (chunks, position) = read.unwrap_or_else(|error| {
                tracing::debug!(path = %path.display(), %error, "idempotency keys are read from the records instead");
                (Vec::new(), file_position.position)
            });
            let mut state = self.lock();
            let segment = state.segments.iter().find(|listed| listed.number == segment.number).copied();
            let Some(dedup) =
                state.dedup.behind(end).filter(|dedup| dedup.changes == changes && dedup.next == from)
            else {
                return Ok(KeysRead::Some);
            };
            if let Some(segment) = segment {
                let file_position = FilePosition { position, ..file_position };
                dedup.index_chunks(&chunks, &segment, file_position, segment.newest_append_ms.min(wall_ms));
            }
            return Ok(KeysRead::Some);
        }
        let read = match self.read(from, max_bytes, true, end) {
            Err(ReadError::DamagedRange { .. }) => {
                let mut state = self.lock();
                // Only this damaged range: the next segment may have a file of keys.
                let range =
                    state.damage.after(from).first().copied().filter(|range| range.from.offset <= from);
                if let (Some(range), Some(dedup)) =
                    (range, state.dedup.behind(end).filter(|it| it.next == from))
                {
                    dedup.skipped_from.get_or_insert(from);
                    dedup.next = range.to.offset;
                }
                return Ok(KeysRead::Some);
            }
            read => read?.bytes,
        };
        let mut state = self.lock();
        let times: Vec<(Offset, i64)> = state
            .segments
            .iter()
            .map(|segment| (segment.end, segment.newest_append_ms.min(wall_ms)))
            .collect();
        let time_of = |offset: Offset| {
            let segment = times.partition_point(|(end, _)| *end <= offset);
            times.get(segment).map_or(wall_ms, |(_, at_ms)| *at_ms)
        };
        let end = state.end;
        let Some(dedup) =
            state.dedup.behind(end).filter(|dedup| dedup.changes == changes && dedup.next == from)
        else {
            return Ok(KeysRead::Some);
        };
        dedup.index_batches(self.shared.directory_id, &read, time_of);
        if read.is_empty() {
            // Only a gap is left up to the end.
            dedup.next = end;
        }
        state.dedup.advance(end);
        Ok(if state.dedup.behind_at(end).is_none() { KeysRead::All } else { KeysRead::FromRecords })
    }

    /// Returns how long ago the keys of the records from `from` on were seen, so that a follower remembers
    /// them as long as this leader does: pairs of an exclusive end offset, increasing, and the age in ms of
    /// the keys below it. Empty: all were seen just now.
    pub fn key_ages(&self, from: Offset, end: Offset, wall_ms: i64) -> Vec<(i64, i64)> {
        let state = self.lock();
        let wall_ms = self.shared.time(wall_ms);
        let dedup = state.dedup.current.as_ref().filter(|dedup| dedup.next >= end && wall_ms != TIME_UNKNOWN);
        dedup.map(|dedup| dedup.index.ages(from, wall_ms)).unwrap_or_default()
    }

    /// Completes the index before an append, if little is missing.
    fn read_keys_before_append(self: &Arc<Self>, wall_ms: i64) -> Result<(), AppendError> {
        for _ in 0..STEPS_BEFORE_AN_APPEND {
            if !self.lock().lacks_keys() {
                break;
            }
            match self.read_more_keys(BEFORE_AN_APPEND, wall_ms) {
                Ok(KeysRead::All | KeysRead::Some) => {}
                Ok(KeysRead::FromRecords) => break,
                Err(ReadError::Damaged { from }) => return Err(AppendError::Damaged { from }),
                Err(ReadError::Deleted) => return Err(AppendError::Deleted),
                Err(error) => {
                    tracing::warn!(log = %self.topic_partition(), %error, "cannot read the idempotency keys");
                    return Err(AppendError::KeysNotRead);
                }
            }
        }
        if self.lock().lacks_keys() {
            return Err(AppendError::KeysNotRead);
        }
        let ready = || {
            let mut state = self.lock();
            state.dedup.current.as_mut().is_none_or(|dedup| dedup.index.make_ready(READY_AT_ONCE))
        };
        // If this is not enough, the next attempt continues where this one ends.
        if (0..READY_TIMES).any(|_| ready()) { Ok(()) } else { Err(AppendError::KeysNotRead) }
    }

    /// Prepares the append of a validated batch: completes the index, and returns the position (from 0) and
    /// the key's hash of each record that has the key. Does not hold the log's lock, because this takes as
    /// long as the rest of the append.
    pub(crate) fn keys_to_append(
        self: &Arc<Self>,
        config: &DedupConfig,
        header: &BatchHeader,
        batch: &Bytes,
        wall_ms: i64,
    ) -> Result<Vec<(i32, Hash)>, AppendError> {
        self.shared.make_room_for_keys(wall_ms);
        self.read_keys_before_append(wall_ms)?;
        let base = header.base_offset().get();
        let mut keys =
            Vec::with_capacity(usize::try_from(header.count()).unwrap_or(0).min(KEYS_RESERVED_MAX));
        let see = |offset: Offset, hash| keys.push(((offset.get() - base) as i32, hash));
        if for_each_key(config, self.shared.directory_id, batch, see) {
            return Ok(keys);
        }
        // The batch might contain a key that the log already has.
        Err(AppendError::Invalid(
            "its records cannot be read, which dedup.key requires; send smaller batches, or check the producer"
                .to_owned(),
        ))
    }

    /// Appends a batch as the leader of a topic with `dedup.key`. `bytes` already has its offsets and epoch;
    /// `keys` come from [`keys_to_append`](Self::keys_to_append). If any records are `refused`, the batch is
    /// accepted only as a retry.
    pub(crate) fn append_new_records(
        self: &Arc<Self>,
        state: &mut LogState,
        header: BatchHeader,
        bytes: Bytes,
        keys: &[(i32, Hash)],
        refused: Option<AppendError>,
        wall_ms: i64,
    ) -> Result<AppendOutcome, AppendError> {
        let base = state.end;
        let start = state.start;
        // The configuration or the log may have changed since the keys were computed.
        let Some(dedup) = state.dedup.current.as_mut().filter(|dedup| dedup.next == base) else {
            return Err(AppendError::KeysNotRead);
        };
        if !dedup.index.make_ready(READY_AT_ONCE) {
            return Err(AppendError::KeysNotRead);
        }
        dedup.expire(wall_ms);
        dedup.index.forget_below(start);
        if header.producer().is_some() {
            let checked = state.load(&self.shared, self.topic_partition());
            let checked = checked.map(|append_state| append_state.producers.check(&[header]));
            let checked = checked.map_err(|fault| self.append_error(state, fault))?;
            if let Err(AppendError::Duplicate { base_offset, last_offset, log_append_time }) = checked {
                // The batch is a retry. The index still shows which of its records were appended the first
                // time.
                let dedup = state.dedup.current.as_ref().expect("it was just there");
                let first = |&(index, hash)| Some(DuplicateRecord { index, first: dedup.index.find(hash)? });
                let repeats: Vec<DuplicateRecord> = keys
                    .iter()
                    .filter_map(first)
                    .filter(|repeat| repeat.first != base_offset.plus(i64::from(repeat.index)))
                    .collect();
                let last_offset = repeats.iter().map(|repeat| repeat.first).fold(last_offset, Offset::max);
                return Ok(AppendOutcome {
                    base_offset,
                    last_offset,
                    log_append_time,
                    written: false,
                    repeats,
                });
            }
            checked?;
        }
        let dedup = state.dedup.current.as_mut().expect("it was just there");
        if let Some(refusal) = refused {
            let known = keys.iter().filter(|(_, hash)| dedup.index.find(*hash).is_some()).count();
            if known as i64 != i64::from(header.count()) {
                return Err(refusal);
            }
        }
        dedup.index.warm(keys.iter().map(|(_, hash)| *hash));
        dedup.index.begin(keys.len());
        let mut repeats = Vec::new();
        for &(index, hash) in keys {
            match dedup.index.find(hash) {
                Some(first) => repeats.push(DuplicateRecord { index, first }),
                None => dedup.index.put(hash, base.plus(i64::from(index)), wall_ms),
            }
        }
        dedup.index.end();
        let none_is_new = repeats.len() as i64 == i64::from(header.count());
        if none_is_new && header.producer().is_none() {
            let last_offset = repeats.iter().map(|repeat| repeat.first).fold(Offset::ZERO, Offset::max);
            let base_offset = repeats.first().map_or(base, |repeat| repeat.first);
            return Ok(AppendOutcome {
                base_offset,
                last_offset,
                log_append_time: None,
                written: false,
                repeats,
            });
        }
        let without = match repeats.is_empty() {
            true => Ok(bytes),
            false => without(&header, &bytes, &repeats),
        };
        let written = without.and_then(|bytes| {
            let header =
                BatchHeader::parse(&bytes).map_err(|error| AppendError::Invalid(error.to_string()))?;
            // The index already has the keys of this batch, so the append must not add them again.
            state.dedup.current.as_mut().expect("it was just there").next = header.next_offset();
            self.write_batches(state, &bytes, &[header], wall_ms, &[], true)
        });
        if let Err(error) = written {
            state.dedup.current.as_mut().expect("it was just there").cut(base);
            return Err(error);
        }
        Ok(AppendOutcome {
            base_offset: base,
            last_offset: header.last_offset(),
            log_append_time: None,
            written: true,
            repeats,
        })
    }
}

/// Returns the batch without the records that are already in the log, in the form that compaction produces:
/// offsets, sequences, producer and codec stay the same.
fn without(header: &BatchHeader, batch: &Bytes, repeats: &[DuplicateRecord]) -> Result<Bytes, AppendError> {
    if repeats.len() as i64 == i64::from(header.count()) {
        // The header is kept, since the producer's next batch continues its sequence.
        return Ok(batch_without_records(header));
    }
    let limits = DecodeLimits { max_decompressed_bytes: KEYED_DECOMPRESSED_MAX };
    let decoded = decode_verified_batch(batch.clone(), limits)
        .map_err(|error| AppendError::Invalid(error.to_string()))?;
    let repeated: BTreeSet<i64> =
        repeats.iter().map(|repeat| header.base_offset().get() + i64::from(repeat.index)).collect();
    let mut builder = BatchBuilder::rewrite(header);
    for record in decoded.iter() {
        let record = record.map_err(|error| AppendError::Invalid(error.to_string()))?;
        if !repeated.contains(&record.offset.get()) {
            builder.append_record(&record);
        }
    }
    Ok(builder.build())
}
