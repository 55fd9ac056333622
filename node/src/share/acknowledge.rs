//! Acknowledgements change a queue's memory at once, and get their response when a save that includes them is
//! committed.

use super::fetch::LOCK_MS_MASK;
use super::queue::Queue;
use super::reader::Reader;
use super::saves::SAVE_TIMEOUT;
use super::{Acknowledgements, Shares};
use crate::error::ServeError;
use futures::future::BoxFuture;
use std::fmt::Display;
use std::sync::Arc;
use strandline_core::share::{Outcome, Receipt, StaleAcknowledgement};
use strandline_record::{Offset, TopicPartition};
use tokio::time::{Instant, timeout_at};

/// Acknowledgements that wait for their save. It goes on if this is dropped.
pub struct PendingAcknowledgements {
    /// `None` if another node has saved them.
    queue: Option<Arc<Queue>>,
    revision: u64,
    deadline: Instant,
    results: Vec<Result<(), ServeError>>,
}

impl PendingAcknowledgements {
    /// Waits for the save, and returns the result for each receipt.
    ///
    /// # Errors
    /// If the time passes or the leadership ends first. The acknowledgements may count all the same.
    pub async fn saved(self) -> Result<Vec<Result<(), ServeError>>, ServeError> {
        let Some(queue) = self.queue else { return Ok(self.results) };
        match timeout_at(self.deadline, queue.is_agreed(self.revision)).await {
            Ok(true) => Ok(self.results),
            // Kafka's clients need this error to find the next leader.
            Ok(false) if self.results.is_empty() => Err(queue.common.not_leader(queue.partition.tp())),
            Ok(false) => Err(ServeError::ProposalUnknown(
                "the leader changed or the group was reset during the acknowledgement; send it again"
                    .to_owned(),
            )),
            Err(_) => Err(ServeError::ProposalUnknown(format!(
                "the acknowledgement was not saved within {SAVE_TIMEOUT:?}; send it again"
            ))),
        }
    }
}

impl Shares {
    /// Applies the acknowledgements of a client that may read the partition.
    pub fn acknowledge<'a>(
        &'a self,
        group: &'a Arc<str>,
        tp: TopicPartition,
        acknowledgements: Acknowledgements,
    ) -> BoxFuture<'a, Result<PendingAcknowledgements, ServeError>> {
        Box::pin(async move {
            let error = match self.open(group, tp) {
                Ok(queue) => return apply(queue, acknowledgements).await,
                Err(error) => error,
            };
            Box::pin(self.forward(group, tp, &acknowledgements)).await.ok_or(error)?;
            Ok(PendingAcknowledgements {
                queue: None,
                revision: 0,
                deadline: Instant::now(),
                results: Vec::new(),
            })
        })
    }

    /// Whether a client with this member id has joined the group.
    pub fn is_member(&self, group: &str, member: &str) -> bool {
        self.common.context.image().share_group(group).is_some_and(|it| it.members.contains_key(member))
    }

    /// Releases the records of a member that has closed its session.
    pub fn release_member(&self, group: &str, member: &str) {
        let queues: Vec<_> = self.queues.lock().values().filter(|it| &*it.group == group).cloned().collect();
        for queue in queues {
            queue.change(|core, now| core.release_member(member, now));
            queue.wake();
        }
    }
}

pub(super) async fn apply(
    queue: Arc<Queue>,
    acknowledgements: Acknowledgements,
) -> Result<PendingAcknowledgements, ServeError> {
    let deadline = Instant::now() + SAVE_TIMEOUT;
    let is_saved = |outcome: &Outcome| !matches!(outcome, Outcome::Renew | Outcome::Return);
    let (needs_save, results) = match acknowledgements {
        Acknowledgements::ByMember(member, ranges) => {
            let changed = queue.change(|core, now| core.acknowledge_ranges(&member, &ranges, now));
            changed.map_err(|offset| refusal(&queue, offset, "this member does not hold its lock"))?;
            (ranges.iter().any(|(_, outcome)| is_saved(outcome)), Vec::new())
        }
        Acknowledgements::ByReceipt(receipts) => {
            let checked = timeout_at(deadline, check(&queue, &receipts)).await;
            let checked = checked.unwrap_or(Err(ServeError::OffsetNotAvailable))?;
            let results = receipts.iter().zip(checked).map(|((receipt, outcome), checked)| {
                let lock_ms = receipt.serial & LOCK_MS_MASK;
                let apply = |()| queue.change(|core, now| core.acknowledge(receipt, outcome, lock_ms, now));
                checked.and_then(apply).map_err(|why| refusal(&queue, receipt.offset, why))
            });
            (receipts.iter().any(|(_, outcome)| is_saved(outcome)), results.collect())
        }
    };
    queue.wake();
    let revision = if needs_save { queue.inspect(|core| core.awaited_revision()) } else { 0 };
    Ok(PendingAcknowledgements { queue: Some(queue), revision, deadline, results })
}

/// Checks that each receipt names a record of this queue, and admits those that only an earlier leader had
/// admitted.
async fn check(
    queue: &Queue,
    receipts: &[(Receipt, Outcome)],
) -> Result<Vec<Result<(), StaleAcknowledgement>>, ServeError> {
    let mut checked = Vec::with_capacity(receipts.len());
    for (receipt, _) in receipts {
        let Receipt { offset, leader_epoch, .. } = *receipt;
        if leader_epoch > queue.epoch && receipt.reset == queue.reset {
            return Err(ServeError::UnknownLeaderEpoch { asked: leader_epoch, current: queue.epoch });
        }
        checked.push(if receipt.reset != queue.reset {
            Err(StaleAcknowledgement::Reset)
        } else if leader_epoch == queue.epoch && queue.inspect(|core| core.has_admitted(offset)) == Some(true)
        {
            Ok(())
        } else {
            Box::pin(check_late(queue, receipt)).await?
        });
    }
    Ok(checked)
}

async fn check_late(
    queue: &Queue,
    receipt: &Receipt,
) -> Result<Result<(), StaleAcknowledgement>, ServeError> {
    let offset = receipt.offset;
    let offsets = queue.partition.offsets();
    if offset >= offsets.log_end
        || queue.partition.epoch_at(offset).is_some_and(|it| it != receipt.record_epoch)
    {
        return Ok(Err(StaleAcknowledgement::Lost));
    }
    if offset >= offsets.high_watermark {
        return Err(ServeError::OffsetNotAvailable);
    }
    let mut reader = Reader::new(queue).await?;
    queue.wake();
    let is_admitted = reader.admit_up_to(offset).await?;
    // A renewal needs the keys of all open records.
    reader.fill(0).await?;
    Ok(if is_admitted { Ok(()) } else { Err(StaleAcknowledgement::LockEnded) })
}

fn refusal(queue: &Queue, offset: Offset, why: impl Display) -> ServeError {
    let topic = queue.partition.topic();
    let number = queue.partition.tp().partition;
    ServeError::InvalidRecordState(format!("cannot acknowledge offset {offset} of {topic}/{number}: {why}"))
}
