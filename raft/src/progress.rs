//! How far the members have copied the leader's log, and how fast they respond.

use crate::handle::{Inner, RaftHandle};
use openraft::Instant;
use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;

/// Time for which a slow heartbeat is remembered.
const ROUND_TRIP_MEMORY: Duration = Duration::from_secs(10);

/// Progress of a member, as the leader knows it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemberProgress {
    /// Exclusive end of its log; `None` if it has not responded to this leader yet.
    pub log_end: Option<u64>,
    /// Time since its last response.
    pub silent_for: Option<Duration>,
}

/// This node's recent heartbeats as the leader.
#[derive(Default)]
pub struct RoundTrips {
    /// The end and the duration of the slowest recent heartbeat.
    slowest: Mutex<Option<(tokio::time::Instant, Duration)>>,
}

impl RoundTrips {
    pub fn note(&self, took: Duration) {
        if took >= self.slowest() {
            *self.slowest.lock() = Some((tokio::time::Instant::now(), took));
        }
    }

    fn slowest(&self) -> Duration {
        let recent = self.slowest.lock().filter(|(at, _)| at.elapsed() < ROUND_TRIP_MEMORY);
        recent.map_or(Duration::ZERO, |(_, took)| took)
    }
}

impl Inner {
    /// Whether this leader's majority has been silent for longer than its speed explains. An entry would then have an
    /// unknown outcome, whereas a refused proposal can wait for the next leader.
    pub fn misses_majority(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        // The time is that of the request, so it is up to two round trips old.
        let patience =
            Duration::from_millis(self.config.election_max_ms) + self.peers.round_trips.slowest() * 2;
        metrics.last_quorum_acked.is_some_and(|sent| sent.elapsed() > patience)
            && metrics.membership_config.voter_ids().any(|id| id != self.id)
    }

    /// Waits until a majority has responded to this new leader, for at most `election_max_ms`. openraft refuses entries
    /// until then, and the controller would repeat its first decision only after a second.
    pub async fn await_first_majority(&self) {
        let mut metrics = self.raft.metrics();
        let deadline = tokio::time::Instant::now() + Duration::from_millis(self.config.election_max_ms);
        while self.lacks_first_majority() {
            let Ok(Ok(())) = tokio::time::timeout_at(deadline, metrics.changed()).await else { return };
        }
    }

    fn lacks_first_majority(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.state.is_leader()
            && metrics.last_quorum_acked.is_none()
            && metrics.membership_config.voter_ids().any(|id| id != self.id)
    }
}

impl RaftHandle {
    /// Whether this node hears its leader, or leads and hears a majority, however slowly.
    pub fn is_in_contact(&self) -> bool {
        if self.is_leader() { !self.inner().misses_majority() } else { self.inner().hears_leader() }
    }

    /// The longest time that a member has recently taken to respond to this leader's heartbeat, including its sync.
    pub fn round_trip(&self) -> Duration {
        self.inner().peers.round_trips.slowest()
    }

    /// Index of the last entry in this node's log, flushed or not; 0 if there is none.
    pub fn last_log_index(&self) -> u64 {
        self.inner().log.end().saturating_sub(1)
    }

    /// Returns the index of the last committed entry that each member has flushed, this one included. Empty on a node that
    /// does not lead.
    pub fn durable_log_ends(&self) -> BTreeMap<u64, u64> {
        let metrics = self.inner().raft.metrics();
        let metrics = metrics.borrow_watched();
        // A later leader may replace entries that are not committed.
        let committed = metrics.local_committed.map_or(0, |id| id.index);
        let members = metrics.replication.iter().flatten();
        members.filter_map(|(id, matched)| Some((*id, matched.as_ref()?.index.min(committed)))).collect()
    }

    /// Returns the progress of every member, this one included; `None` on a node that does not lead.
    pub fn progress(&self) -> Option<BTreeMap<u64, MemberProgress>> {
        let metrics = self.inner().raft.metrics();
        let metrics = metrics.borrow_watched();
        let responses = metrics.heartbeat.as_ref();
        let others = metrics.replication.as_ref()?.iter().map(|(id, matched)| {
            let last_response = responses.and_then(|responses| responses.get(id).copied().flatten());
            let progress = MemberProgress {
                log_end: matched.as_ref().map(|matched| matched.index + 1),
                silent_for: last_response.map(|at| at.elapsed()),
            };
            (*id, progress)
        });
        let own = MemberProgress {
            log_end: Some(metrics.last_log_index.map_or(0, |last| last + 1)),
            silent_for: Some(Duration::ZERO),
        };
        Some(others.chain([(metrics.id, own)]).collect())
    }
}
