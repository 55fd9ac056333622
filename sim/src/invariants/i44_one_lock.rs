//! I44: within a leader epoch, a record has at most one live lock; with ordering, so has a key. Source:
//! hazard 61 in hazards.md, KIP-932.
//!
//! Two locks conflict if neither can have ended before the other began. A lock by receipt lasts for its time
//! from the request or renewal on, or until its worker sends a decision. That of a Kafka member has lasted
//! until an acknowledgement that succeeds.

use super::queue_ledger::{DeliveryState, QueueLedger};
use super::{Check, named};

named!("I44-one-lock");

pub fn check(ledger: &QueueLedger, one: &DeliveryState) -> Check {
    let Some(lock) = one.locks_us.last() else { return Ok(()) };
    let key = one.job.key.filter(|_| one.group.is_ordered);
    let mut rivals = ledger.beside(one).filter(|other| {
        other.delivery.offset == one.delivery.offset || key.is_some() && other.job.key == key
    });
    match rivals.find(|other| other.locks_us.iter().any(|it| it.start < lock.end && lock.start < it.end)) {
        Some(other) => violated(format!("{one} was locked at the same time as {other}")),
        None => Ok(()),
    }
}
