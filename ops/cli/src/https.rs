//! The listeners of a gateway in this process, and how the gateway inside a node reaches the nodes.

use crate::exit::Failure;
use crate::gateway_host;
use futures::FutureExt;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use strandline_client::{Client, ClientBuilder, Connector, Tls, tcp_connector};
use strandline_gateway::extension::{ConnectionOrigin, HttpListener};
use strandline_node::config::{ClientAuthentication, Listener, ListenerProtocol, NodeConfig, TlsListener};
use strandline_node::env::{Env, RealEnv};
use strandline_node::inspect::Inspect;
use strandline_node::{HttpsError, HttpsListener, NodeTls, ServedIo};
use strandline_record::BrokerId;

/// Interval between checks for changed certificate files.
const CHECK: Duration = Duration::from_secs(3);

/// The node in this process, once it has started.
type Node = Arc<OnceLock<Inspect>>;

/// The bound HTTP listeners; at least one.
pub struct HttpListeners(Vec<(HttpsListener, Arc<dyn HttpListener>)>);

/// A listener as the gateway sees it.
#[derive(Debug)]
struct GatewayListener {
    listener: Listener,
    /// Whether `client.authentication` is `required`.
    cluster_logs_in: bool,
    node: Node,
}

impl HttpListener for GatewayListener {
    fn login_required(&self) -> Option<bool> {
        Some(self.listener.login_required).filter(|own| *own != self.cluster_logs_in)
    }

    fn is_https(&self) -> bool {
        self.listener.tls.is_some()
    }

    fn addresses(&self, id: u64) -> Option<[String; 3]> {
        let node = self.node.get()?;
        Some([ListenerProtocol::Grpc, ListenerProtocol::Kafka, ListenerProtocol::Http].map(|protocol| {
            let address = node.address_for(&self.listener.name, protocol, BrokerId(id));
            address.as_deref().unwrap_or_default().to_owned()
        }))
    }
}

/// Returns the HTTP listeners of a configuration.
pub fn listeners(config: &NodeConfig) -> impl Iterator<Item = Listener> + use<> {
    config.client_listeners().into_iter().filter(|listener| listener.protocol == ListenerProtocol::Http)
}

/// Binds the HTTP listeners. Callers do this first, so that a port in use is reported before anything else is done.
pub async fn listen(config: &NodeConfig, node: &Node) -> Result<HttpListeners, Failure> {
    let env: Arc<dyn Env> = Arc::new(RealEnv::new());
    let cluster_logs_in = config.client_authentication == ClientAuthentication::Required;
    let mut all = HttpListeners(Vec::new());
    for listener in listeners(config) {
        let own = node.clone();
        let cluster = Arc::new(move || own.get().and_then(|node| node.image().cluster_id));
        let bound =
            HttpsListener::bind(config, &env, &listener, cluster).await.map_err(|error| match error {
                HttpsError::Files(why) => Failure::usage(why),
                HttpsError::Listen(error) => gateway_host::cannot_listen(&listener.bound, &error),
            })?;
        if listener.tls.is_some() {
            crate::spawn(follow_files(bound.tls()));
        }
        all.0.push((bound, Arc::new(GatewayListener { listener, cluster_logs_in, node: node.clone() })));
    }
    Ok(all)
}

async fn follow_files(tls: NodeTls) {
    loop {
        tokio::time::sleep(CHECK).await;
        let tls = tls.clone();
        // Fails only when the process ends.
        let _ = tokio::task::spawn_blocking(move || tls.check_files()).await;
    }
}

impl axum::serve::Listener for HttpListeners {
    type Io = ServedIo;
    type Addr = ConnectionOrigin;

    async fn accept(&mut self) -> (ServedIo, ConnectionOrigin) {
        // The first one that is ready wins, so they take turns.
        self.0.rotate_left(1);
        let accepting: Vec<_> = self.0.iter_mut().map(|(bound, _)| bound.accept().boxed()).collect();
        let (io, at) = futures::future::select_all(accepting).map(|(io, at, _)| (io, at)).await;
        let peer = io.remote().parse().expect("the system gives an address");
        (io, ConnectionOrigin::new(peer, self.0[at].1.clone()))
    }

    fn local_addr(&self) -> io::Result<ConnectionOrigin> {
        self.0[0].0.local_addr().parse::<SocketAddr>().map(ConnectionOrigin::from).map_err(io::Error::other)
    }
}

/// Returns the client with which the gateway inside a node reaches it and the other nodes.
pub fn client_of_own_node(config: &NodeConfig, node: &Node) -> ClientBuilder {
    let node = node.clone();
    let as_client = as_client(config);
    let connector: Connector = Arc::new(move |address| {
        let node = node.get().cloned();
        let as_client = as_client.clone();
        Box::pin(async move {
            let starting = || io::Error::new(io::ErrorKind::ConnectionRefused, "this node is starting");
            match node.ok_or_else(starting)?.connect_gateway(&address).await {
                Some(io) => Ok(Box::new(io?) as Box<dyn strandline_client::Io>),
                None => as_client(address).await,
            }
        })
    });
    Client::builder().bootstrap(config.advertised_peer().to_string()).connector(connector)
}

/// Returns a connector for the first gRPC listener of other nodes, which is needed before metadata version 9.
fn as_client(config: &NodeConfig) -> Connector {
    let first =
        config.client_listeners().into_iter().find(|listener| listener.protocol == ListenerProtocol::Grpc);
    let Some(settings) = first.and_then(|listener| listener.tls) else { return tcp_connector() };
    if settings.optional {
        return where_possible(config);
    }
    let mut tls = Tls::new();
    if let Some(file) = &settings.ca_file {
        tls = tls.ca_file(file);
    }
    if let (Some(certificate), Some(key)) = (&settings.certificate_file, &settings.key_file) {
        tls = tls.client_certificate_files(certificate, key);
    }
    match tls.connector(tcp_connector()) {
        Ok(connector) => connector,
        Err(error) => {
            Arc::new(move |_| Box::pin(std::future::ready(Err(io::Error::other(error.to_string())))))
        }
    }
}

/// Returns a connector that uses TLS for the nodes that have it already, while a running cluster changes.
fn where_possible(config: &NodeConfig) -> Connector {
    let with_peer_rules = NodeConfig {
        tls_listeners: vec![TlsListener::Peer],
        tls_optional_listeners: vec![TlsListener::Peer],
        tls_peer_certificate_file: None,
        tls_peer_key_file: None,
        tls_peer_ca_file: None,
        ..config.clone()
    };
    let env: Arc<dyn Env> = Arc::new(RealEnv::new());
    // The node itself reports files that cannot be used.
    let tls = NodeTls::open(&with_peer_rules, &env).unwrap_or_default();
    let connect = tls.connector(env.connect());
    Arc::new(move |address| {
        let opening = connect(address);
        Box::pin(async move { Ok(Box::new(opening.await?) as Box<dyn strandline_client::Io>) })
    })
}
