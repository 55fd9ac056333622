//! Whole nodes inside a test: real sockets and the real `run`, with simulated disks. Each node has its own
//! runtime that can be dropped at any moment.
#![allow(dead_code, reason = "each test program uses its own part")]
#![allow(clippy::disallowed_methods, reason = "tests choose free ports and wait")]

pub mod linked;
pub mod strangers;
pub mod transactional;
pub mod wire;

use futures::future::BoxFuture;
use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};
use strandline_metadata::MetadataVersion;
use strandline_node::config::{FormCluster, HostPort, NodeConfig};
use strandline_node::env::{Env, Listener, RealEnv};
use strandline_raft::io::Connect;
use strandline_raft::{MemoryStateStore, StateStore};
use strandline_record::BrokerId;
use strandline_storage::disk::{Disk, SimDisk};
use strandline_storage::worker::{ThreadHost, WorkerHost};
use strandline_wire::v1::strandline_client::StrandlineClient;
use strandline_wire::v1::*;
use tonic::transport::Channel;

/// Real network and clock, a simulated disk, and worker threads that end with it.
#[derive(Debug)]
struct TestEnv {
    real: RealEnv,
    disk: SimDisk,
    workers: Arc<ThreadHost>,
    metadata_version_max: MetadataVersion,
}

impl Env for TestEnv {
    fn disk(&self) -> Arc<dyn Disk> {
        Arc::new(self.disk.clone())
    }
    fn workers(&self) -> Arc<dyn WorkerHost> {
        self.workers.clone()
    }
    fn connect(&self) -> Connect {
        self.real.connect()
    }
    fn listen<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        self.real.listen(addr)
    }
    fn reserve<'a>(&'a self, addr: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
        self.real.reserve(addr)
    }
    fn wall_clock_ms(&self) -> i64 {
        self.real.wall_clock_ms()
    }
    fn fork_seed(&self, stream: &str) -> u64 {
        self.real.fork_seed(stream)
    }
    fn state_store(&self, _: &Path) -> Box<dyn StateStore> {
        Box::new(MemoryStateStore::default())
    }
    fn metadata_version_max(&self) -> MetadataVersion {
        self.metadata_version_max
    }
    fn die(&self, what: &str, error: &io::Error) {
        panic!("{what}: {error}");
    }
}

pub struct Node {
    pub config: NodeConfig,
    pub disk: SimDisk,
    /// Lower for a node that stands for an earlier release.
    pub metadata_version_max: MetadataVersion,
    running: Option<(tokio::runtime::Runtime, tokio::sync::oneshot::Sender<()>, tokio::task::JoinHandle<()>)>,
}

impl Node {
    pub fn start(&mut self) {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        // A worker that fails because of a power loss only ends itself, because the test's process must
        // continue.
        let workers = Arc::new(ThreadHost::new(Arc::new(|_, _| {})));
        let env = Arc::new(TestEnv {
            real: RealEnv::new(),
            disk: self.disk.clone(),
            workers,
            metadata_version_max: self.metadata_version_max,
        });
        let (stop, stopped) = tokio::sync::oneshot::channel();
        let config = self.config.clone();
        let task = runtime.spawn(async move {
            let shutdown = async {
                let _ = stopped.await;
            };
            if let Err(error) = strandline_node::run(config, env, shutdown).await {
                eprintln!("a node ended: {error}");
            }
        });
        self.running = Some((runtime, stop, task));
    }

    /// Simulates a power failure: data that was not synced is lost, kept or torn.
    pub fn power_loss(&mut self) {
        self.disk.power_loss();
        if let Some((runtime, stop, _)) = self.running.take() {
            std::mem::forget(stop);
            // Waits for the worker threads, so that the ports are free again.
            runtime.shutdown_timeout(Duration::from_secs(5));
        }
    }

    /// Simulates the death of the process. Written data stays in the page cache.
    pub fn kill(&mut self) {
        self.disk.crash();
        if let Some((runtime, stop, _)) = self.running.take() {
            std::mem::forget(stop);
            runtime.shutdown_timeout(Duration::from_secs(5));
        }
    }

    /// Stops the node cleanly.
    pub fn stop(&mut self) {
        if let Some((runtime, stop, task)) = self.running.take() {
            let _ = stop.send(());
            let _ = runtime.block_on(async { tokio::time::timeout(Duration::from_secs(20), task).await });
            runtime.shutdown_timeout(Duration::from_secs(5));
        }
    }

    /// Keeps the node from doing anything for this time. Its connections stay open.
    pub fn hang(&self, time: Duration) {
        let (runtime, ..) = self.running.as_ref().expect("the node runs");
        // The runtime has a single thread.
        runtime.spawn(async move { std::thread::sleep(time) });
    }

    pub fn kafka(&self) -> String {
        self.config.listen_kafka.as_ref().expect("every node of a test has one").to_string()
    }

    pub fn grpc(&self) -> String {
        self.config.listen_grpc.to_string()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some((runtime, _, _)) = self.running.take() {
            runtime.shutdown_background();
        }
    }
}

/// Creates `count` nodes that form one cluster, and does not start them.
pub fn cluster(count: u64, seed: u64) -> Vec<Node> {
    // Each cluster has its own loopback address, so that nobody takes its ports before it starts.
    static CLUSTERS: AtomicU16 = AtomicU16::new(0);
    let [high, low] = CLUSTERS.fetch_add(1, Ordering::Relaxed).to_be_bytes();
    let host = Ipv4Addr::new(127, 1, high, low);
    let ports: Vec<u16> = free_ports(host, count as usize * 3);
    let at = |port: u16| HostPort::new(host.to_string(), port);
    let members = (1..=count).map(|id| (BrokerId(id), at(ports[id as usize - 1]))).collect();
    (1..=count)
        .map(|id| {
            let mut config = NodeConfig::new(BrokerId(id), "/data");
            config.listen_peer = at(ports[id as usize - 1]);
            config.listen_grpc = at(ports[(count + id) as usize - 1]);
            config.listen_kafka = Some(at(ports[(2 * count + id) as usize - 1]));
            config.form_cluster = Some(FormCluster(std::collections::BTreeMap::clone(&members)));
            config.journal_file_bytes = 4 << 20;
            config.disk_reserved_bytes = 16 << 20;
            Node {
                config,
                disk: SimDisk::new(seed.wrapping_mul(31).wrapping_add(id)),
                metadata_version_max: MetadataVersion::LATEST,
                running: None,
            }
        })
        .collect()
}

/// Like [`cluster`], but a short stall starts no election, in which a request would get no certain answer.
pub fn steady_cluster(count: u64, seed: u64) -> Vec<Node> {
    let mut nodes = cluster(count, seed);
    for node in &mut nodes {
        node.config.raft_election_min = Duration::from_millis(1_500);
        node.config.raft_election_max = Duration::from_secs(2);
    }
    nodes
}

/// Returns a runtime for a test's clients.
pub fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
}

/// Runs a test against a cluster of one node.
pub fn on_one_node(test: impl AsyncFnOnce(&Node)) {
    let mut nodes = cluster(1, 7);
    nodes[0].start();
    runtime().block_on(test(&nodes[0]));
}

/// Asks for up to 1 MiB from `offset` on, in any leader epoch.
pub fn fetch_from(topic_id: &bytes::Bytes, partition: i32, offset: i64) -> FetchPartition {
    let topic_id = topic_id.clone();
    FetchPartition {
        topic_id,
        partition,
        offset,
        leader_epoch: -1,
        last_fetched_epoch: -1,
        max_bytes: 1 << 20,
    }
}

fn free_ports(host: Ipv4Addr, count: usize) -> Vec<u16> {
    // Bound at the same time, so that no port occurs twice.
    let held: Vec<TcpListener> = (0..count).map(|_| TcpListener::bind((host, 0)).unwrap()).collect();
    held.iter().map(|listener| listener.local_addr().unwrap().port()).collect()
}

/// Returns a client of one node, once the node answers and its cluster has `brokers` live brokers.
pub async fn client(node: &Node, brokers: usize) -> StrandlineClient<Channel> {
    let until = Instant::now() + Duration::from_secs(30);
    loop {
        if let Ok(mut client) = StrandlineClient::connect(format!("http://{}", node.grpc())).await
            && let Ok(status) = client.cluster_status(ClusterStatusRequest {}).await
            && let status = status.into_inner()
            && status.error.is_none()
            && status.brokers.iter().filter(|broker| !broker.fenced).count() >= brokers
        {
            return client;
        }
        assert!(Instant::now() < until, "the cluster was not ready within 30 s");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
