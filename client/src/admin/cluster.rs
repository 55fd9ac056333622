//! The cluster and its nodes.

use super::Admin;
use crate::call::{Effect, Via};
use crate::error::{Error, Result};
use crate::metadata::Broker;
use futures::StreamExt;
use futures::stream::BoxStream;
use std::sync::Arc;
use strandline_wire::v1;

/// The state of the cluster as one node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterStatus {
    /// Id of the cluster.
    pub cluster_id: String,
    /// Id of the node that responded.
    pub node_id: u64,
    /// Software version of the node that responded.
    pub version: String,
    /// Id of the Raft leader, which also runs the controller; `None` if unknown.
    pub raft_leader: Option<u64>,
    /// Raft term.
    pub raft_term: u64,
    /// Index of the last entry in the Raft log of the node that responded.
    pub raft_last_index: u64,
    /// Index of the last entry that this node has applied.
    pub raft_applied_index: u64,
    /// Ids of the nodes with a vote in the Raft group.
    pub voters: Vec<u64>,
    /// Ids of the nodes that follow the Raft log without a vote.
    pub learners: Vec<u64>,
    /// Registered brokers.
    pub brokers: Vec<Broker>,
    /// Number of topics.
    pub topics: u32,
    /// Number of partitions.
    pub partitions: u32,
    /// Number of partitions with fewer in-sync replicas than assigned ones.
    pub under_replicated: u32,
    /// Number of partitions without a leader.
    pub leaderless: u32,
    /// Number of leaders and replicas on each broker.
    pub leaders: Vec<LeaderCount>,
    /// Whether a majority of the voters confirmed this state at the time of the call. Otherwise it is the
    /// last state that the node knew: it is cut off, or there is no majority.
    pub confirmed: bool,
}

/// One broker's share of the partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderCount {
    /// Broker id.
    pub broker_id: u64,
    /// Number of partitions that it leads.
    pub leads: u32,
    /// Number of partitions that it has a replica of.
    pub replicas: u32,
}

/// Progress of the removal of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemovalProgress {
    /// Description of the current step.
    pub step: String,
    /// Number of replicas that still have to be moved.
    pub replicas_left: u32,
    /// Whether the node has been removed. This is the last item of the stream.
    pub done: bool,
}

/// Metadata versions, which determine the commands and settings that a cluster can use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MetadataVersions {
    /// Version in use at the time of the call.
    pub used: u32,
    /// Newest version that all nodes support.
    pub possible: u32,
}

impl Admin {
    /// Returns the metadata version that the cluster uses, and the newest one that all nodes support.
    ///
    /// # Errors
    /// `REJECTED` if a node does not respond, unless [`upgrade`](Self::upgrade) would leave it out.
    pub async fn metadata_versions(&self) -> Result<MetadataVersions> {
        self.ask_upgrade(true).await
    }

    /// Returns the metadata version that the cluster uses, or `None` if the node that responds runs 0.4.0 or earlier.
    /// Unlike [`metadata_versions`](Self::metadata_versions), it needs no permission, and works while a node is down.
    ///
    /// # Errors
    /// If no node responds in time.
    pub async fn metadata_version_in_use(&self) -> Result<Option<u32>> {
        let response = self.metadata(v1::MetadataRequest::default()).await?;
        Ok(Some(response.metadata_version).filter(|version| *version > 0))
    }

    /// Returns the brokers with the addresses that they advertise to this client. It needs no permission.
    ///
    /// # Errors
    /// If no node responds in time.
    pub async fn brokers(&self) -> Result<Vec<Broker>> {
        let response = self.metadata(v1::MetadataRequest::default()).await?;
        Ok(response.brokers.iter().map(Broker::from).collect())
    }

    /// Raises the metadata version to the newest one that all nodes support, which enables the new features
    /// of their release. After that, no node can go back to the previous release. Returns the versions from
    /// before the call.
    ///
    /// A node does not count if it has been down for a minute and has neither a replica nor a vote. It needs the new
    /// release to return.
    ///
    /// # Errors
    /// `REJECTED` if another node does not respond, or if a node runs an older release. If the response was lost, the
    /// upgrade [may have happened](crate::Error::may_have_happened).
    pub async fn upgrade(&self) -> Result<MetadataVersions> {
        self.ask_upgrade(false).await
    }

    async fn ask_upgrade(&self, dry_run: bool) -> Result<MetadataVersions> {
        let effect = if dry_run { Effect::ReadOnly } else { Effect::Idempotent };
        let response = self
            .client
            .inner
            .call("upgrade".to_owned(), Via::Any, effect, |mut wire, _| {
                wire.upgrade(v1::UpgradeRequest { dry_run })
            })
            .await?;
        Ok(MetadataVersions { used: response.used, possible: response.possible })
    }

    /// Returns the state of the cluster, from any node that responds.
    pub async fn cluster_status(&self) -> Result<ClusterStatus> {
        let response = self
            .client
            .inner
            .call("cluster status".to_owned(), Via::Any, Effect::ReadOnly, |mut wire, _| {
                wire.cluster_status(v1::ClusterStatusRequest {})
            })
            .await?;
        Ok(ClusterStatus {
            brokers: response.brokers.iter().map(Broker::from).collect(),
            leaders: response
                .leaders
                .iter()
                .map(|l| LeaderCount { broker_id: l.broker_id, leads: l.leads, replicas: l.replicas })
                .collect(),
            cluster_id: response.cluster_id,
            node_id: response.node_id,
            version: response.version,
            raft_leader: response.raft_leader,
            raft_term: response.raft_term,
            raft_last_index: response.raft_last_index,
            raft_applied_index: response.raft_applied_index,
            voters: response.voters,
            learners: response.learners,
            topics: response.topics,
            partitions: response.partitions,
            under_replicated: response.under_replicated,
            leaderless: response.leaderless,
            confirmed: !response.unconfirmed,
        })
    }

    /// Moves all replicas off a node and removes it from the cluster. The returned stream reports the
    /// progress, and ends after an item with `done`. It has no time-out, because moving data can take long.
    /// Dropping the stream does not stop the removal.
    ///
    /// # Errors
    /// `NODE_NOT_FOUND`; `REJECTED` if too few nodes would remain.
    pub async fn remove_node(&self, id: u64) -> Result<BoxStream<'static, Result<RemovalProgress>>> {
        let inner = self.client.inner.clone();
        let mut last = None;
        for address in self.others_first(id).await {
            let mut wire = inner.wire(&address)?;
            let call = wire.remove_node(v1::RemoveNodeRequest { id });
            match tokio::time::timeout(inner.options.request_timeout, call).await {
                Ok(Ok(stream)) => {
                    let address = address.to_string();
                    let progress = stream.into_inner().map(move |item| match item {
                        Ok(p) => match Error::from_wire(p.error.as_ref()) {
                            None => Ok(RemovalProgress {
                                step: p.step,
                                replicas_left: p.replicas_left,
                                done: p.done,
                            }),
                            Some(error) => Err(error.context(format_args!("remove node {id}"))),
                        },
                        Err(status) => Err(Error::from_status(&status, &address)),
                    });
                    let ended = format!(
                        "the node that removes node {id} stopped before it was done; run the removal again"
                    );
                    return Ok(until_done(progress.boxed(), Error::indeterminate(ended)));
                }
                Ok(Err(status)) => {
                    let error = Error::from_status(&status, &address);
                    if error.may_have_happened() {
                        return Err(error.context(format_args!("remove node {id}")));
                    }
                    last = Some(error);
                }
                Err(_) => {
                    return Err(Error::indeterminate(format!("remove node {id}: {address} did not respond")));
                }
            }
        }
        Err(last
            .unwrap_or_else(|| Error::connection("no broker is known"))
            .context(format_args!("remove node {id}")))
    }

    /// Returns the addresses to ask for the removal of a node, with that node last. Its process ends once it
    /// is removed, so it may not be able to report the result.
    async fn others_first(&self, id: u64) -> Vec<Arc<str>> {
        let inner = &self.client.inner;
        if let Err(error) = inner.refresh(&[]).await {
            tracing::debug!(%error, "metadata refresh before the removal of a node failed; using the cached brokers");
        }
        let itself = inner.broker_address(id);
        let mut candidates = inner.candidates();
        candidates.sort_by_key(|address| Some(address) == itself.as_ref());
        candidates
    }

    /// Moves Raft leadership, and with it the controller, to the node `to`, or to any other voter if it is
    /// `None`.
    ///
    /// # Errors
    /// `INVALID_REQUEST` if there is no other voter that could lead.
    pub async fn transfer_leadership(&self, to: Option<u64>) -> Result<()> {
        self.client
            .inner
            .call("transfer leadership".to_owned(), Via::Any, Effect::NotIdempotent, |mut wire, _| {
                wire.transfer_leadership(v1::TransferLeadershipRequest { to: to.unwrap_or(0) })
            })
            .await
            .map(drop)
    }
}

/// Ends with the step that is done, with an error, or with `ended` if there are no more steps before that.
fn until_done(
    progress: BoxStream<'static, Result<RemovalProgress>>,
    ended: Error,
) -> BoxStream<'static, Result<RemovalProgress>> {
    let steps = futures::stream::unfold(Some((progress, ended)), |state| async move {
        let (mut progress, ended) = state?;
        match progress.next().await {
            Some(Ok(step)) if !step.done => Some((Ok(step), Some((progress, ended)))),
            Some(last) => Some((last, None)),
            None => Some((Err(ended), None)),
        }
    });
    steps.boxed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_removal_that_ends_early_is_not_reported_as_done() {
        let step = |done| RemovalProgress { step: String::new(), replicas_left: 0, done };
        let shown = async |steps: Vec<bool>| {
            let steps = futures::stream::iter(steps).map(move |done| Ok(step(done))).boxed();
            let ended = until_done(steps, Error::indeterminate("it stopped"));
            ended
                .map(|step| step.map(|step| step.done).map_err(|error| error.may_have_happened()))
                .collect()
                .await
        };
        let done: Vec<std::result::Result<bool, bool>> = shown(vec![false, true]).await;
        assert_eq!(done, [Ok(false), Ok(true)]);
        assert_eq!(shown(vec![false]).await, [Ok(false), Err(true)]);
    }
}
