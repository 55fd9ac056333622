//! The copy of one partition during one local leadership.
//!
//! Several tasks work on it. Each takes a [`Step`], and its results count only while the attempt of that step lasts.
//! Lock order: the copy, then the partition or the tracker.

use crate::link::Links;
use crate::link::remote::RemoteError;
use crate::partition::Partition;
use kafka_protocol::error::ResponseError;
use parking_lot::Mutex;
use std::sync::Arc;
use strandline_core::link::pull::{Attempt, Pull, PullAction, PullFailure};
use strandline_metadata::links::LinkedTopic;
use strandline_record::{LeaderEpoch, Offset};
use uuid::Uuid;

/// The leader of a remote partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Source {
    pub broker: i32,
    pub leader_epoch: Option<i32>,
    pub topic_id: Option<Uuid>,
}

pub struct PartitionCopy {
    pub links: Arc<Links>,
    pub partition: Arc<Partition>,
    pub epoch: LeaderEpoch,
    pub linked: Arc<LinkedTopic>,
    state: Mutex<State>,
}

#[derive(Default)]
pub struct State {
    pub pull: Pull,
    source: Option<Source>,
    has_ended: bool,
    /// The high watermark at which the age of the newest record was last read.
    pub dated_at: Option<Offset>,
    /// Stands in for [`Pull::complete_at_ms`] until that is known.
    pub dated_ms: Option<i64>,
    /// The last time at which the copy had no record to keep.
    pub empty_at_ms: Option<u64>,
    /// First offset and description of the open remote transaction that holds the copy up.
    pub blocker: Option<(Offset, String)>,
}

/// The work that a copy wanted at one moment.
pub struct Step {
    pub copy: Arc<PartitionCopy>,
    pub source: Source,
    pub action: PullAction,
    attempt: Attempt,
}

impl PartitionCopy {
    pub fn new(
        links: Arc<Links>,
        partition: Arc<Partition>,
        epoch: LeaderEpoch,
        linked: Arc<LinkedTopic>,
    ) -> Self {
        let dated_ms = links.tracker.progress(partition.tp(), epoch, linked.state).complete_at_ms;
        let state = Mutex::new(State { dated_ms, ..State::default() });
        PartitionCopy { links, partition, epoch, linked, state }
    }

    /// The name of the topic and the number of the partition, which are the same on both sides.
    pub fn key(&self) -> (Arc<str>, i32) {
        (self.partition.topic().clone(), self.partition.tp().partition.get())
    }

    /// Whether the copy may go on in this epoch with these settings.
    pub fn serves(&self, epoch: LeaderEpoch, linked: &LinkedTopic) -> bool {
        let own = &*self.linked;
        self.epoch == epoch
            && (own.remote_id, own.since_ms, &own.skipped)
                == (linked.remote_id, linked.since_ms, &linked.skipped)
            && !self.state.lock().has_ended
    }

    /// Runs `read` or a change that does not depend on the attempt.
    pub fn inspect<T>(&self, read: impl FnOnce(&mut State) -> T) -> T {
        read(&mut self.state.lock())
    }

    pub fn source(&self) -> Option<Source> {
        self.state.lock().source
    }

    /// Takes the remote leader, or the reason why none is known. Returns whether the copy has another source now.
    pub fn locate(&self, found: Result<Source, PullFailure>) -> bool {
        let mut state = self.state.lock();
        let before = state.source;
        let is_in_contact = state.pull.is_in_contact();
        let epoch = before.and_then(|source| source.leader_epoch);
        match found {
            _ if state.has_ended => {}
            Ok(source) if Some(source) == before => {}
            // The broker that was asked lags behind. If not, the present leader will refuse a fetch.
            Ok(source) if is_in_contact && source.leader_epoch < epoch => {}
            Err(PullFailure::Waiting(_)) if is_in_contact => {}
            Ok(source) => {
                state.source = Some(source);
                state.pull.restart();
            }
            Err(failure) => {
                state.source = None;
                state.pull.failed(failure, self.links.context.now_ms());
            }
        }
        state.source != before
    }

    /// Returns the next step, unless the remote leader is unknown.
    pub fn step(self: &Arc<Self>, now_ms: u64) -> Option<Step> {
        let state = self.state.lock();
        let action = state.pull.next_action(now_ms);
        let attempt = state.pull.attempt();
        Some(Step { copy: self.clone(), source: state.source?, action, attempt })
    }

    /// Takes in the high watermark, follows the log start, and reports to the tracker. `rest` is the reason why the
    /// whole link waits. Returns `false` if the leadership has ended.
    pub fn tick(&self, rest: Option<&str>) -> bool {
        let mut state = self.state.lock();
        let ends = self.partition.copy_ends().ok().filter(|ends| ends.leader_epoch == self.epoch);
        let Some(ends) = ends.filter(|_| !state.has_ended) else {
            drop(state);
            self.end();
            return false;
        };
        let start = state.pull.observed(ends.high_watermark, ends.log_end);
        if let Some(start) = start.filter(|start| *start > ends.log_start)
            && let Err(error) = self.partition.follow_log_start(self.epoch, start)
        {
            tracing::debug!(partition = %self.partition.tp(), %error, "cannot follow the log start of the other cluster");
        }
        let uploads = "the uploads to the bucket here are behind";
        self.report(&state, rest.or(self.partition.uploads_are_behind().then_some(uploads)));
        true
    }

    /// Ends the copy for good.
    pub fn end(&self) {
        let mut state = self.state.lock();
        if !std::mem::replace(&mut state.has_ended, true) {
            state.source = None;
            state.pull.restart();
            self.report(&state, None);
        }
    }

    fn report(&self, state: &State, rest: Option<&str>) {
        let pull = &state.pull;
        let blocked_at = pull.blocked().map(|(offset, _)| offset);
        let blocker = state.blocker.as_ref().filter(|(offset, _)| Some(*offset) == blocked_at);
        let followers = "the replicas here have not acknowledged the copied records yet";
        let waiting = rest
            .or(pull.waiting())
            .or(blocker.map(|(_, text)| text.as_str()))
            .or(pull.awaits_acknowledgements().then_some(followers));
        let complete_at_ms = pull.complete_at_ms().map(|at_ms| at_ms as i64).or(state.dated_ms);
        let tp = self.partition.tp();
        let is_running = !state.has_ended;
        self.links.tracker.update(tp, self.epoch, self.linked.state, |progress| {
            let stopped = pull.stopped().filter(|_| is_running);
            if let Some(reason) = stopped.filter(|_| progress.stopped.is_none()) {
                tracing::warn!(topic = %self.partition.topic(), partition = tp.partition.get(), "copying has stopped: {reason}");
            }
            progress.joined = pull.is_joined();
            progress.remote_end = pull.remote_end().or(progress.remote_end);
            progress.complete_at_ms = complete_at_ms;
            progress.stopped = stopped.map(str::to_owned);
            progress.waiting = waiting.filter(|_| is_running).map(str::to_owned);
        });
    }
}

impl Step {
    /// Reports to the core. Does nothing and returns `None` if the step's attempt has ended.
    pub fn report<T>(&self, event: impl FnOnce(&mut Pull) -> T) -> Option<T> {
        let pull = &mut self.copy.state.lock().pull;
        (pull.attempt() == self.attempt).then(|| event(pull))
    }

    /// Ends the step's attempt.
    pub fn fail(&self, failure: PullFailure) {
        self.report(|pull| pull.failed(failure, self.copy.links.context.now_ms()));
    }

    /// Ends the step's attempt because of an error that should pass.
    pub fn wait(&self, reason: impl ToString) {
        self.fail(PullFailure::Waiting(reason.to_string()));
    }
}

/// Says whether an error of the other cluster needs an operator.
pub fn failure_of(error: &RemoteError) -> PullFailure {
    match error {
        _ if error.is_denied() => PullFailure::Stopped(format!(
            "{error}; give the link's user Read and Describe on the topic there"
        )),
        RemoteError::Code(ResponseError::CorruptMessage) => PullFailure::Stopped(format!(
            "{error}; its leader cannot read the log, so move the leadership there to another replica"
        )),
        _ if error.is_transient() => PullFailure::Waiting(error.to_string()),
        _ => PullFailure::Stopped(error.to_string()),
    }
}
