//! Topics that were created locally during a move. They get a way back too, because applications that return to the
//! other cluster need them.

use crate::link::catalog::{is_on_every_cluster, selects};
use std::sync::Arc;
use strandline_metadata::links::{Link, LinkKind, LinkState};
use strandline_metadata::{Image, Topic, TopicConfigs};

/// The settings that such a topic gets on the remote cluster. Every version of Kafka has them, and they decide which
/// records it accepts and keeps.
const SETTINGS: [&str; 8] = [
    "cleanup.policy",
    "compression.type",
    "delete.retention.ms",
    "max.message.bytes",
    "message.timestamp.type",
    "min.compaction.lag.ms",
    "retention.bytes",
    "retention.ms",
];

/// Returns the topics that should join the link now: those of [`local_only`], while a topic is open and copied back.
pub fn created_locally<'a>(image: &'a Image, link: &'a Link) -> impl Iterator<Item = &'a Arc<Topic>> {
    let mut running = image.links.topics_of(&link.name).filter(|(_, topic)| !topic.is_stopped());
    let is_due = running.any(|(id, topic)| topic.state == LinkState::Open && image.links.pushes(id));
    local_only(image, link).filter(move |_| is_due)
}

/// Returns the topics that need a way back and have none: the link selects them, and they were created after it. There
/// are none until a topic has opened with a way back. Of several links that select a topic, the first one gets it.
pub fn local_only<'a>(image: &'a Image, link: &'a Link) -> impl Iterator<Item = &'a Arc<Topic>> {
    let has_opened = link.way_back
        && image.links.topics_of(&link.name).any(|(_, topic)| topic.way_back && !topic.opened_at.is_empty());
    let is_wanted = move |topic: &&Arc<Topic>| {
        let selecting = |other: &&Arc<Link>| other.kind == LinkKind::Kafka && selects(other, &topic.name);
        has_opened
            && topic.created_at_ms > link.created_at_ms
            && image.links.topic(topic.id).is_none()
            && !is_on_every_cluster(&topic.name)
            && image.links.iter().find(selecting).is_some_and(|first| first.name == link.name)
    };
    image.topics.values().filter(is_wanted)
}

/// Returns the settings with which a topic is created remotely. `defaults` are those that it follows locally.
pub fn remote_settings<'a>(topic: &'a Topic, defaults: &'a TopicConfigs) -> Vec<(&'a str, &'a str)> {
    let value = |key: &str| topic.configs.get(key).or_else(|| defaults.get(key));
    SETTINGS.into_iter().filter_map(|key| Some((key, &**value(key)?))).collect()
}
