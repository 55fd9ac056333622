//! Clusters with a simulated bucket.

pub use super::linked::{Side, eventually};
pub use strandline_testbed::bucket::SimBucket;

use super::wire::Wire;
use super::{Node, client, steady_cluster};
use kafka_protocol::messages::ListOffsetsRequest;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use std::time::Duration;
use strandline_client::Client;
use strandline_kafka::requests::topic_name;
use strandline_testbed::bucket::SMALL_SIZES;
use strandline_testbed::{block_on, wall_clock_ms};

/// A topic that keeps all records, and none of them locally once they are uploaded.
pub const TIERED: &[(&str, &str)] = &[
    ("remote.storage.enable", "true"),
    ("segment.bytes", "4096"),
    ("local.retention.ms", "1"),
    ("retention.ms", "-1"),
];

// The special timestamps of ListOffsets.
pub const LOG_END: i64 = -1;
pub const LOG_START: i64 = -2;
pub const LOCAL_START: i64 = -4;
pub const LAST_UPLOADED: i64 = -5;

/// Starts a cluster with a bucket, and runs a test with both.
pub fn on_tiered_cluster(count: u64, test: impl AsyncFnOnce(&mut Side, &SimBucket)) {
    on_tiered_cluster_with(count, |_| {}, test);
}

/// Like [`on_tiered_cluster`], with a change of each node before it starts.
pub fn on_tiered_cluster_with(
    count: u64,
    change: fn(&mut Node),
    test: impl AsyncFnOnce(&mut Side, &SimBucket),
) {
    let (mut side, bucket) = start(count, change);
    block_on(test(&mut side, &bucket));
}

fn start(count: u64, change: fn(&mut Node)) -> (Side, SimBucket) {
    let mut nodes = steady_cluster(count, 13);
    let bucket = SimBucket::default();
    for node in &mut nodes {
        node.use_bucket(&bucket);
        change(node);
        node.start();
    }
    block_on(async {
        for node in &nodes {
            client(node, nodes.len()).await;
            Wire::connect(node).await;
        }
    });
    (Side { nodes }, bucket)
}

impl Node {
    /// Gives the node a bucket from its next start on, with small objects and short intervals.
    pub fn use_bucket(&mut self, bucket: &SimBucket) {
        (self.bucket, self.tier_sizes) = (Some(bucket.connect()), SMALL_SIZES);
        self.config.remote_log_location = Some("/bucket".to_owned());
        self.config.remote_log_upload_interval = Duration::from_millis(200);
        self.config.remote_log_delete_delay = Duration::from_secs(5);
        self.config.log_retention_check_interval = Duration::from_millis(200);
    }

    /// The handle whose faults hit only this node.
    pub fn bucket(&self) -> &SimBucket {
        self.bucket.as_ref().expect("the node has a bucket")
    }
}

impl Side {
    /// A new client of the SDK.
    pub fn sdk(&self) -> Client {
        super::sdk(&self.running().map(Node::grpc).collect::<Vec<_>>().join(","))
    }

    /// Writes different records of 1 KiB, each in its own batch. Returns their offsets and values.
    pub async fn fill(&self, topic: &str, partition: i32, count: usize) -> Vec<(i64, String)> {
        let mut records = Vec::new();
        for _ in 0..count {
            let value = format!("{:.<1024}", wall_clock_ms());
            records.push((self.write(topic, partition, &[&value]).await, value));
        }
        records
    }

    pub async fn alter(&self, topic: &str, configs: &[(&str, &str)]) -> Result<(), String> {
        let set = configs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
        self.sdk().admin().alter_topic(topic, set, []).await.map_err(|error| error.to_string())
    }

    /// The index in `nodes` of a partition's leader.
    pub async fn leader(&self, topic: &str, partition: i32) -> usize {
        self.list_offset(topic, partition, LOG_END).await.0
    }

    /// The response to ListOffsets for a time, or for a constant such as [`LOG_START`].
    pub async fn offset(&self, topic: &str, partition: i32, timestamp: i64) -> i64 {
        self.list_offset(topic, partition, timestamp).await.1
    }

    /// Waits until [`Side::offset`] has reached a value, and returns it.
    pub async fn await_offset(&self, topic: &str, partition: i32, timestamp: i64, at_least: i64) -> i64 {
        eventually(async || match self.offset(topic, partition, timestamp).await {
            offset if offset >= at_least => Ok(offset),
            offset => {
                Err(format!("ListOffsets {timestamp} of {topic}-{partition} is {offset}, not {at_least}"))
            }
        })
        .await
    }

    async fn list_offset(&self, topic: &str, partition: i32, timestamp: i64) -> (usize, i64) {
        let asked = ListOffsetsPartition::default().with_partition_index(partition).with_timestamp(timestamp);
        let asked = ListOffsetsTopic::default().with_name(topic_name(topic)).with_partitions(vec![asked]);
        let request = ListOffsetsRequest::default().with_replica_id((-1).into()).with_topics(vec![asked]);
        eventually(async || {
            let mut codes = Vec::new();
            for (index, node) in self.nodes.iter().enumerate().filter(|(_, node)| node.running.is_some()) {
                let response = Wire::introduced(node).await.ask(9, &request).await;
                match &response.topics[0].partitions[0] {
                    found if found.error_code == 0 => return Ok((index, found.offset)),
                    refused => codes.push(refused.error_code),
                }
            }
            Err(format!("ListOffsets {timestamp} of {topic}-{partition} fails with {codes:?}"))
        })
        .await
    }
}
