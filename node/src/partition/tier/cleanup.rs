//! Deletion of the objects below the log start, and the comparison of the others with the agreed runs.
//!
//! No object is deleted for being unknown. One that was never agreed goes when the log start has passed it.

use super::TierLeader;
use bytes::Bytes;
use futures::future::try_join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;
use strandline_bucket::{BucketError, Entry, ListedObject, ObjectName, chain};
use strandline_metadata::tier::{RemoteLog, Run};
use strandline_record::{Offset, RunName};

const PROBLEM: &str = "bucket:cleanup";
/// Longest interval between listings of a partition.
const DAY_MS: u64 = 24 * 3_600_000;
/// Shortest interval between them, for each listed object. So a large partition costs no more requests than a
/// small one.
const PAUSE_MS_PER_OBJECT: u64 = 100;
/// Pause after a failure.
const RETRY_PAUSE: Duration = Duration::from_secs(10);
/// Deletions that one partition has under way.
const DELETIONS_MAX: usize = 8;

/// The listed objects of each run, with their sizes, by offset.
pub(super) type ListedRuns = BTreeMap<RunName, BTreeMap<ObjectName, u64>>;

/// The last pass over all objects of the partition.
struct Pass {
    /// The log start of the pass; `None` if objects could not be deleted.
    settled_at: Option<Offset>,
    at_ms: u64,
    objects: u64,
}

impl TierLeader {
    /// Cleans up at the start of the leadership, after trims, after an unsettled pass, and daily.
    pub(super) async fn clean_up(&self) {
        let mut written = None;
        let mut last = None;
        while let Some(view) = self.view() {
            match Box::pin(self.clean_up_if_due(&view.remote, &mut written, &mut last)).await {
                Ok(()) => self.cleanup_due.notified().await,
                Err(error) => {
                    tracing::debug!(partition = %self.dir.tp, %error, "cannot clean up the bucket yet");
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
            }
        }
    }

    /// `written` is the log start in this leader's newest `.start` object.
    async fn clean_up_if_due(
        &self,
        remote: &RemoteLog,
        written: &mut Option<Offset>,
        last: &mut Option<Pass>,
    ) -> Result<(), String> {
        let context = &self.partition.context;
        let log_start = remote.log_start;
        let is_due = last.as_ref().is_none_or(|last| {
            let is_settled = last.settled_at == Some(log_start);
            let pause_ms = if is_settled { DAY_MS } else { last.objects * PAUSE_MS_PER_OBJECT };
            context.now_ms() >= last.at_ms + pause_ms.min(DAY_MS)
        });
        if !is_due && *written == Some(log_start) {
            return Ok(());
        }
        let _turn = self.limits().cleanups.acquire().await;
        self.verify_bucket().await?;
        // First, so that a restore does not take the deleted objects for lost ones.
        let bucket = context.remote.bucket()?;
        let path = self.dir.start(self.epoch, log_start);
        bucket.put(&path, Bytes::new()).await.map_err(|error| error.to_string())?;
        self.verify_bucket().await?;
        *written = Some(log_start);
        if is_due {
            *last = Some(self.delete_and_compare(remote).await?);
        }
        Ok(())
    }

    /// `remote` is from before the listing, which so has all its objects.
    async fn delete_and_compare(&self, remote: &RemoteLog) -> Result<Pass, String> {
        let context = &self.partition.context;
        let bucket = context.remote.bucket()?;
        let log_start = remote.log_start;
        // The bucket has just worked, so the cause may be a missing permission, which no upload would show.
        let report = |error: BucketError| {
            let text =
                format!("cannot delete expired objects: {error}; check the permissions to list and delete");
            self.progress.lock().cleanup_error = Some(text.clone());
            context.problems.set_unlisted(PROBLEM, text);
            error.to_string()
        };
        let listing = bucket.list(&self.dir.path()).await.map_err(report)?;
        self.verify_bucket().await?;
        let mut settled_at = Some(log_start);
        let mut objects = listing.len() as u64;
        let runs = self.entries(&listing);
        if remote.runs.iter().any(|run| is_incomplete(&objects_of(&runs, run, log_start), run, log_start)) {
            self.progress.lock().listing_differs = true;
            self.check_due.notify_one();
        }
        // A later leader may have lowered the log start in a rewind.
        let is_obsolete = |listed: &&ListedObject| match self.dir.parse(&listed.path) {
            Some(Entry::Object(run, name)) => run.epoch <= self.epoch && name.end <= log_start,
            Some(Entry::Start(epoch, start)) => (epoch, start) < (self.epoch, log_start),
            Some(Entry::Abandoned(run)) => run.epoch <= self.epoch && !runs.contains_key(&run),
            Some(Entry::Ended) | None => false,
        };
        let mut obsolete: Vec<String> =
            listing.iter().filter(is_obsolete).map(|it| it.path.clone()).collect();
        obsolete.extend(self.mark_other_history(remote, &listing).await?);
        if obsolete.is_empty() && self.dir.tp.partition.get() == 0 {
            // No such object exists. The call shows a missing permission long before the first records expire.
            obsolete.push(format!("{}/trial", self.dir.path()));
        }
        for some in obsolete.chunks(DELETIONS_MAX) {
            let deletions: Vec<_> = some.iter().map(|path| bucket.delete(path)).collect();
            if try_join_all(deletions).await.map_err(report).is_err() {
                settled_at = None;
                break;
            }
            context.problems.clear(PROBLEM);
            objects = objects.saturating_sub(some.len() as u64);
        }
        if settled_at.is_some() {
            self.progress.lock().cleanup_error = None;
        }
        Ok(Pass { settled_at, at_ms: context.now_ms(), objects })
    }

    /// Marks the runs of a history that the cluster has left, so that no restore prefers them to the agreed ones.
    /// Returns the paths of that history's log starts and marks.
    async fn mark_other_history(
        &self,
        remote: &RemoteLog,
        listing: &[ListedObject],
    ) -> Result<Vec<String>, String> {
        let numbers = self.progress.lock().run_numbers.clone();
        let is_own = |run: RunName| {
            run.epoch == self.epoch && numbers.contains(&run.number)
                || remote.runs.binary_search_by_key(&run, |agreed| agreed.name).is_ok()
        };
        let mut foreign = BTreeSet::new();
        let mut marked = BTreeSet::new();
        let mut wrong = Vec::new();
        for ListedObject { path, .. } in listing {
            match self.dir.parse(path) {
                Some(Entry::Object(run, _)) if run.epoch >= self.epoch && !is_own(run) => {
                    foreign.extend([run])
                }
                Some(Entry::Abandoned(run)) if !is_own(run) => marked.extend([run]),
                Some(Entry::Start(epoch, start)) if (epoch, start) <= (self.epoch, remote.log_start) => {}
                Some(Entry::Start(..) | Entry::Abandoned(_) | Entry::Ended) => wrong.push(path.clone()),
                Some(Entry::Object(..)) | None => {}
            }
        }
        let marks: Vec<String> = foreign.difference(&marked).map(|run| self.dir.abandoned(*run)).collect();
        if !marks.is_empty() || !wrong.is_empty() {
            // If this node still leads after the listing, no successor has written them.
            self.confirmed_view().await?;
        }
        for path in &marks {
            let bucket = self.partition.context.remote.bucket()?;
            bucket.put(path, Bytes::new()).await.map_err(|error| error.to_string())?;
            tracing::warn!(
                path,
                "the bucket has records of a history that this cluster has left; restores skip them"
            );
        }
        Ok(wrong)
    }

    pub(super) fn entries(&self, listing: &[ListedObject]) -> ListedRuns {
        let mut runs = ListedRuns::new();
        for listed in listing {
            if let Some(Entry::Object(run, name)) = self.dir.parse(&listed.path) {
                runs.entry(run).or_default().insert(name, listed.bytes);
            }
        }
        runs
    }
}

/// Returns the listed objects that hold records of `run` from `log_start` on.
pub(super) fn objects_of(listed: &ListedRuns, run: &Run, log_start: Offset) -> Vec<(ObjectName, u64)> {
    let objects = listed.get(&run.name).into_iter().flatten().map(|(name, bytes)| (*name, *bytes));
    chain(objects.filter(|(name, _)| name.end > log_start && name.base < run.end).collect())
}

/// Whether an object of `run` is missing or cut off. The agreed size of a trimmed run may be outdated.
fn is_incomplete(objects: &[(ObjectName, u64)], run: &Run, log_start: Offset) -> bool {
    let bytes = objects.iter().fold(0, |sum, (_, bytes)| bytes.saturating_add(sum));
    !missing(objects, run, log_start).is_empty() || bytes < run.bytes && run.name.base >= log_start
}

/// Returns the offsets of `run` from `log_start` on that none of its `objects` holds.
pub(super) fn missing(objects: &[(ObjectName, u64)], run: &Run, log_start: Offset) -> Vec<Range<Offset>> {
    let mut gaps = Vec::new();
    let mut next = run.name.base.max(log_start);
    for (base, end) in objects.iter().map(|(name, _)| (name.base, name.end)).chain([(run.end, run.end)]) {
        if next < base {
            gaps.push(next..base);
        }
        next = next.max(end);
    }
    gaps
}
