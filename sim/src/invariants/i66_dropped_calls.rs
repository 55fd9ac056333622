//! I66: a dropped future or handle has the effect that the SDK's reference states. Source: hazard 80 in hazards.md.
//!
//! * A cancelled `send` writes nothing, and a record whose handle was dropped is written.
//! * A transaction whose commit is cancelled counts wholly or not at all. One that is dropped does not count.
//! * A cancelled call for a job counts no delivery, and a cancelled `accept` finishes its job.
//!
//! Exception that correct clusters need: after the first fault, any job may be delivered again.

use super::i65_independent_callers::Health;
use super::{Check, named};
use crate::history::Attempt;
use std::collections::BTreeSet;

named!("I66-dropped-calls");

/// How many of some records a reader of committed records must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expected {
    All,
    None,
    AllOrNone,
}

/// A conclusion that a program may draw about some of its records.
#[derive(Clone, Debug)]
pub struct Expectation {
    pub attempts: Vec<Attempt>,
    pub expected: Expected,
    pub reason: &'static str,
}

impl Expectation {
    /// Compares it with the committed records of the final logs.
    pub fn check(&self, stored: &BTreeSet<Attempt>) -> Check {
        let Expectation { attempts, expected, reason } = self;
        let found: Vec<_> = attempts.iter().filter(|attempt| stored.contains(attempt)).collect();
        let has_all = found.len() == attempts.len();
        let holds = match expected {
            Expected::All => has_all,
            Expected::None => found.is_empty(),
            Expected::AllOrNone => has_all || found.is_empty(),
        };
        if holds {
            Ok(())
        } else {
            violated(format!("of {attempts:?} the logs have {found:?}, although {reason}"))
        }
    }
}

/// Checks a delivery to workers that have accepted all jobs before `newest`, and have not received that one.
pub fn job(health: Health, attempt: Attempt, deliveries: u32, newest: Attempt) -> Check {
    if health != Health::Faultless {
        return Ok(());
    }
    if attempt != newest {
        return violated(format!("job {attempt:?} was accepted, and is delivered again without a fault"));
    }
    if deliveries != 1 {
        return violated(format!("job {attempt:?} reaches its first worker with {deliveries} deliveries"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testkit::assert_violation;

    #[test]
    fn each_expectation_allows_only_its_numbers_of_records() {
        let allowed = |expected| {
            let expectation = Expectation { attempts: vec![Attempt(0), Attempt(1)], expected, reason: "" };
            [0, 1, 2].map(|count| expectation.check(&(0..count).map(Attempt).collect()).is_ok())
        };
        assert_eq!(allowed(Expected::All), [false, false, true]);
        assert_eq!(allowed(Expected::None), [true, false, false]);
        assert_eq!(allowed(Expected::AllOrNone), [true, false, true]);
    }

    #[test]
    fn without_faults_a_job_is_delivered_once() {
        job(Health::Faultless, Attempt(2), 1, Attempt(2)).unwrap();
        assert_violation(job(Health::Faultless, Attempt(1), 2, Attempt(2)), "delivered again");
        assert_violation(job(Health::Faultless, Attempt(2), 2, Attempt(2)), "with 2 deliveries");
        job(Health::Healed, Attempt(1), 2, Attempt(2)).unwrap();
    }
}
