//! The settings of a copied topic.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use strandline_metadata::TopicConfigs;
use strandline_metadata::configs::{
    self, CLEANUP_POLICY, ConfigKind, MAX_COMPACTION_LAG_MS, MAX_MESSAGE_BYTES, MIN_COMPACTION_LAG_MS,
    RETENTION_BYTES, RETENTION_MS,
};

pub const DELETE_RETENTION_MS: &str = "delete.retention.ms";

/// Keys whose default there is taken if it keeps more than the default here. A negative value means no limit.
const KEEPING: [&str; 4] = [RETENTION_MS, RETENTION_BYTES, DELETE_RETENTION_MS, MIN_COMPACTION_LAG_MS];
/// Keys whose default there is taken if it differs. A larger batch than there could not go back.
const EQUAL: [&str; 3] = [CLEANUP_POLICY, "message.timestamp.type", MAX_MESSAGE_BYTES];
/// Keys for which Redpanda has -1, which means never, and Kafka and this cluster have no such value.
const ENDLESS: [&str; 2] = [DELETE_RETENTION_MS, "segment.ms"];
/// A hundred years.
const ENDLESS_MS: &str = "3153600000000";
/// Keys that name the other cluster's brokers.
const OF_BROKERS: [&str; 2] =
    ["follower.replication.throttled.replicas", "leader.replication.throttled.replicas"];

/// The settings of a topic there.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SettingsThere {
    /// Every key with the value in force.
    pub values: BTreeMap<String, String>,
    /// The keys that are set on the topic itself.
    pub own: BTreeSet<String>,
}

/// The settings for a copy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Wanted {
    /// Valid together.
    pub configs: TopicConfigs,
    /// Keys of the topic there that the copy does not get.
    pub dropped: Vec<String>,
}

impl SettingsThere {
    pub fn get(&self, key: &str) -> Option<&str> {
        self.values.get(key).map(String::as_str)
    }

    /// The value of a key that is set on the topic itself.
    pub fn own_value(&self, key: &str) -> Option<&str> {
        self.get(key).filter(|_| self.own.contains(key))
    }

    pub fn is_compacted(&self) -> bool {
        self.get(CLEANUP_POLICY).is_some_and(|policy| policy.contains("compact"))
    }

    /// Whether consumers there may get records that are not on the brokers' disks.
    pub fn is_tiered(&self) -> bool {
        ["remote.storage.enable", "redpanda.remote.read"].into_iter().any(|key| self.get(key) == Some("true"))
    }

    /// The time for which compaction keeps a deletion.
    pub fn delete_retention_ms(&self) -> Option<u64> {
        self.get(DELETE_RETENTION_MS)?.parse().ok()
    }

    /// Puts back the value that the topic had before the link raised it; `None` if it had no value of its own.
    pub fn without_hold(&mut self, before: Option<&str>) {
        match before {
            Some(before) => drop(self.values.insert(DELETE_RETENTION_MS.to_owned(), before.to_owned())),
            None => drop(self.values.remove(DELETE_RETENTION_MS)),
        }
    }

    /// Returns the settings for a copy. `defaults` are those of this node.
    pub fn wanted(&self, defaults: &TopicConfigs) -> Wanted {
        let mut wanted = Wanted::default();
        let limit = |value: &str| value.parse::<u64>().unwrap_or(u64::MAX);
        for (key, value) in self.values.iter().filter(|(key, _)| !OF_BROKERS.contains(&key.as_str())) {
            let is_own = self.own.contains(key);
            let Some(value) = usable(key, value) else {
                wanted.dropped.extend(is_own.then(|| key.clone()));
                continue;
            };
            let default = configs::effective(defaults, key).unwrap_or_default();
            let keeps_more = KEEPING.contains(&key.as_str()) && limit(&value) > limit(default);
            if is_own || keeps_more || EQUAL.contains(&key.as_str()) && *value != *default {
                wanted.configs.insert(key.as_str().into(), value);
            }
        }
        // Kafka neither deletes nor compacts under an empty policy. An unknown one must not cost records either.
        if self.get(CLEANUP_POLICY).is_some_and(|policy| usable(CLEANUP_POLICY, policy).is_none()) {
            wanted.configs.extend([RETENTION_MS, RETENTION_BYTES].map(|key| (key.into(), "-1".into())));
        }
        if configs::validate(&wanted.configs).is_err() {
            wanted.dropped.extend(
                wanted.configs.remove(MAX_COMPACTION_LAG_MS).map(|_| MAX_COMPACTION_LAG_MS.to_owned()),
            );
        }
        wanted
    }

    /// Returns the keys that are set on a topic here, and that its copy there lacks or has with another value.
    pub fn lacking(&self, own: &TopicConfigs, inherited: Option<&BTreeSet<Arc<str>>>) -> Vec<Arc<str>> {
        let differs = |key: &str, value: &str| {
            let is_copied = !OF_BROKERS.contains(&key) && inherited.is_none_or(|keys| !keys.contains(key));
            is_copied && usable(key, value) != self.get(key).and_then(|value| usable(key, value))
        };
        own.iter().filter(|(key, value)| differs(key, value)).map(|(key, _)| key.clone()).collect()
    }

    /// Returns the keys to set and to remove in a copy that has `own`. Keys that the other cluster does not know stay,
    /// and so do those in `inherited`, which came from this cluster's nodes.
    pub fn changes(
        &self,
        defaults: &TopicConfigs,
        own: &TopicConfigs,
        inherited: Option<&BTreeSet<Arc<str>>>,
    ) -> (TopicConfigs, BTreeSet<Arc<str>>) {
        let wanted = self.wanted(defaults).configs;
        let is_obsolete = |key: &&Arc<str>| {
            let is_followed = self.get(key).is_some_and(|value| usable(key, value).is_some());
            is_followed && !wanted.contains_key(*key) && inherited.is_none_or(|keys| !keys.contains(*key))
        };
        let unset = own.keys().filter(is_obsolete).cloned().collect();
        (wanted.into_iter().filter(|(key, value)| own.get(key) != Some(value)).collect(), unset)
    }
}

/// Returns the nearest value that this cluster accepts for a copy.
fn usable(key: &str, value: &str) -> Option<Arc<str>> {
    let row = configs::find(key).ok()?;
    let value = if value == "-1" && ENDLESS.contains(&key) { ENDLESS_MS } else { value };
    let value = match row.kind {
        ConfigKind::Number { min, max } => {
            value.trim().parse::<i64>().ok()?.clamp(min, max).to_string().into()
        }
        _ => configs::normalize(key, value),
    };
    row.check(&value).is_ok().then_some(value)
}
