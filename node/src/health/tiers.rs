//! The state of the tiered partitions that this node leads, for `topic describe`, `cluster doctor` and metrics.

use crate::context::disk::size;
use crate::partition::Partition;
use crate::partition::broker::Broker;
use std::sync::Arc;
use strandline_metadata::Image;
use strandline_wire::v1::TierReport;

/// Describes a partition; `None` unless it is tiered and this node leads it.
pub fn report(partition: &Partition, image: &Image) -> Option<TierReport> {
    let log = image.remote_log(partition.tp())?;
    let status = partition.tier_status()?;
    let gap = log.gaps().next().map(|(start, end)| {
        format!("offsets {start} to {} were never uploaded, and readers skip them", end.0 - 1)
    });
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
    })
}

/// Describes all tiered partitions that this node leads.
pub(super) fn led(broker: &Broker) -> Vec<(Arc<Partition>, TierReport)> {
    let image = broker.context().image();
    let own = image.tiers.logs.keys().filter_map(|tp| broker.partition(*tp));
    own.filter_map(|partition| report(&partition, &image).map(|report| (partition, report))).collect()
}

/// Returns one text each about failing uploads, damage and failing reads, however many partitions have them.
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
            "records are missing in {what}. Put missing objects back; until then, the disks keep those of their \
             records that they still have"
        )
    });
    let reads = broker.context().remote.meters.recent_failure().map(|why| {
        format!("reads from the bucket fail: {why}. Readers wait until the bucket or the object is repaired")
    });
    uploads.into_iter().chain(damage).chain(reads).collect()
}
