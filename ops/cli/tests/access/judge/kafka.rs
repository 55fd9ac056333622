//! The judge's Kafka client.

#[path = "../../../../../node/tests/common/each_request.rs"]
mod each_request;

use super::caller::{Observation, Secret};
use crate::access::SecuredNode;
use crate::common::GUARD;
use bytes::Bytes;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::{ApiKey, ApiVersionsRequest, DescribeConfigsRequest, MetadataRequest};
use kafka_protocol::protocol::Request;
use std::fmt::Debug;
use strandline_kafka::requests::{create_topic, metadata_of};
use strandline_kafka::sasl::Login;
use strandline_kafka::{Connection, RequestError};
use strandline_record::{BatchBuilder, Compression};

/// Error codes of refused permissions on topics, groups, the cluster and transactional ids.
const DENIED: [i16; 4] = [29, 30, 31, 53];
/// The type of a group in DescribeConfigs.
const GROUP_RESOURCE: i8 = 32;

pub struct Wire {
    connection: Connection,
    /// The last response, as text.
    response: String,
}

impl Wire {
    pub async fn connect(cluster: &SecuredNode, secret: &Secret) -> Wire {
        let wire = Wire::open(cluster).await;
        wire.log_in(secret).await.expect("the credentials are right");
        wire
    }

    /// Connects without a login.
    pub async fn open(cluster: &SecuredNode) -> Wire {
        let io = strandline_client::tcp_connector()(format!("127.0.0.1:{}", cluster.kafka)).await;
        let connection = Connection::new(io.expect("the node listens"), "judge", tokio::spawn);
        Wire { connection, response: String::new() }
    }

    /// Authenticates, for the first time or again.
    pub async fn log_in(&self, secret: &Secret) -> Result<(), RequestError> {
        let login = match secret {
            Secret::Password { user, password } => Login::Plain { user, password },
            Secret::Token(token) => Login::Token(token),
            Secret::Session { user, token, .. } => Login::Plain { user, password: token },
        };
        self.connection.log_in(&login, GUARD).await
    }

    /// Whether the node still responds on this connection.
    pub async fn is_served(&self) -> bool {
        self.connection.call(12, &metadata_of("t"), GUARD).await.is_ok()
    }

    /// Returns the keys of the requests that the node serves after a login.
    pub async fn served_keys(&mut self) -> Vec<ApiKey> {
        let served = self.ask(0, &ApiVersionsRequest::default()).await.api_keys;
        let keys = served.iter().map(|api| ApiKey::try_from(api.api_key).expect("a known key"));
        keys.filter(|key| {
            !matches!(key, ApiKey::ApiVersions | ApiKey::SaslHandshake | ApiKey::SaslAuthenticate)
        })
        .collect()
    }

    pub async fn topic_id(&mut self, topic: &str) -> [u8; 16] {
        self.ask(12, &metadata_of(topic)).await.topics[0].topic_id.into_bytes()
    }

    pub async fn send(&mut self, key: ApiKey) -> Observation {
        let is_withheld = key == ApiKey::DescribeConfigs && !self.gets_group_settings().await;
        let (codes, _) = each_request::try_request(self, key).await;
        if key == ApiKey::Metadata {
            self.ask(12, &MetadataRequest::default().with_topics(None)).await;
        }
        let is_served = !is_withheld && !codes.iter().any(|code| DENIED.contains(code));
        Observation::new(is_served, format!("{codes:?}"), &self.response)
    }

    /// A caller who may read the cluster's settings, but not a group's, gets an empty list and no error.
    async fn gets_group_settings(&mut self) -> bool {
        let group = DescribeConfigsResource::default()
            .with_resource_type(GROUP_RESOURCE)
            .with_resource_name("a-group".into())
            .with_configuration_keys(None);
        let response = self.ask(4, &DescribeConfigsRequest::default().with_resources(vec![group])).await;
        !response.results[0].configs.is_empty()
    }

    async fn ask<Q: Request<Response: Debug>>(&mut self, version: i16, request: &Q) -> Q::Response {
        let response =
            self.connection.call(version, request, GUARD).await.expect("the connection stays open");
        self.response = format!("{response:?}");
        response
    }

    async fn create_topic(&mut self, name: &str, partitions: i32, configs: &[(&str, &str)]) -> i16 {
        self.ask(7, &create_topic(name, partitions, -1, configs)).await.topics[0].error_code
    }
}

pub fn batch(values: &[&str]) -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None);
    for value in values {
        builder.append(1_000, None, Some(value.as_bytes()), &[]);
    }
    builder.build()
}
