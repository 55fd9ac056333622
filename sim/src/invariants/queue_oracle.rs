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
