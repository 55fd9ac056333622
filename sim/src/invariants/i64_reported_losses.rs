//! I64: a program learns of each record that is refused or skipped. Source: hazard 80 in hazards.md; sdk.md.
//!
//! * The handle or the sink of a refused record fails. If the program has dropped it unread, before or after the
//!   refusal, the next `flush_checked` or `close` fails, unless an earlier one has.
//! * A consumer's position passes only offsets that it has handed out, or that `take_lost_progress` names.
//!
//! An error does not list its records, so it counts as the report of all that were sent before it.

use super::{Check, named};
use crate::history::Attempt;
use std::collections::BTreeSet;
use std::ops::Range;

named!("I64-reported-losses");

/// The records of one producer that their topic refuses.
#[derive(Debug, Default)]
pub struct Refusals {
    unreported: BTreeSet<Attempt>,
    /// Those whose handle or sink was dropped unread.
    dropped: BTreeSet<Attempt>,
}

impl Refusals {
    /// Notes that the producer has accepted such a record.
    pub fn send(&mut self, attempt: Attempt) {
        self.unreported.insert(attempt);
    }

    /// Notes that the program has dropped the handle or the sink of these records.
    pub fn drop_unread(&mut self, attempts: &[Attempt]) {
        self.dropped.extend(attempts);
    }

    /// Checks the result that the handle or the sink of these records has returned.
    pub fn read(&mut self, attempts: &[Attempt], succeeded: bool) -> Check {
        if succeeded {
            return violated(format!("the topic refuses {attempts:?}, but their handle or sink returned Ok"));
        }
        self.unreported.retain(|attempt| !attempts.contains(attempt));
        Ok(())
    }

    /// Checks the result of `flush_checked` or `close`.
    pub fn check_all(&mut self, call: &str, succeeded: bool) -> Check {
        if !succeeded {
            self.unreported.clear();
        }
        let hidden: Vec<_> = self.unreported.intersection(&self.dropped).collect();
        if hidden.is_empty() {
            return Ok(());
        }
        violated(format!(
            "the topic refuses {hidden:?}, and their handles or sinks were dropped unread, but {call} returned Ok"
        ))
    }
}

/// Checks the offsets that a consumer's position has `passed` in a log without gaps.
pub fn skipped(passed: Range<i64>, received: &BTreeSet<i64>, reported: &[Range<i64>]) -> Check {
    let position = passed.end;
    let missing = passed.filter(|offset| !received.contains(offset));
    let hidden: Vec<_> =
        missing.filter(|offset| !reported.iter().any(|range| range.contains(offset))).collect();
    if hidden.is_empty() {
        return Ok(());
    }
    violated(format!(
        "a consumer has reached offset {position} without handing out {hidden:?}, and take_lost_progress names \
         {reported:?}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testkit::assert_violation;

    const RECORD: Attempt = Attempt(1);

    fn after_send() -> Refusals {
        let mut refusals = Refusals::default();
        refusals.send(RECORD);
        refusals
    }

    #[test]
    fn a_refusal_is_due_from_the_producer_once_its_handle_is_dropped() {
        let mut refusals = after_send();
        refusals.check_all("flush_checked", true).unwrap();
        refusals.drop_unread(&[RECORD]);
        assert_violation(refusals.check_all("close", true), "close returned Ok");
        refusals.check_all("flush_checked", false).unwrap();
        refusals.check_all("close", true).unwrap();
    }

    #[test]
    fn the_handle_of_a_refused_record_fails() {
        assert_violation(after_send().read(&[RECORD], true), "returned Ok");
        after_send().read(&[RECORD], false).unwrap();
    }

    #[test]
    fn each_passed_offset_is_handed_out_or_reported() {
        let received = BTreeSet::from([0, 3]);
        skipped(0..6, &received, &[1..3, 4..6]).unwrap();
        assert_violation(skipped(0..6, &received, &[1..3, 4..5]), "without handing out [5]");
    }
}
