//! Nodes on the testbed, where a test can cause a fault between two calls of the SDK.

#[path = "../../../node/tests/common/env.rs"]
mod env;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use strandline_metadata::MetadataVersion;
use strandline_node::config::{FormCluster, HostPort, NodeConfig};
use strandline_record::BrokerId;
use strandline_storage::disk::SimDisk;
use strandline_testbed::{Process, elapsed, run_for};

pub struct Node {
    pub config: NodeConfig,
    pub disk: SimDisk,
    process: Option<Process>,
}

impl Node {
    pub fn start(&mut self) {
        let process = self.process.insert(Process::new());
        let env = Arc::new(env::TestEnv {
            bucket: None,
            tier_sizes: Default::default(),
            clock_ahead_ms: 0,
            disk: self.disk.clone(),
            workers: process.workers(),
            seed: self.config.node_id.0 + elapsed().as_micros() as u64,
            metadata_version_max: MetadataVersion::LATEST,
        });
        let config = self.config.clone();
        process
            .spawn(async move { strandline_node::run(config, env, std::future::pending()).await.unwrap() });
    }

    pub fn kill(&mut self) {
        self.disk.crash();
        self.process = None;
    }

    /// Keeps the node from doing anything for this time. Its connections stay open.
    pub fn hang(&self, time: Duration) {
        self.process.as_ref().expect("the node runs").hang(time);
    }

    pub fn grpc(&self) -> String {
        self.config.listen_grpc.to_string()
    }
}

/// Starts a cluster, and gives it time to form.
pub fn cluster(count: u64, prepare: fn(&mut Node)) -> Vec<Node> {
    let at = |id: u64, port: u16| HostPort::new(format!("127.1.0.{id}"), port);
    let members: BTreeMap<_, _> = (1..=count).map(|id| (BrokerId(id), at(id, 7071))).collect();
    let start = |id| {
        let mut config = NodeConfig::new(BrokerId(id), "/data");
        (config.listen_peer, config.listen_grpc, config.listen_kafka) = (at(id, 7071), at(id, 7070), None);
        config.form_cluster = Some(FormCluster(members.clone()));
        (config.journal_file_bytes, config.disk_reserved_bytes) = (4 << 20, 16 << 20);
        let mut node = Node { config, disk: SimDisk::new(id), process: None };
        prepare(&mut node);
        node.start();
        node
    };
    let nodes = (1..=count).map(start).collect();
    run_for(Duration::from_secs(5));
    nodes
}
