//! `strandline cluster upgrade`.

use crate::exit::Failure;
use crate::output::Output;
use serde_json::json;
use std::collections::BTreeMap;
use strandline_client::Admin;
use strandline_metadata::TopicSettings;
use strandline_metadata::configs::{self, INTAKE_SINCE};

/// Settings as `KEY=VALUE`, by topic.
type SettingsByTopic = BTreeMap<String, Vec<String>>;

pub async fn run(admin: &Admin, dry_run: bool, out: Output) -> Result<(), Failure> {
    let mut versions = admin.metadata_versions().await?;
    let mut activated = SettingsByTopic::new();
    if versions.used < INTAKE_SINCE.0 && versions.possible >= INTAKE_SINCE.0 {
        activated = intake_settings(admin).await?;
        warn(&activated, out);
    }
    if !dry_run {
        versions = admin.upgrade().await?;
    }
    let used = versions.used;
    let possible = versions.possible;
    if used < possible {
        // The upgrade has not waited for them, so their release is unknown.
        let status = admin.cluster_status().await;
        for broker in status.iter().flat_map(|status| &status.brokers).filter(|broker| broker.fenced) {
            out.remark(&format!(
                "node {} is down; after the upgrade, it can return only with the new release",
                broker.id
            ));
        }
    }
    let mut document = json!({ "used": if dry_run { used } else { possible }, "possible": possible });
    if !activated.is_empty() {
        document["activated_settings"] = json!(activated);
    }
    out.show(&document, || match (used < possible, dry_run) {
        (false, _) => {
            format!("the cluster uses metadata version {used}, the newest that all nodes support")
        }
        (true, true) => format!(
            "the cluster uses metadata version {used} and can use {possible}; after that upgrade, no node can return to \
             the previous release"
        ),
        (true, false) => {
            format!("the cluster now uses metadata version {possible}; before it was {used}")
        }
    })
}

/// Returns the settings that topics only store below [`INTAKE_SINCE`].
async fn intake_settings(admin: &Admin) -> Result<SettingsByTopic, Failure> {
    let mut found = SettingsByTopic::new();
    for topic in admin.list_topics().await? {
        for (key, value) in topic.configs.iter().filter(|(key, value)| is_intake_rule(key, value)) {
            found.entry(topic.name.to_string()).or_default().push(format!("{key}={value}"));
        }
    }
    Ok(found)
}

fn is_intake_rule(key: &str, value: &str) -> bool {
    let alone = [(key.into(), value.into())].into();
    configs::validate(&alone).is_ok() && TopicSettings::from_configs(&alone, 1).has_intake_rules()
}

fn warn(activated: &SettingsByTopic, out: Output) {
    if activated.is_empty() {
        return;
    }
    out.remark("warning: the upgrade puts settings into effect that these topics have only stored so far:");
    for (topic, settings) in activated {
        out.remark(&format!("  {topic}: {}", settings.join(", ")));
    }
    out.remark(
        "Their consumers must support the codec, and records beyond a limit are refused. To keep the old behaviour, \
         run `strandline topic alter TOPIC --unset KEY`.",
    );
}
