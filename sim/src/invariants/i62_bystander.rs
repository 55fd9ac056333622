//! I62: a client with a light load (a *bystander*) on healthy nodes is served within a bound, whatever other clients
//! do. Source: hazard 79 in hazards.md.
//!
//! Not a [`super::Invariant`]: only a condition knows which clients are bystanders. Their writes, reads and commits are
//! measured as for [I55](super::i55_latency). The first write of a new producer is not in the history, and has only the
//! bound for every operation.

use super::i55_latency::{self, Bounds};
use super::{Check, named};
use crate::history::{Event, Session};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

named!("I62-bystander");

/// Checks the operations of a history that ends with `during_us`, and the longest first write of a new producer.
/// `report` gets the figures.
///
/// # Errors
/// Names the first client and operation that exceed a bound.
pub fn check(
    history: &[Event],
    client_of: &dyn Fn(Session) -> Option<Arc<str>>,
    during_us: Range<u64>,
    first_write: Duration,
    bounds: Bounds,
    report: &dyn Fn(&str),
) -> Check {
    let figures = format!("the first write of a new producer took up to {first_write:?}");
    report(&figures);
    if let Err(violation) = i55_latency::check(history, client_of, during_us, bounds, report) {
        return violated(violation.what);
    }
    if first_write > bounds.longest {
        return violated(format!("{figures}; the bound is {:?}", bounds.longest));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testkit::assert_violation;

    #[test]
    fn a_new_producer_may_wait_as_long_as_any_operation_and_no_longer() {
        let bounds = Bounds { usual: Duration::from_millis(100), longest: Duration::from_secs(2) };
        let judge = |seconds| check(&[], &|_| None, 0..1, Duration::from_secs(seconds), bounds, &|_| {});
        judge(2).unwrap();
        assert_violation(judge(3), "took up to 3s");
    }
}
