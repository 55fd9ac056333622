//! Compares the topics of both clusters and their numbers of partitions, and names the stored losses.

use super::{Kind, LinkLack, TopicListings, lasting, passing, unknown};
use crate::link::catalog::{describe, selects};
use crate::link::losses;
use crate::link::remote::{self, RemoteError};
use kafka_protocol::error::ResponseError::UnknownTopicOrPartition;
use strandline_core::link::catalog::{RemoteLinkState, is_on_every_cluster};
use strandline_core::link::push::local_only;
use strandline_metadata::Topic;
use strandline_metadata::links::{LinkKind, LinkRole, LinkedTopic, TopicMark};

impl TopicListings<'_> {
    /// The selected remote topics that have no local copy.
    pub(super) async fn left_out(&self) -> Result<Vec<LinkLack>, RemoteError> {
        let image = self.image;
        let link = self.link;
        let mut found = Vec::new();
        let mut names = Vec::new();
        for (name, code) in &self.remote_metadata.failed {
            if *code != UnknownTopicOrPartition && self.is_outside(name) {
                let error = RemoteError::Code(*code);
                let lack = lasting(Kind::Topic, name, format!("topic '{name}' is not copied: {error}"));
                found.push(LinkLack { may_pass: error.is_transient(), ..lack });
            }
        }
        for (name, topic) in &self.remote_metadata.topics {
            if topic.is_internal || !self.is_outside(name) {
                continue;
            }
            if image.links.is_deleted_here(&link.name, name, topic.id) {
                let message =
                    format!("topic '{name}' was deleted here, but the other cluster still has its records");
                found.push(LinkLack { there: true, ..lasting(Kind::Deleted, name, message) });
            } else {
                names.push(name.as_str());
            }
        }
        let described = describe::topics(&self.links.context, &self.remote, &names).await?;
        for name in names {
            let (why, may_pass) = match (described.get(name), image.topic_by_name(name)) {
                (Some(Ok(it)), _)
                    if link.kind == LinkKind::Strandline && it.place == Some(RemoteLinkState::NoOrigin) =>
                {
                    continue;
                }
                (_, Some(_)) if link.kind == LinkKind::Kafka && is_on_every_cluster(name) => continue,
                // The link may be about to join the two, if one side has created the topic for the other.
                (_, Some(own)) => (
                    "another topic has its name here; delete that one, or exclude the name".to_owned(),
                    own.created_at_ms > link.created_at_ms || is_on_every_cluster(name),
                ),
                (Some(Err(error)), _) if error.is_denied() => {
                    ("the link's user lacks DescribeConfigs on it; grant that there".to_owned(), false)
                }
                (Some(Err(error)), _) => (error.to_string(), true),
                _ => ("the link has not created it yet".to_owned(), true),
            };
            let lack = lasting(Kind::Topic, name, format!("topic '{name}' is not copied: {why}"));
            found.push(LinkLack { may_pass, ..lack });
        }
        Ok(found)
    }

    /// The local topics that should have a remote copy, and are not in the link.
    pub(super) fn local_only(&self) -> Vec<LinkLack> {
        let image = self.image;
        let link = self.link;
        let topics: Vec<_> = match link.kind {
            LinkKind::Kafka => local_only(image, link).collect(),
            _ if image.links.role(&link.name) == Some(LinkRole::Primary) => image.topics.values().collect(),
            _ => Vec::new(),
        };
        let lacks = topics.into_iter().filter(|topic| self.is_outside(&topic.name)).map(|topic| {
            let name = &topic.name;
            let message =
                format!("topic '{name}' has no copy on the other cluster; see `status`, or exclude the name");
            LinkLack { there: true, ..passing(Kind::Topic, name, message) }
        });
        lacks.collect()
    }

    /// Whether the link selects a topic that does not belong to it.
    fn is_outside(&self, name: &str) -> bool {
        let linked = self.image.topic_by_name(name).and_then(|topic| self.image.links.topic(topic.id));
        self.is_asked(name) && selects(self.link, name) && linked.is_none_or(|it| it.link != self.link.name)
    }

    /// The topics of the link that are gone remotely, have stopped, or have another number of partitions.
    pub(super) fn unequal_topics(&self) -> Vec<LinkLack> {
        self.members().into_iter().filter_map(|(topic, linked)| self.compare_topic(topic, linked)).collect()
    }

    fn compare_topic(&self, topic: &Topic, linked: &LinkedTopic) -> Option<LinkLack> {
        let name = &*topic.name;
        let is_sent_to_remote = self.is_sent_to_remote(topic, linked);
        if !self.remote_metadata.topics.contains_key(name) {
            return Some(
                match self.remote_metadata.failed.get(name).filter(|code| **code != UnknownTopicOrPartition) {
                    Some(code) => unknown(&format!("topic '{name}'"), RemoteError::Code(*code)),
                    None if is_sent_to_remote && linked.mark != Some(TopicMark::Deleted) => {
                        let message = format!("topic '{name}' does not exist on the other cluster");
                        LinkLack { there: true, ..passing(Kind::Topic, name, message) }
                    }
                    None => {
                        let message = format!(
                            "topic '{name}' was deleted on the other cluster; only this one has its records"
                        );
                        LinkLack {
                            there: true,
                            ..lasting(
                                if is_sent_to_remote { Kind::Topic } else { Kind::Deleted },
                                name,
                                message,
                            )
                        }
                    }
                },
            );
        }
        let Some(remote_topic) = self.counterpart(topic, linked) else {
            let mark = linked.mark.clone().filter(|_| linked.is_stopped()).unwrap_or(TopicMark::Recreated);
            return Some(lasting(Kind::Stopped, name, format!("topic '{name}' has stopped: {mark}")));
        };
        let own = topic.partitions as usize;
        let other = remote_topic.partitions.len();
        let counts = format!("the number of partitions of topic '{name}' is {own} here and {other} there");
        if own < other && !linked.state.pulls() && self.link.kind == LinkKind::Kafka {
            let remedy = "add the others here, then run `strandline migrate strays --add`";
            return Some(lasting(Kind::Partitions, name, format!("{counts}; {remedy}")));
        }
        (own < other || own > other && is_sent_to_remote)
            .then(|| LinkLack { there: own > other, ..passing(Kind::Partitions, name, counts) })
    }

    /// The remote topic, unless the link has stopped it or it is another one of the same name.
    pub(super) fn counterpart(&self, topic: &Topic, linked: &LinkedTopic) -> Option<&remote::Topic> {
        let remote_topic = self.remote_metadata.topics.get(&*topic.name).filter(|_| !linked.is_stopped())?;
        // A mirror may make its copy anew.
        let is_copy = self.link.kind == LinkKind::Strandline && !linked.state.pulls();
        (is_copy || remote_topic.id.zip(linked.remote_id).is_none_or(|(id, known)| id == known))
            .then_some(remote_topic)
    }

    /// Whether the other cluster should get the records that are written locally.
    pub(super) fn is_sent_to_remote(&self, topic: &Topic, linked: &LinkedTopic) -> bool {
        !linked.state.pulls() && (self.link.kind == LinkKind::Strandline || self.image.links.pushes(topic.id))
    }

    /// The losses that the link has stored.
    pub(super) fn losses(&self) -> Vec<LinkLack> {
        let missed = losses::missed(self.image, &self.link.name);
        let mut found = Vec::new();
        for (topic, linked) in self.members() {
            let name = &*topic.name;
            let accept = "accept that with `verify --accept-losses`";
            if let Some(mark @ TopicMark::StaleKeys) = &linked.mark {
                let again = if linked.state.pulls() { "copy it anew with `start --again`, or " } else { "" };
                found.push(lasting(
                    Kind::StaleKeys,
                    name,
                    format!("topic '{name}': {mark}; {again}{accept}"),
                ));
            }
            for (is_remote, text) in missed.get(&topic.id).into_iter().flatten() {
                let lack = lasting(Kind::Missed, name, format!("topic '{name}': {text}; {accept}"));
                found.push(LinkLack { there: *is_remote, ..lack });
            }
        }
        found
    }
}
