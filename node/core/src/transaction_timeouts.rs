//! Time-outs of open transactions.
//!
//! Every node measures with its monotonic clock for how long it has seen each open transaction, so a new coordinator
//! does not begin to count again. A node sees a transaction only after it began, so none is aborted early.
//!
//! The ages of old transactions are also stored in the metadata, and a node that restarts counts on from there.
//!
//! Raft's leader stores the ages every 2 to 10 s, from metadata version 8 on. A stored start would need a wall clock,
//! or an agreed clock that advances all the time.
//!
//! The coordinator proposes the abort within 0.5 s after the timeout. The other nodes do so later.

use std::collections::BTreeMap;
use strandline_metadata::Command;
use strandline_metadata::transactions::{EndReason, Transactions};
use strandline_record::{ProducerId, TransactionNumber};

/// Time after which an abort without effect is proposed again.
pub const ABORT_AGAIN_MS: u64 = 5_000;
/// Time that other nodes leave to the coordinator. After a restart it may know a lower age than they do.
const COORDINATOR_FIRST_MS: u64 = 5_000;
/// Most aborts of one check. The next check proposes the others.
const MAX_ABORTS: usize = 512;
/// Times that an age is stored within the time-out, and the bounds of the interval. A restart loses about one interval.
const AGE_STEPS: u64 = 32;
const AGE_STEP_MIN_MS: u64 = 2_000;
const AGE_STEP_MAX_MS: u64 = 10_000;
/// Most ages of one check.
const MAX_AGES: usize = 10_000;

/// The open transactions that this node has seen, by producer id and number.
#[derive(Debug, Default)]
pub struct Timeouts(BTreeMap<(ProducerId, u32), TransactionTimer>);

#[derive(Clone, Copy, Debug)]
struct TransactionTimer {
    /// Its age at the last check, and the time of that check.
    age_ms: u64,
    checked_ms: u64,
    next_abort_ms: u64,
}

/// The result of a check.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct TimeoutCheck {
    /// Commands to propose. Their responses are not needed: the image shows the effect.
    pub aborts: Vec<Command>,
    /// Ages that are well above the stored ones, for [`Command::AgeTransactions`].
    pub ages: Vec<(ProducerId, TransactionNumber, u64)>,
    /// Age of the oldest open transaction.
    pub oldest_ms: u64,
    /// Longest time for which an open transaction has been past its time-out.
    pub overdue_ms: u64,
}

impl Timeouts {
    /// Looks at all open transactions. `coordinates` tells whether this node coordinates a transactional id.
    pub fn check(
        &mut self,
        agreed: &Transactions,
        coordinates: impl Fn(&str) -> bool,
        now_ms: u64,
    ) -> TimeoutCheck {
        let before = std::mem::take(&mut self.0);
        let mut check = TimeoutCheck::default();
        for (id, holder, open) in agreed.open() {
            let producer = holder.identity.id;
            let number = open.number;
            let known = before.get(&(producer, number.0)).copied();
            let mut watched =
                known.unwrap_or(TransactionTimer { age_ms: 0, checked_ms: now_ms, next_abort_ms: now_ms });
            let stored_ms = holder.extras.age_ms;
            let age_ms =
                watched.age_ms.saturating_add(now_ms.saturating_sub(watched.checked_ms)).max(stored_ms);
            (watched.age_ms, watched.checked_ms) = (age_ms, now_ms);
            let step_ms = (u64::from(holder.timeout_ms) / AGE_STEPS).clamp(AGE_STEP_MIN_MS, AGE_STEP_MAX_MS);
            if age_ms - stored_ms >= step_ms && check.ages.len() < MAX_AGES {
                check.ages.push((producer, number, age_ms));
            }
            check.oldest_ms = check.oldest_ms.max(age_ms);
            if let Some(overdue_ms) = age_ms.checked_sub(u64::from(holder.timeout_ms)) {
                check.overdue_ms = check.overdue_ms.max(overdue_ms);
                let is_due = now_ms >= watched.next_abort_ms && check.aborts.len() < MAX_ABORTS;
                if is_due && (overdue_ms >= COORDINATOR_FIRST_MS || coordinates(id)) {
                    watched.next_abort_ms = now_ms + ABORT_AGAIN_MS;
                    let id = id.clone();
                    let reason = EndReason::Timeout;
                    check.aborts.push(Command::AbortTransaction { id, producer, number, reason });
                }
            }
            self.0.insert((producer, number.0), watched);
        }
        check
    }
}
