//! Collects the reports of the [careless programs](crate::workload::applications::careless) for I63 to I66.

use super::i63_open_records::{self, OpenRecords};
use super::i65_independent_callers::Health;
use super::i66_dropped_calls::{Expectation, Expected};
use super::{Check, Invariant, Observation, Violation};
use crate::history::Attempt;
use crate::workload::applications::careless::Program;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The reports of all careless programs of a run. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct CarelessOracle(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    violation: Option<Violation>,
    health: Health,
    open_records: OpenRecords,
    expectations: Vec<Expectation>,
    /// Completed rounds, by the phase in which they began.
    rounds: BTreeMap<(Program, Health), u64>,
}

impl CarelessOracle {
    /// Fails the run after this step if the check has failed.
    pub fn judge(&self, check: Check) {
        if let Err(violation) = check {
            self.0.lock().violation.get_or_insert(violation);
        }
    }

    /// The current phase of the run.
    pub fn health(&self) -> Health {
        self.0.lock().health
    }

    /// Begins the next phase of the run.
    pub fn set_health(&self, health: Health) {
        self.0.lock().health = health;
    }

    /// Notes the end of a round that began in this phase.
    pub fn count_round(&self, program: Program, health: Health) {
        *self.0.lock().rounds.entry((program, health)).or_default() += 1;
    }

    /// The number of rounds that a program has begun and completed in the current phase.
    pub fn rounds(&self, program: Program) -> u64 {
        let state = self.0.lock();
        state.rounds.get(&(program, state.health)).copied().unwrap_or(0)
    }

    /// Gives access to the records that workers hold.
    pub fn open_records<T>(&self, access: impl FnOnce(&mut OpenRecords) -> T) -> T {
        access(&mut self.0.lock().open_records)
    }

    /// Notes what the final logs must have of these records.
    pub fn expect(&self, attempts: &[Attempt], expected: Expected, reason: &'static str) {
        self.0.lock().expectations.push(Expectation { attempts: attempts.to_vec(), expected, reason });
    }

    /// Checks all expectations against the committed records of the final logs.
    pub fn check_logs(&self, stored: &BTreeSet<Attempt>) -> Check {
        self.0.lock().expectations.iter().try_for_each(|expectation| expectation.check(stored))
    }
}

impl Invariant for CarelessOracle {
    fn name(&self) -> &'static str {
        i63_open_records::NAME
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Check {
        let state = self.0.lock();
        if let Some(violation) = &state.violation {
            return Err(violation.clone());
        }
        let newest = seen.nodes.values().max_by_key(|view| view.image.index);
        newest.map_or(Ok(()), |view| state.open_records.check(&view.image.offsets))
    }

    fn finish(&mut self, seen: &Observation<'_>) -> Check {
        self.observe(seen)
    }
}
