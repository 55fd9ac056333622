//! Sets up a gateway in this process: its configuration, listener, client and extensions.

use crate::commands::dev::DevForwarder;
use crate::exit::{Exit, Failure};
use crate::pipeline::{self, IngestConfig};
use std::sync::{Arc, OnceLock};
use strandline_client::{Client, ClientBuilder};
use strandline_demo::Demonstration;
use strandline_gateway::extension::GatewayExtension;
use strandline_gateway::{AccessConfig, Bottlenecks, ConfigKey, GatewayConfig};
use strandline_node::config::{ClientAuthentication, HostPort, KEYS, NodeConfig, TlsListener};
use strandline_node::inspect::Inspect;

/// The node in this process, once it has started.
#[derive(Debug)]
pub struct OwnNode(pub Arc<OnceLock<Inspect>>);

impl strandline_gateway::OwnNode for OwnNode {
    fn in_sync(&self) -> bool {
        self.0.get().is_some_and(Inspect::in_sync)
    }

    fn is_cut_off(&self) -> bool {
        self.0.get().is_some_and(Inspect::is_left_behind)
    }

    fn response_evicted(&self) {
        if let Some(node) = self.0.get() {
            node.response_evicted();
        }
    }

    fn bottlenecks(&self) -> Option<&Bottlenecks> {
        self.0.get().map(Inspect::bottlenecks)
    }

    fn metadata_index(&self) -> Option<u64> {
        self.0.get().map(|node| node.image().index)
    }

    fn config_keys(&self) -> Vec<ConfigKey> {
        let defaults = NodeConfig::default();
        KEYS.iter().map(|key| ConfigKey::new(key.name, key.get(&defaults), key.documentation)).collect()
    }
}

/// Takes the gateway's settings from a node's configuration.
pub fn gateway_config(config: &NodeConfig) -> GatewayConfig {
    let bytes = |bytes: u64| usize::try_from(bytes).unwrap_or(usize::MAX);
    GatewayConfig {
        name: config.advertised_http().map_or_else(|| "a gateway".to_owned(), |address| address.to_string()),
        cluster_name: config.cluster_name.clone(),
        default_topic: config.http_default_topic.clone(),
        max_connections: crate::https::listeners(config).map(|listener| listener.max_connections).sum(),
        max_body_bytes: bytes(config.http_max_body_bytes),
        request_timeout: config.http_request_timeout,
        max_inflight_requests: config.http_max_inflight_requests,
        max_inflight_reads: config.http_max_inflight_reads,
        max_inflight_bytes: bytes(config.http_max_inflight_bytes),
        max_decompressed_bytes: bytes(config.http_max_decompressed_bytes),
        max_response_bytes: config.gateway_response_bytes(),
        connections_max_idle: config.connections_max_idle,
        client_rate: config.http_client_rate,
        client_burst: config.http_client_burst,
        client_header: config.http_client_header.clone(),
        max_consumers: config.http_max_consumers,
        consumer_idle: config.http_consumer_idle,
        idempotency_window: config.http_idempotency_window,
        idempotency_max_keys: config.http_idempotency_max_keys,
        access: AccessConfig {
            login_required: config.client_authentication == ClientAuthentication::Required,
            rules_apply: config.authorizer_enable,
            https: config.uses_tls(TlsListener::Http),
        },
    }
}

pub fn cannot_listen(address: &HostPort, error: &std::io::Error) -> Failure {
    let failure = Failure::new(Exit::Failure, format_args!("cannot listen on {address}: {error}"));
    match error.kind() {
        std::io::ErrorKind::AddrInUse => {
            failure.hint("another process has this port; stop it or choose another port")
        }
        _ => failure,
    }
}

/// Completes a client that has addresses, encryption and login. Its time limits are those of an HTTP request.
pub fn client_with(config: &GatewayConfig, client: ClientBuilder) -> Result<Client, Failure> {
    let client = client
        .client_id("strandline-gateway")
        .request_timeout(config.request_timeout)
        .operation_timeout(config.request_timeout);
    client.build().map_err(Failure::from)
}

/// The extensions of every gateway of this program: the ingest pipeline, and the demonstration that the dashboard starts.
/// `lacks_topic` tells whether a node runs in this process and knows no topic of that name.
pub fn extensions(
    node_config: &NodeConfig,
    config: &GatewayConfig,
    ingest: IngestConfig,
    client: &Client,
    lacks_topic: impl Fn(&str) -> bool + Send + Sync + 'static,
) -> Result<Vec<Arc<dyn GatewayExtension>>, Failure> {
    let allows_demonstration = node_config.http_demo_enable || ingest.development;
    let mut demonstration = Demonstration::new(&config.name, allows_demonstration);
    if let Some(forwarder) = DevForwarder::of_this_process() {
        demonstration.forward_to(Arc::new(forwarder));
    }
    let mut extensions = pipeline::extensions(ingest, client, lacks_topic)?;
    extensions.push(Arc::new(demonstration));
    Ok(extensions)
}
