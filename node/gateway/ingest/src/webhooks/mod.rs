//! Webhooks: signed messages about rejected and failed events and about thresholds.

mod rule;

pub use rule::{Measure, Percent, Threshold, Trigger, WebhookRule};
