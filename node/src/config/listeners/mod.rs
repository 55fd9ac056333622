//! The listeners for clients (KIP-103): each has a name, a protocol, a bound and an advertised address, and its own
//! TLS and authentication.
//!
//! `listen.grpc`, `listen.kafka` and `listen.http` define the listeners `GRPC`, `KAFKA` and `HTTP`, and `listeners`
//! adds others. The rest of the node sees only [`NodeConfig::client_listeners`].
//!
//! * `values`: the syntax of the keys; `settings`: `listener.name.NAME.KEY`
//! * `check`: the rules between listeners

mod check;
mod settings;
mod values;

pub use settings::ListenerSettings;
pub(super) use settings::key_of_variable;
pub use strandline_metadata::ListenerProtocol;
pub use values::{ByListener, SecurityProtocol};

use super::address::{HostPort, list};
use super::keys::NodeConfig;
use super::security::ClientAuthentication;
use super::tls::{TlsClientAuth, TlsListener};
use std::sync::Arc;
use strandline_core::access::SaslMechanism;

/// Name of the listener for the gateways inside nodes, which they reach through the peer listener.
const INTERNAL: &str = "PEER";

/// A listener for clients, with every default filled in.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Listener {
    /// In upper case. Listeners of different nodes belong together if they have the same name.
    pub name: Arc<str>,
    pub protocol: ListenerProtocol,
    pub bound: HostPort,
    /// Its host is empty until [`NodeConfig::with_host_name`] if it is the name of the machine.
    pub advertised: HostPort,
    /// `None` without TLS.
    pub tls: Option<TlsSettings>,
    /// Whether clients must log in.
    pub login_required: bool,
    pub sasl_mechanisms: Vec<SaslMechanism>,
    pub max_connections: usize,
}

/// TLS of a [`Listener`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TlsSettings {
    pub certificate_file: Option<String>,
    pub key_file: Option<String>,
    pub ca_file: Option<String>,
    pub client_auth: TlsClientAuth,
    /// Whether connections without TLS are served as well.
    pub optional: bool,
}

impl Listener {
    /// Whether it has another name than that of its protocol.
    pub fn is_named(&self) -> bool {
        *self.name != *self.protocol.default_listener()
    }

    /// Whether it serves the gateways inside nodes.
    pub fn is_internal(&self) -> bool {
        *self.name == *INTERNAL
    }

    /// Whether each client must show a password, a token or a certificate.
    pub fn authenticates(&self) -> bool {
        let demands_certificate =
            |tls: &TlsSettings| !tls.optional && tls.client_auth == TlsClientAuth::Required;
        self.login_required || self.tls.as_ref().is_some_and(demands_certificate)
    }

    /// Its TLS and authentication in Kafka's terms.
    pub fn security_protocol(&self) -> SecurityProtocol {
        match (self.login_required, self.tls.is_some()) {
            (false, false) => SecurityProtocol::Plaintext,
            (false, true) => SecurityProtocol::Ssl,
            (true, false) => SecurityProtocol::SaslPlaintext,
            (true, true) => SecurityProtocol::SaslSsl,
        }
    }

    /// Its name in logs and metrics. Call it once for each listener: it leaks the name.
    pub(crate) fn label(&self) -> &'static str {
        match self.protocol {
            _ if self.is_named() => self.name.to_string().leak(),
            ListenerProtocol::Grpc => "gRPC",
            ListenerProtocol::Kafka => "Kafka",
            ListenerProtocol::Http => "HTTP",
        }
    }
}

impl From<ListenerProtocol> for TlsListener {
    fn from(protocol: ListenerProtocol) -> Self {
        match protocol {
            ListenerProtocol::Grpc => TlsListener::Grpc,
            ListenerProtocol::Kafka => TlsListener::Kafka,
            ListenerProtocol::Http => TlsListener::Http,
        }
    }
}

impl NodeConfig {
    /// Returns the listeners for clients: those of `listen.*`, then those of `listeners`.
    pub fn client_listeners(&self) -> Vec<Listener> {
        let of_keys = self.listen_keys().into_iter().filter_map(|(protocol, bound, advertised)| {
            Some(self.listener(protocol.default_listener(), protocol, bound?, advertised.or(bound)?))
        });
        let named =
            self.listeners.iter().filter(|(name, _)| !self.is_controller(name)).map(|(name, bound)| {
                let advertised = self.advertised_listeners.get(name).unwrap_or(bound);
                self.listener(name, self.protocol_of(name), bound, advertised)
            });
        of_keys.chain(named).collect()
    }

    /// Returns the listener for the gateways inside nodes. The peer listener accepts and encrypts its connections.
    pub fn internal_listener(&self) -> Listener {
        let listener =
            self.listener(INTERNAL, ListenerProtocol::Grpc, &self.bound_peer(), &self.advertised_peer());
        Listener { tls: None, ..listener }
    }

    /// Fills in the advertised hosts that the configuration leaves to the name of the machine, as Kafka does.
    #[must_use]
    pub fn with_host_name(mut self, host: &str) -> Self {
        for (name, bound) in self.listeners.clone().iter() {
            let advertised = self.advertised_listeners.get(name).unwrap_or(bound);
            let is_given = self.is_controller(name) && !self.advertised_peer().host.is_empty();
            if advertised.host.is_empty() && !is_given {
                let advertised = HostPort::new(host, advertised.port);
                self.advertised_listeners.set(name, advertised);
            }
        }
        self
    }

    /// Returns the advertised address of the first listener with this protocol, if there is one.
    pub fn advertised(&self, protocol: ListenerProtocol) -> Option<HostPort> {
        let first = self.client_listeners().into_iter().find(|listener| listener.protocol == protocol);
        first.map(|listener| listener.advertised)
    }

    /// Address at which clients reach the first gRPC listener.
    pub fn advertised_grpc(&self) -> HostPort {
        self.advertised(ListenerProtocol::Grpc).unwrap_or_else(|| self.listen_grpc.clone())
    }

    /// Address at which clients reach the first Kafka listener, if there is one.
    pub fn advertised_kafka(&self) -> Option<HostPort> {
        self.advertised(ListenerProtocol::Kafka)
    }

    /// Address at which clients reach the first HTTP listener, if there is one.
    pub fn advertised_http(&self) -> Option<HostPort> {
        self.advertised(ListenerProtocol::Http)
    }

    /// Address on which this node serves the others: the controller's entry in `listeners`, otherwise `listen.peer`.
    pub fn bound_peer(&self) -> HostPort {
        on_interfaces(self.controller_in(&self.listeners).unwrap_or(&self.listen_peer))
    }

    /// Address at which other nodes reach this node: `advertise.peer`, otherwise the controller's entry in
    /// `advertised.listeners`, this node's entry in `form.cluster`, or the bound address.
    pub fn advertised_peer(&self) -> HostPort {
        let advertised = self.controller_in(&self.advertised_listeners);
        let given = self.advertise_peer.as_ref().or(advertised.filter(|address| !address.host.is_empty()));
        let formed = self.form_cluster.as_ref().and_then(|nodes| nodes.0.get(&self.node_id));
        let bound = self.controller_in(&self.listeners).unwrap_or(&self.listen_peer);
        given.or(formed).or(advertised).unwrap_or(bound).clone()
    }

    /// Returns the values of `listen.*` and `advertise.*`. The default of `listen.grpc` gives way to an entry of
    /// `listeners` that takes its name, or that takes its port for gRPC.
    fn listen_keys(&self) -> [(ListenerProtocol, Option<&HostPort>, Option<&HostPort>); 3] {
        let grpc = ListenerProtocol::Grpc;
        let replaces = |(name, bound): (&str, &HostPort)| {
            self.protocol_of(name) == grpc
                && (name == grpc.default_listener() || bound.port == self.listen_grpc.port)
        };
        let is_replaced =
            self.listeners.iter().any(replaces) && self.listen_grpc == Self::default().listen_grpc;
        [
            (grpc, (!is_replaced).then_some(&self.listen_grpc), self.advertise_grpc.as_ref()),
            (ListenerProtocol::Kafka, self.listen_kafka.as_ref(), self.advertise_kafka.as_ref()),
            (ListenerProtocol::Http, self.listen_http.as_ref(), self.advertise_http.as_ref()),
        ]
    }

    fn listener(
        &self,
        name: &str,
        protocol: ListenerProtocol,
        bound: &HostPort,
        advertised: &HostPort,
    ) -> Listener {
        let mut own = self.clone();
        let security = self.security_of(name);
        let kind = TlsListener::from(protocol);
        if security.is_some_and(SecurityProtocol::logs_in) {
            own.client_authentication = ClientAuthentication::Required;
        }
        self.listener_settings.apply(name, &mut own);
        let tls = security.map_or(self.uses_tls(kind), SecurityProtocol::encrypts).then(|| TlsSettings {
            certificate_file: own.tls_certificate_file.clone(),
            key_file: own.tls_key_file.clone(),
            ca_file: own.tls_ca_file.clone(),
            client_auth: own.client_auth(kind),
            optional: security.is_none() && !self.demands_tls(kind),
        });
        Listener {
            name: name.into(),
            protocol,
            bound: on_interfaces(bound),
            advertised: advertised.clone(),
            tls,
            login_required: own.client_authentication == ClientAuthentication::Required,
            sasl_mechanisms: own.sasl_enabled_mechanisms,
            max_connections: own.max_connections,
        }
    }

    fn protocol_of(&self, name: &str) -> ListenerProtocol {
        let mapped = self.listener_protocol_map.get(name).copied();
        mapped.or_else(|| protocol_named(name)).unwrap_or(ListenerProtocol::Kafka)
    }

    /// `None` if the listener follows `tls.listeners` and `client.authentication`.
    fn security_of(&self, name: &str) -> Option<SecurityProtocol> {
        self.listener_security_protocol_map.get(name).copied().or_else(|| name.parse().ok())
    }

    fn is_controller(&self, name: &str) -> bool {
        list(&self.controller_listener_names).any(|controller| controller.eq_ignore_ascii_case(name))
    }

    fn controller_in<'a>(&self, addresses: &'a ByListener<HostPort>) -> Option<&'a HostPort> {
        addresses.iter().find(|(name, _)| self.is_controller(name)).map(|(_, address)| address)
    }
}

/// Returns the protocol that has this name, in any letter case.
fn protocol_named(name: &str) -> Option<ListenerProtocol> {
    ListenerProtocol::ALL.into_iter().find(|protocol| protocol.name().eq_ignore_ascii_case(name))
}

/// Returns the address to bind. An empty host stands for all interfaces.
fn on_interfaces(address: &HostPort) -> HostPort {
    if address.host.is_empty() { HostPort::new("0.0.0.0", address.port) } else { address.clone() }
}
