//! The progress of the store as this gateway knows it. Requests wait for it, and most of their responses are
//! derived from it.
//!
//! ```text
//!  records of one partition:   ───────────────────┬─────────────────────┬──────────── ► offset
//!                               in the store,     since   written by    next   not in the store yet
//!                               must be queried    │      this gateway   │
//!                                                  └── as in the record, except for `mismatched_offsets`
//! ```
//!
//! A request waits for the offset of its own record: a transaction wakes only the requests whose records it
//! wrote. Most of them can then be served without querying the store.

use super::store::{Source, Store, StoreError};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use strandline_gateway::extension::NextOffsets;
use tokio::sync::{Notify, oneshot};

/// Polling interval for the progress of a shared store, while a request waits.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Number of mismatched offsets remembered per partition. For older records the store is queried.
const MAX_MISMATCHED: usize = 10_000;

/// Progress of all sources. Next offsets only grow, unless a log was truncated or the store was emptied.
#[derive(Debug, Default)]
pub(super) struct Progress {
    state: Mutex<State>,
    someone_waits: Notify,
}

#[derive(Debug, Default)]
struct State {
    sources: BTreeMap<Source, SourceProgress>,
    /// Waiting requests by next offset, each with a unique number.
    waiting: BTreeMap<(Source, i64, u64), oneshot::Sender<()>>,
    numbers: u64,
    /// Next offsets that the store reached before it was emptied, or that the logs had when the store was
    /// opened. Until the store has reached them (again), aggregates would lack a part of the past.
    required: BTreeMap<Source, i64>,
}

/// Progress of one source.
#[derive(Debug, PartialEq, Eq)]
struct SourceProgress {
    next: i64,
    since: i64,
    mismatched_offsets: BTreeSet<i64>,
}

impl SourceProgress {
    fn at(next: i64) -> Self {
        SourceProgress { next, since: next, mismatched_offsets: BTreeSet::new() }
    }

    /// Another gateway, or an earlier run, moved the store to `next`.
    fn advance(&mut self, next: i64) {
        if next > self.next {
            *self = SourceProgress::at(next);
        }
    }

    /// This gateway wrote the records of `range`.
    fn wrote(&mut self, range: Range<i64>, mismatched_offsets: impl Iterator<Item = i64>) {
        if range.start > self.next || range.end < self.since {
            // The records in between were written by others.
            if range.end <= self.next {
                return;
            }
            *self = SourceProgress::at(range.start);
        }
        self.since = self.since.min(range.start);
        self.next = self.next.max(range.end);
        self.mismatched_offsets.extend(mismatched_offsets);
        while self.mismatched_offsets.len() > MAX_MISMATCHED {
            self.since = self.mismatched_offsets.pop_first().map_or(self.next, |oldest| oldest + 1);
        }
    }

    fn is_as_written(&self, offset: i64) -> bool {
        (self.since..self.next).contains(&offset) && !self.mismatched_offsets.contains(&offset)
    }
}

/// Removes a waiting request from the list when it is dropped.
struct WaiterGuard<'a>(&'a Progress, (Source, i64, u64));

impl Drop for WaiterGuard<'_> {
    fn drop(&mut self) {
        self.0.state.lock().waiting.remove(&self.1);
    }
}

impl State {
    fn source(&mut self, source: Source, next: i64) -> &mut SourceProgress {
        self.sources.entry(source).or_insert_with(|| SourceProgress::at(next))
    }

    /// Moves a source back to `next`, if it was further.
    fn go_back(&mut self, source: Source, next: i64) {
        if self.source(source, next).next > next {
            self.sources.insert(source, SourceProgress::at(next));
        }
    }

    /// Removes and returns the requests whose offset has been reached.
    fn reached(&mut self, source: Source) -> Vec<oneshot::Sender<()>> {
        let next = self.sources.get(&source).map_or(i64::MIN, |known| known.next);
        let mut reached = Vec::new();
        while let Some((key, _)) = self.waiting.range((source, i64::MIN, 0)..=(source, next, u64::MAX)).next()
        {
            let key = *key;
            reached.extend(self.waiting.remove(&key));
        }
        reached
    }
}

/// Wakes waiting requests. Some may have been dropped meanwhile.
fn wake(reached: Vec<oneshot::Sender<()>>) {
    for waiter in reached {
        let _ = waiter.send(());
    }
}

impl Progress {
    /// Records next offsets that the store reported.
    pub(super) fn advance(&self, to: impl IntoIterator<Item = (Source, i64)>) {
        for (source, next) in to {
            let reached = {
                let mut state = self.state.lock();
                state.source(source, next).advance(next);
                state.reached(source)
            };
            wake(reached);
        }
    }

    /// Records that this gateway wrote the records of `range` to the store. The store now has the content of
    /// each, except for those at `mismatched_offsets`.
    pub(super) fn wrote(
        &self,
        source: Source,
        range: Range<i64>,
        mismatched_offsets: impl Iterator<Item = i64>,
    ) {
        let reached = {
            let mut state = self.state.lock();
            state.source(source, range.start).wrote(range, mismatched_offsets);
            state.reached(source)
        };
        wake(reached);
    }

    /// The log of a source was truncated, and the store continues at `next`.
    pub(super) fn cut(&self, source: Source, next: i64) {
        let mut state = self.state.lock();
        state.go_back(source, next);
        if let Some(required) = state.required.get_mut(&source) {
            *required = (*required).min(next);
        }
    }

    /// Compares the offsets `found` in the store with those known before the query. Where the store has less,
    /// it was emptied or replaced by an older copy.
    pub(super) fn compare(&self, before: &NextOffsets, found: &BTreeMap<Source, i64>) {
        let mut state = self.state.lock();
        for (&(topic_id, partition), &had) in before {
            let source = Source { topic_id, partition };
            let next = found.get(&source).copied().unwrap_or(0);
            if next < had {
                state.go_back(source, next);
                let required = state.required.entry(source).or_insert(had);
                *required = (*required).max(had);
            }
        }
    }

    /// Declares that queries must wait until the store has reached these offsets.
    pub(super) fn require(&self, ends: impl IntoIterator<Item = (Source, i64)>) {
        self.state.lock().required.extend(ends);
    }

    /// Limits the required offsets to the current ends of the logs: records beyond them no longer exist.
    pub(super) fn cap_required(&self, ends: &BTreeMap<Source, i64>) {
        let mut state = self.state.lock();
        // A deleted source has no records left to wait for.
        state.required.retain(|source, _| ends.contains_key(source));
        for (source, required) in &mut state.required {
            *required = (*required).min(ends[source]);
        }
    }

    /// Number of required records that the store does not have, as far as this gateway knows.
    pub(super) fn missing_records(&self) -> i64 {
        let mut state = self.state.lock();
        let State { sources, required, .. } = &mut *state;
        let next = |source: &Source| sources.get(source).map_or(0, |known| known.next);
        required.retain(|source, required| next(source) < *required);
        required.iter().map(|(source, required)| *required - next(source)).sum()
    }

    /// Next offsets by topic id and partition.
    pub(super) fn known(&self) -> NextOffsets {
        let state = self.state.lock();
        state
            .sources
            .iter()
            .map(|(source, known)| ((source.topic_id, source.partition), known.next))
            .collect()
    }

    /// Waits until the store has all records of `source` before offset `next`.
    pub(super) async fn reach(&self, source: Source, next: i64) {
        let (waiting, reached) = {
            let mut state = self.state.lock();
            if state.sources.get(&source).is_some_and(|known| known.next >= next) {
                return;
            }
            state.numbers += 1;
            let key = (source, next, state.numbers);
            let (sender, reached) = oneshot::channel();
            state.waiting.insert(key, sender);
            (WaiterGuard(self, key), reached)
        };
        self.someone_waits.notify_one();
        // The sender is dropped only together with the waiting request.
        let _ = reached.await;
        drop(waiting);
    }

    /// Whether the store is known to have the content of exactly this record. If not, it must be queried.
    pub(super) fn is_as_written(&self, source: Source, offset: i64) -> bool {
        self.state.lock().sources.get(&source).is_some_and(|known| known.is_as_written(offset))
    }

    /// Whether a request is waiting.
    pub(super) fn is_awaited(&self) -> bool {
        !self.state.lock().waiting.is_empty()
    }

    /// Waits until a request begins to wait. May return for one that has stopped waiting since.
    pub(super) async fn awaited(&self) {
        self.someone_waits.notified().await;
    }

    /// Polls the progress of a shared store while a request waits. Never returns.
    pub(super) async fn follow(&self, store: Arc<dyn Store>) -> ! {
        loop {
            while !self.is_awaited() {
                self.awaited().await;
            }
            let _ = self.refresh(&*store).await;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Fetches the next offsets from the store.
    pub(super) async fn refresh(&self, store: &dyn Store) -> Result<(), StoreError> {
        let before = self.known();
        let offsets = store.offsets().await?;
        self.compare(&before, &offsets);
        self.advance(offsets);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCE: Source = Source { topic_id: [0; 16], partition: 1 };

    #[tokio::test(start_paused = true)]
    async fn a_waiting_request_is_woken_at_its_offset_and_removed() {
        let progress = Progress::default();
        let second = Duration::from_secs(1);
        assert!(tokio::time::timeout(second, progress.reach(SOURCE, 5)).await.is_err());
        assert!(!progress.is_awaited());
        let (early, late, ()) = tokio::join!(
            tokio::time::timeout(second, progress.reach(SOURCE, 5)),
            tokio::time::timeout(second, progress.reach(SOURCE, 7)),
            async {
                progress.advance([(SOURCE, 4)]);
                tokio::task::yield_now().await;
                progress.advance([(SOURCE, 6)]);
                progress.advance([(SOURCE, 2)]);
            }
        );
        assert!(early.is_ok() && late.is_err());
        progress.reach(SOURCE, 6).await;
        assert!(!progress.is_awaited());
    }

    #[test]
    fn an_emptied_store_is_complete_once_it_has_caught_up() {
        let progress = Progress::default();
        let other = Source { partition: 2, ..SOURCE };
        progress.require([(SOURCE, 5)]);
        assert_eq!(progress.missing_records(), 5);
        progress.advance([(SOURCE, 8), (other, 3)]);
        assert_eq!(progress.missing_records(), 0);
        let before = progress.known();
        progress.compare(&before, &BTreeMap::from([(SOURCE, 8), (other, 3)]));
        assert_eq!(progress.missing_records(), 0);
        progress.compare(&before, &BTreeMap::from([(SOURCE, 2)]));
        assert_eq!(progress.missing_records(), 6 + 3);
        progress.wrote(SOURCE, 2..6, std::iter::empty());
        assert_eq!(progress.missing_records(), 2 + 3);
        // The log was truncated meanwhile, and a topic deleted.
        progress.cap_required(&BTreeMap::from([(SOURCE, 6)]));
        assert_eq!(progress.missing_records(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn after_a_truncation_requests_wait_for_the_new_record() {
        let progress = Progress::default();
        progress.wrote(SOURCE, 0..100, std::iter::empty());
        progress.cut(SOURCE, 60);
        assert!(!progress.is_as_written(SOURCE, 70));
        let second = Duration::from_secs(1);
        assert!(tokio::time::timeout(second, progress.reach(SOURCE, 71)).await.is_err());
        progress.wrote(SOURCE, 60..71, std::iter::empty());
        progress.reach(SOURCE, 71).await;
        assert!(progress.is_as_written(SOURCE, 70));
    }

    #[test]
    fn only_records_written_by_this_gateway_are_known_without_a_query() {
        let mut known = SourceProgress::at(10);
        let wrote = |known: &mut SourceProgress, range: Range<i64>, mismatched_offsets: &[i64]| {
            known.wrote(range, mismatched_offsets.iter().copied());
        };
        let as_written =
            |known: &SourceProgress| (0..60).filter(|at| known.is_as_written(*at)).collect::<Vec<_>>();
        wrote(&mut known, 10..13, &[11]);
        wrote(&mut known, 13..15, &[]);
        assert_eq!(as_written(&known), [10, 12, 13, 14]);
        // Another gateway wrote as well; or this one did, and the store was queried before the write was
        // recorded.
        known.advance(17);
        assert!(as_written(&known).is_empty());
        wrote(&mut known, 15..17, &[]);
        assert_eq!(as_written(&known), [15, 16]);
        wrote(&mut known, 20..22, &[21]);
        assert_eq!(as_written(&known), [20], "other gateways wrote the records in between");
        assert_eq!(known.next, 22);
        wrote(&mut known, 3..5, &[]);
        assert_eq!((as_written(&known), known.next), (vec![20], 22));
    }

    #[test]
    fn mismatched_offsets_are_bounded_and_forgotten_ones_need_a_query() {
        let mut known = SourceProgress::at(0);
        let all = MAX_MISMATCHED as i64 + 5;
        known.wrote(0..2 * all, (0..all).map(|at| 2 * at));
        assert_eq!(known.mismatched_offsets.len(), MAX_MISMATCHED);
        assert!(!known.is_as_written(1) && known.is_as_written(11) && !known.is_as_written(10));
    }
}
