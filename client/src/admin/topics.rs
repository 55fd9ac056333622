//! Topics, their configuration, and the contents of their partitions.

use super::Admin;
use crate::call::{Effect, Via};
use crate::error::{Error, ErrorCode, Result};
use crate::metadata::TopicDescription;
use crate::offsets::ListedOffset;
use crate::resolve::TopicRequirements;
use crate::types::{OffsetSpec, TopicId, TopicPartition, id_bytes, id_from, millis};
use futures::future::BoxFuture;
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline_wire::v1;

/// Options for a new topic. Passed to [`Admin::create_topic`].
#[derive(Clone, Debug)]
#[must_use]
pub struct NewTopic {
    name: String,
    partitions: i32,
    replication_factor: i32,
    configs: BTreeMap<String, String>,
    validate_only: bool,
    may_grow: bool,
}

impl NewTopic {
    /// Creates options with the cluster's default numbers of partitions and replicas.
    pub fn new(name: impl Into<String>) -> Self {
        NewTopic {
            name: name.into(),
            partitions: -1,
            replication_factor: -1,
            configs: BTreeMap::new(),
            validate_only: false,
            may_grow: false,
        }
    }

    /// Sets the number of partitions. Default: the broker's `num.partitions`.
    pub fn partitions(mut self, partitions: i32) -> Self {
        self.partitions = partitions;
        self
    }

    /// Sets the number of replicas of each partition. Default: the broker's `default.replication.factor`; a
    /// smaller cluster begins with one on each node, and adds the others when nodes join.
    pub fn replication_factor(mut self, replicas: i32) -> Self {
        self.replication_factor = replicas;
        self
    }

    /// Lets the topic begin with fewer replicas if the cluster has too few nodes. It gets the others when nodes join.
    pub fn may_grow(mut self) -> Self {
        self.may_grow = true;
        self
    }

    /// Sets a configuration key. The names are Kafka's, such as `retention.ms` and `min.insync.replicas`.
    /// [`Admin::topic_configs`] lists all keys.
    pub fn config(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.configs.insert(key.into(), value.into());
        self
    }

    /// Makes the call check the request without creating the topic.
    pub fn validate_only(mut self) -> Self {
        self.validate_only = true;
        self
    }
}

/// A topic that [`Admin::create_topic`] created.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CreatedTopic {
    /// Id of the topic; nil if the request was only validated.
    pub id: TopicId,
    /// Number of partitions.
    pub partitions: i32,
    /// Number of replicas of each partition.
    pub replication_factor: i32,
}

/// A configuration key of a topic and its current value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicConfig {
    /// Configuration key, for example `retention.ms`.
    pub name: String,
    /// Current value.
    pub value: String,
    /// Whether the value is the broker's default, because the topic does not set one.
    pub is_default: bool,
    /// Description of the key.
    pub documentation: String,
    /// Type of the value.
    pub value_type: String,
}

impl TopicConfig {
    pub(super) fn parse(wire: v1::ConfigEntry) -> Self {
        let v1::ConfigEntry { name, value, is_default, documentation, r#type: value_type } = wire;
        TopicConfig { name, value, is_default, documentation, value_type }
    }
}

impl Admin {
    /// Creates a topic. Returns once the cluster has agreed on it.
    ///
    /// # Errors
    /// `TOPIC_EXISTS`, `INVALID_TOPIC`, `INVALID_PARTITIONS`, `INVALID_REPLICATION_FACTOR`, `INVALID_CONFIG`.
    /// If the response was lost, the topic [may exist](crate::Error::may_have_happened).
    /// [`ErrorKind::Invalid`](crate::ErrorKind::Invalid) for 0 partitions or replicas.
    pub async fn create_topic(&self, topic: NewTopic) -> Result<CreatedTopic> {
        // Brokers take 0 for a number that is not set.
        for (option, count) in
            [("partitions", topic.partitions), ("replication_factor", topic.replication_factor)]
        {
            if count == 0 {
                return Err(Error::invalid(format!(
                    "create topic {}: {option} is 0; give at least 1, or leave the option out for the cluster's default",
                    topic.name
                )));
            }
        }
        let inner = &self.client.inner;
        let timeout = inner.options.request_timeout;
        let request = v1::CreateTopicRequest {
            name: topic.name.clone(),
            partitions: topic.partitions,
            replication_factor: topic.replication_factor,
            configs: topic.configs.into_iter().collect(),
            validate_only: topic.validate_only,
            may_grow: topic.may_grow,
            timeout_ms: millis(timeout),
        };
        let response = inner
            .call(format!("create topic {}", topic.name), Via::Any, Effect::NotIdempotent, |mut wire, _| {
                wire.create_topic(request.clone())
            })
            .await?;
        self.changed(&topic.name);
        Ok(CreatedTopic {
            id: id_from(&response.topic_id).unwrap_or_default(),
            partitions: response.partitions,
            replication_factor: response.replication_factor,
        })
    }

    /// Returns all topics, ordered by name.
    pub async fn list_topics(&self) -> Result<Vec<TopicDescription>> {
        self.all_topics(false).await
    }

    pub(super) async fn all_topics(&self, confirmed: bool) -> Result<Vec<TopicDescription>> {
        let request = v1::MetadataRequest { all_topics: true, confirmed, ..Default::default() };
        let response = self.metadata(request).await?;
        let mut topics = response.topics.iter().map(TopicDescription::parse).collect::<Result<Vec<_>>>()?;
        topics.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(topics)
    }

    /// Returns the current description of a topic. If only a broker that is cut off from its cluster responds, it may be
    /// out of date, and [`Client::unconfirmed_metadata`](crate::Client::unconfirmed_metadata) says so.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC_OR_PARTITION`.
    pub async fn describe_topic(&self, name: &str) -> Result<TopicDescription> {
        let mut request = v1::MetadataRequest { topics: vec![name.to_owned()], ..Default::default() };
        let inner = &self.client.inner;
        let deadline = inner.deadline();
        let described = topic_in(&self.metadata(request.clone()).await?, name);
        if !described.as_ref().is_err_and(|error| error.code() == Some(ErrorCode::UnknownTopicOrPartition)) {
            return described;
        }
        // The topic may just have been created through another node. Without a majority, the first response stands.
        request.confirmed = true;
        match tokio::time::timeout_at(deadline, inner.fetch_metadata(&request)).await {
            Ok(Ok(response)) => topic_in(&response, name),
            _ => described,
        }
    }

    /// Whether a topic is a read-only copy that a link fills from another cluster. Nodes of 0.4.0 or earlier never
    /// say so.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC_OR_PARTITION`.
    pub async fn is_copied_topic(&self, name: &str) -> Result<bool> {
        let request = v1::MetadataRequest { topics: vec![name.to_owned()], ..Default::default() };
        let response = self.metadata(request).await?;
        topic_in(&response, name)?;
        Ok(response.topics.iter().any(|topic| topic.is_copy))
    }

    pub(super) fn metadata(
        &self,
        request: v1::MetadataRequest,
    ) -> BoxFuture<'_, Result<v1::MetadataResponse>> {
        Box::pin(async move {
            let inner = &self.client.inner;
            let deadline = inner.deadline();
            let mut backoff = crate::backoff::Backoff::new(inner.options.retry);
            let mut last = Error::timed_out("no broker returned the cluster's metadata in time");
            loop {
                match tokio::time::timeout_at(deadline, inner.fetch_metadata(&request)).await {
                    Ok(Ok(response)) => return Ok(response),
                    Ok(Err(error)) => last = error,
                    Err(_) => {}
                }
                inner.pause(&mut backoff, deadline, last.clone()).await?;
            }
        })
    }

    /// Returns all configuration keys of a topic, including those with default values.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC_OR_PARTITION`.
    pub async fn topic_configs(&self, name: &str) -> Result<Vec<TopicConfig>> {
        let response = self
            .client
            .inner
            .call(format!("describe topic {name}"), Via::Any, Effect::ReadOnly, |mut wire, _| {
                wire.describe_topic_configs(v1::DescribeTopicConfigsRequest { name: name.to_owned() })
            })
            .await?;
        Ok(response.configs.into_iter().map(TopicConfig::parse).collect())
    }

    /// Sets the configuration keys in `set`, and resets those in `unset` to their defaults. Either all
    /// changes are made or none.
    ///
    /// # Errors
    /// `INVALID_CONFIG` for an unknown key or an invalid value; `UNKNOWN_TOPIC_OR_PARTITION`.
    pub async fn alter_topic(
        &self,
        name: &str,
        set: impl IntoIterator<Item = (String, String)>,
        unset: impl IntoIterator<Item = String>,
    ) -> Result<()> {
        let request = v1::AlterTopicRequest {
            name: name.to_owned(),
            set: set.into_iter().collect(),
            unset: unset.into_iter().collect(),
        };
        self.client
            .inner
            .call(format!("alter topic {name}"), Via::Any, Effect::Idempotent, |mut wire, _| {
                wire.alter_topic(request.clone())
            })
            .await
            .map(|_| self.changed(name))
    }

    /// Deletes a topic and its records.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC_OR_PARTITION`.
    pub async fn delete_topic(&self, name: &str) -> Result<()> {
        self.client
            .inner
            .call(format!("delete topic {name}"), Via::Any, Effect::NotIdempotent, |mut wire, _| {
                wire.delete_topic(v1::DeleteTopicRequest { name: name.to_owned() })
            })
            .await
            .map(|_| self.changed(name))
    }

    /// Increases the number of partitions to `total`. Records with the same key may go to another partition
    /// afterwards, because the partition of a key depends on the number of partitions.
    ///
    /// # Errors
    /// `INVALID_PARTITIONS` if `total` is not larger than the current number; `UNKNOWN_TOPIC_OR_PARTITION`.
    pub async fn add_partitions(&self, name: &str, total: i32) -> Result<()> {
        self.client
            .inner
            .call(format!("add partitions to {name}"), Via::Any, Effect::NotIdempotent, |mut wire, _| {
                wire.add_partitions(v1::AddPartitionsRequest { name: name.to_owned(), total })
            })
            .await
            .map(|_| self.changed(name))
    }

    /// Looks up the offset that each [`OffsetSpec`] refers to, by asking the leaders of the partitions. The
    /// [isolation](crate::Client::with_isolation) decides what [`OffsetSpec::Latest`] is. A time is also found behind an
    /// open transaction.
    ///
    /// # Errors
    /// Returns the first error. There is no partial result.
    pub async fn list_offsets(
        &self,
        partitions: impl IntoIterator<Item = (TopicPartition, OffsetSpec)>,
    ) -> Result<BTreeMap<TopicPartition, ListedOffset>> {
        let wanted: Vec<_> = partitions.into_iter().collect();
        self.client.inner.operation(self.client.list_offsets(&wanted)).await
    }

    /// Deletes the records with offsets below `before`, or all records below the high watermark if it is
    /// `None`. Returns the new log start offset.
    ///
    /// # Errors
    /// `OFFSET_OUT_OF_RANGE` if `before` is past the high watermark; `UNKNOWN_TOPIC_OR_PARTITION`.
    pub async fn delete_records(&self, partition: &TopicPartition, before: Option<i64>) -> Result<i64> {
        let inner = &self.client.inner;
        let tp = partition;
        let steps = async {
            let topic = self.known(tp).await?;
            let response = inner
                .call(
                    format!("delete records of {tp}"),
                    Via::Leader(&tp.topic, tp.partition),
                    if before.is_some() { Effect::Idempotent } else { Effect::NotIdempotent },
                    |mut wire, _| {
                        wire.delete_records(v1::DeleteRecordsRequest {
                            topic_id: id_bytes(topic.id),
                            partition: tp.partition,
                            before_offset: before.unwrap_or(-1),
                        })
                    },
                )
                .await?;
            Ok(response.log_start_offset)
        };
        inner.operation(steps).await
    }

    /// Makes the preferred replica of a partition its leader. With `unclean`, any live replica may lead if no
    /// eligible one is alive and the topic allows it (`unclean.leader.election.enable`). **Acknowledged
    /// records may be lost then.**
    pub async fn elect_leader(&self, partition: &TopicPartition, unclean: bool) -> Result<()> {
        let inner = &self.client.inner;
        let tp = partition;
        let steps = async {
            let topic = self.known(tp).await?;
            inner
                .call(format!("elect a leader of {tp}"), Via::Any, Effect::NotIdempotent, |mut wire, _| {
                    let request = v1::ElectLeaderRequest {
                        topic_id: id_bytes(topic.id),
                        partition: tp.partition,
                        unclean,
                    };
                    wire.elect_leader(request)
                })
                .await
                .map(drop)
        };
        inner.operation(steps).await
    }

    /// Moves a partition to the brokers `replicas`, of which the first is the preferred leader. Returns once
    /// the cluster has agreed on the move. The move is complete when
    /// [`PartitionDescription::reassignment`](crate::PartitionDescription::reassignment) is empty.
    pub async fn reassign(&self, partition: &TopicPartition, replicas: Vec<u64>) -> Result<()> {
        self.put_reassignment(partition, replicas, false).await
    }

    /// Cancels the move of a partition, which keeps its previous replicas.
    pub async fn cancel_reassignment(&self, partition: &TopicPartition) -> Result<()> {
        self.put_reassignment(partition, Vec::new(), true).await
    }

    fn put_reassignment<'a>(
        &'a self,
        tp: &'a TopicPartition,
        replicas: Vec<u64>,
        cancel: bool,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(self.client.inner.operation(async move {
            let topic = self.known(tp).await?;
            self.client
                .inner
                .call(format!("reassign {tp}"), Via::Any, Effect::NotIdempotent, |mut wire, _| {
                    wire.reassign(v1::ReassignRequest {
                        topic_id: id_bytes(topic.id),
                        partition: tp.partition,
                        replicas: replicas.clone(),
                        cancel,
                    })
                })
                .await
                .map(drop)
        }))
    }

    /// Returns the topic that has the name now. A change keeps its id, so no retry reaches a later topic of that name.
    pub(super) fn known<'a>(
        &'a self,
        tp: &'a TopicPartition,
    ) -> BoxFuture<'a, Result<Arc<TopicDescription>>> {
        self.client.inner.resolve(
            &tp.topic,
            TopicRequirements { current: true, ..TopicRequirements::partition(tp.partition) },
        )
    }

    /// Expires the cached description of a topic that this client has changed.
    fn changed(&self, name: &str) {
        self.client.inner.metadata.lock().expire(name);
    }
}

fn topic_in(response: &v1::MetadataResponse, name: &str) -> Result<TopicDescription> {
    match response.topics.iter().find(|topic| topic.name == name) {
        Some(topic) => TopicDescription::parse(topic),
        None => Err(Error::from_wire(Some(&v1::Error {
            code: v1::ErrorCode::UnknownTopicOrPartition as i32,
            message: format!("topic {name} does not exist"),
            ..Default::default()
        }))
        .expect("not success")),
    }
}

#[cfg(test)]
mod tests {
    use super::NewTopic;
    use crate::ErrorKind;
    use crate::mock::Broker;

    #[tokio::test]
    async fn a_topic_with_zero_partitions_or_replicas_is_refused_and_not_given_the_default() {
        let (_broker, _server, client) = Broker::start();
        let admin = client.build().unwrap().admin();
        for topic in [NewTopic::new("t").partitions(0), NewTopic::new("t").replication_factor(0)] {
            let error = admin.create_topic(topic).await.unwrap_err();
            assert_eq!(error.kind(), &ErrorKind::Invalid, "{error}");
        }
    }
}
