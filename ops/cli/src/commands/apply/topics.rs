//! The section `topics`.

use super::REQUESTS_AT_ONCE;
use super::declaration::declare;
use super::document::{Fields, Location, Node, TableBuilder};
use super::execute::{Operation, TopicAlteration};
use super::groups;
use super::plan::{Action, Change, Comparison, Plan};
use super::settings::{self, Settings, SettingsChange};
use super::state::{ClusterState, TopicState};
use crate::commands::watch::count;
use crate::commands::watch::counted_nodes;
use crate::exit::{Exit, Failure};
use futures::stream::{self, StreamExt};
use std::collections::BTreeMap;
use strandline_backup::is_ingest_topic;
use strandline_client::{Admin, Client, ErrorCode, NewTopic};
use strandline_metadata::Rejection;
use strandline_metadata::configs::{self, MIN_INSYNC_REPLICAS};
use strandline_metadata::machine::{MAX_REPLICAS, MAX_TOPIC_PARTITIONS, check_topic_name};
use strandline_node::config::topic_value;
use strandline_operations::preview::{self, CallerChecks};

/// Most partitions that a node adds in one request, which has no dry run.
const ADDED_PARTITIONS_MAX: u32 = 10_000;

/// A topic of the file. A number that is left out is the cluster's default in a new topic, and stays otherwise.
pub struct DeclaredTopic {
    pub location: Location,
    pub partitions: Option<u32>,
    pub replication: Option<u32>,
    pub settings: Settings,
}

/// Adds the topics of a section.
pub fn read(section: &Node, topics: &mut BTreeMap<String, DeclaredTopic>) -> Result<(), Failure> {
    for fields in Fields::of_named(section, &["name", "partitions", "replication", "config"])? {
        let name = fields.require("name")?.parse(parse_name)?;
        let topic = DeclaredTopic {
            location: fields.location.clone(),
            partitions: fields.number("partitions", MAX_TOPIC_PARTITIONS)?,
            replication: fields.number("replication", MAX_REPLICAS as usize)?,
            settings: settings::read(&fields, normalize)?,
        };
        configs::validate(&settings::shared(&topic.settings))
            .map_err(|error| fields.location.mistake(error))?;
        declare(topics, &name, topic, &fields.location)?;
    }
    Ok(())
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
    let existing = file.topics.iter().filter(|(name, _)| cluster.topics.contains_key(*name));
    let alterations = stream::iter(existing).map(|(name, topic)| async move {
        let change = alteration(client, name, topic, &cluster.topics[name], nodes).await;
        change.map_err(|failure| topic.location.locate(failure))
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
        if cluster.topics.get(name).is_some_and(|current| topic.replication > Some(current.replication)) {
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
        for (key, value) in &self.settings {
            request = request.config(key, value);
        }
        request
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
    match admin.create_topic(request.clone().validate_only()).await {
        Ok(checked) => {
            let replicas = checked.replication_factor.unsigned_abs();
            let partitions = count(checked.partitions.unsigned_abs() as usize, "partition");
            details.push(format!("{partitions} × {}", count(replicas as usize, "replica")));
            lacks_nodes = topic.replication.is_some_and(|wanted| replicas < wanted);
        }
        // A request of an interrupted run has arrived since the topics were listed.
        Err(error) if error.code() == Some(ErrorCode::TopicExists) => {}
        Err(error) => return Err(topic.location.locate(error)),
    }
    details.extend(settings::describe(&Settings::new(), &topic.settings));
    let change = Change::new(Action::Create, "topic", name, Operation::CreateTopic(request));
    Ok(Creation { change: change.at(&topic.location).with_details(details), lacks_nodes })
}

async fn alteration(
    client: &Client,
    name: &str,
    topic: &DeclaredTopic,
    current: &TopicState,
    nodes: Option<u32>,
) -> Result<Option<Change>, Failure> {
    let admin = client.admin();
    let possible = topic.replication.zip(nodes).map(|(wanted, nodes)| wanted.min(nodes));
    let alteration = TopicAlteration {
        more_replicas: possible.filter(|wanted| *wanted > current.replication),
        settings: SettingsChange::between(&current.settings, &topic.settings),
        fewer_replicas: topic.replication.filter(|wanted| *wanted < current.replication),
        partitions: topic.partitions.filter(|wanted| *wanted != current.partitions),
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
        details.push(format!("replication: {} → {wanted}", current.replication));
    }
    let mut previewed = alteration.settings.clone();
    if let Some(wanted) = alteration.more_replicas {
        admin.set_replication(name, wanted, true).await?;
        // The cluster would judge it by the present number of replicas.
        previewed.set.remove(MIN_INSYNC_REPLICAS);
    }
    details.extend(settings::describe(&current.settings, &topic.settings));
    if details.is_empty() {
        return Ok(None);
    }

    let change =
        Change::new(Action::Alter, "topic", name, Operation::AlterTopic(alteration)).at(&topic.location);
    if previewed.is_empty() {
        return Ok(Some(change.with_details(details)));
    }
    let named: Vec<String> = previewed.set.keys().cloned().collect();
    let values = admin.preview_alter_topic(name, previewed.set, previewed.unset).await?;
    let preview = preview::change_settings(client, CallerChecks::OWN_USER, &values, &named).await;
    // The preview shows these keys with the values of their defaults.
    details.retain(|line| !preview.changes.iter().any(|shown| line.starts_with(&format!("{}:", shown.name))));
    Ok(Some(change.with_details(details).with_preview(preview)))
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

/// Plans the deletion of the topics that neither the file, a remaining queue nor the ingest pipeline need.
pub async fn prune(comparison: &Comparison<'_>, plan: &mut Plan) -> Result<(), Failure> {
    let &Comparison { client, file, cluster, pruned } = comparison;
    let admin = &client.admin();
    let of_queues = groups::needed_topics(file);
    let of_other_queues = groups::foreign_dead_letter_topics(comparison);
    let mut surplus = Vec::new();
    for name in cluster.topics.keys().filter(|name| pruned.cover(name)) {
        if file.topics.contains_key(name) || of_queues.contains(&name) || is_ingest_topic(name) {
            continue;
        }
        match of_other_queues.get(&name) {
            Some(queue) => {
                plan.warnings.push(format!("topic {name} is not pruned, because queue {queue} needs it"))
            }
            None => surplus.push(name),
        }
    }
    let previews = stream::iter(surplus)
        .map(|name| async move { (name, preview::delete_topic(admin, CallerChecks::OWN_USER, name).await) });
    let mut previews = previews.buffered(REQUESTS_AT_ONCE);
    while let Some((name, preview)) = previews.next().await {
        plan.changes
            .push(Change::new(Action::Delete, "topic", name, Operation::DeleteTopic).with_preview(preview?));
    }
    Ok(())
}

/// Returns the entries of the selected topics.
pub fn export(cluster: &ClusterState, is_selected: &dyn Fn(&str) -> bool) -> Vec<Node> {
    let mut entries = Vec::new();
    for (name, topic) in cluster.topics.iter().filter(|(name, _)| is_selected(name)) {
        let mut entry = TableBuilder::default();
        entry.text("name", name);
        entry.text("partitions", topic.partitions);
        entry.text("replication", topic.replication);
        entry.table("config", topic.settings.clone());
        entries.push(entry.build());
    }
    entries
}
