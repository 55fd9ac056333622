//! Views of a cluster for monitoring: the state of one node at a time, and the end offsets of many partitions
//! with one request to each leader.
//!
//! These calls neither retry nor change the client's metadata cache, because a node that does not respond is a
//! result here.

use super::Admin;
use crate::error::{Error, Result};
use crate::inner::call_in_task;
use crate::metadata::{Broker, TopicDescription};
use crate::types::{TopicPartition, id_bytes, id_from};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use strandline_wire::v1;

/// Maximum number of partitions in one request for end offsets.
const PARTITIONS_A_REQUEST: usize = 2_000;
/// Number of leaders that are asked concurrently.
const CONCURRENCY: usize = 16;

/// The metadata of the cluster as one node knows it. Of two views, the one with the larger `metadata_index`
/// is newer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeView {
    /// Id of the cluster.
    pub cluster_id: String,
    /// Raft log index of the metadata.
    pub metadata_index: u64,
    /// Node id of the controller, as far as this node knows.
    pub controller: Option<u64>,
    /// Registered brokers, ordered by id.
    pub brokers: Vec<Broker>,
    /// Topics ordered by name, if they were requested. Invalid descriptions are left out.
    pub topics: Vec<TopicDescription>,
}

/// The questions to the leaders, besides the ends of their partitions.
pub(super) struct LeaderQuery<'a> {
    pub with_sizes: bool,
    /// The next offsets of a reader. If given, only their partitions are looked up.
    pub unread_from: Option<&'a BTreeMap<TopicPartition, i64>>,
}

impl Admin {
    /// Returns the bootstrap addresses of the client.
    pub fn bootstrap_addresses(&self) -> Vec<Arc<str>> {
        self.client.inner.options.bootstrap.clone()
    }

    /// Returns the metadata of the node at `address`; with `topics`, including all topics. Waits no longer
    /// than `within`.
    ///
    /// # Errors
    /// Returns an error if the node refuses the request or does not respond in time. It may be down, starting
    /// or unreachable.
    pub async fn node_view(&self, address: &str, topics: bool, within: Duration) -> Result<NodeView> {
        let mut wire = self.client.inner.wire(address)?;
        let request = v1::MetadataRequest { all_topics: topics, ..Default::default() };
        let response = match tokio::time::timeout(within, call_in_task(wire.metadata(request))).await {
            Ok(Ok(response)) => response.into_inner(),
            Ok(Err(status)) => return Err(Error::from_status(&status, address).without_effect()),
            Err(_) => {
                return Err(Error::timed_out(format!("{address} did not respond within {within:?}")));
            }
        };
        let mut brokers: Vec<Broker> = response.brokers.iter().map(Broker::from).collect();
        brokers.sort_by_key(|broker| broker.id);
        let mut topics: Vec<_> =
            response.topics.iter().filter_map(|topic| TopicDescription::parse(topic).ok()).collect();
        topics.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(NodeView {
            cluster_id: response.cluster_id,
            metadata_index: response.metadata_index,
            controller: response.controller_id,
            brokers,
            topics,
        })
    }

    /// Returns the high watermarks of all partitions of `topics`. Each leader among `brokers` is asked once.
    /// Partitions without a leader, and those whose leader does not respond within `within`, are left out.
    pub async fn high_watermarks(
        &self,
        brokers: &[Broker],
        topics: &[TopicDescription],
        within: Duration,
    ) -> BTreeMap<TopicPartition, i64> {
        self.ask_leaders(brokers, topics, within, false, |found| Some(found.offset)).await
    }

    /// Like [`high_watermarks`](Self::high_watermarks), for the bytes that each partition takes on its leader's disk.
    /// Needs `Describe` on the cluster. Partitions whose leader runs an older release are left out.
    pub async fn log_sizes(
        &self,
        brokers: &[Broker],
        topics: &[TopicDescription],
        within: Duration,
    ) -> BTreeMap<TopicPartition, u64> {
        self.ask_leaders(brokers, topics, within, true, |found| found.size_bytes).await
    }

    pub(super) async fn ask_leaders<T>(
        &self,
        brokers: &[Broker],
        topics: &[TopicDescription],
        within: Duration,
        with_sizes: bool,
        value: fn(&v1::ListOffsetsResult) -> Option<T>,
    ) -> BTreeMap<TopicPartition, T> {
        let query = LeaderQuery { with_sizes, unread_from: None };
        let results = self.query_leaders(brokers, topics, within, query).await;
        results.into_iter().filter_map(|(tp, found)| Some((tp, value(&found)?))).collect()
    }

    /// Returns the leaders' successful results for the ends of partitions.
    pub(super) async fn query_leaders(
        &self,
        brokers: &[Broker],
        topics: &[TopicDescription],
        within: Duration,
        query: LeaderQuery<'_>,
    ) -> BTreeMap<TopicPartition, v1::ListOffsetsResult> {
        use futures::stream::StreamExt;
        let LeaderQuery { with_sizes, unread_from } = query;
        let mut names = BTreeMap::new();
        let mut wanted: BTreeMap<u64, Vec<v1::ListOffsetsPartition>> = BTreeMap::new();
        for topic in topics {
            names.insert(topic.id, topic.name.clone());
            for partition in &topic.partitions {
                let Some(leader) = partition.leader else { continue };
                let tp = TopicPartition::new(topic.name.clone(), partition.partition);
                if unread_from.is_some_and(|offsets| !offsets.contains_key(&tp)) {
                    continue;
                }
                wanted.entry(leader).or_default().push(v1::ListOffsetsPartition {
                    topic_id: id_bytes(topic.id),
                    partition: partition.partition,
                    leader_epoch: -1,
                    timestamp_ms: crate::types::OffsetSpec::Latest.wire(),
                    unread_from: unread_from.map(|offsets| offsets[&tp]),
                });
            }
        }
        let requests = wanted.into_iter().filter_map(|(leader, partitions)| {
            let broker = brokers.iter().find(|broker| broker.id == leader && !broker.grpc.is_empty())?;
            Some((broker.grpc.clone(), partitions))
        });
        let responses = futures::stream::iter(requests)
            .map(|(address, partitions)| async move {
                let mut results = Vec::with_capacity(partitions.len());
                let Ok(wire) = self.client.inner.wire(&address) else { return results };
                for some in partitions.chunks(PARTITIONS_A_REQUEST) {
                    let request = v1::ListOffsetsRequest {
                        partitions: some.to_vec(),
                        with_sizes,
                        check_bucket: false,
                        isolation: crate::Isolation::Uncommitted.wire(),
                    };
                    let mut wire = wire.clone();
                    match tokio::time::timeout(within, call_in_task(wire.list_offsets(request))).await {
                        Ok(Ok(response)) => results.extend(response.into_inner().partitions),
                        _ => break,
                    }
                }
                results
            })
            .buffer_unordered(CONCURRENCY)
            .collect::<Vec<_>>()
            .await;
        let found =
            responses.into_iter().flatten().filter(|found| found.error.is_none() && found.offset >= 0);
        let named = found.filter_map(|found| {
            let topic = names.get(&id_from(&found.topic_id)?)?.clone();
            Some((TopicPartition { topic, partition: found.partition }, found))
        });
        named.collect()
    }
}
