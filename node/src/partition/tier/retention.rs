//! Retention of a tiered partition. The log start is agreed before any record goes, so that no failover
//! undoes it. Local retention only moves the local start, which the followers adopt.

use super::cleanup::{missing, objects_of};
use super::{LeaderView, TierLeader};
use crate::error::ServeError;
use std::time::Duration;
use strandline_bucket::ObjectName;
use strandline_core::tier::Retention;
use strandline_metadata::tier::{Run, TierCommand};
use strandline_record::{Extent, Offset};
use strandline_storage::RecordSpan;

/// Longest time for which a listing delays the next pass, which may be able to delete whole runs without it.
const LISTING_DEADLINE: Duration = Duration::from_secs(30);

/// The object that holds a log start, and its size. Until it expires, retention needs no listing.
#[derive(Clone, Copy)]
struct FirstObject {
    log_start: Offset,
    object: (ObjectName, u64),
}

impl TierLeader {
    /// Raises the log start for a client. `to` is at most the high watermark.
    pub(super) async fn delete_records(&self, to: Offset) -> Result<(), ServeError> {
        let view = self.view().filter(|view| to <= view.bound).ok_or(ServeError::OffsetNotAvailable)?;
        if to > view.remote.log_start {
            let trimmed = self.trim_because(to, None, "a client's request (DeleteRecords)").await;
            self.partition.still_leads(self.epoch)?;
            trimmed?;
            // It corrects the size of the first run.
            self.retention_due.notify_one();
        }
        Ok(())
    }

    /// Lets the next pass of retention raise the log start to `to`.
    pub(super) fn request_trim(&self, to: Offset) {
        self.progress.lock().wanted_start = Some(to);
        self.retention_due.notify_one();
    }

    /// Makes a pass of retention whenever one is due, until the leadership ends.
    pub(super) async fn retain(&self) {
        let mut first = None;
        loop {
            self.retention_due.notified().await;
            if let Err(error) = Box::pin(self.trim_expired(&mut first)).await {
                tracing::debug!(partition = %self.dir.tp, %error, "retention waits for its next pass");
            }
        }
    }

    async fn trim_expired(&self, first: &mut Option<FirstObject>) -> Result<(), ServeError> {
        let (log, Some(view)) = (&self.partition.log, self.view()) else { return Ok(()) };
        let Retention { ms, wall_ms, .. } = view.retention;
        if let Some((ms, wall_ms)) = ms.into_iter().chain(view.settings.local_retention_ms).min().zip(wall_ms)
        {
            log.close_if_expired(ms, wall_ms);
        }
        self.shorten_local_log();
        self.upload_due.wake();
        self.cleanup_due.notify_one();
        let wanted = self.progress.lock().wanted_start.take().map(|wanted| wanted.min(view.bound));
        if let Some(start) = wanted.filter(|start| *start > view.remote.log_start) {
            self.trim(start, None).await?;
        }
        self.date_runs(&view).await?;
        // Whole runs, and then segments, need no bucket.
        let extent = |run: &Run| Extent {
            end: run.end,
            bytes: run.bytes,
            age_time_ms: view.retention.age_time_ms(run.age_time_ms, run.max_timestamp_ms),
        };
        let segments = log.extents(view.remote.end(), wall_ms.unwrap_or(0));
        let extents: Vec<_> = view.remote.runs.iter().map(extent).chain(segments).collect();
        if let Some(start) = self.expired(&view, &extents, view.remote.bytes()) {
            self.trim_because(start, None, &rule(&view)).await?;
        }
        self.trim_first_run(first).await
    }

    /// Dates the runs that were uploaded while the clocks were in doubt, as the local log dates its appends.
    async fn date_runs(&self, view: &LeaderView) -> Result<(), ServeError> {
        let Some(wall_ms) = view.retention.wall_ms else { return Ok(()) };
        if !view.remote.runs.iter().any(Run::is_undated) || !self.can_date_runs() {
            return Ok(());
        }
        let command = TierCommand::DateRemote {
            tp: self.dir.tp,
            tier: self.dir.tier,
            leader_epoch: self.epoch,
            end: view.remote.end(),
            time_ms: self.partition.log.time_for_undated_ms(wall_ms),
        };
        self.partition.agree(command).await
    }

    /// Trims the expired objects of the first run, and corrects its agreed size.
    async fn trim_first_run(&self, first: &mut Option<FirstObject>) -> Result<(), ServeError> {
        let Some(view) = self.view() else { return Ok(()) };
        let (Some(&run), log_start) = (view.remote.runs.first(), view.remote.log_start) else {
            return Ok(());
        };
        if let Some(first) = first.filter(|first| first.log_start == log_start)
            && self.expired(&view, &[extent(&view, &run, first.object)], view.remote.bytes()).is_none()
        {
            return Ok(());
        }
        let mut objects = self.list_run(&run, log_start).await.map_err(ServeError::Storage)?;
        // The limits may have been raised during the listing.
        let Some(now) = self.view().filter(|now| now.remote.log_start == log_start) else { return Ok(()) };
        let view = LeaderView { remote: view.remote, ..now };
        let size = |objects: &[(ObjectName, u64)]| objects.iter().fold(0, |sum, it| it.1.saturating_add(sum));
        let extents: Vec<_> = objects.iter().map(|object| extent(&view, &run, *object)).collect();
        let remote_bytes = (view.remote.bytes() - run.bytes).saturating_add(size(&objects));
        let start = self.expired(&view, &extents, remote_bytes).unwrap_or(log_start);
        objects.retain(|(name, _)| name.end > start);
        let rest = Run { objects: objects.len() as u32, bytes: size(&objects), ..run };
        if start > log_start || rest != run {
            return self.trim_because(start, Some(rest), &rule(&view)).await;
        }
        *first = objects.first().map(|object| FirstObject { log_start, object: *object });
        Ok(())
    }

    async fn list_run(&self, run: &Run, log_start: Offset) -> Result<Vec<(ObjectName, u64)>, String> {
        let bucket = self.partition.context.remote.bucket()?;
        let path = self.dir.run(run.name);
        let list = async {
            let _turn = self.limits().listings.acquire().await;
            bucket.list(&path).await.map_err(|error| error.to_string())
        };
        let listing =
            tokio::time::timeout(LISTING_DEADLINE, list).await.map_err(|error| error.to_string())??;
        let mut objects = objects_of(&self.entries(&listing), run, log_start);
        clear_uncertain_sizes(&mut objects, run.end);
        // The age of a missing object is unknown, so its run can only expire as a whole.
        let is_whole = missing(&objects, run, log_start).is_empty();
        if is_whole { Ok(objects) } else { Err(format!("{path} lacks an object")) }
    }

    /// Returns the log start that retention asks for, given the oldest `extents` of the log.
    fn expired(&self, view: &LeaderView, extents: &[Extent], remote_bytes: u64) -> Option<Offset> {
        let log = &self.partition.log;
        let wall_ms = self.partition.context.clock.wall_ms();
        let total_bytes = remote_bytes.saturating_add(log.known_bytes_from(view.remote.end()));
        view.retention.expired(extents, total_bytes, log.deletion_bounds(wall_ms).removal.min(view.bound))
    }

    /// Agrees on a log start, and then moves the local start. `first` is the rest of the first run, if it is
    /// known.
    pub(super) async fn trim(&self, start: Offset, first: Option<Run>) -> Result<(), ServeError> {
        let tp = self.dir.tp;
        let tier = self.dir.tier;
        let leader_epoch = self.epoch;
        self.partition.agree(TierCommand::TrimRemote { tp, tier, leader_epoch, start, first }).await?;
        self.shorten_local_log();
        Ok(())
    }

    /// Trims, and leaves a line in the node's log.
    async fn trim_because(&self, start: Offset, first: Option<Run>, rule: &str) -> Result<(), ServeError> {
        let before = self.partition.clients_start();
        self.trim(start, first).await?;
        if before < start {
            let records = RecordSpan { offsets: before..start, first_ms: None, last_ms: None };
            self.partition.report_deletion(&records, rule, false);
        }
        Ok(())
    }

    /// Raises the local start to the log start, and asks for the check that precedes local retention. Never waits.
    pub(super) fn shorten_local_log(&self) {
        let Some(view) = self.view() else { return };
        self.raise_local_start(view.remote.log_start.min(view.bound));
        if self.locally_expired(&view, view.bound).is_some() {
            self.check_due.notify_one();
        }
    }

    /// Applies local retention to the records below `end`, whose objects have just been checked.
    pub(super) fn remove_checked(&self, end: Offset) {
        if let Some(start) = self.view().and_then(|view| self.locally_expired(&view, end.min(view.bound))) {
            self.raise_local_start(start);
            if self.partition.log.log_start() >= start {
                self.shorten_local_log();
            }
        }
    }

    /// Returns the local start that local retention asks for, at most `end`, and notes the bound that holds it back.
    pub(super) fn locally_expired(&self, view: &LeaderView, end: Offset) -> Option<Offset> {
        let ms = view.settings.local_retention_ms;
        let bytes = view.settings.local_retention_bytes;
        let log = &self.partition.log;
        let wall_ms = self.partition.context.clock.wall_ms();
        let segments = log.extents(Offset::ZERO, wall_ms);
        let total_bytes = log.size_bytes();
        let expired =
            |bound| Retention { ms, bytes, ..view.retention }.expired(&segments, total_bytes, bound);
        let mut start = expired(end);
        let mut held_by = None;
        let local_start = log.log_start();
        if start.is_some() {
            let range = self.damaged_ranges(view).into_iter().find(|range| range.offsets.end > local_start);
            let kept = log.deletion_bounds(wall_ms);
            for (bound, name) in [
                (kept.removal, "an open transaction, or a link that has not copied them"),
                (view.remote.end(), "uploads"),
                (kept.keys, "dedup.window.ms"),
                (kept.retries, "idempotent producers, which may repeat their last batches for 10 minutes"),
                (range.map_or(end, |range| range.offsets.start), "objects that the bucket lacks"),
            ] {
                if expired(bound) < start {
                    (start, held_by) = (expired(bound), Some(name));
                }
            }
        }
        let start = start.filter(|start| *start > local_start);
        let mut progress = self.progress.lock();
        let is_unchecked = start.is_some() && progress.check_error.is_some();
        progress.held_by = if is_unchecked { Some("a check of the bucket") } else { held_by };
        start
    }

    fn raise_local_start(&self, start: Offset) {
        if let Err(error) = self.partition.raise_local_start_for(self, start) {
            tracing::debug!(partition = %self.dir.tp, %error, "cannot raise the local start");
        }
    }
}

/// Sets the size to zero for each object of which only a part counts, because counting too much deletes early.
/// A rewind may have cut an object, and a replacement may overlap a lost object that has come back.
fn clear_uncertain_sizes(objects: &mut [(ObjectName, u64)], run_end: Offset) {
    let mut previous_end = Offset::ZERO;
    for (name, bytes) in objects {
        if name.base < previous_end || name.end > run_end {
            *bytes = 0;
        }
        previous_end = name.end;
    }
}

fn extent(view: &LeaderView, run: &Run, (name, bytes): (ObjectName, u64)) -> Extent {
    let uploaded_ms = if name.is_undated() { run.age_time_ms } else { name.age_time_ms };
    let age_time_ms = view.retention.age_time_ms(uploaded_ms, name.max_timestamp_ms);
    Extent { end: name.end.min(run.end), bytes, age_time_ms }
}

/// The limits of retention, for the node's log.
fn rule(view: &LeaderView) -> String {
    let ms = view.retention.ms.map(|ms| format!("retention.ms={ms}"));
    let bytes = view.retention.bytes.map(|bytes| format!("retention.bytes={bytes}"));
    ms.into_iter().chain(bytes).collect::<Vec<_>>().join(" or ")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An object with one byte for each record.
    fn object(base: i64, end: i64) -> (ObjectName, u64) {
        let name = ObjectName { base: Offset(base), end: Offset(end), max_timestamp_ms: 0, age_time_ms: 0 };
        (name, end.abs_diff(base))
    }

    #[test]
    fn retention_counts_no_record_twice_and_none_beyond_the_run() {
        // The second object is a replacement that overlaps both of its neighbours.
        let mut objects = [object(0, 10), object(5, 15), object(10, 20), object(20, 30), object(30, 40)];
        clear_uncertain_sizes(&mut objects, Offset(35));
        assert_eq!(objects.map(|(_, bytes)| bytes), [10, 0, 0, 10, 0]);
    }
}
