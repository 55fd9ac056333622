//! Offsets and records of the other cluster's partitions.

use super::{Remote, RemoteError, Target};
use crate::requests::{fetch, topic_name};
use futures::future::{BoxFuture, join_all};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::{BrokerId, ListOffsetsRequest};
use std::collections::{BTreeMap, BTreeSet};

/// In place of a timestamp, asks for the end: the high watermark, or the last stable offset with
/// [`Isolation::Committed`].
pub const LATEST: i64 = -1;
/// In place of a timestamp, asks for the log start offset.
pub const EARLIEST: i64 = -2;

/// Whether a read ends at the first open transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Isolation {
    Uncommitted = 0,
    Committed = 1,
}

/// An offset from [`Remote::list_offsets`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListedOffset {
    /// -1 if no record is as late as the timestamp. Never negative for [`LATEST`] and [`EARLIEST`].
    pub offset: i64,
    /// Timestamp of the record that was found, or -1.
    pub timestamp: i64,
}

type OffsetsByPartition<'a> = BTreeMap<(&'a str, i32), Result<ListedOffset, RemoteError>>;

impl Remote {
    /// Returns for each partition, in the given order, the first offset whose timestamp is at least `timestamp`, or
    /// the offset for [`LATEST`] or [`EARLIEST`]. Sends one request to each leader.
    #[inline(never)]
    pub fn list_offsets<'a>(
        &'a self,
        partitions: &'a [(&'a str, i32)],
        timestamp: i64,
        isolation: Isolation,
    ) -> BoxFuture<'a, Vec<Result<ListedOffset, RemoteError>>> {
        Box::pin(async move {
            let refreshed = self.refresh(partitions).await;
            let mut found = OffsetsByPartition::new();
            let mut by_leader = BTreeMap::<i32, BTreeSet<(&str, i32)>>::new();
            for &(topic, index) in partitions {
                let leader = self.cache.lock().leader(topic, index);
                match (leader, &refreshed) {
                    (Some(Ok(leader)), _) => {
                        by_leader.entry(leader).or_default().insert((topic, index));
                    }
                    (_, Err(error)) => drop(found.insert((topic, index), Err(error.clone()))),
                    (Some(Err(code)), _) => drop(found.insert((topic, index), Err(RemoteError::Code(code)))),
                    (None, _) => {}
                }
            }
            let mut calls = Vec::new();
            for (leader, led) in &by_leader {
                calls.push(self.list_at(*leader, led, timestamp, isolation));
            }
            found.extend(join_all(calls).await.into_iter().flatten());
            let missing = Err(RemoteError::Code(ResponseError::LeaderNotAvailable));
            partitions.iter().map(|partition| found.get(partition).unwrap_or(&missing).clone()).collect()
        })
    }

    async fn list_at<'a>(
        &self,
        leader: i32,
        partitions: &BTreeSet<(&'a str, i32)>,
        timestamp: i64,
        isolation: Isolation,
    ) -> OffsetsByPartition<'a> {
        let mut topics: Vec<ListOffsetsTopic> = Vec::new();
        for &(topic, index) in partitions {
            let asked = ListOffsetsPartition::default().with_partition_index(index).with_timestamp(timestamp);
            match topics.last_mut().filter(|last| last.name.as_str() == topic) {
                Some(last) => last.partitions.push(asked),
                None => topics.push(
                    ListOffsetsTopic::default().with_name(topic_name(topic)).with_partitions(vec![asked]),
                ),
            }
        }
        let request = ListOffsetsRequest::default()
            .with_replica_id(BrokerId(-1))
            .with_isolation_level(isolation as i8)
            .with_topics(topics);
        let response = self.call(Target::Broker(leader), 2..=7, &request).await;
        let mut responses = BTreeMap::new();
        for topic in response.iter().flat_map(|response| &response.topics) {
            responses
                .extend(topic.partitions.iter().map(|one| ((topic.name.as_str(), one.partition_index), one)));
        }
        let mut found = OffsetsByPartition::new();
        for &(topic, index) in partitions {
            let unavailable = RemoteError::Code(ResponseError::OffsetNotAvailable);
            let listed = match responses.get(&(topic, index)) {
                None => Err(response.as_ref().err().cloned().unwrap_or(unavailable)),
                Some(one) if one.error_code == 0 && one.offset < 0 && timestamp < 0 => Err(unavailable),
                Some(one) => RemoteError::check(one.error_code)
                    .map(|()| ListedOffset { offset: one.offset.max(-1), timestamp: one.timestamp }),
            };
            if listed.as_ref().is_err_and(RemoteError::is_transient) {
                self.forget(Target::Leader(topic, index));
            }
            found.insert((topic, index), listed);
        }
        found
    }

    /// Reads about `max_bytes` of a partition from `offset` on, but at least one batch. Does not wait for new
    /// records. The first batch may begin before `offset`, and the last one may be cut off.
    ///
    /// # Errors
    /// [`RemoteError::Code`] with the partition's error, such as OFFSET_OUT_OF_RANGE, or with
    /// THROTTLING_QUOTA_EXCEEDED; the next fetch then waits as long as the quota demands.
    pub async fn fetch(
        &self,
        topic: &str,
        partition: i32,
        offset: i64,
        max_bytes: i32,
        isolation: Isolation,
    ) -> Result<PartitionData, RemoteError> {
        let target = Target::Leader(topic, partition);
        let mut request =
            fetch(topic, partition, offset).with_max_bytes(max_bytes).with_isolation_level(isolation as i8);
        request.topics[0].partitions[0].partition_max_bytes = max_bytes;
        // Version 5 added the log start offset; version 13 needs topic ids.
        let response = self.call(target, 5..=12, &request).await?;
        RemoteError::check(response.error_code)?;
        let mut responses = response.responses.into_iter().filter(|fetched| fetched.topic.as_str() == topic);
        let data =
            responses.next().and_then(|t| t.partitions.into_iter().find(|p| p.partition_index == partition));
        // A throttled response has no partitions.
        let data = data.ok_or(RemoteError::Code(ResponseError::ThrottlingQuotaExceeded))?;
        let checked = RemoteError::check(data.error_code);
        if checked.as_ref().is_err_and(RemoteError::is_transient) {
            self.forget(target);
        }
        checked.map(|()| data)
    }
}
