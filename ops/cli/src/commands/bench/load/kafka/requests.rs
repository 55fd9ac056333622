//! The requests that a producer needs, each in one version.

use super::super::super::TopicArgs;
use super::super::events::Events;
use super::TopicMetadata;
use bytes::Bytes;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::ApiKey;
use std::time::Duration;
use strandline_kafka::{Connection, Versions, requests};
use strandline_record::{BatchBuilder, Compression};

const METADATA: i16 = 9;
const CREATE_TOPICS: i16 = 5;
pub const PRODUCE: i16 = 9;
/// Maximum number of partitions in a response, because each takes memory.
const PARTITIONS_MAX: usize = 1 << 20;

/// Checks that the node supports the versions used here.
///
/// # Errors
/// Names the version that it does not support.
pub fn supported(versions: &Versions) -> Result<(), String> {
    for (key, version) in
        [(ApiKey::Metadata, METADATA), (ApiKey::CreateTopics, CREATE_TOPICS), (ApiKey::Produce, PRODUCE)]
    {
        if versions.choose(key, version..=version).is_none() {
            return Err(format!("the node does not support version {version} of {key:?}"));
        }
    }
    Ok(())
}

/// Creates the topic if it does not exist.
///
/// # Errors
/// The node's message.
pub async fn create_topic(
    connection: &Connection,
    topic: &TopicArgs,
    within: Duration,
) -> Result<(), String> {
    let configs: Vec<_> = topic.configs.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect();
    let replicas =
        topic.replication.map_or(Ok(-1), i16::try_from).map_err(|_| "too many replicas".to_owned())?;
    let request = requests::create_topic(&topic.topic, topic.partitions, replicas, &configs);
    let response =
        connection.call(CREATE_TOPICS, &request, within).await.map_err(|error| error.to_string())?;
    let code = response.topics.first().map_or(-1, |topic| topic.error_code);
    match ResponseError::try_from_code(code) {
        None | Some(ResponseError::TopicAlreadyExists) => Ok(()),
        Some(error) => {
            let message = response.topics.first().and_then(|topic| topic.error_message.as_ref());
            Err(format!("cannot create topic {}: {error:?}: {}", topic.topic, message.map_or("", |m| m)))
        }
    }
}

/// Asks for the leaders of the topic's partitions.
///
/// # Errors
/// The response is invalid, or the topic has an error.
pub async fn metadata(
    connection: &Connection,
    topic: &str,
    within: Duration,
) -> Result<TopicMetadata, String> {
    let request = requests::metadata_of(topic);
    let response = connection.call(METADATA, &request, within).await.map_err(|error| error.to_string())?;
    let nodes =
        response.brokers.iter().map(|node| (node.node_id.0, format!("{}:{}", &*node.host, node.port)));
    let found = response.topics.first().ok_or_else(|| format!("the response has no topic {topic}"))?;
    if found.error_code != 0 {
        return Err(format!("topic {topic}: {:?}", ResponseError::try_from_code(found.error_code)));
    }
    let mut leaders = vec![-1; found.partitions.len().min(PARTITIONS_MAX)];
    for partition in &found.partitions {
        let index = usize::try_from(partition.partition_index).ok();
        let place = index.and_then(|index| leaders.get_mut(index));
        *place.ok_or("the partitions of the response are not numbered from 0")? = partition.leader_id.0;
    }
    Ok(TopicMetadata { nodes: nodes.collect(), leaders })
}

/// Encodes a batch with the records of request `n`.
pub fn batch(events: &Events, n: u64, count: u64, key: Option<&str>, document: &mut Vec<u8>) -> Bytes {
    let mut batch = BatchBuilder::with_capacity(Compression::None, (events.size() + 32) * count as usize);
    for i in 0..count {
        document.clear();
        events.document(n * count + i, document);
        batch.append(-1, key.map(str::as_bytes), Some(document), &[]);
    }
    batch.build()
}

#[cfg(test)]
mod tests {
    use super::super::super::events::BodyFormat;
    use super::*;
    use strandline_record::{BatchLimits, validate_batch};

    #[test]
    fn a_batch_holds_the_records_of_its_request_and_is_valid() {
        let events = Events::new(BodyFormat::Value, 100, 5, 0).unwrap();
        let built = batch(&events, 7, 3, Some("key-00000002"), &mut Vec::new());
        let header = validate_batch(&built, BatchLimits::producer(1 << 20)).unwrap();
        assert_eq!(header.count(), 3);
        let text = String::from_utf8_lossy(&built);
        for n in [21, 22, 23] {
            assert!(text.contains(&format!("{{\"n\":{n},")), "{n}");
        }
        assert_eq!(text.matches("key-00000002").count(), 3);
    }
}
