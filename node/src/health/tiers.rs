//! The state of the tiered partitions that this node leads, for `topic describe`, `cluster doctor` and metrics.

use crate::context::disk::size;
use crate::partition::Partition;
use crate::partition::broker::Broker;
use std::sync::Arc;
use strandline_bucket::PartitionDir;
use strandline_metadata::Image;
use strandline_wire::v1::{DamagedRange, MissingOffsets, TierReport};

/// Describes a partition; `None` unless it is tiered and this node leads it.
pub fn report(partition: &Partition, image: &Image) -> Option<TierReport> {
    let log = image.remote_log(partition.tp())?;
    let status = partition.tier_status()?;
    let gap = log.gaps().next().map(|(start, end)| {
        format!("offsets {start} to {} were never uploaded, and readers skip them", end.0 - 1)
    });
    let dir =
        PartitionDir { cluster: image.cluster_id.unwrap_or_default(), tp: partition.tp(), tier: log.tier };
    Some(TierReport {
        log_start: if log.runs.is_empty() { log.log_start.max(status.local_start) } else { log.log_start }.0,
        local_start: status.local_start.0,
        remote_end: log.end().0,
        remote_bytes: log.bytes(),
        backlog_bytes: status.backlog_bytes,
        backlog_age_ms: status.backlog_age_ms,
        held_by: status.held_by.map(str::to_owned),
        upload_error: status.upload_error,
        damage: status.damage.or(gap),
        last_run: log.runs.last().map(|run| dir.run(run.name)),
        missing: status.missing.iter().map(|it| MissingOffsets { from: it.start.0, to: it.end.0 }).collect(),
        upkeep_error: status.upkeep_error,
        checked: false,
    })
}

/// Like [`report`]. With `check`, the leader first compares the bucket with the metadata.
pub async fn checked_report(partition: &Partition, image: &Image, check: bool) -> Option<TierReport> {
    let error = if check { partition.check_bucket().await.err() } else { None };
    let report = report(partition, image)?;
    Some(TierReport {
        checked: check && error.is_none(),
        upkeep_error: error.or(report.upkeep_error),
        ..report
    })
}

/// Returns the offsets of the led partitions that are in neither tier.
pub(super) fn lost(broker: &Broker) -> Vec<DamagedRange> {
    let mut ranges = Vec::new();
    for (partition, report) in led(broker) {
        ranges.extend(report.missing.iter().filter(|it| it.from < report.local_start).map(|it| {
            DamagedRange {
                topic: partition.topic().to_string(),
                partition: partition.tp().partition.0,
                from: it.from,
                to: it.to.min(report.local_start),
                lost: true,
                detail: "their object is missing or damaged, and no disk has them".to_owned(),
                in_bucket: true,
            }
        }));
    }
    ranges
}

/// Describes all tiered partitions that this node leads.
pub(super) fn led(broker: &Broker) -> Vec<(Arc<Partition>, TierReport)> {
    let image = broker.context().image();
    let own = image.tiers.logs.keys().filter_map(|tp| broker.partition(*tp));
    own.filter_map(|partition| report(&partition, &image).map(|report| (partition, report))).collect()
}

/// Returns one text each about failing uploads, damage, upkeep and failing reads, however many partitions have them.
pub(super) fn problems(broker: &Broker) -> Vec<String> {
    let led = led(broker);
    let first = |cause: fn(&TierReport) -> &Option<String>| {
        let mut all = led.iter().filter_map(|(partition, report)| Some((partition, cause(report).as_ref()?)));
        let (partition, cause) = all.next()?;
        let others = match all.count() {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        Some(format!("partition {}:{}{others}: {cause}", partition.topic(), partition.tp().partition))
    };
    let uploads = first(|report| &report.upload_error).map(|what| {
        let waiting = size(led.iter().map(|(_, report)| report.backlog_bytes).sum());
        format!(
            "uploads fail for {what}. {waiting} wait on the disk; repair the bucket before the disk is full"
        )
    });
    let damage = first(|report| &report.damage).map(|what| {
        format!(
            "records are missing in {what}. The leader uploads those again that its disk has; for the others, \
             put the objects back, or run `strandline topic accept-loss`"
        )
    });
    let upkeep = first(|report| &report.upkeep_error)
        .map(|what| format!("objects in the bucket cannot be checked, replaced or deleted for {what}"));
    let image = broker.context().image();
    let reads = broker.context().remote.meters.recent_failure(&image).map(|why| {
        format!("reads from the bucket fail: {why}. Readers wait until the bucket or the object is repaired")
    });
    uploads.into_iter().chain(damage).chain(upkeep).chain(reads).collect()
}
