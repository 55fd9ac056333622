//! Gathers the facts for [`super::examine`].

use super::groups::{self, GroupFacts};
use super::queues;
use super::transactions::{self, TransactionFacts};
use crate::admin::Admin;
use crate::admin::cluster::{ClusterStatus, MetadataVersions};
use crate::admin::nodes::NodeStatus;
use crate::admin::replicas::MoveProgress;
use crate::error::Result;
use crate::metadata::{Broker, TopicDescription};
use crate::queue::QueueDescription;
use futures::future::BoxFuture;
use std::collections::BTreeMap;
use std::time::Duration;

/// Time limit for each part. A cluster without a majority answers some questions late or not at all.
const PART_TIMEOUT: Duration = Duration::from_secs(5);

/// Times that a majority is asked for, and the pause in between. During an election there is none for a moment.
const CONFIRMATIONS: u32 = 3;
const PAUSE: Duration = Duration::from_millis(500);
/// Maximum number of topics whose configuration is asked for.
const MAX_CONFIGS: usize = 50;
pub(super) const MIN_INSYNC_REPLICAS: &str = "min.insync.replicas";

/// The state of a cluster at one moment.
#[derive(Debug)]
pub(super) struct Facts {
    pub status: ClusterStatus,
    pub versions: Option<MetadataVersions>,
    pub nodes: Vec<NodeStatus>,
    pub topics: Vec<TopicDescription>,
    /// By topic: how many replicas partition 0, 1, … should have.
    pub intended: BTreeMap<String, Vec<u32>>,
    /// By topic: how many in-sync replicas writes with acks=all need now, of partition 0, 1, …
    pub needed: BTreeMap<String, Vec<u32>>,
    /// `min.insync.replicas` of topics that lack replicas and do not set it themselves.
    pub minimums: BTreeMap<String, usize>,
    pub moves: Vec<MoveProgress>,
    pub groups: Vec<GroupFacts>,
    pub queues: Vec<QueueDescription>,
    pub transactions: Vec<TransactionFacts>,
    /// Wall clock of this program.
    pub now_ms: i64,
    /// Parts that could not be examined.
    pub skipped: Vec<String>,
}

impl Facts {
    /// Number of partitions that the cluster has and `topics` lacks, usually because the user may not describe them.
    pub fn hidden_partitions(&self) -> usize {
        let described: usize = self.topics.iter().map(|topic| topic.partitions.len()).sum();
        (self.status.partitions as usize).saturating_sub(described)
    }
}

/// Waits for a part, and notes the reason if there is no answer.
async fn part<T: Default>(
    what: &str,
    skipped: &parking_lot::Mutex<Vec<String>>,
    ask: impl Future<Output = Result<T>>,
) -> T {
    let why = match tokio::time::timeout(PART_TIMEOUT, ask).await {
        Ok(Ok(answer)) => return answer,
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("no response within {} s", PART_TIMEOUT.as_secs()),
    };
    skipped.lock().push(format!("{what}: {why}"));
    T::default()
}

/// Prefers confirmed topics, because a node that is cut off would blame the wrong replicas.
async fn newest_topics(admin: &Admin, has_majority: bool) -> Result<Vec<TopicDescription>> {
    if has_majority
        && let Ok(Ok(topics)) = tokio::time::timeout(PART_TIMEOUT / 2, admin.list_confirmed_topics()).await
    {
        return Ok(topics);
    }
    admin.list_topics().await
}

/// Asks for the defaults that apply to the first topics that lack replicas.
async fn minimums(admin: &Admin, topics: &[TopicDescription]) -> BTreeMap<String, usize> {
    let lacks = |topic: &&TopicDescription| topic.partitions.iter().any(|p| p.isr.len() < p.replicas.len());
    let inherits = |topic: &&TopicDescription| !topic.configs.contains_key(MIN_INSYNC_REPLICAS);
    let asked = topics.iter().filter(lacks).filter(inherits).take(MAX_CONFIGS).map(|topic| async move {
        let configs =
            tokio::time::timeout(PART_TIMEOUT, admin.topic_configs(&topic.name)).await.ok()?.ok()?;
        let value = configs.iter().find(|config| config.name == MIN_INSYNC_REPLICAS)?.value.parse().ok()?;
        Some((topic.name.to_string(), value))
    });
    futures::future::join_all(asked).await.into_iter().flatten().collect()
}

/// Asks one node of each release for reports that mark the keys that must agree. This is needed in a mixed
/// cluster, because an older node drops the marks from the reports that it passes on.
pub(super) async fn with_marked_keys(
    admin: &Admin,
    brokers: &[Broker],
    nodes: &[NodeStatus],
) -> Option<Vec<NodeStatus>> {
    let version = |node: &NodeStatus| Some((node.report.as_ref()?.version.clone(), node.id));
    let releases: BTreeMap<String, u64> = nodes.iter().filter_map(version).collect();
    if releases.len() < 2 {
        return None;
    }
    for broker in brokers.iter().filter(|broker| releases.values().any(|id| *id == broker.id)) {
        let asked = tokio::time::timeout(PART_TIMEOUT, admin.describe_nodes_at(Some(&broker.grpc)));
        if let Ok(Ok(nodes)) = asked.await
            && marks_keys(&nodes)
        {
            return Some(nodes);
        }
    }
    None
}

fn marks_keys(nodes: &[NodeStatus]) -> bool {
    nodes.iter().flat_map(|node| &node.report).any(|report| !report.same_everywhere.is_empty())
}

pub(super) fn gather(admin: &Admin) -> BoxFuture<'_, Result<Facts>> {
    Box::pin(async move {
        let mut status = admin.cluster_status().await?;
        for _ in 1..CONFIRMATIONS {
            if status.confirmed {
                break;
            }
            tokio::time::sleep(PAUSE).await;
            status = admin.cluster_status().await?;
        }
        let skipped = parking_lot::Mutex::default();
        let (mut nodes, topics, replication, moves, versions) = futures::join!(
            part("nodes", &skipped, admin.describe_nodes()),
            part("topics", &skipped, newest_topics(admin, status.confirmed)),
            part("intended replicas", &skipped, admin.replication(&[])),
            part("moves", &skipped, admin.moves()),
            async {
                // While a node is down, the possible version is unknown. That is not a separate finding.
                tokio::time::timeout(PART_TIMEOUT, admin.metadata_versions()).await.ok()?.ok()
            }
        );
        if nodes.len() > 1 && !marks_keys(&nodes) {
            match with_marked_keys(admin, &status.brokers, &nodes).await {
                Some(marked) => nodes = marked,
                None => {
                    skipped.lock().push("configuration: no node of release 0.2 or later responds".to_owned())
                }
            }
        }
        let needed =
            replication.iter().map(|(topic, known)| (topic.clone(), known.minimums.clone())).collect();
        let intended = replication.into_iter().map(|(topic, known)| (topic, known.intended)).collect();
        let minimums = minimums(admin, &topics).await;
        let (groups, queues, transactions) = futures::join!(
            part("consumer groups", &skipped, groups::gather(admin, &status.brokers, &topics, &skipped)),
            part("queues", &skipped, queues::gather(admin, &skipped)),
            part("transactions", &skipped, transactions::gather(admin))
        );
        let skipped = skipped.into_inner();
        let now_ms = admin.client.now_ms();
        let mut facts = Facts {
            status,
            versions,
            nodes,
            topics,
            intended,
            needed,
            minimums,
            moves,
            groups,
            queues,
            transactions,
            now_ms,
            skipped,
        };
        let hidden = facts.hidden_partitions();
        // Without an answer about topics, the reason is there already.
        if hidden > 0 && !facts.skipped.iter().any(|part| part.starts_with("topics: ")) {
            let of = facts.status.partitions;
            facts.skipped.push(format!("topics: this user may not describe {hidden} of {of} partitions"));
        }
        Ok(facts)
    })
}
