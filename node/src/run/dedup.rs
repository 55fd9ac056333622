//! Idempotency keys of all partitions: reading them after a restart ([`PartitionLog::catch_up_dedup`]) and saving
//! them for the next one. Every replica does both, so that the next leader has them too. The delivery times
//! of delayed records are saved with them.
//!
//! Invariants: one piece of one partition is read at a time, so that other work does not wait for long; a
//! partition whose log cannot be read is skipped, and its damage is reported in the usual way.
//!
//! [`PartitionLog::catch_up_dedup`]: strandline_storage::PartitionLog::catch_up_dedup

use crate::context::Context;
use crate::env::clock::every;
use crate::membership::session::Session;
use crate::partition::broker::Broker;
use std::sync::Arc;
use std::time::Duration;

/// Bytes read at once.
const PIECE_BYTES: usize = 1 << 20;
/// Interval between searches for partitions with keys to read, while any topic has a `dedup.key`.
const SEARCH_INTERVAL: Duration = Duration::from_millis(200);
/// Interval between saves.
const SAVE_MS: u64 = 1_000;

pub async fn keep_keys(context: Arc<Context>, broker: Arc<Broker>, session: Arc<Session>) {
    let mut interval = every(SEARCH_INTERVAL);
    let mut saved_at = 0;
    while context.unless_stopping(interval.tick()).await.is_some() {
        let partitions = broker.keyed_partitions();
        let report = || {
            let lacking = partitions.iter().filter(|partition| partition.lacks_keys()).count();
            session.lacks_keys(lacking as u64);
        };
        report();
        if partitions.is_empty() {
            context.unless_stopping(broker.keyed_partition_added()).await;
            continue;
        }
        for partition in partitions.iter().filter(|partition| partition.has_keys_to_read()) {
            while !context.stopping.is_cancelled() && partition.read_keys(PIECE_BYTES).await {
                tokio::task::yield_now().await;
            }
            report();
        }
        if context.now_ms().saturating_sub(saved_at) >= SAVE_MS {
            saved_at = context.now_ms();
            for partition in &partitions {
                while !context.stopping.is_cancelled()
                    && (partition.save_keys().await || partition.save_due_times().await)
                {
                    tokio::task::yield_now().await;
                }
            }
        }
    }
}
