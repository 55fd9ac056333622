//! Metrics of tiered storage: this node's requests to the bucket, and the partitions that it leads.

use super::table::*;
use crate::health::tiers;
use crate::partition::broker::Broker;
use crate::remote::OPERATIONS;
use std::collections::BTreeMap;
use strandline_metadata::configs::{REMOTE_COPY_DISABLE, effective};
use strandline_metrics::Page;
use strandline_wire::v1::TierReport;

pub(super) fn gather(broker: &Broker, limit: usize, page: &mut Page) {
    let remote = &broker.context().remote;
    let image = broker.context().image();
    for (at, operation) in OPERATIONS.iter().enumerate() {
        page.add(&BUCKET_REQUESTS, &[operation], remote.meters.requests[at].get());
        page.add(&BUCKET_ERRORS, &[operation], remote.meters.errors[at].get());
    }
    page.add(&BUCKET_WRITTEN, &[], remote.meters.put_bytes.get());
    page.add(&BUCKET_READ, &[], remote.meters.got_bytes.get());
    page.add(&TIER_SERVED, &[], remote.meters.served_bytes.get());
    page.add(&TIER_FAILED_LOADS, &[], remote.meters.failed_loads.get());
    page.add(&TIER_CACHE, &[], remote.cache_bytes());
    page.add(&TIER_PENDING_DELETIONS, &[], image.tiers.deleted.size());

    let led = tiers::led(broker);
    let sum = |count: fn(&TierReport) -> u64| led.iter().map(|(_, report)| count(report)).sum::<u64>();
    page.add(&TIER_BYTES, &[], sum(|report| report.remote_bytes));
    page.add(&TIER_FAILING, &[], sum(|report| report.upload_error.is_some().into()));
    page.add(&TIER_DAMAGED, &[], sum(|report| report.damage.is_some().into()));
    let mut by_topic = BTreeMap::<&str, u64>::new();
    let mut backlog_bytes = 0_u64;
    let mut oldest_ms = 0_u64;
    for (partition, report) in &led {
        *by_topic.entry(partition.topic()).or_default() += report.remote_bytes;
        let topic = image.topics.get(&partition.tp().topic);
        if topic.is_some_and(|topic| effective(&topic.configs, REMOTE_COPY_DISABLE) != Some("true")) {
            backlog_bytes += report.backlog_bytes;
            oldest_ms = oldest_ms.max(report.backlog_age_ms);
        }
    }
    page.add(&TIER_BACKLOG, &[], backlog_bytes);
    page.add(&TIER_BACKLOG_AGE, &[], oldest_ms as f64 / 1000.0);
    for (topic, bytes) in by_topic.into_iter().take(limit) {
        page.add(&TIER_TOPIC_BYTES, &[&topic], bytes);
    }
}
