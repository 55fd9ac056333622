//! The consumer's methods for subscriptions and positions. Those for commits are in [`super::commits`].

use super::heartbeat::LeaveOnDrop;
use super::listener::chooses_start_of;
use super::losses::LossContext;
use super::positions::Positions;
use super::progress::Lag;
use super::shared::SharedState;
use crate::error::{Error, Result};
use crate::types::{ConsumerRecord, OffsetAndMetadata, OffsetSpec, TopicPartition};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// Controls a [`Consumer`](super::Consumer): subscriptions, positions and commits. A handle is cheap to clone
/// and can be used from other tasks and from a [`RebalanceListener`](super::RebalanceListener). A consumer
/// dereferences to its handle.
#[derive(Clone)]
pub struct ConsumerHandle {
    pub(crate) shared: Arc<SharedState>,
    /// Only in the consumer and in the handles that it has given to the application.
    pub(super) leave_on_drop: Option<Arc<LeaveOnDrop>>,
}

/// Counters of a consumer since it was built. Returned by [`ConsumerHandle::statistics`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConsumerStatistics {
    /// Size of the fetched batches before decompression.
    pub bytes_fetched: u64,
    /// Part of [`prefetch_bytes`](super::ConsumerBuilder::prefetch_bytes) that is in use now.
    pub buffered_bytes: usize,
    /// Assignments that the consumer has received from its group.
    pub rebalances: u64,
    /// The [`lag`](ConsumerHandle::lag) of each partition that has been fetched.
    pub partitions: BTreeMap<TopicPartition, Lag>,
}

impl fmt::Debug for ConsumerHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Consumer").field("group", &self.shared.options.group).finish_non_exhaustive()
    }
}

impl ConsumerHandle {
    /// Subscribes to topics as a member of the group, which divides their partitions among its members.
    /// Replaces an earlier subscription.
    ///
    /// # Errors
    /// Returns [`ErrorKind::Invalid`](crate::ErrorKind::Invalid) if the consumer has no group, if `topics` is
    /// empty, or after [`assign`](Self::assign).
    pub fn subscribe<T: Into<String>>(&self, topics: impl IntoIterator<Item = T>) -> Result<()> {
        if self.shared.options.group.is_none() {
            return Err(Error::invalid(
                "subscribe needs a group; set one with ConsumerBuilder::group, or use assign",
            ));
        }
        let topics: Vec<String> = topics.into_iter().map(Into::into).collect();
        if topics.is_empty() {
            return Err(Error::invalid(
                "subscribe needs at least one topic; call unsubscribe to leave the group",
            ));
        }
        self.shared.group.subscribe(topics)
    }

    /// Subscribes to all topics that the user may see and whose names `matches` accepts. Replaces an earlier
    /// subscription. A topic that is created later is found within 5 seconds, and is read from its start even with
    /// [`AutoOffsetReset::Latest`](super::AutoOffsetReset::Latest). A deleted topic is dropped without an error.
    ///
    /// For a regular expression, pass `move |topic| regex.is_match(topic)`.
    ///
    /// # Errors
    /// Returns [`ErrorKind::Invalid`](crate::ErrorKind::Invalid) if the consumer has no group, or after
    /// [`assign`](Self::assign).
    pub fn subscribe_matching(&self, matches: impl Fn(&str) -> bool + Send + Sync + 'static) -> Result<()> {
        if self.shared.options.group.is_none() {
            return Err(Error::invalid(
                "subscribe_matching needs a group; set one with ConsumerBuilder::group",
            ));
        }
        self.shared.group.subscribe_matching(Arc::new(matches))
    }

    /// Returns the subscribed topics, ordered by name.
    pub fn subscription(&self) -> Vec<String> {
        self.shared.group.subscription().into_iter().collect()
    }

    /// Returns the consumer's counters, and its progress in all partitions.
    pub fn statistics(&self) -> ConsumerStatistics {
        let rebalances = self.shared.group.state.lock().rebalances;
        let positions = &self.shared.state.lock().positions;
        let lag = |tp| positions.lag(&tp).map(|lag| (tp, lag));
        ConsumerStatistics {
            bytes_fetched: positions.bytes_fetched,
            buffered_bytes: positions.buffered(),
            rebalances,
            partitions: positions.assignment().into_iter().filter_map(lag).collect(),
        }
    }

    /// Reads exactly these partitions, without becoming a member of a group. Replaces an earlier assignment;
    /// partitions that are in both keep their positions. If the consumer has a group, reading starts at its
    /// committed offsets, and offsets can be committed to it.
    ///
    /// # Errors
    /// Returns [`ErrorKind::Invalid`](crate::ErrorKind::Invalid) after [`subscribe`](Self::subscribe).
    pub fn assign<T: Into<TopicPartition>>(&self, partitions: impl IntoIterator<Item = T>) -> Result<()> {
        self.shared.group.assign()?;
        let wanted: Vec<TopicPartition> = partitions.into_iter().map(Into::into).collect();
        let committed = self.shared.options.group.is_some();
        self.shared.change(|state| {
            let old = state.positions.assignment();
            state.note_losses(&self.shared.options, &LossContext::Orderly, &|tp| !wanted.contains(tp));
            state.positions.unassign(old.iter().filter(|tp| !wanted.contains(tp)));
            state.positions.assign(wanted, committed);
        });
        Ok(())
    }

    /// Returns the partitions that the consumer reads now.
    pub fn assignment(&self) -> Vec<TopicPartition> {
        self.shared.state.lock().positions.assignment()
    }

    /// Returns the next offset that the application will be given. `None` if the partition is not assigned,
    /// or while its starting offset is being looked up.
    pub fn position(&self, partition: &TopicPartition) -> Option<i64> {
        self.shared.state.lock().positions.position(partition)
    }

    /// Returns the [`position`](Self::position) together with the leader epoch of the record before it. An
    /// application that stores its progress outside of the cluster keeps this value and passes it to
    /// [`seek_to`](Self::seek_to) later.
    pub fn position_with_epoch(&self, partition: &TopicPartition) -> Option<OffsetAndMetadata> {
        let positions = &self.shared.state.lock().positions;
        positions.position(partition)?;
        let mut offsets = positions.offsets(false, &|tp| tp == partition);
        offsets.remove(partition).map(|commit| commit.position)
    }

    /// The former name of [`position_with_epoch`](Self::position_with_epoch).
    #[deprecated(note = "renamed to `position_with_epoch`")]
    pub fn place(&self, partition: &TopicPartition) -> Option<OffsetAndMetadata> {
        self.position_with_epoch(partition)
    }

    /// Returns the consumer's progress in a partition as of the last fetch, or `None` before the first one.
    pub fn lag(&self, partition: &TopicPartition) -> Option<Lag> {
        self.shared.state.lock().positions.lag(partition)
    }

    /// Returns the partitions that an error keeps from being read, each with that error. The stream returns it only
    /// once, and the other partitions continue. If a permission is missing, the consumer tries again each second.
    /// After other errors, it waits for a [`seek`](Self::seek).
    pub fn stopped(&self) -> BTreeMap<TopicPartition, Error> {
        self.shared.state.lock().positions.stopped()
    }

    /// Moves the position of a partition. Reading also resumes if an error had stopped it.
    ///
    /// With [`acknowledge_records`](super::ConsumerBuilder::acknowledge_records), no seek lets a commit pass a record
    /// that was handed out and not acknowledged, even before a rebalance. While such a record is before the new
    /// position, commits stay at it, and `close` fails with
    /// [`ErrorKind::Unacknowledged`](crate::ErrorKind::Unacknowledged). Acknowledge a record to skip it. Only a seek in
    /// [`on_assigned`](super::RebalanceListener::on_assigned) skips the records of an earlier assignment.
    ///
    /// A worker may still be processing that record. So `commit` fails in the same way only if the application has asked
    /// for the record again with a seek to its offset. [`take_lost_progress`](Self::take_lost_progress) returns any
    /// other record once it has held back commits for 10 seconds.
    ///
    /// For example, records 3 and 5 fail, and two workers seek to 3 and then to 5. Reading continues at 5, and
    /// commits stay at 3. To read failed records again, seek to the lowest of their offsets. To skip one, call
    /// `acknowledge`, `acknowledge_offset`, or `commit_offsets` with a later offset.
    ///
    /// # Errors
    /// Returns [`ErrorKind::Invalid`](crate::ErrorKind::Invalid) if the partition is not assigned or the
    /// offset is negative.
    pub fn seek(&self, partition: &TopicPartition, to: OffsetSpec) -> Result<()> {
        if let OffsetSpec::Offset(offset) = to
            && offset < 0
        {
            return Err(Error::invalid(format!("offset {offset} is invalid: offsets are not negative")));
        }
        self.note_chosen_start(partition, to);
        self.assigned(partition, |positions| positions.seek(partition, to))
    }

    fn note_chosen_start(&self, partition: &TopicPartition, start: OffsetSpec) {
        if chooses_start_of(partition) {
            self.shared.state.lock().positions.note_chosen_start(partition, start);
        }
    }

    /// Moves the position of a partition to one that [`position_with_epoch`](Self::position_with_epoch)
    /// returned earlier. If it has a leader epoch, the consumer detects whether the log was truncated below
    /// the offset since then, even if it has grown past it again, and the stream reports
    /// [`ErrorKind::Truncated`](crate::ErrorKind::Truncated) (KIP-320).
    ///
    /// # Errors
    /// Returns [`ErrorKind::Invalid`](crate::ErrorKind::Invalid) if the partition is not assigned or the
    /// offset is negative.
    pub fn seek_to(&self, partition: &TopicPartition, place: &OffsetAndMetadata) -> Result<()> {
        let Some(epoch) = place.leader_epoch.filter(|_| place.offset >= 0) else {
            return self.seek(partition, OffsetSpec::Offset(place.offset));
        };
        self.note_chosen_start(partition, OffsetSpec::Offset(place.offset));
        self.assigned(partition, |positions| positions.resume(partition, place.offset, epoch))
    }

    /// Stops handing out records of a partition. It stays assigned.
    ///
    /// # Errors
    /// Returns [`ErrorKind::Invalid`](crate::ErrorKind::Invalid) if the partition is not assigned.
    pub fn pause(&self, partition: &TopicPartition) -> Result<()> {
        self.assigned(partition, |positions| positions.set_paused(partition, true))
    }

    /// Resumes a paused partition where it was.
    ///
    /// # Errors
    /// Returns [`ErrorKind::Invalid`](crate::ErrorKind::Invalid) if the partition is not assigned.
    pub fn resume(&self, partition: &TopicPartition) -> Result<()> {
        self.assigned(partition, |positions| positions.set_paused(partition, false))
    }

    /// Returns the paused partitions.
    pub fn paused(&self) -> Vec<TopicPartition> {
        self.shared.state.lock().positions.paused()
    }

    fn assigned(&self, tp: &TopicPartition, change: impl FnOnce(&mut Positions) -> bool) -> Result<()> {
        if self.shared.change(|state| change(&mut state.positions)) {
            Ok(())
        } else {
            Err(Error::invalid(format!("partition {tp} is not assigned to this consumer")))
        }
    }

    /// Marks a record as processed, if
    /// [`ConsumerBuilder::acknowledge_records`](super::ConsumerBuilder::acknowledge_records) is on; otherwise
    /// does nothing. Records may be acknowledged in any order and from any task, also after a seek or a rebalance. If a
    /// record was handed out twice, either acknowledgement counts for both deliveries.
    pub fn acknowledge(&self, record: &ConsumerRecord) {
        self.shared.state.lock().positions.acknowledge(record);
    }

    /// Like [`acknowledge`](Self::acknowledge), for a record of which only the position is left, such as the one that
    /// [`ErrorKind::Unacknowledged`](crate::ErrorKind::Unacknowledged) names.
    pub fn acknowledge_offset(&self, partition: &TopicPartition, offset: i64) {
        self.shared.state.lock().positions.acknowledge_offset(partition, offset);
    }

    /// Returns the offsets that the group has committed for these partitions. Partitions without one are
    /// missing from the result.
    ///
    /// # Errors
    /// Returns [`ErrorKind::Invalid`](crate::ErrorKind::Invalid) without a group, and the last error if no
    /// coordinator responds within the client's operation time-out.
    pub async fn committed(
        &self,
        partitions: &[TopicPartition],
    ) -> Result<BTreeMap<TopicPartition, OffsetAndMetadata>> {
        let group = self.group_name()?;
        self.shared.client.inner.fetch_offsets(group, partitions).await
    }

    /// Returns the log start offset of a partition, which is the first offset that can be read.
    pub async fn beginning_offset(&self, partition: &TopicPartition) -> Result<i64> {
        self.offset_at(partition, OffsetSpec::Earliest).await.map(|offset| offset.unwrap_or(0))
    }

    /// Returns the offset up to which the consumer can read a partition now ([`OffsetSpec::Latest`]). The offset
    /// before it need not be a record, so compare the [`position`](Self::position) with it to see whether everything
    /// was read.
    pub async fn end_offset(&self, partition: &TopicPartition) -> Result<i64> {
        self.offset_at(partition, OffsetSpec::Latest).await.map(|offset| offset.unwrap_or(0))
    }

    /// Returns the offset that `spec` refers to in a partition, or `None` if there is no such record.
    pub async fn offset_at(&self, partition: &TopicPartition, spec: OffsetSpec) -> Result<Option<i64>> {
        Ok(self.shared.client.list_offset(partition, spec).await?.offset)
    }

    /// Returns the member id and the generation of this consumer in its group, or `None` while it is not a
    /// member.
    pub fn membership(&self) -> Option<(String, i32)> {
        let member = self.shared.group.member();
        (member.generation >= 0).then_some((member.id, member.generation))
    }
}
