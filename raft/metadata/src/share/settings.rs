//! The table of group keys. A row has everything about its key, as in the table of topic keys.

use crate::configs::ConfigKind::{self, Boolean, Choice, Number, Text};
use crate::configs::{invalid, unknown_key};
use crate::machine::check_topic_name;
use crate::rejection::Rejection;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};

/// Configured keys and values of a group; missing keys have their default.
pub type GroupConfigs = BTreeMap<Arc<str>, Arc<str>>;

// Keys that other code refers to.
pub const AUTO_OFFSET_RESET: &str = "share.auto.offset.reset";
pub const DEAD_LETTER_COPY: &str = "errors.deadletterqueue.copy.record.enable";
pub const DEAD_LETTER_TOPIC: &str = "errors.deadletterqueue.topic.name";
pub const HEARTBEAT_INTERVAL_MS: &str = "share.heartbeat.interval.ms";
pub const ISOLATION_LEVEL: &str = "share.isolation.level";
pub const ORDERING: &str = "share.ordering";
pub const RETRY_BACKOFF_MAX_MS: &str = "share.retry.backoff.max.ms";
pub const RETRY_BACKOFF_MS: &str = "share.retry.backoff.ms";
pub const SESSION_TIMEOUT_MS: &str = "share.session.timeout.ms";

/// The beginning of every dead-letter topic's name.
pub const DEAD_LETTER_PREFIX: &str = "dlq.";
/// Shortest lock, in milliseconds.
pub const MIN_LOCK_MS: u64 = 1000;
/// Longest lock, in milliseconds.
pub const MAX_LOCK_MS: u64 = 12 * HOUR_MS;
/// Longest wait before a further delivery, in milliseconds.
pub const MAX_BACKOFF_MS: u64 = 7 * 24 * HOUR_MS;
const HOUR_MS: u64 = 3_600_000;
/// Longest value of any key, in bytes.
const MAX_VALUE_BYTES: usize = 256;

/// The effective settings of a share group. [`GROUP_CONFIGS`] describes them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShareSettings {
    pub start: ShareStart,
    pub read_committed: bool,
    pub lock_ms: u64,
    pub delivery_limit: u16,
    pub max_locks: usize,
    pub allows_renewal: bool,
    pub session_timeout_ms: u32,
    pub heartbeat_interval_ms: u32,
    pub dead_letter_topic: Option<Arc<str>>,
    pub dead_letter_copy: bool,
    pub backoff_ms: u64,
    pub backoff_max_ms: u64,
    pub ordered_by_key: bool,
}

/// The place at which a group begins in a partition without progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShareStart {
    Latest,
    Earliest,
    /// At the first record that is at most this many milliseconds old.
    ByDuration(i64),
}

/// Definition of one group key.
#[derive(Clone, Copy, Debug)]
pub struct GroupKey {
    pub name: &'static str,
    pub kind: ConfigKind,
    pub default: &'static str,
    pub documentation: &'static str,
    /// Whether Apache Kafka has the key too.
    pub is_kafka: bool,
    /// Writes a valid value into the settings.
    fill: fn(&mut ShareSettings, &str),
}

/// Every key of share groups, in alphabetical order.
pub const GROUP_CONFIGS: &[GroupKey] = &[
    key(DEAD_LETTER_COPY, Boolean, "false", |s, v| s.dead_letter_copy = v == "true")
        .doc("Whether a dead letter has the key, the value and the headers of its record."),
    key(DEAD_LETTER_TOPIC, Text, "", |s, v| s.dead_letter_topic = (!v.is_empty()).then(|| v.into())).doc(
        "The topic that gets a letter for each record that is rejected or has had its last delivery. Its \
        name must begin with dlq., and it needs errors.deadletterqueue.group.enable=true. Empty: such \
        records are only counted.",
    ),
    key("share.assignment.interval.ms", Number { min: -1, max: i32::MAX as i64 }, "1000", |_, _| {})
        .doc("Stored without effect: every member gets all partitions of its topics."),
    key(AUTO_OFFSET_RESET, Text, "latest", |s, v| s.start = start(v).expect("agreed values are valid")).doc(
        "Where the group begins in a partition without progress: latest, earliest, or by_duration: and an \
        age in the form of ISO 8601, such as by_duration:PT12H.",
    ),
    key("share.delivery.count.limit", between(2, 1000), "5", |s, v| s.delivery_limit = number(v) as u16)
        .doc("Deliveries after which a record that was not accepted is dead."),
    key(HEARTBEAT_INTERVAL_MS, between(100, HOUR_MS), "5000", |s, v| {
        s.heartbeat_interval_ms = number(v) as u32;
    })
    .doc("Milliseconds between a member's heartbeats. Must be less than share.session.timeout.ms."),
    key(ISOLATION_LEVEL, Choice(&["read_uncommitted", "read_committed"]), "read_uncommitted", |s, v| {
        s.read_committed = v == "read_committed";
    })
    .doc("With read_committed, the records of a transaction are delivered only after its commit."),
    key(ORDERING, Choice(&["none", "key"]), "none", |s, v| s.ordered_by_key = v == "key")
        .doc("With key, a record waits until the earlier ones with its key in its partition are finished.")
        .not_in_kafka(),
    key("share.partition.max.record.locks", between(100, 10_000), "2000", |s, v| {
        s.max_locks = number(v) as usize;
    })
    .doc("Most records of one partition that the group's workers hold at once."),
    key("share.record.lock.duration.ms", between(MIN_LOCK_MS, MAX_LOCK_MS), "30000", |s, v| {
        s.lock_ms = number(v);
    })
    .doc("Milliseconds for which a worker holds a record, unless it renews the lock."),
    key("share.renew.acknowledge.enable", Boolean, "true", |s, v| s.allows_renewal = v == "true")
        .doc("Whether workers may renew their locks."),
    key(RETRY_BACKOFF_MAX_MS, between(0, MAX_BACKOFF_MS), "900000", |s, v| s.backoff_max_ms = number(v))
        .doc("Milliseconds at which share.retry.backoff.ms stops doubling.")
        .not_in_kafka(),
    key(RETRY_BACKOFF_MS, between(0, MAX_BACKOFF_MS), "0", |s, v| s.backoff_ms = number(v))
        .doc(
            "Milliseconds for which a record waits after a release or an expired lock. The time doubles \
            with each delivery, and varies a little.",
        )
        .not_in_kafka(),
    key(SESSION_TIMEOUT_MS, between(1000, HOUR_MS), "45000", |s, v| s.session_timeout_ms = number(v) as u32)
        .doc("Milliseconds without a heartbeat after which a member is removed."),
];

impl ShareSettings {
    /// Reads valid configurations.
    ///
    /// # Panics
    /// If a key or a value is invalid, which `apply` and snapshots prevent.
    pub fn from_configs(configs: &GroupConfigs) -> Self {
        let mut settings = Self::default();
        for (name, value) in configs {
            (find_group_key(name).expect("agreed keys are valid").fill)(&mut settings, value);
        }
        settings
    }
}

impl Default for ShareSettings {
    fn default() -> Self {
        static DEFAULTS: LazyLock<ShareSettings> = LazyLock::new(|| {
            let mut settings = ShareSettings {
                start: ShareStart::Latest,
                read_committed: false,
                lock_ms: 0,
                delivery_limit: 0,
                max_locks: 0,
                allows_renewal: false,
                session_timeout_ms: 0,
                heartbeat_interval_ms: 0,
                dead_letter_topic: None,
                dead_letter_copy: false,
                backoff_ms: 0,
                backoff_max_ms: 0,
                ordered_by_key: false,
            };
            GROUP_CONFIGS.iter().for_each(|row| (row.fill)(&mut settings, row.default));
            settings
        });
        DEFAULTS.clone()
    }
}

/// The defaults of a group that the SDK, HTTP or the command line creates.
pub fn queue_defaults() -> GroupConfigs {
    [(AUTO_OFFSET_RESET.into(), "earliest".into()), (ISOLATION_LEVEL.into(), "read_committed".into())].into()
}

/// Returns the definition of a key. The error for an unknown key suggests the most similar one.
pub fn find_group_key(name: &str) -> Result<&'static GroupKey, Rejection> {
    if name.starts_with("streams.") {
        return Err(invalid(name, "streams groups are not supported; use group.protocol=classic".to_owned()));
    }
    let rows = if name.starts_with(super::CONSUMER_PREFIX) { super::CONSUMER_CONFIGS } else { GROUP_CONFIGS };
    let row = rows.iter().find(|row| row.name == name);
    row.ok_or_else(|| unknown_key(name, rows.iter().map(|row| row.name)))
}

/// Returns a group's configuration after a change, with values in their stored form, or `InvalidConfig`.
pub fn altered_group_configs(
    configs: &GroupConfigs,
    set: &GroupConfigs,
    unset: &BTreeSet<Arc<str>>,
) -> Result<GroupConfigs, Rejection> {
    let mut next = configs.clone();
    for name in unset {
        next.remove(find_group_key(name)?.name);
        if set.contains_key(name) {
            return Err(invalid(name, "the key is both set and unset".to_owned()));
        }
    }
    for (name, value) in set {
        next.insert(name.clone(), find_group_key(name)?.kind.normalize(value.trim()));
    }
    validate_group_configs(&next)?;
    Ok(next)
}

/// Checks that all keys exist and that all values are valid together.
pub fn validate_group_configs(configs: &GroupConfigs) -> Result<(), Rejection> {
    configs.iter().try_for_each(|(name, value)| find_group_key(name)?.check(value))?;
    let ShareSettings { heartbeat_interval_ms, session_timeout_ms, backoff_ms, backoff_max_ms, .. } =
        ShareSettings::from_configs(configs);
    if heartbeat_interval_ms >= session_timeout_ms {
        let reason =
            format!("{heartbeat_interval_ms} must be less than {SESSION_TIMEOUT_MS} ({session_timeout_ms})");
        return Err(invalid(HEARTBEAT_INTERVAL_MS, reason));
    }
    if backoff_ms > backoff_max_ms {
        let reason = format!("{backoff_ms} must be at most {RETRY_BACKOFF_MAX_MS} ({backoff_max_ms})");
        return Err(invalid(RETRY_BACKOFF_MS, reason));
    }
    Ok(())
}

impl GroupKey {
    /// Checks whether `value` is valid for this key.
    pub fn check(&self, value: &str) -> Result<(), Rejection> {
        let refused = |reason| Err(invalid(self.name, reason));
        match self.name {
            _ if value.len() > MAX_VALUE_BYTES => {
                refused(format!("the value is longer than {MAX_VALUE_BYTES} bytes"))
            }
            AUTO_OFFSET_RESET if start(value).is_none() => {
                refused(format!("'{value}' is not latest, earliest, or an age such as by_duration:P1DT12H"))
            }
            DEAD_LETTER_TOPIC if value.starts_with(DEAD_LETTER_PREFIX) => {
                check_topic_name(value).or_else(|why| refused(format!("invalid topic name '{value}': {why}")))
            }
            DEAD_LETTER_TOPIC if !value.is_empty() => {
                refused(format!("the name '{value}' must begin with '{DEAD_LETTER_PREFIX}'"))
            }
            name => self.kind.check(name, value),
        }
    }

    pub(super) const fn doc(self, documentation: &'static str) -> Self {
        Self { documentation, ..self }
    }

    const fn not_in_kafka(self) -> Self {
        Self { is_kafka: false, ..self }
    }
}

pub(super) const fn key(
    name: &'static str,
    kind: ConfigKind,
    default: &'static str,
    fill: fn(&mut ShareSettings, &str),
) -> GroupKey {
    GroupKey { name, kind, default, documentation: "", is_kafka: true, fill }
}

pub(super) const fn between(min: u64, max: u64) -> ConfigKind {
    Number { min: min as i64, max: max as i64 }
}

fn number(value: &str) -> u64 {
    // Parsed as in the check, which accepts "-0".
    value.parse::<i64>().expect("agreed values are valid") as u64
}

fn start(value: &str) -> Option<ShareStart> {
    match value {
        "latest" => Some(ShareStart::Latest),
        "earliest" => Some(ShareStart::Earliest),
        _ => duration_ms(&value.strip_prefix("by_duration:")?.to_uppercase()).map(ShareStart::ByDuration),
    }
}

/// Parses `PnDTnHnMn.nS`, which needs at least one of its numbers.
fn duration_ms(text: &str) -> Option<i64> {
    let text = text.strip_prefix('P').filter(|rest| !rest.is_empty() && !rest.ends_with('T'))?;
    let (date, time) = text.split_once('T').unwrap_or((text, ""));
    let mut rest = [date, time];
    let mut total = 0.0;
    for (part, unit, unit_ms) in [(0, 'D', 864e5), (1, 'H', 36e5), (1, 'M', 6e4), (1, 'S', 1e3)] {
        let Some((count, behind)) = rest[part].split_once(unit) else { continue };
        let is_plain = count.chars().all(|c| c.is_ascii_digit() || (c == '.' && unit == 'S'));
        total += count.parse::<f64>().ok().filter(|_| is_plain)? * unit_ms;
        rest[part] = behind;
    }
    (rest == ["", ""] && total < 1e18).then(|| f64::round(total) as i64)
}
