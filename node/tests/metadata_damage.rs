//! A node whose Raft files or `runs` are damaged or old returns by itself, with its partitions.

use crate::common::{Node, client, cluster};
use std::path::{Path, PathBuf};
use std::time::Duration;
use strandline_storage::disk::{Disk, SimDisk};
use strandline_testbed::{block_on, run_for};
use strandline_wire::v1::{CreateTopicRequest, MetadataRequest};

const RUNS: &str = "/data/runs";

fn started(count: u64) -> Vec<Node> {
    let mut nodes = cluster(count, 76);
    nodes.iter_mut().for_each(Node::start);
    create(&nodes, "first");
    nodes
}

fn create(nodes: &[Node], name: &str) {
    let replication_factor = nodes.len().try_into().unwrap();
    let request =
        CreateTopicRequest { name: name.to_owned(), partitions: 1, replication_factor, ..Default::default() };
    let created = block_on(async { client(&nodes[0], nodes.len()).await.create_topic(request).await });
    assert_eq!(created.unwrap().into_inner().error, None);
    run_for(Duration::from_secs(2));
}

/// Asserts that every node soon serves, and sees all replicas of the topic in sync.
#[track_caller]
fn assert_in_sync(nodes: &[Node], name: &str) {
    run_for(Duration::from_secs(10));
    for node in nodes {
        let request = MetadataRequest { topics: vec![name.to_owned()], ..Default::default() };
        let response = block_on(async { client(node, nodes.len()).await.metadata(request).await });
        assert_eq!(response.unwrap().into_inner().topics[0].partitions[0].isr.len(), nodes.len());
        assert!(!node.disk.files().iter().any(|(path, _)| path.starts_with("/data/orphaned")));
    }
}

fn logs(disk: &SimDisk) -> Vec<PathBuf> {
    disk.read_dir(Path::new("/data/logs")).unwrap().into_iter().map(|entry| entry.path).collect()
}

#[test]
fn a_node_without_its_raft_directory_returns_with_or_without_form_cluster() {
    let mut nodes = started(3);
    nodes[1].config.form_cluster = None;
    for number in 0..2 {
        let node = &mut nodes[number];
        node.kill();
        node.disk.remove_dir_all(Path::new("/data/raft")).unwrap();
        node.start();
        assert_in_sync(&nodes, "first");
    }
}

#[test]
fn a_single_node_without_its_raft_directory_forms_no_new_cluster() {
    let mut nodes = started(1);
    let node = &mut nodes[0];
    node.stop();
    let before = logs(&node.disk);
    node.disk.rename(Path::new("/data/raft"), Path::new("/data/elsewhere")).unwrap();
    node.start();
    run_for(Duration::from_secs(20));
    node.kill();
    assert_eq!(logs(&node.disk), before);
    node.disk.remove_dir_all(Path::new("/data/raft")).unwrap();
    node.disk.rename(Path::new("/data/elsewhere"), Path::new("/data/raft")).unwrap();
    node.start();
    assert_in_sync(&nodes, "first");
}

#[test]
fn a_snapshot_from_before_other_runs_returns_also_after_a_crash_of_all() {
    for crashed in [1, 3] {
        let mut nodes = started(3);
        nodes[0].stop();
        let snapshot = nodes[0].disk.fork(1);
        for topic in ["second", "third"] {
            nodes[0].kill();
            nodes[0].start();
            assert_in_sync(&nodes, "first");
            create(&nodes, topic);
        }
        nodes[..crashed].iter_mut().for_each(Node::kill);
        nodes[0].disk = snapshot;
        nodes[..crashed].iter_mut().for_each(Node::start);
        assert_in_sync(&nodes, "third");
    }
}

#[test]
fn a_damaged_list_of_runs_stops_no_node() {
    let damages: [fn(&SimDisk); 3] = [
        |disk| disk.flip_bit(RUNS.as_ref(), 3, 0).unwrap(),
        |disk| disk.write_file_atomically(RUNS.as_ref(), &[0; 40]).unwrap(),
        |disk| disk.remove_file(RUNS.as_ref()).unwrap(),
    ];
    for count in [1, 3] {
        let mut nodes = started(count);
        for damage in damages {
            nodes[0].kill();
            damage(&nodes[0].disk);
            nodes[0].start();
            assert_in_sync(&nodes, "first");
        }
    }
}
