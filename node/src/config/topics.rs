//! Topic keys on this node: parsing of values, the value in force, and the node's defaults.

use super::keys::{NodeConfig, key};
use super::value::plain_number;
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;
use strandline_metadata::configs::{self, ConfigKey, ConfigKind, NodeDefault, STORED_CONFIGS, TOPIC_CONFIGS};
use strandline_metadata::{TopicConfigs, TopicSettings};

/// First words in the documentation of a value that is stored but has no effect.
pub const STORED_ONLY: &str = "Stored without effect";

/// Reads a topic's value in the notation of a node's file, which allows suffixes such as `MiB` or `d`.
pub fn topic_value(key: &str, text: &str) -> Arc<str> {
    let is_number = configs::row(key).is_some_and(|row| matches!(row.kind, ConfigKind::Number { .. }));
    let number = plain_number(key, text).filter(|_| is_number);
    // Other values, such as -1, are checked by the key itself.
    number.map_or_else(|| configs::normalize(key, text), Into::into)
}

/// Source of the value in force.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueSource {
    Topic,
    /// A default that was set for the whole cluster while it runs.
    Cluster,
    /// The node's own configuration.
    Node,
    BuiltIn,
}

/// A topic's key with the value in force.
#[derive(Clone, Debug)]
pub struct TopicValue {
    pub key: &'static ConfigKey,
    pub value: Arc<str>,
    pub source: ValueSource,
    /// The cluster's default, which applies unless the topic has its own value.
    pub cluster: Option<Arc<str>>,
    /// The node's key and value that would apply without those two.
    pub node: Option<(&'static str, Arc<str>)>,
}

impl TopicValue {
    /// Documentation of the key, with a note if this value has no effect.
    pub fn documentation(&self) -> Cow<'static, str> {
        let text = self.key.documentation;
        match configs::has_effect(self.key.name, &self.value) || text.starts_with(STORED_ONLY) {
            true => text.into(),
            false => format!("{STORED_ONLY}. {text}").into(),
        }
    }
}

/// Returns every key of a topic with `replication` replicas. `inherited` names those of its values that were not set by
/// request (`Image::inherited_configs`). `cluster` has the defaults of the cluster (`Image::cluster_defaults`), and
/// `defaults` those of this node ([`super::NodeConfig::topic_defaults`]).
pub fn topic_values(
    set: &TopicConfigs,
    inherited: Option<&BTreeSet<Arc<str>>>,
    cluster: &TopicConfigs,
    defaults: &TopicConfigs,
    replication: usize,
) -> Vec<TopicValue> {
    let in_force = |key: &'static ConfigKey| {
        let agreed = set.get(key.name).filter(|_| inherited.is_some_and(|keys| keys.contains(key.name)));
        let node = agreed.or_else(|| defaults.get(key.name)).filter(|_| key.node_default.is_some());
        let node = node.map(|value| (key.broker_key, value.clone()));
        let own = set.get(key.name).filter(|_| agreed.is_none());
        let cluster = cluster.get(key.name).cloned();
        let (value, source) = match (own, &cluster, &node) {
            (Some(value), ..) => (value.clone(), ValueSource::Topic),
            (None, Some(value), _) if key.name == configs::MIN_INSYNC_REPLICAS => {
                let minimum = value.parse::<usize>().unwrap_or(usize::MAX).min(replication.max(1));
                (minimum.to_string().into(), ValueSource::Cluster)
            }
            (None, Some(value), _) => (value.clone(), ValueSource::Cluster),
            (None, None, Some((_, value))) => (value.clone(), ValueSource::Node),
            (None, None, None) if key.name == configs::MIN_INSYNC_REPLICAS => {
                let minimum = TopicSettings::from_configs(set, replication).min_insync_replicas;
                (minimum.to_string().into(), ValueSource::BuiltIn)
            }
            (None, None, None) => (key.default.into(), ValueSource::BuiltIn),
        };
        TopicValue { key, value, source, cluster, node }
    };
    TOPIC_CONFIGS.iter().chain(STORED_CONFIGS).map(in_force).collect()
}

impl NodeConfig {
    /// This node's defaults for topic keys, as far as they differ from the built-in ones. They apply to every
    /// topic that does not set the key itself, on the replicas of this node.
    pub fn topic_defaults(&self) -> TopicConfigs {
        self.changed_defaults(NodeDefault::Local)
    }

    /// Defaults for keys whose value all nodes must agree on. A topic with `replication` replicas gets them
    /// when it is created, and again when its own value is removed.
    pub fn agreed_topic_defaults(&self, replication: u32) -> TopicConfigs {
        let mut lowered = self.clone();
        lowered.min_insync_replicas = self.min_insync_replicas.min(replication.max(1));
        let mut changed = lowered.changed_defaults(NodeDefault::Agreed);
        if lowered.min_insync_replicas == replication.min(NodeConfig::default().min_insync_replicas) {
            changed.remove(configs::MIN_INSYNC_REPLICAS);
        }
        changed
    }

    fn changed_defaults(&self, scope: NodeDefault) -> TopicConfigs {
        let changed = |row: &ConfigKey| {
            let value = key(row.broker_key).expect("a key of the node").get(self);
            (value != row.default).then(|| (row.name.into(), value.into()))
        };
        TOPIC_CONFIGS.iter().filter(|row| row.node_default == Some(scope)).filter_map(changed).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::FlushMode;
    use strandline_record::BrokerId;

    #[test]
    fn topic_values_accept_the_notation_of_a_nodes_file() {
        for (key, written, stored) in [
            ("segment.bytes", "1MiB", "1048576"),
            ("retention.ms", " 7d ", "604800000"),
            ("retention.ms", "-1", "-1"),
            ("retention.bytes", "2 GiB", "2147483648"),
            ("min.insync.replicas", "2", "2"),
            ("segment.bytes", "5 apples", "5 apples"),
            ("cleanup.policy", "compact, delete", "compact,delete"),
            ("no.such.key", "1MiB", "1MiB"),
        ] {
            assert_eq!(&*topic_value(key, written), stored, "{key}");
        }
    }

    #[test]
    fn a_topic_without_a_value_has_that_of_the_node() {
        let mut config = NodeConfig::new(BrokerId(1), "data");
        config.log_retention = None;
        let set: TopicConfigs = [("compression.type", "zstd"), ("segment.ms", "5"), ("flush", "os")]
            .map(|(k, v)| (k.into(), v.into()))
            .into();
        let inherited = [Arc::from("flush")].into();
        let values = topic_values(&set, Some(&inherited), &TopicConfigs::new(), &config.topic_defaults(), 1);
        let of = |name: &str| values.iter().find(|value| value.key.name == name).unwrap();
        let found = |name: &str| (&*of(name).value, of(name).source);
        assert_eq!(found("retention.ms"), ("-1", ValueSource::Node));
        assert_eq!(of("retention.ms").node, Some(("log.retention.ms", "-1".into())));
        assert_eq!(found("segment.ms"), ("5", ValueSource::Topic));
        assert_eq!(found("flush"), ("os", ValueSource::Node));
        assert_eq!(of("flush").node, Some(("log.flush.mode", "os".into())));
        assert_eq!(found("min.insync.replicas"), ("1", ValueSource::BuiltIn), "one replica");
        assert_eq!(found("segment.jitter.ms"), ("0", ValueSource::BuiltIn));
        assert!(!of("compression.type").documentation().starts_with(STORED_ONLY));
        assert!(of("preallocate").documentation().starts_with(STORED_ONLY));
        assert!(!of("segment.ms").documentation().starts_with(STORED_ONLY));
    }

    #[test]
    fn defaults_of_a_node_match_the_built_in_defaults_of_topics() {
        for row in TOPIC_CONFIGS.iter().filter(|row| row.node_default.is_some()) {
            assert_eq!(key(row.broker_key).unwrap().default().as_deref(), Some(row.default), "{}", row.name);
        }
    }

    #[test]
    fn topics_inherit_the_defaults_of_the_node() {
        let mut config = NodeConfig::new(BrokerId(1), "data");
        assert!(config.topic_defaults().is_empty());
        assert!(config.agreed_topic_defaults(3).is_empty());
        assert!(
            config.agreed_topic_defaults(1).is_empty(),
            "the built-in minimum is lowered with the replicas anyway"
        );
        config.min_insync_replicas = 3;
        config.log_retention = None;
        config.log_flush_mode = FlushMode::Os;
        let pairs = |pairs: &[(&str, &str)]| pairs.iter().map(|(k, v)| ((*k).into(), (*v).into())).collect();
        assert_eq!(config.topic_defaults(), pairs(&[("retention.ms", "-1")]));
        let agreed: TopicConfigs = pairs(&[("flush", "os"), ("min.insync.replicas", "3")]);
        assert_eq!(config.agreed_topic_defaults(3), agreed);
        let of_two = config.agreed_topic_defaults(2);
        assert!(!of_two.contains_key("min.insync.replicas"), "2 is the built-in default");
        configs::validate(&config.topic_defaults()).unwrap();
        configs::validate(&agreed).unwrap();
    }
}
