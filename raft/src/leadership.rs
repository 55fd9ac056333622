//! The current leader, and the quick replacement of one whose process is gone.
//!
//! Without help, Raft notices a dead leader by its silence: followers honour its lease for `election_max_ms`,
//! and then wait for a random time. A killed process is noticeable at once, however: its connections break
//! and new ones are refused. In that case the followers drop the lease and start an election. That is as safe
//! as any election, because no read relies on leases here; a false alarm costs one election.

use crate::handle::{Inner, Leadership, RaftHandle};
use crate::state_machine::StateMachine;
use crate::types::{TypeConfig, Vote, scope};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::{TransferLeaderRequest, VoteRequest};
use openraft::{Raft, ServerState};
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Share of the log's queue from which on a leader gives up its leadership.
const HAND_OVER_LOAD: f64 = 0.25;

impl RaftHandle {
    /// The current leader and its term, if known.
    pub fn leader(&self) -> Option<(u64, u64)> {
        self.inner().leader()
    }

    pub fn is_leader(&self) -> bool {
        self.inner().is_leader()
    }

    /// Watches changes of term, leader and this node's role. The sender is dropped when Raft has stopped.
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.inner().leadership.clone()
    }

    /// Reports that a connection to node `id` broke. If that node leads and its address now refuses
    /// connections, its process is gone, and an election starts at once instead of after the election
    /// timeout.
    pub fn peer_lost(&self, id: u64) {
        let inner = self.inner().clone();
        let lost = scope(inner.next_seed(), async move {
            if inner.is_gone(id).await {
                inner.replace_leader(id).await;
            }
        });
        self.inner().tasks.spawn("lost leader", lost);
    }
}

/// Hands leadership to another voter if this leader's log has long been waiting for its disk. Entries are committed
/// without it, but it must keep all of them in memory. Returns whether it has tried, after which Raft takes no proposals
/// here for a while.
pub async fn hand_over_if_delayed(inner: &Arc<Inner>) -> bool {
    if inner.log.queue_load() < HAND_OVER_LOAD {
        return false;
    }
    let handle = RaftHandle { inner: Arc::new(inner.clone()) };
    let ends = handle.log_ends();
    let others = handle.membership().voters.into_iter().filter(|id| *id != inner.id);
    // The one with the most entries certainly runs.
    let Some(to) = others.max_by_key(|id| ends.get(id)) else { return false };
    match handle.transfer_leader(to).await {
        Ok(()) => {
            tracing::warn!(to, "the log waits for this node's disk; handed the metadata leadership over")
        }
        Err(error) => {
            tracing::warn!(%error, "the log waits for this node's disk; cannot hand the metadata leadership over")
        }
    }
    true
}

impl Inner {
    pub fn leader(&self) -> Option<(u64, u64)> {
        let now = *self.leadership.borrow();
        Some((now.leader?, now.term))
    }

    pub fn is_leader(&self) -> bool {
        self.leadership.borrow().is_leader
    }

    /// Whether `id` is the leader and its address refuses connections. A slow or unreachable leader does not
    /// count: the election timeout decides about it.
    async fn is_gone(&self, id: u64) -> bool {
        if id == self.id || self.leader().is_none_or(|(leader, _)| leader != id) {
            return false;
        }
        let Some(address) = self.address(id) else { return false };
        let patience = Duration::from_millis(self.config.election_max_ms);
        match tokio::time::timeout(patience, self.peers.connect(id, address)).await {
            Ok(Err(error)) => {
                matches!(error.kind(), ErrorKind::ConnectionRefused | ErrorKind::ConnectionReset)
            }
            Ok(Ok(_)) | Err(_) => false,
        }
    }

    /// Replaces a leader that is known to be gone, without waiting for its lease. The remaining voters use
    /// the same order without communicating: the first one campaigns at once, and the others only drop the
    /// lease. They campaign in turn if that has no result, because the first one may lack entries or be gone
    /// too. They begin with a pre-vote, because it may also just be slow.
    async fn replace_leader(&self, lost: u64) {
        let (vote, voters): (_, BTreeSet<u64>) = {
            let metrics = self.raft.server_metrics();
            let metrics = metrics.borrow_watched();
            if metrics.current_leader != Some(lost) {
                return;
            }
            (metrics.vote, metrics.membership_config.voter_ids().collect())
        };
        let candidates: Vec<u64> = voters.into_iter().filter(|id| *id != lost).collect();
        let Some(rank) = candidates.iter().position(|id| *id == self.id) else { return };
        tracing::info!(lost, rank, "the leader's process is gone; starting an election");
        self.peers.elections.release(vote);
        if rank > 0 {
            tokio::time::sleep(Duration::from_millis(self.config.heartbeat_ms * rank as u64)).await;
        }
        if self.log.vote() != Some(vote) || self.comparison.check_candidate(self.log.last()).is_err() {
            return;
        }
        if rank > 0 {
            return self.campaign().await;
        }
        // A refusal means that another vote has been granted meanwhile; that election continues without help.
        let _ = self.raft.handle_transfer_leader(TransferLeaderRequest::new(vote, self.id, None)).await;
    }

    /// Ends this node's leadership under `vote` by voting for `successor`, which may still be saving its own vote.
    /// During a transfer, a leader neither writes nor supports another candidate.
    pub async fn resign(&self, vote: Vote, successor: u64) {
        if self.is_leader() && self.log.vote() == Some(vote) {
            let request = VoteRequest {
                vote: Vote::new(vote.leader_id.term + 1, successor),
                last_log_id: self.log.last(),
                leadership_transfer_from: Some(vote),
            };
            // If it is refused, openraft ends the transfer after its own timeout.
            let _ = self.raft.vote(request).await;
        }
    }
}

/// The present leadership. `delayed` is a vote that cannot be saved, for example because the disk is full: Raft
/// has left its term then, but does not say so before the vote is on disk.
pub fn leadership_of(raft: &Raft<TypeConfig, StateMachine>, delayed: Option<Vote>) -> Leadership {
    let metrics = raft.server_metrics();
    let metrics = metrics.borrow_watched();
    if let Some(vote) = delayed {
        let leader = Some(vote.leader_id.voted_for).filter(|leader| *leader != metrics.id);
        return Leadership { term: vote.leader_id.term, leader, is_leader: false };
    }
    Leadership {
        term: metrics.vote.leader_id.term,
        leader: metrics.current_leader,
        is_leader: metrics.state == ServerState::Leader && metrics.current_leader == Some(metrics.id),
    }
}

/// Runs until Raft stops.
pub async fn watch_leadership(inner: Arc<Inner>, publish: watch::Sender<Leadership>) {
    let mut metrics = inner.raft.server_metrics();
    let mut delayed_vote = inner.log.delayed_vote();
    loop {
        *inner.peers.own_address.lock() = inner.address(inner.id).unwrap_or_default();
        let members = metrics.borrow_watched().membership_config.clone();
        inner.peers.retain_members(|id| members.get_node(&id).is_some());
        inner.peers.set_learners(members.membership().non_write_voter_ids().collect());
        let now = leadership_of(&inner.raft, *delayed_vote.borrow_and_update());
        publish.send_if_modified(|known| {
            let changed = *known != now;
            *known = now;
            changed
        });
        let changed = tokio::select! {
            biased;
            changed = metrics.changed() => changed.is_ok(),
            changed = delayed_vote.changed() => changed.is_ok(),
        };
        if !changed {
            // Raft has stopped: this node no longer knows a leader.
            publish.send_modify(|known| *known = Leadership { leader: None, is_leader: false, ..*known });
            return;
        }
    }
}
