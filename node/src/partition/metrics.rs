//! Values of a replica for the metrics page.

use super::repair::DamagedRange;
use super::{Partition, RoleState};
use crate::context::meters::TopicMeters;
use std::sync::Arc;
use strandline_record::{BrokerId, LeaderEpoch, Offset, TopicPartition};

/// A replica at one moment.
#[derive(Clone, Debug)]
pub struct PartitionMetrics {
    pub tp: TopicPartition,
    pub topic: Arc<str>,
    pub log_start: Offset,
    pub high_watermark: Offset,
    pub log_end: Offset,
    /// End of the records that readers of committed records may read.
    pub stable_end: Offset,
    /// Leader epoch of its role; `None` without a role.
    pub leader_epoch: Option<LeaderEpoch>,
    pub size_bytes: u64,
    pub damaged: bool,
    pub damaged_ranges: Vec<DamagedRange>,
    pub leading: Option<LeaderMetrics>,
}

/// Values that only the leader knows.
#[derive(Clone, Debug)]
pub struct LeaderMetrics {
    pub isr: usize,
    pub min_insync: usize,
    /// Records that each follower has not yet stored durably; `None` for one that has acknowledged nothing in
    /// this leader epoch.
    pub followers: Vec<(BrokerId, Option<i64>)>,
}

impl Partition {
    pub fn meters(&self) -> &Arc<TopicMeters> {
        &self.meters
    }

    pub fn metrics(&self) -> PartitionMetrics {
        let offsets = self.offsets();
        // A scrape must not make the log read its transactions from disk. Until they are loaded, it shows no lag.
        let stable_end =
            self.log.cached_last_stable_offset(offsets.high_watermark).unwrap_or(offsets.high_watermark);
        let (leader_epoch, leading) = {
            let state = self.state.view();
            match &state.role {
                RoleState::Idle => (None, None),
                RoleState::Follower(following) => (Some(following.core.epoch()), None),
                RoleState::Leader(leading) => {
                    let states = leading.core.replica_states(self.context.now_ms());
                    let followers = states.iter().filter(|replica| !replica.is_leader);
                    let reading = LeaderMetrics {
                        isr: leading.core.committed_isr().len(),
                        min_insync: leading.core.min_insync(),
                        followers: followers.map(|replica| (replica.broker, replica.lag)).collect(),
                    };
                    (Some(leading.core.epoch()), Some(reading))
                }
            }
        };
        PartitionMetrics {
            tp: self.tp,
            topic: self.topic.clone(),
            log_start: offsets.log_start,
            high_watermark: offsets.high_watermark,
            log_end: offsets.log_end,
            stable_end,
            leader_epoch,
            size_bytes: self.log.size_bytes(),
            damaged: offsets.damaged,
            damaged_ranges: self.damaged_ranges(),
            leading,
        }
    }
}
