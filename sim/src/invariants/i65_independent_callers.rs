//! I65: a caller that drops its future, or stops polling it, holds up no other caller. Source: hazard 80 in hazards.md.
//!
//! The other caller repeats its call after an error, and must succeed within [`Health::patience`].
//!
//! Exceptions that correct clusters need:
//! * Nothing is required of a client that has lived during faults.
//! * After faults, nodes may still wait on connections that were silenced, so the bound is longer.

use super::{Check, named};
use std::time::Duration;

named!("I65-independent-callers");

/// The phases of a run, in their order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Health {
    /// No fault has happened yet.
    #[default]
    Faultless,
    Faulty,
    /// The faults have ended, and the cluster has recovered.
    Healed,
}

impl Health {
    /// Time for which a caller waits.
    pub fn patience(self) -> Duration {
        match self {
            Health::Faultless | Health::Faulty => Duration::from_secs(5),
            Health::Healed => Duration::from_secs(30),
        }
    }
}

/// Judges a call that has run out of patience beside `neighbour`.
pub fn timed_out(health: Health, call: &str, neighbour: &str) -> Check {
    if health == Health::Faulty {
        return Ok(());
    }
    let patience = health.patience();
    violated(format!("beside {neighbour}, {call} did not succeed within {patience:?} in a healthy cluster"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testkit::assert_violation;

    #[test]
    fn only_faults_excuse_a_call_that_does_not_succeed() {
        timed_out(Health::Faulty, "send", "an idle sink").unwrap();
        assert_violation(timed_out(Health::Faultless, "send", "an idle sink"), "within 5s");
        assert_violation(timed_out(Health::Healed, "send", "an idle sink"), "within 30s");
    }
}
