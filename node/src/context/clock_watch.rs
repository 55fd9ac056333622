//! Advancing a clock in the metadata (`OffsetClock`). The Raft leader measures the time, with its monotonic clock.

use super::Context;
use std::sync::Arc;
use std::time::Duration;
use strandline_metadata::Command;

const PROPOSE_DEADLINE: Duration = Duration::from_secs(30);

/// Time for which a clock in the metadata has not advanced, as measured by this node.
#[derive(Debug, Default)]
pub struct ClockWatch {
    /// The clock's value, and this node's time when it first saw that value.
    seen: Option<(u64, u64)>,
    proposed_ms: Option<u64>,
}

impl ClockWatch {
    /// Observes the clock's value. If this node leads Raft and the clock has not advanced for `interval`, proposes the
    /// command that `advance_by` builds from that time.
    pub fn advance(
        &mut self,
        context: &Arc<Context>,
        clock_ms: u64,
        now_ms: u64,
        interval: Duration,
        advance_by: impl FnOnce(u64) -> Command,
    ) {
        if !context.raft.is_leader() {
            self.look(clock_ms, now_ms);
            return;
        }
        let Some(command) = self.due(clock_ms, now_ms, interval).map(advance_by) else { return };
        let context = context.clone();
        crate::env::spawn(async move {
            if let Err(error) = context.metadata.propose(command, PROPOSE_DEADLINE).await {
                tracing::debug!(%error, "cannot check for expiry; trying again later");
            }
        });
    }

    /// Returns the time for which the clock has not advanced. Every node measures it, so that the next leader knows it
    /// too.
    pub fn look(&mut self, clock_ms: u64, now_ms: u64) -> u64 {
        match self.seen {
            Some((seen, since)) if seen == clock_ms => now_ms.saturating_sub(since),
            _ => {
                *self = ClockWatch { seen: Some((clock_ms, now_ms)), proposed_ms: None };
                0
            }
        }
    }

    /// Returns the time that the leader adds to the clock, if a proposal is due.
    fn due(&mut self, clock_ms: u64, now_ms: u64, interval: Duration) -> Option<u64> {
        let elapsed_ms = self.look(clock_ms, now_ms);
        let asked = self.proposed_ms.map(|at| Duration::from_millis(now_ms.saturating_sub(at)));
        if Duration::from_millis(elapsed_ms) < interval || asked.is_some_and(|ago| ago < PROPOSE_DEADLINE) {
            return None;
        }
        self.proposed_ms = Some(now_ms);
        Some(elapsed_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline_metadata::{Delta, Image, MetadataVersion, machine};

    #[test]
    fn time_counts_once_across_changes_of_the_leader() {
        let interval = Duration::from_millis(10);
        let form = Command::FormCluster {
            cluster_id: uuid::Uuid::nil(),
            now_ms: 0,
            metadata_version: MetadataVersion::V2,
        };
        let mut image = Image::default();
        machine::apply(&mut image, 1, &form, &mut Delta::default());
        let mut leader = ClockWatch::default();
        let mut next = ClockWatch::default();
        assert_eq!(leader.due(0, 1000, interval), None);
        next.look(0, 7);
        let elapsed_ms = leader.due(0, 1012, interval).unwrap();
        assert_eq!(leader.due(0, 1013, interval), None, "it is on its way");
        let command = Command::ExpireOffsets { clock_ms: 0, elapsed_ms, retention_ms: 100 };
        machine::apply(&mut image, 2, &command, &mut Delta::default());
        machine::apply(&mut image, 3, &command, &mut Delta::default());
        assert_eq!(image.offset_clock.now_ms(), 12, "a late copy adds nothing");
        // The next leader counts from the moment when it saw that value, by its own clock.
        next.look(12, 20);
        assert_eq!(next.due(12, 31, interval), Some(11));
    }
}
