//! An operator accepts, rejects or runs one record by its offset. An open record is not read for that, so one that
//! cannot be read can be settled too.

use super::Shares;
use super::explain::wire_job;
use super::queue::Queue;
use super::reader::Reader;
use super::saves::SAVE_TIMEOUT;
use crate::error::ServeError;
use futures::future::BoxFuture;
use std::sync::Arc;
use strandline_core::share::{JobAction, JobStatus};
use strandline_record::{Offset, TopicPartition};
use strandline_wire::v1::QueueJob;
use tokio::time::timeout;

impl Shares {
    /// Applies the decision of a client that may read the partition. Returns the record's earlier state when
    /// the new one is saved.
    pub fn settle<'a>(
        &'a self,
        group: &'a Arc<str>,
        tp: TopicPartition,
        offset: Offset,
        action: &'a JobAction,
        validate_only: bool,
    ) -> BoxFuture<'a, Result<QueueJob, ServeError>> {
        Box::pin(async move {
            let image = self.common.context.image();
            if image.share_progress(group, tp).is_none() {
                return Err(refusal(format!("group {group} does not read this topic")));
            }
            // The link would replace the decision with its next copy of the progress.
            image.check_writable(tp.topic).map_err(refusal)?;
            let queue = self.open(group, tp)?;
            let decided = timeout(SAVE_TIMEOUT, decide(&queue, offset, action, validate_only)).await;
            queue.wake();
            let before = decided.unwrap_or(Err(ServeError::OffsetNotAvailable))?;
            let revision = queue.inspect(|core| core.awaited_revision());
            if validate_only || timeout(SAVE_TIMEOUT, queue.is_agreed(revision)).await.unwrap_or(false) {
                return Ok(wire_job(before));
            }
            Err(ServeError::ProposalUnknown("the decision was not confirmed; repeat it".to_owned()))
        })
    }
}

async fn decide(
    queue: &Queue,
    offset: Offset,
    action: &JobAction,
    validate_only: bool,
) -> Result<JobStatus, ServeError> {
    let mut turn = None;
    let mut facts = None;
    if queue.inspect(|core| core.has_admitted(offset)) != Some(true) {
        let reader = turn.insert(Reader::new(queue).await?);
        if offset >= reader.end() {
            return Err(refusal(format!("the group sees only offsets below {}", reader.end())));
        }
        reader.pass(offset).await?;
        if queue.inspect(|core| core.has_admitted(offset)).is_none() {
            facts = reader.record(offset).await?.map(|record| reader.facts(&record));
        }
    }
    let check = || queue.change(|core, now| core.check_action(offset, facts, action, now)).map_err(refusal);
    if facts.is_some() && !queue.common.is_lasting() {
        check()?;
        return Err(refusal("a delayed job needs metadata version 13; run `strandline cluster upgrade`"));
    }
    if validate_only {
        check()
    } else {
        queue.change(|core, now| core.act(offset, facts, action, now)).map_err(refusal)
    }
}

fn refusal(why: impl std::fmt::Display) -> ServeError {
    ServeError::InvalidRecordState(why.to_string())
}
