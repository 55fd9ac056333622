//! Share groups: their settings, their progress, and the state of their records.

use super::Admin;
use crate::call::{CallFuture, CallResponse, Effect, Via, impl_call_response};
use crate::connection::{Channel, Connection};
use crate::error::{Error, Result};
use crate::queue::stub;
use crate::types::{TopicPartition, id_bytes};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Range;
use strandline_wire::v1::{self, queues_client::QueuesClient};

/// Maximum number of groups in one request for descriptions.
const DESCRIBED_MAX: usize = 1000;

/// Defines a struct with the fields of the message of the same name, and the conversion from that message.
/// A list of messages names their struct after `=>`.
macro_rules! from_wire {
    ($($(#[$doc:meta])* $name:ident { $($(#[$field_doc:meta])* $field:ident: $type:ty $(=> $item:ident)?,)* })*) => {$(
        $(#[$doc])*
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        #[non_exhaustive]
        pub struct $name {
            $($(#[$field_doc])* pub $field: $type,)*
        }

        impl $name {
            fn parse(wire: v1::$name) -> Self {
                $name { $($field: wire.$field$(.into_iter().map($item::parse).collect())?,)* }
            }
        }
    )*};
}

from_wire! {
    /// A share group in the result of [`Admin::list_queues`].
    QueueListing {
        /// Group id.
        group: String,
        /// Number of [members](QueueMember).
        members: u32,
        /// Topics in which the group has progress, or to which a member subscribes.
        topics: Vec<String>,
    }

    /// A share consumer of Kafka's protocol. Workers that use this crate or HTTP are not members.
    QueueMember {
        /// Id that the member has chosen.
        member_id: String,
        /// Name that the application gave itself.
        client_id: String,
        /// Address from which the member connects.
        client_host: String,
        /// Topics to which it subscribes.
        topics: Vec<String>,
    }

    /// The unfinished records of a share group in one partition.
    QueueStatus {
        /// Records that wait for a worker.
        available: u64,
        /// Records that workers hold.
        locked: u64,
        /// Released records that wait for their next delivery.
        backoff: u64,
        /// Records whose delivery time has not come.
        delayed: u64,
        /// Records whose dead letters are not written yet. [`QueueDescription::dead_jobs`] counts all failed jobs.
        dead: u64,
        /// All unfinished records.
        lag: u64,
        /// Age of the oldest unfinished record in milliseconds, if known.
        oldest_age_ms: Option<u64>,
        /// Offset of the record that holds up a full partition.
        blocking_offset: Option<i64>,
        /// The reason why dead letters cannot be written.
        letters_problem: Option<String>,
        /// The reasons why a waiting worker does not get some records.
        holds: Vec<QueueHold> => QueueHold,
        /// Up to ten records that are locked, dead, in backoff or delayed. Only [`Admin::describe_queue`]
        /// lists them.
        jobs: Vec<QueueJob> => QueueJob,
        /// Whether the figures come from saved progress alone, as in a mirror. `delayed` is then unknown.
        is_estimate: bool,
        /// Records that were deleted from the log while unfinished, since the leader's election.
        missed: u64,
    }

    /// The jobs that a share group has given up on, and that no redrive has sent again.
    DeadJobs {
        /// Number of jobs in all topics of the group.
        count: u64,
        /// The part of `count` that is in the dead-letter topic.
        letters: u64,
        /// The dead-letter topic. Without one, dead jobs are dropped, and each leader counts from its election on.
        topic: Option<String>,
        /// Whether the numbers may include letters of other groups, because a shared topic has too many to read.
        is_upper_bound: bool,
    }

    /// Records of one partition that are held back for one cause.
    QueueHold {
        /// `key`, `open-limit`, `lock-limit`, `transaction`, `clock`, `lost-session`, `unreadable`, `saves`,
        /// `suspect` or `retention`. Later releases may add causes.
        cause: String,
        /// Number of records.
        records: u64,
        /// Offset of the record for which they wait, or else of the first of them.
        offset: i64,
        /// The cause in words.
        explanation: String,
        /// Whether an operator should act. Otherwise the wait is part of normal work.
        is_fault: bool,
    }

    /// An unfinished record.
    QueueJob {
        /// Offset in its partition.
        offset: i64,
        /// `available`, `locked`, `backoff`, `delayed` or `dead`.
        state: String,
        /// Number of its deliveries, including one that is running.
        deliveries: u32,
        /// Milliseconds until its lock, backoff or delay ends.
        remaining_ms: Option<u64>,
        /// Id of the [member](QueueMember) that holds it.
        member: Option<String>,
        /// Offset of the record with the same key for which it waits.
        behind_offset: Option<i64>,
    }

    /// A setting of a group.
    GroupConfig {
        /// Key, such as `share.ordering`.
        name: String,
        /// Value in force, if there is one.
        value: Option<String>,
        /// Whether the group does not set the key.
        is_default: bool,
        /// Description of the key.
        documentation: String,
    }
}

/// A share group with its members and partitions.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueueDescription {
    /// Group id.
    pub group: String,
    /// Members of the group.
    pub members: Vec<QueueMember>,
    /// Partitions in which the group has progress, in order.
    pub partitions: Vec<QueuePartition>,
    /// The failed jobs. `None` if a leader did not respond or runs an older release, or if the user may not describe
    /// the dead-letter topic.
    pub dead_jobs: Option<DeadJobs>,
}

/// The state of a share group in one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueuePartition {
    /// The partition.
    pub partition: TopicPartition,
    /// Node id of the leader, if there is one.
    pub leader: Option<u64>,
    /// Offset below which all records are finished.
    pub start_offset: i64,
    /// The leader's figures; `None` if it did not respond.
    pub status: Option<QueueStatus>,
}

/// An operator's decision about one record, for [`Admin::settle_job`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum JobAction {
    /// The record is finished, without a dead letter.
    Accept,
    /// The record is dead. Its dead letter, if the group writes them, has the first 256 bytes of this reason.
    Reject(String),
    /// The record is available now: its lock, backoff or delay ends.
    Run,
}

impl_call_response!(
    SettleJobResponse,
    ListQueuesResponse,
    DescribeQueuesResponse,
    DescribeGroupConfigsResponse,
    ListGroupConfigsResponse,
    ExportQueueResponse
);

impl Admin {
    /// Returns all share groups, ordered by name.
    pub async fn list_queues(&self) -> Result<Vec<QueueListing>> {
        let what = "list share groups".to_owned();
        let request = v1::ListQueuesRequest {};
        let response = self.call_queues(what, Effect::ReadOnly, QueuesClient::list_queues, request).await?;
        Ok(response.queues.into_iter().map(QueueListing::parse).collect())
    }

    /// Returns a share group with its members and the figures of its partitions.
    ///
    /// # Errors
    /// `GROUP_NOT_FOUND`.
    pub async fn describe_queue(&self, group: &str) -> Result<QueueDescription> {
        self.describe_queues(&[group.to_owned()]).await?.remove(0)
    }

    /// Like [`describe_queue`](Self::describe_queue) for several groups, with one result for each.
    pub async fn describe_queues(&self, groups: &[String]) -> Result<Vec<Result<QueueDescription>>> {
        let mut described = Vec::new();
        for groups in groups.chunks(DESCRIBED_MAX) {
            let what = "describe share groups".to_owned();
            let request = v1::DescribeQueuesRequest { groups: groups.to_vec() };
            let response =
                self.call_queues(what, Effect::ReadOnly, QueuesClient::describe_queues, request).await?;
            if response.queues.len() != groups.len() {
                return Err(Error::protocol("a broker left share groups out of its response"));
            }
            described
                .extend(groups.iter().zip(response.queues).map(|(group, wire)| description(group, wire)));
        }
        Ok(described)
    }

    /// Accepts, rejects or runs the record at an offset for one group, while its workers go on. A worker that
    /// holds the record loses it. Returns the state that the record had.
    ///
    /// # Errors
    /// `GROUP_NOT_FOUND`; `REJECTED` if the offset has no unfinished record, or if it is to run before an
    /// earlier one of its key.
    pub async fn settle_job(
        &self,
        group: &str,
        partition: &TopicPartition,
        offset: i64,
        action: JobAction,
    ) -> Result<QueueJob> {
        self.client.inner.operation(self.send_action(group, partition, offset, action, false)).await
    }

    /// Like [`settle_job`](Self::settle_job), but changes nothing.
    pub async fn preview_settle_job(
        &self,
        group: &str,
        partition: &TopicPartition,
        offset: i64,
        action: JobAction,
    ) -> Result<QueueJob> {
        self.client.inner.operation(self.send_action(group, partition, offset, action, true)).await
    }

    async fn send_action(
        &self,
        group: &str,
        tp: &TopicPartition,
        offset: i64,
        action: JobAction,
        validate_only: bool,
    ) -> Result<QueueJob> {
        use v1::settle_job_request::Action;
        let (verb, action, reason) = match action {
            JobAction::Accept => ("accept", Action::Accept, String::new()),
            JobAction::Reject(reason) => ("reject", Action::Reject, reason),
            JobAction::Run => ("run", Action::Run, String::new()),
        };
        let request = v1::SettleJobRequest {
            group: group.to_owned(),
            topic_id: id_bytes(self.known(tp).await?.id),
            partition: tp.partition,
            offset,
            action: action as i32,
            reason,
            validate_only,
        };
        let inner = &self.client.inner;
        let via = Via::Leader(&tp.topic, tp.partition);
        let effect = if validate_only { Effect::ReadOnly } else { Effect::NotIdempotent };
        let call = |connection: Connection, _| stub(connection.channel).settle_job(request.clone());
        let response = inner.call_with(inner.deadline(), via, effect, call).await.map_err(|error| {
            let what = format!("{verb} offset {offset} of {tp} for group {group}");
            error.reject_unsupported().lacking("decisions about single jobs").context(what)
        })?;
        response
            .before
            .map(QueueJob::parse)
            .ok_or_else(|| Error::protocol("the leader's response lacks the job"))
    }

    /// Creates a share group unless it exists. It gets those of the settings in `defaults` that it lacks.
    ///
    /// # Errors
    /// `INVALID_CONFIG`; `INCONSISTENT_GROUP_PROTOCOL` if a consumer group has this id.
    pub async fn create_queue(&self, group: &str, defaults: BTreeMap<String, String>) -> Result<()> {
        let request = v1::CreateQueueRequest { group: group.to_owned(), defaults };
        let what = format!("create share group {group}");
        self.call_queues(what, Effect::Idempotent, QueuesClient::create_queue, request).await.map(drop)
    }

    /// Deletes a share group with its progress. A worker that is still running creates it again.
    ///
    /// # Errors
    /// `GROUP_NOT_EMPTY`, `GROUP_NOT_FOUND`.
    pub async fn delete_queue(&self, group: &str) -> Result<()> {
        let what = format!("delete share group {group}");
        let request = named(group);
        self.call_queues(what, Effect::NotIdempotent, QueuesClient::delete_queue, request).await.map(drop)
    }

    /// Returns all settings of a group, including the defaults. The group need not exist.
    pub async fn group_configs(&self, group: &str) -> Result<Vec<GroupConfig>> {
        let what = format!("settings of group {group}");
        let call = QueuesClient::describe_group_configs;
        let response = self.call_queues(what, Effect::ReadOnly, call, named(group)).await?;
        Ok(response.configs.into_iter().map(GroupConfig::parse).collect())
    }

    /// Returns the settings that were set explicitly, by group. This includes groups that do not exist yet.
    pub async fn list_group_configs(&self) -> Result<BTreeMap<String, BTreeMap<String, String>>> {
        let what = "list the settings of groups".to_owned();
        let call = QueuesClient::list_group_configs;
        let response = self.call_queues(what, Effect::ReadOnly, call, v1::ListQueuesRequest {}).await?;
        Ok(response.groups.into_iter().map(|listed| (listed.group, listed.configs)).collect())
    }

    /// Sets and removes settings of a group atomically. The group need not exist.
    ///
    /// # Errors
    /// `INVALID_CONFIG`.
    pub async fn alter_group_configs(
        &self,
        group: &str,
        set: BTreeMap<String, String>,
        unset: Vec<String>,
    ) -> Result<()> {
        let request = v1::AlterGroupConfigsRequest { group: group.to_owned(), set, unset };
        let what = format!("alter group {group}");
        self.call_queues(what, Effect::Idempotent, QueuesClient::alter_group_configs, request).await.map(drop)
    }

    /// Makes a share group begin again at these offsets, which [`reset_targets`](Self::reset_targets) can
    /// find. Delivery counts and receipts of the partitions become void. A missing group is created.
    ///
    /// # Errors
    /// `GROUP_NOT_EMPTY` if the group has members; `UNKNOWN_TOPIC_OR_PARTITION`.
    pub async fn reset_queue(&self, group: &str, offsets: BTreeMap<TopicPartition, i64>) -> Result<()> {
        let offsets = offsets.into_iter().map(|(tp, offset)| v1::QueueOffset {
            topic: tp.topic.to_string(),
            partition: tp.partition,
            offset,
        });
        let request = v1::ResetQueueRequest { group: group.to_owned(), offsets: offsets.collect() };
        let what = format!("reset share group {group}");
        self.call_queues(what, Effect::NotIdempotent, QueuesClient::reset_queue, request).await.map(drop)
    }

    /// Deletes the progress of a share group in these topics.
    ///
    /// # Errors
    /// `GROUP_NOT_EMPTY`, `GROUP_NOT_FOUND`, `UNKNOWN_TOPIC_OR_PARTITION`.
    pub async fn delete_queue_offsets(&self, group: &str, topics: Vec<String>) -> Result<()> {
        let request = v1::DeleteQueueOffsetsRequest { group: group.to_owned(), topics };
        let what = format!("delete offsets of group {group}");
        let call = QueuesClient::delete_queue_offsets;
        self.call_queues(what, Effect::NotIdempotent, call, request).await.map(drop)
    }

    /// Returns the whole progress of a share group as of one moment, with delivery counts and times. Only
    /// brokers read its format.
    ///
    /// # Errors
    /// `GROUP_NOT_FOUND`.
    pub async fn export_queue(&self, group: &str) -> Result<BTreeMap<TopicPartition, Bytes>> {
        let what = format!("export share group {group}");
        let request = named(group);
        let response = self.call_queues(what, Effect::ReadOnly, QueuesClient::export_queue, request).await?;
        let partitions =
            response.partitions.into_iter().map(|p| (TopicPartition::new(p.topic, p.partition), p.position));
        Ok(partitions.collect())
    }

    /// Returns the offsets that a share group has not finished, in each partition where it has progress. The ranges
    /// ascend, and the last one ends at `i64::MAX`. A delayed record that the group has passed is missing until it is due.
    ///
    /// # Errors
    /// `GROUP_NOT_FOUND`; a protocol error if the node runs an older release.
    pub async fn unfinished_offsets(&self, group: &str) -> Result<BTreeMap<TopicPartition, Vec<Range<i64>>>> {
        let what = format!("unfinished offsets of share group {group}");
        let request = named(group);
        let response = self.call_queues(what, Effect::ReadOnly, QueuesClient::export_queue, request).await?;
        if response.open.len() != response.partitions.len() {
            return Err(Error::protocol("the node does not report unfinished offsets; upgrade all nodes"));
        }
        let mut unfinished = BTreeMap::new();
        for (progress, open) in response.partitions.into_iter().zip(response.open) {
            let mut ranges: Vec<_> =
                open.starts.into_iter().zip(open.ends).map(|(start, end)| start..end).collect();
            ranges.push(open.next..i64::MAX);
            unfinished.insert(TopicPartition::new(progress.topic, progress.partition), ranges);
        }
        Ok(unfinished)
    }

    /// Like [`reset_queue`](Self::reset_queue), with progress from [`export_queue`](Self::export_queue).
    /// Partitions are set one after another, so after an error some may have been set.
    pub async fn import_queue(&self, group: &str, partitions: BTreeMap<TopicPartition, Bytes>) -> Result<()> {
        for (index, (tp, position)) in partitions.into_iter().enumerate() {
            let wire = v1::QueueProgress { topic: tp.topic.to_string(), partition: tp.partition, position };
            let request = v1::ImportQueueRequest { group: group.to_owned(), partitions: vec![wire] };
            let what = format!("import the progress of group {group} in {tp}");
            let done = self.call_queues(what, Effect::Idempotent, QueuesClient::import_queue, request).await;
            done.map_err(|error| if index > 0 { error.with_possible_effect() } else { error })?;
        }
        Ok(())
    }

    async fn call_queues<R: Clone + Sync, T: CallResponse>(
        &self,
        what: String,
        effect: Effect,
        method: fn(&mut QueuesClient<Channel>, R) -> CallFuture<T>,
        request: R,
    ) -> Result<T> {
        let call = |channel| method(&mut stub(channel), request.clone());
        self.client.inner.call_service(what, effect, call).await.map_err(|error| error.lacking("work queues"))
    }
}

fn named(group: &str) -> v1::QueueRequest {
    v1::QueueRequest { group: group.to_owned() }
}

fn description(group: &str, wire: v1::QueueDescription) -> Result<QueueDescription> {
    if let Some(error) = Error::from_wire(wire.error.as_ref()) {
        return Err(error.context(format_args!("describe share group {group}")));
    }
    let partitions = wire.partitions.into_iter().map(|wire| QueuePartition {
        partition: TopicPartition::new(wire.topic, wire.partition),
        leader: wire.leader,
        start_offset: wire.start_offset,
        status: wire.status.map(QueueStatus::parse),
    });
    let members = wire.members.into_iter().map(QueueMember::parse).collect();
    let dead_jobs = wire.dead_jobs.map(DeadJobs::parse);
    Ok(QueueDescription { group: group.to_owned(), members, partitions: partitions.collect(), dead_jobs })
}
