//! The settings of a copied topic.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use strandline_metadata::configs::{
    self, CLEANUP_POLICY, COMPRESSION_TYPE, ConfigKind, GZIP_LEVEL, INTAKE_SINCE, LOCAL_RETENTION_BYTES,
    LOCAL_RETENTION_MS, MAX_COMPACTION_LAG_MS, MAX_MESSAGE_BYTES, MIN_COMPACTION_LAG_MS, MIN_INSYNC_REPLICAS,
    REMOTE_COPY_DISABLE, REMOTE_STORAGE_ENABLE, RETENTION_BYTES, RETENTION_MS, ZSTD_LEVEL,
};
use strandline_metadata::{MetadataVersion, TopicConfigs, TopicSettings};

pub const DELETE_RETENTION_MS: &str = "delete.retention.ms";

/// Keys whose remote default is copied if it keeps more than the local one. A negative value means no limit.
const KEEPING: [&str; 4] = [RETENTION_MS, RETENTION_BYTES, DELETE_RETENTION_MS, MIN_COMPACTION_LAG_MS];
/// Keys whose remote default is copied if it differs. A batch above the remote limit could not be copied back.
const EQUAL: [&str; 6] =
    [CLEANUP_POLICY, COMPRESSION_TYPE, GZIP_LEVEL, ZSTD_LEVEL, "message.timestamp.type", MAX_MESSAGE_BYTES];
/// Keys for which Redpanda has -1, which means never, and Kafka and this cluster have no such value.
const ENDLESS: [&str; 2] = [DELETE_RETENTION_MS, "segment.ms"];
/// A hundred years.
const ENDLESS_MS: &str = "3153600000000";
/// Keys that name the other cluster's brokers.
const OF_BROKERS: [&str; 2] =
    ["follower.replication.throttled.replicas", "leader.replication.throttled.replicas"];
/// Prefix of the keys that each cluster changes for itself, because it has its own bucket or none.
const OF_BUCKET: &str = "remote.";
/// Keys for tiered topics only. Their remote defaults are copied, or the copy could fill the disks.
const LOCAL_RETENTION: [&str; 2] = [LOCAL_RETENTION_BYTES, LOCAL_RETENTION_MS];

/// The settings of a remote topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RemoteSettings {
    /// Every key with the value in force.
    pub values: BTreeMap<String, String>,
    /// The keys that are set on the topic itself.
    pub own: BTreeSet<String>,
    /// The keys whose values are not built in: those of `own`, and those from the brokers' configuration.
    pub configured: BTreeSet<String>,
    /// The metadata version of the cluster that stores the copy; `None` stands for the newest.
    pub copy_version: Option<MetadataVersion>,
}

/// The settings for a copy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CopySettings {
    /// Valid together.
    pub configs: TopicConfigs,
    /// Keys of the remote topic that the copy does not get.
    pub dropped: Vec<String>,
}

impl RemoteSettings {
    pub fn get(&self, key: &str) -> Option<&str> {
        self.values.get(key).map(String::as_str)
    }

    /// The value of a key that is set on the topic itself.
    pub fn own_value(&self, key: &str) -> Option<&str> {
        self.get(key).filter(|_| self.own.contains(key))
    }

    /// The value of a key, unless it is the built-in default.
    pub fn configured_value(&self, key: &str) -> Option<&str> {
        self.get(key).filter(|_| self.configured.contains(key))
    }

    /// Restricts the settings of a copy to what this metadata version stores. A policy that needs a later one is marked
    /// as unknown, so that the copy gets an endless retention.
    pub fn for_version(mut self, version: MetadataVersion) -> Self {
        self.copy_version = Some(version);
        if configs::since(CLEANUP_POLICY, self.get(CLEANUP_POLICY)) > version {
            self.values.insert(CLEANUP_POLICY.to_owned(), "none".to_owned());
        }
        self
    }

    /// Says for each configured value how it acts differently on a copy with the values `local` in force.
    pub fn differences(
        &self,
        local: &TopicConfigs,
        replicas: usize,
        version: MetadataVersion,
    ) -> Vec<String> {
        let difference = |key: &str| {
            let value = self.get(key).filter(|_| !OF_BROKERS.contains(&key))?;
            let Some(usable) = usable(key, value) else {
                // [`CopySettings::dropped`] has the topic's own.
                return (!self.own.contains(key)).then(|| format!("{key}={value} has no equivalent"));
            };
            let in_force = &*configs::in_effect(key, configs::effective(local, key)?);
            let is_same = match key {
                MIN_INSYNC_REPLICAS => {
                    let limited =
                        |value: &str| value.parse::<usize>().ok().map(|minimum| minimum.min(replicas));
                    limited(value) == limited(in_force)
                }
                _ if key.starts_with(OF_BUCKET) || LOCAL_RETENTION.contains(&key) => {
                    !self.is_tiered() || value == in_force
                }
                _ => *configs::normalize(key, value) == *in_force || in_force == ENDLESS_MS,
            };
            let is_intake =
                || TopicSettings::from_configs(&[(key.into(), usable.clone())].into(), 1).has_intake_rules();
            let is_unused =
                key == "flush.ms" && configs::effective(local, configs::FLUSH) != Some("interval");
            if !configs::has_effect(key, value) || is_unused {
                (value != configs::find(key).ok()?.default).then(|| format!("{key}={value} has no effect"))
            } else if !is_same {
                Some(format!("{key}={value} becomes {in_force}"))
            } else {
                (version < INTAKE_SINCE && is_intake())
                    .then(|| format!("{key}={value} has no effect before metadata version {INTAKE_SINCE}"))
            }
        };
        self.configured.iter().filter_map(|key| difference(key)).collect()
    }

    pub fn is_compacted(&self) -> bool {
        self.get(CLEANUP_POLICY).is_some_and(|policy| policy.contains("compact"))
    }

    /// Whether remote consumers may get records that are not on the brokers' disks.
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

    /// Returns the settings with which a copy is created. It is tiered like its original if this cluster
    /// `can_tier`, but never with uploads turned off: its own bucket has nothing yet.
    pub fn for_new_copy(&self, defaults: &TopicConfigs, can_tier: bool) -> CopySettings {
        let mut wanted = self.wanted(defaults);
        // If the other cluster does not report a limit, the local default must not delete records that it keeps.
        for key in [RETENTION_MS, RETENTION_BYTES] {
            if self.get(key).is_none() && configs::effective(defaults, key) != Some("-1") {
                wanted.configs.insert(key.into(), "-1".into());
            }
        }
        if can_tier && self.get(REMOTE_STORAGE_ENABLE) == Some("true") {
            let mut tiered = wanted.configs.clone();
            let keys =
                self.own.iter().filter(|key| key.starts_with(OF_BUCKET) && *key != REMOTE_COPY_DISABLE);
            let keys = keys.map(String::as_str).chain([REMOTE_STORAGE_ENABLE]);
            tiered.extend(keys.filter_map(|key| Some((Arc::<str>::from(key), usable(key, self.get(key)?)?))));
            if configs::validate(&tiered).is_ok() {
                wanted.configs = tiered;
            }
        }
        wanted
    }

    /// Returns the settings that a copy follows. `defaults` are those of this node.
    pub fn wanted(&self, defaults: &TopicConfigs) -> CopySettings {
        let mut wanted = CopySettings::default();
        let limit = |value: &str| value.parse::<u64>().unwrap_or(u64::MAX);
        for (key, value) in self.values.iter().filter(|(key, _)| is_shared(key)) {
            let is_own = self.own.contains(key);
            let Some(value) = usable(key, value) else {
                wanted.dropped.extend(is_own.then(|| key.clone()));
                continue;
            };
            let version = self.copy_version.unwrap_or(MetadataVersion::LATEST);
            let value = Arc::<str>::from(configs::storable(key, &value, version));
            let default = configs::effective(defaults, key).unwrap_or_default();
            let keeps_more = KEEPING.contains(&key.as_str()) && limit(&value) > limit(default);
            let is_equal =
                EQUAL.contains(&key.as_str()) || LOCAL_RETENTION.contains(&key.as_str()) && self.is_tiered();
            if is_own || keeps_more || is_equal && *value != *default {
                wanted.configs.insert(key.as_str().into(), value);
            }
        }
        // An unknown policy must not cost records.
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

    /// Returns the keys that are set on a local topic, and that its remote copy lacks or has with another value.
    pub fn lacking(&self, own: &TopicConfigs, inherited: Option<&BTreeSet<Arc<str>>>) -> Vec<Arc<str>> {
        let differs = |key: &str, value: &str| {
            let is_copied = is_shared(key)
                && !is_only_for_copy(key, self.is_tiered(), configs::is_tiered(own))
                && inherited.is_none_or(|keys| !keys.contains(key));
            // The other cluster may have an older metadata version, and then stores the number in effect.
            is_copied && in_effect(key, value) != self.get(key).and_then(|value| in_effect(key, value))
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
        let stays = |key: &str| {
            key.starts_with(OF_BUCKET) || is_only_for_copy(key, configs::is_tiered(own), self.is_tiered())
        };
        let mut wanted = self.wanted(defaults).configs;
        wanted.retain(|key, _| !stays(key));
        let is_obsolete = |key: &&Arc<str>| {
            let is_followed = !stays(key) && self.get(key).is_some_and(|value| usable(key, value).is_some());
            is_followed && !wanted.contains_key(*key) && inherited.is_none_or(|keys| !keys.contains(*key))
        };
        let unset = own.keys().filter(is_obsolete).cloned().collect();
        (wanted.into_iter().filter(|(key, value)| own.get(key) != Some(value)).collect(), unset)
    }
}

/// Whether a key means the same in both clusters.
fn is_shared(key: &str) -> bool {
    !OF_BROKERS.contains(&key) && !key.starts_with(OF_BUCKET)
}

/// Whether a key has an effect on the copy but none on its original, so that the copy keeps its own value.
fn is_only_for_copy(key: &str, copy_is_tiered: bool, original_is_tiered: bool) -> bool {
    copy_is_tiered && !original_is_tiered && LOCAL_RETENTION.contains(&key)
}

/// Returns the value with which a copy works.
fn in_effect(key: &str, value: &str) -> Option<Arc<str>> {
    let usable = usable(key, value)?;
    Some(configs::in_effect(key, &usable).into())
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
