//! Two clusters with a link between them. The *remote* one has no link of its own unless a test starts one, so it
//! stands for Kafka.

use super::wire::{Wire, batch};
use super::{Node, channel, client, steady_cluster};
use bytes::Bytes;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::fetch_response::PartitionData;
use std::fmt::Debug;
use std::time::Duration;
use strandline_kafka::requests::{create_topic, fetch, produce, produced};
use strandline_record::{FetchedBatches, Offset, ProducerId};
use strandline_testbed::{block_on, net};
use strandline_wire::v1;
use strandline_wire::v1::links_client::LinksClient;
use tokio::time::Instant;
use tonic::transport::Channel;

/// The name of the link, on both sides.
pub const LINK: &str = "old";
const DEADLINE: Duration = Duration::from_secs(60);

/// One of the two clusters. Its methods use the nodes that run, and wait for leaders.
pub struct Side {
    pub nodes: Vec<Node>,
}

/// Starts clusters of these sizes, and runs a test with the local and the remote one. They are not linked yet.
pub fn on_two_clusters(local: u64, remote: u64, test: impl AsyncFnOnce(&mut Side, &mut Side)) {
    on_two_clusters_with(local, remote, |_| {}, test);
}

/// Like [`on_two_clusters`], with a change of each node before it starts.
pub fn on_two_clusters_with(
    local: u64,
    remote: u64,
    change: fn(&mut Node),
    test: impl AsyncFnOnce(&mut Side, &mut Side),
) {
    let mut sides =
        [(local, 11), (remote, 12)].map(|(count, seed)| Side { nodes: steady_cluster(count, seed) });
    sides.iter_mut().flat_map(|side| &mut side.nodes).for_each(|node| {
        change(node);
        node.start();
    });
    let [local, remote] = &mut sides;
    block_on(async {
        for side in [&*local, &*remote] {
            client(&side.nodes[0], side.nodes.len()).await;
            // The Kafka listeners open last.
            for node in &side.nodes {
                Wire::connect(node).await;
            }
        }
        test(local, remote).await;
    });
}

/// Repeats `attempt` until it succeeds. Panics with its last error if that takes too long.
pub async fn eventually<T, E: Debug>(mut attempt: impl AsyncFnMut() -> Result<T, E>) -> T {
    let until = Instant::now() + DEADLINE;
    loop {
        match attempt().await {
            Ok(done) => return done,
            Err(error) => assert!(Instant::now() < until, "gave up waiting: {error:#?}"),
        }
        tokio::time::sleep(Duration::from_millis(25)).await;
    }
}

/// The entry of a topic in a status, if it belongs to the link.
pub fn topic_in<'a>(status: &'a v1::LinkInfo, name: &str) -> Option<&'a v1::LinkTopicInfo> {
    status.topics.iter().find(|topic| topic.name == name)
}

impl Side {
    pub fn running(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| node.running.is_some())
    }

    /// The first node that runs.
    pub fn node(&self) -> &Node {
        self.running().next().expect("a node runs")
    }

    // ---- records ----

    /// Creates a topic with a replica on each node.
    pub async fn create_topic(&self, name: &str, partitions: i32, configs: &[(&str, &str)]) {
        let request = create_topic(name, partitions, self.nodes.len() as i16, configs);
        assert_eq!(Wire::introduced(self.node()).await.ask(7, &request).await.topics[0].error_code, 0);
    }

    /// Offers a batch to the partition's leader once, and returns its offset.
    pub async fn try_produce(
        &self,
        topic: &str,
        partition: i32,
        batch: &Bytes,
    ) -> Result<i64, ResponseError> {
        for node in self.running() {
            let response =
                Wire::introduced(node).await.ask(9, &produce(topic, partition, -1, batch.clone())).await;
            let result = produced(&response).expect("an answer for the partition");
            match ResponseError::try_from_code(result.error_code) {
                None => return Ok(result.base_offset),
                Some(ResponseError::NotLeaderOrFollower) => {}
                Some(error) => return Err(error),
            }
        }
        Err(ResponseError::NotLeaderOrFollower)
    }

    /// Writes the values as one batch, and returns its offset.
    pub async fn write(&self, topic: &str, partition: i32, values: &[&str]) -> i64 {
        let batch = batch(values);
        eventually(async || self.try_produce(topic, partition, &batch).await).await
    }

    /// Fetches committed records from the partition's leader. The response may have any error but that of a missing leader.
    pub async fn fetch(&self, topic: &str, partition: i32, offset: i64) -> PartitionData {
        let request = fetch(topic, partition, offset).with_isolation_level(1);
        eventually(async || {
            for node in self.running() {
                let mut response = Wire::introduced(node).await.ask(11, &request).await;
                let data = response.responses.remove(0).partitions.remove(0);
                if !ResponseError::try_from_code(data.error_code).is_some_and(|error| error.is_retriable()) {
                    return Ok(data);
                }
            }
            Err(format!("{topic}-{partition} has no leader"))
        })
        .await
    }

    /// The offsets and values of all committed records of a partition.
    pub async fn records(&self, topic: &str, partition: i32) -> Vec<(i64, String)> {
        let mut records = Vec::new();
        let mut from = 0;
        loop {
            let data = self.fetch(topic, partition, from).await;
            if data.error_code == ResponseError::OffsetOutOfRange.code() && data.log_start_offset > from {
                from = data.log_start_offset;
                continue;
            }
            let aborted = data.aborted_transactions.iter().flatten();
            let aborted: Vec<_> =
                aborted.map(|it| (ProducerId(it.producer_id.0), Offset(it.first_offset))).collect();
            let bytes = &data.records.unwrap_or_default();
            let read =
                FetchedBatches { bytes, from: Offset(from), upto: None, aborted: &aborted, skips: &[] };
            let batches = read.committed().batches;
            if batches.is_empty() {
                return records;
            }
            let text =
                |value: Option<Bytes>| String::from_utf8_lossy(&value.unwrap_or_default()).into_owned();
            records.extend(batches.records().map(|record| (record.offset.get(), text(record.value))));
            from = batches.end().get();
        }
    }

    /// Waits until a partition has exactly these committed records.
    pub async fn await_records(&self, topic: &str, partition: i32, expected: &[(i64, &str)]) {
        eventually(async || {
            let found = self.records(topic, partition).await;
            let is_equal =
                found.iter().map(|(offset, value)| (*offset, &**value)).eq(expected.iter().copied());
            if is_equal { Ok(()) } else { Err(found) }
        })
        .await;
    }

    // ---- the link ----

    /// A client for the calls about links.
    pub async fn links(&self) -> LinksClient<Channel> {
        let address = self.node().grpc();
        eventually(async || net::connect(&address)).await;
        LinksClient::new(channel(&address))
    }

    /// The settings of a link to this cluster, which takes it for Kafka and copies everything.
    pub fn as_source(&self) -> v1::LinkSettings {
        let bootstrap = self.nodes.iter().map(Node::kafka).collect();
        v1::LinkSettings { name: LINK.to_owned(), bootstrap, ..Default::default() }
    }

    pub async fn start_link(&self, settings: v1::LinkSettings) {
        let request = v1::StartLinkRequest { settings: Some(settings), ..Default::default() };
        assert_eq!(self.links().await.start_link(request).await.unwrap().into_inner().error, None);
    }

    /// Waits until the link's status meets a condition, and returns it.
    pub async fn await_status(&self, condition: impl Fn(&v1::LinkInfo) -> bool) -> v1::LinkInfo {
        eventually(async || {
            let request = v1::LinkStatusRequest { link: LINK.to_owned(), ..Default::default() };
            let response = self.links().await.link_status(request).await.map(tonic::Response::into_inner);
            let found = response.as_ref().ok().and_then(|it| it.links.first()).filter(|link| condition(link));
            found.cloned().ok_or_else(|| format!("{response:?}"))
        })
        .await
    }

    /// Waits until every partition of a topic meets a condition, and returns the topic's status.
    pub async fn await_partitions(
        &self,
        topic: &str,
        condition: impl Fn(&v1::LinkPartitionInfo) -> bool,
    ) -> v1::LinkTopicInfo {
        let holds = |topic: &v1::LinkTopicInfo| topic.partitions.iter().all(&condition);
        let status = self.await_status(|status| topic_in(status, topic).is_some_and(holds)).await;
        topic_in(&status, topic).expect("it was just there").clone()
    }

    pub async fn await_state(&self, topic: &str, state: v1::LinkTopicState) {
        self.await_status(|status| topic_in(status, topic).is_some_and(|topic| topic.state() == state)).await;
    }

    /// Compares a whole partition with the other side's. Returns the number of equal records and the first different offset.
    pub async fn verify(&self, topic: &str, partition: i32) -> (u64, Option<i64>) {
        let link = LINK.to_owned();
        let topic = topic.to_owned();
        let mut request = v1::VerifyLinkRequest { link, topic, partition, all: true, cursor: Bytes::new() };
        let mut records = 0;
        loop {
            let step = eventually(async || {
                let step = self.links().await.verify_link(request.clone()).await.unwrap().into_inner();
                step.error.clone().map_or(Ok(step), Err)
            });
            let step = step.await;
            records += step.records;
            if step.cursor.is_empty() {
                return (records, step.different_offset);
            }
            request.cursor = step.cursor;
        }
    }
}
