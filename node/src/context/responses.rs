//! The division of `fetch.inflight.max.bytes` between a node and its HTTP gateway.
//!
//! The gateway reads from nodes while it holds memory for its own response. If both took it from one pool, the gateway
//! could hold all of it and wait for the node forever.

use crate::config::NodeConfig;

impl NodeConfig {
    /// Bytes of `fetch.inflight.max.bytes` for responses to Kafka clients and the SDK.
    pub fn node_response_bytes(&self) -> usize {
        self.gateway_response_bytes().saturating_mul(3)
    }

    /// Bytes of `fetch.inflight.max.bytes` for responses to HTTP clients.
    pub fn gateway_response_bytes(&self) -> usize {
        usize::try_from(self.fetch_inflight_max_bytes / 4).unwrap_or(usize::MAX)
    }
}
