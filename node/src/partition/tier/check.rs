//! Compares the bucket with the agreed runs. Offsets without a readable object are a *damaged range* of the bucket.
//! Local retention, failed reads, the cleanup's listing, backups and `accept-loss` all ask for this check.

use super::cleanup::{missing, objects_of};
use super::{LeaderView, TierLeader};
use bytes::Bytes;
use futures::future::try_join_all;
use std::ops::Range;
use std::time::Duration;
use strandline_bucket::{Block, Header, ObjectName, StoredObject};
use strandline_metadata::tier::Run;
use strandline_record::{Offset, RunName};
use strandline_wire::shell;
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// First and longest pause before damaged ranges are checked again. The first one also follows a failure.
const PAUSE: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// Time for a check that a client waits for.
const CLIENT_DEADLINE: Duration = Duration::from_secs(5);
/// Objects that one check reads at the same time.
const READS_MAX: usize = 8;
/// Offsets of failed reads that wait for their check. Readers report further ones again.
const SUSPECTS_MAX: usize = 16;
/// Segments that local retention removes after one check.
const SEGMENTS_MAX: usize = 64;
const ALL: Range<Offset> = Offset::ZERO..Offset(i64::MAX);

/// Agreed offsets that the bucket cannot return.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct DamagedRange {
    pub offsets: Range<Offset>,
    pub run: RunName,
    /// Name and size of the damaged object; `None` if there is no object.
    pub object: Option<(ObjectName, u64)>,
    /// The time from which a replacement ages, unless its records tell.
    pub age_time_ms: i64,
}

/// The parts of objects that a check reads. It always reads the whole of one that is damaged.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum CheckDepth {
    Names,
    Headers,
    Blocks,
}

impl TierLeader {
    /// Lists all objects now, for a client that waits.
    pub(super) async fn check_all_names(&self) -> Result<(), String> {
        let check = async {
            let _exclusive = self.checking.lock().await;
            self.examine(ALL, CheckDepth::Names).await
        };
        let checked = timeout(CLIENT_DEADLINE, Box::pin(check)).await;
        self.check_due.notify_one();
        checked.unwrap_or_else(|_| Err(format!("the bucket was not listed within {CLIENT_DEADLINE:?}")))
    }

    /// Has the object of a failed read checked, and returns the text for the reader.
    pub(super) fn read_failed(&self, offset: Offset, why: String) -> String {
        let partition = &self.partition;
        let mut progress = self.progress.lock();
        if let Some(range) = progress.damaged_ranges.iter().find(|range| range.offsets.contains(&offset)) {
            let target = format!("{}:{}", partition.topic, partition.tp.partition);
            return format!(
                "{why}; put it back, or give up the offsets {} to {} with `strandline topic accept-loss --yes {}`",
                range.offsets.start,
                range.offsets.end.min(partition.log.log_start()).plus(-1),
                shell::operand(&target)
            );
        }
        if progress.suspects.len() < SUSPECTS_MAX && progress.suspects.insert(offset) {
            self.check_due.notify_one();
        }
        why
    }

    /// Runs the checks and repairs that are due, until the leadership ends.
    pub(super) async fn keep_checking(&self) {
        let mut pause = PAUSE;
        let mut again_at = Instant::now();
        while self.view().is_some() {
            let is_time = Instant::now() >= again_at;
            let error = Box::pin(self.check_round(is_time)).await.err();
            self.progress.lock().check_error.clone_from(&error);
            if is_time {
                (again_at, pause) = (Instant::now() + pause, (pause * 2).min(PAUSE_MAX));
            }
            let is_whole = self.progress.lock().damaged_ranges.is_empty();
            if error.is_some() {
                sleep(PAUSE).await;
            } else if is_whole {
                self.check_due.notified().await;
                (pause, again_at) = (PAUSE, Instant::now());
            } else {
                _ = timeout_at(again_at, self.check_due.notified()).await;
            }
        }
    }

    /// `again`: whether known damaged ranges are checked too, because their objects may have been put back.
    async fn check_round(&self, again: bool) -> Result<(), String> {
        let _exclusive = self.checking.lock().await;
        let (suspects, known, is_incomplete) = {
            let mut progress = self.progress.lock();
            let ends = progress.damaged_ranges.first().zip(progress.damaged_ranges.last()).filter(|_| again);
            let known = ends.map(|(first, last)| first.offsets.start..last.offsets.end);
            (std::mem::take(&mut progress.suspects), known, progress.listing_differs)
        };
        if let Some(offsets) = is_incomplete.then_some(ALL).or(known) {
            self.examine(offsets, CheckDepth::Names).await?;
            self.progress.lock().listing_differs &= !is_incomplete;
        }
        for offset in suspects {
            self.examine(offset..offset.plus(1), CheckDepth::Blocks).await?;
        }
        let local_start = self.partition.log.log_start();
        if let Some(due) = self.view().and_then(|view| self.locally_expired(&view, view.bound)) {
            let segments = self.partition.log.extents(local_start, self.partition.context.clock.wall_ms());
            let end = segments.get(SEGMENTS_MAX - 1).map_or(due, |segment| segment.end.min(due));
            self.examine(local_start..end, CheckDepth::Headers).await?;
            self.remove_checked(end);
        }
        self.upload_again().await
    }

    /// Updates the known damaged ranges that overlap `offsets`. The caller holds `checking`.
    pub(super) async fn examine(&self, offsets: Range<Offset>, depth: CheckDepth) -> Result<(), String> {
        let _turn = self.limits().checks.acquire().await;
        let LeaderView { remote, .. } = self.view().ok_or("the partition has another leader")?;
        let bucket = self.partition.context.remote.bucket()?;
        let runs: Vec<Run> =
            remote.runs.iter().copied().filter(|run| overlap(&(run.name.base..run.end), &offsets)).collect();
        let paths: Vec<String> = match runs.len() > 1 && runs.len() * 2 > remote.runs.len() {
            true => vec![self.dir.path()],
            false => runs.iter().map(|run| self.dir.run(run.name)).collect(),
        };
        let mut listing = Vec::new();
        let mut damaged_ranges = Vec::new();
        for path in &paths {
            listing.extend(bucket.list(path).await.map_err(|error| error.to_string())?);
        }
        let listed = self.entries(&listing);
        let known = self.progress.lock().damaged_ranges.clone();
        for run in &runs {
            let objects = objects_of(&listed, run, remote.log_start);
            let gaps = missing(&objects, run, remote.log_start);
            let bytes = objects.iter().fold(0, |sum, (_, bytes)| bytes.saturating_add(sum));
            let is_short = gaps.is_empty() && bytes < run.bytes;
            damaged_ranges.extend(gaps.into_iter().map(|offsets| {
                let next = objects.iter().find(|(name, _)| name.base >= offsets.end);
                let age_time_ms = next.map_or(run.age_time_ms, |(name, _)| name.age_time_ms);
                DamagedRange { offsets, run: run.name, object: None, age_time_ms }
            }));
            let mut wanted = Vec::new();
            for (name, size) in objects {
                let is_own =
                    |it: &&DamagedRange| it.run == run.name && it.object.is_some_and(|(of, _)| of == name);
                if !overlap(&(name.base..name.end), &offsets) {
                    damaged_ranges.extend(known.iter().filter(is_own).cloned());
                } else if known.iter().any(|range| is_own(&range)) {
                    wanted.push(((name, size), Some(ALL)));
                } else if depth > CheckDepth::Names || is_short {
                    wanted.push(((name, size), (depth == CheckDepth::Blocks).then(|| offsets.clone())));
                }
            }
            for some in wanted.chunks(READS_MAX) {
                let reads: Vec<_> = some
                    .iter()
                    .map(|(object, blocks)| self.damaged_ranges_in(run, *object, blocks.clone()))
                    .collect();
                damaged_ranges.extend(try_join_all(reads).await?.concat());
            }
            if depth == CheckDepth::Blocks {
                // The reader may know an object that has been replaced.
                self.partition.context.remote.forget(self.dir, run.name);
            }
        }
        if !damaged_ranges.is_empty() {
            // A wrong or unmounted bucket lacks everything.
            self.verify_bucket().await?;
        }
        damaged_ranges.extend(known.into_iter().filter(|range| runs.iter().all(|run| run.name != range.run)));
        damaged_ranges.retain(|range| range.offsets.end > range.offsets.start.max(remote.log_start));
        damaged_ranges.sort_by_key(|range| range.offsets.start);
        self.progress.lock().damaged_ranges = damaged_ranges;
        Ok(())
    }

    /// Reads the header of an object, and the blocks that overlap `blocks`.
    async fn damaged_ranges_in(
        &self,
        run: &Run,
        object: (ObjectName, u64),
        blocks: Option<Range<Offset>>,
    ) -> Result<Vec<DamagedRange>, String> {
        let (name, size) = object;
        let range = |base: Offset, end: Offset| DamagedRange {
            offsets: base..end.min(run.end),
            run: run.name,
            object: Some(object),
            age_time_ms: name.age_time_ms,
        };
        let Some(header) = self.header(run.name, object).await? else {
            return Ok(vec![range(name.base, name.end)]);
        };
        let mut first = Vec::new();
        let mut others = Vec::new();
        let mut damaged_ranges = Vec::new();
        for block in header.blocks {
            let is_asked = blocks.as_ref().is_some_and(|it| overlap(it, &(block.base..block.end)));
            if is_asked || block.range().end > size { first.push(block) } else { others.push(block) }
        }
        for some in [first, others] {
            for block in some {
                if self.block(run.name, object, &block).await?.is_none() {
                    damaged_ranges.push(range(block.base, block.end));
                }
            }
            if damaged_ranges.is_empty() {
                break;
            }
        }
        Ok(damaged_ranges)
    }

    /// `None`: the header is damaged.
    pub(super) async fn header(
        &self,
        run: RunName,
        object: (ObjectName, u64),
    ) -> Result<Option<Header>, String> {
        self.stored(run, object)?.header().await.map(Result::ok).map_err(|error| error.to_string())
    }

    /// `None`: the block is damaged.
    pub(super) async fn block(
        &self,
        run: RunName,
        object: (ObjectName, u64),
        block: &Block,
    ) -> Result<Option<Bytes>, String> {
        self.stored(run, object)?.block(block).await.map(Result::ok).map_err(|error| error.to_string())
    }

    fn stored(&self, run: RunName, (name, bytes): (ObjectName, u64)) -> Result<StoredObject<'_>, String> {
        let bucket = &**self.partition.context.remote.bucket()?;
        Ok(StoredObject { bucket, path: self.dir.object(run, &name), name, bytes })
    }

    /// Returns the known damaged ranges, without the offsets below the log start.
    pub(super) fn damaged_ranges(&self, view: &LeaderView) -> Vec<DamagedRange> {
        let mut damaged_ranges = self.progress.lock().damaged_ranges.clone();
        damaged_ranges.retain_mut(|range| {
            range.offsets.start = range.offsets.start.max(view.remote.log_start);
            !range.offsets.is_empty()
        });
        damaged_ranges
    }
}

pub(super) fn overlap(a: &Range<Offset>, b: &Range<Offset>) -> bool {
    a.start < b.end && b.start < a.end
}
