//! Gathers the facts for [`super::examine`].

use super::groups::{self, GroupFacts};
use super::lag::{self, Progress};
use super::listeners;
use super::queues;
use super::transactions::{self, TransactionFacts};
use crate::admin::Admin;
use crate::admin::bottlenecks::Bottleneck;
use crate::admin::cluster::MetadataVersions;
use crate::admin::nodes::NodeStatus;
use crate::admin::replicas::MoveProgress;
use crate::error::Result;
use crate::metadata::Broker;
use crate::queue::QueueDescription;
use crate::verdict::{Survey, survey};
use futures::future::BoxFuture;
use std::collections::BTreeMap;
use std::time::Duration;

/// Time limit for each part. A cluster without a majority responds to some requests late or not at all.
const PART_TIMEOUT: Duration = Duration::from_secs(5);

/// Times that a majority is asked for, and the pause in between. During an election there is none for a moment.
const CONFIRMATIONS: u32 = 3;
const PAUSE: Duration = Duration::from_millis(500);

/// The state of a cluster at one moment.
#[derive(Debug)]
pub(super) struct Facts {
    pub survey: Survey,
    pub versions: Option<MetadataVersions>,
    /// The progress of the nodes that run and have replicas out of sync.
    pub progress: BTreeMap<u64, Progress>,
    pub moves: Vec<MoveProgress>,
    pub groups: Vec<GroupFacts>,
    pub queues: Vec<QueueDescription>,
    pub transactions: Vec<TransactionFacts>,
    pub bottlenecks: Vec<Bottleneck>,
    /// Wall clock of this program.
    pub wall_ms: i64,
    /// Parts that could not be examined.
    pub skipped: Vec<String>,
}

impl Facts {
    /// Returns the facts that a survey has by itself.
    pub fn of(survey: Survey, wall_ms: i64) -> Facts {
        Facts {
            survey,
            versions: None,
            progress: BTreeMap::new(),
            moves: Vec::new(),
            groups: Vec::new(),
            queues: Vec::new(),
            transactions: Vec::new(),
            bottlenecks: Vec::new(),
            wall_ms,
            skipped: Vec::new(),
        }
    }
}

/// Waits for a part, and notes the reason if there is no response.
async fn part<T: Default>(
    what: &str,
    skipped: &parking_lot::Mutex<Vec<String>>,
    ask: impl Future<Output = Result<T>>,
) -> T {
    let why = match tokio::time::timeout(PART_TIMEOUT, ask).await {
        Ok(Ok(response)) => return response,
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("no response within {} s", PART_TIMEOUT.as_secs()),
    };
    skipped.lock().push(format!("{what}: {why}"));
    T::default()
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
        let (mut survey, moves, versions) = futures::join!(
            survey(admin, status, Some(PART_TIMEOUT)),
            part("moves", &skipped, admin.moves()),
            async {
                // While a node is down, the possible version is unknown. That is not a separate finding.
                tokio::time::timeout(PART_TIMEOUT, admin.metadata_versions()).await.ok()?.ok()
            }
        );
        skipped.lock().extend(survey.skipped());
        if survey.counted_brokers().count() > 1 && !survey.nodes.is_empty() && !marks_keys(&survey.nodes) {
            match with_marked_keys(admin, &survey.status.brokers, &survey.nodes).await {
                Some(marked) => survey.nodes = marked,
                None => {
                    skipped.lock().push("configuration: no node of release 0.2 or later responds".to_owned())
                }
            }
        }
        let brokers = &survey.status.brokers;
        let (addresses, progress, groups, queues, transactions, limits) = futures::join!(
            // Unlike the survey, the doctor waits for every address.
            listeners::ask(admin, &survey, listeners::TIMEOUT),
            lag::gather(admin, &survey),
            part("consumer groups", &skipped, groups::gather(admin, brokers, &survey.topics, &skipped)),
            part("queues", &skipped, queues::gather(admin, &skipped)),
            part("transactions", &skipped, transactions::gather(admin)),
            // A node that does not respond has a finding of its own.
            part("bottlenecks", &skipped, admin.bottlenecks())
        );
        survey.addresses = addresses;
        let skipped = skipped.into_inner();
        let wall_ms = admin.client.now_ms();
        let bottlenecks = limits.bottlenecks;
        Ok(Facts {
            survey,
            versions,
            progress,
            moves,
            groups,
            queues,
            transactions,
            bottlenecks,
            wall_ms,
            skipped,
        })
    })
}
