//! Connections to other nodes, with TLS on both ends.
//!
//! While a running cluster changes from plain connections to TLS (`tls.optional.listeners`), a node to which TLS
//! fails is reached without it. So a wrong certificate is reported before it can cut a node off.

use super::explain::{PeerKind, explain};
use parking_lot::Mutex;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use strandline_raft::io::{BoxedIo, Connect};
use tokio::time::Instant;
use tokio_rustls::TlsConnector;

/// Kind of the error if a process accepts the connection, but TLS fails.
pub const TLS_FAILED: io::ErrorKind = io::ErrorKind::InvalidData;
/// Time for which a node that does not speak TLS is reached without another attempt.
const PLAIN_FOR: Duration = Duration::from_secs(10);
/// Maximum addresses with a failure that are remembered. Addresses come from the metadata and the configuration.
const MAX_FAILURES: usize = 256;

/// Opens TLS connections to nodes.
pub struct Dialer {
    /// Returns the configuration for a new connection.
    pub config: Box<dyn Fn() -> Arc<ClientConfig> + Send + Sync>,
    /// Whether to connect without TLS where it fails.
    pub optional: bool,
    failures: Mutex<BTreeMap<String, Failure>>,
}

#[derive(Clone, Debug)]
struct Failure {
    why: String,
    at: Instant,
}

impl Dialer {
    pub fn new(config: impl Fn() -> Arc<ClientConfig> + Send + Sync + 'static, optional: bool) -> Self {
        Dialer { config: Box::new(config), optional, failures: Mutex::default() }
    }

    /// Wraps the connector of the environment.
    pub fn connector(self: &Arc<Self>, plain: Connect) -> Connect {
        let dialer = self.clone();
        Arc::new(move |address| {
            let dialer = dialer.clone();
            let plain = plain.clone();
            Box::pin(async move { dialer.connect(&plain, address).await })
        })
    }

    async fn connect(&self, plain: &Connect, address: String) -> io::Result<BoxedIo> {
        let io = plain(address.clone()).await?;
        if self.optional && self.speaks_plain(&address) {
            return Ok(io);
        }
        let error = match TlsConnector::from((self.config)()).connect(server_name(&address), io).await {
            Ok(stream) => {
                self.failures.lock().remove(&address);
                return Ok(Box::new(stream));
            }
            Err(error) => error,
        };
        let cause = explain(&error, PeerKind::Node);
        let why =
            cause.as_ref().map_or_else(|| "it closed the connection".to_owned(), |cause| cause.text.clone());
        if self.optional {
            // Fails if the other process has just ended. TLS is tried again then.
            let io = plain(address.clone()).await?;
            self.note(&address, &why);
            return Ok(io);
        }
        // Without a cause, the process may just have ended.
        if cause.is_some() {
            self.note(&address, &why);
        }
        // Not the kind of the original error: a reset connection would be taken for a dead process.
        Err(io::Error::new(TLS_FAILED, format!("TLS: {why}")))
    }

    fn speaks_plain(&self, address: &str) -> bool {
        self.failures.lock().get(address).is_some_and(|failure| failure.at.elapsed() < PLAIN_FOR)
    }

    fn note(&self, address: &str, why: &str) {
        let mut failures = self.failures.lock();
        if failures.len() >= MAX_FAILURES && !failures.contains_key(address) {
            failures.pop_first();
        }
        failures.insert(address.to_owned(), Failure { why: why.to_owned(), at: Instant::now() });
    }

    /// Returns the addresses to which TLS failed and has not worked since, with the reason. Forgets those that
    /// no longer count: `counts` gets an address and the time since the failure.
    pub fn failures(&self, counts: impl Fn(&str, Duration) -> bool) -> Vec<(String, String)> {
        let mut failures = self.failures.lock();
        failures.retain(|address, failure| counts(address, failure.at.elapsed()));
        failures.iter().map(|(address, failure)| (address.clone(), failure.why.clone())).collect()
    }
}

/// The name that the handshake mentions. Another node's certificate is verified by `tls.peer.names` instead.
pub fn server_name(address: &str) -> ServerName<'static> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    ServerName::try_from(host.to_owned())
        .unwrap_or_else(|_| ServerName::try_from(crate::config::DEFAULT_NODE_NAME).expect("a constant name"))
}
