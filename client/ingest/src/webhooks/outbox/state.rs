//! The records of the topic `ingest.webhooks`, and the state that they add up to. Values are JSON; a record without
//! a value removes its key.
//!
//! ```text
//!  NAME               Registration
//!  NAME/progress      Progress
//!  NAME/gone          Gone
//!  NAME/alarm/TENANT  Alarm
//!  NAME/body/ID       the body of a message; it is written before the next record and removed after it
//!  NAME/message/ID    Undelivered
//! ```

use super::super::message::Message;
use super::TOPIC;
use crate::tenant::Tenant;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use strandline_client::{ConsumerRecord, Record};

/// Number of messages of one webhook that may wait for a retry. Further events wait in their topics.
pub(in crate::webhooks) const MAX_PENDING: usize = 5_000;
/// Number of messages in the dead-letter queue of one webhook. Further messages go on being retried.
pub(in crate::webhooks) const MAX_DEAD: usize = 20_000;
/// Number of tenants for which one webhook remembers the state of its threshold.
pub(in crate::webhooks) const MAX_ALARMS: usize = 10_000;
/// Limits that only another program's records can reach. Records beyond them are ignored.
const MAX_WEBHOOKS: usize = 1_000;
const MAX_MESSAGES: usize = 4 * (MAX_PENDING + MAX_DEAD);

/// The creation of a webhook.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::webhooks) struct Registration {
    /// The revision of the rules that added the webhook.
    pub revision: u64,
    /// Events from this time on are reported.
    pub since_ms: i64,
}

/// The progress of the gateway that delivers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::webhooks) struct Progress {
    /// That of the [`Registration`] to which this belongs.
    pub since_ms: i64,
    pub written_ms: i64,
    /// Positions by the name of the topic.
    pub cursors: BTreeMap<String, Cursor>,
    pub delivered: u64,
    pub delivered_ms: Option<i64>,
    /// The error of the latest attempt, if it failed.
    pub error: Option<String>,
}

/// A position in a topic. Each message before it was delivered or is in the outbox.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::webhooks) struct Cursor {
    /// Time at which to begin in partitions that have no offset yet.
    pub since_ms: i64,
    pub topic_id: String,
    /// Next offsets, by partition.
    pub offsets: Vec<i64>,
}

/// The receiver has responded with 410.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::webhooks) struct Gone {
    /// SHA-256 of the URL. Another URL is another receiver.
    pub url_digest: String,
}

/// The state of a threshold for one tenant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::webhooks) struct Alarm {
    /// Number of changes so far.
    pub sequence: u64,
    pub changed_ms: i64,
}

impl Alarm {
    pub fn is_exceeded(self) -> bool {
        self.sequence % 2 == 1
    }
}

/// A message that waits for an attempt or is in the dead-letter queue. Times are milliseconds since the Unix epoch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::webhooks) struct Undelivered {
    pub tenant: Tenant,
    #[serde(rename = "type")]
    pub kind: String,
    pub created_ms: i64,
    pub changed_ms: i64,
    pub attempts: u32,
    pub error: Option<String>,
    /// Time of the next attempt; `None` in the dead-letter queue.
    pub due_ms: Option<i64>,
}

impl Undelivered {
    /// A message that is due at once.
    pub fn new(message: &Message) -> Undelivered {
        Undelivered {
            tenant: message.tenant.clone(),
            kind: message.kind.into(),
            created_ms: message.time_ms,
            changed_ms: message.time_ms,
            attempts: 0,
            error: None,
            due_ms: Some(0),
        }
    }
}

/// The part of a record's key after the name of the webhook.
#[derive(Clone, Copy, Debug)]
pub(in crate::webhooks) enum Key<'a> {
    Registration,
    Progress,
    Gone,
    Alarm(&'a str),
    Body(&'a str),
    Message(&'a str),
}

impl<'a> Key<'a> {
    fn parse(key: &'a [u8]) -> Option<(&'a str, Key<'a>)> {
        let mut parts = std::str::from_utf8(key).ok()?.splitn(3, '/');
        let webhook = parts.next()?;
        let key = match (parts.next(), parts.next()) {
            (None, _) => Key::Registration,
            (Some("progress"), None) => Key::Progress,
            (Some("gone"), None) => Key::Gone,
            (Some("alarm"), Some(tenant)) => Key::Alarm(tenant),
            (Some("body"), Some(id)) => Key::Body(id),
            (Some("message"), Some(id)) => Key::Message(id),
            _ => return None,
        };
        Some((webhook, key))
    }

    pub fn text(self, webhook: &str) -> String {
        match self {
            Key::Registration => webhook.to_owned(),
            Key::Progress => format!("{webhook}/progress"),
            Key::Gone => format!("{webhook}/gone"),
            Key::Alarm(tenant) => format!("{webhook}/alarm/{tenant}"),
            Key::Body(id) => format!("{webhook}/body/{id}"),
            Key::Message(id) => format!("{webhook}/message/{id}"),
        }
    }

    /// The record that removes this key.
    pub fn remove(self, webhook: &str) -> Record {
        Record::to(TOPIC).partition(0).key(self.text(webhook))
    }

    /// The record that sets this key.
    pub fn set(self, webhook: &str, value: &impl Serialize) -> Record {
        self.remove(webhook).value(serde_json::to_vec(value).expect("the records are JSON"))
    }
}

/// The records that add a message.
pub(in crate::webhooks) fn add_message(webhook: &str, message: &Message, state: &Undelivered) -> [Record; 2] {
    let body = Key::Body(&message.id).remove(webhook).value(message.body.clone());
    [body, Key::Message(&message.id).set(webhook, state)]
}

/// The records that remove a message.
pub(in crate::webhooks) fn remove_message(webhook: &str, id: &str) -> [Record; 2] {
    [Key::Message(id).remove(webhook), Key::Body(id).remove(webhook)]
}

/// All that the topic says about one webhook. Bodies stay in the topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::webhooks) struct WebhookState {
    pub registration: Option<Registration>,
    pub progress: Option<Progress>,
    pub gone: Option<Gone>,
    pub alarms: BTreeMap<Tenant, Alarm>,
    /// Offsets of the bodies, by id.
    pub bodies: BTreeMap<String, i64>,
    pub messages: BTreeMap<String, Undelivered>,
    /// The messages that are not in the dead-letter queue, by the time of their next attempt.
    pub pending: BTreeSet<(i64, String)>,
}

impl WebhookState {
    pub const EMPTY: WebhookState = WebhookState {
        registration: None,
        progress: None,
        gone: None,
        alarms: BTreeMap::new(),
        bodies: BTreeMap::new(),
        messages: BTreeMap::new(),
        pending: BTreeSet::new(),
    };

    /// Number of messages in the dead-letter queue.
    pub fn dead(&self) -> usize {
        self.messages.len() - self.pending.len()
    }

    /// The progress, unless an earlier webhook of this name has left it.
    pub fn own_progress(&self) -> Option<&Progress> {
        let since_ms = self.registration?.since_ms;
        self.progress.as_ref().filter(|progress| progress.since_ms == since_ms)
    }

    /// The records that remove everything, the registration last.
    pub fn removal(&self, webhook: &str) -> Vec<Record> {
        let messages = self.bodies.keys().flat_map(|id| remove_message(webhook, id));
        let alarms = self.alarms.keys().map(|tenant| Key::Alarm(tenant.as_str()));
        let others = alarms.chain([Key::Gone, Key::Progress, Key::Registration]);
        messages.chain(others.map(|key| key.remove(webhook))).collect()
    }

    fn apply(&mut self, key: Key<'_>, record: &ConsumerRecord) {
        match key {
            Key::Registration => self.registration = parse(record),
            Key::Progress => self.progress = parse(record),
            Key::Gone => self.gone = parse(record),
            Key::Alarm(tenant) => match (Tenant::parse(tenant), parse(record)) {
                (Ok(tenant), Some(alarm)) if self.alarms.len() < 2 * MAX_ALARMS => {
                    self.alarms.insert(tenant, alarm);
                }
                (Ok(tenant), None) => drop(self.alarms.remove(&tenant)),
                _ => {}
            },
            Key::Body(id) if record.value.is_none() => {
                self.bodies.remove(id);
                self.set_message(id, None);
            }
            Key::Body(id) if self.bodies.len() < MAX_MESSAGES => {
                self.bodies.insert(id.into(), record.offset);
            }
            // Without a body, the message was delivered or discarded while another gateway changed it.
            Key::Message(id) if self.bodies.contains_key(id) => self.set_message(id, parse(record)),
            Key::Body(_) | Key::Message(_) => {}
        }
    }

    fn set_message(&mut self, id: &str, state: Option<Undelivered>) {
        if let Some(due_ms) = self.messages.remove(id).and_then(|old| old.due_ms) {
            self.pending.remove(&(due_ms, id.to_owned()));
        }
        if let Some(state) = state {
            self.pending.extend(state.due_ms.map(|due_ms| (due_ms, id.to_owned())));
            self.messages.insert(id.to_owned(), state);
        }
    }
}

fn parse<T: DeserializeOwned>(record: &ConsumerRecord) -> Option<T> {
    serde_json::from_slice(record.value.as_deref()?)
        .inspect_err(|error| tracing::warn!(%error, record.offset, "a record of {TOPIC} cannot be read"))
        .ok()
}

/// The content of the topic up to an offset.
#[derive(Debug, Default)]
pub(super) struct State {
    /// Id of the topic; `None` before it was found.
    pub topic_id: Option<[u8; 16]>,
    /// Offset of the next record; `None` before the first read.
    pub next: Option<i64>,
    pub webhooks: BTreeMap<String, WebhookState>,
}

impl State {
    /// Applies the next record. Unknown keys may belong to a later release, and are ignored.
    pub fn apply(&mut self, record: &ConsumerRecord) {
        let Some((name, key)) = record.key.as_deref().and_then(Key::parse) else { return };
        if self.webhooks.len() >= MAX_WEBHOOKS && !self.webhooks.contains_key(name) {
            return;
        }
        let webhook = self.webhooks.entry(name.to_owned()).or_default();
        webhook.apply(key, record);
        if *webhook == WebhookState::EMPTY {
            self.webhooks.remove(name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn apply(state: &mut State, key: &str, value: Option<&str>) {
        state.apply(&ConsumerRecord {
            topic: TOPIC.into(),
            partition: 0,
            offset: 0,
            timestamp_ms: 0,
            leader_epoch: 0,
            key: Some(key.to_owned().into()),
            value: value.map(|value| value.to_owned().into()),
            headers: Vec::new(),
        });
    }

    fn message(due_ms: &str) -> String {
        format!(r#"{{"tenant":"a","type":"t","created_ms":1,"changed_ms":2,"attempts":3,"due_ms":{due_ms}}}"#)
    }

    #[test]
    fn a_message_moves_between_pending_and_the_dead_letter_queue_until_it_is_removed() {
        let mut state = State::default();
        let counts = |state: &State| (state.webhooks["w"].pending.len(), state.webhooks["w"].dead());
        apply(&mut state, "w/body/m", Some("{}"));
        for (due_ms, expected) in [("5", (1, 0)), ("9", (1, 0)), ("null", (0, 1)), ("0", (1, 0))] {
            apply(&mut state, "w/message/m", Some(&message(due_ms)));
            assert_eq!(counts(&state), expected, "{due_ms}");
        }
        apply(&mut state, "w/message/m", None);
        apply(&mut state, "w/body/m", None);
        // A second retry of the same message arrives late.
        apply(&mut state, "w/message/m", Some(&message("0")));
        assert!(state.webhooks.is_empty());
    }

    #[test]
    fn foreign_records_are_ignored_and_tenants_may_contain_slashes() {
        let mut state = State::default();
        for key in ["", "w", "w/progress", "w/alarm/", "w/alarm/a", "w/later/x", "w/message/m"] {
            apply(&mut state, key, Some("[not json"));
        }
        assert!(state.webhooks.is_empty());
        apply(&mut state, "w/alarm/a/b", Some(r#"{"sequence":1,"changed_ms":0}"#));
        assert!(state.webhooks["w"].alarms[&Tenant::parse("a/b").unwrap()].is_exceeded());
    }
}
