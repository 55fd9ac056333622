//! The topic keys of tiered storage.

use super::queues::{delay_max_ms, is_compacted};
use super::{
    CLEANUP_POLICY, DELIVERY_DELAY_MAX_MS, LOCAL_RETENTION_BYTES, LOCAL_RETENTION_MS, REMOTE_COPY_DISABLE,
    REMOTE_STORAGE_ENABLE, invalid,
};
use crate::image::TopicConfigs;
use crate::rejection::Rejection;

/// The settings of a tiered topic. A limit of `None` leaves local records to the topic's total retention.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TierSettings {
    pub local_retention_ms: Option<i64>,
    pub local_retention_bytes: Option<u64>,
    /// Whether uploads are turned off.
    pub copy_disabled: bool,
}

/// Whether these settings enable tiered storage.
pub fn is_tiered(configs: &TopicConfigs) -> bool {
    is_set(configs, REMOTE_STORAGE_ENABLE)
}

pub(crate) fn is_set(configs: &TopicConfigs, key: &str) -> bool {
    configs.get(key).is_some_and(|value| &**value == "true")
}

pub(super) fn settings(configs: &TopicConfigs) -> Option<TierSettings> {
    let limit = |key: &str| configs.get(key)?.parse::<i64>().ok().filter(|limit| *limit >= 0);
    is_tiered(configs).then(|| TierSettings {
        local_retention_ms: limit(LOCAL_RETENTION_MS),
        local_retention_bytes: limit(LOCAL_RETENTION_BYTES).map(i64::unsigned_abs),
        copy_disabled: is_set(configs, REMOTE_COPY_DISABLE),
    })
}

/// Refuses features that need all records of a partition on the disk.
pub(super) fn check(configs: &TopicConfigs) -> Result<(), Rejection> {
    let other = match is_tiered(configs) {
        true if is_compacted(configs) => format!("{CLEANUP_POLICY}=compact"),
        true if delay_max_ms(configs) > 0 => DELIVERY_DELAY_MAX_MS.to_owned(),
        _ => return Ok(()),
    };
    let reason = format!("cannot be combined with {other}, which needs all records on the nodes' disks");
    Err(invalid(REMOTE_STORAGE_ENABLE, reason))
}
