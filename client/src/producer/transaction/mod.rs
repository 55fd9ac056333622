//! Transactions: records and group offsets that become visible together or not at all.
//!
//! A [`Transaction`] is the application's side. [`session`] takes over the transactional id and ends transactions.
//! [`TransactionState`] connects both to the producer's background task.
//!
//! Invariants
//! - A commit is requested only after every record and all offsets of the transaction were acknowledged.
//! - All batches of a transaction have one producer epoch. Where an idempotent producer would continue under a new
//!   epoch, the transaction fails.
//! - A transaction begins only when no batch of the one before is left, and the cluster has agreed on its outcome.

mod session;

use super::window::Identity;
use super::{DeliveryHandle, Producer};
use crate::consumer::{ConsumerHandle, GroupOffsets};
use crate::error::{Error, ErrorKind, Result};
use crate::record_ref::RecordRef;
use crate::types::{OffsetAndMetadata, Record, TopicPartition};
use parking_lot::Mutex;
use session::SessionGuard;
pub(super) use session::TransactionalId;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
pub use strandline_record::TransactionOutcome;

/// The state of the current transaction that the producer's background task needs.
#[derive(Debug)]
pub(super) struct TransactionState {
    pub(super) transactional_id: String,
    /// Locked before the accumulator.
    pub(super) current: Mutex<CurrentTransaction>,
}

#[derive(Debug, Default)]
pub(super) struct CurrentTransaction {
    pub(super) identity: Option<Identity>,
    /// The first reason why the transaction cannot be committed. From then on its batches are discarded.
    pub(super) failure: Option<Error>,
}

impl Producer {
    /// Begins a transaction. A producer and its clones have one at a time. This needs no request, unless the
    /// producer is still taking over its id or ending the transaction before.
    ///
    /// # Errors
    /// * [`ErrorKind::Fenced`]: another producer has taken over the transactional id.
    /// * [`ErrorKind::Invalid`]: the producer has no
    ///   [`transactional_id`](crate::ProducerBuilder::transactional_id), or a transaction is open.
    /// * `REJECTED`: the cluster has no transactions yet, because its nodes or its metadata version are too old.
    /// * The last error if no broker responds in time. The call may be repeated.
    pub async fn begin(&self) -> Result<Transaction> {
        if self.inner.shared.closing.load(Ordering::Acquire) {
            return Err(Error::closed("producer"));
        }
        let mut guard = self.transactional()?.lock_session().await?;
        guard.open().await?;
        let has_records = AtomicBool::new(false);
        Ok(Transaction { guard, producer: self.clone(), has_records, offsets: Mutex::default() })
    }

    /// Waits until this producer has taken over its transactional id. Earlier producers with the id are fenced
    /// then, and their transactions have ended in all partitions. Call it before you read what they wrote;
    /// [`begin`](Self::begin) waits for the same.
    ///
    /// # Errors
    /// Returns the errors of [`begin`](Self::begin).
    pub async fn init_transactions(&self) -> Result<()> {
        self.last_outcome().await.map(drop)
    }

    /// Returns the outcome of this producer's last transaction, and asks the cluster again if
    /// [`Transaction::commit`] got no response. `None` before the first transaction, or if the cluster has forgotten
    /// the id in the meantime.
    ///
    /// # Errors
    /// Returns the errors of [`begin`](Self::begin).
    pub async fn last_outcome(&self) -> Result<Option<TransactionOutcome>> {
        self.transactional()?.lock_session().await?.last_outcome().await
    }

    fn transactional(&self) -> Result<&Arc<TransactionalId>> {
        self.inner.transactional.as_ref().ok_or_else(|| {
            Error::invalid("transactions need an id; set one with ProducerBuilder::transactional_id")
        })
    }
}

/// Records and group offsets that become visible together, or not at all. Created by [`Producer::begin`].
///
/// Dropping a transaction aborts it in the background. Consumers that read committed records, as those of this
/// crate do by default, see nothing of it before the commit, and wait at its first record in each partition.
///
/// ```no_run
/// use strandline_client::{Client, Record};
/// # async fn run(client: Client) -> strandline_client::Result<()> {
/// let producer = client.producer().transactional_id("billing-1").build()?;
/// let transaction = producer.begin().await?;
/// transaction.send(Record::to("debits").key("ann").value("-20")).await?;
/// transaction.send(Record::to("credits").key("bob").value("+20")).await?;
/// transaction.commit().await?;
/// # Ok(()) }
/// ```
#[must_use = "a transaction that is dropped is aborted; call commit"]
pub struct Transaction {
    guard: SessionGuard,
    producer: Producer,
    has_records: AtomicBool,
    /// One entry for each consumer. They are sent with the commit.
    offsets: Mutex<Vec<GroupOffsets>>,
}

impl fmt::Debug for Transaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transaction")
            .field("id", &self.guard.id.state.transactional_id)
            .finish_non_exhaustive()
    }
}

impl Transaction {
    /// Adds a record to the transaction. Like [`Producer::send`], this does not wait for the acknowledgement. If
    /// the record fails later, so does [`commit`](Self::commit).
    ///
    /// # Errors
    /// Returns the errors of [`Producer::send`], and
    /// [`ErrorKind::TransactionAborted`] if the transaction has failed
    /// already. After any error the transaction cannot be committed.
    pub async fn send(&self, record: Record) -> Result<()> {
        self.send_with_handle(record).await.map(drop)
    }

    /// Like [`send`](Self::send), and returns a handle for the record's partition and offset. An acknowledged
    /// record counts only if the transaction is committed.
    pub async fn send_with_handle(&self, record: Record) -> Result<DeliveryHandle> {
        self.append(RecordRef::from(&record)).await
    }

    /// Like [`send`](Self::send), for a record that borrows its parts.
    pub async fn send_ref(&self, record: RecordRef<'_>) -> Result<()> {
        self.append(record).await.map(drop)
    }

    async fn append(&self, record: RecordRef<'_>) -> Result<DeliveryHandle> {
        if let Some(cause) = self.guard.id.failure() {
            return Err(Error::aborted(&self.guard.id.state.transactional_id, &cause));
        }
        let handle = self.producer.append(record).await.inspect_err(|error| self.guard.id.fail(error))?;
        self.has_records.store(true, Ordering::Release);
        Ok(handle)
    }

    /// Adds the consumer's positions to the transaction: its group has processed all records that the consumer has
    /// handed out so far if, and only if, the transaction is committed. Call this after the last record was
    /// processed, and commit before you ask the consumer for more.
    ///
    /// After a transaction that was not committed, call [`ConsumerHandle::rewind`] to read its records again.
    ///
    /// # Errors
    /// After any error the transaction cannot be committed.
    ///
    /// * [`ErrorKind::TransactionAborted`]: the consumer has lost partitions whose records it had handed out. Their
    ///   new owner processes them again.
    /// * [`ErrorKind::Invalid`]: the consumer has no group, commits automatically, has partition streams, or
    ///   acknowledges records one by one.
    pub fn commit_offsets(&self, consumer: &ConsumerHandle) -> Result<()> {
        self.add_offsets(consumer.transaction_offsets(None))
    }

    /// Like [`commit_offsets`](Self::commit_offsets), for an application that has processed only some of the
    /// records, or reads [partition streams](crate::PartitionStream).
    /// Each offset is the next one to read in a partition that is assigned to the consumer.
    pub fn commit_chosen_offsets(
        &self,
        consumer: &ConsumerHandle,
        offsets: &BTreeMap<TopicPartition, OffsetAndMetadata>,
    ) -> Result<()> {
        self.add_offsets(consumer.transaction_offsets(Some(offsets)))
    }

    fn add_offsets(&self, offsets: Result<GroupOffsets>) -> Result<()> {
        let added = offsets.and_then(|offsets| offsets.add_to(&mut self.offsets.lock()));
        added.inspect_err(|error| self.guard.id.fail(error)).map_err(|error| match error.kind() {
            ErrorKind::Rebalanced => Error::aborted(&self.guard.id.state.transactional_id, &error),
            _ => error,
        })
    }

    /// Sends the remaining records without lingering, and commits the transaction. If the response is lost, the
    /// producer asks again until its [delivery time-out](crate::ProducerBuilder::delivery_timeout). A transaction
    /// without records and offsets needs no request.
    ///
    /// If the future is dropped, the transaction is committed or aborted in the background.
    ///
    /// # Errors
    /// * [`ErrorKind::TransactionAborted`]: nothing of the transaction
    ///   counts, because a record or the offsets were refused, or it timed out. [`Error::abort_cause`] has the
    ///   reason. The producer can begin the next transaction.
    /// * [`ErrorKind::Fenced`]: another producer has taken over the id; close this one.
    ///   The transaction was aborted, unless [`Error::may_have_happened`].
    /// * [`ErrorKind::Indeterminate`]: the cluster has not responded. The
    ///   transaction counts wholly or not at all, and [`Producer::last_outcome`] tells which.
    pub async fn commit(mut self) -> Result<()> {
        let offsets = std::mem::take(&mut *self.offsets.lock());
        self.mark_records();
        if self.guard.id.failure().is_none() {
            if offsets.iter().any(|offsets| !offsets.is_empty()) {
                self.guard.mark_used();
            }
            let id = &self.guard.id;
            let identity = self.guard.identity();
            let added = offsets.iter().map(|offsets| id.add_offsets(identity, offsets));
            let added = futures::future::try_join_all(added);
            // The offsets travel beside the last records, which saves a round trip.
            if let Err(error) = futures::future::try_join(self.producer.flush(), added).await {
                id.fail(&error);
            }
        }
        self.guard.commit().await?;
        offsets.iter().for_each(GroupOffsets::acknowledged);
        Ok(())
    }

    /// Aborts the transaction, and waits until the cluster has agreed. Records that were not sent yet are discarded.
    ///
    /// # Errors
    /// The transaction is never committed, whatever the error. Returns
    /// [`ErrorKind::Fenced`] if another producer has taken over the id, and the last
    /// error if no broker responds within the client's operation time-out.
    pub async fn abort(mut self) -> Result<()> {
        self.mark_records();
        self.guard.abort().await
    }

    fn mark_records(&mut self) {
        if *self.has_records.get_mut() {
            self.guard.mark_used();
        }
    }
}

impl Drop for Transaction {
    fn drop(&mut self) {
        // Dropping the guard aborts the transaction.
        self.mark_records();
    }
}

#[cfg(test)]
mod tests;
