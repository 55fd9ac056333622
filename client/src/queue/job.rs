//! A locked record, and the task that keeps its lock.

use super::source::Source;
use super::{LockedRecord, Outcome, Receipt};
use crate::error::{Error, Result};
use crate::types::ConsumerRecord;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{oneshot, watch};

/// A lock outlasts one renewal that fails.
const RENEWALS_PER_LOCK: u32 = 3;
const RENEWAL_PERIOD_MIN: Duration = Duration::from_millis(100);

type Decision = (Outcome, oneshot::Sender<Result<()>>);

/// A record that is locked for this worker. Returned by [`Queue::next`](super::Queue::next).
///
/// A task renews the lock for as long as the job exists, so the runtime must not be blocked for that long.
/// Dropping the job, also in a panic, [releases](Self::release) it.
///
/// The methods that end a job return when the cluster has stored the outcome. Once polled, they take effect
/// even if they are cancelled. Their errors are those of [`Client::acknowledge`](crate::Client::acknowledge),
/// and mean that the record may be delivered again.
#[derive(Debug)]
#[must_use = "a job that is dropped is released, and delivered again"]
pub struct Job {
    locked: LockedRecord,
    decision: oneshot::Sender<Decision>,
    lost: watch::Receiver<Option<Error>>,
    #[cfg(feature = "opentelemetry")]
    pub(crate) client_id: String,
    #[cfg(feature = "opentelemetry")]
    pub(crate) group: String,
    /// The address of the partition's leader.
    #[cfg(feature = "opentelemetry")]
    pub(crate) leader: Option<Arc<str>>,
}

impl Job {
    pub(super) fn new(source: Arc<Source>, locked: LockedRecord) -> Job {
        let (decision, decided) = oneshot::channel();
        let (lose, lost) = watch::channel(None);
        source.spawn(keep(source.clone(), locked.receipt.clone(), locked.lock, decided, lose));
        Job {
            #[cfg(feature = "opentelemetry")]
            leader: source.inner.leader_address(&locked.record.topic, locked.record.partition),
            locked,
            decision,
            lost,
            #[cfg(feature = "opentelemetry")]
            client_id: source.inner.options.client_id.clone(),
            #[cfg(feature = "opentelemetry")]
            group: source.group.clone(),
        }
    }

    /// Returns the record.
    pub fn record(&self) -> &ConsumerRecord {
        &self.locked.record
    }

    /// Returns the [number of deliveries](LockedRecord::deliveries), which is 1 for the first one.
    pub fn deliveries(&self) -> u32 {
        self.locked.deliveries
    }

    /// Returns the receipt of this delivery.
    pub fn receipt(&self) -> &Receipt {
        &self.locked.receipt
    }

    /// Finishes the record.
    pub async fn accept(self) -> Result<()> {
        self.end(Outcome::Accept).await
    }

    /// Has the record delivered again after the group's backoff. After its last delivery it is dead instead.
    pub async fn release(self) -> Result<()> {
        self.end(Outcome::Release).await
    }

    /// Like [`release`](Self::release), with a `delay` of at most 7 days in place of the backoff.
    pub async fn release_after(self, delay: Duration) -> Result<()> {
        self.end(Outcome::ReleaseAfter(delay)).await
    }

    /// Gives the record up. Its dead letter, if the group writes them, has the first 256 bytes of `reason`.
    pub async fn reject(self, reason: &str) -> Result<()> {
        self.end(Outcome::Reject(reason.to_owned())).await
    }

    /// Waits until the cluster refuses to renew the lock, and returns why. Another worker may have the record
    /// then, so long work can use this in `select!` to stop. It is cancellation safe.
    pub async fn lock_lost(&self) -> Error {
        let mut lost = self.lost.clone();
        let error = lost.wait_for(Option::is_some).await.ok().and_then(|error| error.clone());
        error.unwrap_or_else(runtime_ended)
    }

    async fn end(self, outcome: Outcome) -> Result<()> {
        let (reply, result) = oneshot::channel();
        self.decision.send((outcome, reply)).map_err(|_| runtime_ended())?;
        result.await.map_err(|_| runtime_ended().with_possible_effect())?
    }
}

fn runtime_ended() -> Error {
    Error::invalid("the Tokio runtime that received this job has ended; its lock will expire")
}

/// Renews a lock until its job ends, and then sends the outcome. The calls do not overlap, because a renewal
/// that arrived after a release could lock the record again.
async fn keep(
    source: Arc<Source>,
    receipt: Receipt,
    lock: Duration,
    mut decided: oneshot::Receiver<Decision>,
    lost: watch::Sender<Option<Error>>,
) {
    let send = |outcome| source.acknowledge(vec![(receipt.clone(), outcome)]);
    let period = (lock / RENEWALS_PER_LOCK).max(RENEWAL_PERIOD_MIN);
    let decision = loop {
        if let Ok(decision) = tokio::time::timeout(period, &mut decided).await {
            break decision;
        }
        if let Err(error) = send(Outcome::Renew).await.remove(0) {
            tracing::warn!(%error, offset = receipt.offset(), "cannot renew the lock of a job");
            if !error.is_retriable() {
                lost.send_replace(Some(error));
                break decided.await;
            }
        }
    };
    match decision {
        Ok((outcome, reply)) => drop(reply.send(send(outcome).await.remove(0))),
        // If this fails, the lock expires with the same effect.
        Err(_) => drop(send(Outcome::Release).await),
    }
}
