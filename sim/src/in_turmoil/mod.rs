//! Strandline nodes as hosts of an application's own [`turmoil::Sim`]. The application keeps its hosts, its
//! faults and its checks; `sim/examples/turmoil.rs` shows a whole test.

mod closing;

use crate::clock::EPOCH_MS;
use crate::interpose::SimulatedTime;
use crate::life::Life;
use crate::seeds::Seed;
use crate::workers::{DiskPace, SimWorkers};
use crate::world::{GRPC_PORT, PEER_PORT};
use closing::Closer;
use futures::future::BoxFuture;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use strandline_client::{Client, ClientBuilder};
use strandline_node::config::{FormCluster, HostPort, NodeConfig};
use strandline_node::env::{Env, Listener};
use strandline_raft::io::{BoxedIo, Connect};
use strandline_raft::{MemoryStateStore, StateStore};
use strandline_record::BrokerId;
use strandline_storage::disk::{Disk, SimDisk};
use strandline_storage::worker::WorkerHost;
use turmoil::net::{TcpListener, TcpStream};

/// Nodes that form the cluster. Further ones join it.
const FOUNDERS: u64 = 3;

/// Interval at which `std::time` catches up with the simulation.
const LIBRARY_TICK: Duration = Duration::from_millis(10);

/// Adds a cluster to `sim`: the hosts `node-1` to `node-{nodes}`, each with a real node on a simulated disk.
///
/// turmoil's faults apply to them by name. `sim.crash` is a power loss: after `sim.bounce` the node has its
/// synced data and a random part of the rest. `seed` decides the random choices of nodes, disks and clients.
/// While `sim` exists, `std::time` shows simulated time on this thread.
///
/// # Panics
/// If `nodes` is zero, or `sim` has a host of one of these names.
pub fn add_to_turmoil(sim: &mut turmoil::Sim<'_>, nodes: usize, seed: u64) -> TurmoilCluster {
    assert!(nodes > 0, "a cluster needs at least one node");
    let nodes = nodes as u64;
    let seed = Seed::new(seed);
    let library_time = Rc::new(LibraryTime { time: SimulatedTime::begin(), shown: Cell::default() });
    for id in 1..=nodes {
        let config = config(id, nodes);
        let seed = seed.fork("node").nth(id);
        let any_address = match sim.lookup(name(id)) {
            IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        let disk = SimDisk::new(seed.fork("disk").value());
        let starts = Cell::new(0);
        let library_time = library_time.clone();
        sim.host(name(id), move || {
            disk.power_loss();
            starts.set(starts.get() + 1);
            let env = TurmoilEnv::new(id, any_address, disk.clone(), seed.nth(starts.get()));
            let config = config.clone();
            let library_time = library_time.clone();
            async move {
                tokio::task::spawn_local(async move { library_time.follow().await });
                tokio::task::spawn_local(env.closer.clone().run());
                Ok(strandline_node::run(config, Arc::new(env), std::future::pending()).await?)
            }
        });
    }
    TurmoilCluster { nodes, seed: seed.fork("client"), clients: Arc::default() }
}

/// Access to the nodes of [`add_to_turmoil`], for the other hosts of the simulation.
#[derive(Clone, Debug)]
pub struct TurmoilCluster {
    nodes: u64,
    seed: Seed,
    /// Number of clients so far. Each one gets its own seed.
    clients: Arc<AtomicU64>,
}

impl TurmoilCluster {
    /// Creates a builder for an SDK client on turmoil's network and clock. Build it inside a host or client of
    /// the simulation.
    pub fn client_builder(&self) -> ClientBuilder {
        let addresses: Vec<String> = (1..=self.nodes).map(|id| format!("{}:{GRPC_PORT}", name(id))).collect();
        let connector: strandline_client::Connector = Arc::new(|address| {
            Box::pin(async move { Ok(Box::new(connect(address).await?) as Box<dyn strandline_client::Io>) })
        });
        Client::builder()
            .bootstrap(addresses.join(","))
            .connector(connector)
            .seed(self.seed.nth(self.clients.fetch_add(1, Ordering::Relaxed)).value())
            .clock(Arc::new(wall_clock_ms))
    }
}

fn name(id: u64) -> String {
    format!("node-{id}")
}

fn config(id: u64, nodes: u64) -> NodeConfig {
    let peer = |id| HostPort::new(name(id), PEER_PORT);
    let founders: BTreeMap<_, _> = (1..=nodes.min(FOUNDERS)).map(|id| (BrokerId(id), peer(id))).collect();
    let mut config = NodeConfig::new(BrokerId(id), "/data");
    match id <= FOUNDERS {
        true => config.form_cluster = Some(FormCluster(founders)),
        false => config.join = founders.into_values().collect(),
    }
    config.listen_grpc = HostPort::new("0.0.0.0", GRPC_PORT);
    config.listen_peer = HostPort::new("0.0.0.0", PEER_PORT);
    config.advertise_grpc = Some(HostPort::new(name(id), GRPC_PORT));
    config.advertise_peer = Some(peer(id));
    // The disk is in memory.
    config.journal_file_bytes = 4 << 20;
    config.disk_reserved_bytes = 16 << 20;
    config
}

async fn connect(address: String) -> io::Result<TcpStream> {
    let connected = TcpStream::connect(address).await;
    if connected.is_err() {
        // turmoil refuses at once across a partition, so a caller that retries would stop the clock.
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    connected
}

fn wall_clock_ms() -> i64 {
    // Destructors run outside of any host.
    turmoil::since_epoch().map_or(EPOCH_MS, |since| since.as_millis() as i64)
}

/// The time of libraries that read `std::time`, see [`crate::interpose`].
struct LibraryTime {
    time: SimulatedTime,
    shown: Cell<Duration>,
}

impl LibraryTime {
    async fn follow(&self) {
        loop {
            // Within a step, one host may be ahead of the next.
            self.shown.set(self.shown.get().max(turmoil::sim_elapsed().unwrap_or_default()));
            self.time.set(self.shown.get());
            tokio::time::sleep(LIBRARY_TICK).await;
        }
    }
}

/// [`Env`] of one life of a node.
#[derive(Debug)]
struct TurmoilEnv {
    id: u64,
    /// The unspecified address in the simulation's version of IP. turmoil binds no other.
    any_address: IpAddr,
    disk: SimDisk,
    workers: Arc<SimWorkers>,
    closer: Arc<Closer>,
    seed: Seed,
}

impl TurmoilEnv {
    fn new(id: u64, any_address: IpAddr, disk: SimDisk, seed: Seed) -> TurmoilEnv {
        let on_fatal = Arc::new(move |what: &str, error: &io::Error| fail(id, what, error));
        let life = Life::default();
        let pace = DiskPace::default();
        let workers = SimWorkers::new(seed.fork("workers").value(), life, disk.clone(), pace, on_fatal);
        TurmoilEnv { id, any_address, disk, workers: Arc::new(workers), closer: Arc::default(), seed }
    }
}

/// Fails the test: these disks have no faults that would explain the end of a node.
fn fail(id: u64, what: &str, error: &io::Error) {
    panic!("{} ends itself: {what}: {error}", name(id));
}

impl Env for TurmoilEnv {
    fn disk(&self) -> Arc<dyn Disk> {
        Arc::new(self.disk.clone())
    }

    fn workers(&self) -> Arc<dyn WorkerHost> {
        self.workers.clone()
    }

    fn connect(&self) -> Connect {
        let closer = self.closer.clone();
        Arc::new(move |address| {
            let closer = closer.clone();
            Box::pin(async move { Ok(closer.adopt(connect(address).await?)) })
        })
    }

    fn listen<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        Box::pin(async move {
            let address: std::net::SocketAddr = addr.parse().map_err(io::Error::other)?;
            let listener = TcpListener::bind((self.any_address, address.port())).await?;
            Ok(Box::new(TurmoilListener(listener, self.closer.clone())) as Box<dyn Listener>)
        })
    }

    fn wall_clock_ms(&self) -> i64 {
        wall_clock_ms()
    }

    fn fork_seed(&self, stream: &str) -> u64 {
        self.seed.fork(stream).value()
    }

    fn state_store(&self, _: &Path) -> Box<dyn StateStore> {
        Box::new(MemoryStateStore::default())
    }

    fn die(&self, what: &str, error: &io::Error) {
        fail(self.id, what, error);
    }
}

struct TurmoilListener(TcpListener, Arc<Closer>);

impl Listener for TurmoilListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(BoxedIo, Arc<str>)>> {
        Box::pin(async move {
            let (stream, remote) = self.0.accept().await?;
            Ok((self.1.adopt(stream), Arc::from(remote.to_string())))
        })
    }

    fn local_addr(&self) -> io::Result<String> {
        Ok(self.0.local_addr()?.to_string())
    }
}
