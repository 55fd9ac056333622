//! Defaults of topic keys that were set for the whole cluster while it runs (KIP-226).
//!
//! They are the settings of all nodes ([`crate::node_configs`]) under the names of the nodes' keys, such as
//! `log.retention.ms`. A topic's own value counts first, then such a default, then the node's configuration.

use super::{ConfigKey, FLUSH, MIN_INSYNC_REPLICAS, TOPIC_CONFIGS};
use crate::image::{Image, Topic, TopicConfigs};
use crate::version::CLUSTER_DEFAULTS_SINCE;
use std::borrow::Cow;
use std::sync::Arc;

/// Returns the topic key whose default is this key of a node.
pub fn with_node_default(node_key: &str) -> Option<&'static ConfigKey> {
    TOPIC_CONFIGS.iter().find(|row| row.node_default.is_some() && row.broker_key == node_key)
}

impl Image {
    /// The defaults of the cluster that existing topics follow, by topic key. All values are valid.
    ///
    /// `flush` is not among them: a topic keeps the mode under which its records were acknowledged.
    pub fn cluster_defaults(&self) -> TopicConfigs {
        let followed = TOPIC_CONFIGS.iter().filter(|row| row.node_default.is_some() && row.name != FLUSH);
        followed.filter_map(|row| Some((row.name.into(), self.cluster_default(row)?.clone()))).collect()
    }

    fn cluster_default(&self, row: &ConfigKey) -> Option<&Arc<str>> {
        let value = self.node_configs.get(&None)?.get(row.broker_key)?;
        (self.metadata_version >= CLUSTER_DEFAULTS_SINCE && row.check(value).is_ok()).then_some(value)
    }

    /// The cluster's default for `min.insync.replicas`, if there is one and the topic has no value of its own.
    pub fn followed_minimum(&self, topic: &Topic) -> Option<&Arc<str>> {
        let value = self.cluster_default(with_node_default(MIN_INSYNC_REPLICAS)?)?;
        let inherited = self.inherited_configs.get(&topic.id);
        let is_inherited = inherited.is_some_and(|keys| keys.contains(MIN_INSYNC_REPLICAS));
        (is_inherited || !topic.configs.contains_key(MIN_INSYNC_REPLICAS)).then_some(value)
    }

    /// A topic's configuration with the `min.insync.replicas` that is in force. Every decision that depends on the
    /// minimum must read it from here.
    pub fn agreed_configs<'a>(&self, topic: &'a Topic) -> Cow<'a, TopicConfigs> {
        let mut configs = Cow::Borrowed(&topic.configs);
        if let Some(minimum) = self.followed_minimum(topic) {
            configs.to_mut().insert(MIN_INSYNC_REPLICAS.into(), minimum.clone());
        }
        configs
    }
}
