//! Finds the offsets up to which a backup copies the partitions.
//!
//! An open transaction hides all later records, also the committed results of offsets that the backup has read. So the
//! backup reads all high watermarks first, and then waits until each last stable offset has reached its own.

use crate::copy::{PAUSE, latest};
use crate::failure::Failure;
use crate::{Progress, count};
use futures::stream::{self, StreamExt};
use std::collections::BTreeMap;
use std::time::Duration;
use strandline_client::{Admin, Isolation, TopicPartition};
use tokio::time::Instant;

/// Partitions that are asked for at the same time.
const REQUESTS_AT_ONCE: usize = 16;
/// The clients' default time-out, which stands for the transactions that the user may not list.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);

/// The offsets that decide how far a partition is copied.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EndOffsets {
    /// The high watermark when the backup began.
    high_watermark: i64,
    /// A later last stable offset, at which the copy ends.
    pub(crate) stable: i64,
}

impl EndOffsets {
    /// Names the records that existed at the beginning, and that a transaction keeps out of the copy.
    pub(crate) fn lack(&self) -> Option<String> {
        (self.stable < self.high_watermark).then(|| {
            format!(
                "a transaction that did not end hid the offsets {} to {}",
                self.stable,
                self.high_watermark - 1
            )
        })
    }
}

/// Returns the ends of the partitions. The cluster ends each transaction by its time-out, so the wait lasts at most for
/// the longest one, and `patience` for the markers.
pub(crate) async fn read(
    admin: &Admin,
    mut waiting: Vec<TopicPartition>,
    patience: Duration,
    progress: &dyn Fn(Progress<'_>),
) -> BTreeMap<TopicPartition, Result<EndOffsets, Failure>> {
    let high_watermarks = latest_of(&admin.with_isolation(Isolation::Uncommitted), &waiting).await;
    let begin = |high_watermark| EndOffsets { high_watermark, stable: 0 };
    let mut ends: BTreeMap<_, _> =
        high_watermarks.into_iter().map(|(tp, end)| (tp, end.map(begin))).collect();
    waiting.retain(|tp| ends[tp].is_ok());
    let began = Instant::now();
    let mut limit = None;
    loop {
        for (tp, stable) in latest_of(admin, &waiting).await {
            let end = ends[&tp].clone().and_then(|end| Ok(EndOffsets { stable: stable?, ..end }));
            ends.insert(tp, end);
        }
        waiting.retain(|tp| ends[tp].as_ref().is_ok_and(|end| end.lack().is_some()));
        if waiting.is_empty() || limit.is_some_and(|limit| began.elapsed() >= limit) {
            return ends;
        }
        if limit.is_none() && began.elapsed() >= patience {
            let timeout = longest_timeout(admin).await;
            limit = Some(timeout.saturating_add(patience));
            progress(Progress::Warning(&format!(
                "waiting up to {timeout:?} for open transactions in {}, such as {}; `strandline txn list` shows them",
                count(waiting.len(), "partition"),
                waiting[0]
            )));
        }
        tokio::time::sleep(PAUSE).await;
    }
}

async fn latest_of(
    admin: &Admin,
    partitions: &[TopicPartition],
) -> Vec<(TopicPartition, Result<i64, Failure>)> {
    let calls = stream::iter(partitions).map(|tp| async move { (tp.clone(), latest(admin, tp).await) });
    calls.buffer_unordered(REQUESTS_AT_ONCE).collect().await
}

async fn longest_timeout(admin: &Admin) -> Duration {
    let listed = admin.list_transactions().await.unwrap_or_default();
    let open = listed.iter().filter(|transaction| transaction.start_time_ms.is_some());
    open.map(|transaction| transaction.timeout).fold(DEFAULT_TIMEOUT, Duration::max)
}
