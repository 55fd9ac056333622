//! The rules for the topic keys of work queues.

use super::{CLEANUP_POLICY, DEAD_LETTERS_ENABLE, DELIVERY_DELAY_MAX_MS, effective, invalid};
use crate::image::{Image, Topic, TopicConfigs};
use crate::rejection::Rejection;
use crate::share::DEAD_LETTER_TOPIC;

/// Refuses a compacted topic with delays.
pub(super) fn check_delays(configs: &TopicConfigs) -> Result<(), Rejection> {
    if delay_max_ms(configs) > 0 && is_compacted(configs) {
        let reason = format!(
            "cannot be combined with {CLEANUP_POLICY}=compact, which would remove records before they are due"
        );
        return Err(invalid(DELIVERY_DELAY_MAX_MS, reason));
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

/// Refuses to turn on compaction in a topic that a group uses for dead letters. Any other topic may have both
/// keys, as in earlier releases, and then takes no letters.
pub fn check_dead_letters(image: &Image, topic: &Topic, next: &TopicConfigs) -> Result<(), Rejection> {
    let now = &topic.configs;
    if !is_compacted(next) || is_compacted(now) || effective(now, DEAD_LETTERS_ENABLE) != Some("true") {
        return Ok(());
    }
    let user = image.group_configs.iter().find(|(_, own)| own.get(DEAD_LETTER_TOPIC) == Some(&topic.name));
    let Some((group, _)) = user else { return Ok(()) };
    let reason = format!("compaction would remove dead letters; change {DEAD_LETTER_TOPIC} of group {group}");
    Err(invalid(CLEANUP_POLICY, reason))
}

pub(super) fn delay_max_ms(configs: &TopicConfigs) -> i64 {
    configs.get(DELIVERY_DELAY_MAX_MS).and_then(|value| value.parse().ok()).unwrap_or(0)
}

pub(super) fn is_compacted(configs: &TopicConfigs) -> bool {
    configs.get(CLEANUP_POLICY).is_some_and(|policy| policy.contains("compact"))
}
