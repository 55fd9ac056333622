//! Webhooks: signed messages about rejected and failed events and about thresholds. `ops/docs/develop/ingest-webhooks.md`
//! describes them for users.
//!
//! ```text
//!  ingest.rejected, ingest.dlq ─► feed ─► delivery ─► sender (guard, signature) ─► receiver
//!                                           ▲ ▼
//!  store ─► threshold ───────────────────► outbox (topic ingest.webhooks) ◄─► HTTP, command line
//! ```
//!
//! Each webhook has its own task, which only reads the pipeline's topics. So a receiver holds up neither events nor
//! other webhooks.

mod config;
mod delivery;
mod feed;
mod guard;
mod message;
pub(crate) mod metrics;
mod outbox;
mod retry;
mod roster;
mod rule;
mod sender;
mod signature;
mod supervisor;
mod threshold;

pub use config::{Secrets, WebhooksConfig};
pub(crate) use feed::unread;
pub use outbox::{MessageDocument, MessageState, Outbox, Selection, TOPIC, WebhookDocument, WebhookStatus};
pub use rule::{Measure, Percent, Threshold, Trigger, WebhookRule};
pub(crate) use supervisor::run;

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline_client::Client;

/// The webhooks as one gateway knows them.
pub(crate) struct Webhooks {
    pub(crate) outbox: Outbox,
    local: Mutex<BTreeMap<String, LocalWebhook>>,
}

/// The part of a webhook's state that differs between gateways.
struct LocalWebhook {
    entry: roster::Entry,
    /// Why this gateway cannot call the receiver.
    obstacle: Option<String>,
    attempts: Arc<metrics::Attempts>,
}

impl Webhooks {
    pub(crate) fn new(client: Client) -> Webhooks {
        Webhooks { outbox: Outbox::new(client), local: Mutex::default() }
    }

    /// Why this gateway's file does not let it call a webhook.
    pub(crate) fn obstacle(&self, webhook: &str) -> Option<String> {
        self.local.lock().get(webhook)?.obstacle.clone()
    }
}
