//! Dry runs of changes to settings. Each returns the image as it is, and as the change would leave it.

use super::Caller;
use crate::access::Resource;
use crate::config::{TopicValue, topic_values};
use crate::controller::settings::{self, SettingsChange};
use crate::error::ServeError;
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline_metadata::AclOperation::AlterConfigs;
use strandline_metadata::{Image, Topic};
use strandline_record::{PartitionId, TopicPartition};

impl Caller {
    pub async fn preview_topic(
        &self,
        name: &str,
        set: BTreeMap<String, String>,
        unset: Vec<String>,
    ) -> Result<(Arc<Image>, Image), ServeError> {
        self.may(AlterConfigs, Resource::Topic(name))?;
        self.service.controller.preview_topic(name, set, unset).await
    }

    /// Needs the same permission as [`alter_settings`](Self::alter_settings), which the front checks.
    pub async fn preview_settings(&self, change: SettingsChange) -> Result<(Arc<Image>, Image), ServeError> {
        settings::preview(self.context(), change).await
    }

    /// Returns every key of a topic with its value in force in this image. Checks no permission.
    pub fn values_in(&self, image: &Image, topic: &Topic) -> Vec<TopicValue> {
        let first = TopicPartition { topic: topic.id, partition: PartitionId(0) };
        let replication = image.partition(first).map_or(1, |partition| partition.target_replication());
        let inherited = image.inherited_configs.get(&topic.id);
        let defaults = self.context().own_topic_defaults(image);
        topic_values(&topic.configs, inherited, &image.cluster_defaults(), defaults, replication)
    }
}
