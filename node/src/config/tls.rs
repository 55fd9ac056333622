//! Values of the keys that begin with `tls.`, and the rules between them.

use super::address::list;
use super::keys::NodeConfig;
use super::security::ClientAuthentication;
use super::value::{ConfigValue, Unit};

/// A listener of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TlsListener {
    Grpc,
    Kafka,
    Http,
    Peer,
}

impl TlsListener {
    pub const ALL: [TlsListener; 4] =
        [TlsListener::Grpc, TlsListener::Kafka, TlsListener::Http, TlsListener::Peer];

    pub fn name(self) -> &'static str {
        match self {
            TlsListener::Grpc => "grpc",
            TlsListener::Kafka => "kafka",
            TlsListener::Http => "http",
            TlsListener::Peer => "peer",
        }
    }
}

/// Whether clients identify themselves with a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum TlsClientAuth {
    #[default]
    None,
    /// A client without a certificate is served, and may log in in another way.
    Requested,
    Required,
}

/// Names by which the certificate of a node is recognised. The first label may be `*`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeNames(pub Vec<String>);

/// The name in the certificates that `strandline cert node` issues.
pub const DEFAULT_NODE_NAME: &str = "strandline-node";

impl Default for NodeNames {
    fn default() -> Self {
        NodeNames(vec![DEFAULT_NODE_NAME.to_owned()])
    }
}

impl NodeNames {
    /// Whether a DNS name of a certificate is one of these names. `*` stands for exactly one label.
    pub fn contains(&self, name: &str) -> bool {
        let is = |pattern: &str| match pattern.strip_prefix("*.") {
            Some(domain) => name.split_once('.').is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(domain)),
            None => name.eq_ignore_ascii_case(pattern),
        };
        self.0.iter().any(|pattern| is(pattern))
    }
}

impl ConfigValue for Vec<TlsListener> {
    fn kind(_: Unit) -> &'static str {
        "list of listeners"
    }
    fn allowed(_: Unit) -> &'static str {
        "any of grpc, kafka, http and peer, separated by commas; empty for none"
    }
    fn parse(text: &str, _: Unit) -> Result<Self, String> {
        let mut listeners = Vec::new();
        for name in list(text) {
            let known = TlsListener::ALL.into_iter().find(|listener| listener.name() == name);
            listeners.push(known.ok_or_else(|| format!("`{name}` is not a listener"))?);
        }
        listeners.sort_unstable();
        listeners.dedup();
        Ok(listeners)
    }
    fn render(&self, _: Unit) -> String {
        self.iter().map(|listener| listener.name()).collect::<Vec<_>>().join(",")
    }
}

impl ConfigValue for TlsClientAuth {
    fn kind(_: Unit) -> &'static str {
        "choice"
    }
    fn allowed(_: Unit) -> &'static str {
        "none, requested or required"
    }
    fn parse(text: &str, _: Unit) -> Result<Self, String> {
        match text.trim() {
            "none" => Ok(TlsClientAuth::None),
            "requested" => Ok(TlsClientAuth::Requested),
            "required" => Ok(TlsClientAuth::Required),
            _ => Err(format!("`{text}` is not a known value")),
        }
    }
    fn render(&self, _: Unit) -> String {
        match self {
            TlsClientAuth::None => "none",
            TlsClientAuth::Requested => "requested",
            TlsClientAuth::Required => "required",
        }
        .to_owned()
    }
}

impl ConfigValue for NodeNames {
    fn kind(_: Unit) -> &'static str {
        "list of names"
    }
    fn allowed(_: Unit) -> &'static str {
        "DNS names separated by commas; the first label may be *, as in *.nodes.example"
    }
    fn parse(text: &str, _: Unit) -> Result<Self, String> {
        let valid = |name: &&str| {
            let name = name.strip_prefix("*.").unwrap_or(name);
            let of_label = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
            name.split('.').all(|label| !label.is_empty() && label.chars().all(of_label))
        };
        let names: Vec<&str> = list(text).collect();
        match names.iter().find(|name| !valid(name)) {
            Some(name) => Err(format!("`{name}` is not a DNS name")),
            None if names.is_empty() => Err("at least one name is needed".to_owned()),
            None => Ok(NodeNames(names.into_iter().map(str::to_owned).collect())),
        }
    }
    fn render(&self, _: Unit) -> String {
        self.0.join(",")
    }
}

impl NodeConfig {
    /// Whether a listener uses TLS.
    pub fn uses_tls(&self, listener: TlsListener) -> bool {
        self.tls_listeners.contains(&listener)
    }

    /// Whether a listener accepts connections only with TLS.
    pub fn demands_tls(&self, listener: TlsListener) -> bool {
        self.uses_tls(listener) && !self.tls_optional_listeners.contains(&listener)
    }

    /// Whether clients of a listener identify themselves with a certificate. A certificate identifies no user over
    /// HTTP. Where HTTP callers need a login, they are not asked for a certificate, so that probes, Prometheus and
    /// browsers are served. ACLs do not replace the certificate: the rules for all users would apply to unauthenticated
    /// clients.
    pub fn client_auth(&self, listener: TlsListener) -> TlsClientAuth {
        let is_guarded = self.client_authentication == ClientAuthentication::Required;
        match self.tls_client_auth {
            TlsClientAuth::Required if listener == TlsListener::Http && !is_guarded => {
                TlsClientAuth::Required
            }
            _ if listener == TlsListener::Http => TlsClientAuth::None,
            wanted => wanted,
        }
    }

    /// Checks the rules between the keys that begin with `tls.`.
    pub(super) fn check_tls(&self, refuse: &mut dyn FnMut(&'static str, String)) {
        let listeners = self.client_listeners();
        let mut missing = Vec::new();
        let mut must = |key, file: &Option<String>, why: &str| {
            if file.is_none() && !missing.contains(&key) {
                missing.push(key);
                refuse(key, format!("must be given: {why}"));
            }
        };
        for listener in &listeners {
            let Some(tls) = &listener.tls else { continue };
            let why = format!("the listener {} uses TLS", listener.name);
            must("tls.certificate.file", &tls.certificate_file, &why);
            must("tls.key.file", &tls.key_file, &why);
            if tls.client_auth != TlsClientAuth::None {
                must("tls.ca.file", &tls.ca_file, "it verifies the clients' certificates (tls.client.auth)");
            }
        }
        if self.uses_tls(TlsListener::Grpc) && self.listen_http.is_some() {
            must(
                "tls.ca.file",
                &self.tls_ca_file,
                "the HTTP gateway verifies the certificates of the nodes with it",
            );
        }
        if self.uses_tls(TlsListener::Peer) {
            let why = "tls.listeners has peer, and this is the certificate for the other nodes";
            must("tls.certificate.file", &self.peer_certificate_file(), why);
            must("tls.key.file", &self.peer_key_file(), why);
            must("tls.ca.file", &self.peer_ca_file(), "it verifies the certificates of the other nodes");
        }
        if self.tls_peer_certificate_file.is_some() != self.tls_peer_key_file.is_some() {
            refuse(
                "tls.peer.certificate.file",
                "and tls.peer.key.file belong together: give both or neither".to_owned(),
            );
        }
        if self.tls_client_auth != TlsClientAuth::None
            && listeners.iter().all(|listener| listener.tls.is_none())
        {
            refuse(
                "tls.client.auth",
                "has no effect while tls.listeners has none of grpc, kafka and http".to_owned(),
            );
        }
        if let Some(other) = self.tls_optional_listeners.iter().find(|listener| !self.uses_tls(**listener)) {
            let message = format!("has {}, which is not in tls.listeners", other.name());
            refuse("tls.optional.listeners", message);
        }
        for (listener, key) in [(TlsListener::Kafka, "listen.kafka"), (TlsListener::Http, "listen.http")] {
            let bound = listeners.iter().any(|known| TlsListener::from(known.protocol) == listener);
            if self.uses_tls(listener) && !bound {
                let message = format!("has {}, but {key} is not set", listener.name());
                refuse("tls.listeners", message);
            }
        }
    }

    /// The certificate that this node shows to other nodes.
    pub fn peer_certificate_file(&self) -> Option<String> {
        self.tls_peer_certificate_file.clone().or_else(|| self.tls_certificate_file.clone())
    }

    pub fn peer_key_file(&self) -> Option<String> {
        self.tls_peer_key_file.clone().or_else(|| self.tls_key_file.clone())
    }

    pub fn peer_ca_file(&self) -> Option<String> {
        self.tls_peer_ca_file.clone().or_else(|| self.tls_ca_file.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_stands_for_one_label() {
        let names = NodeNames::parse("strandline-node, *.nodes.example", Unit::None).unwrap();
        for name in ["strandline-node", "a.nodes.example", "B.Nodes.Example"] {
            assert!(names.contains(name), "{name}");
        }
        for name in ["nodes.example", "a.b.nodes.example", "strandline-node.example", "", "alice"] {
            assert!(!names.contains(name), "{name}");
        }
        for text in ["", "*", "a b", "*.*.example", "a..b", "nodes.*"] {
            assert!(NodeNames::parse(text, Unit::None).is_err(), "{text}");
        }
    }

    #[test]
    fn keys_without_which_a_listener_cannot_use_tls_are_demanded() {
        let missing = |change: fn(&mut NodeConfig)| {
            let mut config = NodeConfig::default();
            change(&mut config);
            let mut keys = Vec::new();
            config.check_tls(&mut |key, _| keys.push(key));
            keys
        };
        assert_eq!(missing(|_| {}), [""; 0]);
        let files = ["tls.certificate.file", "tls.key.file"];
        assert_eq!(missing(|c| c.tls_listeners = vec![TlsListener::Grpc]), files);
        let own = |c: &mut NodeConfig| {
            c.tls_listeners = vec![TlsListener::Peer];
            c.tls_peer_certificate_file = Some("a".to_owned());
            c.tls_peer_key_file = Some("b".to_owned());
        };
        assert_eq!(missing(own), ["tls.ca.file"]);
        assert_eq!(
            missing(|c| c.tls_optional_listeners = vec![TlsListener::Peer]),
            ["tls.optional.listeners"]
        );
        assert_eq!(missing(|c| c.tls_client_auth = TlsClientAuth::Required), ["tls.client.auth"]);
    }
}
