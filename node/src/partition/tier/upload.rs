//! Uploads: the leader reads objects from the remote end on, puts them, and proposes `AddRemote`.
//!
//! No name ever gets other records: a retry sends the same bytes, and objects that were not agreed end their
//! run.
//!
//! An undated object never joins a run that begins with a dated one. The run would lose its time, and might get an
//! earlier one from clocks that are behind.

use super::{LeaderView, TierLeader};
use crate::error::ServeError;
use bytes::Bytes;
use futures::future::try_join_all;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use strandline_bucket::{ObjectContents, ObjectName, TopicDescription, UploadSizes, encode};
use strandline_metadata::tier::{Run, TierCommand, UNDATED_UPLOADS_SINCE};
use strandline_record::{AbortedTransaction, BatchIter, LeaderEpoch, Offset, RunName, TIME_UNKNOWN};
use strandline_storage::{PartitionLog, ReadError};
use tokio::sync::SemaphorePermit;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// Shortest interval between checks of a partition that is being written.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// First and longest pause after a failure.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(8);
/// Time after which objects that cannot be put make way for those of other partitions.
const GIVE_UP_AFTER: Duration = Duration::from_secs(300);
/// Bytes of the log that are read in one step, unless a batch is larger.
const READ_BYTES: usize = 512 << 10;
/// Below [`UNDATED_UPLOADS_SINCE`], nothing would date an object later, so it would never expire by age.
const UNDATED: &str = "records without a past timestamp wait until the nodes' clocks agree, and for an hour after a \
                       jump; run `strandline cluster upgrade` to upload them at once";

/// An object in memory.
pub(super) struct Object {
    pub name: ObjectName,
    pub content: Bytes,
    pub epochs: Vec<(LeaderEpoch, Offset)>,
}

/// The run into which this leadership has put objects last.
#[derive(Clone, Copy)]
struct OwnRun {
    name: RunName,
    /// End and number of all objects that may have been put.
    end: Offset,
    objects: u32,
    /// Whether any of them is undated.
    is_undated: bool,
}

impl OwnRun {
    /// Whether the object at `base` may join this run: all its objects were agreed as the `last` run, and it has room.
    fn continues_at(&self, base: Offset, last: Option<&Run>, objects_max: u32) -> bool {
        // A run ends when it is dated. Its undated objects would otherwise become younger with each upload.
        if last.is_some_and(|last| last.is_undated() != self.is_undated) {
            return false;
        }
        let is_agreed = last.is_some_and(|last| last.name == self.name && last.end == self.end);
        is_agreed && self.end == base && self.objects < objects_max
    }
}

impl TierLeader {
    /// Uploads whatever is due, until the leadership ends.
    pub(super) async fn upload(&self) {
        let partition = &self.partition;
        let mut own_run = None;
        loop {
            partition.wake_on_change(&self.upload_due);
            self.shorten_local_log();
            let Some(view) = self.view() else { return };
            let wait = self.time_until_due(&view);
            self.progress.lock().is_uploading = wait == Some(Duration::ZERO);
            match wait {
                Some(Duration::ZERO) => {
                    let result = Box::pin(self.upload_next(&mut own_run)).await;
                    self.progress.lock().upload_error = result.clone().err();
                    if result != Ok(true) {
                        sleep(RETRY_PAUSE).await;
                    }
                    continue;
                }
                Some(wait) => drop(timeout(wait, self.upload_due.woken()).await),
                None => self.upload_due.woken().await,
            }
            sleep_until(partition.context.clock.shared_deadline(CHECK_INTERVAL)).await;
        }
    }

    /// The first offset to upload. A local start above the remote end leaves a gap.
    fn next_offset(&self, view: &LeaderView) -> Offset {
        view.remote.end().max(self.partition.log.log_start())
    }

    /// Returns the time after which an upload may be due without any event; `None`: never.
    fn time_until_due(&self, view: &LeaderView) -> Option<Duration> {
        let context = &self.partition.context;
        let next = self.next_offset(view);
        let ready = self.partition.log.uploadable(next, view.bound);
        let now_ms = context.now_ms();
        let mut progress = self.progress.lock();
        if next >= view.bound || view.settings.copy_disabled {
            (progress.waiting_since_ms, progress.upload_error) = (None, None);
            return None;
        }
        let waited = Duration::from_millis(now_ms - *progress.waiting_since_ms.get_or_insert(now_ms));
        let rest = context.config.remote_log_upload_interval.saturating_sub(waited);
        let is_full = ready.bytes >= context.remote.sizes.object_bytes as u64;
        Some(if next < ready.end && (is_full || ready.ends_segment || rest.is_zero()) {
            Duration::ZERO
        } else if ready.end < view.bound {
            // Neither the confirmation of a marker nor the load of the log's transactions is an event.
            RETRY_PAUSE
        } else {
            rest
        })
    }

    /// Uploads one object, and further full ones if no other partition waits. Returns whether the remote end
    /// has risen.
    async fn upload_next(&self, own_run: &mut Option<OwnRun>) -> Result<bool, String> {
        let mut turns = self.limits().uploads.acquire().await.expect("the semaphore is never closed");
        let Some(view) = self.view().filter(|view| !view.settings.copy_disabled) else { return Ok(false) };
        let after = view.remote.end();
        let base = self.next_offset(&view);
        if view.remote.runs.is_empty() && after < base {
            self.trim(base, None).await.map_err(|error| error.to_string())?;
            return Ok(true);
        }
        let context = &self.partition.context;
        let sizes = context.remote.sizes;
        let began_ms = context.now_ms();
        let mut own = match *own_run {
            Some(own) if own.continues_at(base, view.remote.runs.last(), sizes.run_objects) => own,
            _ => self.begin_run(base),
        };
        let room = sizes.run_objects - own.objects;
        let objects = self.read_objects(base..view.bound, room, &mut turns).await?;
        let Some(mut run) = summary(own.name, &objects) else { return Ok(false) };
        // In another role, the log may have been truncated during the read.
        if self.view().is_none() {
            return Ok(false);
        }
        if run.is_undated() && own.objects > 0 && !own.is_undated {
            own = self.begin_run(base);
            run.name = own.name;
        }
        *own_run = Some(OwnRun {
            name: own.name,
            end: run.end,
            objects: own.objects + run.objects,
            is_undated: own.is_undated || run.is_undated(),
        });
        if !self.put_with_retries(own.name, &objects, after).await? {
            return Ok(false);
        }
        let epochs = objects.into_iter().flat_map(|object| object.epochs).collect();
        if !self.add_remote(after, run, epochs).await {
            return Ok(false);
        }
        let backlog = self.partition.log.uploadable(run.end, view.bound);
        if backlog.bytes < sizes.object_bytes as u64 {
            self.progress.lock().waiting_since_ms = Some(began_ms);
        }
        Ok(true)
    }

    fn begin_run(&self, base: Offset) -> OwnRun {
        let mut progress = self.progress.lock();
        let number = progress.run_numbers.end;
        progress.run_numbers.end += 1;
        let name = RunName { epoch: self.epoch, number, base };
        OwnRun { name, end: base, objects: 0, is_undated: false }
    }

    /// Proposes `AddRemote` until its outcome is known, and returns whether it was accepted. The next run may begin
    /// only when this command can no longer take effect: a restore lets it replace this one.
    async fn add_remote(&self, after: Offset, run: Run, epochs: Vec<(LeaderEpoch, Offset)>) -> bool {
        let tp = self.dir.tp;
        let tier = self.dir.tier;
        let command = TierCommand::AddRemote { tp, tier, leader_epoch: self.epoch, after, run, epochs };
        loop {
            match self.partition.agree(command.clone()).await {
                Ok(()) => return true,
                Err(ServeError::Rejected(_)) => return false,
                Err(error) => {
                    let why = format!("cannot record an upload in the metadata: {error}");
                    self.progress.lock().upload_error = Some(why);
                }
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Reads up to `max` consecutive objects within `offsets`, and takes a turn for each one after the first.
    async fn read_objects<'a>(
        &'a self,
        mut offsets: Range<Offset>,
        max: u32,
        turns: &mut SemaphorePermit<'a>,
    ) -> Result<Vec<Object>, String> {
        let partition = &self.partition;
        let sizes = self.partition.context.remote.sizes;
        let topic = self.describe_topic().ok_or("the topic was deleted")?;
        let mut objects = Vec::new();
        for _ in 0..max {
            let ready = partition.log.uploadable(offsets.start, offsets.end);
            if !objects.is_empty() {
                match self.limits().uploads.try_acquire() {
                    Ok(turn) if ready.bytes >= sizes.object_bytes as u64 => turns.merge(turn),
                    _ => break,
                }
            }
            let range = offsets.start..ready.end;
            let topic = topic.clone();
            let wall_ms = partition.context.clock.wall_ms();
            let object =
                match partition.on_reader(move |log| read_object(log, range, topic, sizes, wall_ms)).await {
                    Ok(Some(object)) => object,
                    // A trim has passed these records.
                    Ok(None) | Err(ReadError::OutOfRange { .. }) => break,
                    Err(ReadError::Failed(why)) => return Err(why),
                    Err(error) => return Err(partition.read_error(error).to_string()),
                };
            if object.name.is_undated() {
                if objects.first().is_some_and(|first: &Object| !first.name.is_undated()) {
                    break;
                }
                if !self.can_date_runs() {
                    return Err(UNDATED.to_owned());
                }
            }
            offsets.start = object.name.end;
            objects.push(object);
        }
        Ok(objects)
    }

    /// Whether the cluster's metadata version has `DateRemote`.
    pub(super) fn can_date_runs(&self) -> bool {
        self.partition.context.image().metadata_version >= UNDATED_UPLOADS_SINCE
    }

    pub(super) fn describe_topic(&self) -> Option<TopicDescription> {
        let image = self.partition.context.image();
        let topic = image.topics.get(&self.dir.tp.topic)?;
        let configs = topic.configs.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect();
        let name = topic.name.to_string();
        let replicas = image.intended_replicas(self.dir.tp) as u32;
        Some(TopicDescription { name, partitions: topic.partitions as u32, replicas, configs })
    }

    /// Returns `false` if the objects are no longer wanted, as when the remote end has moved from `after`.
    async fn put_with_retries(
        &self,
        run: RunName,
        objects: &[Object],
        after: Offset,
    ) -> Result<bool, String> {
        let deadline = Instant::now() + GIVE_UP_AFTER;
        let mut pause = RETRY_PAUSE;
        let problems = &self.partition.context.problems;
        while self.view().is_some_and(|view| view.remote.end() == after && !view.settings.copy_disabled) {
            let error = self.put(run, objects).await.err();
            self.limits().error.lock().clone_from(&error);
            self.progress.lock().upload_error.clone_from(&error);
            let Some(error) = error else {
                problems.clear("bucket:upload");
                return Ok(true);
            };
            let text = format!("uploads to the bucket fail; their records stay on the disks: {error}");
            problems.set_unlisted("bucket:upload", text);
            if Instant::now() >= deadline {
                return Err(error);
            }
            sleep(pause).await;
            pause = (pause * 2).min(RETRY_PAUSE_MAX);
        }
        Ok(false)
    }

    pub(super) async fn put(&self, run: RunName, objects: &[Object]) -> Result<(), String> {
        let context = &self.partition.context;
        let rate = &self.limits().rate;
        let bucket = context.remote.bucket()?;
        rate.limit(context.config.remote_log_copy_bytes_per_second.unwrap_or(0));
        let put = |object: &Object| {
            let path = self.dir.object(run, &object.name);
            let content = object.content.clone();
            async move {
                while let Some(pause) = rate.pause() {
                    sleep(pause).await;
                }
                rate.spend(content.len() as u64, 0);
                // Before and after, because a directory may be mounted or unmounted at any time.
                self.verify_bucket().await?;
                bucket.put(&path, content).await.map_err(|error| error.to_string())?;
                self.verify_bucket().await
            }
        };
        let puts: Vec<_> = objects.iter().map(put).collect();
        try_join_all(puts).await.map(drop)
    }
}

/// Describes consecutive objects of a run; `None` if there are none.
fn summary(name: RunName, objects: &[Object]) -> Option<Run> {
    Some(Run {
        name,
        end: objects.last()?.name.end,
        objects: objects.len() as u32,
        bytes: objects.iter().map(|object| object.content.len() as u64).sum(),
        max_timestamp_ms: objects.iter().map(|object| object.name.max_timestamp_ms).max()?,
        age_time_ms: objects.iter().map(|object| object.name.age_time_ms).max()?,
    })
}

/// Reads the first batches of `offsets` that fit into `room`, at least one, and none beyond `upto`. Returns them with
/// their aborted transactions and their end.
pub(super) fn read_batches(
    log: &Arc<PartitionLog>,
    offsets: Range<Offset>,
    upto: Offset,
    mut room: usize,
) -> Result<(Vec<Bytes>, Vec<AbortedTransaction>, Offset), ReadError> {
    let base = offsets.start;
    let mut end = offsets.start;
    let mut batches = Vec::new();
    let mut aborted = Vec::new();
    while end < offsets.end.min(upto) {
        let read = || log.read(end, room.min(READ_BYTES), end == base || room > READ_BYTES, upto);
        let (read, listed) = log.read_with_aborted(read)?;
        if read.bytes.is_empty() || (read.bytes.len() > room && end > base) {
            break;
        }
        (end, room) = (read.next_offset, room.saturating_sub(read.bytes.len()));
        batches.push(read.bytes);
        aborted.extend(listed);
    }
    Ok((batches, aborted, end))
}

/// Reads the first object of `offsets`. `None`: they hold no whole batch, or a trim has passed them.
fn read_object(
    log: &Arc<PartitionLog>,
    offsets: Range<Offset>,
    topic: TopicDescription,
    sizes: UploadSizes,
    wall_ms: i64,
) -> Result<Option<Object>, ReadError> {
    let base = offsets.start;
    let (batches, mut aborted, end) = read_batches(log, offsets.clone(), offsets.end, sizes.object_bytes)?;
    aborted.sort_by_key(|transaction| transaction.marker_offset);
    aborted.dedup();
    let headers = batches.iter().flat_map(|bytes| BatchIter::new(bytes)).flatten();
    let Some(max_timestamp_ms) = headers.map(|(header, _)| header.max_timestamp()).max() else {
        return Ok(None);
    };
    let age_time_ms = log.age_time_ms(base..end, max_timestamp_ms, wall_ms).unwrap_or(TIME_UNKNOWN);
    let epochs = log.epochs_in(base..end);
    // The log forgets both below its start.
    if log.log_start() > base {
        return Ok(None);
    }
    let contents = ObjectContents { base, end, batches: &batches, epochs: epochs.clone(), aborted, topic };
    let content =
        encode(contents, sizes.block_bytes).map_err(|damage| ReadError::Failed(damage.to_string()))?;
    Ok(Some(Object { name: ObjectName { base, end, max_timestamp_ms, age_time_ms }, content, epochs }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_continues_only_after_agreed_objects_without_a_gap_and_until_it_is_full() {
        let name = RunName { epoch: LeaderEpoch(1), number: 7, base: Offset(0) };
        let own = OwnRun { name, end: Offset(20), objects: 2, is_undated: false };
        let agreed = Run { name, end: Offset(20), objects: 2, bytes: 2, max_timestamp_ms: 0, age_time_ms: 0 };
        assert!(own.continues_at(Offset(20), Some(&agreed), 3));
        assert!(!own.continues_at(Offset(20), Some(&agreed), 2));
        assert!(!own.continues_at(Offset(25), Some(&agreed), 3));
        assert!(!own.continues_at(Offset(20), None, 3));

        let without_the_last_object = Run { end: Offset(10), objects: 1, ..agreed };
        assert!(!own.continues_at(Offset(10), Some(&without_the_last_object), 3));
        assert!(!own.continues_at(Offset(20), Some(&without_the_last_object), 3));

        let another_run = Run { name: RunName { number: 8, ..name }, ..agreed };
        assert!(!own.continues_at(Offset(20), Some(&another_run), 3));

        let own_undated = OwnRun { is_undated: true, ..own };
        let still_undated = Run { age_time_ms: TIME_UNKNOWN, ..agreed };
        assert!(own_undated.continues_at(Offset(20), Some(&still_undated), 3));
        assert!(!own_undated.continues_at(Offset(20), Some(&agreed), 3), "it has been dated");
    }
}
