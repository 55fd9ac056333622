//! The oracle of a work queue whose workers move between two linked clusters.
//!
//! A *shift* is the time from the start of the workers in one cluster until their end. I43 to I48 check each shift that
//! begins in the open cluster. In a copy, the link may replace the progress at any time, and jobs then run again.
//!
//! Across all shifts, no job is lost (I45), made up or aborted (I46), or early (I48). A job that was accepted in a
//! mirror's primary does not run again after a switch (I43).

use super::i28_backup::Log;
use super::link_ledger::Side;
use super::queue_ledger::QueueLedger;
use super::queue_oracle::QueueOracle;
use super::{Check, Invariant, Observation, i43_accepted_jobs, i45_no_lost_job, i46_deliveries};
use crate::clock::WallClock;
use crate::history::queues::{GroupSettings, QueueStep};
use crate::history::{Event, EventKind, Tp};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

/// Clones share their state.
#[derive(Clone, Debug)]
pub(crate) struct LinkedQueueOracle(Rc<RefCell<State>>);

#[derive(Debug)]
struct State {
    /// The deliveries of all shifts.
    whole: QueueLedger,
    /// The newest Raft index of each cluster that `whole` has seen.
    indexes: [u64; 2],
    /// The steps of the producers, which each shift must know.
    produced: Vec<(QueueStep, u64)>,
    shift: QueueOracle,
    /// The cluster of the present shift, if `shift` judges it.
    judged: Option<Side>,
    /// The time of the earlier shifts whose accepts bind the present one. `None` after a move that repeats jobs.
    binding_us: Option<Range<u64>>,
}

impl LinkedQueueOracle {
    /// `clocks` are those of the nodes of both clusters.
    pub(crate) fn new(groups: Vec<GroupSettings>, clocks: Vec<WallClock>) -> LinkedQueueOracle {
        let whole = QueueLedger::new(groups.clone());
        let shift = QueueOracle::new(groups, clocks);
        let state =
            State { whole, indexes: [0; 2], produced: Vec::new(), shift, judged: None, binding_us: None };
        LinkedQueueOracle(Rc::new(state.into()))
    }

    /// Notes that new workers start: in the `open` cluster, or with `None` in the copy.
    pub(crate) fn begin_shift(&self, open: Option<Side>, now_us: u64) {
        let state = &mut *self.0.borrow_mut();
        state.shift.begin_again(&state.produced);
        let since_us = state.binding_us.as_ref().map_or(now_us, |before| before.start);
        (state.judged, state.binding_us) = (open, open.map(|_| since_us..now_us));
    }

    /// Notes that the next shift may run the jobs of earlier ones again.
    pub(crate) fn allow_repeats(&self) {
        self.0.borrow_mut().binding_us = None;
    }

    /// Notes a promotion, after which the offsets of lost jobs go to others.
    pub(crate) fn allow_loss(&self) {
        self.allow_repeats();
        self.0.borrow_mut().produced.retain(|(step, _)| !matches!(step, QueueStep::Written { .. }));
    }

    /// The largest error that the clock of a node has had.
    pub(crate) fn clock_error(&self) -> Duration {
        self.0.borrow().shift.clock_error()
    }

    /// Checks the logs of the open cluster, once the groups have finished them.
    pub(crate) fn check_logs(&self, logs: &BTreeMap<Tp, Log>) -> Check {
        i45_no_lost_job::check(&self.0.borrow().whole, logs)
    }
}

impl Invariant for LinkedQueueOracle {
    fn name(&self) -> &'static str {
        "linked queues"
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Check {
        let state = &mut *self.0.borrow_mut();
        for (side, index) in Side::BOTH.into_iter().zip(&mut state.indexes) {
            let images = seen.nodes.range(side.nodes()).map(|(_, view)| &view.image);
            if let Some(newest) = images.max_by_key(|image| image.index).filter(|it| it.index > *index) {
                *index = newest.index;
                state.whole.observe_open_records(newest, seen.now_us);
            }
        }
        let nodes = state.judged.map(|side| side.views(seen.nodes)).unwrap_or_default();
        state.shift.observe(&Observation { now_us: seen.now_us, nodes: &nodes })
    }

    fn event(&mut self, event: &Event) -> Check {
        let EventKind::Queue { step, .. } = &event.kind else { return Ok(()) };
        let state = &mut *self.0.borrow_mut();
        state.whole.step(step, event.at_us);
        match step {
            QueueStep::Send(_) | QueueStep::Written { .. } | QueueStep::Commit { .. } => {
                state.produced.push((step.clone(), event.at_us));
            }
            QueueStep::Received { call, .. } => {
                let Some(one) = state.whole.deliveries.get(call) else {
                    return i46_deliveries::phantom(step);
                };
                i46_deliveries::check_alone(&state.whole, one)?;
                state.shift.check_due(one)?;
                if let Some(binding_us) = &state.binding_us {
                    i43_accepted_jobs::check_switch(&state.whole, one, binding_us)?;
                }
            }
            QueueStep::Acknowledge { .. } | QueueStep::Acknowledged { .. } => {}
        }
        if state.judged.is_some() { state.shift.event(event) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::super::link_ledger::made::log;
    use super::super::testkit::{READER, assert_violation, tp};
    use super::*;
    use crate::history::queues::{Decision, Delivery, Job, Protocol};
    use crate::history::{Attempt, Outcome};

    const GROUP: GroupSettings = GroupSettings {
        name: "senders",
        lock_ms: 1_000,
        locks_max: 2,
        delivery_limit: 3,
        backoff_ms: 0,
        is_ordered: false,
        read_committed: true,
        has_letters: false,
    };

    fn step(oracle: &mut LinkedQueueOracle, at_us: u64, step: QueueStep) -> Check {
        oracle.event(&Event { at_us, kind: EventKind::Queue { session: READER, step } })
    }

    fn deliver(oracle: &mut LinkedQueueOracle, at_us: u64) -> Check {
        let delivery =
            Delivery { tp: tp(), offset: 0, attempt: Some(Attempt(1)), count: 1, leader_epoch: Some(0) };
        let call = at_us;
        let group = GROUP.name;
        let protocol = Protocol::SdkReceipts;
        step(oracle, at_us, QueueStep::Received { call, group, protocol, asked_us: at_us, delivery })
    }

    /// Two jobs, of which the old cluster has finished the first.
    fn history() -> LinkedQueueOracle {
        let mut oracle = LinkedQueueOracle::new(vec![GROUP], Vec::new());
        oracle.begin_shift(Some(Side::Old), 0);
        for attempt in [Attempt(1), Attempt(2)] {
            let job = Job { attempt, tp: tp(), key: None, deliver_at_ms: None, transaction: None };
            step(&mut oracle, 1, QueueStep::Send(job)).unwrap();
        }
        deliver(&mut oracle, 2).unwrap();
        let call = 2;
        let decision = Decision::Accept;
        let outcome = Outcome::Acknowledged(());
        step(&mut oracle, 3, QueueStep::Acknowledge { call, decision }).unwrap();
        // The shift is judged too, and this history has no metadata.
        let acknowledged = step(&mut oracle, 4, QueueStep::Acknowledged { call, decision, outcome });
        assert_violation(acknowledged, "but the metadata has None");
        oracle
    }

    #[test]
    fn an_accepted_job_may_come_again_after_a_promotion_but_not_after_a_switch() {
        let mut switched = history();
        let mut promoted = history();
        switched.begin_shift(Some(Side::New), 5);
        assert_violation(deliver(&mut switched, 6), "came again after a switch");
        promoted.allow_loss();
        promoted.begin_shift(Some(Side::New), 5);
        deliver(&mut promoted, 6).unwrap();
    }

    #[test]
    fn each_job_must_be_finished_in_some_shift() {
        let oracle = history();
        oracle.begin_shift(None, 5);
        oracle.check_logs(&[(tp(), log(0..1, &[(0, 1)]))].into()).unwrap();
        let with_both = oracle.check_logs(&[(tp(), log(0..2, &[(0, 1), (1, 2)]))].into());
        assert_violation(with_both, "neither accepted nor dead");
    }
}
