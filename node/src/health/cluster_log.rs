//! Log lines about the cluster, derived from the metadata: nodes that fail, return, join or leave, topics that are
//! created or deleted, and replicas that move away from this node. A change that concerns many partitions is one
//! line with their number.

use crate::context::Context;
use std::collections::BTreeSet;
use std::sync::Arc;
use strandline_metadata::{Broker, Delta, Image};
use strandline_record::{BrokerId, TopicId, TopicPartition};

/// Maximum topics that are logged by name for one change.
const MAX_TOPICS: usize = 10;

/// A line and whether it is a warning.
type Line = (bool, String);

/// Logs changes until the node stops. Call it after the registration: earlier images repeat what happened before
/// the start.
pub async fn run(context: Arc<Context>) {
    let mut images = context.raft.images();
    let mut before = context.image();
    loop {
        let (image, delta) = tokio::select! {
            biased;
            () = context.stopping.cancelled() => return,
            changed = images.changed() => changed,
        };
        let mut lines = nodes(context.id, &before, &image, &delta);
        lines.extend(topics(&before, &image, &delta));
        lines.extend(moved_away(context.id, &before, &image, &delta));
        for (is_warning, line) in lines {
            match is_warning {
                true => tracing::warn!("{line}"),
                false => tracing::info!("{line}"),
            }
        }
        before = image;
    }
}

fn count(number: usize, thing: &str) -> String {
    format!("{number} {thing}{}", if number == 1 { "" } else { "s" })
}

/// Partitions that another node leads now, or none: `(moved, without leader)`.
fn lost(id: BrokerId, before: &Image, image: &Image, delta: &Delta) -> (usize, usize) {
    let changed: Vec<TopicPartition> = match delta.full {
        true => image.partitions.keys().copied().collect(),
        false => delta.partitions.iter().copied().collect(),
    };
    let was_led = |tp: &&TopicPartition| before.partition(**tp).is_some_and(|old| old.leader == Some(id));
    let leaders = changed.iter().filter(was_led).filter_map(|tp| Some(image.partition(*tp)?.leader));
    let (moved, none): (Vec<_>, Vec<_>) =
        leaders.filter(|leader| *leader != Some(id)).partition(Option::is_some);
    (moved.len(), none.len())
}

fn nodes(own: BrokerId, before: &Image, image: &Image, delta: &Delta) -> Vec<Line> {
    let ids: BTreeSet<BrokerId> = match delta.full {
        true => before.brokers.keys().chain(image.brokers.keys()).copied().collect(),
        false => delta.brokers.clone(),
    };
    let mut lines = Vec::new();
    for id in ids {
        let address = |broker: &Broker| format!("node {id} ({})", broker.endpoints.peer);
        match (before.broker(id), image.broker(id)) {
            (None, Some(new)) => lines.push((false, format!("{} has joined the cluster", address(new)))),
            (Some(old), None) => {
                lines.push((false, format!("{} was removed from the cluster", address(old))))
            }
            (Some(old), Some(new)) => {
                if old.endpoints.peer != new.endpoints.peer {
                    let line =
                        format!("node {id} has moved from {} to {}", old.endpoints.peer, new.endpoints.peer);
                    lines.push((false, line));
                }
                if new.draining && !old.draining {
                    lines.push((false, format!("{} is being drained", address(new))));
                }
                match (before.is_slow(id), image.slowness(id)) {
                    (false, Some(why)) => lines
                        .push((true, format!("{} is slow: {why}; others take over its work", address(new)))),
                    (true, None) if image.overload(id).is_some() => {
                        let line =
                            format!("{} is overloaded, not slow; it takes its work back", address(new));
                        lines.push((true, line));
                    }
                    (true, None) => lines.push((false, format!("{} no longer counts as slow", address(new)))),
                    _ => {}
                }
                match (old.fenced, new.fenced) {
                    (false, true) => {
                        let (moved, none) = lost(id, before, image, delta);
                        let mut line = format!("{} is out of service", address(new));
                        if moved > 0 {
                            line += &format!("; others lead {} in its place", count(moved, "partition"));
                        }
                        if none > 0 {
                            line += &format!("; {} without a leader", count(none, "partition"));
                        }
                        // A node that stops leaves the service on purpose.
                        lines.push((id != own, line));
                    }
                    (true, false) => lines.push((false, format!("{} is in service", address(new)))),
                    _ => {}
                }
            }
            (None, None) => {}
        }
    }
    lines
}

fn topics(before: &Image, image: &Image, delta: &Delta) -> Vec<Line> {
    let changed =
        delta.topics.iter().filter(|id| before.topics.contains_key(id) != image.topics.contains_key(id));
    let changed: Vec<&TopicId> = changed.collect();
    let mut lines: Vec<Line> = Vec::new();
    for id in changed.iter().take(MAX_TOPICS) {
        if let Some(topic) = image.topics.get(id) {
            let first = image
                .partitions
                .range(TopicPartition { topic: **id, partition: Default::default() }..)
                .next();
            let replicas = first.map_or(0, |(_, partition)| partition.replicas.len());
            lines.push((
                false,
                format!(
                    "topic {} was created: {} with {}",
                    topic.name,
                    count(topic.partitions as usize, "partition"),
                    count(replicas, "replica")
                ),
            ));
        } else if let Some(topic) = before.topics.get(id) {
            lines.push((false, format!("topic {} was deleted", topic.name)));
        }
    }
    if changed.len() > MAX_TOPICS {
        let more = count(changed.len() - MAX_TOPICS, "more topic");
        lines.push((false, format!("{more} created or deleted")));
    }
    lines
}

/// Replicas that this node deletes, because they have moved.
fn moved_away(id: BrokerId, before: &Image, image: &Image, delta: &Delta) -> Option<Line> {
    let holds = |image: &Image, tp| image.partition(tp).map(|partition| partition.replicas.contains(&id));
    let gone = |tp: &&TopicPartition| holds(before, **tp) == Some(true) && holds(image, **tp) == Some(false);
    let gone = delta.partitions.iter().filter(gone).count();
    let line =
        || format!("{} moved from this node to others; its data is deleted here", count(gone, "replica"));
    (gone > 0).then(|| (false, line()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline_metadata::BrokerEndpoints;
    use strandline_record::BrokerEpoch;

    fn with_nodes(nodes: &[(u64, bool)]) -> Image {
        let mut image = Image::default();
        for (id, fenced) in nodes {
            let endpoints = BrokerEndpoints { peer: format!("h{id}:1").into(), ..Default::default() };
            let broker = Broker {
                id: BrokerId(*id),
                directory: Default::default(),
                endpoints,
                rack: None,
                epoch: BrokerEpoch(1),
                fenced: *fenced,
                draining: false,
            };
            image.brokers.insert_mut(BrokerId(*id), Arc::new(broker));
        }
        image
    }

    #[test]
    fn changes_of_nodes_are_lines_with_their_addresses() {
        let before = with_nodes(&[(1, false), (2, false), (3, true), (4, false)]);
        let after = with_nodes(&[(1, false), (2, true), (3, false), (5, true)]);
        let delta = Delta { full: true, ..Delta::default() };
        let own = BrokerId(1);
        assert_eq!(nodes(own, &before, &before, &delta), []);
        let lines: Vec<String> =
            nodes(own, &before, &after, &delta).into_iter().map(|(_, line)| line).collect();
        assert_eq!(
            lines,
            [
                "node 2 (h2:1) is out of service",
                "node 3 (h3:1) is in service",
                "node 4 (h4:1) was removed from the cluster",
                "node 5 (h5:1) has joined the cluster"
            ]
        );
    }
}
