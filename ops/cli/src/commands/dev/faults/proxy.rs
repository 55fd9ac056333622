//! The TCP proxy in front of each port of a node. It passes bytes on unchanged, later, or not at all.

use super::network::{Connectivity, Direction, Link, Network};
use super::origin::{self, Origin};
use super::writes::Writes;
use crate::commands::dev::addresses::Port;
use crate::commands::dev::plan::NodePlan;
use crate::exit::Failure;
use crate::gateway_host::cannot_listen;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use strandline_node::config::HostPort;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OnceCell, Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::Instant;

/// Maximum connections of one proxy. Further ones wait to be accepted.
const CONNECTIONS_MAX: usize = 10_000;
const CHUNK_BYTES: usize = 32 << 10;
/// Maximum bytes that wait in one direction of a connection.
const WINDOW_BYTES: usize = 1 << 20;
/// A chunk counts as at least this much of the window.
const CHUNK_BYTES_MIN: usize = 256;
/// Time for which a connection waits until a starting node listens, and the interval between attempts.
const CONNECT_WITHIN: Duration = Duration::from_secs(30);
const CONNECT_AGAIN: Duration = Duration::from_millis(2);
/// Pause after a failure to accept, such as a lack of descriptors.
const ACCEPT_AGAIN: Duration = Duration::from_millis(50);

/// Starts the proxies of a node, if it has any. They listen as long as the returned tasks run.
pub fn listen(node: &NodePlan, network: &Network) -> Result<JoinSet<()>, Failure> {
    let mut tasks = JoinSet::new();
    for port in Port::ALL {
        let endpoint = node.endpoint(port);
        if let Some(address) = &endpoint.behind_proxy {
            let proxy = Proxy { node: node.id, port, address: address.to_string(), network: network.clone() };
            tasks.spawn(accept(bind(&endpoint.listen)?, Arc::new(proxy)));
        }
    }
    Ok(tasks)
}

pub(super) fn bind(address: &HostPort) -> Result<TcpListener, Failure> {
    let bound = std::net::TcpListener::bind(address.to_string()).and_then(|listener| {
        listener.set_nonblocking(true)?;
        TcpListener::from_std(listener)
    });
    bound.map_err(|error| cannot_listen(address, &error))
}

struct Proxy {
    node: u64,
    port: Port,
    /// Address of the node itself.
    address: String,
    network: Network,
}

async fn accept(listener: TcpListener, proxy: Arc<Proxy>) {
    let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    while let Ok(slot) = slots.clone().acquire_owned().await {
        let accepted = listener.accept().await;
        let Ok((local, stream, remote)) =
            accepted.and_then(|(stream, remote)| Ok((stream.local_addr()?, stream, remote)))
        else {
            tokio::time::sleep(ACCEPT_AGAIN).await;
            continue;
        };
        let writes = Mutex::new(Writes::at(proxy.port));
        let connection = Connection { proxy: proxy.clone(), remote, local, origin: OnceCell::new(), writes };
        crate::spawn(async move {
            if let Err(error) = connection.serve(stream).await {
                tracing::debug!(%error, %remote, %local, "a connection of a proxy has ended");
            }
            drop(slot);
        });
    }
}

struct Connection {
    proxy: Arc<Proxy>,
    remote: SocketAddr,
    local: SocketAddr,
    /// Looked up when a fault first depends on it, so that a healthy cluster pays nothing for it.
    origin: OnceCell<Origin>,
    writes: Mutex<Writes>,
}

impl Connection {
    async fn serve(&self, mut caller: TcpStream) -> io::Result<()> {
        let link = self.link().await;
        if self.proxy.network.state().connectivity(link) != Connectivity::Open {
            // A network would not have let it be opened, so nothing of it may arrive after the fault.
            let mut sink = tokio::io::sink();
            return tokio::select! {
                read = tokio::io::copy(&mut caller, &mut sink) => read.map(drop),
                open = self.until_passable(Instant::now(), Direction::ToNode) => open,
            };
        }
        let mut node = self.connect().await?;
        caller.set_nodelay(true)?;
        node.set_nodelay(true)?;
        let (from_caller, to_caller) = caller.split();
        let (from_node, to_node) = node.split();
        let requests = async {
            // The node may still respond, and closes its side when it is done.
            let _ = self.forward(from_caller, to_node, Direction::ToNode).await;
            std::future::pending().await
        };
        tokio::select! {
            ended = requests => ended,
            ended = self.forward(from_node, to_caller, Direction::FromNode) => ended,
        }
    }

    /// Connects to the node, and waits for it while its process starts.
    async fn connect(&self) -> io::Result<TcpStream> {
        let pid = || self.proxy.network.faults_of(self.proxy.node).pid;
        let first = pid();
        let deadline = Instant::now() + CONNECT_WITHIN;
        loop {
            let starts = first.is_some() && pid() == first && Instant::now() < deadline;
            match tokio::time::timeout_at(deadline, TcpStream::connect(&self.proxy.address)).await? {
                Err(error) if error.kind() == ErrorKind::ConnectionRefused && starts => {
                    tokio::time::sleep(CONNECT_AGAIN).await;
                }
                connected => return connected,
            }
        }
    }

    /// Passes one direction on until it ends. An empty chunk stands for that end, which faults delay as well.
    async fn forward(
        &self,
        mut from: ReadHalf<'_>,
        mut to: WriteHalf<'_>,
        direction: Direction,
    ) -> io::Result<()> {
        let window = Semaphore::new(WINDOW_BYTES);
        let (queue, mut queued) = mpsc::unbounded_channel();
        let reading = async {
            let mut buffer = vec![0; CHUNK_BYTES];
            loop {
                let count = from.read(&mut buffer).await.unwrap_or(0);
                let link = self.link().await;
                let passes = count > 0 && !self.loses_response(&buffer[..count], link, direction);
                let chunk = if passes { buffer[..count].to_vec() } else { Vec::new() };
                let arrived = Instant::now();
                let room = window.acquire_many(count.max(CHUNK_BYTES_MIN) as u32).await;
                if queue.send((chunk, arrived, room)).is_err() || !passes {
                    return std::future::pending().await;
                }
            }
        };
        let writing = async {
            while let Some((chunk, arrived, _room)) = queued.recv().await {
                self.until_passable(arrived, direction).await?;
                if chunk.is_empty() {
                    break;
                }
                to.write_all(&chunk).await?;
            }
            io::Result::Ok(())
        };
        let ended = tokio::select! {
            ended = reading => ended,
            ended = writing => ended,
        };
        ended.and(to.shutdown().await)
    }

    /// Follows the requests and responses, and returns whether these bytes complete the response that must be lost.
    fn loses_response(&self, bytes: &[u8], link: Link, direction: Direction) -> bool {
        let network = &self.proxy.network;
        let mut writes = self.writes.lock().unwrap_or_else(PoisonError::into_inner);
        match direction {
            Direction::ToNode => {
                writes.requests(bytes, network.state().awaits_write(link));
                false
            }
            Direction::FromNode => {
                let wanted = network.state().next_write.as_ref().and_then(|next| next.partition.clone());
                writes.responses(bytes, wanted.as_ref()) && network.drops_response(link)
            }
        }
    }

    /// Waits until bytes that arrived at this time may pass, by the faults that are in effect then.
    async fn until_passable(&self, arrived: Instant, direction: Direction) -> io::Result<()> {
        let mut state = self.proxy.network.watch();
        loop {
            let link = self.link().await;
            let connectivity = state.borrow_and_update().connectivity(link);
            let due = arrived + state.borrow().delay(link, direction);
            match connectivity {
                Connectivity::Open if due <= Instant::now() => return Ok(()),
                Connectivity::Open => drop(tokio::time::timeout_at(due, state.changed()).await),
                Connectivity::Broken => return Err(ErrorKind::ConnectionAborted.into()),
                Connectivity::Cut => state.changed().await.map_err(io::Error::other)?,
            }
        }
    }

    /// The result holds until the caller's next `await`, because faults change on the same thread.
    async fn link(&self) -> Link {
        let Proxy { node, port, network, .. } = &*self.proxy;
        let is_needed = matches!(port, Port::Peer | Port::Grpc) && network.state().needs_origins();
        let look_up = || {
            let pids: Vec<(u64, u32)> =
                network.state().nodes.iter().filter_map(|(id, node)| Some((*id, node.pid?))).collect();
            let remote = self.remote;
            let local = self.local;
            let found = tokio::task::spawn_blocking(move || origin::find(remote, local, &pids));
            async { found.await.unwrap_or(Origin::Unknown) }
        };
        let origin = if is_needed { *self.origin.get_or_init(look_up).await } else { Origin::Other };
        Link { origin, node: *node, port: *port }
    }
}
