//! The parts of `topic describe` and `topic alter` that concern tiered storage.

use crate::exit::Failure;
use crate::output::{Output, grouped, human_bytes};
use crate::table::{facts, or_dash, table};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;
use strandline_client::{Admin, TierDescription, TopicDescription};

const ENABLE: &str = "remote.storage.enable";
/// Keys that a topic may have had for long, and that take effect with tiering.
const DEPENDENT_KEYS: [&str; 4] = [
    "local.retention.bytes",
    "local.retention.ms",
    "remote.log.copy.disable",
    "remote.log.delete.on.disable",
];
const WITHIN: Duration = Duration::from_secs(5);

/// The state of each partition of a tiered topic; `None` if its leader did not tell.
pub struct Tiers(Vec<(i32, Option<TierDescription>)>);

impl Tiers {
    /// Asks the leaders, if the topic is tiered.
    pub async fn ask(admin: &Admin, topic: &TopicDescription) -> Option<Tiers> {
        if !topic.is_tiered() {
            return None;
        }
        let brokers = admin.cluster_status().await.map(|status| status.brokers).unwrap_or_default();
        let found = admin.describe_tiers(&brokers, std::slice::from_ref(topic), WITHIN).await;
        let mut found: BTreeMap<_, _> = found.into_iter().map(|(tp, tier)| (tp.partition, tier)).collect();
        Some(Tiers(topic.partitions.iter().map(|p| (p.partition, found.remove(&p.partition))).collect()))
    }

    fn sum(&self, count: fn(&TierDescription) -> u64) -> Option<u64> {
        self.0.iter().map(|(_, tier)| tier.as_ref().map(count)).sum()
    }

    /// Adds `tier` to each partition of the topic's document.
    pub fn add_to(&self, document: &mut Value) {
        for (at, (_, tier)) in self.0.iter().enumerate() {
            document["partitions"][at]["tier"] = tier.as_ref().map_or(Value::Null, |tier| {
                json!({
                    "local_start_offset": tier.local_start, "remote_end_offset": tier.remote_end,
                    "local_bytes": tier.local_bytes, "remote_bytes": tier.remote_bytes,
                    "backlog_bytes": tier.backlog_bytes, "backlog_age_ms": tier.backlog_age.as_millis() as u64,
                    "held_by": tier.held_by, "upload_error": tier.upload_error, "damage": tier.damage,
                    "upkeep_error": tier.upkeep_error,
                })
            });
        }
    }

    /// The totals, a table of the partitions, and their problems.
    pub fn page(&self) -> String {
        let size = |bytes: Option<u64>| or_dash(bytes.map(|bytes| human_bytes(bytes as f64)));
        let totals = facts([
            ("local size", size(self.sum(|tier| tier.local_bytes))),
            ("remote size", size(self.sum(|tier| tier.remote_bytes))),
        ]);
        let rows = self.0.iter().map(|(partition, tier)| {
            let tier = tier.as_ref();
            [
                partition.to_string(),
                or_dash(tier.map(|tier| tier.local_start)),
                or_dash(tier.map(|tier| tier.remote_end)),
                size(tier.map(|tier| tier.local_bytes)),
                size(tier.map(|tier| tier.remote_bytes)),
                size(tier.map(|tier| tier.backlog_bytes)),
                or_dash(tier.and_then(|tier| tier.held_by.as_ref())),
            ]
        });
        let header = ["partition", "local start", "remote end", "local", "remote", "to upload", "held by"];
        let mut text = format!("{totals}\n{}", table(header, rows));
        for (partition, tier) in &self.0 {
            for problem in tier
                .iter()
                .flat_map(|tier| tier.upload_error.iter().chain(&tier.upkeep_error).chain(&tier.damage))
            {
                text += &format!("\npartition {partition}: {problem}");
            }
        }
        text
    }
}

/// Alters a topic. Says first what the end of tiering deletes, and afterwards which older settings its
/// beginning has put into effect.
pub async fn alter(
    name: &str,
    set: BTreeMap<String, String>,
    unset: Vec<String>,
    admin: &Admin,
    out: Output,
) -> Result<(), Failure> {
    let is_named = |key: &str| set.contains_key(key) || unset.iter().any(|unset| unset == key);
    let is_set_to = |word| set.get(ENABLE).map(|value| value.trim().eq_ignore_ascii_case(word));
    let enables = is_set_to("true") == Some(true);
    let disables = is_set_to("false") != Some(false);
    let mut document = json!({ "name": name, "set": set, "unset": unset });
    let mut text = format!("altered topic {name}");
    if is_named(ENABLE)
        && let Ok(topic) = admin.describe_topic(name).await
    {
        if enables && !topic.is_tiered() {
            let older = DEPENDENT_KEYS.into_iter().filter(|key| !is_named(key));
            for (key, value) in older.filter_map(|key| topic.configs.get_key_value(key)) {
                text += &format!("\nnow in effect: {key}={value}");
                document["now_in_effect"][key] = json!(value);
            }
        } else if disables && let Some(tiers) = Tiers::ask(admin, &topic).await {
            let records = tiers.sum(TierDescription::remote_only_records);
            let count = records.map_or_else(|| "all".to_owned(), grouped);
            out.remark(&format!(
                "without tiering, topic {name} would lose {count} records that only the bucket has; its mirrors lose \
                 them too, at once"
            ));
            document["deleted_records"] = json!(records);
        }
    }
    admin.alter_topic(name, set, unset).await?;
    out.show(&document, || text)
}
