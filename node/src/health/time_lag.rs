//! The time lag of a reader: the age of the first record that it has not read.

use crate::context::Context;
use crate::partition::Partition;
use crate::share::scan::LogScan;
use std::ops::ControlFlow;
use std::time::Duration;
use strandline_record::{Isolation, Offset};
use tokio::time::{Instant, timeout_at};

/// Time for all lookups of one request or scrape. A slow disk or bucket must not hold up the other figures.
pub const LOOKUP_TIME: Duration = Duration::from_millis(500);

/// The first record that a reader has not read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FirstUnread {
    /// At most markers and aborted records are left.
    Nothing,
    /// A record. Unless it is committed, a transaction may still abort it.
    Record { timestamp_ms: i64, is_committed: bool },
}

impl FirstUnread {
    /// Finds the record for a reader at `next`. Returns `None` if this node cannot read it as the leader in time.
    pub async fn find(
        context: &Context,
        partition: &Partition,
        next: Offset,
        deadline: Instant,
    ) -> Option<Self> {
        if next >= partition.offsets().high_watermark {
            return Some(FirstUnread::Nothing);
        }
        if Instant::now() >= deadline {
            return None;
        }
        timeout_at(deadline, Box::pin(Self::read(context, partition, next))).await.ok()?
    }

    async fn read(context: &Context, partition: &Partition, mut next: Offset) -> Option<Self> {
        // The first scan skips aborted records. The second finds those that wait for an open transaction.
        for isolation in [Isolation::Committed, Isolation::Uncommitted] {
            let scan = LogScan::new(context, partition, isolation).await?;
            let is_committed = isolation == Isolation::Committed;
            let mut first = None;
            scan.visit(next, &mut |record| {
                first = Some(FirstUnread::Record { timestamp_ms: record.timestamp_ms, is_committed });
                ControlFlow::Break(())
            })
            .await?;
            if first.is_some() {
                return first;
            }
            next = next.max(scan.visible().end);
        }
        Some(FirstUnread::Nothing)
    }

    /// Returns the time lag, or `None` if the record has no timestamp.
    pub fn age_ms(self, wall_ms: i64) -> Option<u64> {
        match self {
            FirstUnread::Nothing => Some(0),
            FirstUnread::Record { timestamp_ms, .. } if timestamp_ms < 0 => None,
            FirstUnread::Record { timestamp_ms, .. } => {
                Some(wall_ms.saturating_sub(timestamp_ms).max(0).unsigned_abs())
            }
        }
    }
}
