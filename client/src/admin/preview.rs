//! Dry runs of changes to settings. They are separate calls, because an older node would ignore a flag and make the
//! change.

use super::Admin;
use super::topics::TopicConfig;
use crate::call::Effect;
use crate::error::Result;
use strandline_wire::v1;

/// The settings of a topic before and after a change, including defaults. Times and sizes are plain numbers.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TopicChange {
    /// Name of the topic.
    pub topic: String,
    /// The values in force.
    pub before: Vec<TopicConfig>,
    /// The values that would be in force.
    pub after: Vec<TopicConfig>,
}

impl TopicChange {
    /// Describes a change that the caller has worked out itself.
    pub fn new(topic: &str, before: Vec<TopicConfig>, after: Vec<TopicConfig>) -> Self {
        TopicChange { topic: topic.to_owned(), before, after }
    }

    fn parse(wire: v1::TopicChange) -> Self {
        let parse = |all: Vec<v1::ConfigEntry>| all.into_iter().map(TopicConfig::parse).collect();
        TopicChange { topic: wire.name, before: parse(wire.before), after: parse(wire.after) }
    }
}

impl Admin {
    /// Makes the checks of [`alter_topic`](Self::alter_topic) and returns its result, without a change.
    ///
    /// # Errors
    /// Those of the change; `REJECTED` if all nodes run a release without this call.
    pub async fn preview_alter_topic(
        &self,
        name: &str,
        set: impl IntoIterator<Item = (String, String)>,
        unset: impl IntoIterator<Item = String>,
    ) -> Result<TopicChange> {
        let request = v1::AlterTopicRequest {
            name: name.to_owned(),
            set: set.into_iter().collect(),
            unset: unset.into_iter().collect(),
        };
        let mut response = self
            .operate(format!("alter topic {name}"), Effect::ReadOnly, |mut wire| {
                wire.preview_topic_configs(request.clone())
            })
            .await?;
        let missing = || crate::Error::protocol(format!("the preview lacks topic {name}"));
        response.topics.pop().map(TopicChange::parse).ok_or_else(missing)
    }

    /// Makes the checks of [`alter_node_settings`](Self::alter_node_settings), without a change. Returns the keys of
    /// retention for each topic in which they would change, if the client may describe it.
    ///
    /// # Errors
    /// Those of the change; `REJECTED` if all nodes run a release without this call.
    pub async fn preview_node_settings(
        &self,
        node: Option<u64>,
        set: impl IntoIterator<Item = (String, String)>,
        unset: impl IntoIterator<Item = String>,
    ) -> Result<Vec<TopicChange>> {
        let request = v1::AlterSettingsRequest {
            node_id: node,
            set: set.into_iter().collect(),
            unset: unset.into_iter().collect(),
        };
        let response = self
            .operate("check settings".to_owned(), Effect::ReadOnly, |mut wire| {
                wire.preview_settings(request.clone())
            })
            .await?;
        Ok(response.topics.into_iter().map(TopicChange::parse).collect())
    }
}
