//! Expiry of unused committed offsets (KIP-211). The metadata decides which ones expire. The Raft leader
//! measures the time, with its monotonic clock.

use super::Groups;
use crate::context::Context;
use std::sync::Arc;
use std::time::Duration;
use strandline_metadata::{Command, Image, MetadataVersion};

/// Kafka's default: 7 days.
const DEFAULT_RETENTION: Duration = Duration::from_secs(7 * 24 * 3600);
const PROPOSE_DEADLINE: Duration = Duration::from_secs(30);

/// Time for which the offset clock in the metadata has not advanced, as measured by this node.
#[derive(Debug, Default)]
pub(super) struct Watch {
    /// The offset clock's value, and this node's time when it first saw that value.
    seen: Option<(u64, u64)>,
    proposed_ms: Option<u64>,
}

impl Watch {
    /// Returns the time for which the offset clock has not advanced. Every node measures it, so that the next
    /// leader knows it too.
    fn look(&mut self, image: &Image, now_ms: u64) -> u64 {
        let clock_ms = image.offset_clock.now_ms();
        match self.seen {
            Some((seen, since)) if seen == clock_ms => now_ms.saturating_sub(since),
            _ => {
                *self = Watch { seen: Some((clock_ms, now_ms)), proposed_ms: None };
                0
            }
        }
    }

    /// Returns the leader's next proposal, if it is due.
    fn due(
        &mut self,
        image: &Image,
        now_ms: u64,
        interval: Duration,
        retention: Duration,
    ) -> Option<Command> {
        let elapsed_ms = self.look(image, now_ms);
        let asked = self.proposed_ms.map(|at| Duration::from_millis(now_ms.saturating_sub(at)));
        if Duration::from_millis(elapsed_ms) < interval || asked.is_some_and(|ago| ago < PROPOSE_DEADLINE) {
            return None;
        }
        self.proposed_ms = Some(now_ms);
        let retention_ms = retention.as_millis() as u64;
        Some(Command::ExpireOffsets { clock_ms: image.offset_clock.now_ms(), elapsed_ms, retention_ms })
    }
}

/// Returns the retention time; `None` keeps offsets forever.
fn retention(context: &Context, image: &Image) -> Option<Duration> {
    let configured = context.config.offsets_retention_minutes;
    let configured = configured.map(|minutes| Duration::from_secs(60 * u64::from(minutes.get())));
    configured.or(image.offsets_expire.then_some(DEFAULT_RETENTION))
}

impl Groups {
    /// Proposes to expire offsets, if that is due. Called with every tick.
    pub(super) fn expire_offsets(self: &Arc<Self>, image: &Image, now_ms: u64) {
        let Some(retention) = retention(&self.context, image) else { return };
        let interval = self.context.config.offsets_retention_check_interval;
        let mut watch = self.expiry.lock();
        if !self.context.raft.is_leader() || image.metadata_version < MetadataVersion::V2 {
            watch.look(image, now_ms);
            return;
        }
        let Some(command) = watch.due(image, now_ms, interval, retention) else { return };
        let context = self.context.clone();
        tokio::spawn(async move {
            if let Err(error) = context.metadata.propose(command, PROPOSE_DEADLINE).await {
                tracing::debug!(%error, "cannot check committed offsets for expiry; trying again later");
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline_metadata::{Delta, machine};

    #[test]
    fn time_counts_once_across_changes_of_the_leader() {
        let (interval, retention) = (Duration::from_millis(10), Duration::from_millis(100));
        let form = Command::FormCluster {
            cluster_id: uuid::Uuid::nil(),
            now_ms: 0,
            metadata_version: MetadataVersion::V2,
        };
        let mut image = Image::default();
        machine::apply(&mut image, 1, &form, &mut Delta::default());
        let (mut leader, mut next) = (Watch::default(), Watch::default());
        assert_eq!(leader.due(&image, 1000, interval, retention), None);
        next.look(&image, 7);
        let command = leader.due(&image, 1012, interval, retention).unwrap();
        assert_eq!(leader.due(&image, 1013, interval, retention), None, "it is on its way");
        machine::apply(&mut image, 2, &command, &mut Delta::default());
        machine::apply(&mut image, 3, &command, &mut Delta::default());
        assert_eq!(image.offset_clock.now_ms(), 12, "a late copy adds nothing");
        // The next leader counts from the moment when it saw that value, by its own clock.
        next.look(&image, 20);
        let Some(Command::ExpireOffsets { clock_ms, elapsed_ms, .. }) =
            next.due(&image, 31, interval, retention)
        else {
            panic!("it is time")
        };
        assert_eq!((clock_ms, elapsed_ms), (12, 11));
    }
}
