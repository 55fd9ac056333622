//! Records that are damaged on a node's disk.

use super::Admin;
use crate::call::Effect;
use crate::error::Result;
use crate::types::TopicPartition;
use std::ops::Range;
use strandline_wire::v1;

/// Offsets that one replica cannot read. Part of a [`NodeReport`](crate::NodeReport).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DamagedRange {
    /// The partition.
    pub partition: TopicPartition,
    /// The offsets.
    pub offsets: Range<i64>,
    /// Whether every other replica and the bucket lack them too; see [`Admin::accept_loss`].
    pub is_lost: bool,
    /// The state of the repair, in words.
    pub detail: String,
    /// Whether the damage is in the bucket of a tiered topic, and not on the node's disk.
    pub in_bucket: bool,
}

impl DamagedRange {
    pub(super) fn parse(range: v1::DamagedRange) -> Self {
        DamagedRange {
            partition: TopicPartition::new(range.topic, range.partition),
            offsets: range.from..range.to,
            is_lost: range.lost,
            detail: range.detail,
            in_bucket: range.in_bucket,
        }
    }
}

/// The result of [`Admin::accept_loss`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct AcceptedLoss {
    /// The offsets that were given up, or would be, in ascending order.
    pub lost: Vec<Range<i64>>,
    /// First offsets of the transactions whose marker may have been among them. They now count as aborted. A dry
    /// run does not find them.
    pub aborted_transactions: Vec<i64>,
}

impl Admin {
    /// Turns the damaged offsets of which no replica and no bucket has a copy into a gap that readers pass, and
    /// returns them. **Their records are lost.** Offsets that have a copy are repaired instead. With `dry_run`,
    /// nothing is given up.
    ///
    /// # Errors
    /// `REJECTED` while a replica or the bucket may have a copy and does not respond, and below metadata version 12.
    /// After an error that [may have happened](crate::Error::may_have_happened), it is safe to call this again.
    pub async fn accept_loss(&self, partition: &TopicPartition, dry_run: bool) -> Result<AcceptedLoss> {
        // A second attempt would not return the offsets that the first one has given up.
        let effect = if dry_run { Effect::ReadOnly } else { Effect::NotIdempotent };
        let response = self
            .operate(format!("accept the loss of records of {partition}"), effect, |mut wire| {
                let topic = partition.topic.to_string();
                let partition = partition.partition;
                wire.accept_loss(v1::AcceptLossRequest { topic, partition, dry_run })
            })
            .await?;
        let lost = response.ranges.into_iter().map(|range| range.from..range.to).collect();
        Ok(AcceptedLoss { lost, aborted_transactions: response.aborted })
    }
}
