//! TLS of a node: on its listeners, and on its connections to other nodes.
//!
//! * `files`: PEM files, and configurations that are reloaded from them
//! * `verify`: which certificates are accepted
//! * `handshakes`: the handshakes of a listener; `dial`: connections to other nodes
//! * `other_cluster`: connections of links
//! * `watch`: looks for changed files and expiring certificates, and reports problems
//! * `explain`: failures in words

mod certificate;
mod dial;
mod explain;
mod files;
mod handshakes;
pub mod other_cluster;
mod verify;
mod watch;

pub use dial::{TLS_FAILED, server_name};
pub use explain::Cause;
pub use handshakes::{EstablishedConnection, HandshakeFailure, Handshakes, ListenerTls};
pub use watch::watch;

use crate::config::{Listener, ListenerProtocol, NodeConfig, TlsClientAuth, TlsListener};
use crate::env::Env;
use crate::net::first_bytes::MismatchResponse;
use dial::Dialer;
use explain::PeerKind;
use files::{KeyFiles, KeyMaterial, ReloadingConfig};
use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::UnixTime;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::time_provider::TimeProvider;
use rustls::{CipherSuite, ClientConfig, ServerConfig, SupportedCipherSuite};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use strandline_raft::io::Connect;
use verify::{ClientVerifier, NodeVerifier};

/// The node's certificates, with the configurations made of them. Cheap to clone.
#[derive(Clone, Default)]
pub struct NodeTls {
    /// One entry for each set of files that listeners for clients use.
    clients: Vec<ClientCertificate>,
    /// For connections between nodes.
    peers: Option<Arc<ReloadingConfig<ForPeers>>>,
    dialer: Option<Arc<Dialer>>,
    /// The value of `tls.optional.listeners`.
    optional: Vec<TlsListener>,
}

impl std::fmt::Debug for NodeTls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NodeTls").finish_non_exhaustive()
    }
}

/// A certificate and the listeners that show it.
#[derive(Clone)]
struct ClientCertificate {
    listeners: Vec<Listener>,
    configs: Arc<ReloadingConfig<ForClients>>,
}

/// Configurations by the name of their listener.
type ForClients = BTreeMap<Arc<str>, Arc<ServerConfig>>;

struct ForPeers {
    server: Arc<ServerConfig>,
    client: Arc<ClientConfig>,
}

/// The clock by which certificates are valid.
#[derive(Debug)]
struct EnvClock(Arc<dyn Env>);

impl TimeProvider for EnvClock {
    fn current_time(&self) -> Option<UnixTime> {
        let ms = u64::try_from(self.0.wall_clock_ms()).ok()?;
        Some(UnixTime::since_unix_epoch(Duration::from_millis(ms)))
    }
}

impl NodeTls {
    /// Reads the files that the configuration names. The error says which file cannot be used, and why.
    pub fn open(config: &NodeConfig, env: &Arc<dyn Env>) -> Result<Self, String> {
        let mut tls = NodeTls::for_clients(config, env, &config.client_listeners())?;
        if config.uses_tls(TlsListener::Peer) {
            let own =
                key_files(config.peer_certificate_file(), config.peer_key_file(), config.peer_ca_file())?;
            let build = ConfigBuilder::new(config, env);
            let provider = build.provider.clone();
            let made = move |material| build.for_peers(&material);
            let peers = Arc::new(ReloadingConfig::open(env.disk(), own, provider, made)?);
            let current = peers.clone();
            let optional = !config.demands_tls(TlsListener::Peer);
            let dialer = Dialer::new(move || current.current().client.clone(), optional);
            tls.dialer = Some(Arc::new(dialer));
            tls.peers = Some(peers);
        }
        Ok(tls)
    }

    /// Like [`NodeTls::open`], for these listeners only.
    pub(super) fn for_clients(
        config: &NodeConfig,
        env: &Arc<dyn Env>,
        listeners: &[Listener],
    ) -> Result<Self, String> {
        let mut by_files: Vec<(KeyFiles, Vec<Listener>)> = Vec::new();
        for listener in listeners {
            let Some(tls) = listener.tls.clone() else { continue };
            let files = key_files(tls.certificate_file, tls.key_file, tls.ca_file)?;
            match by_files.iter_mut().find(|(known, _)| *known == files) {
                Some((_, sharing)) => sharing.push(listener.clone()),
                None => by_files.push((files, vec![listener.clone()])),
            }
        }
        let mut tls = NodeTls { optional: config.tls_optional_listeners.clone(), ..NodeTls::default() };
        for (files, listeners) in by_files {
            let build = ConfigBuilder::new(config, env);
            let served = listeners.clone();
            let provider = build.provider.clone();
            let made = move |material| build.for_clients(&served, &material);
            let configs = Arc::new(ReloadingConfig::open(env.disk(), files, provider, made)?);
            tls.clients.push(ClientCertificate { listeners, configs });
        }
        Ok(tls)
    }

    /// Returns a connector for connections to other nodes.
    pub fn connector(&self, plain: Connect) -> Connect {
        match &self.dialer {
            Some(dialer) => dialer.connector(plain),
            None => plain,
        }
    }

    /// Returns how the peer listener speaks TLS; `None` if it does not.
    pub fn peer_listener(&self) -> Option<ListenerTls> {
        let peers = self.peers.clone()?;
        let optional = self.optional.contains(&TlsListener::Peer);
        let config = Arc::new(move || peers.current().server.clone());
        Some(ListenerTls {
            config,
            optional,
            mismatch_response: MismatchResponse::Alert,
            other: PeerKind::Node,
        })
    }

    /// Returns how the client listener with this name speaks TLS; `None` if it does not.
    pub fn listener(&self, name: &str) -> Option<ListenerTls> {
        self.clients.iter().find_map(|certificate| {
            let listener = certificate.listeners.iter().find(|listener| *listener.name == *name)?;
            let configs = certificate.configs.clone();
            let name = listener.name.clone();
            let is_http = listener.protocol == ListenerProtocol::Http;
            Some(ListenerTls {
                config: Arc::new(move || configs.current()[&name].clone()),
                optional: listener.tls.as_ref()?.optional,
                mismatch_response: if is_http { MismatchResponse::Https } else { MismatchResponse::Alert },
                other: PeerKind::Client,
            })
        })
    }

    /// Reads changed files. Blocks while it reads. For a process without [`watch()`].
    pub fn check_files(&self) {
        let of_clients = self.clients.iter().map(|certificate| certificate.configs.check());
        for check in of_clients.chain(self.peers.iter().map(|peers| peers.check())) {
            if let files::ReloadOutcome::Unusable(why) = check {
                tracing::debug!(%why, "the changed TLS files cannot be used; the old ones stay in use");
            }
        }
    }
}

fn key_files(
    certificate: Option<String>,
    key: Option<String>,
    authorities: Option<String>,
) -> Result<KeyFiles, String> {
    let (certificate, key) =
        certificate.zip(key).ok_or("tls.listeners needs tls.certificate.file and tls.key.file")?;
    Ok(KeyFiles {
        certificate: certificate.into(),
        key: key.into(),
        authorities: authorities.map(PathBuf::from),
    })
}

/// The cryptography of this node. AES-128 comes first: it costs a quarter less than AES-256, which many clients
/// would choose, and nobody can break either.
fn provider() -> CryptoProvider {
    let mut provider = rustls::crypto::aws_lc_rs::default_provider();
    let is_slower = |suite: &SupportedCipherSuite| {
        !matches!(
            suite.suite(),
            CipherSuite::TLS13_AES_128_GCM_SHA256
                | CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256
                | CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256
        )
    };
    provider.cipher_suites.sort_by_key(is_slower);
    provider
}

/// Builds TLS configurations from certificates.
struct ConfigBuilder {
    provider: Arc<CryptoProvider>,
    env: Arc<dyn Env>,
    config: NodeConfig,
}

impl ConfigBuilder {
    fn new(config: &NodeConfig, env: &Arc<dyn Env>) -> Self {
        ConfigBuilder { provider: Arc::new(provider()), env: env.clone(), config: config.clone() }
    }

    fn nodes(&self, material: &KeyMaterial) -> NodeVerifier {
        let names = self.config.tls_peer_names.clone();
        NodeVerifier::new(
            material.authorities.clone(),
            names,
            self.provider.signature_verification_algorithms,
        )
    }

    fn for_clients(&self, listeners: &[Listener], material: &KeyMaterial) -> Result<ForClients, String> {
        let server = |listener: &Listener| {
            let wanted = listener.tls.as_ref().map(|tls| tls.client_auth).unwrap_or_default();
            let mut config = self.server(self.client_verifier(wanted, material)?, &material.key)?;
            config.alpn_protocols = match listener.protocol {
                ListenerProtocol::Grpc => vec![b"h2".to_vec()],
                ListenerProtocol::Kafka => Vec::new(),
                ListenerProtocol::Http => vec![b"http/1.1".to_vec()],
            };
            Ok((listener.name.clone(), Arc::new(config)))
        };
        listeners.iter().map(server).collect()
    }

    fn client_verifier(
        &self,
        wanted: TlsClientAuth,
        material: &KeyMaterial,
    ) -> Result<Arc<dyn ClientCertVerifier>, String> {
        if wanted == TlsClientAuth::None {
            return Ok(WebPkiClientVerifier::no_client_auth());
        }
        let roots = material.authorities.clone();
        let provider = self.provider.clone();
        let mut builder = WebPkiClientVerifier::builder_with_provider(roots, provider);
        if wanted == TlsClientAuth::Requested {
            builder = builder.allow_unauthenticated();
        }
        let clients = builder.build().map_err(|error| format!("tls.ca.file: {error}"))?;
        Ok(Arc::new(ClientVerifier { clients, nodes: self.nodes(material) }))
    }

    fn for_peers(&self, material: &KeyMaterial) -> Result<ForPeers, String> {
        let nodes = Arc::new(self.nodes(material));
        let server = Arc::new(self.server(nodes.clone(), &material.key)?);
        let clock = Arc::new(EnvClock(self.env.clone()));
        // With TLS 1.3 the handshake ends before the other node has checked this one's certificate. A refusal
        // would come too late for the dialer, which connects without TLS while TLS is not demanded.
        let versions: &[_] = match self.config.demands_tls(TlsListener::Peer) {
            true => rustls::ALL_VERSIONS,
            false => &[&rustls::version::TLS12],
        };
        let mut client = ClientConfig::builder_with_details(self.provider.clone(), clock)
            .with_protocol_versions(versions)
            .map_err(|error| error.to_string())?
            .dangerous()
            .with_custom_certificate_verifier(nodes)
            .with_client_cert_resolver(own(&material.key));
        client.resumption = Resumption::disabled();
        Ok(ForPeers { server, client: Arc::new(client) })
    }

    fn server(
        &self,
        verifier: Arc<dyn ClientCertVerifier>,
        key: &Arc<CertifiedKey>,
    ) -> Result<ServerConfig, String> {
        let clock = Arc::new(EnvClock(self.env.clone()));
        let mut config = ServerConfig::builder_with_details(self.provider.clone(), clock)
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(own(key));
        // Each connection proves anew who it is: a resumed session would outlive the client's certificate.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        config.ignore_client_order = true;
        Ok(config)
    }
}

fn own(key: &Arc<CertifiedKey>) -> Arc<SingleCertAndKey> {
    Arc::new(SingleCertAndKey::from(CertifiedKey::clone(key)))
}

#[cfg(test)]
mod tests;
