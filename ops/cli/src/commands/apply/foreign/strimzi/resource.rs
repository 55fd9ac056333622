//! The parts that all resources of Kubernetes have.

use crate::commands::apply::document::{Fields, Node, Value};
use crate::exit::Failure;

/// A document with `apiVersion` and `kind`.
pub struct Resource {
    pub(super) api_version: String,
    pub(super) kind: String,
    pub(super) root: Node,
}

impl Resource {
    /// Whether a document is meant for Kubernetes.
    pub fn recognizes(root: &Node) -> bool {
        root.member("apiVersion").is_some() || root.member("kind").is_some()
    }

    /// Adds the resource of a document, or the items of a list such as `kubectl get` prints.
    pub fn collect(root: &Node, resources: &mut Vec<Resource>) -> Result<(), Failure> {
        let (Some(api_version), Some(kind)) = (root.member("apiVersion"), root.member("kind")) else {
            return Err(root.location.mistake("a resource of Kubernetes needs `apiVersion` and `kind`"));
        };
        let kind = kind.text()?.to_owned();
        if let Some(items) = root.member("items") {
            return items.items().iter().try_for_each(|item| Resource::collect(item, resources));
        }
        resources.push(Resource { api_version: api_version.text()?.to_owned(), kind, root: root.clone() });
        Ok(())
    }

    /// Whether a topic or a user is nested in this resource, as in a `Template` of OpenShift.
    pub(super) fn wraps_topic_or_user(&self) -> bool {
        has_topic_or_user(&self.root)
    }

    /// Returns the desired state. `status` is only the operator's report.
    pub(super) fn spec(&self, keys: &[&'static str]) -> Result<Fields, Failure> {
        Fields::exactly(&self.root, &["apiVersion", "kind", "metadata", "spec", "status"])?
            .table("spec", keys)
    }

    pub(super) fn metadata(&self, key: &str) -> Option<&Node> {
        self.root.member("metadata")?.member(key)
    }

    pub(super) fn name(&self) -> Result<&Node, Failure> {
        self.metadata("name").ok_or_else(|| self.root.location.mistake("this resource needs `metadata.name`"))
    }

    pub(super) fn namespace(&self) -> Option<&str> {
        self.metadata("namespace")?.text().ok()
    }

    /// Whether the resource may be in this namespace. Without one of its own, it goes wherever it is applied.
    pub(super) fn may_be_in(&self, namespace: &str) -> bool {
        self.namespace().is_none_or(|own| own == namespace)
    }

    pub(super) fn has_annotation(&self, key: &str, value: &str) -> bool {
        let annotation = self.metadata("annotations").and_then(|annotations| annotations.member(key));
        annotation.is_some_and(|node| node.text().is_ok_and(|text| text.eq_ignore_ascii_case(value)))
    }

    /// Returns the name of the Kafka cluster whose operator reads the resource.
    pub(super) fn cluster(&self) -> Option<&str> {
        self.metadata("labels")?.member("strimzi.io/cluster")?.text().ok()
    }

    /// Returns the cluster as `NAMESPACE/NAME` or `NAME`.
    pub(super) fn cluster_path(&self) -> Option<String> {
        let cluster = self.cluster()?;
        Some(
            self.namespace().map_or_else(|| cluster.to_owned(), |namespace| format!("{namespace}/{cluster}")),
        )
    }

    /// Whether `NAMESPACE/NAME` or `NAME` is the resource's cluster.
    pub(super) fn belongs_to(&self, cluster_path: &str) -> bool {
        match cluster_path.split_once('/') {
            Some((namespace, name)) => self.may_be_in(namespace) && self.cluster() == Some(name),
            None => self.cluster() == Some(cluster_path),
        }
    }
}

fn has_topic_or_user(node: &Node) -> bool {
    let kind = node.member("kind").and_then(|kind| kind.text().ok());
    // A reference to an owner has a kind too, but no metadata.
    if matches!(kind, Some("KafkaTopic" | "KafkaUser")) && node.member("metadata").is_some() {
        return true;
    }
    match &node.value {
        Value::Null | Value::Text(_) => false,
        Value::List(items) => items.iter().any(has_topic_or_user),
        Value::Table(members) => members.iter().any(|(_, member)| has_topic_or_user(member)),
    }
}
