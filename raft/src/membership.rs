//! Raft's members: voters, and learners, which receive all entries but have no vote. The leader changes the
//! membership, one change at a time, through joint consensus unless every old majority overlaps every new one.

use crate::handle::RaftHandle;
use crate::types::{LogId, StoredMembership, TypeConfig};
use futures::future::BoxFuture;
use openraft::Instant;
use openraft::alias::SerdeInstantOf;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::{BasicNode, ChangeMembers};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// When an acknowledged message was sent.
type SentAt = SerdeInstantOf<TypeConfig>;

/// A member that lacks at most this many entries counts as caught up.
const CAUGHT_UP_ENTRIES: u64 = 256;

/// A member that has acknowledged none of this many heartbeats counts as unreachable.
const REACHED_HEARTBEATS: u64 = 20;

/// Reason why a change of the membership failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembershipError {
    #[error("only the leader can change the membership (leader: {0:?})")]
    NotLeader(Option<u64>),
    #[error("another change is in progress")]
    InProgress,
    #[error("{0}")]
    Refused(String),
    #[error("outcome unknown: {0}")]
    Unknown(String),
}

/// Identifies a configuration; see [`RaftHandle::membership_version`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MembershipVersion(Option<LogId>, Option<LogId>);

/// Raft's members and their state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    pub voters: BTreeSet<u64>,
    pub learners: BTreeSet<u64>,
    /// Members that hold nearly all of the log, as far as the leader knows. Empty on other nodes.
    pub caught_up: BTreeSet<u64>,
    /// Members that have acknowledged an entry or a heartbeat of this leader within the last [`REACHED_HEARTBEATS`], and
    /// the leader itself. Empty on other nodes.
    pub reached: BTreeSet<u64>,
    /// Whether a change is in progress: the newest configuration is not committed yet.
    pub changing: bool,
    /// Whether the newest configuration is a joint one, the first of a change's two steps. The leader may
    /// have died before the second step, which the next leader must then take.
    pub joint: bool,
    /// Peer address of each member.
    pub addresses: BTreeMap<u64, String>,
}

impl RaftHandle {
    /// Forms a cluster of these voters (id and peer address). May be called on one or all of them, with the
    /// same list; refused once initialized.
    pub async fn initialize(&self, members: BTreeMap<u64, String>) -> Result<(), MembershipError> {
        self.initialize_boxed(members).await
    }

    #[inline(never)]
    fn initialize_boxed(&self, members: BTreeMap<u64, String>) -> BoxFuture<'_, Result<(), MembershipError>> {
        Box::pin(async move {
            if self.inner().comparison.has_loss() {
                return Err(MembershipError::Refused("this node has been a member of a cluster".to_owned()));
            }
            let members: BTreeMap<u64, BasicNode> =
                members.into_iter().map(|(id, address)| (id, BasicNode::new(address))).collect();
            match self.inner().raft.initialize(members).await {
                Ok(()) => Ok(()),
                Err(RaftError::Fatal(fatal)) => Err(MembershipError::Unknown(fatal.to_string())),
                Err(RaftError::APIError(error)) => Err(MembershipError::Refused(error.to_string())),
            }
        })
    }

    /// Whether this node has or had a vote or a log, because it was initialized or added to a cluster before.
    pub async fn is_initialized(&self) -> bool {
        self.is_initialized_boxed().await
    }

    #[inline(never)]
    fn is_initialized_boxed(&self) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            // If Raft has stopped, it had been initialized.
            self.inner().comparison.has_loss() || self.inner().raft.is_initialized().await.unwrap_or(true)
        })
    }

    /// Adds a learner, or changes the address of a member. Does not wait until the learner has caught up.
    /// Leader only.
    pub async fn add_learner(&self, id: u64, address: String) -> Result<(), MembershipError> {
        self.add_learner_boxed(id, address).await
    }

    #[inline(never)]
    fn add_learner_boxed(&self, id: u64, address: String) -> BoxFuture<'_, Result<(), MembershipError>> {
        Box::pin(async move {
            let nodes = BTreeMap::from([(id, BasicNode::new(&address))]);
            let change = match self.inner().address(id) {
                Some(known) if known == address => return Ok(()),
                Some(_) => ChangeMembers::SetNodes(nodes),
                None => ChangeMembers::AddNodes(nodes),
            };
            self.change_membership(change, true).await
        })
    }

    /// Replaces the voters; former ones stay as learners. Leader only.
    pub async fn change_voters(&self, ids: BTreeSet<u64>) -> Result<(), MembershipError> {
        self.change_voters_boxed(ids).await
    }

    #[inline(never)]
    fn change_voters_boxed(&self, ids: BTreeSet<u64>) -> BoxFuture<'_, Result<(), MembershipError>> {
        Box::pin(async move { self.change_membership(ChangeMembers::ReplaceAllVoters(ids), true).await })
    }

    /// Removes a member altogether; does nothing if there is no such member. Leader only; a leader that
    /// removes itself steps down.
    pub async fn remove(&self, id: u64) -> Result<(), MembershipError> {
        self.remove_boxed(id).await
    }

    #[inline(never)]
    fn remove_boxed(&self, id: u64) -> BoxFuture<'_, Result<(), MembershipError>> {
        Box::pin(async move {
            let ids = BTreeSet::from([id]);
            let Membership { voters, learners, .. } = self.membership();
            if voters.contains(&id) {
                self.change_membership(ChangeMembers::RemoveVoters(ids), false).await
            } else if learners.contains(&id) {
                self.change_membership(ChangeMembers::RemoveNodes(ids), false).await
            } else {
                Ok(())
            }
        })
    }

    /// Voters and their peer addresses in the latest configuration known here, committed or not.
    pub fn voters(&self) -> BTreeMap<u64, String> {
        self.with_addresses(self.membership().voters)
    }

    pub fn learners(&self) -> BTreeMap<u64, String> {
        self.with_addresses(self.membership().learners)
    }

    fn with_addresses(&self, ids: BTreeSet<u64>) -> BTreeMap<u64, String> {
        ids.into_iter().filter_map(|id| Some((id, self.inner().address(id)?))).collect()
    }

    /// The log entries of the newest configuration and of the newest committed one. While both are the same,
    /// so are the voters, learners and pending changes returned by [`RaftHandle::membership`].
    pub fn membership_version(&self) -> MembershipVersion {
        let metrics = self.inner().raft.metrics();
        let metrics = metrics.borrow_watched();
        let entry = |config: &StoredMembership| *config.log_id();
        MembershipVersion(entry(&metrics.membership_config), entry(&metrics.committed_membership_config))
    }

    pub fn membership(&self) -> Membership {
        let metrics = self.inner().raft.metrics();
        let metrics = metrics.borrow_watched();
        let effective = &metrics.membership_config;
        let last = metrics.last_log_index.unwrap_or(0);
        let holds_nearly_all = |held: u64| held + CAUGHT_UP_ENTRIES >= last;
        let mut caught_up = BTreeSet::new();
        if let Some(replication) = &metrics.replication {
            let fit = replication
                .iter()
                .filter(|(_, held)| held.as_ref().is_some_and(|h| holds_nearly_all(h.index)));
            caught_up.extend(fit.map(|(id, _)| *id));
            caught_up.insert(metrics.id);
        }
        let patience = Duration::from_millis(self.inner().config.heartbeat_ms * REACHED_HEARTBEATS);
        let mut reached = BTreeSet::new();
        if let Some(acknowledged) = &metrics.heartbeat {
            let is_recent =
                |(_, sent): &(_, &Option<SentAt>)| sent.is_some_and(|sent| sent.elapsed() < patience);
            reached.extend(acknowledged.iter().filter(is_recent).map(|(id, _)| *id));
            reached.insert(metrics.id);
        }
        Membership {
            voters: effective.voter_ids().collect(),
            learners: effective.membership().non_write_voter_ids().collect(),
            caught_up,
            reached,
            addresses: effective.nodes().map(|(id, node)| (*id, node.addr.clone())).collect(),
            changing: metrics.committed_membership_config != *effective,
            joint: effective.membership().get_joint_config().len() > 1,
        }
    }

    /// Transfers leadership to a voter and waits until this node no longer leads. Leader only.
    pub async fn transfer_leader(&self, to: u64) -> Result<(), MembershipError> {
        self.transfer_leader_boxed(to).await
    }

    #[inline(never)]
    fn transfer_leader_boxed(&self, to: u64) -> BoxFuture<'_, Result<(), MembershipError>> {
        Box::pin(async move {
            let inner = self.inner();
            if !inner.is_leader() {
                return Err(MembershipError::NotLeader(inner.leader().map(|(id, _)| id)));
            }
            if to == inner.id {
                return Ok(());
            }
            if !self.membership().voters.contains(&to) {
                return Err(MembershipError::Refused(format!("node {to} is not a voter")));
            }
            let mut leadership = inner.leadership.clone();
            let stopped = |e: openraft::errors::Fatal<_>| MembershipError::Unknown(e.to_string());
            let vote = inner.raft.server_metrics().borrow_watched().vote;
            inner.raft.trigger().transfer_leader(to).await.map_err(stopped)?;
            let patience = Duration::from_millis(inner.config.election_max_ms * 2);
            let leader = inner.clone();
            inner.tasks.spawn("transfer", async move {
                // Later than the wait below, which would take the resignation for a success.
                tokio::time::sleep(patience + Duration::from_millis(leader.config.heartbeat_ms)).await;
                leader.resign(vote, to).await;
            });
            let handed_over = leadership.wait_for(|now| !now.is_leader);
            match tokio::time::timeout(patience, handed_over).await {
                Ok(_) => Ok(()),
                Err(_) => Err(MembershipError::Unknown(format!("node {to} has not taken over yet"))),
            }
        })
    }

    async fn change_membership(
        &self,
        change: ChangeMembers<u64, BasicNode>,
        retain: bool,
    ) -> Result<(), MembershipError> {
        if self.inner().misses_majority() {
            return Err(MembershipError::NotLeader(None));
        }
        match self.inner().raft.change_membership(change, retain).await {
            Ok(_) => Ok(()),
            Err(RaftError::Fatal(fatal)) => Err(MembershipError::Unknown(fatal.to_string())),
            Err(RaftError::APIError(error)) => Err(match error {
                ClientWriteError::ForwardToLeader(to) => MembershipError::NotLeader(to.leader_id),
                ClientWriteError::LogEntryDiscarded(_) => MembershipError::Unknown(error.to_string()),
                // Until a leader has committed an entry, a change by its predecessor may still take effect.
                ClientWriteError::ChangeMembershipError(
                    ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_),
                ) => MembershipError::InProgress,
                error => MembershipError::Refused(error.to_string()),
            }),
        }
    }
}
