//! Whole nodes inside a test: the real `run` on simulated disks, and on the time and network of `strandline-testbed`.
//! Nodes run only while the test is in `block_on`.
#![allow(dead_code, reason = "each test program uses its own part")]

mod env;
pub mod fuzz_client;
pub mod linked;
// The fuzz targets include this directory too, and do not depend on the SDK.
#[cfg(test)]
pub mod tiered;
pub mod transactional;
pub mod wire;

use env::TestEnv;
use hyper_util::rt::TokioIo;
use std::cell::Cell;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use strandline_bucket::UploadSizes;
use strandline_metadata::MetadataVersion;
use strandline_node::config::{FormCluster, HostPort, NodeConfig};
use strandline_node::inspect::Inspect;
use strandline_record::BrokerId;
use strandline_storage::disk::SimDisk;
use strandline_testbed::bucket::SimBucket;
use strandline_testbed::{Process, block_on, net};
use strandline_wire::v1::strandline_client::StrandlineClient;
use strandline_wire::v1::*;
use tokio::time::Instant;
use tonic::transport::{Channel, Endpoint, Uri};

pub struct Node {
    pub config: NodeConfig,
    pub disk: SimDisk,
    /// Lower for a node that stands for an earlier release.
    pub metadata_version_max: MetadataVersion,
    pub bucket: Option<SimBucket>,
    pub tier_sizes: UploadSizes,
    /// Added to the wall clock from the next start on.
    pub clock_ahead_ms: i64,
    /// Changes with each start.
    seed: u64,
    running: Option<(Process, tokio::sync::oneshot::Sender<()>, tokio::task::JoinHandle<()>)>,
}

impl Node {
    pub fn start(&mut self) {
        self.start_with(drop);
    }

    /// Like [`Node::start`]. The result has a view of the node as soon as that has run.
    pub fn start_observed(&mut self) -> Arc<OnceLock<Inspect>> {
        let view = Arc::new(OnceLock::new());
        let filled = view.clone();
        self.start_with(move |node| drop(filled.set(node)));
        view
    }

    fn start_with(&mut self, on_start: impl FnOnce(Inspect) + Send + 'static) {
        let process = Process::new();
        self.seed = self.seed.wrapping_add(1 << 32);
        let env = Arc::new(TestEnv {
            disk: self.disk.clone(),
            workers: process.workers(),
            seed: self.seed,
            clock_ahead_ms: self.clock_ahead_ms,
            metadata_version_max: self.metadata_version_max,
            bucket: self.bucket.clone(),
            tier_sizes: self.tier_sizes,
        });
        let (stop, stopped) = tokio::sync::oneshot::channel();
        let config = self.config.clone();
        let task = process.spawn(async move {
            let shutdown = async {
                let _ = stopped.await;
            };
            if let Err(error) = strandline_node::run_observed(config, env, on_start, shutdown).await {
                eprintln!("a node ended: {error}");
            }
        });
        self.running = Some((process, stop, task));
    }

    /// Simulates a power failure: data that was not synced is lost, kept or torn.
    pub fn power_loss(&mut self) {
        self.disk.power_loss();
        self.running = None;
    }

    /// Simulates the death of the process. Written data stays in the page cache.
    pub fn kill(&mut self) {
        self.disk.crash();
        self.running = None;
    }

    /// Stops the node cleanly.
    pub fn stop(&mut self) {
        if let Some((_process, stop, task)) = self.running.take() {
            let _ = stop.send(());
            let _ = block_on(tokio::time::timeout(Duration::from_secs(20), task));
        }
    }

    /// Keeps the node from doing anything for this time. Its connections stay open.
    pub fn hang(&self, time: Duration) {
        let (process, ..) = self.running.as_ref().expect("the node runs");
        process.hang(time);
    }

    /// The speed of the disk, until the process ends.
    pub fn pace(&self) -> &strandline_testbed::workers::DiskPace {
        self.running.as_ref().expect("the node runs").0.pace()
    }

    /// Counts the tasks of the node's process.
    pub fn count_tasks(&self) -> usize {
        let (process, ..) = self.running.as_ref().expect("the node runs");
        let count = process.spawn(async { tokio::runtime::Handle::current().metrics().num_alive_tasks() });
        block_on(count).expect("the process runs")
    }

    pub fn kafka(&self) -> String {
        self.config.listen_kafka.as_ref().expect("every node of a test has one").to_string()
    }

    pub fn grpc(&self) -> String {
        self.config.listen_grpc.to_string()
    }
}

/// Creates `count` nodes that form one cluster, and does not start them.
pub fn cluster(count: u64, seed: u64) -> Vec<Node> {
    thread_local! {
        /// Clusters of this test, which share its network.
        static CLUSTERS: Cell<u8> = const { Cell::new(0) };
    }
    let number = CLUSTERS.replace(CLUSTERS.get() + 1);
    let at = |id: u64, port: u16| HostPort::new(format!("127.1.{number}.{id}"), port);
    let members = (1..=count).map(|id| (BrokerId(id), at(id, 7071))).collect();
    (1..=count)
        .map(|id| {
            let mut config = NodeConfig::new(BrokerId(id), "/data");
            config.listen_peer = at(id, 7071);
            config.listen_grpc = at(id, 7070);
            config.listen_kafka = Some(at(id, 9092));
            config.form_cluster = Some(FormCluster(std::collections::BTreeMap::clone(&members)));
            config.journal_file_bytes = 4 << 20;
            config.disk_reserved_bytes = 16 << 20;
            let seed = seed.wrapping_mul(31).wrapping_add(id);
            Node {
                config,
                disk: SimDisk::new(seed),
                metadata_version_max: MetadataVersion::LATEST,
                bucket: None,
                tier_sizes: UploadSizes::default(),
                seed,
                clock_ahead_ms: 0,
                running: None,
            }
        })
        .collect()
}

/// Like [`cluster`], but a short stall starts no election, in which a request would get no certain response.
pub fn steady_cluster(count: u64, seed: u64) -> Vec<Node> {
    let mut nodes = cluster(count, seed);
    for node in &mut nodes {
        node.config.raft_election_min = Duration::from_millis(1_500);
        node.config.raft_election_max = Duration::from_secs(2);
    }
    nodes
}

/// Runs a test against a cluster of one node.
pub fn on_one_node(test: impl AsyncFnOnce(&Node)) {
    let mut nodes = cluster(1, 7);
    nodes[0].start();
    block_on(test(&nodes[0]));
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

/// Returns a gRPC channel to `host:port`, which connects at its first call.
pub fn channel(address: &str) -> Channel {
    channel_with(address, |endpoint| endpoint)
}

/// Like [`channel`], with other settings.
pub fn channel_with(address: &str, change: fn(Endpoint) -> Endpoint) -> Channel {
    let connect =
        |uri: Uri| std::future::ready(net::connect(uri.authority().unwrap().as_str()).map(TokioIo::new));
    let endpoint = Channel::from_shared(format!("http://{address}")).unwrap();
    change(endpoint).connect_with_connector_lazy(tower::service_fn(connect))
}

/// Returns a client of the SDK on the network of the test.
#[cfg(test)]
pub fn sdk(bootstrap: &str) -> ::strandline_client::Client {
    use ::strandline_client::{Client, Connector, Io};
    use strandline_testbed::wall_clock_ms;
    let connector: Connector =
        Arc::new(|address| Box::pin(async move { Ok(Box::new(net::connect(&address)?) as Box<dyn Io>) }));
    let builder = Client::builder().bootstrap(bootstrap).connector(connector);
    builder.clock(Arc::new(wall_clock_ms)).seed(wall_clock_ms() as u64).build().unwrap()
}

/// Returns a client of one node, once the node responds and its cluster has `brokers` live brokers.
pub async fn client(node: &Node, brokers: usize) -> StrandlineClient<Channel> {
    let until = Instant::now() + Duration::from_secs(30);
    loop {
        let mut client = StrandlineClient::new(channel(&node.grpc()));
        if let Ok(status) = client.cluster_status(ClusterStatusRequest {}).await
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
