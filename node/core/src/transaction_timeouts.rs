//! Time-outs of open transactions.
//!
//! Every node measures with its monotonic clock for how long it has seen each open transaction, so a new coordinator
//! does not begin to count again. A node sees a transaction only after it began, so none is aborted early.

use std::collections::BTreeMap;
use strandline_metadata::Command;
use strandline_metadata::transactions::{EndReason, Transactions};
use strandline_record::ProducerId;

/// Time after which an abort without effect is proposed again.
pub const ABORT_AGAIN_MS: u64 = 5_000;
/// Time that other nodes leave to the coordinator. It counts from its own start, which may be recent.
const COORDINATOR_FIRST_MS: u64 = 5_000;
/// Most aborts of one check. The next check proposes the others.
const MAX_ABORTS: usize = 512;

/// The open transactions that this node has seen, by producer id and number.
#[derive(Debug, Default)]
pub struct Timeouts(BTreeMap<(ProducerId, u32), Watched>);

#[derive(Clone, Copy, Debug)]
struct Watched {
    since_ms: u64,
    next_abort_ms: u64,
}

/// The result of a check.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Check {
    /// Commands to propose. Their answers are not needed: the image shows the effect.
    pub aborts: Vec<Command>,
    /// Age of the oldest open transaction.
    pub oldest_ms: u64,
    /// Longest time for which an open transaction has been past its time-out.
    pub overdue_ms: u64,
}

impl Timeouts {
    /// Looks at all open transactions. `coordinates` tells whether this node coordinates a transactional id.
    pub fn check(&mut self, agreed: &Transactions, coordinates: impl Fn(&str) -> bool, now_ms: u64) -> Check {
        let before = std::mem::take(&mut self.0);
        let mut check = Check::default();
        for (id, holder, open) in agreed.open() {
            let (producer, number) = (holder.identity.id, open.number);
            let known = before.get(&(producer, number.0)).copied();
            let mut watched = known.unwrap_or(Watched { since_ms: now_ms, next_abort_ms: now_ms });
            let age_ms = now_ms.saturating_sub(watched.since_ms);
            check.oldest_ms = check.oldest_ms.max(age_ms);
            if let Some(overdue_ms) = age_ms.checked_sub(u64::from(holder.timeout_ms)) {
                check.overdue_ms = check.overdue_ms.max(overdue_ms);
                let is_due = now_ms >= watched.next_abort_ms && check.aborts.len() < MAX_ABORTS;
                if is_due && (overdue_ms >= COORDINATOR_FIRST_MS || coordinates(id)) {
                    watched.next_abort_ms = now_ms + ABORT_AGAIN_MS;
                    let (id, reason) = (id.clone(), EndReason::Timeout);
                    check.aborts.push(Command::AbortTransaction { id, producer, number, reason });
                }
            }
            self.0.insert((producer, number.0), watched);
        }
        check
    }
}
