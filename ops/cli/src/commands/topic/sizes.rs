//! `strandline topic list --sizes`: the topics that fill the disks, as each node reports them.

use crate::exit::Failure;
use crate::output::{Output, human_bytes};
use crate::table::{list, or_dash, table};
use serde::Serialize;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use strandline_client::Admin;

#[derive(Serialize)]
struct TopicSize<'a> {
    name: &'a str,
    /// The sum of the sizes that were reported; `None` without any.
    disk_bytes: Option<u64>,
    /// The size on each node with a replica; `None` if the node has not reported it.
    nodes: BTreeMap<u64, Option<u64>>,
}

pub async fn show(admin: &Admin, out: Output) -> Result<(), Failure> {
    let topics = admin.list_topics().await?;
    let figures = admin.topic_figures().await?;
    let mut sizes = Vec::new();
    let mut silent = BTreeSet::new();
    for topic in &topics {
        let mut nodes = BTreeMap::new();
        for node in topic.partitions.iter().flat_map(|partition| &partition.replicas) {
            let reported = figures.get(node).and_then(|of_node| of_node.get(&*topic.name));
            if reported.is_none() {
                silent.insert(*node);
            }
            nodes.insert(*node, reported.map(|figures| figures.size_bytes));
        }
        let disk_bytes = nodes.values().flatten().copied().reduce(u64::saturating_add);
        sizes.push(TopicSize { name: &topic.name, disk_bytes, nodes });
    }
    sizes.sort_by_key(|size| Reverse(size.disk_bytes));
    if !silent.is_empty() {
        out.remark(&format!("the sums lack replicas on nodes that have not reported them: {}", list(silent)));
    }
    out.show(&sizes, || table(["topic", "on disks", "by node"], sizes.iter().map(row)))
}

fn row(size: &TopicSize<'_>) -> [String; 3] {
    let mut nodes = Vec::new();
    for (node, bytes) in &size.nodes {
        nodes.push(format!("{node}: {}", cell(*bytes)));
    }
    [size.name.to_owned(), cell(size.disk_bytes), nodes.join(", ")]
}

fn cell(bytes: Option<u64>) -> String {
    or_dash(bytes.map(|bytes| human_bytes(bytes as f64)))
}
