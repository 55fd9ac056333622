//! Notices when the copy of a compacted topic may miss the deletion of a key.
//!
//! Remote compaction removes a tombstone `delete.retention.ms` after the values that it deletes. A copy that has such a
//! value, and is further behind than that time, finds a gap in place of the tombstone.

use super::partition::PartitionCopy;
use super::{Puller, survey};
use crate::error::ServeError;
use crate::link::catalog::describe;
use crate::link::losses;
use strandline_core::link::catalog::settings::DELETE_RETENTION_MS;
use strandline_metadata::{Topic, configs};
use strandline_record::{BatchIter, CommittedBatches, Offset};

/// Time for which a remote topic's `delete.retention.ms` is not asked for again.
const RETENTION_KNOWN_MS: u64 = 30_000;

/// Marks the topic if the copy is about to pass a gap while it is too far behind. `batches` were converted from `fetched`.
pub(super) async fn check(
    puller: &Puller,
    copy: &PartitionCopy,
    fetched: &[u8],
    batches: &CommittedBatches,
) -> Result<(), ServeError> {
    let context = &*puller.links.context;
    let ends = copy.partition.copy_ends()?;
    if ends.log_start == ends.log_end {
        copy.inspect(|state| state.empty_at_ms = Some(context.now_ms()));
    }
    if !ends.is_compacted || !has_gap(fetched, batches) {
        return Ok(());
    }
    let image = context.image();
    let id = copy.partition.tp().topic;
    let is_marked = image.links.topic(id).is_none_or(|linked| linked.mark.is_some());
    let Some(topic) = image.topics.get(&id).filter(|_| !is_marked) else { return Ok(()) };
    let behind_ms = behind_ms(copy, topic, ends.log_start..ends.log_end).await?;
    if outlasts_tombstones(puller, topic, behind_ms).await {
        losses::mark_stale_keys(context, id).await?;
    }
    Ok(())
}

/// Whether the other log has nothing at one of the offsets of `batches`. Markers and aborted records are no gap.
fn has_gap(fetched: &[u8], batches: &CommittedBatches) -> bool {
    if batches.count() == batches.end().get().abs_diff(batches.start().get()) {
        return false;
    }
    let mut next = batches.start();
    for (header, _) in BatchIter::new(fetched).map_while(Result::ok) {
        if header.base_offset() > next || !header.is_control() && header.count() <= header.last_offset_delta()
        {
            break;
        }
        next = next.max(header.next_offset());
    }
    next < batches.end()
}

/// The longest time for which a tombstone that the copy needs, and lacks, can have outlived its values on the remote
/// cluster.
async fn behind_ms(
    copy: &PartitionCopy,
    topic: &Topic,
    log: std::ops::Range<Offset>,
) -> Result<u64, ServeError> {
    let context = &copy.links.context;
    let (complete_at_ms, empty_at_ms) =
        copy.inspect(|state| (state.pull.complete_at_ms(), state.empty_at_ms));
    let age = |at_ms: i64| u64::try_from(context.clock.wall_ms().saturating_sub(at_ms)).ok();
    // The tombstone was written after the newest local record.
    let newest_ms = match complete_at_ms {
        Some(_) => None,
        None => survey::tail(&copy.partition, copy.epoch, log, 1).await?.newest_ms,
    };
    let seen = complete_at_ms.max(empty_at_ms).map(|at_ms| context.now_ms().saturating_sub(at_ms));
    Ok([seen, newest_ms.and_then(age), age(topic.created_at_ms)].into_iter().flatten().min().unwrap_or(0))
}

/// Compares with the remote setting, which `--hold-deletes` or a broker's default may make differ from the local one.
async fn outlasts_tombstones(puller: &Puller, topic: &Topic, behind_ms: u64) -> bool {
    let links = &puller.links;
    let now_ms = puller.links.context.now_ms();
    let known = puller.delete_retentions.lock().get(&topic.id).copied();
    if known
        .is_some_and(|(retention_ms, at_ms)| behind_ms <= retention_ms && now_ms < at_ms + RETENTION_KNOWN_MS)
    {
        return false;
    }
    let Some(link) = puller.link() else { return false };
    let described = describe::topics(&links.context, &links.remotes.get(&link), &[&*topic.name]).await;
    let remote_ms =
        described.ok().and_then(|mut all| all.remove(&*topic.name)?.ok()?.settings.delete_retention_ms());
    let local_ms = configs::effective(&topic.configs, DELETE_RETENTION_MS).and_then(|ms| ms.parse().ok());
    let retention_ms =
        remote_ms.or(known.map(|(retention_ms, _)| retention_ms)).or(local_ms).unwrap_or(u64::MAX);
    puller.delete_retentions.lock().insert(topic.id, (retention_ms, now_ms));
    behind_ms > retention_ms
}
