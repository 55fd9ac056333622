//! The keys of groups of the consumer protocol (KIP-848), which are stored with those of share groups.

use super::settings::{GROUP_CONFIGS, GroupConfigs, GroupKey, between, key};
use crate::configs::{ConfigKind, invalid};
use crate::image::Image;
use crate::rejection::Rejection;
use crate::version::CONSUMER_CONFIGS_SINCE;
use std::sync::Arc;

/// The beginning of each key of [`CONSUMER_CONFIGS`].
pub const CONSUMER_PREFIX: &str = "consumer.";
const HEARTBEAT: &str = "consumer.heartbeat.interval.ms";
const SESSION: &str = "consumer.session.timeout.ms";

/// The keys, in alphabetical order.
pub const CONSUMER_CONFIGS: &[GroupKey] = &[
    key(
        "consumer.assignment.interval.ms",
        ConfigKind::Number { min: -1, max: i32::MAX as i64 },
        "1000",
        |_, _| {},
    )
    .doc("Stored without effect: each change of the group is assigned at once."),
    key(HEARTBEAT, between(100, 3_600_000), "5000", |_, _| {}).doc(
        "Milliseconds between a member's heartbeats, with group.protocol=consumer. Must be less than \
        consumer.session.timeout.ms. The default is the nodes' group.consumer.heartbeat.interval.ms.",
    ),
    key(SESSION, between(1000, 3_600_000), "45000", |_, _| {}).doc(
        "Milliseconds without a heartbeat after which a member is removed, with group.protocol=consumer. The \
        default is the nodes' group.consumer.session.timeout.ms.",
    ),
];

/// The times of a group's members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConsumerTimeouts {
    pub session_ms: u32,
    pub heartbeat_ms: u32,
}

impl ConsumerTimeouts {
    /// Returns the times in force for a group, given these defaults. The defaults may have changed since the group's
    /// values were checked, and a member must still be able to keep its session.
    pub fn of_group(self, image: &Image, group: &str) -> Self {
        let Some(own) = image.group_configs.get(group).map(|configs| self.with(configs)) else { return self };
        if own.heartbeat_ms < own.session_ms { own } else { Self { heartbeat_ms: own.session_ms / 2, ..own } }
    }

    /// Checks a group's values together with these defaults. `apply` must not use it, because nodes may have
    /// different defaults.
    pub fn check(self, configs: &GroupConfigs) -> Result<(), Rejection> {
        let Self { session_ms, heartbeat_ms } = self.with(configs);
        if heartbeat_ms < session_ms {
            return Ok(());
        }
        Err(invalid(HEARTBEAT, format!("{heartbeat_ms} must be less than {SESSION} ({session_ms})")))
    }

    /// The keys with their values.
    pub fn values(self) -> [(&'static str, u32); 2] {
        [(HEARTBEAT, self.heartbeat_ms), (SESSION, self.session_ms)]
    }

    fn with(self, configs: &GroupConfigs) -> Self {
        let own = |name: &str| configs.get(name).and_then(|value| value.parse::<u32>().ok());
        Self {
            session_ms: own(SESSION).unwrap_or(self.session_ms),
            heartbeat_ms: own(HEARTBEAT).unwrap_or(self.heartbeat_ms),
        }
    }
}

impl Image {
    /// The keys that groups can have in this metadata version.
    pub fn group_keys(&self) -> impl Iterator<Item = &'static str> {
        let newer = if self.metadata_version >= CONSUMER_CONFIGS_SINCE { CONSUMER_CONFIGS } else { &[] };
        newer.iter().chain(GROUP_CONFIGS).map(|row| row.name)
    }

    /// Rejects a change of keys that nodes of earlier releases do not know, while the cluster may have such nodes.
    pub fn check_group_keys<'a>(
        &self,
        mut keys: impl Iterator<Item = &'a Arc<str>>,
    ) -> Result<(), Rejection> {
        match keys
            .find(|name| self.metadata_version < CONSUMER_CONFIGS_SINCE && name.starts_with(CONSUMER_PREFIX))
        {
            None => Ok(()),
            Some(name) => Err(invalid(
                name,
                format!(
                    "the setting needs metadata version {CONSUMER_CONFIGS_SINCE}; run `strandline cluster upgrade` \
                     when all nodes run this release"
                ),
            )),
        }
    }
}
