//! The listener through which a request came. A gateway inside a node may have several, which differ in TLS, in
//! logins, and in the addresses of nodes that their callers can use.

use super::requirements::AuthRequirements;
use bytes::Bytes;
use serde_json::Value;
use std::fmt::Debug;
use std::net::SocketAddr;
use std::sync::Arc;
use strandline_client::Broker;

/// One of the listeners of a gateway.
pub trait HttpListener: Debug + Send + Sync {
    /// Whether its callers must log in; `None` if the cluster decides.
    fn login_required(&self) -> Option<bool>;

    /// Whether it uses TLS, so that cookies are sent only there.
    fn is_https(&self) -> bool;

    /// Returns the gRPC, Kafka and HTTP address of a node for its callers, each empty if there is none. `None` keeps
    /// the addresses that the gateway itself uses.
    fn addresses(&self, node: u64) -> Option<[String; 3]>;
}

/// The origin of a connection. [`serve`](crate::serve) takes it as the address of an accepted connection.
#[derive(Clone, Debug)]
pub struct ConnectionOrigin {
    pub(crate) peer: SocketAddr,
    pub(crate) request_listener: RequestListener,
}

impl ConnectionOrigin {
    /// Describes a connection from `peer` to `listener`.
    pub fn new(peer: SocketAddr, listener: Arc<dyn HttpListener>) -> Self {
        ConnectionOrigin { peer, request_listener: RequestListener(Some(listener)) }
    }
}

impl From<SocketAddr> for ConnectionOrigin {
    fn from(peer: SocketAddr) -> Self {
        ConnectionOrigin { peer, request_listener: RequestListener(None) }
    }
}

/// The listener of a request, if its gateway tells them apart.
#[derive(Clone, Debug, Default)]
pub(crate) struct RequestListener(Option<Arc<dyn HttpListener>>);

tokio::task_local! {
    pub(super) static REQUEST_LISTENER: RequestListener;
}

impl RequestListener {
    /// Returns the listener of the request in whose task this is called.
    pub(crate) fn current() -> RequestListener {
        REQUEST_LISTENER.try_with(Clone::clone).unwrap_or_default()
    }

    /// Returns the requirements of this listener, given those of the cluster.
    pub(super) fn requirements(&self, cluster: AuthRequirements) -> AuthRequirements {
        let login = self.0.as_ref().and_then(|listener| listener.login_required());
        AuthRequirements { login: login.unwrap_or(cluster.login), ..cluster }
    }

    pub(super) fn is_https(&self) -> Option<bool> {
        self.0.as_ref().map(|listener| listener.is_https())
    }

    fn addresses(&self, node: u64) -> Option<[String; 3]> {
        self.0.as_ref()?.addresses(node)
    }

    /// Replaces the addresses of nodes in server-sent events, which all viewers share.
    pub(crate) fn in_events(&self, events: Bytes) -> Bytes {
        const FIELD: &str = "\"grpc\":";
        let text = std::str::from_utf8(&events).ok().filter(|text| self.0.is_some() && text.contains(FIELD));
        let Some(text) = text else { return events };
        let line = |line: &str| {
            let data = line.strip_prefix("data: ").filter(|data| data.contains(FIELD));
            let Some(mut document) = data.and_then(|data| serde_json::from_str(data).ok()) else {
                return line.to_owned();
            };
            self.in_document(&mut document);
            format!("data: {document}")
        };
        text.split('\n').map(line).collect::<Vec<_>>().join("\n").into()
    }

    fn in_document(&self, document: &mut Value) {
        let Some(members) = document.as_object_mut() else { return };
        let nodes = members.get_mut("nodes").and_then(Value::as_array_mut).into_iter().flatten();
        for node in nodes.filter(|node| node.get("grpc").is_some()) {
            if let Some([grpc, kafka, http]) = node["id"].as_u64().and_then(|id| self.addresses(id)) {
                (node["grpc"], node["kafka"], node["http"]) = (grpc.into(), kafka.into(), http.into());
            }
        }
        members.values_mut().for_each(|member| self.in_document(member));
    }
}

/// Returns a node with the addresses that the caller can use. It must be called in the task of the request.
pub fn as_seen_by_caller(broker: &Broker) -> Broker {
    match RequestListener::current().addresses(broker.id) {
        Some([grpc, kafka, http]) => Broker { grpc, kafka, http, ..broker.clone() },
        None => broker.clone(),
    }
}
