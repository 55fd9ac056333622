//! Expiry of unused committed offsets (KIP-211). The metadata decides which ones expire.

use super::Groups;
use crate::context::Context;
use std::sync::Arc;
use std::time::Duration;
use strandline_metadata::version::OFFSET_EXPIRY_SINCE;
use strandline_metadata::{Command, Image};

/// Kafka's default: 7 days.
const DEFAULT_RETENTION: Duration = Duration::from_secs(7 * 24 * 3600);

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
        let clock_ms = image.offset_clock.now_ms();
        let retention_ms = retention.as_millis() as u64;
        let mut watch = self.expiry.lock();
        if image.metadata_version < OFFSET_EXPIRY_SINCE {
            watch.look(clock_ms, now_ms);
            return;
        }
        let expire = |elapsed_ms| Command::ExpireOffsets { clock_ms, elapsed_ms, retention_ms };
        watch.advance(&self.context, clock_ms, now_ms, interval, expire);
    }
}
