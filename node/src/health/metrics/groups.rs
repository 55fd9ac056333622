//! Metrics of consumer groups. Each leader knows the ends of its partitions and, from the metadata, the
//! committed offsets of every group: a group's lag is the sum over all nodes, whichever node coordinates it.
//! The coordinator counts the members.

use super::cluster::topic_name;
use super::table::*;
use crate::context::Context;
use crate::partition::PartitionMetrics;
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline_metrics::Page;
use strandline_record::{TopicId, TopicPartition};
use strandline_wire::backlog;

/// The sums of one group in one topic.
#[derive(Default)]
struct TopicBacklog {
    lag: i64,
    missed: i64,
}

pub(super) fn gather(context: &Context, partitions: &[PartitionMetrics], limit: usize, page: &mut Page) {
    let image = context.image();
    let led: BTreeMap<TopicPartition, &PartitionMetrics> = partitions
        .iter()
        .filter(|partition| partition.leading.is_some())
        .map(|partition| (partition.tp, partition))
        .collect();
    let mut lag: BTreeMap<(&Arc<str>, TopicId), TopicBacklog> = BTreeMap::new();
    for ((group, tp), committed) in image.offsets.iter().filter(|(_, committed)| committed.is_position()) {
        if let Some(log) = led.get(tp) {
            let sums = lag.entry((group, tp.topic)).or_default();
            sums.lag += backlog::lag(log.log_start.0..log.high_watermark.0, committed.offset.0);
            sums.missed += backlog::missed(log.log_start.0, committed.offset.0);
        }
    }
    for ((group, topic), sums) in lag.iter().take(limit) {
        if let Some(topic) = topic_name(&image, *topic) {
            page.add(&GROUP_LAG, &[group, &topic], sums.lag);
            page.add(&GROUP_MISSED, &[group, &topic], sums.missed);
        }
    }
    let is_local = |name: &Arc<str>| image.coordinator(name) == Some(context.id);
    let classic = image.groups.iter().map(|(name, group)| (name, group.members.len()));
    let consumer = image.consumer_groups.iter().map(|(name, group)| (name, group.members.len()));
    let share = image.share_groups.iter().map(|(name, group)| (name, group.members.len()));
    let mut members: BTreeMap<&Arc<str>, usize> = BTreeMap::new();
    for (name, count) in classic.chain(consumer).chain(share).filter(|(name, _)| is_local(name)) {
        *members.entry(name).or_default() += count;
    }
    for (group, count) in members.iter().take(limit) {
        page.add(&GROUP_MEMBERS, &[group], *count);
    }
    page.add(&OMITTED, &[&"group"], lag.len().max(members.len()).saturating_sub(limit));
}
