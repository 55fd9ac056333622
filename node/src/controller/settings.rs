//! Settings that can be changed while the nodes run, by the SDK or with Kafka's IncrementalAlterConfigs.
//!
//! ```text
//!                                             ┌─▶ follow ─────▶ limits of copies, log level
//!   alter ─▶ AlterNodeConfigs ─▶ every image ─┼─▶ partitions ─▶ defaults of topics (KIP-226)
//!                                             └─▶ controller ─▶ balancing; when an absent node is replaced
//! ```
//!
//! A value for one node counts first, then one for all nodes, then the node's own configuration. A node that starts
//! reads them from its copy of the metadata. Defaults of topics exist only for all nodes, because leadership moves.

use crate::config::{self, NodeConfig, Notation, TranslatedKey};
use crate::context::Context;
use crate::env::metadata::PROPOSE_DEADLINE;
use crate::error::ServeError;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use strandline_metadata::balancing::{BALANCE_ENABLE, BALANCE_PAUSED};
use strandline_metadata::configs::{self, CLUSTER_DEFAULTS_SINCE};
use strandline_metadata::version::NODE_CONFIGS_SINCE;
use strandline_metadata::{Command, Image, NodeConfigs, Rejection};
use strandline_record::BrokerId;

const COPY_RATE: &str = "replica.copy.bytes.per.second";
const REPLACE_AFTER: &str = "replica.replace.after.ms";
const LOG_LEVEL: &str = "log.level";
/// While this is `true`, a node keeps its replicas however long it is down.
const SUSPENDED: &str = "replica.replace.suspended";
/// Kafka's limits for copies that a node sends and receives, which `kafka-reassign-partitions --throttle` sets for the
/// time of a move. They replace `replica.copy.bytes.per.second` in that direction.
const SENDING_RATE: &str = "leader.replication.throttled.rate";
const RECEIVING_RATE: &str = "follower.replication.throttled.rate";

/// Keys of [`NodeConfig`] that can be changed for one node or for all.
const OF_NODES: [&str; 3] = [COPY_RATE, REPLACE_AFTER, LOG_LEVEL];
/// Defaults for the creation of topics that no topic key stands for.
const OF_NEW_TOPICS: [&str; 3] =
    ["num.partitions", "default.replication.factor", "auto.create.topics.enable"];
/// Keys for the time of some work. They exist only in the metadata, where the operator sees them, and in no file.
pub const TEMPORARY: [&str; 4] = [SUSPENDED, BALANCE_PAUSED, SENDING_RATE, RECEIVING_RATE];

const LEVELS: [&str; 5] = ["error", "warn", "info", "debug", "trace"];

/// Where the value in force comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SettingSource {
    /// Changed for this node.
    Node,
    /// Changed for all nodes.
    Cluster,
}

/// The changes that apply to one node.
#[derive(Clone, Copy, Debug)]
pub struct Settings<'a> {
    node: BrokerId,
    all: &'a NodeConfigs,
}

impl<'a> Settings<'a> {
    pub fn of(image: &'a Image, node: BrokerId) -> Self {
        Settings { node, all: &image.node_configs }
    }

    /// The value of a key that was changed, and for whom. `None`: the node's own configuration counts.
    pub fn changed(self, key: &str) -> Option<(SettingSource, &'a Arc<str>)> {
        let of = |node, source| Some((source, self.all.get(&node)?.get(key)?));
        of(Some(self.node), SettingSource::Node).or_else(|| of(None, SettingSource::Cluster))
    }

    /// Returns a configuration with the changes.
    pub fn over(self, own: &NodeConfig) -> NodeConfig {
        let mut current = own.clone();
        for (name, value) in self.valid() {
            if is_dynamic(name) {
                set(&mut current, name, &value).expect("the value was checked");
            }
        }
        current
    }

    /// Returns the configuration from which a topic gets its stored values. The cluster's `min.insync.replicas` is not
    /// stored with topics, so that they return to the node's value when it is unset.
    pub fn for_new_topics(self, own: &NodeConfig) -> NodeConfig {
        NodeConfig { min_insync_replicas: own.min_insync_replicas, ..self.over(own) }
    }

    /// Whether the node keeps its replicas however long it is down.
    pub fn is_replacement_suspended(self) -> bool {
        self.changed(SUSPENDED).is_some()
    }

    /// The changes that this release understands. A node of another one may have accepted more.
    fn valid(self) -> BTreeMap<&'static str, Arc<str>> {
        let changed = changeable().filter_map(|name| Some((name, self.changed(name)?.1.clone())));
        changed.filter(|(name, value)| check(name, value).is_ok()).collect()
    }

    /// Bytes per second that the node may send and receive for new replicas.
    fn copy_rates(self, own: &NodeConfig) -> [u64; 2] {
        let usual = self.over(own).replica_copy_bytes_per_second;
        let changed = |key| self.changed(key).and_then(|(_, rate)| rate.parse().ok());
        [SENDING_RATE, RECEIVING_RATE].map(|key| changed(key).unwrap_or(usual))
    }
}

/// Returns all keys that can be changed.
pub fn changeable() -> impl Iterator<Item = &'static str> {
    dynamic().chain(TEMPORARY)
}

/// Returns the keys of [`NodeConfig`] that can be changed.
fn dynamic() -> impl Iterator<Item = &'static str> {
    OF_NODES.into_iter().chain([BALANCE_ENABLE]).chain(topic_defaults())
}

fn topic_defaults() -> impl Iterator<Item = &'static str> {
    let rows = configs::TOPIC_CONFIGS.iter().filter(|row| row.node_default.is_some());
    rows.map(|row| row.broker_key).chain(OF_NEW_TOPICS)
}

/// Whether a key of [`NodeConfig`] can be changed.
pub fn is_dynamic(name: &str) -> bool {
    dynamic().any(|key| key == name)
}

fn is_topic_default(name: &str) -> bool {
    topic_defaults().any(|key| key == name)
}

/// Returns how long each broker may be down before its replicas are replaced. A value for one node is about that
/// node's absence, whichever node is the controller; `own` is the controller's configuration.
pub fn replace_after_ms(own: &NodeConfig, image: &Image) -> BTreeMap<BrokerId, u64> {
    let of = |settings: Settings<'_>| match settings.is_replacement_suspended() {
        true => u64::MAX,
        false => settings.over(own).replica_replace_after.as_millis() as u64,
    };
    image.brokers.keys().map(|id| (*id, of(Settings::of(image, *id)))).collect()
}

/// Sets a key, and returns its value without a suffix.
fn set(config: &mut NodeConfig, name: &str, value: &str) -> Result<String, String> {
    let key = config::key(name).expect("dynamic keys exist");
    key.set(config, value).map_err(|why| format!("{why}; allowed: {}", key.allowed()))?;
    Ok(key.get(config))
}

/// Returns the value to store for a node, or for all nodes. The error is the reason to refuse it.
fn stored(node: Option<BrokerId>, name: &str, value: &str) -> Result<String, String> {
    check(name, value)?;
    if matches!(name, BALANCE_ENABLE | BALANCE_PAUSED) {
        if node.is_some() {
            let why =
                "balancing concerns all nodes; leave out --node, or cordon the node to keep replicas off it";
            return Err(why.to_owned());
        }
        return Ok(value.trim().to_owned());
    }
    if !is_topic_default(name) {
        // A node of an earlier release ignores a value that it cannot read.
        let plain = config::plain_number(name, value).filter(|_| config::units::is_new_notation(value));
        return Ok(plain.unwrap_or_else(|| value.to_owned()));
    }
    if node.is_some() {
        let why = "a default of topics is the same on all nodes; leave out --node, or use --entity-default with kafka-configs";
        return Err(why.to_owned());
    }
    // Partitions and Kafka's tools read plain numbers.
    set(&mut NodeConfig::default(), name, value)
}

/// Checks whether a key can be changed, and to this value. The error is the reason.
fn check(name: &str, value: &str) -> Result<(), String> {
    match name {
        SUSPENDED | BALANCE_PAUSED if value == "true" => Ok(()),
        BALANCE_PAUSED => Err("the only value is true; remove the key to resume balancing".to_owned()),
        BALANCE_ENABLE if value.trim().is_empty() => Err("allowed: true or false".to_owned()),
        SUSPENDED => Err("the only value is true; remove the key to resume the replacement".to_owned()),
        SENDING_RATE | RECEIVING_RATE => {
            value.parse::<u64>().map(drop).map_err(|_| "bytes per second are a whole number".to_owned())
        }
        LOG_LEVEL if !is_log_level(value) => Err(format!(
            "`{value}` is not a log level; use one of {}, then perhaps others for modules: info,strandline_raft=debug",
            LEVELS.join(", ")
        )),
        _ if is_dynamic(name) => set(&mut NodeConfig::default(), name, value).map(drop),
        _ => {
            let why = match config::translate(name, value) {
                Some(Ok(TranslatedKey { key, value: Some(value), .. })) if is_dynamic(key.name) => {
                    return Err(format!(
                        "this name is only for a node's configuration; set {}={value}",
                        key.name
                    ));
                }
                Some(_) => {
                    "it cannot be changed while nodes run; change each node's configuration, and restart it"
                        .to_owned()
                }
                None => config::advice(name, value, Notation::Setting)
                    .unwrap_or("there is no such key".to_owned()),
            };
            Err(format!("{why}. These can be changed: {}", dynamic().collect::<Vec<_>>().join(", ")))
        }
    }
}

/// Whether a text is a level, followed by levels of modules. The log's filter would take any other word for the name
/// of a module, so one typing error would silence all nodes.
fn is_log_level(text: &str) -> bool {
    let is_name = |name: &str| {
        !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | ':'))
    };
    let is_for_module = |part: &str| {
        part.split_once('=')
            .is_some_and(|(module, level)| is_name(module) && (level == "off" || LEVELS.contains(&level)))
    };
    let mut parts = text.split(',');
    parts.next().is_some_and(|level| LEVELS.contains(&level)) && parts.all(is_for_module)
}

/// A request to change the settings of one node, or of all nodes.
#[derive(Debug)]
pub struct SettingsChange {
    /// `None` stands for all nodes.
    pub node: Option<BrokerId>,
    pub set: BTreeMap<String, String>,
    /// Keys whose change ends. Those that were not changed are ignored: Kafka's tools remove all that they know.
    pub unset: Vec<String>,
    pub validate_only: bool,
}

/// Changes settings. `audit` gets the command unless it was refused, so also if its outcome is unknown.
///
/// # Errors
/// A key cannot be changed while nodes run, or not to this value; then nothing is changed.
pub async fn alter(
    context: &Context,
    change: SettingsChange,
    audit: impl FnOnce(&Command),
) -> Result<(), ServeError> {
    let validate_only = change.validate_only;
    let Some(command) = command_for(context, change).await?.filter(|_| !validate_only) else { return Ok(()) };
    let done = context.metadata.propose(command.clone(), PROPOSE_DEADLINE).await;
    if !matches!(done, Err(ServeError::Rejected(_))) {
        audit(&command);
    }
    done?;
    // So that this node shows the change to the same client. The change is made even if this fails.
    if let Err(error) = context.metadata.linearize().await {
        tracing::debug!(%error, "this node may not show a changed setting yet");
    }
    Ok(())
}

/// Returns the image, and a copy with the change.
pub async fn preview(context: &Context, change: SettingsChange) -> Result<(Arc<Image>, Image), ServeError> {
    let command = command_for(context, change).await?;
    let image = context.image();
    let after = match command {
        Some(command) => super::operations::try_out(&image, &command)?,
        None => Image::clone(&image),
    };
    Ok((image, after))
}

/// Checks a change. Returns `None` if there is nothing to do.
async fn command_for(context: &Context, change: SettingsChange) -> Result<Option<Command>, ServeError> {
    let SettingsChange { node, mut set, unset, .. } = change;
    for (key, value) in &mut set {
        let checked = if unset.contains(key) {
            Err("the key is both set and unset".to_owned())
        } else {
            stored(node, key, value)
        };
        *value = checked
            .map_err(|reason| ServeError::Rejected(Rejection::InvalidConfig { key: key.clone(), reason }))?;
    }
    // In an older image, a key that was just set through another node would have nothing to remove.
    context.metadata.linearize().await?;
    let image = context.image();
    let is_changed = |key: &Arc<str>| image.node_configs.get(&node).is_some_and(|all| all.contains_key(key));
    let unset: BTreeSet<Arc<str>> = unset.into_iter().map(Arc::<str>::from).filter(is_changed).collect();
    if set.is_empty() && unset.is_empty() {
        return Ok(None);
    }
    if let Some(id) = node.filter(|id| image.broker(*id).is_none()) {
        return Err(ServeError::Rejected(Rejection::UnknownBroker(id)));
    }
    let (what, needed) = if set.keys().any(|key| is_topic_default(key)) {
        ("the defaults of topics", CLUSTER_DEFAULTS_SINCE)
    } else {
        ("settings of running nodes", NODE_CONFIGS_SINCE)
    };
    if image.metadata_version < needed {
        return Err(ServeError::InvalidRequest(format!(
            "changing {what} needs metadata version {needed}, and the cluster uses version {}; when all nodes run \
             this release, run `strandline cluster upgrade`",
            image.metadata_version
        )));
    }
    let set = set.into_iter().map(|(key, value)| (Arc::from(key), Arc::from(value))).collect();
    Ok(Some(Command::AlterNodeConfigs { node, set, unset }))
}

/// Applies the changes to this node until it stops.
pub async fn follow(context: Arc<Context>) {
    let mut images = context.raft.images();
    let mut image = context.image();
    let mut applied = BTreeMap::new();
    loop {
        let settings = Settings::of(&image, context.id);
        let changed = settings.valid();
        if changed != applied {
            let [sending, receiving] = settings.copy_rates(&context.config);
            context.copying.sending.limit(sending);
            context.copying.receiving.limit(receiving);
            let level = changed.get(LOG_LEVEL);
            if level != applied.get(LOG_LEVEL) {
                context.env.change_log_level(level.map(|level| &**level));
            }
            tracing::info!(settings = ?changed, "these settings override the node's configuration");
            applied = changed;
        }
        image = loop {
            let (next, delta) = tokio::select! {
                biased;
                () = context.stopping.cancelled() => return,
                changed = images.changed() => changed,
            };
            if delta.full || delta.node_configs {
                break next;
            }
        };
    }
}

/// Refuses more settings than a topic can have by the first unknown key, before each is converted and proposed.
pub(super) fn check_many_keys(set: &BTreeMap<String, String>) -> Result<(), Rejection> {
    const MANY: usize = 200;
    if set.len() > MANY { set.keys().try_for_each(|key| configs::find(key).map(drop)) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline_metadata::{Broker, BrokerEndpoints};
    use strandline_record::BrokerEpoch;

    /// Three brokers with these changes.
    fn image(changes: &[(Option<u64>, &str, &str)]) -> Image {
        let mut image = Image::default();
        for id in (1..=3).map(BrokerId) {
            let broker = Broker {
                id,
                directory: uuid::Uuid::nil(),
                endpoints: BrokerEndpoints::default(),
                rack: None,
                epoch: BrokerEpoch(1),
                fenced: false,
                draining: false,
            };
            image.brokers.insert_mut(id, Arc::new(broker));
        }
        for (node, key, value) in changes {
            let node = image.node_configs.entry(node.map(BrokerId)).or_default();
            node.insert((*key).into(), (*value).into());
        }
        image
    }

    #[test]
    fn a_change_for_this_node_counts_before_one_for_all_and_before_the_nodes_own_value() {
        let own = NodeConfig { replica_copy_bytes_per_second: 7, ..NodeConfig::new(BrokerId(2), "/data") };
        let rates = |changes: &[(Option<u64>, &str, &str)]| {
            Settings::of(&image(changes), own.node_id).copy_rates(&own)
        };
        assert_eq!(rates(&[]), [7; 2]);
        assert_eq!(rates(&[(None, COPY_RATE, "1MiB"), (Some(3), COPY_RATE, "5")]), [1 << 20; 2]);
        let both = [(None, COPY_RATE, "1MiB"), (Some(2), COPY_RATE, "5"), (Some(2), SENDING_RATE, "9")];
        assert_eq!(rates(&both), [9, 5]);
        let of_a_later_release = image(&[(None, COPY_RATE, "fast"), (None, "later.key", "1")]);
        assert_eq!(Settings::of(&of_a_later_release, own.node_id).over(&own), own);
    }

    #[test]
    fn the_time_of_a_replacement_is_that_of_the_absent_node() {
        let own = NodeConfig::new(BrokerId(1), "/data");
        let times = |changes: &[(Option<u64>, &str, &str)]| -> Vec<u64> {
            replace_after_ms(&own, &image(changes)).into_values().collect()
        };
        assert_eq!(times(&[]), [900_000; 3]);
        assert_eq!(times(&[(Some(1), REPLACE_AFTER, "2s")]), [2000, 900_000, 900_000]);
        assert_eq!(
            times(&[(None, REPLACE_AFTER, "1min"), (Some(3), SUSPENDED, "true")]),
            [60_000, 60_000, u64::MAX]
        );
        assert_eq!(times(&[(Some(2), REPLACE_AFTER, "1min"), (None, SUSPENDED, "true")]), [u64::MAX; 3]);
    }

    #[test]
    fn only_known_values_of_changeable_keys_are_accepted() {
        for (key, value) in [
            (COPY_RATE, "64MiB"),
            (SENDING_RATE, "1000"),
            (REPLACE_AFTER, "4h"),
            (SUSPENDED, "true"),
            (LOG_LEVEL, "debug"),
            (LOG_LEVEL, "warn,strandline_node::controller=trace,h2=off"),
        ] {
            check(key, value).unwrap();
        }
        for (key, value, says) in [
            ("node.id", "3", "cannot be changed while nodes run"),
            ("no.such.key", "3", "no such key. These can be changed: replica.copy"),
            ("log.retention.hours", "2", "set log.retention.ms=2h"),
            ("retention.ms", "5000", "`log.retention.ms=5000`"),
            ("log.retention.ms", "18446744073709551615", "too large"),
            (COPY_RATE, "fast", "allowed: "),
            (REPLACE_AFTER, "5", "too small"),
            (RECEIVING_RATE, "-1", "whole number"),
            (SUSPENDED, "false", "remove the key"),
            (BALANCE_PAUSED, "false", "remove the key"),
            (BALANCE_ENABLE, "yes", "true or false"),
            (BALANCE_ENABLE, "", "true or false"),
            (LOG_LEVEL, "inof", "not a log level"),
            (LOG_LEVEL, "", "not a log level"),
            (LOG_LEVEL, "off", "not a log level"),
            (LOG_LEVEL, "strandline_raft=debug", "not a log level"),
            (LOG_LEVEL, "info,audit[{allowed}]=off", "not a log level"),
        ] {
            let error = check(key, value).unwrap_err();
            assert!(error.contains(says), "{error}");
        }
    }
}
