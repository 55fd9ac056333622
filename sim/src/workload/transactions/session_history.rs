//! Records the steps of one session in the history.

use super::script::ScriptRecord;
use crate::history::transactions::{COPIERS, Transaction, TransactionStep};
use crate::history::{Attempt, EventKind, Outcome, Session, Tp};
use crate::workload::produce::value_of;
use crate::world::ClientWorld;
use std::cell::Cell;
use std::collections::BTreeMap;

/// Clones write to the same session.
#[derive(Clone, Debug)]
pub struct SessionHistory {
    pub world: ClientWorld,
    pub session: Session,
}

impl SessionHistory {
    /// Begins a session.
    pub fn new(world: &ClientWorld) -> SessionHistory {
        SessionHistory { world: world.clone(), session: world.recorder.new_session() }
    }

    pub fn record(&self, kind: EventKind) {
        self.world.recorder.record(&self.world.name, kind);
    }

    pub fn step(&self, step: TransactionStep) {
        self.record(EventKind::Transactional { session: self.session, step });
    }

    /// Writes a line into the trace.
    pub fn note(&self, what: impl std::fmt::Display) {
        self.world.recorder.note(&self.world.name, format_args!("{what}"));
    }

    pub fn begin(&self) -> TransactionHistory<'_> {
        let transaction = Transaction(self.world.recorder.new_call());
        TransactionHistory { history: self, transaction, has_offsets: Cell::new(false) }
    }
}

/// Records the steps of one transaction.
#[derive(Debug)]
pub struct TransactionHistory<'a> {
    history: &'a SessionHistory,
    pub transaction: Transaction,
    has_offsets: Cell<bool>,
}

impl TransactionHistory<'_> {
    /// Records that an item is sent. Returns its attempt, key and value.
    pub fn write(&self, tp: &Tp, item: ScriptRecord) -> (Attempt, Vec<u8>, Vec<u8>) {
        let ScriptRecord { key, value_bytes, copy_of } = item;
        let transaction = self.transaction;
        let attempt = self.history.world.recorder.new_attempt();
        self.history.step(TransactionStep::Write { transaction, attempt, tp: tp.clone(), key, copy_of });
        (attempt, format!("key-{key}").into_bytes(), value_of(attempt, value_bytes))
    }

    /// Records the copier's offsets. For I14 they are a commit that lasts until the transaction ends.
    pub fn offsets(&self, offsets: &BTreeMap<Tp, i64>) {
        self.has_offsets.set(true);
        let session = self.history.session;
        let commit = self.transaction.0;
        let offsets = offsets.clone();
        self.history.record(EventKind::Commit {
            session,
            commit,
            group: COPIERS.into(),
            generation: None,
            offsets,
        });
    }

    pub fn abandon(self) {
        self.history.step(TransactionStep::Abandoned { transaction: self.transaction });
    }

    /// Runs the request that commits or aborts, and returns its outcome.
    pub async fn end(self, commit: bool, request: impl Future<Output = Outcome<()>>) -> Outcome<()> {
        let history = self.history;
        let transaction = self.transaction;
        history.step(TransactionStep::Ends { transaction, commit });
        let outcome = request.await;
        history.step(TransactionStep::Ended { transaction, commit, outcome: outcome.clone() });
        if self.has_offsets.get() {
            let outcome = if commit { outcome.clone() } else { Outcome::Failed("aborted".to_owned()) };
            history.record(EventKind::Committed { session: history.session, commit: transaction.0, outcome });
        }
        outcome
    }
}
