//! Metrics of share groups, for the partitions that this node leads. A cluster without them has none.

use super::cluster::topic_name;
use super::table::*;
use crate::share::Shares;
use crate::share::dead_jobs::DeadJobCounter;
use strandline_core::share::{QueueCounters, QueueStatus};
use strandline_metadata::Image;
use strandline_metrics::Page;

pub(super) fn gather(image: &Image, shares: &Shares, limit: usize, page: &mut Page) {
    let named = shares.status().into_iter().filter_map(|(group, tp, status)| {
        Some(((group, topic_name(image, tp.topic)?), tp.partition.0, status))
    });
    let mut led: Vec<_> = named.collect();
    led.sort_unstable_by(|a, b| (&a.0, a.1).cmp(&(&b.0, b.1)));
    for partitions in led.chunk_by(|a, b| a.0 == b.0).take(limit) {
        let (group, topic) = &partitions[0].0;
        let sum = |count: fn(&QueueStatus) -> u64| partitions.iter().map(|it| count(&it.2)).sum::<u64>();
        page.add(&QUEUE_RECORDS, &[group, topic, &"available"], sum(|status| status.available));
        page.add(&QUEUE_RECORDS, &[group, topic, &"locked"], sum(|status| status.locked));
        page.add(&QUEUE_RECORDS, &[group, topic, &"backoff"], sum(|status| status.backoff));
        page.add(&QUEUE_RECORDS, &[group, topic, &"delayed"], sum(|status| status.delayed));
        page.add(&QUEUE_RECORDS, &[group, topic, &"dead"], sum(|status| status.dead));
        page.add(&QUEUE_BLOCKED, &[group, topic], sum(|status| status.blocking_offset.is_some().into()));
        page.add(&QUEUE_LETTERS, &[group, topic], sum(|status| status.letters_error.is_some().into()));
        let oldest_ms = partitions.iter().filter_map(|it| it.2.oldest_age_ms).max().unwrap_or(0);
        page.add(&QUEUE_OLDEST, &[group, topic], oldest_ms as f64 / 1000.0);
    }
    // A sum would fall when one partition gets another leader, which Prometheus reads as a large increase.
    for ((group, topic), partition, status) in led.iter().take(limit) {
        let QueueCounters { delivered, accepted, released, expired, died, removed } = status.counters;
        for (event, count) in [
            ("delivered", delivered),
            ("accepted", accepted),
            ("released", released),
            ("expired", expired),
            ("dead", died),
            ("removed", removed),
        ] {
            page.add(&QUEUE_EVENTS, &[group, topic, partition, &event], count);
        }
    }
    page.add(&OMITTED, &[&"queue"], led.len().saturating_sub(limit));
}

pub(super) async fn gather_dead_jobs(image: &Image, shares: &Shares, limit: usize, page: &mut Page) {
    let counter = DeadJobCounter::new(shares, image);
    let groups: Vec<_> = image.share_groups.keys().take(limit).cloned().collect();
    for group in groups {
        if let Some(dead) = counter.count(&group).await {
            page.add(&QUEUE_DEAD_JOBS, &[&group], dead.count);
        }
    }
}
