//! The rules for the topic keys of work queues.

use super::{CLEANUP_POLICY, DEAD_LETTERS_ENABLE, DELIVERY_DELAY_MAX_MS, effective, invalid};
use crate::image::TopicConfigs;
use crate::rejection::Rejection;
use crate::share::SHARE_GROUPS_SINCE;
use crate::version::MetadataVersion;

/// Refuses a compacted topic with delays.
pub(super) fn check_delays(configs: &TopicConfigs) -> Result<(), Rejection> {
    if delay_max_ms(configs) > 0 && is_compacted(configs) {
        return Err(not_with_compaction(DELIVERY_DELAY_MAX_MS, "records before they are due"));
    }
    Ok(())
}

/// Refuses changes after which a stored record would have another due time, or be deleted before it.
pub(crate) fn check_delay_change(now: &TopicConfigs, next: &TopicConfigs) -> Result<(), Rejection> {
    let reason = match (delay_max_ms(now), delay_max_ms(next)) {
        (0, 1..) => "delays can only be turned on when a topic is created; create a new topic".to_owned(),
        (now, next) if next < now => {
            format!("cannot be lowered from {now} to {next}, because stored records may wait that long")
        }
        _ => return Ok(()),
    };
    Err(invalid(DELIVERY_DELAY_MAX_MS, reason))
}

/// Refuses a change that combines dead letters with compaction; `now` is empty for a new topic. Copies of
/// other clusters' topics, and topics from before this rule, may have both. They take no letters.
pub fn check_dead_letters(
    version: MetadataVersion,
    now: &TopicConfigs,
    next: &TopicConfigs,
) -> Result<(), Rejection> {
    let has_both = |configs| effective(configs, DEAD_LETTERS_ENABLE) == Some("true") && is_compacted(configs);
    if version >= SHARE_GROUPS_SINCE && has_both(next) && !has_both(now) {
        return Err(not_with_compaction(DEAD_LETTERS_ENABLE, "dead letters"));
    }
    Ok(())
}

pub(super) fn delay_max_ms(configs: &TopicConfigs) -> i64 {
    configs.get(DELIVERY_DELAY_MAX_MS).and_then(|value| value.parse().ok()).unwrap_or(0)
}

pub(super) fn is_compacted(configs: &TopicConfigs) -> bool {
    configs.get(CLEANUP_POLICY).is_some_and(|policy| policy.contains("compact"))
}

fn not_with_compaction(key: &str, lost: &str) -> Rejection {
    invalid(key, format!("cannot be combined with {CLEANUP_POLICY}=compact, which would remove {lost}"))
}
