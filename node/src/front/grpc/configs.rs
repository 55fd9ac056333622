//! The settings of topics in responses: as they are, and as a change would leave them.

use crate::config::{TopicValue, ValueSource};
use crate::service::Caller;
use strandline_metadata::{Image, Topic, configs};
use strandline_wire::v1::{ConfigEntry, PreviewResponse, TopicChange};

/// The keys that decide which records a change of the cluster's defaults deletes.
const RETENTION_KEYS: [&str; 6] = [
    configs::CLEANUP_POLICY,
    configs::DELIVERY_DELAY_MAX_MS,
    configs::RETENTION_BYTES,
    configs::RETENTION_MS,
    "segment.bytes",
    "segment.ms",
];

/// Lists the keys that have an effect, and the others if the topic sets them.
pub(super) fn entries(values: Vec<TopicValue>) -> Vec<ConfigEntry> {
    let listed = values.into_iter().filter(|value| {
        value.source == ValueSource::Topic || configs::has_effect(value.key.name, &value.value)
    });
    let entries = listed.map(|value| ConfigEntry {
        name: value.key.name.to_owned(),
        value: value.value.to_string(),
        is_default: value.source != ValueSource::Topic,
        documentation: value.documentation().into_owned(),
        r#type: value.key.kind.to_string(),
    });
    entries.collect()
}

fn values(caller: &Caller, image: &Image, name: &str) -> Vec<TopicValue> {
    image.topic_by_name(name).map(|topic| caller.values_in(image, topic)).unwrap_or_default()
}

/// Describes all settings of one topic in two images.
pub(super) fn of_topic(caller: &Caller, name: &str, images: [&Image; 2]) -> PreviewResponse {
    let [before, after] = images.map(|image| entries(values(caller, image, name)));
    PreviewResponse { error: None, topics: vec![TopicChange { name: name.to_owned(), before, after }] }
}

/// Describes the retention of each visible topic for which two images differ in it. The entries have no
/// documentation, because there may be many topics.
pub(super) fn of_cluster(caller: &Caller, images: [&Image; 2]) -> PreviewResponse {
    let change = |topic: &Topic| {
        let [before, after] = images.map(|image| {
            let mut all = values(caller, image, &topic.name);
            all.retain(|value| RETENTION_KEYS.contains(&value.key.name));
            let short = |entry: ConfigEntry| ConfigEntry { documentation: String::new(), ..entry };
            entries(all).into_iter().map(short).collect::<Vec<_>>()
        });
        (before != after).then(|| TopicChange { name: topic.name.to_string(), before, after })
    };
    let topics = caller.visible_topics(images[0]).filter_map(|topic| change(topic)).collect();
    PreviewResponse { error: None, topics }
}
