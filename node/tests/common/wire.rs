//! A Kafka connection on which a test controls each request and each byte.

use super::Node;
use bytes::Bytes;
use kafka_protocol::messages::produce_response::PartitionProduceResponse;
use kafka_protocol::messages::{ApiVersionsRequest, ProduceRequest};
use kafka_protocol::protocol::Request;
use std::time::Duration;
use strandline_kafka::frame;
use strandline_kafka::requests::{create_topic, text};
use strandline_raft::io::BoxedIo;
use strandline_record::{BatchBuilder, Compression, ProducerEpoch, ProducerId, ProducerStamp};
use strandline_testbed::net;
use tokio::io::AsyncWriteExt;
use tokio::time::Instant;

/// Longer than anything that a test waits for.
const DEADLINE: Duration = Duration::from_secs(30);
const CLIENT_ID: &str = "a-test";

pub struct Wire {
    pub stream: BoxedIo,
    correlation: i32,
    client_id: &'static str,
}

impl Wire {
    /// Connects as soon as the node serves Kafka clients.
    pub async fn connect(node: &Node) -> Wire {
        let until = Instant::now() + DEADLINE;
        loop {
            if let Ok(stream) = net::connect(&node.kafka()) {
                return Wire { stream: Box::new(stream), correlation: 0, client_id: CLIENT_ID };
            }
            assert!(Instant::now() < until, "nobody listens");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Connects and introduces itself, so that large frames are allowed.
    pub async fn introduced(node: &Node) -> Wire {
        Wire::introduced_on(Wire::connect(node).await.stream).await
    }

    /// Like [`Wire::introduced`], on a connection to any broker.
    pub async fn introduced_on(stream: BoxedIo) -> Wire {
        Wire::introduced_as(stream, CLIENT_ID).await
    }

    /// Like [`Wire::introduced`], with a client id of its own.
    pub async fn named(node: &Node, client_id: &'static str) -> Wire {
        Wire::introduced_as(Wire::connect(node).await.stream, client_id).await
    }

    async fn introduced_as(stream: BoxedIo, client_id: &'static str) -> Wire {
        let mut wire = Wire { stream, correlation: 0, client_id };
        let hello = ApiVersionsRequest::default()
            .with_client_software_name(text("a-test"))
            .with_client_software_version(text("1"));
        assert_eq!(wire.ask(3, &hello).await.error_code, 0);
        wire
    }

    pub async fn send<Q: Request>(&mut self, version: i16, request: &Q) -> i32 {
        self.correlation += 1;
        let frame = frame::encode(self.correlation, version, &text(self.client_id), request).unwrap();
        self.stream.write_all(&frame).await.unwrap();
        self.correlation
    }

    /// Receives a whole frame, without its length. Returns `None` if the connection is closed.
    pub async fn frame(&mut self) -> Option<Bytes> {
        tokio::time::timeout(DEADLINE, frame::read(&mut self.stream)).await.expect("an answer in time")
    }

    pub async fn receive<Q: Request>(&mut self, version: i16) -> (i32, Q::Response) {
        frame::decode::<Q>(version, self.frame().await.expect("an answer")).unwrap()
    }

    /// Returns `None` if the connection ends without a response.
    pub async fn try_ask<Q: Request>(&mut self, version: i16, request: &Q) -> Option<Q::Response> {
        let sent = self.send(version, request).await;
        let (correlation, response) = frame::decode::<Q>(version, self.frame().await?).unwrap();
        assert_eq!(correlation, sent, "answers come in the order of the requests");
        Some(response)
    }

    pub async fn ask<Q: Request>(&mut self, version: i16, request: &Q) -> Q::Response {
        self.try_ask(version, request).await.expect("an answer")
    }

    pub async fn create_topic(&mut self, name: &str, partitions: i32, configs: &[(&str, &str)]) -> i16 {
        self.ask(7, &create_topic(name, partitions, -1, configs)).await.topics[0].error_code
    }

    /// Repeats the request until the partition has a leader that accepts records.
    pub async fn produce_until_taken(
        &mut self,
        version: i16,
        request: &ProduceRequest,
    ) -> PartitionProduceResponse {
        let until = Instant::now() + DEADLINE;
        loop {
            let response = self.ask(version, request).await;
            let partition = response.responses[0].partition_responses[0].clone();
            // Not the leader, or too few replicas: the topic is new.
            if !matches!(partition.error_code, 3 | 5 | 6 | 19) {
                return partition;
            }
            assert!(Instant::now() < until, "the partition never got a leader: {partition:?}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

/// Builds a batch with these values.
pub fn batch(values: &[&str]) -> Bytes {
    built(Compression::None, None, values)
}

pub fn built(codec: Compression, producer: Option<(i64, i16, i32)>, values: &[&str]) -> Bytes {
    let mut builder = BatchBuilder::new(codec);
    builder.set_producer(producer.map(|(id, epoch, base_sequence)| ProducerStamp {
        id: ProducerId(id),
        epoch: ProducerEpoch(epoch),
        base_sequence,
    }));
    for (i, value) in values.iter().enumerate() {
        builder.append(1_000 + i as i64, Some(b"key"), Some(value.as_bytes()), &[]);
    }
    builder.build()
}
