//! Nodes on simulated time and a simulated network. Those on real directories use them too, because their
//! workers run on the test's thread.

use futures::StreamExt;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use strandline_metadata::{BrokerEndpoints, Command, Image, Response};
use strandline_raft::{
    BoxedIo, Connect, MemoryStateStore, RaftConfig, RaftHandle, RaftService, SledStore, StateStore,
};
use strandline_record::BrokerId;
use strandline_storage::disk::{Disk, RealDisk, SimDisk};
use strandline_testbed::{Process, block_on, net, run_for};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf, duplex, split};
use tokio::time::{Instant, sleep, sleep_until};
use tonic::codegen::http;
use uuid::Uuid;

pub const PATIENCE: Duration = Duration::from_secs(20);

/// Takes snapshots after a few entries, and keeps almost none behind them.
pub fn eager_snapshots(config: &mut RaftConfig) {
    config.snapshot_entries = 20;
    config.keep_entries = 5;
    config.log.segment_bytes = 4096;
}

/// Storage of a node.
#[derive(Clone)]
pub enum NodeStorage {
    Real(PathBuf),
    Sim(SimDisk),
}

impl NodeStorage {
    fn disk(&self) -> Arc<dyn Disk> {
        match self {
            NodeStorage::Real(_) => Arc::new(RealDisk::new()),
            NodeStorage::Sim(disk) => Arc::new(disk.clone()),
        }
    }

    pub fn dir(&self) -> PathBuf {
        match self {
            NodeStorage::Real(dir) => dir.join("raft"),
            NodeStorage::Sim(_) => "/data/raft".into(),
        }
    }

    pub fn sled_dir(&self) -> PathBuf {
        match self {
            NodeStorage::Real(dir) => dir.join("state"),
            NodeStorage::Sim(_) => unreachable!("the simulation has no sled"),
        }
    }

    fn state_store(&self) -> Box<dyn StateStore> {
        match self {
            NodeStorage::Real(_) => Box::new(SledStore::new(&self.sled_dir())),
            NodeStorage::Sim(_) => Box::new(MemoryStateStore::default()),
        }
    }
}

pub struct TestNode {
    pub id: u64,
    pub storage: NodeStorage,
    pub address: String,
    pub tune: fn(&mut RaftConfig),
    /// The cluster to which its data directory is bound.
    pub cluster: Option<Uuid>,
    running: Option<(Process, RaftHandle)>,
}

impl TestNode {
    pub fn new(id: u64, storage: NodeStorage, tune: fn(&mut RaftConfig)) -> Self {
        TestNode { id, storage, address: format!("node-{id}"), tune, cluster: None, running: None }
    }

    pub fn handle(&self) -> &RaftHandle {
        &self.running.as_ref().expect("the node runs").1
    }

    pub fn process(&self) -> &Process {
        &self.running.as_ref().expect("the node runs").0
    }

    pub fn is_running(&self) -> bool {
        self.running.is_some()
    }

    pub fn start(&mut self) {
        self.try_start().expect("the node starts");
    }

    pub fn try_start(&mut self) -> Result<(), strandline_raft::StartError> {
        assert!(self.running.is_none());
        let process = Process::with_test_clock();
        let mut config = RaftConfig::new(self.id, self.storage.dir(), 7 + self.id);
        config.cluster = self.cluster;
        (self.tune)(&mut config);
        let disk = self.storage.disk();
        let store = self.storage.state_store();
        let workers = process.workers();
        let starting = process.spawn(RaftHandle::start(config, disk, workers, store, connect()));
        let handle = block_on(starting).unwrap()?;
        process.spawn(serve(handle.service(), &self.address));
        self.running = Some((process, handle));
        Ok(())
    }

    /// Stops the node at once: its tasks and workers end, and its connections close.
    pub fn kill(&mut self) {
        drop(self.running.take().expect("the node runs"));
        if let NodeStorage::Sim(disk) = &self.storage {
            disk.crash();
        }
    }

    /// The machine loses power.
    pub fn power_loss(&mut self) {
        let NodeStorage::Sim(disk) = self.storage.clone() else {
            unreachable!("only a simulated disk forgets")
        };
        drop(self.running.take().expect("the node runs"));
        disk.power_loss();
    }
}

/// Listens at `address`, and returns the task that serves other nodes there.
pub fn serve(service: RaftService, address: &str) -> impl Future<Output = ()> + use<> {
    let incoming = net::listen(address).unwrap();
    let service = tower::service_fn(move |mut request: http::Request<tonic::body::Body>| {
        if UNKNOWN_CALL.get().is_some_and(|call| request.uri().path().ends_with(call)) {
            *request.uri_mut() = http::Uri::from_static("/unknown");
        }
        tower::Service::call(&mut service.clone(), request)
    });
    futures::FutureExt::map(
        tonic::transport::Server::builder().serve_with_incoming(service, incoming),
        Result::unwrap,
    )
}

thread_local! {
    /// The end of the path of a call that all nodes refuse, as an earlier release does.
    pub static UNKNOWN_CALL: Cell<Option<&'static str>> = const { Cell::new(None) };
    /// The present round trip of all connections that were opened while it was set.
    pub static ROUND_TRIP: Cell<Option<Duration>> = const { Cell::new(None) };
}

pub fn connect() -> Connect {
    Arc::new(|address: String| Box::pin(async move { Ok(Box::new(open(&address).await?) as BoxedIo) }))
}

async fn open(address: &str) -> std::io::Result<DuplexStream> {
    let Some(round_trip) = ROUND_TRIP.get() else { return net::connect(address) };
    sleep(round_trip).await;
    let (near, relay) = duplex(1 << 16);
    let relay = split(relay);
    let far = split(net::connect(address)?);
    tokio::spawn(futures::future::join(delay(relay.0, far.1), delay(far.0, relay.1)));
    Ok(near)
}

/// Passes bytes on after half of [`ROUND_TRIP`].
async fn delay(mut from: ReadHalf<DuplexStream>, mut to: WriteHalf<DuplexStream>) {
    let (sent, mut in_flight) = futures::channel::mpsc::unbounded::<(Instant, Vec<u8>)>();
    tokio::spawn(async move {
        while let Some((due, bytes)) = in_flight.next().await {
            sleep_until(due).await;
            let _ = to.write_all(&bytes).await;
        }
        let _ = to.shutdown().await;
    });
    let mut buffer = vec![0; 1 << 16];
    while let Ok(count @ 1..) = from.read(&mut buffer).await {
        let due = Instant::now() + ROUND_TRIP.get().unwrap_or_default() / 2;
        let _ = sent.unbounded_send((due, buffer[..count].to_vec()));
    }
}

pub struct Cluster {
    pub nodes: BTreeMap<u64, TestNode>,
    _dir: Option<tempfile::TempDir>,
}

impl Cluster {
    /// A cluster of `voters` nodes on real directories, which has a leader.
    pub fn real(voters: u64, tune: fn(&mut RaftConfig)) -> Cluster {
        let dir = tempfile::tempdir().unwrap();
        let storage = |id| NodeStorage::Real(dir.path().join(format!("node-{id}")));
        let mut cluster = Cluster::form((1..=voters).map(|id| (id, storage(id))).collect(), tune);
        cluster._dir = Some(dir);
        cluster
    }

    pub fn simulated(voters: u64, tune: fn(&mut RaftConfig)) -> Cluster {
        let storages = (1..=voters).map(|id| (id, NodeStorage::Sim(sim_disk(id))));
        Cluster::form(storages.collect(), tune)
    }

    /// Running nodes on simulated disks that are no cluster yet.
    pub fn unformed(nodes: u64) -> Cluster {
        Cluster::start((1..=nodes).map(|id| (id, NodeStorage::Sim(sim_disk(id)))).collect(), |_| {})
    }

    fn start(storages: BTreeMap<u64, NodeStorage>, tune: fn(&mut RaftConfig)) -> Cluster {
        let mut nodes: BTreeMap<u64, TestNode> =
            storages.into_iter().map(|(id, storage)| (id, TestNode::new(id, storage, tune))).collect();
        nodes.values_mut().for_each(TestNode::start);
        Cluster { nodes, _dir: None }
    }

    /// Makes all nodes voters, whether they run or not.
    pub fn initialize(&self) {
        let members = self.nodes.iter().map(|(id, node)| (*id, node.address.clone())).collect();
        block_on(self.nodes[&1].handle().initialize(members)).unwrap();
    }

    fn form(storages: BTreeMap<u64, NodeStorage>, tune: fn(&mut RaftConfig)) -> Cluster {
        let cluster = Cluster::start(storages, tune);
        cluster.initialize();
        cluster.leader();
        // As the node does it when it forms a cluster.
        let metadata_version = block_on(cluster.handle(1).common_metadata_version());
        let form = Command::FormCluster { cluster_id: Uuid::from_u128(9), now_ms: 1, metadata_version };
        assert_eq!(cluster.propose(1, form), Response::Done);
        cluster
    }

    /// Starts a further node that is not a member yet.
    pub fn add_node(&mut self, id: u64, tune: fn(&mut RaftConfig)) -> String {
        let storage = match &self._dir {
            Some(dir) => NodeStorage::Real(dir.path().join(format!("node-{id}"))),
            None => NodeStorage::Sim(sim_disk(id)),
        };
        let mut node = TestNode::new(id, storage, tune);
        node.start();
        let address = node.address.clone();
        self.nodes.insert(id, node);
        address
    }

    pub fn handle(&self, id: u64) -> RaftHandle {
        self.nodes[&id].handle().clone()
    }

    pub fn node(&mut self, id: u64) -> &mut TestNode {
        self.nodes.get_mut(&id).unwrap()
    }

    pub fn running(&self) -> Vec<u64> {
        self.nodes.values().filter(|n| n.is_running()).map(|n| n.id).collect()
    }

    /// Waits until the running nodes agree on one of them as the leader, and returns it.
    pub fn leader(&self) -> u64 {
        self.eventually("a leader that all running nodes know", || {
            let running = self.running();
            let known: Vec<_> = running.iter().map(|id| self.nodes[id].handle().leader()).collect();
            let first = known[0].map(|(id, _)| id)?;
            let agreed = known.iter().all(|k| *k == known[0]) && running.contains(&first);
            (agreed && self.nodes[&first].handle().is_leader()).then_some(first)
        })
    }

    pub fn follower(&self) -> u64 {
        let leader = self.leader();
        self.running().into_iter().find(|id| *id != leader).unwrap()
    }

    pub fn eventually<T>(&self, what: &str, mut check: impl FnMut() -> Option<T>) -> T {
        let polls = PATIENCE.as_millis() / 10;
        for _ in 0..polls {
            if let Some(found) = check() {
                return found;
            }
            run_for(Duration::from_millis(10));
        }
        panic!("did not come about: {what}");
    }

    /// Proposes until the outcome is known.
    pub fn propose(&self, from: u64, command: Command) -> Response {
        let handle = self.handle(from);
        block_on(async move {
            loop {
                match handle.propose(command.clone(), PATIENCE).await {
                    Ok(response) => return response,
                    Err(strandline_raft::ProposeError::Unknown(why)) => eprintln!("again: {why}"),
                    Err(error) => panic!("{error}"),
                }
            }
        })
    }

    /// Proposes the registration of a broker with this id. Returns whether it got a response.
    pub fn register(&self, from: u64, number: u64) -> bool {
        let handle = self.handle(from);
        let response = block_on(handle.propose(registration(number), PATIENCE));
        match response {
            Ok(Response::Registered { .. }) => true,
            Ok(other) => panic!("{other:?}"),
            Err(_) => false,
        }
    }

    /// Waits until `id` has applied everything that was committed when this was called.
    pub fn up_to_date(&self, id: u64) -> Arc<Image> {
        let handle = self.handle(id);
        block_on(handle.ensure_linearizable(PATIENCE)).unwrap()
    }
}

/// A disk with the node's data directory, which the node itself must make durable.
fn sim_disk(seed: u64) -> SimDisk {
    let disk = SimDisk::new(seed);
    disk.create_dir_all("/data".as_ref()).unwrap();
    disk.sync_dir("/".as_ref()).unwrap();
    disk
}

pub fn registration(number: u64) -> Command {
    Command::RegisterBroker {
        id: BrokerId(number),
        directory: Uuid::from_u128(number.into()),
        cluster_id: Uuid::from_u128(9),
        endpoints: BrokerEndpoints::default(),
        rack: None,
        clean_epoch: None,
        process: Default::default(),
    }
}

pub fn brokers(image: &Image) -> Vec<u64> {
    image.brokers.keys().map(|id| id.0).collect()
}
