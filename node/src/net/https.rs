//! The TLS listener of the HTTP gateway, which runs in the same process as a node or in a separate one.

use super::accept::{Acceptor, Limits, ServedIo};
use super::tls::NodeTls;
use crate::config::{HostPort, NodeConfig, TlsListener};
use crate::env::Env;
use std::io;
use std::sync::Arc;

/// Accepts HTTPS connections.
pub struct HttpsListener {
    acceptor: Acceptor,
    address: String,
    tls: NodeTls,
}

impl std::fmt::Debug for HttpsListener {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "HttpsListener({})", self.address)
    }
}

/// Reason why an HTTPS listener cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum HttpsError {
    /// A certificate file cannot be used.
    #[error("{0}")]
    Files(String),
    #[error("{0}")]
    Listen(#[from] io::Error),
}

impl HttpsListener {
    /// Listens on `address` with the certificate that the configuration names.
    pub async fn bind(
        config: &NodeConfig,
        env: &Arc<dyn Env>,
        address: &HostPort,
    ) -> Result<Self, HttpsError> {
        let only_http = NodeConfig { tls_listeners: vec![TlsListener::Http], ..config.clone() };
        let tls = NodeTls::open(&only_http, env).map_err(HttpsError::Files)?;
        let listener = env.listen(&address.to_string()).await?;
        let address = listener.local_addr()?;
        let acceptor = Acceptor::new("HTTP", listener, Limits::new(config.max_connections));
        Ok(HttpsListener { acceptor: acceptor.with_tls(tls.listener(TlsListener::Http)), address, tls })
    }

    /// Returns the next connection whose TLS handshake is complete. Cancel safe.
    pub async fn accept(&mut self) -> ServedIo {
        let mut io = self.acceptor.next().await;
        // The gateway waits for the first request.
        io.handshake_is_done();
        io
    }

    /// Address on which it listens.
    pub fn local_addr(&self) -> &str {
        &self.address
    }

    /// Returns the certificates, whose files must be checked from time to time.
    pub fn tls(&self) -> NodeTls {
        self.tls.clone()
    }
}
