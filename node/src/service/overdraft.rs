//! The quota for writes with `acks=0`. Their producers would not send a refused write again, and a write that waits
//! holds memory. So a write may overdraw the quota, and its connection is then not read until it is paid.
//!
//! Invariant: a connection is at most one request ahead of its quota, and no new one joins a long debt. So the rate
//! holds with any number of connections.

use super::Caller;
use crate::access::quota::{MAX_MUTE, QuotaDelay, Traffic};
use crate::error::ServeError;
use std::time::Duration;
use tokio::time::Instant;

/// The account of one Kafka connection or gRPC stream.
#[derive(Default)]
pub struct Overdraft {
    has_written: bool,
    /// The client that has overdrawn its quota, and the time at which the connection is read again.
    owed: Option<(Caller, Instant)>,
}

impl Overdraft {
    /// The longest debt that the first write of a connection may add to.
    pub const MAX_DEBT: Duration = Duration::from_secs(300);
    /// Interval between checks of a debt, which a new quota may have shortened.
    pub const STEP: Duration = Duration::from_millis(500);

    /// Counts a write, unless the debt is beyond [`MAX_MUTE`].
    pub fn admit(&mut self, caller: &Caller, bytes: usize) -> Result<QuotaDelay, ServeError> {
        let quota_delay = caller.admit(Traffic::Produced, bytes, MAX_MUTE)?;
        self.has_written |= bytes > 0;
        Ok(quota_delay)
    }

    /// Counts a write that [`admit`](Self::admit) has refused. Call [`repay`](Self::repay) before the next one.
    pub fn draw(&mut self, caller: &Caller, bytes: usize) -> Result<QuotaDelay, ServeError> {
        let limit = if self.has_written { Duration::MAX } else { Self::MAX_DEBT };
        let quota_delay = caller.admit(Traffic::Produced, bytes, limit)?;
        self.has_written = true;
        self.owed =
            Some((caller.clone(), Instant::now() + caller.debt(Traffic::Produced).saturating_sub(MAX_MUTE)));
        Ok(quota_delay)
    }

    /// Longest time that [`repay`](Self::repay) takes, if there is something to repay.
    pub fn owed(&self) -> Option<Duration> {
        self.owed.as_ref().map(|(_, until)| until.saturating_duration_since(Instant::now()))
    }

    /// Waits until the connection may be read again.
    pub async fn repay(&mut self) {
        let Some((caller, until)) = self.owed.take() else { return };
        while Instant::now() < until && caller.debt(Traffic::Produced) > MAX_MUTE {
            tokio::time::sleep_until(until.min(Instant::now() + Self::STEP)).await;
        }
    }
}
