//! The task that aborts transactions after their time-outs, and lets idle transactional ids expire.

use crate::context::Context;
use crate::context::clock_watch::ClockWatch;
use crate::env::clock::every;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use strandline_core::transaction_timeouts::{ABORT_AGAIN_MS, Timeouts};
use strandline_metadata::version::TRANSACTION_LIMITS_SINCE;
use strandline_metadata::{Command, Image, Response};
use tokio::time::Instant;

/// Interval between checks. A transaction is aborted at most two of them after its time-out.
const INTERVAL: Duration = Duration::from_millis(250);
/// Shortest interval between proposals of ages or of the memory limit.
const STORE_INTERVAL_MS: u64 = 1_000;
/// Checks for expired ids within `transactional.id.expiration.ms`, and the bounds of their interval.
const EXPIRY_CHECKS: u32 = 64;
const EXPIRY_INTERVAL_MIN: Duration = Duration::from_secs(1);
const EXPIRY_INTERVAL_MAX: Duration = Duration::from_secs(600);

/// Runs until the node stops. It proposes nothing in a cluster without transactional ids.
pub async fn watch(context: Arc<Context>) {
    let mut timeouts = Timeouts::default();
    let mut clock = ClockWatch::default();
    let mut next_store_ms = 0;
    let mut interval = every(INTERVAL);
    while context.unless_stopping(interval.tick()).await.is_some() {
        let image = context.image();
        let now_ms = context.now_ms();
        let check =
            timeouts.check(&image.transactions, |id| image.coordinator(id) == Some(context.id), now_ms);
        context.meters.transactions.oldest_ms.store(check.oldest_ms, Ordering::Relaxed);
        context.meters.transactions.overdue_ms.store(check.overdue_ms, Ordering::Relaxed);
        if !check.aborts.is_empty() {
            crate::env::spawn(abort(context.clone(), check.aborts));
        }
        let may_store = now_ms >= next_store_ms && image.metadata_version >= TRANSACTION_LIMITS_SINCE;
        if may_store && !image.transactions.is_empty() && context.raft.is_leader() {
            next_store_ms = now_ms + STORE_INTERVAL_MS;
            if !check.ages.is_empty() {
                crate::env::spawn(store(context.clone(), Command::AgeTransactions { ages: check.ages }));
            }
            let max_bytes = context.config.transaction_max_bytes;
            if image.transaction_limit.max_bytes != max_bytes {
                crate::env::spawn(store(context.clone(), Command::SetTransactionLimit { max_bytes }));
            }
        }
        expire_ids(&context, &image, &mut clock, now_ms);
    }
}

async fn store(context: Arc<Context>, command: Command) {
    if let Err(error) = context.metadata.propose(command, Duration::from_millis(ABORT_AGAIN_MS)).await {
        tracing::debug!(%error, "cannot store the ages or the limit of transactions; trying again");
    }
}

async fn abort(context: Arc<Context>, aborts: Vec<Command>) {
    let began = Instant::now();
    let deadline = Duration::from_millis(ABORT_AGAIN_MS);
    let responses = match context.metadata.propose(Command::Batch(aborts.clone()), deadline).await {
        Ok(Response::Batch(responses)) => responses,
        other => {
            return tracing::debug!(?other, "cannot abort transactions after their timeouts; trying again");
        }
    };
    // The others have ended meanwhile.
    let mut ids = Vec::new();
    for (command, response) in aborts.iter().zip(responses) {
        if let (Command::AbortTransaction { id, .. }, Response::Transaction(reply)) = (command, response) {
            context.meters.transactions.count(&reply, began.elapsed());
            ids.push(id);
        }
    }
    if let Some(first) = ids.first() {
        tracing::info!(count = ids.len(), ?first, "aborted transactions after their timeouts");
    }
}

fn expire_ids(context: &Arc<Context>, image: &Image, clock: &mut ClockWatch, now_ms: u64) {
    if image.transactions.is_empty() {
        *clock = ClockWatch::default();
        return;
    }
    let expiration = context.config.transactional_id_expiration;
    let interval = (expiration / EXPIRY_CHECKS).clamp(EXPIRY_INTERVAL_MIN, EXPIRY_INTERVAL_MAX);
    let clock_ms = image.transaction_clock.now_ms();
    let expiration_ms = expiration.as_millis() as u64;
    clock.advance(context, clock_ms, now_ms, interval, |elapsed_ms| Command::ExpireTransactionalIds {
        clock_ms,
        elapsed_ms,
        expiration_ms,
    });
}
