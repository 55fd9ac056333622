//! Rules between listeners: their names, addresses and authentication.

use super::settings::folded;
use super::{INTERNAL, Listener, ListenerProtocol, protocol_named};
use crate::config::address::HostPort;
use crate::config::keys::NodeConfig;
use crate::config::security::ClientAuthentication;
use crate::config::tls::{TlsClientAuth, TlsListener};

const SECURITY_MAP: &str = "listener.security.protocol.map";

type Refuse<'a> = &'a mut dyn FnMut(&'static str, String);

/// Returns the keys for the bound and the advertised address of a protocol's default listener.
fn keys_of(protocol: ListenerProtocol) -> (&'static str, &'static str) {
    match protocol {
        ListenerProtocol::Grpc => ("listen.grpc", "advertise.grpc"),
        ListenerProtocol::Kafka => ("listen.kafka", "advertise.kafka"),
        ListenerProtocol::Http => ("listen.http", "advertise.http"),
    }
}

/// Whether two sockets cannot both be bound.
fn collide(a: &HostPort, b: &HostPort) -> bool {
    let covers = |all: &HostPort, one: &HostPort| {
        all.is_unspecified() && (all.host.starts_with('[') || !one.host.starts_with('['))
    };
    a.port == b.port && (a.host.eq_ignore_ascii_case(&b.host) || covers(a, b) || covers(b, a))
}

impl NodeConfig {
    /// Checks the keys that define listeners.
    pub(in crate::config) fn check_listeners(&self, refuse: Refuse<'_>) {
        let listeners = self.client_listeners();
        self.check_names(&listeners, refuse);
        self.check_controller(refuse);
        self.check_addresses(&listeners, refuse);
        for listener in &listeners {
            self.check_security(listener, refuse);
        }
        self.check_open_listeners(&listeners, refuse);
    }

    /// Returns the keys that give a listener its bound and its advertised address.
    fn keys_for(&self, listener: &Listener) -> (&'static str, &'static str) {
        match self.listeners.get(&listener.name) {
            _ if listener.is_internal() && self.controller_in(&self.listeners).is_none() => {
                ("listen.peer", "advertise.peer")
            }
            None if !listener.is_named() => keys_of(listener.protocol),
            _ => ("listeners", "advertised.listeners"),
        }
    }

    fn check_names(&self, listeners: &[Listener], refuse: Refuse<'_>) {
        for (protocol, bound, advertised) in self.listen_keys() {
            let (listen, advertise) = keys_of(protocol);
            let name = protocol.default_listener();
            if bound.is_none() && advertised.is_some() {
                refuse(advertise, format!("has no effect without {listen}"));
            }
            if bound.is_some() && self.listeners.get(name).is_some() {
                refuse(
                    "listeners",
                    format!("has {name}, which is the name of {listen}; remove one of the two"),
                );
            }
        }
        if self.listeners.get(INTERNAL).is_some() && !self.is_controller(INTERNAL) {
            refuse(
                "listeners",
                format!("has the reserved name {INTERNAL}; set listen.peer, or choose another name"),
            );
        }
        for (name, _) in
            self.advertised_listeners.iter().filter(|(name, _)| self.listeners.get(name).is_none())
        {
            refuse(
                "advertised.listeners",
                format!("has {name}, but listeners has no entry {name}://HOST:PORT"),
            );
        }
        for (name, protocol) in self.listener_protocol_map.iter() {
            if protocol_named(name).is_some_and(|named| named != *protocol) {
                let why = format!("gives {name} the protocol {}; choose another name", protocol.name());
                refuse("listener.protocol.map", why);
            } else if self.listeners.get(name).is_none() {
                refuse("listener.protocol.map", format!("has {name}, which is not in listeners"));
            }
        }
        for (name, key) in self.listener_settings.keys() {
            let sets = format!("sets listener.name.{}.{key}", name.to_ascii_lowercase());
            match listeners.iter().find(|listener| folded(&listener.name) == name) {
                None => {
                    refuse("listener.settings", format!("{sets}, but no listener for clients has this name"))
                }
                Some(listener) if listener.tls.is_none() && key.starts_with("tls.") => refuse(
                    "listener.settings",
                    format!(
                        "{sets}, but {name} does not use TLS; add {name}:SSL or {name}:SASL_SSL to {SECURITY_MAP}"
                    ),
                ),
                Some(_) => {}
            }
        }
    }

    /// Checks the entry of `listeners` that stands for the peer listener.
    fn check_controller(&self, refuse: Refuse<'_>) {
        let mut controllers = self.listeners.iter().filter(|(name, _)| self.is_controller(name));
        let Some((name, bound)) = controllers.next() else { return };
        if let Some((second, _)) = controllers.next() {
            let why = format!("has {name} and {second}, but a node has one listener for other nodes");
            refuse("controller.listener.names", why);
        }
        if self.listen_peer != Self::default().listen_peer && self.listen_peer != self.bound_peer() {
            refuse(
                "listen.peer",
                format!("differs from {name}://{bound} in listeners; remove one of the two"),
            );
        }
        if let Some((own, other)) = self.advertise_peer.as_ref().zip(self.advertised_listeners.get(name))
            && own != other
        {
            let why = format!("differs from {name}://{other} in advertised.listeners; remove one of the two");
            refuse("advertise.peer", why);
        }
        let Some(security) = self.security_of(name) else { return };
        if security.logs_in() {
            let why = "nodes identify each other by certificates; use SSL, and add peer to tls.listeners";
            refuse(SECURITY_MAP, format!("has {name}:{security}, but {why}"));
        } else if security.encrypts() != self.uses_tls(TlsListener::Peer) {
            let has = if security.encrypts() { "lacks" } else { "has" };
            refuse(
                SECURITY_MAP,
                format!("has {name}:{security}, but tls.listeners {has} peer; make them agree"),
            );
        }
    }

    fn check_addresses(&self, listeners: &[Listener], refuse: Refuse<'_>) {
        let peer = self.internal_listener();
        let all: Vec<&Listener> =
            listeners.iter().take(1).chain([&peer]).chain(listeners.iter().skip(1)).collect();
        for (at, listener) in all.iter().enumerate() {
            let Listener { name, protocol, bound, advertised, .. } = listener;
            let (listen, advertise) = self.keys_for(listener);
            if advertised.is_unspecified() {
                let needs = if listen == "listeners" {
                    format!("needs a host name or an IP address for the listener on {bound}")
                } else {
                    format!("must be given when {listen} is {bound}")
                };
                refuse(advertise, format!("{needs}: others cannot connect to {advertised}"));
            }
            if let Some(other) = all[..at].iter().find(|other| collide(&other.bound, bound)) {
                let (owner, _) = self.keys_for(other);
                let owner = if owner == "listeners" { &*other.name } else { owner };
                refuse(
                    listen,
                    format!("has {bound}, which is the port of {owner} too; each listener needs its own"),
                );
                continue;
            }
            let is_twin = |other: &&&Listener| {
                !other.is_internal() && other.protocol == *protocol && other.advertised == *advertised
            };
            if let Some(other) = all[..at].iter().find(is_twin).filter(|_| !listener.is_internal()) {
                let why = "the clients of one would arrive at the other";
                refuse(
                    advertise,
                    format!("gives {name} the address of {} ({advertised}): {why}", other.name),
                );
            }
            if *protocol == ListenerProtocol::Kafka && i32::try_from(self.node_id.get()).is_err() {
                refuse(
                    listen,
                    "needs a node.id of at most 2147483647, as Kafka has 32 bits for it".to_owned(),
                );
            }
        }
    }

    /// Refuses a security protocol that contradicts other keys, so that the weaker one never wins unnoticed.
    fn check_security(&self, listener: &Listener, refuse: Refuse<'_>) {
        let name = &*listener.name;
        let kind = TlsListener::from(listener.protocol);
        let Some(security) = self.security_of(name) else { return };
        let prefix = format!("listener.name.{}", name.to_ascii_lowercase());
        let mut contradicts =
            |why: String| refuse(SECURITY_MAP, format!("makes {name} {security}, but {why}"));
        if !listener.is_named() && !security.encrypts() && self.uses_tls(kind) {
            contradicts(format!("tls.listeners has {}; make them agree", kind.name()));
        }
        if security.logs_in() {
            if !listener.login_required {
                contradicts(format!("{prefix}.client.authentication is none; make them agree"));
            }
            return;
        }
        let is_decided = |key| self.listener_settings.has(name, key);
        if is_decided("client.authentication") {
            return;
        }
        let remedy = format!(
            "use SASL_SSL or SASL_PLAINTEXT, or serve anonymous clients there with {prefix}.client.authentication=none"
        );
        let takes_certificates =
            listener.tls.as_ref().is_some_and(|tls| tls.client_auth != TlsClientAuth::None);
        let needs_certificates = self.demands_tls(kind) && self.tls_client_auth == TlsClientAuth::Required;
        if self.client_authentication == ClientAuthentication::Required && !takes_certificates {
            contradicts(format!("client.authentication is required; {remedy}"));
        } else if needs_certificates && !listener.authenticates() && !is_decided("tls.client.auth") {
            contradicts(format!("tls.client.auth is required; {remedy}"));
        }
    }

    /// Refuses a listener that is open only by default, beside one that was given authentication. Kafka has one protocol,
    /// so its operators do not expect that gRPC and HTTP reach the same data.
    fn check_open_listeners(&self, listeners: &[Listener], refuse: Refuse<'_>) {
        let is_decided = |listener: &Listener| {
            let sets = |key| self.listener_settings.has(&listener.name, key);
            self.security_of(&listener.name).is_some()
                || sets("client.authentication")
                || sets("tls.client.auth")
        };
        let Some(guarded) =
            listeners.iter().find(|listener| listener.authenticates() && is_decided(listener))
        else {
            return;
        };
        for open in listeners {
            if !open.authenticates() && !is_decided(open) && !open.bound.is_loopback() {
                let Listener { name, bound, .. } = open;
                refuse(
                    SECURITY_MAP,
                    format!(
                        "has no entry for {name} ({bound}), which would serve everybody while {} authenticates its \
                         clients; set client.authentication=required, or add {name}:{} if it is open on purpose",
                        guarded.name,
                        open.security_protocol()
                    ),
                );
            }
        }
    }
}
