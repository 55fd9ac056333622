//! The search of one partition, a window of offsets at a time.
//!
//! A log can only be read forwards. To go backwards, a scan reads the last window of its range and looks at its records
//! in reverse. The size of the records so far decides the next window.

use super::Order;
use crate::http::decompression::{self, LARGE_RECORD_BYTES, RECORD_OVERHEAD, Reader, weight};
use crate::http::problem::Problem;
use crate::http::typed;
use axum::http::StatusCode;
use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;
use strandline_client::schemas::codec::{Codec, CodecError};
use strandline_client::{ConsumerRecord, ErrorKind, OffsetSpec, ReadOptions, TopicPartition};
use strandline_operations::decoder::PartDecoders;
use strandline_operations::filter::{Filter, Verdict};
use tokio::time::Instant;

/// Bytes of record batches in one fetch.
const MIN_FETCH_BYTES: u64 = 32 << 10;
const MAX_FETCH_BYTES: u64 = 1 << 20;
/// A window is given up if its records are this much larger than intended.
const MAX_EXCESS: u64 = 2;
/// Largest match above its share that waits for those of other partitions.
const MAX_WAITING_BYTES: u64 = 2 << 20;
/// Largest growth from one window to the next.
const GROWTH: i64 = 8;
const READ_TIMEOUT: Duration = Duration::from_secs(4);
/// Time for which a leader may hold a fetch after it has returned no records for an earlier one.
const SECOND_TRY: Duration = Duration::from_secs(1);
/// Time for comparing the records of one window. A few bytes can take long to decode.
const COMPARE_TIME: Duration = Duration::from_millis(100);

/// The state that the scans of a search share.
pub(super) struct Query {
    pub(super) reader: Reader,
    pub(super) codec: Codec,
    pub(super) decoders: PartDecoders,
    pub(super) filter: Filter,
}

/// The limits of one [`Scan::advance`].
#[derive(Clone, Copy)]
pub(super) struct Step {
    pub(super) first_window: i64,
    pub(super) window_bytes: u64,
    /// Matches that the response has room for.
    pub(super) matches: usize,
    /// Bytes of matches that the scan may hold.
    pub(super) share: u64,
    /// Whether it may hold one match that exceeds its share.
    pub(super) may_exceed: bool,
    /// Whether its match is the next one of the response. No other may exceed [`MAX_WAITING_BYTES`].
    pub(super) is_next: bool,
}

pub(super) struct Scan {
    tp: TopicPartition,
    order: Order,
    /// Offsets that were not compared yet.
    range: Range<i64>,
    /// Matches that were not returned yet, each with the value of `undecoded` before it.
    matches: VecDeque<(ConsumerRecord, u64)>,
    /// Timestamp of the last record that was looked at.
    frontier: Option<i64>,
    /// Offsets in the next window; `None` before the first.
    window: Option<i64>,
    bytes_per_offset: u64,
    undecoded: u64,
    /// Offsets that retention or a purge has removed from the range.
    pub(super) deleted: i64,
    pub(super) bytes_read: u64,
    pub(super) bytes_held: u64,
    /// Whether the next record of the range is a match for which there was no room.
    pub(super) is_parked: bool,
    pub(super) failure: Option<String>,
}

/// The result of reading a window.
enum WindowRead {
    /// The records from the start of the window to this offset.
    Until(i64, Vec<ConsumerRecord>),
    /// The log now begins at this offset, after the start of the window.
    DeletedBefore(i64),
}

impl Scan {
    pub(super) fn new(tp: TopicPartition, range: Range<i64>, order: Order) -> Scan {
        Scan {
            tp,
            order,
            range,
            matches: VecDeque::new(),
            frontier: None,
            window: None,
            bytes_per_offset: 1 << 10,
            undecoded: 0,
            deleted: 0,
            bytes_read: 0,
            bytes_held: 0,
            is_parked: false,
            failure: None,
        }
    }

    pub(super) fn partition(&self) -> i32 {
        self.tp.partition
    }

    pub(super) fn has_match(&self) -> bool {
        !self.matches.is_empty()
    }

    pub(super) fn needs_read(&self) -> bool {
        !self.has_match() && !self.range.is_empty() && self.failure.is_none()
    }

    pub(super) fn is_unread(&self) -> bool {
        self.needs_read() && self.frontier.is_none()
    }

    /// The place of the scan's next record in the response: the largest rank comes first.
    pub(super) fn rank(&self) -> (i64, bool, bool) {
        let time = self.matches.front().map(|(record, _)| record.timestamp_ms).or(self.frontier);
        let rank = time.map_or(i64::MAX, |time| if self.order == Order::Newest { time } else { !time });
        (rank, self.has_match(), self.is_parked)
    }

    pub(super) fn take_match(&mut self) -> Option<ConsumerRecord> {
        let (record, _) = self.matches.pop_front()?;
        self.bytes_held -= weight(&record);
        Some(record)
    }

    /// The offsets that a later request must search.
    pub(super) fn unreturned(&self) -> Range<i64> {
        match (self.matches.front(), self.order) {
            (None, _) => self.range.clone(),
            (Some((next, _)), Order::Newest) => self.range.start..next.offset + 1,
            (Some((next, _)), Order::Oldest) => next.offset..self.range.end,
        }
    }

    pub(super) fn remaining(&self) -> i64 {
        let range = self.unreturned();
        (range.end - range.start).max(0)
    }

    /// Records that could not be decoded, without those that a later request counts.
    pub(super) fn undecoded(&self) -> u64 {
        self.matches.front().map_or(self.undecoded, |(_, before)| *before)
    }

    /// Searches the next window. A partition that cannot be read sets [`failure`](Self::failure).
    ///
    /// # Errors
    /// If the cluster cannot look up a schema.
    pub(super) async fn advance(&mut self, query: &Query, step: Step) -> Result<(), Problem> {
        let read = tokio::time::timeout(READ_TIMEOUT, self.read_window(&query.reader, step)).await;
        let (window, mut records) = match read.unwrap_or_else(|_| {
            Err(format!(
                "the leader did not respond within {READ_TIMEOUT:?}, or cannot read its disk or bucket, or a quota is \
                 used up, or other reads hold the memory for large records"
            ))
        }) {
            Ok(read) => read,
            Err(why) => {
                self.failure = Some(why);
                return Ok(());
            }
        };
        decompression::offload_if_large(&records).await;
        if self.order == Order::Newest {
            records.reverse();
        }
        let before = self.range.end - self.range.start;
        let compare = self.compare(query, step, &records);
        let compared =
            if query.filter.is_empty() { compare.await } else { typed::call_codec(compare).await? };
        let is_through = compared.map_err(|error| {
            Problem::new(StatusCode::SERVICE_UNAVAILABLE, "schemas-unavailable", error.to_string())
        })?;
        if is_through {
            self.pass(window);
        }
        let passed = before - (self.range.end - self.range.start);
        let fitting = self.fitting(step);
        let useful =
            if query.filter.is_empty() && !records.is_empty() { step.matches as i64 } else { fitting };
        let next = passed.saturating_mul(if is_through { GROWTH } else { 2 });
        // Gaps that compaction has left cost nothing to read.
        self.window = Some(if records.is_empty() { next } else { next.min(fitting).min(useful) }.max(1));
        Ok(())
    }

    /// Offsets that are expected to fill a window.
    fn fitting(&self, step: Step) -> i64 {
        i64::try_from(step.window_bytes / self.bytes_per_offset).unwrap_or(i64::MAX)
    }

    /// Compares records until a limit is reached. Returns whether it has passed them all.
    async fn compare(
        &mut self,
        query: &Query,
        step: Step,
        records: &[ConsumerRecord],
    ) -> Result<bool, CodecError> {
        let until = Instant::now() + COMPARE_TIME;
        self.is_parked = false;
        for (index, record) in records.iter().enumerate() {
            if self.matches.len() >= step.matches || index > 0 && Instant::now() >= until {
                return Ok(false);
            }
            self.frontier = Some(record.timestamp_ms);
            match query.filter.check(record, &query.codec, query.decoders).await? {
                Verdict::NoMatch => {}
                Verdict::Undecoded => self.undecoded += 1,
                Verdict::Match => {
                    let bytes = self.bytes_held + weight(record);
                    let may_exceed = step.is_next || step.may_exceed && bytes <= MAX_WAITING_BYTES;
                    if bytes > step.share && (self.has_match() || !may_exceed) {
                        self.is_parked = true;
                        return Ok(false);
                    }
                    self.bytes_held = bytes;
                    self.matches.push_back((detach(record), self.undecoded));
                }
            }
            self.pass(record.offset..record.offset + 1);
        }
        Ok(true)
    }

    /// Removes these offsets from the range, and those that come before them in the order of the search.
    fn pass(&mut self, offsets: Range<i64>) {
        match self.order {
            Order::Newest => self.range.end = offsets.start,
            Order::Oldest => self.range.start = offsets.end,
        }
    }

    /// Reads all records of some offsets at the near end of the range.
    async fn read_window(
        &mut self,
        reader: &Reader,
        step: Step,
    ) -> Result<(Range<i64>, Vec<ConsumerRecord>), String> {
        let mut size = self.window.unwrap_or(step.first_window.min(self.fitting(step)));
        loop {
            let Range { start, end } = self.range.clone();
            let window = match self.order {
                Order::Newest => start.max(end.saturating_sub(size))..end,
                Order::Oldest => start..end.min(start.saturating_add(size)),
            };
            match self.read(reader, window.clone(), step.window_bytes * MAX_EXCESS).await? {
                WindowRead::Until(reached, records)
                    if reached == window.end || self.order == Order::Oldest =>
                {
                    return Ok((window.start..reached, records));
                }
                WindowRead::Until(reached, records) => {
                    size = ((window.end - reached) / 2).min(records.len() as i64 / 2).max(1);
                }
                WindowRead::DeletedBefore(log_start) => {
                    self.range.start = log_start.min(end);
                    self.deleted = self.deleted.saturating_add(self.range.start - start);
                }
            }
        }
    }

    /// Reads a window from its start until `max_bytes`, or until a large record: the next read could wait for its memory.
    async fn read(
        &mut self,
        reader: &Reader,
        window: Range<i64>,
        max_bytes: u64,
    ) -> Result<WindowRead, String> {
        let mut position = window.start;
        let mut records = Vec::new();
        let mut bytes = 0;
        let mut max_wait = Duration::ZERO;
        let mut has_large = false;
        while position < window.end && bytes <= max_bytes && !has_large {
            let offsets = window.end.abs_diff(position);
            let expected = offsets.saturating_mul(self.bytes_per_offset);
            let options = ReadOptions {
                max_records: offsets.min(max_bytes / RECORD_OVERHEAD + 1) as usize,
                max_bytes: expected.clamp(MIN_FETCH_BYTES, MAX_FETCH_BYTES) as u32,
                max_wait,
            };
            let tp = &self.tp;
            let from = OffsetSpec::Offset(position);
            let read = reader.read(move |client| async move { client.read(tp, from, options).await });
            let page = match read.await {
                Ok(page) => page,
                Err(error) => match error.kind() {
                    ErrorKind::OffsetOutOfRange { log_start_offset, .. } if *log_start_offset > position => {
                        return Ok(WindowRead::DeletedBefore(*log_start_offset));
                    }
                    _ => return Err(decompression::describe(&error)),
                },
            };
            if page.next_offset <= position && !max_wait.is_zero() {
                return Err(format!("the leader returns no records at offset {position}"));
            }
            max_wait = if page.next_offset <= position { SECOND_TRY } else { Duration::ZERO };
            position = page.next_offset.clamp(position, window.end);
            for record in page.records.into_iter().take_while(|record| record.offset < window.end) {
                bytes += weight(&record);
                has_large |= weight(&record) > LARGE_RECORD_BYTES;
                self.bytes_read += weight(&record) - RECORD_OVERHEAD;
                // A small record must not keep its batch in memory while further ones are read.
                records.push(if position < window.end { detach(&record) } else { record });
            }
        }
        self.bytes_per_offset = (bytes / position.abs_diff(window.start).max(1)).max(1);
        Ok(WindowRead::Until(position, records))
    }
}

/// Separates a record from the memory of its batch. A large one is most of that memory, and is not copied.
fn detach(record: &ConsumerRecord) -> ConsumerRecord {
    if weight(record) > LARGE_RECORD_BYTES { record.clone() } else { record.detached() }
}
