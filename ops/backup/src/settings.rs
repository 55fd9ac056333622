//! Settings of running nodes (`strandline cluster settings`) in a backup.

use super::{Report, is_refused};
use crate::failure::Failure;
use serde::{Deserialize, Serialize};
use strandline_client::{Admin, Error, ErrorCode, NodeSetting};
use strandline_metadata::inventory::StateKind;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingBackup {
    /// `None` stands for all nodes.
    node: Option<u64>,
    key: String,
    value: String,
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

/// Sets those that the cluster does not have, and returns warnings about the ones that it refuses.
pub async fn restore(admin: &Admin, saved: &[SettingBackup]) -> Result<Vec<String>, Failure> {
    if saved.is_empty() {
        return Ok(Vec::new());
    }
    let present = present(admin).await?;
    let mut warnings = Vec::new();
    for SettingBackup { node, key, value } in saved {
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
