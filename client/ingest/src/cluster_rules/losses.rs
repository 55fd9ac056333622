//! The data that a change of the rules deletes. Going back to an earlier revision does not restore it.

use super::ClusterRules;
use crate::archive::RetentionRules;
use crate::tenant::Tenant;
use crate::webhooks::Outbox;
use futures::future::BoxFuture;
use std::time::Duration;
use strandline_client::Client;
use tokio::time::{Instant, timeout_at};

/// Time for counting the messages of all webhooks.
const COUNT_WITHIN: Duration = Duration::from_secs(5);

/// Returns a sentence for each deletion that `new` causes. A number that cannot be found is called unknown.
pub fn losses<'a>(
    client: &'a Client,
    current: &'a ClusterRules,
    new: &'a ClusterRules,
) -> BoxFuture<'a, Vec<String>> {
    Box::pin(async move {
        let mut deleted = current.webhooks.clone();
        deleted.retain(|old| new.webhooks.iter().all(|kept| kept.name != old.name));
        let mut losses = Vec::new();
        if is_shorter(&new.retention, &current.retention) {
            losses.push("Shortens the retention: the details of older events leave the stores.".to_owned());
        }
        if deleted.is_empty() {
            return losses;
        }
        let deadline = Instant::now() + COUNT_WITHIN;
        let outbox = Outbox::new(client.clone());
        let is_known = matches!(timeout_at(deadline, outbox.refresh()).await, Ok(Ok(())));
        for rule in &deleted {
            let webhook = outbox.describe(rule, None);
            let counts = if is_known {
                format!("{} pending, {} dead", webhook.pending, webhook.dead)
            } else {
                "their number is unknown".to_owned()
            };
            let backlog = match timeout_at(deadline, outbox.backlog(&rule.name)).await {
                Ok(Some(events @ 1..)) => format!(", and up to {events} events that are not reported yet"),
                _ => String::new(),
            };
            losses.push(format!(
                "Deletes the webhook {}, which the new list lacks, with its undelivered messages: {counts}{backlog}.",
                rule.name
            ));
        }
        if let Some(last) = losses.last_mut()
            && !new.webhooks.is_empty()
        {
            last.push_str(" A table [webhooks.NAME] with --merge keeps the other webhooks.");
        }
        losses
    })
}

/// Whether any tenant gets a shorter period.
fn is_shorter(new: &RetentionRules, old: &RetentionRules) -> bool {
    let mut named = new.tenants.keys().chain(old.tenants.keys()).filter_map(|name| Tenant::parse(name).ok());
    new.details < old.details || named.any(|tenant| new.of(&tenant) < old.of(&tenant))
}
