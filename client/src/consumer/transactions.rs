//! The consumer's part in transactions: its offsets for one, and the way back after one that was not committed.

use super::group_state::Member;
use super::handle::ConsumerHandle;
use super::progress::Commits;
use crate::commits::commit_partition;
use crate::error::{Error, ErrorKind, Result};
use crate::resolve::TopicRequirements;
use crate::types::{OffsetAndMetadata, TopicPartition};
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline_wire::v1;

/// Offsets of a consumer that wait for the commit of a transaction.
pub(crate) struct GroupOffsets {
    consumer: ConsumerHandle,
    group: String,
    /// Read before the offsets, so that the group refuses them if it has moved on since (KIP-447).
    member: Member,
    commits: Commits,
}

impl ConsumerHandle {
    /// Returns to the group's committed offsets in all assigned partitions. Call this after a
    /// [`Transaction`](crate::Transaction) with records of this consumer was not committed, or if its outcome is
    /// unknown: reading continues when the outcome is agreed. A partition without a committed offset returns to
    /// where this consumer began to read it.
    ///
    /// If each partition stream has its own transactions, call [`PartitionStream::rewind`](super::PartitionStream::rewind)
    /// instead. This call would repeat the records that the other tasks are about to commit.
    ///
    /// # Errors
    /// Returns [`ErrorKind::Invalid`] if the consumer has no group.
    pub fn rewind(&self) -> Result<()> {
        self.group_name()?;
        self.shared.change(|state| state.positions.rewind());
        Ok(())
    }

    /// Returns the `chosen` offsets, or else the positions that the group does not have yet.
    pub(crate) fn transaction_offsets(
        &self,
        chosen: Option<&BTreeMap<TopicPartition, OffsetAndMetadata>>,
    ) -> Result<GroupOffsets> {
        let group = self.group_name()?;
        if self.shared.options.auto_commit.is_some() || self.shared.options.acknowledge_records {
            return Err(Error::invalid(
                "only transactions may commit this consumer's offsets; build it with auto_commit(false) and \
                 without acknowledge_records",
            ));
        }
        if let Some((tp, offset)) = chosen.into_iter().flatten().find(|(_, offset)| offset.offset < 0) {
            return Err(Error::invalid(format!("cannot commit offset {} of {tp}", offset.offset)));
        }
        let member = self.shared.group.member();
        let is_outside = member.generation < 0 && self.shared.group.is_subscribed();
        let state = self.shared.state.lock();
        let commits = match chosen {
            Some(offsets) => state.positions.chosen(offsets),
            // Other tasks may still be processing records that their streams have handed out.
            None if state.positions.stream_ids().next().is_some() => {
                return Err(Error::invalid("this consumer has partition streams; use commit_chosen_offsets"));
            }
            None => state.positions.changed(),
        };
        let is_foreign = commits.values().any(|commit| commit.progress.is_none());
        if state.positions.has_released_uncommitted() || is_foreign || is_outside && !commits.is_empty() {
            return Err(rebalanced(group));
        }
        let consumer = ConsumerHandle { shared: self.shared.clone(), leave_on_drop: None };
        Ok(GroupOffsets { consumer, group: group.to_owned(), member, commits })
    }
}

fn rebalanced(group: &str) -> Error {
    let message = format!(
        "this consumer has lost partitions of group {group}, whose next owner processes their records again; \
         call rewind on the consumer"
    );
    Error::new(ErrorKind::Rebalanced, message)
}

impl GroupOffsets {
    pub(crate) fn is_empty(&self) -> bool {
        self.commits.is_empty()
    }

    /// Adds these offsets to those of a transaction. They replace earlier ones of the same consumer and partition.
    pub(crate) fn add_to(self, all: &mut Vec<GroupOffsets>) -> Result<()> {
        match all.iter_mut().find(|earlier| Arc::ptr_eq(&earlier.consumer.shared, &self.consumer.shared)) {
            None => all.push(self),
            Some(earlier) if earlier.is_empty() => *earlier = self,
            Some(earlier)
                if (&earlier.member.id, earlier.member.generation)
                    == (&self.member.id, self.member.generation) =>
            {
                earlier.commits.extend(self.commits);
            }
            Some(_) => return Err(rebalanced(&self.group)),
        }
        Ok(())
    }

    pub(crate) async fn request(&self) -> Result<v1::OffsetCommitRequest> {
        let shared = &self.consumer.shared;
        let mut partitions = Vec::with_capacity(self.commits.len());
        for (tp, commit) in &self.commits {
            let topic = match commit.topic {
                Some(id) => id,
                None => shared.client.inner.resolve(&tp.topic, TopicRequirements::CURRENT).await?.id,
            };
            partitions.push(commit_partition(topic, tp.partition, &commit.position));
        }
        Ok(v1::OffsetCommitRequest {
            group: self.group.clone(),
            generation: self.member.generation,
            member_id: self.member.id.clone(),
            instance_id: shared.options.instance_id.clone().unwrap_or_default(),
            partitions,
            sequence: 0,
        })
    }

    /// Updates the consumer's membership after a refusal. Returns the error for the application.
    pub(crate) fn refused(&self, error: Error) -> Error {
        // An earlier attempt does not matter, as the transaction is aborted now.
        self.consumer.refused(&self.member, &self.group, error.without_effect())
    }

    /// Notes that the transaction was committed.
    pub(crate) fn acknowledged(&self) {
        self.commits.values().for_each(|commit| commit.acknowledged());
    }
}
