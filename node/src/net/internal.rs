//! Connections of the gateway inside a node. They need no listener for clients: the gateway reaches its own node within
//! the process, and the others at their peer addresses.

use super::accept::ServedIo;
use super::peers::Peers;
use std::io;
use strandline_raft::io::BoxedIo;
use tokio::io::AsyncWriteExt;
use tokio::sync::mpsc;

/// First bytes of a gateway's connection to a peer listener. The gRPC of clients follows.
pub const PREFACE: [u8; 8] = *b"SLGATE\0\x01";
/// Bytes under way in each direction of a connection within the process.
const BUFFER_BYTES: usize = 256 << 10;
/// Connections that wait for the gRPC server.
const QUEUE: usize = 64;

/// Takes connections to the gRPC server for gateways.
#[derive(Clone, Debug)]
pub struct InternalListener(mpsc::Sender<io::Result<ServedIo>>);

impl InternalListener {
    /// Returns the listener and its connections.
    pub fn new() -> (Self, mpsc::Receiver<io::Result<ServedIo>>) {
        let (sender, connections) = mpsc::channel(QUEUE);
        (InternalListener(sender), connections)
    }

    /// Passes a connection to the server. Fails when the node has stopped.
    pub async fn serve(&self, io: ServedIo) -> io::Result<()> {
        let stopped = |_| io::Error::new(io::ErrorKind::ConnectionRefused, "this node has stopped");
        self.0.send(Ok(io)).await.map_err(stopped)
    }

    /// Opens a connection to this node.
    pub async fn connect(&self) -> io::Result<BoxedIo> {
        let (near, far) = tokio::io::duplex(BUFFER_BYTES);
        self.serve(ServedIo::within_process(Box::new(far))).await?;
        Ok(Box::new(near))
    }
}

/// Opens a connection to the node with this peer address.
pub async fn connect(peers: &Peers, address: &str) -> io::Result<BoxedIo> {
    let mut io = peers.connect(address).await?;
    io.write_all(&PREFACE).await?;
    Ok(io)
}
