//! Asks the cluster for the metadata and the reports of its nodes, and tries their advertised addresses.

use super::Shortfall;
use crate::admin::Admin;
use crate::admin::cluster::ClusterStatus;
use crate::admin::nodes::{NodeState, NodeStatus};
use crate::admin::replicas::TopicReplication;
use crate::doctor::listeners;
use crate::error::{Error, Reason, Result};
use crate::metadata::{Broker, TopicDescription};
use futures::future::BoxFuture;
use std::collections::BTreeMap;
use std::time::Duration;

/// How often the partitions are counted before a difference counts as a missing permission.
const COUNTS: usize = 3;
const TOPICS: &str = "topics";
/// Time for the addresses that may be meant for another network. A firewall may drop these connections, which must not
/// delay every verdict by their whole timeout.
const FOREIGN_ADDRESS_TIMEOUT: Duration = Duration::from_secs(1);

/// The state of a cluster at one moment.
#[derive(Debug)]
pub(crate) struct Survey {
    pub status: ClusterStatus,
    pub nodes: Vec<NodeStatus>,
    pub shortfalls: Vec<Shortfall>,
    /// The responses of the advertised addresses.
    pub addresses: listeners::ListenerResponses,
    pub topics: Vec<TopicDescription>,
    pub replication: BTreeMap<String, TopicReplication>,
    /// The parts that are empty because their question has failed.
    pub failures: Vec<(&'static str, Error)>,
}

/// Returns the state of a node. The status is newer than the reports, so it decides whether a node has returned.
pub(super) fn state(status: &ClusterStatus, nodes: &[NodeStatus], id: u64) -> Option<NodeState> {
    let state = nodes.iter().find(|node| node.id == id)?.state?;
    let is_fenced = status.brokers.iter().find(|broker| broker.id == id)?.fenced;
    let was_fenced = !matches!(state, NodeState::Up | NodeState::NearlyFull | NodeState::Full);
    match (was_fenced, is_fenced) {
        (true, false) => Some(NodeState::Up),
        (false, true) => Some(NodeState::Away),
        _ => Some(state),
    }
}

impl Survey {
    pub fn is_in_state(&self, id: u64, wanted: NodeState) -> bool {
        state(&self.status, &self.nodes, id) == Some(wanted)
    }

    /// The registered nodes that have not been replaced.
    pub fn counted_brokers(&self) -> impl Iterator<Item = &Broker> {
        self.status.brokers.iter().filter(|broker| !self.is_in_state(broker.id, NodeState::Replaced))
    }

    /// Number of partitions that the cluster has and `topics` lacks, usually because the user may not describe them.
    pub fn hidden_partitions(&self) -> usize {
        let described: usize = self.topics.iter().map(|topic| topic.partitions.len()).sum();
        (self.status.partitions as usize).saturating_sub(described)
    }

    /// Names the parts that could not be examined, with the reason.
    pub fn skipped(&self) -> Vec<String> {
        let mut skipped: Vec<String> =
            self.failures.iter().map(|(part, error)| format!("{part}: {error}")).collect();
        let hidden = self.hidden_partitions();
        if hidden > 0 && self.failures.iter().all(|(part, _)| *part != TOPICS) {
            let all = self.status.partitions;
            skipped.push(format!("{TOPICS}: this user may not describe {hidden} of {all} partitions"));
        }
        skipped
    }

    /// Whether a part is missing that the cluster should have been able to give.
    pub fn is_uncertain(&self) -> bool {
        let mut errors = self.failures.iter().map(|(_, error)| error);
        errors.any(|error| !error.is_access_denied() && error.reason() != Some(Reason::Unsupported))
    }

    fn keep<T: Default>(&mut self, part: &'static str, response: Result<T>) -> T {
        response.unwrap_or_else(|error| {
            self.failures.push((part, error));
            T::default()
        })
    }
}

/// Completes `status` to a survey. `limit` bounds each question, because a cluster without a majority responds to some of
/// them late or not at all. Without it, they have the client's timeouts, and only confirmed topics are accepted.
pub(crate) fn survey(admin: &Admin, status: ClusterStatus, limit: Option<Duration>) -> BoxFuture<'_, Survey> {
    Box::pin(async move {
        let mut survey = Survey {
            status,
            nodes: Vec::new(),
            shortfalls: Vec::new(),
            addresses: listeners::ListenerResponses::new(),
            topics: Vec::new(),
            replication: BTreeMap::new(),
            failures: Vec::new(),
        };
        // The slowest question comes first, so that the in-sync replicas are the newest part.
        let (nodes, replication) = futures::join!(
            within(limit, admin.nodes_and_shortfalls()),
            within(limit, admin.replication(&[]))
        );
        (survey.nodes, survey.shortfalls) = survey.keep("nodes", nodes);
        survey.replication = survey.keep("intended replicas", replication);
        survey.addresses = listeners::ask(admin, &survey, FOREIGN_ADDRESS_TIMEOUT).await;
        let wants_confirmation = survey.status.confirmed || limit.is_none();
        for _ in 0..COUNTS {
            let topics = newest_topics(admin, wants_confirmation, limit).await;
            let has_failed = topics.is_err();
            survey.topics = survey.keep(TOPICS, topics);
            if has_failed || !wants_confirmation {
                break;
            }
            let status = within(limit, admin.cluster_status()).await;
            if let Some(status) = survey.keep("status", status.map(Some)) {
                survey.status = status;
            }
            // A topic may be created between the two responses.
            if survey.hidden_partitions() == 0 {
                break;
            }
        }
        survey
    })
}

/// Prefers confirmed topics, because a node that is cut off would blame the wrong replicas.
async fn newest_topics(
    admin: &Admin,
    wants_confirmation: bool,
    limit: Option<Duration>,
) -> Result<Vec<TopicDescription>> {
    if wants_confirmation {
        let confirmed = within(limit, admin.list_confirmed_topics()).await;
        if confirmed.is_ok() || limit.is_none() {
            return confirmed;
        }
    }
    within(limit, admin.list_topics()).await
}

async fn within<T>(limit: Option<Duration>, question: impl Future<Output = Result<T>>) -> Result<T> {
    let Some(limit) = limit else { return question.await };
    match tokio::time::timeout(limit, question).await {
        Ok(response) => response,
        Err(_) => Err(Error::timed_out(format!("no response within {} s", limit.as_secs()))),
    }
}
