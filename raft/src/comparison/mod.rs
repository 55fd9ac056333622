//! Keeps a node that has lost durable writes, or may have, from electing a leader that lacks committed entries.
//!
//! Raft assumes that disks forget nothing. So a member asks the voters for their log ends before it votes:
//!
//! ```text
//!   state                     follows a leader   votes and campaigns                 until
//!   restarted                 yes                for the most complete log, once a   it has that log, or 5 s have
//!                                                leader or all voters have reported  passed
//!   lost, former end unknown  no                 no                                  `rule` finds a sufficient end
//!   lost, former end exact    yes                for a log that reaches that end     its own log reaches it
//! ```
//! A node leaves the second state with a vote in the highest reported term. That replaces the votes which it has
//! forgotten: it neither votes twice in a term nor helps a leader that was replaced.
//!
//! `rule` decides, `task` asks and acts, and `merge` joins the readable entries of several damaged logs. Source:
//! Alagappan et al., "Protocol-Aware Recovery for Consensus-Based Storage", FAST 2018.
//!
//! A voter that forgets an entry could form a majority with a lagging voter, which erases the entry on the third. One
//! that forgets its vote could confirm a leader that was replaced. Some losses leave no trace, so every restarted
//! member asks. A clean stop is no exception, because a copy of a stopped node looks clean. A node that does not know
//! its former end asks so many voters that every majority has one of them.
//!
//! The leader accepts that a follower's log has become shorter (`allow_log_reversion`). The node registers only after
//! the repair, and touches no partition before it has applied its registration. So old metadata never removes a
//! partition.

mod merge;
mod rule;
mod task;

pub use task::run;

use crate::handle::{Inner, RaftHandle};
use crate::log::Fragments;
use crate::loss::{FormerEnd, FormerLogCertainty, Loss};
use crate::types::LogId;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use rule::LogReport;
use std::collections::BTreeSet;
use tokio::sync::Notify;
use tokio::time::Instant;

/// The reason why a node that has lost metadata does not have it back yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum LossStatus {
    /// It asks the others, or copies from the leader.
    #[default]
    InProgress,
    /// It needs a response from some of these voters.
    WaitsFor(BTreeSet<u64>),
    /// All voters that it knows have responded, and none has all entries that may be committed.
    NoCopy,
}

/// This node's restrictions in elections.
pub struct Comparison {
    state: Mutex<State>,
    /// Wakes the task.
    changed: Notify,
}

#[derive(Default)]
struct State {
    /// [`RaftHandle::hold_elections`].
    is_held: bool,
    restart: Option<RestartComparison>,
    loss: Option<Loss>,
    status: LossStatus,
    /// Entries that another node has sent, for the task.
    offer: Option<Fragments>,
}

/// The comparison after a start without signs of a loss.
#[derive(Default)]
struct RestartComparison {
    /// End of the wait for the voters, and then of that for the most complete one.
    deadline: Option<Instant>,
    is_compared: bool,
    /// The last entry of the most complete log. It is required until the deadline.
    longest: Option<LogId>,
    /// The last entry that a voter knew to be committed. It is required without a deadline.
    committed: Option<LogId>,
}

impl State {
    fn may_elect(&self, last: Option<LogId>) -> bool {
        let restart_allows = |restart: &RestartComparison| {
            restart.is_compared && last >= restart.longest.max(restart.committed)
        };
        self.loss_allows(last) && self.restart.as_ref().is_none_or(restart_allows)
    }

    fn loss_allows(&self, last: Option<LogId>) -> bool {
        self.loss
            .as_ref()
            .is_none_or(|loss| loss.end.certainty == FormerLogCertainty::Exact && last >= loss.end.last)
    }
}

impl Comparison {
    pub fn new(is_held: bool, is_restart: bool, loss: Option<Loss>) -> Self {
        let state =
            State { is_held, restart: is_restart.then(RestartComparison::default), loss, ..State::default() };
        Comparison { state: Mutex::new(state), changed: Notify::new() }
    }

    pub fn has_loss(&self) -> bool {
        self.state.lock().loss.is_some()
    }

    /// Checks whether requests of leaders may be accepted.
    ///
    /// # Errors
    /// The reason for refusing them.
    pub fn check_leader(&self) -> Result<(), String> {
        match self
            .state
            .lock()
            .loss
            .as_ref()
            .is_none_or(|loss| loss.end.certainty == FormerLogCertainty::Exact)
        {
            true => Ok(()),
            false => Err("this node has lost its vote, and asks the other voters for their terms".to_owned()),
        }
    }

    /// Checks whether a candidate whose log ends with `last` may get this node's vote. It may be this node.
    ///
    /// # Errors
    /// The reason for refusing it.
    pub fn check_candidate(&self, last: Option<LogId>) -> Result<(), String> {
        match self.state.lock().may_elect(last) {
            true => Ok(()),
            false => Err("another voter may have a more complete log than the candidate".to_owned()),
        }
    }

    /// Hands the entries of another node's damaged log to the task. They replace an offer that still waits.
    pub fn offer(&self, fragments: Fragments) {
        self.state.lock().offer = Some(fragments);
        self.changed.notify_one();
    }
}

impl RaftHandle {
    /// Keeps this node from starting elections, until called with `false`. It still follows a leader. The comparison of
    /// logs after a start begins with the release.
    pub fn hold_elections(&self, held: bool) {
        self.inner().restrict(|state| state.is_held = held);
        self.inner().comparison.changed.notify_one();
    }

    /// `None` unless this node has lost metadata and does not have it back yet.
    pub fn loss(&self) -> Option<LossStatus> {
        let state = self.inner().comparison.state.lock();
        state.loss.as_ref().map(|_| state.status.clone())
    }

    /// Reports that this node's log once reached `index`, as another node knows. If it is shorter now, the node has lost
    /// entries and votes. Returns whether that is news.
    pub fn note_former_index(&self, index: u64) -> bool {
        let is_news = self.inner().restrict(|state| {
            let explains = |loss: &Loss| {
                loss.end.certainty != FormerLogCertainty::Exact
                    || loss.end.last.is_some_and(|last| last.index >= index)
            };
            if self.last_log_index() >= index || state.loss.as_ref().is_some_and(explains) {
                return false;
            }
            state.loss.get_or_insert_default().end.certainty = FormerLogCertainty::Unknown;
            true
        });
        if is_news {
            self.inner().comparison.changed.notify_one();
        }
        is_news
    }
}

impl Inner {
    /// Changes the restrictions, and lets Raft campaign if none is left.
    fn restrict<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.comparison.state.lock();
        let result = change(&mut state);
        self.raft.runtime_config().elect(!state.is_held && state.restart.is_none() && state.loss.is_none());
        result
    }

    pub fn log_report(&self) -> LogReport {
        let known = self.raft.server_metrics().borrow_watched().membership_config.clone();
        let state = self.comparison.state.lock();
        let last = self.log.last();
        let former = match &state.loss {
            Some(loss) => FormerEnd { last: last.max(loss.end.last), ..loss.end },
            // A joining node knows nothing of the previous owner of its id.
            None if self.join_barrier.check_candidate(self.log.end()).is_err() => FormerEnd::default(),
            None => FormerEnd { last, certainty: FormerLogCertainty::Exact },
        };
        LogReport {
            term: self.log.term(),
            is_leader: self.is_leader(),
            last,
            committed: self.log.committed().min(last),
            former,
            membership: state
                .loss
                .as_ref()
                .map_or_else(|| (*known).clone(), |loss| loss.fragments.membership(&known)),
        }
    }
}
