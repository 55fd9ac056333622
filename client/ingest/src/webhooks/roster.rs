//! The webhooks of a revision with their history, and their registration in the outbox. The history is the same on
//! every gateway, so all agree on when a webhook was created, also if they were not running then.
//!
//! If a webhook is changed several times while no gateway serves it, the last change applies.

use super::outbox::{Key, Outbox, Registration};
use super::rule::WebhookRule;
use crate::cluster_rules::History;
use strandline_client::Error;

/// A webhook of the rules.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) rule: WebhookRule,
    /// The revision from which on every one has a webhook of this name.
    pub(super) created: Registration,
    /// Time of the revision that gave the rule its present form, in milliseconds since the Unix epoch.
    pub(super) changed_ms: i64,
}

/// The webhooks of one revision.
#[derive(Debug, Default)]
pub(super) struct Roster {
    pub(super) revision: u64,
    pub(super) entries: Vec<Entry>,
}

impl Roster {
    pub(super) fn of(history: &History, revision: u64) -> Roster {
        let revisions = (1..=revision).rev().map_while(|number| history.get(number));
        let revisions = revisions.map(|found| {
            (Registration { revision: found.number, since_ms: found.time_ms }, found.document().webhooks)
        });
        Roster { revision, entries: trace(revisions) }
    }

    pub(super) fn rules(&self) -> impl Iterator<Item = &WebhookRule> {
        self.entries.iter().map(|entry| &entry.rule)
    }

    /// Adds new webhooks to the outbox, and removes all that belongs to deleted ones.
    pub(super) async fn register(&self, outbox: &Outbox) -> Result<(), Error> {
        if self.revision == 0 {
            return Ok(());
        }
        outbox.refresh().await?;
        if !outbox.exists() && !self.entries.is_empty() {
            outbox.create().await?;
            outbox.refresh().await?;
        }
        if !outbox.exists() {
            return Ok(());
        }
        let mut names = outbox.names();
        names.retain(|name| !self.rules().any(|rule| rule.name == *name));
        let deleted = names.iter().map(|name| (name, None));
        let mut records = Vec::new();
        for (name, wanted) in
            self.entries.iter().map(|entry| (&entry.rule.name, Some(entry.created))).chain(deleted)
        {
            outbox.inspect(name, |state| match state.registration {
                // The second case is a webhook that is newer than the rules that this gateway knows.
                Some(known) if Some(known) == wanted || known.revision > self.revision => {}
                // Another gateway may register it at the same time and begin to deliver, so nothing is removed.
                None if wanted.is_some() => records.push(Key::Registration.set(name, &wanted)),
                _ => records.extend(state.removal(name)),
            });
        }
        outbox.write(records).await
    }
}

/// Follows the webhooks of the first revision back through the earlier ones, as far as any of them goes.
fn trace(mut newest_first: impl Iterator<Item = (Registration, Vec<WebhookRule>)>) -> Vec<Entry> {
    let Some((mut later, rules)) = newest_first.next() else { return Vec::new() };
    let mut entries: Vec<Entry> =
        rules.into_iter().map(|rule| Entry { rule, created: later, changed_ms: later.since_ms }).collect();
    while entries.iter().any(|entry| entry.created == later)
        && let Some((earlier, rules)) = newest_first.next()
    {
        for entry in entries.iter_mut().filter(|entry| entry.created == later) {
            let Some(rule) = rules.iter().find(|rule| rule.name == entry.rule.name) else { continue };
            entry.created = earlier;
            if *rule == entry.rule && entry.changed_ms == later.since_ms {
                entry.changed_ms = earlier.since_ms;
            }
        }
        later = earlier;
    }
    entries
}

#[cfg(test)]
mod tests {
    use super::super::rule::Trigger;
    use super::*;

    #[test]
    fn a_webhook_is_as_old_as_its_name_and_one_that_returns_is_new() {
        let rule = |name: &str, secret: &str| WebhookRule {
            name: name.into(),
            url: String::new(),
            secret: secret.into(),
            tenant: None,
            on: vec![Trigger::Failed],
            threshold: None,
        };
        let history = [
            (1, vec![rule("back", "a")]),
            (2, vec![rule("kept", "b")]),
            (3, vec![rule("kept", "a")]),
            (4, vec![rule("kept", "b"), rule("back", "a")]),
            (5, vec![rule("kept", "b"), rule("back", "a")]),
        ];
        let history = history
            .map(|(revision, rules)| (Registration { revision, since_ms: 10 * revision as i64 }, rules));
        let found = trace(history.into_iter().rev());
        let found: Vec<_> = found.iter().map(|entry| (entry.created.revision, entry.changed_ms)).collect();
        assert_eq!(found, [(2, 40), (4, 40)]);
    }
}
