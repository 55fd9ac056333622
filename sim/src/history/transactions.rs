//! The history of transactional producers and of readers of committed records.
//!
//! Their records are not in `Send` and `Read` events, because the rules for those do not hold here: an acknowledged
//! record may be aborted, and a reader skips offsets.

use super::{Attempt, Outcome, Tp};
use std::ops::Range;
use std::sync::Arc;

/// The group that holds the copier's positions.
pub const COPIERS: &str = "copiers";

/// One transaction of a client, by its call number. The cluster does not know this number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Transaction(pub u64);

impl std::fmt::Display for Transaction {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "transaction {}", self.0)
    }
}

/// An action of a session, or a response to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransactionStep {
    /// A new producer asks for a transactional id.
    Starts { id: Arc<str> },
    /// The producer has the id, so all earlier ones are fenced.
    Started,
    /// A record is sent. `copy_of`: the record that the copier has read for it.
    Write { transaction: Transaction, attempt: Attempt, tp: Tp, key: u32, copy_of: Option<Attempt> },
    /// A record was acknowledged.
    Written { attempt: Attempt, offset: i64 },
    /// The client asks for a commit, or for an abort.
    Ends { transaction: Transaction, commit: bool },
    /// The response to that request.
    Ended { transaction: Transaction, commit: bool, outcome: Outcome<()> },
    /// The client leaves the transaction open for good.
    Abandoned { transaction: Transaction },
    /// A request that the client held back is sent after the end of its transaction.
    Late { transaction: Transaction },
    /// A reader of committed records has passed `range`, and got these records. `None`: a value that nobody sent.
    Read { tp: Tp, range: Range<i64>, records: Vec<(i64, Option<Attempt>)> },
    /// A reader was told a stable end: by the leader if `is_listed`, otherwise by any replica in a fetch.
    StableEnd { tp: Tp, offset: i64, is_listed: bool },
}
