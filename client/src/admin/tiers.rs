//! The state of topics with tiered storage.

use super::Admin;
use crate::call::{Effect, Via};
use crate::error::Result;
use crate::metadata::{Broker, TopicDescription};
use crate::types::{OffsetSpec, TopicPartition, id_bytes};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;
use strandline_wire::v1;

/// Where the records of a tiered partition are, according to its leader. Records may be in both tiers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TierDescription {
    /// First offset that clients can read.
    pub log_start: i64,
    /// First offset on the leader's disk.
    pub local_start: i64,
    /// The offset after the last uploaded record.
    pub remote_end: i64,
    /// Size on the leader's disk.
    pub local_bytes: u64,
    /// Size in the bucket.
    pub remote_bytes: u64,
    /// Size of the records that are not uploaded yet.
    pub backlog_bytes: u64,
    /// Time since this leader had last uploaded nearly everything; zero without a backlog.
    pub backlog_age: Duration,
    /// The reason why records stay on the disk beyond the local retention, in words.
    pub held_by: Option<String>,
    /// The cause, while uploads fail.
    pub upload_error: Option<String>,
    /// A description of records that the bucket should have and lacks.
    pub damage: Option<String>,
    /// Uploaded offsets that the bucket is known to lack, in order. The disks have those from the local start on.
    pub missing: Vec<Range<i64>>,
    /// Path of the newest directory of objects, below the bucket's location.
    pub last_run: Option<String>,
    /// The cause, while objects cannot be listed, replaced or deleted.
    pub upkeep_error: Option<String>,
    /// Whether the leader has compared the bucket for this response; see [`Admin::check_tier`].
    pub is_checked: bool,
}

impl TierDescription {
    /// Returns the number of offsets that only the bucket has.
    pub fn remote_only_records(&self) -> u64 {
        self.local_start.saturating_sub(self.log_start).try_into().unwrap_or(0)
    }

    fn parse(found: &v1::ListOffsetsResult) -> Option<Self> {
        let tier = found.tier.clone()?;
        Some(Self {
            log_start: tier.log_start,
            local_start: tier.local_start,
            remote_end: tier.remote_end,
            local_bytes: found.size_bytes?,
            remote_bytes: tier.remote_bytes,
            backlog_bytes: tier.backlog_bytes,
            backlog_age: Duration::from_millis(tier.backlog_age_ms),
            held_by: tier.held_by,
            upload_error: tier.upload_error,
            damage: tier.damage,
            missing: tier.missing.iter().map(|offsets| offsets.from..offsets.to).collect(),
            last_run: tier.last_run,
            upkeep_error: tier.upkeep_error,
            is_checked: tier.checked,
        })
    }
}

impl TopicDescription {
    /// Returns whether the topic has `remote.storage.enable=true`.
    pub fn is_tiered(&self) -> bool {
        self.configs.get("remote.storage.enable").is_some_and(|value| value == "true")
    }
}

impl Admin {
    /// Like [`log_sizes`](Self::log_sizes), for the state of tiered storage. Partitions of other topics are left
    /// out.
    pub async fn describe_tiers(
        &self,
        brokers: &[Broker],
        topics: &[TopicDescription],
        within: Duration,
    ) -> BTreeMap<TopicPartition, TierDescription> {
        self.ask_leaders(brokers, topics, within, true, TierDescription::parse).await
    }

    /// Lets the leader of a partition compare the bucket with the metadata, and returns the state after that.
    /// `None` if the topic is not tiered, or if the user may not describe the cluster.
    pub async fn check_tier(&self, partition: &TopicPartition) -> Result<Option<TierDescription>> {
        let inner = &self.client.inner;
        let tp = partition;
        let topic = inner.topic(&tp.topic, false).await?;
        let what = format!("check the objects of {tp}");
        let via = Via::Leader(&tp.topic, tp.partition);
        let response = inner
            .call(what, via, Effect::ReadOnly, |mut wire, leader_epoch| {
                wire.list_offsets(v1::ListOffsetsRequest {
                    partitions: vec![v1::ListOffsetsPartition {
                        topic_id: id_bytes(topic.id),
                        partition: tp.partition,
                        leader_epoch,
                        timestamp_ms: OffsetSpec::Earliest.wire(),
                        unread_from: None,
                    }],
                    with_sizes: true,
                    check_bucket: true,
                    isolation: crate::Isolation::Uncommitted.wire(),
                })
            })
            .await?;
        Ok(response.partitions.first().and_then(TierDescription::parse))
    }
}
