//! Work queues, through the SDK. The tests use the topic `t` and the group `g`.

mod administration;
mod edges;
mod failover;
mod features;
mod operator;
mod receipts;
mod scheduling;
mod workers;

use crate::common::{Node, client, cluster};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use strandline_client::queue::{LockedRecord, Outcome, QueuePartition, QueueStatus, ReceiveOptions};
use strandline_client::{
    Client, ClientBuilder, ConsumerRecord, Error, Io, Job, NewTopic, OffsetSpec, Queue, ReadOptions, Reason,
    Record, Result, TopicPartition,
};
use strandline_testbed::{block_on, net, wall_clock_ms};
use tokio::time::{Instant, sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);
const MS: Duration = Duration::from_millis(1);
const SHORT_LOCKS: (&str, &str) = ("share.record.lock.duration.ms", "1000");
const ORDERED: (&str, &str) = ("share.ordering", "key");
const DELAYS: (&str, &str) = ("delivery.delay.max.ms", "3600000");

type Configs<'a> = &'a [(&'a str, &'a str)];

struct QueueFixture {
    nodes: Vec<Node>,
    client: Client,
}

fn builder(nodes: &[Node]) -> ClientBuilder {
    Client::builder()
        .bootstrap(nodes.iter().map(Node::grpc).collect::<Vec<_>>().join(","))
        .connector(Arc::new(|address| {
            Box::pin(async move { Ok(Box::new(net::connect(&address)?) as Box<dyn Io>) })
        }))
        .clock(Arc::new(wall_clock_ms))
        .seed(62)
}

impl QueueFixture {
    /// Starts a cluster with the topic, and gives the group settings without creating it.
    fn new(nodes: u64, partitions: i32, topic: Configs, group: Configs) -> QueueFixture {
        QueueFixture::on(cluster(nodes, 62), partitions, topic, group)
    }

    fn on(mut nodes: Vec<Node>, partitions: i32, topic: Configs, group: Configs) -> QueueFixture {
        for node in &mut nodes {
            node.config.log_retention_check_interval = 200 * MS;
            node.config.log_cleaner_backoff = 200 * MS;
            node.start();
        }
        let fixture = QueueFixture { client: builder(&nodes).build().unwrap(), nodes };
        block_on(async {
            for node in &fixture.nodes {
                client(node, fixture.nodes.len()).await;
            }
            fixture.create("t", partitions, topic).await;
            if !group.is_empty() {
                fixture.configure(group).await.unwrap();
            }
        });
        fixture
    }

    async fn create(&self, name: &str, partitions: i32, configs: Configs<'_>) {
        let topic = NewTopic::new(name).partitions(partitions).replication_factor(self.nodes.len() as i32);
        let topic = configs.iter().fold(topic, |topic, (key, value)| topic.config(*key, *value));
        self.client.admin().create_topic(topic).await.unwrap();
    }

    async fn configure(&self, configs: Configs<'_>) -> Result<()> {
        self.client.admin().alter_group_configs("g", map(configs), Vec::new()).await
    }

    async fn send(&self, records: impl IntoIterator<Item = Record>) {
        let producer = self.client.producer().build().unwrap();
        let mut handles = Vec::new();
        for record in records {
            handles.push(producer.send(record).await.unwrap());
        }
        for handle in handles {
            handle.await.unwrap();
        }
    }

    async fn queue(&self) -> Queue {
        self.client.queue("t", "g").await.unwrap()
    }

    async fn receive(&self, max: usize, wait: Duration) -> Vec<LockedRecord> {
        self.client
            .receive("t", "g", ReceiveOptions::default().max_records(max).max_wait(wait))
            .await
            .unwrap()
    }

    async fn one(&self) -> LockedRecord {
        self.receive(1, 20 * SECOND).await.pop().expect("a record within 20 s")
    }

    async fn acknowledge(&self, locked: &LockedRecord, outcome: Outcome) -> Result<()> {
        self.client.acknowledge("t", "g", vec![(locked.receipt.clone(), outcome)]).await.remove(0)
    }

    async fn acknowledge_all(&self, records: &[LockedRecord], outcome: Outcome) {
        let outcomes = records.iter().map(|locked| (locked.receipt.clone(), outcome.clone())).collect();
        self.client.acknowledge("t", "g", outcomes).await.into_iter().for_each(Result::unwrap);
    }

    /// Accepts records until none has come for two seconds, and returns them.
    async fn drain(&self) -> Vec<LockedRecord> {
        let mut all = Vec::new();
        loop {
            let records = self.receive(1000, 2 * SECOND).await;
            if records.is_empty() {
                return all;
            }
            self.acknowledge_all(&records, Outcome::Accept).await;
            all.extend(records);
        }
    }

    async fn read(&self, topic: &str) -> Vec<ConsumerRecord> {
        let partition = TopicPartition::new(topic, 0);
        self.client.read(&partition, OffsetSpec::Earliest, ReadOptions::default()).await.unwrap().records
    }

    /// The state of the group in partition 0.
    async fn describe(&self) -> QueuePartition {
        self.client.admin().describe_queue("g").await.unwrap().partitions.remove(0)
    }

    async fn status(&self) -> QueueStatus {
        self.describe().await.status.expect("the leader responds")
    }

    /// Index of the node that leads partition 0.
    async fn leader(&self) -> usize {
        self.client.admin().describe_topic("t").await.unwrap().partitions[0].leader.unwrap() as usize - 1
    }

    async fn kill_leader(&mut self) {
        let leader = self.leader().await;
        self.nodes[leader].kill();
    }
}

fn map(configs: Configs) -> BTreeMap<String, String> {
    configs.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect()
}

fn record(value: impl ToString) -> Record {
    Record::to("t").value(value.to_string())
}

fn value(record: &ConsumerRecord) -> &str {
    record.value_str().unwrap().unwrap()
}

fn values(records: &[LockedRecord]) -> Vec<&str> {
    records.iter().map(|locked| value(&locked.record)).collect()
}

fn first_partition() -> TopicPartition {
    TopicPartition::new("t", 0)
}

async fn next(queue: &mut Queue) -> Job {
    timeout(20 * SECOND, queue.next()).await.expect("a job within 20 s").unwrap().unwrap()
}

#[track_caller]
fn refused<T: std::fmt::Debug>(result: Result<T>, reason: Reason, words: &str) -> Error {
    let error = result.unwrap_err();
    assert!(error.reason() == Some(reason) && error.message().contains(words), "{error:?}");
    assert!(!error.may_have_happened(), "{error:?}");
    error
}
