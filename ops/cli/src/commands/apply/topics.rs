//! The section `topics`.

use super::declaration::declare;
use super::document::{Fields, Location, Node, TableBuilder};
use super::execute::{Operation, TopicAlteration};
use super::plan::{Action, Change, Comparison, Plan};
use super::settings::{self, Settings, SettingsChange};
use super::state::{ClusterState, TopicState};
use super::usage::Usage;
use super::{REQUESTS_AT_ONCE, cluster_settings, groups};
use crate::commands::preview::{fewer_replicas_risk, replica_range};
use crate::commands::watch::count;
use crate::commands::watch::counted_nodes;
use crate::exit::{Exit, Failure};
use futures::stream::{self, StreamExt};
use std::collections::BTreeMap;
use strandline_backup::is_ingest_topic;
use strandline_client::{Admin, Error, ErrorCode, NewTopic, ResourceType, TopicChange, TopicConfig};
use strandline_metadata::Rejection;
use strandline_metadata::configs::{self, MIN_INSYNC_REPLICAS};
use strandline_metadata::machine::{MAX_REPLICAS, MAX_TOPIC_PARTITIONS, check_topic_name};
use strandline_node::config::{NodeConfig, topic_value, topic_values};
use strandline_operations::preview::{self, CallerChecks};

/// Most partitions that a node adds in one request, which has no dry run.
const ADDED_PARTITIONS_MAX: u32 = 10_000;

/// A topic of the file. A number that is left out is the cluster's default in a new topic, and stays otherwise.
pub struct DeclaredTopic {
    pub location: Location,
    pub partitions: Option<u32>,
    pub replication: Option<u32>,
    pub settings: Settings,
    /// Values that must be in force. The topic gets them as its own unless the cluster's defaults provide them.
    pub inherited: Settings,
}

/// Adds the topics of a section.
pub fn read(section: &Node, topics: &mut BTreeMap<String, DeclaredTopic>) -> Result<(), Failure> {
    for fields in Fields::of_named(section, &["name", "partitions", "replication", "config", "inherited"])? {
        let name = fields.require("name")?.parse(parse_name)?;
        let topic = DeclaredTopic {
            location: fields.location.clone(),
            partitions: fields.number("partitions", MAX_TOPIC_PARTITIONS)?,
            replication: fields.number("replication", MAX_REPLICAS as usize)?,
            settings: settings::read(&fields, normalize)?,
            inherited: match fields.get("inherited") {
                Some(table) => settings::read_table(table, normalize_inherited)?,
                None => Settings::new(),
            },
        };
        configs::validate(&settings::shared(&topic.settings))
            .map_err(|error| fields.location.mistake(error))?;
        declare(topics, &name, topic, &fields.location)?;
    }
    Ok(())
}

impl AsRef<Location> for DeclaredTopic {
    fn as_ref(&self) -> &Location {
        &self.location
    }
}

/// Checks the name of a topic.
pub fn parse_name(name: &str) -> Result<String, String> {
    check_topic_name(name).map_err(|why| format!("invalid topic name {name:?}: {why}"))?;
    Ok(name.to_owned())
}

fn normalize(key: &str, text: &str) -> Result<String, Rejection> {
    let value = topic_value(key, text);
    configs::find(key)?.check(&value)?;
    Ok(value.to_string())
}

fn normalize_inherited(key: &str, text: &str) -> Result<String, Rejection> {
    if configs::find(key)?.node_default.is_none() {
        let reason = "a cluster has no default for this key, so it belongs under `config`".to_owned();
        return Err(Rejection::InvalidConfig { key: key.to_owned(), reason });
    }
    normalize(key, text)
}

/// Plans the new and the changed topics.
pub async fn plan(comparison: &Comparison<'_>, plan: &mut Plan) -> Result<(), Failure> {
    let &Comparison { client, file, cluster, .. } = comparison;
    let admin = &client.admin();
    let missing = file.topics.iter().filter(|(name, _)| !cluster.topics.contains_key(*name));
    let mut creations =
        stream::iter(missing).map(|(name, topic)| creation(admin, name, topic)).buffered(REQUESTS_AT_ONCE);
    let mut short = Vec::new();
    while let Some(creation) = creations.next().await {
        let Creation { change, lacks_nodes } = creation?;
        if lacks_nodes {
            short.push(change.name.clone());
        }
        plan.changes.push(change);
    }
    if let Some(first) = short.first() {
        plan.warnings.push(format!(
            "the cluster has too few nodes for the replicas of {}, such as {first}; it adds them when nodes join",
            count(short.len(), "topic")
        ));
    }

    let nodes = nodes_for_more_replicas(comparison, plan).await?;
    let mut existing = Vec::new();
    for (name, topic) in &file.topics {
        let Some(current) = cluster.topics.get(name) else { continue };
        if cluster.hides_settings(ResourceType::Topic, name) {
            plan.cannot_compare("topic", name, &topic.location);
        }
        if keeps_more_partitions(comparison, topic, current) {
            let partitions = current.partitions;
            plan.warnings
                .push(format!("topic {name} keeps its {partitions} partitions, although the file has fewer"));
        }
        existing.push((name, topic));
    }
    let alterations = stream::iter(existing).map(|(name, topic)| async move {
        alteration(comparison, name, topic, nodes).await.map_err(|failure| topic.location.locate(failure))
    });
    let mut alterations = alterations.buffered(REQUESTS_AT_ONCE);
    while let Some(change) = alterations.next().await {
        plan.changes.extend(change?);
    }
    Ok(())
}

/// Counts the nodes that can hold replicas, and warns of existing topics that ask for more. Returns `None`, without
/// asking the cluster, if no topic is to get more replicas.
async fn nodes_for_more_replicas(
    comparison: &Comparison<'_>,
    plan: &mut Plan,
) -> Result<Option<u32>, Failure> {
    let &Comparison { client, file, cluster, .. } = comparison;
    let mut growing = Vec::new();
    for (name, topic) in &file.topics {
        if cluster.topics.get(name).is_some_and(|current| topic.replication > Some(current.replicas_min)) {
            growing.push((name, topic.replication));
        }
    }
    if growing.is_empty() {
        return Ok(None);
    }
    let brokers = counted_nodes(&client.admin()).await?;
    let nodes = brokers.iter().filter(|broker| !broker.draining).count() as u32;
    growing.retain(|(_, wanted)| *wanted > Some(nodes));
    if let Some((first, _)) = growing.first() {
        plan.warnings.push(format!(
            "the cluster has too few nodes for the replicas of {}, such as {first}; apply the file again when nodes \
             have joined",
            count(growing.len(), "existing topic")
        ));
    }
    Ok(Some(nodes))
}

impl DeclaredTopic {
    /// Returns the request that creates the topic. As in a restore, it fits a cluster with fewer nodes too.
    pub fn request(&self, name: &str) -> NewTopic {
        let mut request = NewTopic::new(name).may_grow();
        if let Some(partitions) = self.partitions {
            request = request.partitions(partitions.cast_signed());
        }
        if let Some(replication) = self.replication {
            request = request.replication_factor(replication.cast_signed());
        }
        for (key, value) in self.first_settings() {
            request = request.config(key, value);
        }
        request
    }

    /// Returns the settings of a new topic. Its defaults are unknown before it exists, so it gets all inherited values.
    fn first_settings(&self) -> Settings {
        let mut settings = self.inherited.clone();
        settings.extend(self.settings.clone());
        settings
    }

    /// Returns the settings that an existing topic must have, given the defaults that the plan changes.
    fn wanted_settings(&self, current: &TopicState, planned_defaults: &Settings) -> Settings {
        let mut settings = self.inherited.clone();
        settings.retain(|key, value| {
            current.inherited.get(key) != Some(&*value) || planned_defaults.contains_key(key)
        });
        settings.extend(self.settings.clone());
        settings
    }
}

/// A new topic that the cluster has checked.
struct Creation {
    change: Change,
    lacks_nodes: bool,
}

async fn creation(admin: &Admin, name: &str, topic: &DeclaredTopic) -> Result<Creation, Failure> {
    let request = topic.request(name);
    let mut details = Vec::new();
    let mut lacks_nodes = false;
    let mut denial = None;
    match admin.create_topic(request.clone().validate_only()).await {
        Ok(checked) => {
            let replicas = checked.replication_factor.unsigned_abs();
            let partitions = count(checked.partitions.unsigned_abs() as usize, "partition");
            details.push(format!("{partitions} × {}", count(replicas as usize, "replica")));
            lacks_nodes = topic.replication.is_some_and(|wanted| replicas < wanted);
        }
        // A request of an interrupted run has arrived since the topics were listed.
        Err(error) if error.code() == Some(ErrorCode::TopicExists) => {}
        Err(error) if error.is_access_denied() => {
            details.extend(topic.partitions.map(|number| format!("partitions: {number}")));
            details.extend(topic.replication.map(|number| format!("replication: {number}")));
            denial = Some(error);
        }
        Err(error) => return Err(topic.location.locate(error)),
    }
    details.extend(settings::describe(&Settings::new(), &topic.first_settings()));
    let change = Change::new(Action::Create, "topic", name, Operation::CreateTopic(request));
    Ok(Creation { change: Change { denial, details, ..change.at(&topic.location) }, lacks_nodes })
}

fn keeps_more_partitions(comparison: &Comparison<'_>, topic: &DeclaredTopic, current: &TopicState) -> bool {
    comparison.options.allows_more_partitions
        && topic.partitions.is_some_and(|wanted| wanted < current.partitions)
}

async fn alteration(
    comparison: &Comparison<'_>,
    name: &str,
    topic: &DeclaredTopic,
    nodes: Option<u32>,
) -> Result<Option<Change>, Failure> {
    let &Comparison { client, cluster, .. } = comparison;
    let admin = client.admin();
    let current = &cluster.topics[name];
    let planned_defaults = cluster_settings::planned_defaults(comparison);
    let wanted_settings = if cluster.hides_settings(ResourceType::Topic, name) {
        current.settings.clone()
    } else {
        topic.wanted_settings(current, &planned_defaults)
    };
    let possible = topic.replication.zip(nodes).map(|(wanted, nodes)| wanted.min(nodes));
    let partitions = topic.partitions.filter(|_| !keeps_more_partitions(comparison, topic, current));
    let alteration = TopicAlteration {
        more_replicas: possible.filter(|wanted| *wanted > current.replicas_min),
        settings: SettingsChange::between(&current.settings, &wanted_settings),
        fewer_replicas: topic.replication.filter(|wanted| *wanted < current.replicas_max),
        partitions: partitions.filter(|wanted| *wanted != current.partitions),
    };
    let mut details = Vec::new();
    if let Some(wanted) = alteration.partitions {
        check_partitions(name, current.partitions, wanted)?;
        details.push(format!(
            "partitions: {} → {wanted}; records with a key may then go to another partition",
            current.partitions
        ));
    }
    if let Some(wanted) = alteration.more_replicas.or(alteration.fewer_replicas) {
        check_minimum(topic, wanted)?;
        let before = replica_range(current.replicas_min as usize, current.replicas_max as usize);
        details.push(format!("replication: {before} → {wanted}"));
    }
    if let Some(wanted) = alteration.fewer_replicas {
        details.push(fewer_replicas_risk(wanted as usize));
    }
    let mut denial = None;
    let mut previewed = alteration.settings.clone();
    if let Some(wanted) = alteration.more_replicas {
        unless_denied(admin.set_replication(name, wanted, true).await, &mut denial)?;
        // The cluster would judge it by the present number of replicas.
        previewed.set.remove(MIN_INSYNC_REPLICAS);
    }
    details.extend(settings::describe(&current.settings, &wanted_settings));
    if details.is_empty() {
        return Ok(None);
    }

    let mut change =
        Change::new(Action::Alter, "topic", name, Operation::AlterTopic(alteration)).at(&topic.location);
    if let Some(mut values) = changed_values(&admin, name, &previewed, &mut denial).await? {
        cluster_settings::follow(&mut values.before, &planned_defaults);
        cluster_settings::follow(&mut values.after, &planned_defaults);
        let named: Vec<String> = previewed.set.into_keys().collect();
        let preview = preview::change_settings(client, CallerChecks::OWN_USER, &values, &named).await;
        // The preview shows these keys with the values of their defaults.
        details.retain(|line| {
            !preview.changes.iter().any(|shown| line.starts_with(&format!("{}:", shown.name)))
        });
        change = change.with_preview(preview);
    }
    Ok(Some(Change { denial, details, ..change }))
}

/// Returns `None`, and keeps the error, if the user may not make a call that checks a change.
pub fn unless_denied<T>(checked: Result<T, Error>, denial: &mut Option<Error>) -> Result<Option<T>, Error> {
    match checked {
        Err(error) if error.is_access_denied() => {
            *denial = Some(error);
            Ok(None)
        }
        checked => checked.map(Some),
    }
}

/// Returns a topic's values in force before and after a change; `None` if it is empty, or if they are hidden.
async fn changed_values(
    admin: &Admin,
    name: &str,
    change: &SettingsChange,
    denial: &mut Option<Error>,
) -> Result<Option<TopicChange>, Error> {
    if change.is_empty() {
        return Ok(None);
    }
    let checked = admin.preview_alter_topic(name, change.set.clone(), change.unset.clone()).await;
    if let Some(values) = unless_denied(checked, denial)? {
        return Ok(Some(values));
    }
    // The cluster tries a change only for a user who may make it.
    let Some(before) = unless_denied(admin.topic_configs(name).await, &mut None)? else { return Ok(None) };
    let cluster_settings =
        unless_denied(cluster_settings::fetch(admin).await, &mut None)?.unwrap_or_default();
    let after = estimate(&before, change, &cluster_settings::topic_defaults(&cluster_settings));
    Ok(Some(TopicChange::new(name, before, after)))
}

/// Works out the values in force after a change. The defaults in the nodes' own configuration are unknown here.
fn estimate(before: &[TopicConfig], change: &SettingsChange, defaults: &Settings) -> Vec<TopicConfig> {
    let mut after = before.to_vec();
    for config in &mut after {
        if let Some(value) = change.set.get(&config.name) {
            config.value.clone_from(value);
            config.is_default = false;
        } else if change.unset.contains(&config.name) {
            let built_in = configs::row(&config.name).map_or("", |row| row.default);
            config.value = defaults.get(&config.name).map_or(built_in, String::as_str).to_owned();
            config.is_default = true;
        }
    }
    after
}

fn check_partitions(name: &str, current: u32, wanted: u32) -> Result<(), Failure> {
    if wanted < current {
        let message = format!("topic {name} has {current} partitions, and cannot shrink to {wanted}");
        return Err(Failure::new(Exit::Refused, message)
            .hint("correct the number, or declare a topic with another name"));
    }
    if wanted - current > ADDED_PARTITIONS_MAX {
        let message =
            format!("topic {name} has {current} partitions; add at most {ADDED_PARTITIONS_MAX} at once");
        return Err(Failure::new(Exit::Refused, message));
    }
    Ok(())
}

fn check_minimum(topic: &DeclaredTopic, replication: u32) -> Result<(), Failure> {
    match topic.settings.get(MIN_INSYNC_REPLICAS).and_then(|value| value.parse::<u32>().ok()) {
        Some(minimum) if minimum > replication => Err(Failure::usage(format_args!(
            "{MIN_INSYNC_REPLICAS} is {minimum}, but `replication` is only {replication}"
        ))),
        _ => Ok(()),
    }
}

/// Plans the deletion of the topics that neither the file, a remaining queue, a running group nor the ingest pipeline
/// need.
pub async fn prune(comparison: &Comparison<'_>, usage: &Usage, plan: &mut Plan) -> Result<(), Failure> {
    let &Comparison { client, file, cluster, options } = comparison;
    let admin = &client.admin();
    let of_queues = groups::needed_topics(file);
    let of_other_queues = groups::foreign_dead_letter_topics(comparison, usage);
    let mut surplus = Vec::new();
    for name in cluster.topics.keys().filter(|name| options.pruned.cover(name)) {
        if file.topics.contains_key(name) || of_queues.contains(&name) || is_ingest_topic(name) {
            continue;
        }
        if file.unmanaged_topics.contains(name) {
            plan.warnings.push(format!("topic {name} is not pruned, because its KafkaTopic is skipped"));
        } else if let Some(queue) = of_other_queues.get(&name) {
            plan.warnings.push(format!("topic {name} is not pruned, because queue {queue} needs it"));
        } else if let Some(group) = usage.reader_of(name) {
            plan.spare("topic", name, format_args!("group {group} reads it"));
        } else if let Some(queue) = groups::possible_dead_letter_source(comparison, name) {
            let reason =
                format!("it may take the dead letters of queue {queue}, whose settings you may not read");
            plan.spare("topic", name, reason);
        } else {
            surplus.push(name);
        }
    }
    let previews = stream::iter(surplus)
        .map(|name| async move { (name, preview::delete_topic(admin, CallerChecks::OWN_USER, name).await) });
    let mut previews = previews.buffered(REQUESTS_AT_ONCE);
    while let Some((name, preview)) = previews.next().await {
        let preview = match preview {
            // Another run was faster.
            Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => continue,
            preview => preview?,
        };
        plan.changes
            .push(Change::new(Action::Delete, "topic", name, Operation::DeleteTopic).with_preview(preview));
    }
    Ok(())
}

/// Returns the entries of the selected topics, for a file that has these `cluster_settings`.
pub fn export(
    cluster: &ClusterState,
    cluster_settings: &Settings,
    is_selected: &dyn Fn(&str) -> bool,
) -> Vec<Node> {
    let of_cluster = settings::shared(&cluster_settings::topic_defaults(cluster_settings));
    let of_nodes = NodeConfig::default().topic_defaults();
    let mut entries = Vec::new();
    for (name, topic) in cluster.topics.iter().filter(|(name, _)| is_selected(name)) {
        // The file names the values that the topic would not get by itself in a new cluster.
        let mut inherited = topic.inherited.clone();
        let own = settings::shared(&topic.settings);
        for expected in topic_values(&own, None, &of_cluster, &of_nodes, topic.present_replicas) {
            if inherited.get(expected.key.name).is_some_and(|value| **value == *expected.value) {
                inherited.remove(expected.key.name);
            }
        }
        let mut entry = TableBuilder::default();
        entry.text("name", name);
        entry.text("partitions", topic.partitions);
        entry.text("replication", topic.replicas_max);
        entry.table("config", topic.settings.clone());
        entry.table("inherited", inherited);
        entries.push(entry.build());
    }
    entries
}
