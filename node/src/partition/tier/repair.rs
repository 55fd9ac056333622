//! Repairs the damaged ranges of the bucket in place: with the leader's own records, or with empty batches once an
//! operator has accepted their loss. The runs stay as they were agreed, so every release reads the result.
//!
//! Invariant: a new object has the agreed records of its offsets, except those that were given up. So it does no
//! harm if its leader is stale, or if the old object comes back beside it.

use super::check::{CheckDepth, DamagedRange, overlap};
use super::upload::{Object, read_batches};
use super::{LeaderView, TierLeader};
use bytes::Bytes;
use std::ops::Range;
use strandline_bucket::{ObjectContents, ObjectName, encode};
use strandline_metadata::tier::RemoteLog;
use strandline_record::{AbortedTransaction, BatchIter, LeaderEpoch, Offset, SharedBatchIter, filler_batch};

/// Bytes of a damaged object that are kept. No valid object is larger.
const KEPT_BYTES_MAX: u64 = 136 << 20;

/// The batches of an object that is being put together.
struct ObjectBuilder {
    end: Offset,
    batches: Vec<Bytes>,
    aborted: Vec<AbortedTransaction>,
}

impl ObjectBuilder {
    /// Covers the offsets up to `end` with batches that have no records.
    fn skip_to(&mut self, end: Offset, remote: &RemoteLog) {
        while self.end < end {
            let next = remote.epochs.iter().map(|(_, first)| *first).find(|first| *first > self.end);
            let until = next.unwrap_or(end).min(end).min(self.end.plus(i32::MAX.into()));
            let epoch = remote.epoch_at(self.end).unwrap_or(LeaderEpoch(0));
            self.batches.push(filler_batch(self.end, until.plus(-1), epoch));
            self.end = until;
        }
    }
}

impl TierLeader {
    /// Turns the damaged ranges within `ordered` that no disk can fill into gaps, and returns their offsets.
    pub(super) async fn give_up(&self, ordered: &[Range<Offset>]) -> Result<Vec<Range<Offset>>, String> {
        let _exclusive = self.checking.lock().await;
        let mut given_up = Vec::new();
        while let Some(view) = self.view() {
            let damaged_ranges = self.damaged_ranges(&view);
            let local_start = self.partition.log.log_start();
            let lost = |range: &DamagedRange| range.offsets.start..range.offsets.end.min(local_start);
            let is_ordered = |range: &&DamagedRange| !lost(range).is_empty() && covers(ordered, &lost(range));
            let Some(range) = damaged_ranges.iter().find(is_ordered) else { break };
            given_up.extend(self.repair(range, lost(range), ordered).await?);
        }
        Ok(given_up)
    }

    /// Replaces one object from the disk, if that is possible. The caller holds `checking`.
    pub(super) async fn upload_again(&self) -> Result<(), String> {
        let Some(view) = self.view() else { return Ok(()) };
        let damaged_ranges = self.damaged_ranges(&view);
        let local_start = self.partition.log.log_start();
        // A damaged object is replaced as a whole.
        let lacks_part = |range: &DamagedRange| {
            range.object.is_some()
                && damaged_ranges.iter().any(|it| it.object == range.object && it.offsets.start < local_start)
        };
        let Some(range) =
            damaged_ranges.iter().find(|range| range.offsets.end > local_start && !lacks_part(range))
        else {
            return Ok(());
        };
        self.repair(range, range.offsets.start.max(local_start)..range.offsets.end, &[]).await.map(drop)
    }

    /// Writes one object for the beginning of `offsets`, which lie in `range`, and reads it back. Returns the offsets
    /// of `ordered` that it has given up.
    async fn repair(
        &self,
        range: &DamagedRange,
        offsets: Range<Offset>,
        ordered: &[Range<Offset>],
    ) -> Result<Vec<Range<Offset>>, String> {
        let partition = &self.partition;
        let sizes = self.partition.context.remote.sizes;
        let turn = self.limits().uploads.acquire().await;
        let view = self.confirmed_view().await?;
        let base = range.object.map_or(offsets.start, |(name, _)| name.base);
        let mut builder = ObjectBuilder { end: base, batches: Vec::new(), aborted: Vec::new() };
        let mut lost = Vec::new();
        let name = if let Some(object @ (name, _)) = range.object {
            // A rewind may have ended the run inside the object.
            let run = view.remote.runs.iter().find(|run| run.name == range.run);
            let agreed_end = run.map_or(base, |run| run.end.min(name.end));
            if let Some(header) = self.header(range.run, object).await? {
                builder.aborted = header.aborted;
                for block in header.blocks {
                    let Some(bytes) = self.block(range.run, object, &block).await? else { continue };
                    lost.extend(
                        self.fill(&mut builder, block.base.min(agreed_end), usize::MAX, &view).await?,
                    );
                    builder.skip_to(block.base, &view.remote);
                    builder.batches.push(bytes);
                    builder.end = block.end;
                }
            }
            lost.extend(self.fill(&mut builder, agreed_end, usize::MAX, &view).await?);
            builder.skip_to(name.end, &view.remote);
            name
        } else {
            lost.extend(self.fill(&mut builder, offsets.end, sizes.object_bytes, &view).await?);
            let headers = builder.batches.iter().flat_map(|bytes| BatchIter::new(bytes)).flatten();
            let max_timestamp_ms = headers.map(|(header, _)| header.max_timestamp()).max().unwrap_or(-1);
            let wall_ms = partition.context.clock.wall_ms();
            let age = partition.log.age_time_ms(base..builder.end, max_timestamp_ms, wall_ms);
            let age_time_ms = age.filter(|_| lost.is_empty()).unwrap_or(range.age_time_ms);
            ObjectName { base, end: builder.end, max_timestamp_ms, age_time_ms }
        };
        if let Some(more) = lost.iter().find(|offsets| !covers(ordered, offsets)) {
            return Err(format!("the offsets {} to {} have no good copy", more.start, more.end.plus(-1)));
        }
        let object = self.finish(builder, name, &view.remote).await?;
        if let Some(damaged) = range.object.filter(|(_, size)| *size > 0 && !lost.is_empty()) {
            self.keep_damaged(range, damaged).await?;
        }
        if !lost.is_empty() {
            self.confirm_damage(name.base..name.end, &view).await?;
        }
        // In another role, the log may have been truncated during the read.
        self.view().ok_or("the partition has another leader")?;
        self.put(range.run, &[object]).await?;
        drop(turn);
        let path = self.dir.object(range.run, &name);
        tracing::warn!(topic = %partition.topic, partition = partition.tp.partition.get(), path, given_up = ?lost,
            "replaced a missing or damaged object in the bucket");
        self.examine(name.base..name.end, CheckDepth::Blocks).await?;
        self.check_due.notify_one();
        let is_left =
            self.progress.lock().damaged_ranges.iter().any(|range| range.offsets.contains(&offsets.start));
        if is_left { Err(format!("{path} was written again, and cannot be read")) } else { Ok(lost) }
    }

    /// Fails if the damaged ranges in `offsets` have changed since their check. A replacement without their records
    /// would overwrite or hide an object that has been put back.
    async fn confirm_damage(&self, offsets: Range<Offset>, view: &LeaderView) -> Result<(), String> {
        let within = || -> Vec<DamagedRange> {
            self.damaged_ranges(view).into_iter().filter(|range| overlap(&range.offsets, &offsets)).collect()
        };
        let known = within();
        Box::pin(self.examine(offsets.clone(), CheckDepth::Names)).await?;
        if within() == known {
            return Ok(());
        }
        let first = offsets.start;
        let last = offsets.end.plus(-1);
        Err(format!("the objects of the offsets {first} to {last} have just changed, and are kept"))
    }

    /// Adds local batches up to `end`, or about `max_bytes` of them. Returns the offsets before them that belong to
    /// the log and have left the disk; they get no records.
    async fn fill(
        &self,
        builder: &mut ObjectBuilder,
        end: Offset,
        max_bytes: usize,
        view: &LeaderView,
    ) -> Result<Option<Range<Offset>>, String> {
        let partition = &self.partition;
        let from = partition.log.log_start().max(builder.end).min(end);
        let lost = builder.end.max(view.remote.log_start)..from;
        if from < end {
            let stable_end = partition.log.uploadable(from, view.bound).end;
            let read = partition.on_reader(move |log| read_batches(log, from..end, stable_end, max_bytes));
            let (batches, aborted, _) =
                read.await.map_err(|error| partition.read_error(error).to_string())?;
            for (header, batch) in batches.into_iter().flat_map(SharedBatchIter::new).flatten() {
                if header.count() == 0 && (header.base_offset() < builder.end || header.next_offset() > end) {
                    // The empty batches of the replica that uploaded may have had other bounds.
                    builder.skip_to(header.next_offset().min(end), &view.remote);
                } else if builder.end < end {
                    builder.skip_to(header.base_offset(), &view.remote);
                    builder.batches.push(batch);
                    builder.end = header.next_offset().min(end);
                }
            }
            builder.aborted.extend(aborted);
            let least = if max_bytes == usize::MAX { end } else { from.plus(1) };
            // The log forgets the aborted transactions below its start.
            if builder.end < least || partition.log.log_start() > from {
                return Err(format!("the records from offset {from} on cannot be uploaded again yet"));
            }
        }
        builder.skip_to(from, &view.remote);
        Ok((!lost.is_empty()).then_some(lost))
    }

    async fn finish(
        &self,
        builder: ObjectBuilder,
        name: ObjectName,
        remote: &RemoteLog,
    ) -> Result<Object, String> {
        let (ObjectBuilder { batches, mut aborted, .. }, ObjectName { base, end, .. }) = (builder, name);
        aborted.sort_by_key(|transaction| transaction.marker_offset);
        aborted.dedup();
        let later = remote.epochs.iter().copied().filter(|(_, first)| base < *first && *first < end);
        let epochs: Vec<_> =
            remote.epoch_at(base).map(|epoch| (epoch, base)).into_iter().chain(later).collect();
        let context = &self.partition.context;
        let topic = self.describe_topic().ok_or("the topic was deleted")?;
        let block_bytes = context.remote.sizes.block_bytes;
        let build = move || {
            encode(ObjectContents { base, end, batches: &batches, epochs, aborted, topic }, block_bytes)
        };
        let content = context.reads.run(build).await.ok_or("the node is shutting down")?;
        Ok(Object { name, content: content.map_err(|damage| damage.to_string())?, epochs: Vec::new() })
    }

    /// Copies a damaged object before it is replaced, because a person may still find records in it.
    async fn keep_damaged(
        &self,
        range: &DamagedRange,
        (name, size): (ObjectName, u64),
    ) -> Result<(), String> {
        let bucket = self.partition.context.remote.bucket()?;
        let path = self.dir.object(range.run, &name);
        let content =
            bucket.get_range(&path, 0..size.min(KEPT_BYTES_MAX)).await.map_err(|it| it.to_string())?;
        let copy = format!("{}/{}-{}.damaged", self.dir.path(), name.base, name.end);
        bucket.put(&copy, content).await.map_err(|error| error.to_string())
    }
}

fn covers(ranges: &[Range<Offset>], inner: &Range<Offset>) -> bool {
    ranges.iter().any(|outer| outer.start <= inner.start && inner.end <= outer.end)
}
