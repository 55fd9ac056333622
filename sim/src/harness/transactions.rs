//! The part of a run that concerns transactions: their clients are served again (I19), nothing hangs (I34), and all
//! committed records are read back.

use super::Harness;
use crate::history::transactions::TransactionStep;
use crate::history::{EventKind, Outcome, Tp};
use crate::invariants::Violation;
use crate::invariants::i34_nothing_hangs::{self, GRACE};
use crate::workload::{Signal, transactions};
use crate::world::Failure;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Interval between checks that read whole logs.
const CHECK_EVERY: Duration = Duration::from_millis(250);
const READING_BACK: Duration = Duration::from_secs(60);

/// The progress of transactional clients, by host name.
#[derive(Debug, Default)]
pub(super) struct TransactionProgress {
    /// Producers without a commit, and readers without a record, since the cluster converged.
    unserved: BTreeSet<Arc<str>>,
    positions: BTreeMap<(Arc<str>, Tp), i64>,
}

impl TransactionProgress {
    pub(super) fn follow(&mut self, client: &Arc<str>, kind: &EventKind) {
        match kind {
            EventKind::Transactional {
                step: TransactionStep::Ended { commit: true, outcome, .. }, ..
            } if *outcome == Outcome::Acknowledged(()) => {
                self.unserved.remove(client);
            }
            EventKind::Transactional { step: TransactionStep::Read { tp, range, records }, .. } => {
                self.positions.insert((client.clone(), tp.clone()), range.end);
                if !records.is_empty() && client.contains(transactions::READER) {
                    self.unserved.remove(client);
                }
            }
            EventKind::Position { tp, offset, .. } => {
                self.positions.insert((client.clone(), tp.clone()), *offset);
            }
            _ => {}
        }
    }

    /// Expects all transactional clients among these to be served from now on.
    pub(super) fn expect(&mut self, clients: Vec<Arc<str>>) {
        self.unserved = clients.into_iter().filter(|name| name.starts_with(transactions::NAME)).collect();
    }

    /// # Errors
    /// Names a client that has not been served.
    pub(super) fn served(&self) -> Result<(), String> {
        self.unserved.first().map_or(Ok(()), |client| Err(format!("{client} has made no progress")))
    }
}

impl Harness<'_> {
    /// Waits until all transactions have ended, and new readers of committed records have reached the end of each log.
    /// The producers must have stopped.
    pub fn finish_transactions(&mut self) -> Result<(), Failure> {
        let Some(plan) = self.plan.transactions.clone() else { return Ok(()) };
        let partitions = transactions::partitions();
        self.until_nothing_hangs(plan.timeout + GRACE, "a transaction did not end", |harness| {
            i34_nothing_hangs::ended(harness.world.views(), &partitions)
        })?;
        let stop = Signal::default();
        let judges = plan.readers("judge", false, &self.world, self.plan.pace, &stop);
        for (name, software) in &judges {
            self.world.add_client(name, software.clone());
        }
        self.until_nothing_hangs(READING_BACK, "committed records could not be read back", |harness| {
            for ((name, _), tp) in
                judges.iter().flat_map(|judge| partitions.iter().map(move |tp| (judge, tp)))
            {
                let end = harness
                    .leader_of(tp)
                    .and_then(|leader| harness.replica(leader, tp))
                    .map(|log| log.log_end);
                let position = harness.transactions.positions.get(&(name.as_str().into(), tp.clone()));
                if end.is_none() || position.copied() < end {
                    return Err(format!("{name} is at {position:?} of {tp}, which ends at {end:?}"));
                }
            }
            Ok(())
        })?;
        stop.set();
        Ok(())
    }

    /// Like [`Harness::until`], with a check that is expensive and whose failure violates I34.
    fn until_nothing_hangs(
        &mut self,
        at_most: Duration,
        what: &str,
        done: impl Fn(&Self) -> Result<(), String>,
    ) -> Result<(), Failure> {
        let until_us = self.world.now_us() + at_most.as_micros() as u64;
        while let Err(missing) = done(self) {
            if self.world.now_us() >= until_us {
                self.describe();
                let what = format!("{what} within {} s: {missing}", at_most.as_secs());
                return Err(Failure::Liveness(Violation { invariant: i34_nothing_hangs::NAME, what }));
            }
            self.run_for(CHECK_EVERY)?;
        }
        Ok(())
    }
}
