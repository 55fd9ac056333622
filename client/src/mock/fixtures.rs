//! Descriptions of a healthy cluster, and clusters in memory whose nodes serve what a test gives them.

use crate::admin::cluster::ClusterStatus;
use crate::connection::Io;
use crate::inner::Task;
use crate::metadata::{Broker, PartitionDescription, TopicDescription};
use crate::types::TopicId;
use crate::{Client, Connector};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::io::DuplexStream;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::server::Router;

/// Returns the status of a cluster with three running voters and one partition.
pub(crate) fn status() -> ClusterStatus {
    let broker = |id: u64| Broker {
        id,
        grpc: format!("h{id}:7070"),
        peer: format!("h{id}:7170"),
        kafka: String::new(),
        http: String::new(),
        rack: String::new(),
        fenced: false,
        draining: false,
        epoch: id,
    };
    ClusterStatus {
        cluster_id: "c".to_owned(),
        node_id: 1,
        version: "1.0.0".to_owned(),
        raft_leader: Some(1),
        raft_term: 1,
        raft_last_index: 1,
        raft_applied_index: 1,
        voters: vec![1, 2, 3],
        learners: Vec::new(),
        brokers: (1..=3).map(broker).collect(),
        topics: 1,
        partitions: 1,
        under_replicated: 0,
        leaderless: 0,
        leaders: Vec::new(),
        confirmed: true,
    }
}

/// Returns the topic `t` with one partition, which its first in-sync replica leads.
pub(crate) fn topic(replicas: &[u64], isr: &[u64]) -> TopicDescription {
    let partition = PartitionDescription {
        partition: 0,
        leader: isr.first().copied(),
        leader_epoch: 1,
        partition_epoch: 1,
        replicas: replicas.to_vec(),
        isr: isr.to_vec(),
        elr: Vec::new(),
        reassignment: Vec::new(),
    };
    let id = TopicId(uuid::Uuid::nil());
    TopicDescription { name: "t".into(), id, partitions: vec![partition], configs: BTreeMap::new() }
}

/// Starts the nodes in memory. The port of each is its position, starting at 1.
pub(crate) fn serve(nodes: impl Iterator<Item = Router>) -> (Client, Vec<Task>) {
    let mut listeners = Vec::new();
    let mut servers = Vec::new();
    for node in nodes {
        let (accept, incoming) = mpsc::channel::<std::io::Result<DuplexStream>>(16);
        listeners.push(accept);
        servers.push(Task::spawn(async move {
            let _ = node.serve_with_incoming(ReceiverStream::new(incoming)).await;
        }));
    }
    let connector: Connector = Arc::new(move |address| {
        let port: usize = address.rsplit_once(':').unwrap().1.parse().unwrap();
        let accept = listeners[port - 1].clone();
        Box::pin(async move {
            let (near, far) = tokio::io::duplex(1 << 16);
            accept.send(Ok(far)).await.map_err(|_| std::io::Error::other("the node has stopped"))?;
            Ok(Box::new(near) as Box<dyn Io>)
        })
    });
    let addresses: Vec<String> = (1..=servers.len()).map(|port| format!("node:{port}")).collect();
    let client = Client::builder().bootstrap(addresses.join(",")).connector(connector).seed(1);
    (client.build().unwrap(), servers)
}
