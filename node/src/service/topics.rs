//! Operations on topics: listing, creation, deletion, partitions and configuration.

use super::{Caller, TopicRef};
use crate::access::Resource;
use crate::config::TopicValue;
use crate::controller::settings::Settings;
use crate::controller::{CreatedTopic, NewTopic};
use crate::error::ServeError;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use strandline_metadata::AclOperation::{Alter, AlterConfigs, Create, Delete, Describe, DescribeConfigs};
use strandline_metadata::{Image, Topic};
use strandline_record::BrokerId;

/// Maximum topics that one request may create implicitly.
const MAX_AUTO_CREATED: usize = 100;
/// The topics with the state of Kafka's brokers. A tool that reads one would wait forever on an empty topic.
const KAFKA_INTERNAL: [&str; 4] =
    ["__cluster_metadata", "__consumer_offsets", "__share_group_state", "__transaction_state"];

impl Caller {
    /// Whether a list may contain this topic.
    pub fn sees_topic(&self, name: &str) -> bool {
        self.sees(Describe, Resource::Topic(name))
    }

    /// Returns the topics that the client may describe, in the order of their names.
    pub fn visible_topics<'i>(&self, image: &'i Image) -> impl Iterator<Item = &'i Arc<Topic>> {
        image
            .topic_ids
            .values()
            .filter_map(|id| image.topics.get(id))
            .filter(|topic| self.sees_topic(&topic.name))
    }

    /// Checks the permission to create topics in the cluster, or else this one.
    pub fn may_create(&self, name: &str) -> Result<(), ServeError> {
        match self.sees(Create, Resource::Cluster) {
            true => self.may_for(Create, Resource::Cluster, &format!("topic {name}")),
            false => self.may(Create, Resource::Topic(name)),
        }
    }

    /// Creates a topic. With `may_grow`, it starts with fewer replicas if the cluster has too few nodes.
    pub async fn create_topic(&self, new: NewTopic, may_grow: bool) -> Result<CreatedTopic, ServeError> {
        self.may_create(&new.name)?;
        match may_grow {
            true => self.service.controller.create_growing_topic(new).await,
            false => self.service.controller.create_topic(new).await,
        }
    }

    /// Creates missing topics on first use, if the node is configured to. Returns those that the client may
    /// describe but not create.
    pub async fn auto_create(&self, names: &[String]) -> BTreeSet<String> {
        let mut denied = BTreeSet::new();
        let is_missing = |name: &&String| self.context().image().topic_by_name(name).is_none();
        let missing: Vec<&String> = names.iter().filter(is_missing).take(MAX_AUTO_CREATED).collect();
        let context = self.context();
        let is_enabled =
            || Settings::of(&context.image(), context.id).over(&context.config).auto_create_topics_enable;
        if missing.is_empty() || !is_enabled() {
            return denied;
        }
        for name in missing {
            if !self.sees_topic(name) || KAFKA_INTERNAL.contains(&name.as_str()) {
                continue;
            }
            let new = NewTopic {
                name: name.clone(),
                partitions: None,
                replication: None,
                assignments: None,
                configs: BTreeMap::new(),
                validate_only: false,
            };
            match self.create_topic(new, false).await {
                Ok(_) => {}
                Err(ServeError::Denied { .. }) => drop(denied.insert(name.clone())),
                Err(error) => tracing::debug!(topic = %name, %error, "cannot create the topic on first use"),
            }
        }
        denied
    }

    /// Deletes a topic and returns it.
    pub async fn delete_topic(&self, topic: TopicRef<'_>) -> Result<Arc<Topic>, ServeError> {
        // The permission comes first, so that a client without it cannot cause a Raft read for each topic that it
        // names.
        match topic {
            TopicRef::Name(name) => self.may(Delete, Resource::Topic(name))?,
            TopicRef::Id(_) => self.topic(&self.context().image(), Delete, topic).map(drop)?,
        }
        // An older image could lack a topic that was created through another node.
        let image = self.service.newest_image().await?;
        let topic = match topic {
            TopicRef::Name(name) => {
                image.topic_by_name(name).ok_or_else(|| ServeError::UnknownTopic(name.to_owned()))?
            }
            TopicRef::Id(id) => image.topics.get(&id).ok_or(ServeError::UnknownPartition)?,
        };
        self.service.controller.delete_topic(topic.id).await.map(|()| topic.clone())
    }

    /// Raises the number of partitions to `total`. `chosen` holds the replicas of each new one.
    pub async fn add_partitions(
        &self,
        name: &str,
        total: i32,
        chosen: Option<Vec<Vec<BrokerId>>>,
        validate_only: bool,
    ) -> Result<(), ServeError> {
        self.may(Alter, Resource::Topic(name))?;
        let outcome = self.service.controller.add_partitions(name, total, chosen, validate_only).await;
        if !validate_only {
            self.audit_outcome(
                &outcome,
                Alter,
                Resource::Topic(name),
                &[format!("raised the partitions to {total}")],
            );
        }
        outcome
    }

    /// Returns every key of a topic with its value in force.
    pub fn topic_configs(&self, name: &str) -> Result<Vec<TopicValue>, ServeError> {
        let image = self.context().image();
        let topic = self.topic(&image, DescribeConfigs, TopicRef::Name(name))?;
        Ok(self.values_in(&image, topic))
    }

    pub async fn alter_topic(
        &self,
        name: &str,
        set: BTreeMap<String, String>,
        unset: Vec<String>,
        validate_only: bool,
    ) -> Result<(), ServeError> {
        self.may(AlterConfigs, Resource::Topic(name))?;
        let mut changes: Vec<String> =
            set.iter().map(|(key, value)| format!("set {key}={}", value.trim())).collect();
        changes.extend(unset.iter().map(|key| format!("unset {key}")));
        let outcome = self.service.controller.alter_topic(name, set, unset, validate_only).await;
        if !validate_only {
            self.audit_outcome(&outcome, AlterConfigs, Resource::Topic(name), &changes);
        }
        outcome
    }
}
