//! Strimzi's `KafkaTopic` and `KafkaUser`, among other resources of Kubernetes.

mod resource;
mod user;

pub use resource::Resource;

use crate::commands::apply::declaration::Declaration;
use crate::commands::apply::document::{Node, TableBuilder};
use crate::commands::watch::count;
use crate::exit::Failure;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

const GROUP: &str = "kafka.strimzi.io";
const VERSIONS: [&str; 4] = ["v1", "v1beta2", "v1beta1", "v1alpha1"];
/// The kinds of [`GROUP`] that describe servers. An unknown kind may be a misspelled topic, so it is refused.
const OTHER_KINDS: [&str; 9] = [
    "Kafka",
    "KafkaBridge",
    "KafkaConnect",
    "KafkaConnectS2I",
    "KafkaConnector",
    "KafkaMirrorMaker",
    "KafkaMirrorMaker2",
    "KafkaNodePool",
    "KafkaRebalance",
];
/// Older operators create resources for these topics of Kafka's own.
const INTERNAL_TOPICS: [&str; 3] = ["__consumer_offsets", "__transaction_state", "__share_group_state"];

/// Adds the topics and users of one Kafka cluster, and returns how many resources it has. `cluster` selects it by
/// `NAME` or `NAMESPACE/NAME`. Each resource that is left out gets a warning.
pub fn add(all: &[Resource], cluster: Option<&str>, declaration: &mut Declaration) -> Result<usize, Failure> {
    let mut skipped = Skipped::default();
    let mut candidates = Vec::new();
    for resource in all {
        if is_topic_or_user(resource)? {
            candidates.push(resource);
        } else if resource.kind != "Secret" {
            if resource.wraps_topic_or_user() {
                let kind = &resource.kind;
                let message =
                    format!("this {kind} is skipped, so --prune would delete the topics and users in it");
                let refusal =
                    resource.root.location.mistake(message).hint("apply the resources that it produces");
                declaration.prune_refusal.get_or_insert(refusal);
            }
            skipped.add(resource, "only KafkaTopic and KafkaUser are applied");
        }
    }
    let selected = select(candidates, cluster, declaration, &mut skipped)?;
    let mut users = user::Users::new(all);
    for resource in &selected {
        if resource.metadata("deletionTimestamp").is_some() {
            skipped.add(resource, "Kubernetes is deleting it");
        } else if resource.has_annotation("strimzi.io/pause-reconciliation", "true") {
            leave_alone(resource, declaration)?;
            skipped.add(resource, "strimzi.io/pause-reconciliation is true");
        } else if resource.kind == "KafkaUser" {
            users.add(resource, declaration)?;
        } else if resource.has_annotation("strimzi.io/managed", "false") {
            leave_alone(resource, declaration)?;
            skipped.add(resource, "strimzi.io/managed is false");
        } else if INTERNAL_TOPICS.contains(&topic_name(resource)?.text()?) {
            skipped.add(resource, "the topic is internal to Kafka");
        } else {
            add_topic(resource, declaration)?;
        }
    }
    for secret in users.unused_secrets() {
        skipped.add(secret, "no user takes a password from it");
    }
    declaration.warnings.extend(skipped.warnings());
    Ok(selected.len())
}

fn is_topic_or_user(resource: &Resource) -> Result<bool, Failure> {
    let Resource { api_version, kind, root } = resource;
    let (group, version) = api_version.split_once('/').unwrap_or_default();
    if kind == "KafkaTopic" || kind == "KafkaUser" {
        if group != GROUP || !VERSIONS.contains(&version) {
            return Err(root.location.mistake(format_args!(
                "a {kind} of `{api_version}` is not supported; Strimzi's has {GROUP}/v1 or {GROUP}/v1beta2"
            )));
        }
        return Ok(true);
    }
    if group == GROUP && !OTHER_KINDS.contains(&kind.as_str()) {
        return Err(root
            .location
            .mistake(format_args!("unknown kind `{kind}`; use KafkaTopic or KafkaUser")));
    }
    Ok(false)
}

/// Returns the resources of one cluster. Fails if they belong to several, and none is chosen.
fn select<'a>(
    resources: Vec<&'a Resource>,
    chosen: Option<&str>,
    declaration: &mut Declaration,
    skipped: &mut Skipped<'a>,
) -> Result<Vec<&'a Resource>, Failure> {
    let labels: BTreeSet<&str> = resources.iter().filter_map(|resource| resource.cluster()).collect();
    let namespaces: BTreeSet<&str> = resources.iter().filter_map(|resource| resource.namespace()).collect();
    let clusters: BTreeSet<String> =
        resources.iter().filter_map(|resource| resource.cluster_path()).collect();
    let clusters = Vec::from_iter(clusters).join(", ");
    let ambiguous = Failure::usage(format_args!(
        "the resources belong to several Kafka clusters: {clusters}"
    ))
    .hint("choose one with `strandline apply --strimzi-cluster NAMESPACE/NAME`, or name only its files");
    if chosen.is_none() && (labels.len() > 1 || (labels.len() == 1 && namespaces.len() > 1)) {
        return Err(ambiguous);
    }
    let mut selected = Vec::new();
    for resource in resources {
        match (resource.cluster(), chosen) {
            (None, _) if !labels.is_empty() => {
                leave_alone(resource, declaration)?;
                skipped.add(resource, "the label strimzi.io/cluster is missing");
            }
            (_, Some(chosen)) if !resource.belongs_to(chosen) => {
                // The label may be misspelled, and Strimzi keeps a topic whose label changes.
                if resource.kind == "KafkaTopic" {
                    leave_alone(resource, declaration)?;
                }
                skipped.add(resource, "--strimzi-cluster names another cluster");
            }
            _ => selected.push(resource),
        }
    }
    if chosen.is_some() && spans_namespaces(&selected) {
        return Err(ambiguous);
    }
    if let Some(chosen) = chosen
        && selected.is_empty()
    {
        let failure =
            Failure::usage(format_args!("no KafkaTopic or KafkaUser belongs to the cluster {chosen}"));
        if labels.is_empty() {
            return Err(failure);
        }
        return Err(failure.hint(format_args!("the files have {clusters}")));
    }
    Ok(selected)
}

/// Whether the topics, or the users, are in several namespaces. Each of a cluster's two operators watches only one.
fn spans_namespaces(resources: &[&Resource]) -> bool {
    let mut namespace_of_kind = BTreeMap::new();
    for resource in resources {
        if let Some(namespace) = resource.namespace()
            && *namespace_of_kind.entry(&resource.kind).or_insert(namespace) != namespace
        {
            return true;
        }
    }
    false
}

/// Keeps `--prune` from deleting what Strimzi would not touch.
fn leave_alone(resource: &Resource, declaration: &mut Declaration) -> Result<(), Failure> {
    if resource.kind == "KafkaTopic" {
        declaration.unmanaged_topics.insert(topic_name(resource)?.text()?.to_owned());
    } else {
        let message = "this KafkaUser is skipped, so --prune would delete its login and its ACLs";
        let hint = "resume its reconciliation or add its label strimzi.io/cluster, or leave out --prune";
        declaration.prune_refusal.get_or_insert(resource.root.location.mistake(message).hint(hint));
    }
    Ok(())
}

fn topic_name(resource: &Resource) -> Result<&Node, Failure> {
    let own = resource.root.member("spec").and_then(|spec| spec.member("topicName"));
    own.map_or_else(|| resource.name(), Ok)
}

fn add_topic(resource: &Resource, declaration: &mut Declaration) -> Result<(), Failure> {
    let spec = resource.spec(&["topicName", "partitions", "replicas", "config"])?;
    let location = &resource.root.location;
    let mut entry = TableBuilder::default();
    entry.copy("name", Some(topic_name(resource)?));
    entry.copy("partitions", spec.get("partitions"));
    entry.copy("replication", spec.get("replicas"));
    entry.copy("config", spec.get("config"));
    let mut document = TableBuilder::default();
    document.list("topics", vec![entry.build_at(location)]);
    declaration.add_document(&document.build_at(location), Path::new(""))
}

/// The resources that are left out, by kind and reason.
#[derive(Default)]
struct Skipped<'a>(BTreeMap<(&'a str, &'static str), Vec<&'a Resource>>);

impl<'a> Skipped<'a> {
    fn add(&mut self, resource: &'a Resource, reason: &'static str) {
        self.0.entry((&resource.kind, reason)).or_default().push(resource);
    }

    fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for ((kind, reason), resources) in &self.0 {
            let first = resources[0];
            let name = first.name().and_then(Node::text).unwrap_or("without a name");
            let mut warning = format!("{}: {kind} {name} is skipped, because {reason}", first.root.location);
            if resources.len() > 1 {
                warning += &format!(" (and {} like it)", count(resources.len() - 1, "resource"));
            }
            warnings.push(warning);
        }
        warnings
    }
}
