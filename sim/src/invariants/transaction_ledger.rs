//! The transactions of clients and their records, for I29 to I35.
//!
//! A transaction is *committed* for the oracle once its commit was acknowledged, or a reader of committed records got
//! one of its records. The second rule settles outcomes that the client never learned.
//!
//! An unclean election may lose markers, and so mix two transactions or change an outcome in that partition. Reads
//! of its [undecided offsets](super::partition_ledger::PartitionLedger::undecided) prove nothing, and only I34 applies to
//! them.

use super::ledger::Moment;
use crate::history::transactions::{Transaction, TransactionStep};
use crate::history::{Attempt, Outcome, Session, Tp};
use std::collections::BTreeMap;
use std::ops::Range;

/// One record of a transaction.
#[derive(Clone, Debug)]
pub struct WriteState {
    pub transaction: Transaction,
    pub tp: Tp,
    pub key: u32,
    pub copy_of: Option<Attempt>,
    /// The offset at which it was first acknowledged or read.
    pub offset: Option<i64>,
    pub is_read: bool,
}

/// One transaction that has records or a request to commit.
#[derive(Clone, Debug, Default)]
pub struct TransactionState {
    pub writes: Vec<Attempt>,
    pub commit_asked: Option<Moment>,
    pub commit_outcome: Option<Outcome<()>>,
    /// The first record that a reader got.
    pub first_read: Option<(Session, Attempt)>,
}

impl TransactionState {
    pub fn is_committed(&self) -> bool {
        self.first_read.is_some() || self.commit_outcome == Some(Outcome::Acknowledged(()))
    }

    /// The reason why it cannot have been committed so far, if there is one.
    pub fn why_not_committed(&self) -> Option<String> {
        match (&self.commit_asked, &self.commit_outcome) {
            (None, _) => Some("its client has not asked for a commit".to_owned()),
            (_, Some(Outcome::Failed(why))) => Some(format!("its commit was refused ({why})")),
            _ => None,
        }
    }
}

#[derive(Debug, Default)]
pub struct TransactionLedger {
    pub transactions: BTreeMap<Transaction, TransactionState>,
    pub writes: BTreeMap<Attempt, WriteState>,
}

impl TransactionLedger {
    /// The transaction of a record.
    pub fn of(&self, write: &WriteState) -> &TransactionState {
        &self.transactions[&write.transaction]
    }

    /// The records of committed transactions.
    pub fn committed(&self) -> impl Iterator<Item = (Attempt, &WriteState)> {
        let all = self.writes.iter().map(|(attempt, write)| (*attempt, write));
        all.filter(|(_, write)| self.of(write).is_committed())
    }

    /// `undecided`: the offsets of a partition at which an unclean election may have changed an outcome.
    pub(super) fn step(
        &mut self,
        session: Session,
        step: &TransactionStep,
        now: Moment,
        undecided: impl Fn(&Tp) -> Option<Range<i64>>,
    ) {
        match step {
            TransactionStep::Write { transaction, attempt, tp, key, copy_of } => {
                let transaction = *transaction;
                let tp = tp.clone();
                let key = *key;
                let copy_of = *copy_of;
                self.transactions.entry(transaction).or_default().writes.push(*attempt);
                let write = WriteState { transaction, tp, key, copy_of, offset: None, is_read: false };
                self.writes.insert(*attempt, write);
            }
            TransactionStep::Written { attempt, offset } => {
                if let Some(write) = self.writes.get_mut(attempt) {
                    write.offset.get_or_insert(*offset);
                }
            }
            TransactionStep::Ends { transaction, commit: true } => {
                self.transactions.entry(*transaction).or_default().commit_asked.get_or_insert(now);
            }
            TransactionStep::Ended { transaction, commit: true, outcome } => {
                self.transactions.entry(*transaction).or_default().commit_outcome = Some(outcome.clone());
            }
            TransactionStep::Read { tp, records, .. } => {
                let undecided = undecided(tp).unwrap_or_default();
                let records = records.iter().filter(|(offset, _)| !undecided.contains(offset));
                for (offset, attempt) in records.filter_map(|(offset, one)| Some((*offset, (*one)?))) {
                    let Some(write) = self.writes.get_mut(&attempt) else { continue };
                    write.is_read = true;
                    write.offset.get_or_insert(offset);
                    let transaction = self.transactions.entry(write.transaction).or_default();
                    transaction.first_read.get_or_insert((session, attempt));
                }
            }
            _ => {}
        }
    }
}
