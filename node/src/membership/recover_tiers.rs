//! The part of `cluster recover` that reads the bucket. The recovered metadata may be older than uploads whose
//! records are on no disk any more.

use futures::future::{BoxFuture, join_all};
use std::sync::Arc;
use strandline_bucket::{Bucket, BucketError, BucketLog, Entry, Header, ObjectSpan, PartitionDir, id_path};
use strandline_metadata::Image;
use strandline_metadata::tier::{RemoteLog, Run};
use strandline_record::LeaderEpoch;

/// Objects that may have arrived behind one that was still under way when its leader died.
const OVERTAKING_OBJECTS: usize = 3;
const CONCURRENT_READS: usize = 16;

/// Adds the objects and log starts that leaders wrote after `image`, and returns the number of those objects.
///
/// # Errors
/// The bucket does not respond, or is not that of this cluster.
pub fn add_uploads<'a>(image: &'a mut Image, bucket: &'a dyn Bucket) -> BoxFuture<'a, Result<usize, String>> {
    Box::pin(async move {
        let cluster = image.cluster_id.unwrap_or_default();
        if let Some(id) = image.tiers.bucket {
            bucket.get_range(&id_path(cluster, id), 0..1).await.map_err(|error| error.to_string())?;
        }
        let logs: Vec<_> = image.tiers.logs.iter().map(|(tp, log)| (*tp, RemoteLog::clone(log))).collect();
        let mut added = 0;
        for (tp, mut log) in logs {
            let epoch = image.partition(tp).map(|partition| partition.leader_epoch).unwrap_or_default();
            let dir = PartitionDir { cluster, tp, tier: log.tier };
            added += catch_up(&mut log, epoch, bucket, &dir).await?;
            image.tiers.logs.insert_mut(tp, Arc::new(log));
        }
        Ok(added)
    })
}

async fn catch_up(
    log: &mut RemoteLog,
    epoch: LeaderEpoch,
    bucket: &dyn Bucket,
    dir: &PartitionDir,
) -> Result<usize, String> {
    let mut listing = bucket.list(&dir.path()).await.map_err(|error| error.to_string())?;
    // The metadata knows all that earlier leaders have agreed on.
    listing.retain(|object| match dir.parse(&object.path) {
        Some(Entry::Object(run, _)) => run.epoch >= epoch,
        Some(Entry::Start(written, _)) => written >= epoch,
        Some(Entry::Abandoned(_)) => true,
        Some(Entry::Ended) | None => false,
    });
    let BucketLog { start, mut spans } = BucketLog::of(dir, &listing);
    match start {
        // Only a rewind lowers the start, and it begins a leader epoch.
        Some((written, start)) if written > epoch && start < log.log_start => log.cut(start),
        Some((_, start)) => log.trim(start, None),
        None => {}
    }
    let known = log.runs.last().map(|run| (run.name, run.end));
    spans.retain(|span| span.end > log.log_start && Some((span.run, span.end)) > known);
    if let Some(first) = spans.first().filter(|first| known.is_some_and(|(name, _)| name != first.run)) {
        log.cut(first.run.base.max(log.log_start));
    }
    // A gap near the end is an unfinished upload: nothing from there on was agreed, so the disks have it.
    let follows_gap = |at: &usize| {
        let end = spans[..*at].last().map_or(log.end(), |before| before.end);
        spans[*at].name.base > end.max(spans[*at].run.base)
    };
    let first_after_gap = (spans.len().saturating_sub(OVERTAKING_OBJECTS)..spans.len()).find(follows_gap);
    spans.truncate(first_after_gap.unwrap_or(usize::MAX));
    for spans in spans.chunks(CONCURRENT_READS) {
        let reads: Vec<_> = spans.iter().map(|span| read_header(bucket, dir, span)).collect();
        for (header, &ObjectSpan { run, name, bytes, end }) in join_all(reads).await.into_iter().zip(spans) {
            let epochs = match header {
                Ok(header) => header.epochs,
                // Readers report it. It must not cost the objects behind it.
                Err(BucketError::Damaged(_)) => Vec::new(),
                Err(error) => return Err(error.to_string()),
            };
            let max_timestamp_ms = name.max_timestamp_ms;
            let age_time_ms = name.age_time_ms;
            // Retention must not count records that a later run has replaced.
            let bytes = if end < name.end { 0 } else { bytes };
            log.add(Run { name: run, end, objects: 1, bytes, max_timestamp_ms, age_time_ms }, &epochs)?;
        }
    }
    Ok(spans.len())
}

async fn read_header(
    bucket: &dyn Bucket,
    dir: &PartitionDir,
    span: &ObjectSpan,
) -> Result<Header, BucketError> {
    Header::read(bucket, &dir.object(span.run, &span.name), &span.name).await
}
