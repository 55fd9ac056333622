//! Settings of running nodes (`strandline cluster settings`) in a backup.

use super::format::Manifest;
use super::retention::keeps_less;
use super::{RETENTION, Report, is_refused};
use crate::failure::Failure;
use serde::{Deserialize, Serialize};
use strandline_client::{Admin, Error, ErrorCode, NodeSetting};
use strandline_metadata::configs::{self, ConfigKey, NodeDefault};
use strandline_metadata::inventory::StateKind;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingBackup {
    /// `None` stands for all nodes.
    node: Option<u64>,
    key: String,
    value: String,
}

impl SettingBackup {
    /// The topic key whose default this is, if it decides which records a log accepts and keeps.
    fn log_key(&self) -> Option<&'static ConfigKey> {
        configs::with_node_default(&self.key).filter(|key| key.node_default == Some(NodeDefault::Local))
    }
}

/// Saves the settings, without those that belong to work in this cluster.
pub async fn save(admin: &Admin, report: &mut Report) -> Result<(), Failure> {
    match present(admin).await {
        Err(error) if error.is_access_denied() => {
            report.note_refusal(StateKind::NodeSettings, "node settings", &error)
        }
        settings => {
            let lasting = settings?.into_iter().filter(|setting| !setting.is_temporary());
            report.manifest.settings = lasting
                .map(|NodeSetting { node, key, value, .. }| SettingBackup { node, key, value })
                .collect();
        }
    }
    Ok(())
}

/// Restores the defaults of logs, which must be in force before the records arrive. A retention that would delete
/// records of other topics is left out. Returns warnings about those, and about the ones that the cluster refuses.
pub async fn restore_log_defaults(
    admin: &Admin,
    manifest: &Manifest,
) -> Result<(Vec<String>, Vec<String>), Failure> {
    let mut wanted = Vec::new();
    let mut left_out = Vec::new();
    for setting in &manifest.settings {
        let Some(key) = setting.log_key() else { continue };
        match shortened_topic(admin, manifest, key.name, &setting.value).await? {
            Some(topic) => left_out.push(format!(
                "the default {}={} is not restored, because it could delete records of topic {topic}, which is not \
                 in the backup",
                setting.key, setting.value
            )),
            None => wanted.push(setting),
        }
    }
    Ok((left_out, set_missing(admin, &wanted).await?))
}

/// Returns a topic that is not in the backup, and that may keep fewer records if `value` became the default of `key`.
async fn shortened_topic(
    admin: &Admin,
    manifest: &Manifest,
    key: &str,
    value: &str,
) -> Result<Option<String>, Failure> {
    if !RETENTION.contains(&key) {
        return Ok(None);
    }
    for topic in admin.list_topics().await? {
        if topic.configs.contains_key(key) || manifest.topics.iter().any(|saved| saved.name == *topic.name) {
            continue;
        }
        let is_shortened = match admin.topic_configs(&topic.name).await {
            Ok(configs) => {
                let in_force =
                    |name: &str| configs.iter().find(|it| it.name == name).map_or("", |it| &*it.value);
                in_force("cleanup.policy").contains("delete") && keeps_less(value, in_force(key))
            }
            Err(error) if error.is_access_denied() => true,
            Err(error) => return Err(error.into()),
        };
        if is_shortened {
            return Ok(Some(topic.name.to_string()));
        }
    }
    Ok(None)
}

/// Restores the settings that [`restore_log_defaults`] does not, and returns warnings about the refused ones.
pub async fn restore(admin: &Admin, saved: &[SettingBackup]) -> Result<Vec<String>, Failure> {
    let others: Vec<_> = saved.iter().filter(|setting| setting.log_key().is_none()).collect();
    set_missing(admin, &others).await
}

/// Sets those that the cluster does not have, and returns warnings about the ones that it refuses.
async fn set_missing(admin: &Admin, saved: &[&SettingBackup]) -> Result<Vec<String>, Failure> {
    if saved.is_empty() {
        return Ok(Vec::new());
    }
    let present = present(admin).await?;
    let mut warnings = Vec::new();
    for SettingBackup { node, key, value } in saved.iter().copied() {
        if present.iter().any(|setting| setting.node == *node && setting.key == *key) {
            continue;
        }
        match admin.alter_node_settings(*node, [(key.clone(), value.clone())], []).await {
            Ok(()) => {}
            Err(error) if is_refused(&error) => {
                warnings.push(format!("the setting {key}={value} could not be restored: {error}"));
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(warnings)
}

async fn present(admin: &Admin) -> Result<Vec<NodeSetting>, Error> {
    match admin.node_settings().await {
        // Nodes of an older release have none.
        Err(error) if error.code() == Some(ErrorCode::Rejected) => Ok(Vec::new()),
        settings => settings,
    }
}
