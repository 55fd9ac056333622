//! Names of partitions and nodes, and numbers of things, in messages for a person.

use strandline_metadata::Image;
use strandline_record::{BrokerId, TopicPartition};

/// Most partitions or topics that a message names.
pub(super) const NAMED: usize = 5;

/// `orders-3`.
pub(super) fn name(image: &Image, tp: TopicPartition) -> String {
    format!("{}-{}", topic_name(image, tp), tp.partition)
}

/// The name of a partition's topic, or its id if it has been deleted.
pub(super) fn topic_name(image: &Image, tp: TopicPartition) -> String {
    image.topics.get(&tp.topic).map_or_else(|| tp.topic.to_string(), |topic| topic.name.to_string())
}

/// Names the first of these partitions, and the number of the others.
pub(super) fn list_partitions(image: &Image, partitions: &[TopicPartition]) -> String {
    let named: Vec<String> = partitions.iter().take(NAMED).map(|tp| name(image, *tp)).collect();
    match partitions.len().saturating_sub(NAMED) {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}

/// `node 3`, `nodes 3, 4`.
pub(super) fn list_nodes(ids: &[BrokerId]) -> String {
    let numbers: Vec<String> = ids.iter().map(ToString::to_string).collect();
    format!("node{} {}", plural(ids.len()), numbers.join(", "))
}

/// `1 partition`, `2 partitions`.
pub(super) fn count(number: usize, thing: &str) -> String {
    format!("{number} {thing}{}", plural(number))
}

fn plural(number: usize) -> &'static str {
    if number == 1 { "" } else { "s" }
}
