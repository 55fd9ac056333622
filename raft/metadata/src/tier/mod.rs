//! Tiered storage: which records are in the bucket, and which prefixes of the bucket await their deletion.
//!
//! For each partition the image has the log start, the *runs*, and the leader epochs of their records. A run is a
//! directory of up to 500 objects of one leader. An entry for each object would grow without bound, and one listing
//! finds an offset or a time in a run.
//! * An object is a range of offsets and not a segment, because replicas close their segments at different offsets
//!   (KAFKA-15168). It lists all aborted transactions that overlap it, so no reader searches later objects
//!   (KAFKA-16780).
//! * The number of a run has a time and a random part, because leader epochs repeat when an older copy of the cluster's
//!   data is put back.
//! * The bucket's id is in the name of its object, so that a late put cannot overwrite it.
//! * Raft's leader counts the age of a deleted tier, so that a wrong clock deletes no object early.

mod log;

use crate::configs::is_tiered;
use crate::image::Image;
use rpds::RedBlackTreeMapSync as Map;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use strandline_record::{LeaderEpoch, Offset, TierId, TopicId, TopicPartition};
use uuid::Uuid;

pub use crate::configs::TierSettings;
pub use crate::version::{TIERS_SINCE, UNDATED_UPLOADS_SINCE};
pub use log::{RemoteLog, Run};

/// No further topic is tiered while [`Tiers::bytes`] is above this.
pub const MAX_TIER_BYTES: u64 = 128 << 20;

/// The agreed state of tiered storage.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tiers {
    /// Names the object by which nodes recognise the cluster's bucket.
    pub bucket: Option<Uuid>,
    /// One entry for each partition of a tiered topic.
    pub logs: Map<TopicPartition, Arc<RemoteLog>>,
    /// Tiers that have ended, and whose objects may still exist.
    pub deleted: Map<(TopicId, TierId), DeletedTier>,
}

/// The remains of a topic that was deleted, or whose tiering was disabled.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletedTier {
    /// The topic's name, for messages.
    pub name: Arc<str>,
    /// A lower bound of the time since then. It is counted, so that a wrong clock deletes nothing early.
    pub age_ms: u64,
}

/// A change of [`Tiers`]. A command for a partition is rejected with `StalePartition` unless `tier` and
/// `leader_epoch` are current, and with `Invalid` for its other conditions. It leaves the partition epoch alone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TierCommand {
    /// Adds uploaded objects with [`RemoteLog::add`]. A repetition is rejected.
    AddRemote {
        tp: TopicPartition,
        tier: TierId,
        leader_epoch: LeaderEpoch,
        /// Must be [`RemoteLog::end`].
        after: Offset,
        /// Describes only the added objects. Its name must have `leader_epoch`.
        run: Run,
        /// The leader epochs of their records, each with its first offset.
        epochs: Vec<(LeaderEpoch, Offset)>,
    },
    /// Raises the log start with [`RemoteLog::trim`].
    TrimRemote {
        tp: TopicPartition,
        tier: TierId,
        leader_epoch: LeaderEpoch,
        start: Offset,
        first: Option<Run>,
    },
    /// Lowers the remote end with [`RemoteLog::cut`] during a link's rewind. Rejected if this leader has
    /// uploaded beyond `end`, because the command is then a late copy.
    RewindRemote { tp: TopicPartition, tier: TierId, leader_epoch: LeaderEpoch, end: Offset },
    /// Sets [`Tiers::bucket`]. It can be replaced only while no topic is tiered.
    SetBucket { id: Uuid },
    /// Raises [`DeletedTier::age_ms`]. Unknown tiers and lower ages are skipped.
    AgeDeletedTiers { ages: Vec<(TopicId, TierId, u64)> },
    /// Removes a [`DeletedTier`], if it exists, after its objects were deleted.
    ForgetTier { topic: TopicId, tier: TierId },
    /// Gives the undated runs a time with [`RemoteLog::date`].
    DateRemote {
        tp: TopicPartition,
        tier: TierId,
        leader_epoch: LeaderEpoch,
        /// The remote end at `time_ms`, so that a late copy dates no later uploads.
        end: Offset,
        time_ms: i64,
    },
}

impl Tiers {
    /// Approximate memory used by all runs and epochs.
    pub fn bytes(&self) -> u64 {
        self.logs.values().map(|log| 64 * log.runs.len() as u64 + 16 * log.epochs.len() as u64).sum()
    }
}

impl Image {
    /// The remote part of a partition; `None` unless its topic is tiered.
    pub fn remote_log(&self, tp: TopicPartition) -> Option<&Arc<RemoteLog>> {
        self.tiers.logs.get(&tp)
    }

    pub(crate) fn check_tiers(&self) -> Result<(), String> {
        let tiered = self.topics.values().filter(|topic| is_tiered(&topic.configs));
        if tiered.map(|topic| topic.partitions as usize).sum::<usize>() != self.tiers.logs.size() {
            return Err("tiered topics and remote logs do not match".to_owned());
        }
        for (tp, log) in &self.tiers.logs {
            let is_live = self.topics.get(&tp.topic).is_some_and(|topic| is_tiered(&topic.configs))
                && self.partitions.contains_key(tp)
                && !self.tiers.deleted.contains_key(&(tp.topic, log.tier));
            if !is_live || !log.is_ordered() {
                return Err(format!("the remote log of {tp} has no tiered partition, or is out of order"));
            }
        }
        Ok(())
    }
}
