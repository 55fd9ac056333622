//! A listener of the HTTP gateway, which runs in the same process as a node or in a separate one.

use super::accept::{Acceptor, Limits, ServedIo};
use super::introduction::Introducer;
use super::tls::NodeTls;
use crate::config::{Listener, NodeConfig};
use crate::env::Env;
use std::io;
use std::sync::Arc;
use uuid::Uuid;

/// Accepts HTTP connections, with TLS if the listener has it.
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

/// Reason why an HTTP listener cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum HttpsError {
    /// A certificate file cannot be used.
    #[error("{0}")]
    Files(String),
    #[error("{0}")]
    Listen(#[from] io::Error),
}

impl HttpsListener {
    /// Binds one of the listeners of `config`. `cluster` returns the cluster of the node in this process, if there is one.
    pub async fn bind(
        config: &NodeConfig,
        env: &Arc<dyn Env>,
        listener: &Listener,
        cluster: Arc<dyn Fn() -> Option<Uuid> + Send + Sync>,
    ) -> Result<Self, HttpsError> {
        let tls =
            NodeTls::for_clients(config, env, std::slice::from_ref(listener)).map_err(HttpsError::Files)?;
        let socket = env.listen(&listener.bound.to_string()).await?;
        let address = socket.local_addr()?;
        let acceptor = Acceptor::new(listener.label(), socket, Limits::new(listener.max_connections))
            .with_protocol(listener.protocol.into())
            .with_tls(tls.listener(&listener.name))
            .with_introducer(Introducer { node: config.node_id, listener: listener.name.clone(), cluster });
        Ok(HttpsListener { acceptor, address, tls })
    }

    /// Returns the next connection, after its TLS handshake if it has one. Cancel safe.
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
