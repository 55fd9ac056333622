//! Configuration of a gateway: names and limits.

pub use crate::http::access::AccessConfig;
use std::time::Duration;

/// Configuration of one gateway. Most fields correspond to the keys of a node's configuration that begin with
/// `http.`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GatewayConfig {
    /// Name of this gateway for others: the address at which clients reach it.
    pub name: String,
    /// Name that the dashboard shows for the cluster.
    pub cluster_name: Option<String>,
    /// Topic of `POST /produce` and `GET /consume` when none is named; created on first use.
    pub default_topic: String,
    /// Maximum number of open connections. Further ones are closed immediately.
    pub max_connections: usize,
    /// Maximum size of a request body, in bytes.
    pub max_body_bytes: usize,
    /// Timeout for receiving a request after its first byte, and then for carrying it out.
    pub request_timeout: Duration,
    /// Maximum number of writes in flight.
    pub max_inflight_requests: usize,
    /// Maximum number of reads in flight, including those that wait for records.
    pub max_inflight_reads: usize,
    /// Maximum number of bytes of request bodies in memory.
    pub max_inflight_bytes: usize,
    /// Memory for responses with records, in bytes.
    pub max_response_bytes: usize,
    /// Memory for the large records of compressed batches that are being read, in bytes.
    pub max_decompressed_bytes: usize,
    /// Time after which a connection is closed that sends no request, or reads nothing of a response. At least 75 s
    /// count.
    pub connections_max_idle: Duration,
    /// Requests per second allowed to one client; 0 means no limit.
    pub client_rate: u32,
    /// Burst that one client may send after a pause.
    pub client_burst: u32,
    /// Header that identifies the client, set by a proxy in front. Without it, clients are told apart by
    /// their address.
    pub client_header: Option<String>,
    /// Maximum number of group consumers that run for HTTP clients.
    pub max_consumers: usize,
    /// Time without requests after which such a consumer leaves its group.
    pub consumer_idle: Duration,
    /// Whether callers must log in and have permissions, whatever other nodes require.
    pub access: AccessConfig,
    /// Time for which the response to a request with an `Idempotency-Key` is repeated to retries.
    pub idempotency_window: Duration,
    /// Maximum number of such responses. The oldest are dropped first.
    pub idempotency_max_keys: usize,
}

impl Default for GatewayConfig {
    fn default() -> Self {
        GatewayConfig {
            name: "a gateway".to_owned(),
            cluster_name: None,
            default_topic: "events".to_owned(),
            max_connections: 10_000,
            max_body_bytes: 4 << 20,
            request_timeout: Duration::from_secs(15),
            max_inflight_requests: 4096,
            max_inflight_reads: 256,
            max_inflight_bytes: 64 << 20,
            max_response_bytes: 16 << 20,
            max_decompressed_bytes: 2 << 30,
            connections_max_idle: Duration::from_secs(600),
            client_rate: 0,
            client_burst: 1000,
            client_header: None,
            max_consumers: 100,
            consumer_idle: Duration::from_secs(300),
            access: AccessConfig::default(),
            idempotency_window: Duration::from_secs(600),
            idempotency_max_keys: 100_000,
        }
    }
}

impl GatewayConfig {
    /// Describes the first invalid setting, if there is one.
    pub(crate) fn problem(&self) -> Option<String> {
        if self.max_inflight_bytes < self.max_body_bytes {
            return Some(format!(
                "http.max.inflight.bytes ({}) is less than http.max.body.bytes ({}); raise the former",
                self.max_inflight_bytes, self.max_body_bytes
            ));
        }
        if let Some(name) = &self.client_header
            && name.parse::<axum::http::HeaderName>().is_err()
        {
            return Some(format!("http.client.header: {name:?} is not a valid header name"));
        }
        None
    }
}

/// Why a gateway could not start.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// The configuration is invalid; the message says what to change.
    #[error("{0}")]
    Config(String),
}
