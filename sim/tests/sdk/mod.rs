//! The Rust SDK against whole nodes on simulated time. A number in brackets names the test of librdkafka on the same
//! subject, and "Java" marks a subject of Kafka's own consumer and producer tests.

mod combinations;
mod consuming;
mod failures;
mod groups;
mod names;
mod nodes;
mod producing;

use nodes::{Node, cluster};
use parking_lot::Mutex;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use strandline_client::*;
use strandline_testbed::{block_on, net, wall_clock_ms};
use tokio::time::{Instant, sleep};

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn tp(partition: i32) -> TopicPartition {
    TopicPartition::new("t", partition)
}

fn builder(node: &Node) -> ClientBuilder {
    let connector: Connector = Arc::new(|address| {
        Box::pin(async move { net::connect(&address).map(|io| Box::new(io) as Box<dyn Io>) })
    });
    Client::builder().bootstrap(node.grpc()).connector(connector).clock(Arc::new(wall_clock_ms)).seed(1)
}

/// Returns a client with an empty cache.
fn client(node: &Node) -> Client {
    builder(node).build().unwrap()
}

/// Runs a test against one node whose topic `t` has this many partitions, each with this many records.
fn with_topic(partitions: i32, records: usize, test: impl AsyncFnOnce(&mut Node, Client) -> Result<()>) {
    let (mut node, client) = start(partitions, records);
    block_on(test(&mut node, client)).unwrap();
}

fn start(partitions: i32, records: usize) -> (Node, Client) {
    let node = cluster(1, |node| node.config.auto_create_topics_enable = true).remove(0);
    block_on(create(&node, "t", partitions, records)).unwrap();
    let client = client(&node);
    (node, client)
}

async fn create(node: &Node, topic: &str, partitions: i32, records: usize) -> Result<()> {
    client(node).admin().create_topic(NewTopic::new(topic).partitions(partitions)).await?;
    fill(node, topic, 0..partitions, records).await
}

/// Writes records of 100 bytes.
async fn fill(node: &Node, topic: &str, partitions: Range<i32>, records: usize) -> Result<()> {
    let producer = client(node).producer().build()?;
    for partition in partitions {
        for _ in 0..records {
            drop(producer.send_ref(RecordRef::to(topic).partition(partition).value(&[b'x'; 100])).await?);
        }
    }
    producer.close().await
}

fn reader(client: &Client) -> ConsumerBuilder {
    client.consumer().auto_offset_reset(AutoOffsetReset::Earliest)
}

/// Subscribes to `t` in the group `g`.
fn member(builder: ConsumerBuilder) -> Result<Consumer> {
    let consumer = builder.group("g").build()?;
    consumer.subscribe(["t"])?;
    Ok(consumer)
}

/// Reads exactly this many records, none of which may take more than 30 seconds.
async fn take(consumer: &mut Consumer, count: usize) -> Result<Vec<ConsumerRecord>> {
    let mut records = Vec::new();
    while records.len() < count {
        let more = consumer.poll(count - records.len(), ms(30_000)).await?;
        assert!(!more.is_empty(), "only {} of {count} records came", records.len());
        records.extend(more);
    }
    Ok(records)
}

async fn next_offset(consumer: &mut Consumer) -> Result<i64> {
    Ok(take(consumer, 1).await?[0].offset)
}

/// Polls the consumers in turn for this long, and returns their records.
async fn run(consumers: &mut [&mut Consumer], millis: u64) -> Result<Vec<ConsumerRecord>> {
    let end = Instant::now() + ms(millis);
    let mut records = Vec::new();
    while Instant::now() < end {
        for consumer in consumers.iter_mut() {
            records.extend(consumer.poll(1000, ms(100)).await?);
        }
    }
    Ok(records)
}

/// Returns the offsets of the group `g`, ordered by partition.
async fn committed(client: &Client) -> Result<Vec<i64>> {
    Ok(client.admin().group_offsets("g").await?.values().map(|commit| commit.position.offset).collect())
}

/// A listener that records its calls with their numbers of partitions, and commits before a revocation.
#[derive(Clone, Default)]
struct Listener {
    calls: Arc<Mutex<Vec<String>>>,
    /// Duration of a revocation.
    delay: Duration,
}

impl Listener {
    fn calls(&self) -> String {
        self.calls.lock().join(", ")
    }
}

#[async_trait]
impl RebalanceListener for Listener {
    async fn on_assigned(&self, _: &ConsumerHandle, partitions: &[TopicPartition]) {
        if !partitions.is_empty() {
            self.calls.lock().push(format!("assigned {}", partitions.len()));
        }
    }

    async fn on_revoked(&self, consumer: &ConsumerHandle, partitions: &[TopicPartition]) {
        sleep(self.delay).await;
        consumer.commit().await.unwrap();
        self.calls.lock().push(format!("revoked {}", partitions.len()));
    }

    async fn on_lost(&self, _: &ConsumerHandle, partitions: &[TopicPartition]) {
        self.calls.lock().push(format!("lost {}", partitions.len()));
    }
}
