//! AlterNodeConfigs.

use super::store::CommandResult;
use super::topics;
use crate::command::{Rejection, Response};
use crate::image::{Delta, Image, TopicConfigs};
use crate::node_configs::{MAX_KEYS, MAX_TEXT_BYTES};
use std::collections::BTreeSet;
use std::sync::Arc;
use strandline_record::BrokerId;

/// Sets and removes keys of one node, or of all nodes (`None`). A change of the cluster's `min.insync.replicas` has
/// the same effect on each topic that follows it as a change of the topic's own value.
pub(super) fn alter(
    image: &mut Image,
    node: Option<BrokerId>,
    set: &TopicConfigs,
    unset: &BTreeSet<Arc<str>>,
    delta: &mut Delta,
) -> CommandResult {
    if let Some(id) = node.filter(|id| image.brokers.get(id).is_none()) {
        return Err(Rejection::UnknownBroker(id));
    }
    if set.iter().any(|(key, value)| key.len().max(value.len()) > MAX_TEXT_BYTES) {
        return Err(Rejection::Invalid(format!("a key or value has at most {MAX_TEXT_BYTES} bytes")));
    }
    let mut configs = image.node_configs.get(&node).cloned().unwrap_or_default();
    configs.retain(|key, _| !unset.contains(key));
    configs.extend(set.clone());
    if configs.len() > MAX_KEYS {
        return Err(Rejection::Invalid(format!("at most {MAX_KEYS} keys can be set")));
    }
    let before = image.clone();
    if configs.is_empty() {
        image.node_configs.remove(&node);
    } else {
        image.node_configs.insert(node, configs);
    }
    for topic in before.topics.values() {
        if before.followed_minimum(topic) != image.followed_minimum(topic) {
            topics::apply_minimum(image, topic.id, delta);
        }
    }
    delta.node_configs = true;
    Ok(Response::Done)
}
