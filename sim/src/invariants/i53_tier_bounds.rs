//! I53: no node exceeds the bounds of its cache and its uploads. After the faults, the backlog is uploaded,
//! and expired objects and local segments go. Source: hazard 70 in hazards.md.
//!
//! The run polls [`drained`] after the clients have stopped. A single large batch may exceed the bounds
//! of the cache and of the local log.

use super::batch::Batch;
use super::i34_nothing_hangs::batches_of;
use super::ledger::SharedLedger;
use super::{Check, Invariant, Observation, named};
use crate::observe::NodeView;
use crate::workload::tiers::{ARCHIVE, CACHE_BYTES, LOCAL_RETENTION_BYTES_MAX, SEGMENT_BYTES_MAX};
use std::collections::BTreeMap;
use strandline_testbed::bucket::SimBucket;

named!("I53-tier-bounds");

/// Objects that a node may have under way.
const UPLOADS_MAX: usize = 4;
/// Number of its last batches that an idempotent producer may repeat.
const REPEATABLE_BATCHES: usize = 5;

pub struct TierBounds(pub SharedLedger);

impl Invariant for TierBounds {
    fn name(&self) -> &'static str {
        NAME
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Check {
        let tiers = &self.0.borrow().tiers;
        let largest = || tiers.objects.values().map(|object| object.content.len() as u64).max().unwrap_or(0);
        // Listings and headers have an eighth of the cache.
        let exceeds = |bytes| bytes > CACHE_BYTES && bytes > CACHE_BYTES / 8 + largest();
        if let Some(view) = seen.nodes.values().find(|view| exceeds(view.remote_cache_bytes())) {
            let node = view.node;
            let bytes = view.remote_cache_bytes();
            return violated(format!("node {node} has {bytes} bytes in a cache of {CACHE_BYTES}"));
        }
        match tiers.bucket.as_ref().map_or(0, SimBucket::uploads_max) {
            0..=UPLOADS_MAX => Ok(()),
            uploads => violated(format!("a node uploads {uploads} objects at once")),
        }
    }
}

/// Checks that all records are uploaded, that little of [`ARCHIVE`] is local, and that the bucket has no
/// expired objects. Those that a listing has missed may wait for the daily pass.
///
/// # Errors
/// Describes the first thing that is left.
pub fn drained(views: &BTreeMap<u64, NodeView>, bucket: &SimBucket) -> Result<(), String> {
    let newest = &views.values().max_by_key(|view| view.image.index).ok_or("no node runs")?.image;
    for (tp, remote) in &newest.remote {
        for (view, replica) in views.values().filter_map(|view| Some((view, view.replicas.get(tp)?))) {
            let node = view.node;
            let local = replica.log_start..replica.log_end;
            let end = remote.end();
            if end < local.end || *tp.topic == *ARCHIVE && is_too_large(&batches_of(view, tp)) {
                return Err(format!("{tp} on node {node} has {local:?}, and the remote end is {end}"));
            }
        }
    }
    let own = newest.bucket_dir().unwrap_or_default();
    for path in
        bucket.record_paths().iter().filter(|path| path.starts_with(own) && !bucket.may_be_overlooked(path))
    {
        let parts: Vec<&str> = path.rsplitn(3, '/').collect();
        let end = parts[0].split('-').nth(1).and_then(|end| end.parse::<i64>().ok());
        let start = newest.remote.values().find(|it| it.dir == parts[2]).map(|it| it.log_start);
        if start.is_none() || end <= start {
            return Err(format!("{path} has expired and still exists; the log start is {start:?}"));
        }
    }
    Ok(())
}

/// Whether a local log has more than local retention leaves. That keeps the segments from the first batch on that an
/// idempotent producer may repeat, whatever their size (`tiering.md`).
fn is_too_large(batches: &[Batch]) -> bool {
    let removable = &batches[..first_repeatable(batches)];
    let exceeds_retention = bytes_after_first(batches) > LOCAL_RETENTION_BYTES_MAX + SEGMENT_BYTES_MAX;
    exceeds_retention && bytes_after_first(removable) > SEGMENT_BYTES_MAX
}

fn bytes_after_first(batches: &[Batch]) -> usize {
    batches.iter().skip(1).map(|batch| batch.bytes.len()).sum()
}

/// Returns the index of the first batch that its producer may repeat, or the number of batches.
fn first_repeatable(batches: &[Batch]) -> usize {
    let mut first = batches.len();
    let mut later_batches = BTreeMap::<i64, usize>::new();
    for (index, batch) in batches.iter().enumerate().rev() {
        if batch.base_sequence < 0 {
            continue;
        }
        let later = later_batches.entry(batch.producer_id).or_default();
        if *later < REPEATABLE_BATCHES {
            first = index;
        }
        *later += 1;
    }
    first
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Thirty batches of 1 000 bytes, of which one idempotent producer has written those at these indexes.
    fn log(idempotent: &[usize]) -> Vec<Batch> {
        let mut batches = Vec::new();
        for index in 0..30 {
            let producer = if idempotent.contains(&index) { 0 } else { -1 };
            batches.push(Batch {
                base: index as i64,
                last: index as i64,
                leader_epoch: 0,
                max_timestamp_ms: 0,
                producer_id: i64::from(producer),
                producer_epoch: 0,
                base_sequence: producer,
                count: 1,
                checksums: (0, 0),
                bytes: index * 1_000..(index + 1) * 1_000,
                values: None,
                transactional: false,
                marker: None,
            });
        }
        batches
    }

    #[test]
    fn only_the_last_batches_of_an_idempotent_producer_excuse_a_large_local_log() {
        assert!(is_too_large(&log(&[])));
        assert!(!is_too_large(&log(&[2, 26, 27, 28, 29])));
        assert!(is_too_large(&log(&[2, 25, 26, 27, 28, 29])));
        assert!(is_too_large(&log(&[15])));
    }
}
