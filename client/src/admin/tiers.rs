//! The state of topics with tiered storage.

use super::Admin;
use crate::metadata::{Broker, TopicDescription};
use crate::types::TopicPartition;
use std::collections::BTreeMap;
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
}
