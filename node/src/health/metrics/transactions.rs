//! Metrics of transactions.

use super::table::*;
use crate::context::Context;
use std::sync::atomic::{AtomicU64, Ordering};
use strandline_metrics::Page;
use strandline_record::TransactionOutcome;

pub(super) fn gather(context: &Context, page: &mut Page) {
    let image = context.image();
    let meters = &context.meters.transactions;
    let agreed = &image.transactions;
    let open = agreed.open_count();
    let idle = agreed.idle_count();
    for (state, count) in
        [("open", open), ("closing", agreed.len().saturating_sub(open + idle)), ("idle", idle)]
    {
        page.add(&TRANSACTIONS, &[&state], count);
    }
    page.add(&TRANSACTIONS_BYTES, &[], agreed.bytes());
    page.add(&TRANSACTIONS_BYTES_MAX, &[], image.transaction_limit.max_bytes);
    page.add(&TRANSACTIONAL_IDS_DROPPED, &[], image.transaction_limit.dropped);
    let seconds = |ms: &AtomicU64| ms.load(Ordering::Relaxed) as f64 / 1000.0;
    page.add(&TRANSACTIONS_OLDEST, &[], seconds(&meters.oldest_ms));
    page.add(&TRANSACTIONS_OVERDUE, &[], seconds(&meters.overdue_ms));
    for (outcome, reason, count) in meters.ended() {
        let outcome = match outcome {
            TransactionOutcome::Committed => "committed",
            TransactionOutcome::Aborted => "aborted",
        };
        page.add(&TRANSACTIONS_ENDED, &[&outcome, &reason.name()], count);
    }
    page.add(&TRANSACTIONS_END, &[], meters.end_took.reading());
    page.add(&TRANSACTION_MARKERS, &[], meters.markers.get());
    page.add(&TRANSACTIONS_SWEPT, &[], meters.swept.get());
}
