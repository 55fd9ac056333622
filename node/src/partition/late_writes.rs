//! The report of batches that wait long for their acknowledgement, with the party that they wait for.

use super::Partition;
use super::leading::{LeaderState, PendingProduce};
use std::time::Duration;
use strandline_limits::{AffectedClients, Bottleneck, Impact, Limit, Owner};
use strandline_record::{Acks, BrokerId};

/// A batch that has waited for this time is late.
const LATE_MS: u64 = 1000;

/// The part of one batch's wait that ticks have seen, and the part that they have reported.
#[derive(Debug, Default)]
pub struct ObservedWait {
    since_ms: Option<u64>,
    reported_ms: u64,
}

impl ObservedWait {
    /// Adds the wait since the last report to `impact`, if the batch is late.
    fn observe(&mut self, now_ms: u64, impact: &mut Impact) {
        let waited_ms = now_ms.saturating_sub(*self.since_ms.get_or_insert(now_ms));
        if waited_ms < LATE_MS {
            return;
        }
        impact.delayed += u64::from(self.reported_ms == 0);
        impact.total_wait += Duration::from_millis(waited_ms.saturating_sub(self.reported_ms));
        impact.longest_wait = impact.longest_wait.max(Duration::from_millis(waited_ms));
        self.reported_ms = waited_ms;
    }
}

impl Partition {
    /// Reports the late batches of a leader. Call it at each tick.
    pub(super) fn report_late_writes(&self, leading: &mut LeaderState, now_ms: u64) {
        let mut for_journal = Impact::default();
        let mut for_followers = Impact::default();
        for PendingProduce { end, observed, .. } in
            leading.waiting_all.iter_mut().chain(&mut leading.waiting_leader)
        {
            let is_durable_locally = leading.core.is_acknowledged(Acks::Leader, *end);
            observed.observe(now_ms, if is_durable_locally { &mut for_followers } else { &mut for_journal });
        }
        if !for_journal.total_wait.is_zero() {
            // Without a backlog, the disk is slow by itself.
            let owner = self.context.journal_room.largest_owner().unwrap_or(Owner::Node(self.context.id.0));
            self.report_wait(Limit::Journal, owner, for_journal);
        }
        if !for_followers.total_wait.is_zero() {
            let owner = self.awaited_follower(leading, now_ms).map_or(Owner::Unknown, |id| Owner::Node(id.0));
            self.report_wait(Limit::Followers, owner, for_followers);
        }
    }

    /// Returns the follower that has been behind for longest, or one without which the ISR is too small.
    fn awaited_follower(&self, leading: &LeaderState, now_ms: u64) -> Option<BrokerId> {
        let isr = leading.core.committed_isr();
        let waits = leading.core.waits(now_ms).filter(|(id, waited_ms)| *waited_ms > 0 && isr.contains(id));
        if let Some((slowest, _)) = waits.max_by_key(|(_, waited_ms)| *waited_ms) {
            return Some(slowest);
        }
        let image = self.context.image();
        image.partition(self.tp)?.replicas.iter().copied().find(|id| !isr.contains(id))
    }

    fn report_wait(&self, limit: Limit, owner: Owner, impact: Impact) {
        let affected = AffectedClients::Partition(self.topic.clone(), self.tp.partition.0);
        self.context.bottlenecks.add(Bottleneck { limit, owner, affected }, impact);
    }
}
