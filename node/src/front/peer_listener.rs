//! The peer listener: gRPC and replication streams on one port, distinguished by the first bytes of a
//! connection.
//!
//! ```text
//! net::Acceptor ─▶ first 8 bytes ─┬─ replica::PREFACE ─▶ replica::serve
//!                                 ├─ internal::PREFACE ▶ the gRPC server for gateways
//!                                 └─ anything else ────▶ tonic, which reads them again
//! ```
//!
//! The acceptor limits the connections and the time for their first bytes. Replication streams, and connections that
//! wait for tonic, have limits too.

use crate::config::TlsListener;
use crate::env::Listener;
use crate::net::internal::{self, InternalListener};
use crate::net::{Acceptor, Limits, MAX_PEER_CONNECTIONS, ServedIo};
use crate::partition::broker::Broker;
use crate::partition::replica;
use bytes::Bytes;
use std::io;
use std::sync::Arc;
use tokio::io::AsyncReadExt;
use tokio::sync::{Semaphore, mpsc};
use tokio_stream::wrappers::ReceiverStream;

/// One for each broker that follows this one; an old stream may linger until its silence is noticed.
const MAX_REPLICATION_STREAMS: usize = 1024;
const GRPC_QUEUE: usize = 64;

/// Accepts connections until the node stops. The returned stream yields the gRPC connections.
pub fn start(
    broker: Arc<Broker>,
    listener: Box<dyn Listener>,
    gateways: InternalListener,
) -> (impl Future<Output = ()> + Send, ReceiverStream<io::Result<ServedIo>>) {
    let (grpc, connections) = mpsc::channel(GRPC_QUEUE);
    (accept(broker, listener, grpc, gateways), ReceiverStream::new(connections))
}

async fn accept(
    broker: Arc<Broker>,
    listener: Box<dyn Listener>,
    grpc: mpsc::Sender<io::Result<ServedIo>>,
    gateways: InternalListener,
) {
    let stopping = broker.context().stopping.clone();
    let tls = broker.context().tls.peer_listener();
    let mut acceptor = Acceptor::new("peer", listener, Limits::new(MAX_PEER_CONNECTIONS))
        .with_protocol(TlsListener::Peer)
        .with_tls(tls);
    broker.context().meters.add_listener(acceptor.connections());
    let streams = Arc::new(Semaphore::new(MAX_REPLICATION_STREAMS));
    let accepting = async {
        loop {
            let io = acceptor.next().await;
            let broker = broker.clone();
            let streams = streams.clone();
            let grpc = grpc.clone();
            let stopping = stopping.clone();
            let gateways = gateways.clone();
            crate::env::spawn(async move {
                tokio::select! {
                    biased;
                    () = stopping.cancelled() => {}
                    () = serve_connection(broker, io, &streams, &grpc, &gateways) => {}
                }
            });
        }
    };
    tokio::select! {
        biased;
        () = stopping.cancelled() => {}
        () = accepting => {}
    }
}

async fn serve_connection(
    broker: Arc<Broker>,
    mut io: ServedIo,
    streams: &Arc<Semaphore>,
    grpc: &mpsc::Sender<io::Result<ServedIo>>,
    gateways: &InternalListener,
) {
    let mut first = [0; replica::PREFACE.len()];
    if io.read_exact(&mut first).await.is_err() {
        // A port scan, a health check or an attack: there is no request to serve.
        return;
    }
    if first == internal::PREFACE {
        io.handshake_is_done();
        let _ = gateways.serve(io.without_certificate()).await; // Fails only when the node stops.
        return;
    }
    if first != replica::PREFACE {
        io.put_back(Bytes::copy_from_slice(&first));
        let _ = grpc.send(Ok(io)).await; // Fails only when the node stops.
        return;
    }
    io.handshake_is_done();
    let remote = io.remote().clone();
    let Ok(_stream) = streams.clone().try_acquire_owned() else {
        tracing::warn!(%remote, "refused a replication stream, because too many are open");
        return;
    };
    if let Err(error) = replica::serve(broker, Box::new(io)).await {
        tracing::debug!(%remote, %error, "a follower's replication stream ended");
    }
}
