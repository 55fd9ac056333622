//! The link of another cluster raises a group's start offset. That is no reset: workers with receipts are not
//! members, so they may have begun here meanwhile, and only the partition's leader knows all their locks.
//!
//! Kafka treats a new start offset as a reset, and refuses it while the group has members. So the link tags its
//! request, and this leader only finishes the unlocked records below the offset. A late request undoes no work.

use super::Shares;
use super::reader::Reader;
use super::saves::SAVE_TIMEOUT;
use crate::error::ServeError;
use std::sync::Arc;
use strandline_record::{Offset, TopicPartition};
use tokio::time::timeout;

impl Shares {
    /// Finishes the records below `start` that no worker holds, and returns when that is saved.
    pub async fn raise_start(
        &self,
        group: &Arc<str>,
        tp: TopicPartition,
        start: Offset,
    ) -> Result<(), ServeError> {
        let queue = self.open(group, tp)?;
        // The cursors must not move during another read.
        let turn = timeout(SAVE_TIMEOUT, Reader::new(&queue)).await;
        let turn = turn.unwrap_or(Err(ServeError::OffsetNotAvailable))?;
        queue.change(|core, _| core.raise_start(start));
        drop(turn);
        queue.wake();
        let revision = queue.inspect(|core| core.awaited_revision());
        if timeout(SAVE_TIMEOUT, queue.is_agreed(revision)).await.unwrap_or(false) {
            return Ok(());
        }
        Err(ServeError::ProposalUnknown("the start offset was not confirmed; send it again".to_owned()))
    }
}
