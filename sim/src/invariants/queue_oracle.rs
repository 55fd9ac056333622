//! The oracle of a run with a work queue: it keeps the [`QueueLedger`], and applies I43 to I48.

use super::i28_backup::Log;
use super::i48_timely_jobs::Clocks;
use super::queue_ledger::{DeliveryState, QueueLedger};
use super::{
    Check, Invariant, Observation, i43_accepted_jobs, i44_one_lock, i45_no_lost_job, i46_deliveries,
    i47_key_order, i48_timely_jobs,
};
use crate::clock::WallClock;
use crate::history::queues::{GroupSettings, QueueStep};
use crate::history::{Attempt, Event, EventKind, Tp};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

/// Clones share their state.
#[derive(Clone, Debug)]
pub struct QueueOracle {
    ledger: Rc<RefCell<QueueLedger>>,
    clocks: Rc<RefCell<Clocks>>,
}

impl QueueOracle {
    /// The groups work on one topic. `clocks` are those of all nodes.
    pub fn new(groups: Vec<GroupSettings>, clocks: Vec<WallClock>) -> QueueOracle {
        QueueOracle {
            ledger: Rc::new(QueueLedger::new(groups).into()),
            clocks: Rc::new(Clocks::new(clocks).into()),
        }
    }

    /// Forgets everything but the clocks, and then notes these steps with their times.
    pub(super) fn begin_again(&self, steps: &[(QueueStep, u64)]) {
        let ledger = &mut *self.ledger.borrow_mut();
        *ledger = QueueLedger::new(ledger.groups.clone());
        steps.iter().for_each(|(step, at_us)| ledger.step(step, *at_us));
    }

    /// Checks that a delivery has not come before the time of its job.
    pub(super) fn check_due(&self, one: &DeliveryState) -> Check {
        i48_timely_jobs::check_due(one, &self.clocks.borrow())
    }

    /// Whether every group has got this job.
    pub fn is_delivered(&self, job: Attempt) -> bool {
        let ledger = self.ledger.borrow();
        ledger.groups.iter().all(|group| ledger.of_job(group.name, job).next().is_some())
    }

    /// Notes that the clocks of all nodes and of the producer were set forward, beyond the times of all earlier jobs.
    pub fn all_clocks_jumped(&self, now_us: u64, by_ms: i64) {
        self.clocks.borrow_mut().all_jumped(now_us, by_ms);
    }

    /// The largest error that the clock of a node has had.
    pub fn clock_error(&self) -> Duration {
        Duration::from_millis(self.clocks.borrow().error_ms)
    }

    /// Checks the committed records of all logs, once the groups have finished them.
    pub fn check_logs(&self, logs: &BTreeMap<Tp, Log>) -> Check {
        i45_no_lost_job::check(&self.ledger.borrow(), logs)
    }
}

impl Invariant for QueueOracle {
    fn name(&self) -> &'static str {
        "queues"
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Check {
        self.clocks.borrow_mut().read(seen.now_us);
        let ledger = &mut *self.ledger.borrow_mut();
        if ledger.observe(seen) { i48_timely_jobs::check_lists(&ledger.newest) } else { Ok(()) }
    }

    fn event(&mut self, event: &Event) -> Check {
        let EventKind::Queue { step, .. } = &event.kind else { return Ok(()) };
        self.ledger.borrow_mut().step(step, event.at_us);
        let ledger = &*self.ledger.borrow();
        let (QueueStep::Received { call, .. } | QueueStep::Acknowledged { call, .. }) = step else {
            return Ok(());
        };
        let Some(one) = ledger.deliveries.get(call) else { return i46_deliveries::phantom(step) };
        i43_accepted_jobs::check(ledger, one)?;
        i44_one_lock::check(ledger, one)?;
        if matches!(step, QueueStep::Received { .. }) {
            i46_deliveries::check(ledger, one)?;
            i47_key_order::check(ledger, one)?;
            i48_timely_jobs::check_locks(ledger, one)?;
        }
        i48_timely_jobs::check_times(ledger, one, &self.clocks.borrow())
    }
}

#[cfg(test)]
mod tests {
    use super::super::link_ledger::made::log;
    use super::super::testkit::{READER, TestBench, assert_violation, tp};
    use super::*;
    use crate::history::Outcome;
    use crate::history::queues::{Decision, Delivery, Job, Protocol};
    use crate::observe::ProgressView;

    const GROUP: GroupSettings = GroupSettings {
        name: "senders",
        lock_ms: 1_000,
        locks_max: 2,
        delivery_limit: 2,
        backoff_ms: 0,
        is_ordered: true,
        read_committed: true,
        has_letters: false,
    };
    /// Offsets below, among and above those that [`elect`] makes doubtful, and whether they are excused.
    const OFFSETS: [(i64, bool); 3] = [(0, false), (4, true), (7, false)];

    fn bench() -> (TestBench, QueueOracle) {
        let oracle = QueueOracle::new(vec![GROUP], Vec::new());
        let mut bench = TestBench::new(|_| Box::new(oracle.clone()));
        bench.image.queues.insert((GROUP.name.into(), tp()), ProgressView::default());
        (bench, oracle)
    }

    /// Lets an unclean election keep three of five records. The last of the three was delivered, so all are stable.
    fn elect(bench: &mut TestBench) {
        bench.commit_to(3);
        send(bench, job(2));
        deliver(bench, 2).unwrap();
        bench.elect_uncleanly(3, 5);
    }

    fn job(offset: i64) -> Job {
        Job { attempt: Attempt(offset as u64), tp: tp(), key: None, deliver_at_ms: None, transaction: None }
    }

    fn take(bench: &mut TestBench, step: QueueStep) -> Check {
        bench.record(EventKind::Queue { session: READER, step })
    }

    fn send(bench: &mut TestBench, job: Job) {
        take(bench, QueueStep::Send(job)).unwrap();
    }

    /// Delivers a job after all locks have ended. The time is the number of the call.
    fn deliver(bench: &mut TestBench, offset: i64) -> Check {
        bench.now_us += 2_000_000;
        let call = bench.now_us;
        let attempt = Some(job(offset).attempt);
        let delivery = Delivery { tp: tp(), offset, attempt, count: 1, leader_epoch: Some(2) };
        let protocol = Protocol::Http;
        take(bench, QueueStep::Received { call, group: GROUP.name, protocol, asked_us: call, delivery })
    }

    #[track_caller]
    fn assert_excused_only_where_doubtful(says: &str, history: fn(&mut TestBench, i64) -> Check) {
        for (offset, is_excused) in OFFSETS {
            let (mut bench, _) = bench();
            elect(&mut bench);
            let check = history(&mut bench, offset);
            if is_excused {
                check.unwrap();
            } else {
                assert_violation(check, says);
            }
        }
    }

    #[test]
    fn only_the_accept_of_a_doubtful_job_may_be_forgotten() {
        assert_excused_only_where_doubtful("was answered", |bench, offset| {
            send(bench, job(offset));
            deliver(bench, offset)?;
            let call = bench.now_us;
            let decision = Decision::Accept;
            take(bench, QueueStep::Acknowledge { call, decision })?;
            take(bench, QueueStep::Acknowledged { call, decision, outcome: Outcome::Acknowledged(()) })
        });
    }

    #[test]
    fn only_a_doubtful_job_may_exceed_the_delivery_limit() {
        assert_excused_only_where_doubtful("was delivered 3 times", |bench, offset| {
            send(bench, job(offset));
            (0..3).try_for_each(|_| deliver(bench, offset))
        });
    }

    #[test]
    fn only_an_undecided_job_may_be_delivered_without_a_commit() {
        assert_excused_only_where_doubtful("has not asked for a commit", |bench, offset| {
            send(bench, Job { transaction: Some(1), ..job(offset) });
            deliver(bench, offset)
        });
    }

    #[test]
    fn only_a_doubtful_job_may_be_overtaken_by_one_of_its_key() {
        assert_excused_only_where_doubtful("has its key", |bench, offset| {
            send(bench, Job { key: Some(7), ..job(offset) });
            take(bench, QueueStep::Written { attempt: job(offset).attempt, offset })?;
            send(bench, Job { key: Some(7), ..job(9) });
            deliver(bench, 9)
        });
    }

    #[test]
    fn only_a_doubtful_job_may_be_skipped() {
        for (offset, is_excused) in OFFSETS {
            for transaction in [None, Some(1)] {
                let (mut bench, oracle) = bench();
                send(&mut bench, Job { transaction, ..job(offset) });
                elect(&mut bench);
                let logs = BTreeMap::from([(tp(), log(0..9, &[(offset, offset as u64)]))]);
                assert_eq!(oracle.check_logs(&logs).is_ok(), is_excused);
            }
        }
    }
}
