//! The section `cluster_settings`: the values of `strandline cluster settings` for all nodes. Keys that a file lacks
//! stay as they are, because several files may share a cluster.

use super::REQUESTS_AT_ONCE;
use super::declaration::{Declaration, declare};
use super::document::{Location, Node};
use super::execute::Operation;
use super::plan::{Action, Change, Comparison, Plan};
use super::settings::{self, Settings};
use super::state::ClusterState;
use crate::exit::Failure;
use futures::stream::{self, StreamExt};
use std::collections::BTreeMap;
use strandline_client::{Admin, Client, Error, ErrorCode, TopicChange, TopicConfig};
use strandline_metadata::Rejection;
use strandline_metadata::configs::{self, FLUSH};
use strandline_node::config::{self, NodeConfig};
use strandline_operations::preview::{self, CallerChecks};

/// A setting of the file.
pub struct DeclaredSetting {
    location: Location,
    value: String,
}

impl AsRef<Location> for DeclaredSetting {
    fn as_ref(&self) -> &Location {
        &self.location
    }
}

/// Adds the settings of a section.
pub fn read(section: &Node, declared: &mut BTreeMap<String, DeclaredSetting>) -> Result<(), Failure> {
    let location = &section.location;
    for (key, value) in settings::read_table(section, normalize)? {
        declare(declared, &key, DeclaredSetting { location: location.clone(), value }, location)?;
    }
    Ok(())
}

fn normalize(name: &str, text: &str) -> Result<String, Rejection> {
    let invalid = |reason: String| Rejection::InvalidConfig { key: name.to_owned(), reason };
    let Some(key) = config::key(name).filter(|_| strandline_node::is_dynamic(name)) else {
        return Err(invalid(
            "`strandline cluster settings set --help` lists the keys of a cluster".to_owned(),
        ));
    };
    let mut config = NodeConfig::default();
    key.set(&mut config, text).map_err(invalid)?;
    Ok(key.get(&config))
}

/// Returns the cluster's lasting settings for all nodes, in the notation of [`read`].
pub async fn fetch(admin: &Admin) -> Result<Settings, Error> {
    let listed = match admin.node_settings().await {
        // Nodes of an older release have none.
        Err(error) if error.code() == Some(ErrorCode::Rejected) => Vec::new(),
        listed => listed?,
    };
    let mut settings = Settings::new();
    for setting in listed {
        if setting.node.is_none() && !setting.is_temporary() {
            let value = normalize(&setting.key, &setting.value).unwrap_or(setting.value);
            settings.insert(setting.key, value);
        }
    }
    Ok(settings)
}

/// Returns the settings of the file that the cluster lacks.
fn changed(file: &Declaration, cluster: &ClusterState) -> Settings {
    let mut changed = Settings::new();
    for (key, setting) in &file.cluster_settings {
        if cluster.settings.get(key) != Some(&setting.value) {
            changed.insert(key.clone(), setting.value.clone());
        }
    }
    changed
}

/// Returns the defaults among these settings that existing topics follow, under the keys of topics.
pub fn followed_defaults(settings: &Settings) -> Settings {
    let mut defaults = topic_defaults(settings);
    // A topic keeps the mode under which its records were acknowledged.
    defaults.remove(FLUSH);
    defaults
}

/// Returns the defaults of topics among these settings, under the keys of topics.
pub fn topic_defaults(settings: &Settings) -> Settings {
    let mut defaults = Settings::new();
    for (name, value) in settings {
        if let Some(row) = configs::with_node_default(name) {
            defaults.insert(row.name.to_owned(), value.clone());
        }
    }
    defaults
}

/// Returns the defaults of existing topics that the plan changes, under the keys of topics.
pub fn planned_defaults(comparison: &Comparison<'_>) -> Settings {
    followed_defaults(&changed(comparison.file, comparison.cluster))
}

/// Gives the keys that a topic does not set itself the values of `defaults`.
pub fn follow(values: &mut [TopicConfig], defaults: &Settings) {
    for config in values.iter_mut().filter(|config| config.is_default) {
        if let Some(value) = defaults.get(&config.name) {
            config.value.clone_from(value);
        }
    }
}

/// Plans one change for all settings that differ, so that the cluster takes all of them or none.
pub async fn plan(comparison: &Comparison<'_>, plan: &mut Plan) -> Result<(), Failure> {
    let &Comparison { client, file, cluster, .. } = comparison;
    let changed = changed(file, cluster);
    let Some(first) = changed.keys().next() else { return Ok(()) };
    let location = &file.cluster_settings[first].location;
    let mut current = cluster.settings.clone();
    current.retain(|key, _| changed.contains_key(key));

    let operation = Operation::SetClusterSettings(changed.clone());
    let mut change = Change::new(Action::Alter, "cluster", "settings", operation).at(location);
    change.details = settings::describe(&current, &changed);
    match client.admin().preview_node_settings(None, changed, []).await {
        Ok(topics) => add_losses(client, &topics, &mut change).await,
        Err(error) if error.is_access_denied() => {
            change.details.push("Records that a shorter retention would delete are not counted.".to_owned());
            change.denial = Some(error);
        }
        Err(error) => return Err(location.locate(error)),
    }
    plan.changes.push(change);
    Ok(())
}

/// Adds the losses of the topics that follow a changed default.
async fn add_losses(client: &Client, topics: &[TopicChange], change: &mut Change) {
    let previews = stream::iter(topics).map(|topic| async move {
        (topic, preview::change_settings(client, CallerChecks::OWN_USER, topic, &[]).await)
    });
    let mut previews = previews.buffered(REQUESTS_AT_ONCE);
    while let Some((topic, preview)) = previews.next().await {
        if preview.records == Some(0) {
            continue;
        }
        for loss in &preview.losses {
            change.details.push(format!("topic {}: {loss}", topic.topic));
            change.loses_records = true;
        }
    }
}
