//! Limits that cause a loss for clients. Each has a counter in the metrics. While the counter grows, the limit
//! is a problem of the node, and so is in the log, in `cluster doctor` and on the dashboard.

use crate::context::Context;
use crate::env::clock::every;
use std::sync::Arc;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(2);
/// Time for which a limit is reported after its last loss.
const REPORTED_MS: u64 = 3_600_000;
/// Use of `transaction.max.bytes` from which it is reported before any loss.
const NEARLY_FULL_PERCENT: u64 = 90;

struct Limit {
    key: &'static str,
    total: fn(&Context) -> u64,
    /// The loss after its number, its effect and the cure.
    text: fn(&Context) -> String,
}

const LIMITS: [Limit; 5] = [
    Limit {
        key: "limit:transactional-ids",
        total: |context| context.image().transaction_limit.dropped,
        text: |context| {
            let example = context.image().transaction_limit.example.clone().unwrap_or_default();
            let start: String = example.chars().take(60).collect();
            format!(
                "unused transactional ids were dropped before they expired; a producer that uses one again fails. Let \
                 the application with ids like {} reuse them, or raise transaction.max.bytes",
                strandline_wire::shell::word(&start)
            )
        },
    },
    Limit {
        key: "limit:dedup-keys",
        total: |context| context.store.evicted_keys(),
        text: |_| {
            "idempotency keys were forgotten before their window ended; a record that is sent again is stored twice. \
             Raise dedup.max.keys, or shorten dedup.window.ms".to_owned()
        },
    },
    Limit {
        key: "limit:http-responses",
        total: |context| context.meters.evicted_responses.get(),
        text: |_| {
            "responses for an Idempotency-Key were dropped before their window ended; a retry is carried out again. \
             They are limited by http.idempotency.max.keys and to 32 MiB: shorten http.idempotency.window.ms, or use a \
             topic with dedup.key".to_owned()
        },
    },
    Limit {
        key: "limit:forgotten-producers",
        total: |context| context.store.evicted_producers(),
        text: |_| {
            "idle producers were forgotten before they expired, because a partition has too many; a batch that one of \
             them repeats is stored twice. Let applications reuse their producers".to_owned()
        },
    },
    Limit {
        key: "limit:refused-producers",
        total: |context| context.meters.refused_producers.get(),
        text: |_| {
            "batches of new producers were refused, because a partition has too many active ones. The node's log \
             names the partition and the user with the most; let that application reuse its producers".to_owned()
        },
    },
];

/// The recent growth of a counter.
#[derive(Debug, Default)]
struct Losses {
    total: u64,
    recent: u64,
    last_ms: u64,
}

impl Losses {
    /// Returns the losses since the counter last stood still for [`REPORTED_MS`].
    fn update(&mut self, total: u64, now_ms: u64) -> u64 {
        if total > self.total {
            *self = Losses { total, recent: self.recent + (total - self.total), last_ms: now_ms };
        } else if now_ms >= self.last_ms + REPORTED_MS {
            self.recent = 0;
        }
        self.recent
    }
}

/// Runs until the node stops.
pub async fn watch(context: Arc<Context>) {
    let mut all = LIMITS.map(|limit| (Losses { total: (limit.total)(&context), ..Losses::default() }, limit));
    let mut interval = every(INTERVAL);
    while context.unless_stopping(interval.tick()).await.is_some() {
        for (losses, limit) in &mut all {
            match losses.update((limit.total)(&context), context.now_ms()) {
                0 => context.problems.clear(limit.key),
                count => context.problems.set(limit.key, format!("{count} {}", (limit.text)(&context))),
            }
        }
        check_transaction_memory(&context);
        super::bottlenecks::log(&context);
    }
}

fn check_transaction_memory(context: &Context) {
    const KEY: &str = "limit:transaction-memory";
    let image = context.image();
    let percent = image.transactions.bytes() * 100 / image.transaction_limit.max_bytes.max(1);
    if percent < NEARLY_FULL_PERCENT {
        return context.problems.clear(KEY);
    }
    let text = format!(
        "{} transactional ids use {percent}% of transaction.max.bytes; beyond it, unused ones are dropped. Raise it, or \
         shorten transactional.id.expiration.ms",
        image.transactions.len()
    );
    context.problems.set(KEY, text);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn losses_are_reported_until_there_has_been_none_for_a_while() {
        let mut losses = Losses { total: 7, ..Losses::default() };
        let steps =
            [(7, 0), (9, 1), (10, 2), (10, 1 + REPORTED_MS), (10, 2 + REPORTED_MS), (11, 3 + REPORTED_MS)];
        assert_eq!(steps.map(|(total, now_ms)| losses.update(total, now_ms)), [0, 2, 3, 3, 0, 1]);
    }
}
