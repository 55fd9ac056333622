//! Looks up offsets at a partition's leader, for readers and administrators.

use crate::call::{Effect, Via};
use crate::error::{Error, Result};
use crate::isolation::Isolation;
use crate::types::{OffsetSpec, TopicPartition, id_bytes};
use futures::future::BoxFuture;
use strandline_wire::v1;

/// The offset that an [`OffsetSpec`] refers to in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListedOffset {
    /// The offset. `None` if there is no record at or after the requested timestamp.
    pub offset: Option<i64>,
    /// Timestamp of that record in milliseconds since the Unix epoch, if a timestamp was requested.
    pub timestamp_ms: Option<i64>,
    /// Leader epoch of that record, if known.
    pub leader_epoch: Option<i32>,
}

impl crate::Client {
    /// Returns the offset that `spec` refers to, or the end if there is no record at or after a timestamp.
    pub(crate) async fn offset_or_end(&self, tp: &TopicPartition, spec: OffsetSpec) -> Result<i64> {
        match self.list_offset(tp, spec).await?.offset {
            Some(offset) => Ok(offset),
            None => {
                let client = self.with_isolation(self.isolation_for(spec));
                Ok(client.list_offset(tp, OffsetSpec::Latest).await?.offset.unwrap_or(0))
            }
        }
    }

    /// The isolation that decides where the log ends for `spec`. An offset or a time may lie behind an open transaction.
    pub(crate) fn isolation_for(&self, spec: OffsetSpec) -> Isolation {
        match spec {
            OffsetSpec::Earliest | OffsetSpec::Latest => self.isolation,
            OffsetSpec::Offset(_) | OffsetSpec::Timestamp(_) | OffsetSpec::MaxTimestamp => {
                Isolation::Uncommitted
            }
        }
    }

    /// Looks up one offset at the partition's leader.
    pub(crate) fn list_offset<'a>(
        &'a self,
        tp: &'a TopicPartition,
        spec: OffsetSpec,
    ) -> BoxFuture<'a, Result<ListedOffset>> {
        Box::pin(async move {
            if let OffsetSpec::Offset(offset) = spec {
                return Ok(ListedOffset { offset: Some(offset), timestamp_ms: None, leader_epoch: None });
            }
            let isolation = self.isolation_for(spec).wire();
            let answer = self
                .inner
                .call(
                    format!("look up an offset of {tp}"),
                    Via::Leader(&tp.topic, tp.partition),
                    Effect::ReadOnly,
                    |mut wire, leader_epoch| {
                        let topic = self.inner.metadata.lock().topic(&tp.topic);
                        let partition = v1::ListOffsetsPartition {
                            topic_id: topic.map(|t| id_bytes(t.id)).unwrap_or_default(),
                            partition: tp.partition,
                            leader_epoch,
                            timestamp_ms: spec.wire(),
                        };
                        wire.list_offsets(v1::ListOffsetsRequest {
                            partitions: vec![partition],
                            with_sizes: false,
                            isolation,
                        })
                    },
                )
                .await?;
            let found = answer.partitions.first().ok_or_else(|| {
                Error::protocol(format!("the leader of {tp} left the partition out of its answer"))
            })?;
            Ok(ListedOffset {
                offset: (found.offset >= 0).then_some(found.offset),
                timestamp_ms: (found.offset >= 0 && found.timestamp_ms >= 0).then_some(found.timestamp_ms),
                leader_epoch: (found.leader_epoch >= 0).then_some(found.leader_epoch),
            })
        })
    }
}
