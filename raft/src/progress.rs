//! How far the members have copied the leader's log.

use crate::handle::RaftHandle;
use openraft::Instant;
use openraft::async_runtime::WatchReceiver;
use std::collections::BTreeMap;
use std::time::Duration;

/// Progress of a member, as the leader knows it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemberProgress {
    /// Exclusive end of its log; `None` if it has not answered this leader yet.
    pub log_end: Option<u64>,
    /// Time since its last answer.
    pub silent_for: Option<Duration>,
}

impl RaftHandle {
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
        let answers = metrics.heartbeat.as_ref();
        let others = metrics.replication.as_ref()?.iter().map(|(id, matched)| {
            let last_answer = answers.and_then(|answers| answers.get(id).copied().flatten());
            let progress = MemberProgress {
                log_end: matched.as_ref().map(|matched| matched.index + 1),
                silent_for: last_answer.map(|at| at.elapsed()),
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
