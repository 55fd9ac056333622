//! Settings of running nodes (`strandline cluster settings`) in a backup.

use super::is_refused;
use crate::failure::Failure;
use serde::{Deserialize, Serialize};
use strandline_client::{Admin, ErrorCode, NodeSetting};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingBackup {
    /// `None` stands for all nodes.
    node: Option<u64>,
    key: String,
    value: String,
}

/// Returns the settings, without those that belong to work in this cluster.
pub async fn save(admin: &Admin) -> Result<Vec<SettingBackup>, Failure> {
    let lasting = present(admin).await?.into_iter().filter(|setting| !setting.is_temporary());
    Ok(lasting.map(|NodeSetting { node, key, value, .. }| SettingBackup { node, key, value }).collect())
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

async fn present(admin: &Admin) -> Result<Vec<NodeSetting>, Failure> {
    match admin.node_settings().await {
        // Nodes of an older release have none.
        Err(error) if error.code() == Some(ErrorCode::Rejected) => Ok(Vec::new()),
        settings => Ok(settings?),
    }
}
