//! Topics that were created here after the cutover. They get a way back too, because applications that return to the
//! other cluster need them.

use crate::link::catalog::{is_on_every_cluster, selects};
use std::sync::Arc;
use strandline_metadata::links::{Link, LinkKind, LinkState};
use strandline_metadata::{Image, Topic};

/// The settings that such a topic gets there. Every version of Kafka has them, and they decide which records it accepts
/// and keeps.
const SETTINGS: [&str; 7] = [
    "cleanup.policy",
    "delete.retention.ms",
    "max.message.bytes",
    "message.timestamp.type",
    "min.compaction.lag.ms",
    "retention.bytes",
    "retention.ms",
];

/// Returns the topics that should join the link: it selects them, and they were created after its first topic opened.
/// There are none until all of its topics are open. Of several links that select a topic, the first one gets it.
pub fn created_here<'a>(image: &'a Image, link: &'a Link) -> impl Iterator<Item = &'a Arc<Topic>> {
    let running = || image.links.topics_of(&link.name).filter(|(_, topic)| !topic.is_stopped());
    let is_open = running().all(|(_, topic)| topic.state == LinkState::Open);
    let pushed = running().filter(|(id, _)| is_open && image.links.pushes(*id));
    let opened_ms = pushed.map(|(_, topic)| topic.state_since_ms).min();
    let is_wanted = move |topic: &&Arc<Topic>| {
        let selecting = |other: &&Arc<Link>| other.kind == LinkKind::Kafka && selects(other, &topic.name);
        opened_ms.is_some_and(|opened_ms| topic.created_at_ms >= opened_ms)
            && image.links.topic(topic.id).is_none()
            && !is_on_every_cluster(&topic.name)
            && image.links.iter().find(selecting).is_some_and(|first| first.name == link.name)
    };
    image.topics.values().filter(is_wanted)
}

/// Returns the settings with which a topic is created there.
pub fn settings_there(topic: &Topic) -> Vec<(&str, &str)> {
    SETTINGS.into_iter().filter_map(|key| Some((key, &**topic.configs.get(key)?))).collect()
}
