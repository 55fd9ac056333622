//! Metrics of partitions and of the cluster, as this node sees them.

use super::table::*;
use crate::context::Context;
use crate::net::open_access;
use crate::partition::broker::Broker;
use crate::partition::repair::RangeState;
use crate::partition::{LeaderMetrics, PartitionMetrics};
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline_metadata::slow::SlowCause;
use strandline_metrics::{Labels, Page};
use strandline_record::BrokerId;

pub(super) fn gather(
    context: &Context,
    broker: &Broker,
    partitions: &[PartitionMetrics],
    limit: usize,
    page: &mut Page,
) {
    node(context, broker, page);
    sums(partitions, page);
    topics(context, partitions, limit, page);
    for partition in partitions.iter().take(limit) {
        one(partition, page);
    }
    page.add(&OMITTED, &[&"partition"], partitions.len().saturating_sub(limit));
    raft(context, page);
}

fn node(context: &Context, broker: &Broker, page: &mut Page) {
    page.add(&NODE_INFO, &[&context.id], 1_u64);
    page.add(&REGISTERED, &[], context.broker_epoch().is_some());
    page.add(&PROBLEMS, &[], context.problems.texts().len());
    page.add(&OPEN_TO_STRANGERS, &[], open_access::is_open(&context.config));
    for certificate in context.tls.reports() {
        page.add(&CERTIFICATE_EXPIRES, &[&certificate.listener], certificate.expires_at_ms as f64 / 1000.0);
    }
    if let Some(ahead_ms) = context.clock.ahead_ms() {
        page.add(&CLOCK_AHEAD, &[], ahead_ms as f64 / 1000.0);
    }
    page.add(&CLOCK_TRUSTED, &[], context.clock.trusted_ms().is_some());
    let image = context.image();
    let counted = image.counted_brokers().count();
    let fenced = image.counted_brokers().filter(|broker| broker.fenced).count();
    page.add(&BROKERS, &[&"fenced"], fenced);
    page.add(&BROKERS, &[&"active"], counted - fenced);
    page.add(&BROKERS, &[&"replaced"], image.brokers.size() - counted);
    for id in image.brokers.keys() {
        page.add(&NODE_STATE, &[id, &image.broker_state(*id).name()], 1_u64);
    }
    for cause in SlowCause::ALL {
        page.add(
            &NODE_SLOW,
            &[&cause.name()],
            image.slowness(context.id).is_some_and(|slow| slow.cause == cause),
        );
    }
    page.add(&NODE_OVERLOADED, &[], image.overload(context.id).is_some());
    page.add(&NODE_CUT_OFF, &[], context.contacts.cut_off().is_some());
    page.add(&OFFLINE, &[], image.partitions.iter().filter(|(_, agreed)| agreed.leader.is_none()).count());
    let moving = image.partitions.iter().filter(|(_, agreed)| agreed.reassignment.is_some());
    page.add(&MOVING, &[], moving.count());
    page.add(&METADATA_VERSION, &[], image.metadata_version.0);
    page.add(&UNOPENED, &[], broker.unopened().len());
    let roles = &context.meters.partitions;
    page.add(&ROLES_BEGUN, &[&"leader"], roles.led.get());
    page.add(&ROLES_BEGUN, &[&"follower"], roles.followed.get());
    page.add(&DAMAGE_FOUND, &[], roles.damage_found.get());
    page.add(&DAMAGE_REPAIRED, &[], roles.damage_repaired.get());
}

fn sums(partitions: &[PartitionMetrics], page: &mut Page) {
    let leading = || partitions.iter().filter_map(|partition| partition.leading.as_ref());
    page.add(&REPLICAS, &[], partitions.len());
    page.add(&LED, &[], leading().count());
    page.add(&DAMAGED, &[], partitions.iter().filter(|partition| partition.damaged).count());
    let ranges = || partitions.iter().flat_map(|partition| &partition.damaged_ranges);
    page.add(&DAMAGED_RANGES, &[], ranges().count());
    page.add(&LOST_RANGES, &[], ranges().filter(|range| range.state == RangeState::Lost).count());
    let lags = leading().flat_map(|led| &led.followers).filter_map(|(_, behind)| *behind);
    page.add(&FOLLOWER_LAG_MAX, &[], lags.max().unwrap_or(0));
    let mut lag: BTreeMap<BrokerId, i64> = BTreeMap::new();
    for (follower, behind) in leading().flat_map(|led| &led.followers) {
        *lag.entry(*follower).or_default() += behind.unwrap_or(0);
    }
    for (follower, behind) in lag {
        page.add(&FOLLOWER_LAG, &[&follower], behind);
    }
}

fn topics(context: &Context, partitions: &[PartitionMetrics], limit: usize, page: &mut Page) {
    // Partitions are sorted by topic, so those of one topic are adjacent.
    let held: Vec<&[PartitionMetrics]> = partitions.chunk_by(|a, b| a.topic == b.topic).collect();
    for of_topic in held.iter().take(limit) {
        let labels = Labels::new(&[&of_topic[0].topic]);
        page.family(&TOPIC_REPLICAS).add(labels.clone(), of_topic.len());
        page.family(&TOPIC_SIZE)
            .add(labels, of_topic.iter().map(|partition| partition.size_bytes).sum::<u64>());
    }
    let counted = context.meters.topics();
    for (name, meters) in counted.iter().take(limit) {
        let labels = Labels::new(&[name]);
        let counts = [
            (&TOPIC_PRODUCED_RECORDS, &meters.produced.records),
            (&TOPIC_PRODUCED_BYTES, &meters.produced.bytes),
            (&TOPIC_FETCHED_RECORDS, &meters.fetched.records),
            (&TOPIC_FETCHED_BYTES, &meters.fetched.bytes),
        ];
        for (metric, counter) in counts {
            page.family(metric).add(labels.clone(), counter.get());
        }
    }
    page.add(&OMITTED, &[&"topic"], counted.len().max(held.len()).saturating_sub(limit));
}

fn one(partition: &PartitionMetrics, page: &mut Page) {
    let labels = Labels::new(&[&partition.topic, &partition.tp.partition.0]);
    let mut add = |metric, value: strandline_metrics::Value| page.family(metric).add(labels.clone(), value);
    add(&PARTITION_SIZE, partition.size_bytes.into());
    add(&PARTITION_LOG_START, partition.log_start.0.into());
    add(&PARTITION_HIGH_WATERMARK, partition.high_watermark.0.into());
    add(&PARTITION_LOG_END, partition.log_end.0.into());
    add(&PARTITION_LEADS, partition.leading.is_some().into());
    if let Some(epoch) = partition.leader_epoch {
        add(&PARTITION_LEADER_EPOCH, epoch.0.into());
    }
    if let Some(LeaderMetrics { isr, followers, .. }) = &partition.leading {
        add(&PARTITION_STABLE_LAG, (partition.high_watermark.0 - partition.stable_end.0).into());
        add(&PARTITION_ISR, (*isr).into());
        let behind = followers.iter().filter_map(|(_, lag)| *lag).max();
        add(&PARTITION_FOLLOWER_LAG, behind.unwrap_or(0).into());
    }
}

fn raft(context: &Context, page: &mut Page) {
    let raft = context.raft.metrics();
    page.add(&RAFT_TERM, &[], raft.term);
    page.add(&RAFT_IS_LEADER, &[], raft.is_leader);
    page.add(&RAFT_HAS_LEADER, &[], raft.leader.is_some());
    page.add(&RAFT_VOTERS, &[], context.raft.voters().len());
    page.add(&RAFT_LOG_BYTES, &[], raft.log_bytes);
    let indexes = [
        (&RAFT_LAST_INDEX, raft.last_index),
        (&RAFT_COMMITTED_INDEX, raft.committed),
        (&RAFT_APPLIED_INDEX, raft.applied),
        (&RAFT_SNAPSHOT_INDEX, raft.snapshot),
    ];
    for (metric, index) in indexes {
        page.add(metric, &[], index.unwrap_or(0));
    }
}

/// Returns the name of a topic.
pub(super) fn topic_name(
    image: &strandline_metadata::Image,
    id: strandline_record::TopicId,
) -> Option<Arc<str>> {
    image.topics.get(&id).map(|topic| topic.name.clone())
}
