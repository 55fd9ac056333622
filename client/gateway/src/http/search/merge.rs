//! Merges the matches of all partitions by timestamp, within the budget of one request.
//!
//! Invariants: a match is returned when no partition can have one that comes before it, unless the budget ends before
//! each partition was read once; every request passes at least one offset, if a partition can be read.

use super::scan::{Query, Scan, Step};
use super::stored::{RecordWriter, StoredRecord};
use crate::http::problem::Problem;
use futures::future::try_join_all;
use serde::Serialize;
use std::cmp::Reverse;
use tokio::time::Instant;
use utoipa::ToSchema;

/// Partitions that are read at once.
const CONCURRENCY: usize = 8;
/// Intended bytes of the records that one partition reads at a time.
const MIN_WINDOW_BYTES: u64 = 64 << 10;
const MAX_WINDOW_BYTES: u64 = 2 << 20;
/// Offsets that a search with a filter reads first. If it is continued, matches are rare and it reads more.
const FIRST_WINDOW: usize = 128;
const LATER_FIRST_WINDOW: usize = 1024;
/// Bytes of matches that wait for their turn. As many again are allowed for matches above a partition's share.
const HELD_BYTES: u64 = 4 << 20;

pub(super) struct Budget {
    pub(super) matches: usize,
    pub(super) bytes: u64,
    pub(super) deadline: Instant,
    /// The deadline while a partition was not read at all. The order of the response depends on each.
    pub(super) last_deadline: Instant,
    /// Whether earlier requests have begun the search, and the bytes allow large reads.
    pub(super) reads_ahead: bool,
}

/// The reason why a request has ended.
#[derive(Clone, Copy, Debug, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(super) enum Stop {
    /// No partition has more that can be read.
    End,
    Matches,
    /// The response is full.
    Size,
    Time,
    Bytes,
}

pub(super) async fn merge(
    writer: &mut RecordWriter,
    query: &Query,
    budget: &Budget,
    scans: &mut [Scan],
) -> Result<(Vec<StoredRecord>, Stop), Problem> {
    let mut records = Vec::new();
    let mut has_read = false;
    // Set if the budget has ended before every partition was read. The matches so far are returned then.
    let mut cut = None;
    loop {
        let candidates =
            scans.iter_mut().filter(|scan| scan.has_match() || cut.is_none() && scan.needs_read());
        let Some(next) = candidates.max_by_key(|scan| scan.rank()) else {
            return Ok((records, cut.unwrap_or(Stop::End)));
        };
        if records.len() >= budget.matches {
            return Ok((records, cut.unwrap_or(Stop::Matches)));
        }
        if writer.is_full() {
            return Ok((records, cut.unwrap_or(Stop::Size)));
        }
        if let Some(record) = next.take_match() {
            records.push(writer.write(&record).await?);
            continue;
        }
        let must_read = !has_read || next.is_parked && records.is_empty();
        if let Some(stop) = budget.spent(scans).filter(|_| !must_read) {
            if !scans.iter().any(Scan::is_unread) {
                return Ok((records, stop));
            }
            cut = Some(stop);
            continue;
        }
        read_round(query, budget, budget.matches - records.len(), scans).await?;
        has_read = true;
    }
}

impl Budget {
    fn spent(&self, scans: &[Scan]) -> Option<Stop> {
        if scans.iter().map(|scan| scan.bytes_read).sum::<u64>() >= self.bytes {
            return Some(Stop::Bytes);
        }
        let deadline = if scans.iter().any(Scan::is_unread) { self.last_deadline } else { self.deadline };
        (Instant::now() >= deadline).then_some(Stop::Time)
    }
}

/// Advances the scans whose records come next.
async fn read_round(
    query: &Query,
    budget: &Budget,
    matches: usize,
    scans: &mut [Scan],
) -> Result<(), Problem> {
    let has_room = scans.iter().map(|scan| scan.bytes_held).sum::<u64>() < 2 * HELD_BYTES;
    let unfinished = scans.iter().filter(|scan| scan.remaining() > 0).count().max(1);
    let first_window = if query.filter.is_empty() {
        matches.min(2 * matches / unfinished + 2)
    } else if budget.reads_ahead {
        LATER_FIRST_WINDOW
    } else {
        FIRST_WINDOW
    };
    let step = Step {
        first_window: first_window as i64,
        window_bytes: (budget.bytes / CONCURRENCY as u64).clamp(MIN_WINDOW_BYTES, MAX_WINDOW_BYTES),
        matches,
        share: HELD_BYTES / unfinished as u64,
        may_exceed: has_room,
        is_next: false,
    };
    let mut due: Vec<&mut Scan> = scans.iter_mut().filter(|scan| scan.needs_read()).collect();
    due.sort_by_key(|scan| Reverse(scan.rank()));
    let mut reads = Vec::with_capacity(CONCURRENCY);
    for scan in due {
        // The match of the first scan is the next one of the response, so it needs no room.
        let is_next = reads.is_empty() && (scan.is_parked || unfinished == 1);
        if reads.len() < CONCURRENCY && (is_next || !scan.is_parked) {
            reads.push(scan.advance(query, Step { is_next, ..step }));
        }
        // It may keep a large record until the round ends, and the others could wait for that memory.
        if is_next {
            break;
        }
    }
    try_join_all(reads).await.map(drop)
}
