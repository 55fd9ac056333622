//! Metrics of the webhooks. The rules limit their number, and so the number of time series.

use super::Webhooks;
use super::outbox::WebhookStatus;
use strandline_metrics::{Counter, Metric, Page};

pub(crate) const ATTEMPTS: Metric = Metric::counter(
    "strandline_ingest_webhook_attempts_total",
    &["webhook", "outcome"],
    "Calls that this gateway made to the receiver of a webhook: delivered or failed",
);
pub(crate) const MESSAGES: Metric = Metric::gauge(
    "strandline_ingest_webhook_messages",
    &["webhook", "state"],
    "Undelivered messages of a webhook: pending, or dead (in the dead-letter queue); the same on every gateway",
);
pub(crate) const UP: Metric = Metric::gauge(
    "strandline_ingest_webhook_up",
    &["webhook"],
    "1 if some gateway delivers the webhook's messages and its latest attempt succeeded",
);

/// Numbers of this gateway's calls to one receiver.
#[derive(Default)]
pub(super) struct Attempts {
    pub(super) delivered: Counter,
    pub(super) failed: Counter,
}

impl Webhooks {
    pub(crate) fn gather(&self, page: &mut Page, wall_ms: i64) {
        for (name, local) in &*self.local.lock() {
            page.add(&ATTEMPTS, &[name, &"delivered"], local.attempts.delivered.get());
            page.add(&ATTEMPTS, &[name, &"failed"], local.attempts.failed.get());
            self.outbox.inspect(name, |state| {
                page.add(&MESSAGES, &[name, &"pending"], state.pending.len() as u64);
                page.add(&MESSAGES, &[name, &"dead"], state.dead() as u64);
                page.add(&UP, &[name], state.status(&local.entry.rule, wall_ms) == WebhookStatus::Ok);
            });
        }
    }
}
