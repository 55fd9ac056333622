//! Measures the lag of the groups: fetches the high watermarks and the committed offsets once per second. If
//! a response is missing, the previous figures remain.

use super::{DemoContext, TOPIC};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use strandline_client::{Broker, TopicDescription};
use tokio::time::{Instant, MissedTickBehavior};

const SECOND: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs until the demonstration stops.
pub(super) async fn run(context: Arc<DemoContext>) {
    if context.groups.is_empty() {
        return context.stop.cancelled().await;
    }
    tokio::select! {
        biased;
        () = context.stop.cancelled() => {}
        () = count_seconds(&context) => {}
        () = look(&context) => {}
    }
}

async fn count_seconds(context: &DemoContext) {
    let mut seconds = tokio::time::interval(SECOND);
    seconds.set_missed_tick_behavior(MissedTickBehavior::Skip);
    loop {
        seconds.tick().await;
        let now = context.elapsed();
        context.groups.iter().for_each(|group| group.next_second(now));
    }
}

async fn look(context: &DemoContext) {
    let admin = context.client.admin();
    let mut brokers: Vec<Broker> = Vec::new();
    let mut topic: Option<TopicDescription> = None;
    let mut ends: BTreeMap<i32, i64> = BTreeMap::new();
    let mut committed: Vec<BTreeMap<i32, i64>> = vec![BTreeMap::new(); context.groups.len()];
    loop {
        let next = Instant::now() + SECOND;
        if let Ok(Ok(status)) = tokio::time::timeout(REQUEST_TIMEOUT, admin.cluster_status()).await {
            brokers = status.brokers;
        }
        if let Ok(Ok(described)) = tokio::time::timeout(REQUEST_TIMEOUT, admin.describe_topic(TOPIC)).await {
            topic = Some(described);
        }
        let found = admin.high_watermarks(&brokers, topic.as_slice(), REQUEST_TIMEOUT).await;
        ends.extend(found.into_iter().map(|(partition, end)| (partition.partition, end)));
        for (group, committed) in context.groups.iter().zip(&mut committed) {
            let response = tokio::time::timeout(REQUEST_TIMEOUT, admin.group_offsets(group.name())).await;
            if let Ok(Ok(offsets)) = response {
                let ours = offsets.into_iter().filter(|(partition, _)| &*partition.topic == TOPIC);
                *committed = ours.map(|(partition, at)| (partition.partition, at.position.offset)).collect();
            }
            if !ends.is_empty() {
                group.ends(&ends, committed);
            }
        }
        tokio::time::sleep_until(next).await;
    }
}
