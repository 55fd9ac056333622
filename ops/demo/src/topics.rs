//! Creates the topics of the demonstration.
//!
//! Payments are kept for a limited time and size, so that a demonstration does not fill a disk: at most
//! [`RETENTION_BYTES`] plus one segment per partition and replica, once the brokers have applied retention.

use super::{TOPIC, lease};
use std::time::Duration;
use strandline_client::{Client, Error, ErrorCode, NewTopic};
use tokio::time::Instant;

const PARTITIONS: i32 = 12;
const MOST_REPLICAS: usize = 3;
/// Retention per partition.
const RETENTION_BYTES: u64 = 32 << 20;
const SEGMENT_BYTES: u64 = 8 << 20;
const RETENTION: Duration = Duration::from_secs(900);
/// Timeout for creating both topics.
const CREATE_TIMEOUT: Duration = Duration::from_secs(20);
const PAUSE: Duration = Duration::from_millis(300);

/// Creates both topics if they are missing.
///
/// # Errors
/// The error of the cluster.
pub(super) async fn create(client: &Client) -> Result<(), Error> {
    let deadline = Instant::now() + CREATE_TIMEOUT;
    let payments = |topic: NewTopic| {
        topic
            .partitions(PARTITIONS)
            .config("retention.bytes", RETENTION_BYTES.to_string())
            .config("segment.bytes", SEGMENT_BYTES.to_string())
            .config("retention.ms", RETENTION.as_millis().to_string())
    };
    ensure(client, TOPIC, payments, deadline).await?;
    ensure(client, lease::NAME, |topic| topic.partitions(1), deadline).await
}

/// Creates a topic if it is missing, and waits until the client knows it. Retries temporary errors.
async fn ensure(
    client: &Client,
    name: &str,
    shape: impl Fn(NewTopic) -> NewTopic,
    deadline: Instant,
) -> Result<(), Error> {
    loop {
        let error = match make(client, name, &shape).await {
            Ok(()) => return Ok(()),
            Err(error) => error,
        };
        // The error is temporary, or the topic may have been created.
        let again = error.is_retriable() || error.may_have_happened();
        if !again || Instant::now() + PAUSE >= deadline {
            return Err(error);
        }
        tokio::time::sleep(PAUSE).await;
    }
}

async fn make(client: &Client, name: &str, shape: impl Fn(NewTopic) -> NewTopic) -> Result<(), Error> {
    let admin = client.admin();
    match admin.describe_topic(name).await {
        Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => {}
        described => return described.map(drop),
    }
    // As many replicas as there are nodes that can hold one now.
    let nodes = admin.cluster_status().await?.brokers.iter().filter(|b| !b.fenced && !b.draining).count();
    let replicas = nodes.clamp(1, MOST_REPLICAS);
    let topic = shape(NewTopic::new(name)).replication_factor(i32::try_from(replicas).unwrap_or(1));
    match admin.create_topic(topic).await {
        Err(error) if error.code() != Some(ErrorCode::TopicExists) => return Err(error),
        _ => {}
    }
    // Waits until the nodes know the topic.
    client.topic(name).await.map(drop)
}
