//! The metadata versions that the contents of an image need, according to upgrading.md.

use strandline_metadata::{Image, MetadataVersion, configs};

/// Returns the content that needs the latest version, with that version. Looks only at clusters that are not upgraded.
pub(super) fn newest(image: &Image) -> Option<(u32, &'static str)> {
    if image.metadata_version == MetadataVersion::LATEST {
        return None;
    }
    let keys = || image.topics.values().flat_map(|topic| topic.configs.keys());
    let is_topic_default = |key: &str| {
        configs::with_node_default(key).is_some()
            || ["num.partitions", "default.replication.factor", "auto.create.topics.enable"].contains(&key)
    };
    let mut settings = image.node_configs.values().flat_map(|values| values.keys());
    let features = [
        (15, "roles", !image.roles.is_empty() || image.acls.iter().any(|acl| acl.role().is_some())),
        (15, "sessions", image.sessions.count() > 0),
        (13, "slow nodes", !image.slow.is_empty()),
        (11, "tiered topics", !image.tiers.logs.is_empty()),
        (10, "share groups", !image.share_groups.is_empty()),
        (10, "settings of groups", !image.group_configs.is_empty()),
        (9, "named listeners", !image.listeners.is_empty()),
        (9, "defaults of topics for the whole cluster", settings.any(|key| is_topic_default(key))),
        (7, "links", !image.links.is_empty()),
        (6, "transactional ids", !image.transactions.is_empty()),
        (5, "a topic key that checks schema ids", keys().any(|key| key.starts_with("confluent."))),
        (4, "settings of nodes", !image.node_configs.is_empty()),
        (4, "inherited settings of topics", !image.inherited_configs.is_empty()),
        (4, "awaited replicas", !image.awaited_replicas.is_empty()),
        (4, "lost replicas that still count", !image.given_up.is_empty()),
        (3, "users or access rules", !image.users.is_empty() || !image.acls.is_empty()),
        (3, "cordoned nodes or nodes on standby", !image.cordoned.is_empty() || !image.standby.is_empty()),
        (3, "intended numbers of replicas", !image.replication.is_empty()),
        (3, "new replicas", !image.new_replicas.is_empty()),
        (3, "the processes of nodes", !image.processes.is_empty()),
    ];
    features.into_iter().find(|(_, _, is_held)| *is_held).map(|(since, what, _)| (since, what))
}
