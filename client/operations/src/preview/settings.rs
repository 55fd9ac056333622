//! The records that a change of a topic's settings deletes. A node has parsed the values and filled in the defaults.

use super::usage::{self, LogOffsets, Offsets, distance};
use super::{CallerChecks, Preview, compaction, duration, notes, part, records, size};
use futures::future::BoxFuture;
use serde::Serialize;
use strandline_client::{
    AclOperation, Admin, Client, OffsetSpec, TierDescription, TopicChange, TopicConfig, TopicDescription,
};
use utoipa::ToSchema;

/// A timestamp that is further ahead is not explained by the difference between two clocks.
const FUTURE_MS: i64 = 60_000;

/// A setting with its values in force. Times and sizes are plain numbers.
#[derive(Debug, Serialize, ToSchema)]
pub struct SettingChange {
    /// The key.
    pub name: String,
    /// Null for a key without effect that is not set.
    #[schema(required = true)]
    pub before: Option<String>,
    /// Null for a key without effect that is removed.
    #[schema(required = true)]
    pub after: Option<String>,
    /// The new time or size with a unit, such as `7 days`.
    #[schema(required = true)]
    pub meaning: Option<String>,
}

/// The values in force of a topic.
#[derive(Clone, Copy)]
pub(super) struct Values<'a>(pub &'a [TopicConfig]);

impl<'a> Values<'a> {
    pub fn get(self, key: &str) -> Option<&'a str> {
        self.0.iter().find(|config| config.name == key).map(|config| config.value.as_str())
    }

    pub fn is(self, key: &str, value: &str) -> bool {
        self.get(key) == Some(value)
    }

    /// A number; `None` for a negative one, which means no limit.
    pub fn limit(self, key: &str) -> Option<i64> {
        self.get(key)?.parse::<i64>().ok().filter(|limit| *limit >= 0)
    }

    pub fn has_policy(self, policy: &str) -> bool {
        self.get("cleanup.policy").is_some_and(|policies| policies.contains(policy))
    }

    pub fn is_tiered(self) -> bool {
        self.is("remote.storage.enable", "true")
    }

    pub fn max_age_ms(self) -> Option<i64> {
        let retention = self.limit("retention.ms").filter(|_| self.has_policy("delete"))?;
        Some(retention.saturating_add(self.limit("delivery.delay.max.ms").unwrap_or(0)))
    }

    pub fn max_bytes(self) -> Option<i64> {
        self.limit("retention.bytes").filter(|_| self.has_policy("delete"))
    }

    fn of_compaction(self, key: &str) -> Option<i64> {
        self.limit(key).filter(|_| self.has_policy("compact"))
    }
}

/// Returns the new limit if it keeps less than the old one.
fn lowered(before: Option<i64>, after: Option<i64>) -> Option<i64> {
    after.filter(|after| before.is_none_or(|before| *after < before))
}

/// A rule that deletes the beginning of each partition.
#[derive(Clone, Copy)]
enum DeletionRule {
    Age(i64),
    Size(i64),
    EndOfTiering,
}

impl DeletionRule {
    /// The log start offsets to which the rule leads.
    async fn offsets(
        self,
        admin: &Admin,
        checks: CallerChecks,
        topic: &TopicDescription,
        log: &LogOffsets,
        wall_ms: i64,
    ) -> Option<Offsets> {
        if let DeletionRule::Age(ms) = self {
            return usage::offsets(admin, topic, OffsetSpec::Timestamp(wall_ms.saturating_sub(ms).max(0)))
                .await;
        }
        let sizes = usage::sizes(admin, checks, topic).await?;
        let cuts = sizes.into_iter().map(|(tp, tier)| {
            let DeletionRule::Size(limit) = self else { return Some((tp, tier.local_start)) };
            let start = *log.starts.get(&tp)?;
            let end = *log.ends.get(&tp)?;
            let bytes = total_bytes(topic, &tier);
            let share = bytes.saturating_sub(limit.unsigned_abs()) as f64 / bytes.max(1) as f64;
            Some((tp, start + ((end - start) as f64 * share).ceil() as i64))
        });
        cuts.collect()
    }

    fn sentence(self, count: Option<i64>, all: Option<i64>, bytes: Option<u64>) -> String {
        let mut part = part(count, all);
        if let Some(bytes) = bytes.map(|bytes| bytes as f64) {
            let units = [(1e12, "TB"), (1e9, "GB"), (1e6, "MB")];
            let (size, unit) = units.into_iter().find(|(size, _)| bytes >= *size).unwrap_or((1e3, "kB"));
            part = format!("{part} ({:.1} {unit})", bytes / size);
        }
        match self {
            DeletionRule::Age(ms) => {
                format!("Records older than {} will be deleted: now {part}.", duration(ms))
            }
            DeletionRule::Size(bytes) => {
                let about = if count.is_some_and(|count| count > 0) { "about " } else { "" };
                format!("Each partition loses its oldest records beyond {}: now {about}{part}.", size(bytes))
            }
            DeletionRule::EndOfTiering => format!(
                "Records that only the bucket has will be deleted: now {part}. Mirrors lose them too, at once."
            ),
        }
    }
}

/// Previews a change of settings. `named` has the keys that the request sets.
pub fn change_settings<'a>(
    client: &'a Client,
    checks: CallerChecks,
    change: &'a TopicChange,
    named: &'a [String],
) -> BoxFuture<'a, Preview> {
    Box::pin(async move {
        let admin = client.admin();
        let before = Values(&change.before);
        let after = Values(&change.after);
        let topic = match checks.may(&admin, AclOperation::Describe, &change.topic).await {
            true => admin.describe_topic(&change.topic).await.ok(),
            false => None,
        };
        let replicas = topic.as_ref().and_then(|topic| Some(topic.partitions.first()?.replicas.len()));
        let mut preview = Preview {
            changes: changes(before, after),
            risks: risks(before, after),
            notes: notes(&change.after, named, replicas),
            ..Preview::harmless()
        };
        let falls = |key: &str| after.limit(key) < before.limit(key);
        let age = lowered(before.max_age_ms(), after.max_age_ms());
        let bytes = lowered(before.max_bytes(), after.max_bytes());
        let ends_tiering = before.is_tiered() && !after.is_tiered();
        let lag = "min.compaction.lag.ms";
        let compacts_more = lowered(before.of_compaction(lag), after.of_compaction(lag)).is_some();
        // Records beyond the present limits may be there only because their segment is still open.
        let closes_sooner = falls("segment.ms") || falls("segment.bytes");
        let compacts =
            compacts_more || after.has_policy("compact") && (closes_sooner || falls("max.compaction.lag.ms"));
        let mut rules = Vec::new();
        rules.extend(age.or(after.max_age_ms().filter(|_| closes_sooner)).map(DeletionRule::Age));
        rules.extend(bytes.or(after.max_bytes().filter(|_| closes_sooner)).map(DeletionRule::Size));
        rules.extend(ends_tiering.then_some(DeletionRule::EndOfTiering));
        if compacts || !rules.is_empty() {
            add_losses(&mut preview, client, checks, topic.as_ref(), &rules, compacts).await;
        }
        let keeps_less = age.or(bytes).is_some() || ends_tiering || compacts_more;
        if !keeps_less && preview.deleted == Some(0) {
            (preview.losses, preview.groups, preview.groups_complete) = (Vec::new(), Vec::new(), true);
        }
        preview
    })
}

async fn add_losses(
    preview: &mut Preview,
    client: &Client,
    checks: CallerChecks,
    topic: Option<&TopicDescription>,
    rules: &[DeletionRule],
    compacts: bool,
) {
    let admin = client.admin();
    let wall_ms = client.now_ms();
    let log = match topic {
        Some(topic) => LogOffsets::of(&admin, topic).await,
        None => None,
    };
    let (Some(topic), Some(log)) = (topic, log) else {
        preview.losses.extend(rules.iter().map(|rule| rule.sentence(None, None, None)));
        preview.losses.extend(compacts.then(|| compaction_sentence(None, 0, false)));
        (preview.deleted, preview.groups_complete) = (None, false);
        return;
    };
    let all = Some(log.records());
    let mut cuts = log.starts.clone();
    let mut is_known = true;
    let sizes = usage::sizes(&admin, checks, topic).await;
    let bytes = sizes.map(|all| all.values().map(|tier| total_bytes(topic, tier)).sum::<u64>());
    for rule in rules {
        let mut own = rule.offsets(&admin, checks, topic, &log, wall_ms).await;
        for (tp, cut) in own.iter_mut().flatten() {
            *cut = log.ends.get(tp).map_or(*cut, |end| (*end).min(*cut));
            cuts.entry(tp.clone()).and_modify(|highest| *highest = (*cut).max(*highest));
        }
        is_known &= own.is_some();
        preview.losses.push(rule.sentence(own.map(|own| distance(&log.starts, &own)), all, bytes));
    }
    // Compaction leaves gaps, so no offset tells how many unread records it takes from a group.
    preview.count(&admin, checks, topic, Some(&log), (is_known && !compacts).then_some(&cuts)).await;
    if compacts {
        let (count, is_complete) = match checks.may(&admin, AclOperation::Read, &topic.name).await {
            true => compaction::superseded(client, &cuts, &log.ends).await,
            false => (0, false),
        };
        preview.losses.push(compaction_sentence(all, count, is_complete));
        preview.deleted = (is_known && is_complete).then(|| distance(&log.starts, &cuts) + count);
    }
    if matches!(rules.first(), Some(DeletionRule::Age(_)))
        && let Some(future) = usage::offsets(&admin, topic, OffsetSpec::Timestamp(wall_ms + FUTURE_MS)).await
        && distance(&future, &log.ends) > 0
    {
        let why = "Some records have timestamps in the future. Their age counts from their arrival, so more records \
                   may be deleted.";
        preview.losses.push(why.to_owned());
        preview.deleted = None;
    }
}

/// The size of a partition's records, each counted once, whichever tier has it.
fn total_bytes(topic: &TopicDescription, tier: &TierDescription) -> u64 {
    if topic.is_tiered() { tier.remote_bytes + tier.backlog_bytes } else { tier.local_bytes }
}

fn compaction_sentence(all: Option<i64>, count: i64, is_complete: bool) -> String {
    let deleted = match (is_complete, count) {
        (true, _) => count.to_string(),
        (false, 0) => "an unknown number".to_owned(),
        (false, _) => format!("at least {count}"),
    };
    format!(
        "Compaction keeps only the newest record of each key, out of {}: it will delete {deleted}. New records without \
         a key are refused.",
        records(all)
    )
}

fn changes(before: Values<'_>, after: Values<'_>) -> Vec<SettingChange> {
    let removed = before.0.iter().filter(|config| after.get(&config.name).is_none());
    let names = after.0.iter().chain(removed).map(|config| config.name.as_str());
    let changes = names.filter(|name| before.get(name) != after.get(name)).map(|name| SettingChange {
        name: name.to_owned(),
        before: before.get(name).map(str::to_owned),
        after: after.get(name).map(str::to_owned),
        meaning: after.limit(name).and_then(|value| meaning(name, value)),
    });
    changes.collect()
}

/// Returns the value of a key for a time or a size with its unit, such as `7 milliseconds`.
pub fn meaning(key: &str, value: i64) -> Option<String> {
    match key.rsplit('.').next() {
        Some("ms") => Some(duration(value)),
        Some("bytes") => Some(size(value)),
        _ => None,
    }
}

fn risks(before: Values<'_>, after: Values<'_>) -> Vec<String> {
    let begins = |key: &str, value: &str| after.is(key, value) && !before.is(key, value);
    let falls = |key: &str| after.limit(key) < before.limit(key);
    let risks = [
        (
            begins("unclean.leader.election.enable", "true"),
            "A replica that is behind may become the leader, which loses acknowledged records.",
        ),
        (
            begins("flush", "interval") || begins("flush", "os"),
            "A power loss on all replicas at once can lose acknowledged records.",
        ),
        (falls("min.insync.replicas"), "Records are acknowledged with fewer copies than before."),
        (
            falls("delete.retention.ms") && after.has_policy("compact"),
            "Tombstones are removed sooner, so a slow consumer may miss the deletion of a key.",
        ),
        (
            begins("dedup.key", "key"),
            "A new record is dropped if a recent one has the same key, whatever its value.",
        ),
    ];
    risks.into_iter().filter(|(applies, _)| *applies).map(|(_, risk)| risk.to_owned()).collect()
}
