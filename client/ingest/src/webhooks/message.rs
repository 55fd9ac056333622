//! The bodies and ids of messages. An id depends only on the webhook and on what is reported, so it is the same for
//! every attempt and every gateway.

use super::rule::Threshold;
use crate::normalise::{EventId, format_time};
use crate::record::{DeadLetter, own};
use crate::store::{Verdict, Write};
use crate::tenant::Tenant;
use bytes::Bytes;
use serde_json::{Value, json};

/// Limits for texts in a message, in bytes. The specification recommends bodies below 20 kB.
const MAX_ORIGINAL_BYTES: usize = 8 << 10;
const MAX_TEXT_BYTES: usize = 1 << 10;

/// A message for one webhook.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Message {
    /// Value of the header `webhook-id`.
    pub(super) id: String,
    /// The member `type` of the body.
    pub(super) kind: &'static str,
    pub(super) tenant: Tenant,
    /// Time of what is reported, in milliseconds since the Unix epoch.
    pub(super) time_ms: i64,
    pub(super) body: Bytes,
}

/// A change of the state of a threshold.
pub(super) struct Crossing<'a> {
    pub(super) threshold: &'a Threshold,
    pub(super) tenant: &'a Tenant,
    /// Creation of the webhook, which tells it from an earlier one of the same name.
    pub(super) since_ms: i64,
    /// Number of the change: odd if the limit is exceeded, even for a recovery.
    pub(super) sequence: u64,
    /// Bad events and all events in the window.
    pub(super) count: u64,
    pub(super) total: u64,
}

impl Message {
    /// `subject` tells the message from others of its webhook, kind and tenant.
    fn new(
        webhook: &str,
        kind: &'static str,
        subject: &str,
        tenant: &Tenant,
        time_ms: i64,
        mut data: Value,
    ) -> Self {
        let digest = EventId::of(format!("{webhook}\n{kind}\n{tenant}\n{subject}").as_bytes()).to_string();
        data["tenant"] = tenant.as_str().into();
        let body =
            json!({ "type": kind, "timestamp": format_time(time_ms), "webhook": webhook, "data": data });
        let id = format!("msg_{}", &digest[..32]);
        let body = body.to_string().into();
        Message { id, kind, tenant: tenant.clone(), time_ms, body }
    }

    /// The message about an event, if it is rejected.
    pub(super) fn rejected(webhook: &str, write: &Write) -> Option<Message> {
        let Verdict::Rejected { client, reason } = &write.verdict else { return None };
        let original = write.original.as_deref().unwrap_or_default();
        let data = json!({
            "id": write.id,
            "clientId": client.as_deref().map(|client| cut(client, MAX_TEXT_BYTES)),
            "reason": cut(reason, MAX_TEXT_BYTES),
            "original": cut(original, MAX_ORIGINAL_BYTES),
            "truncated": original.len() > MAX_ORIGINAL_BYTES,
        });
        Some(Message::new(
            webhook,
            "event.rejected",
            &write.id.to_string(),
            &write.tenant,
            write.received_ms,
            data,
        ))
    }

    /// The message about a dead letter.
    pub(super) fn failed(webhook: &str, letter: &DeadLetter, failed_ms: i64) -> Message {
        let text = String::from_utf8_lossy(&letter.value);
        let (event, original) =
            own(&text).map_or((None, &*text), |(_, event, original)| (Some(event), original));
        let data = json!({
            "id": letter.id,
            "clientId": event.as_ref().map(|event| &event.client),
            "metric": event.as_ref().map(|event| &event.metric),
            "reason": cut(&letter.error, MAX_TEXT_BYTES),
            "attempts": letter.attempts,
            "deadLetter": letter.key(),
            "original": cut(original, MAX_ORIGINAL_BYTES),
            "truncated": original.len() > MAX_ORIGINAL_BYTES,
        });
        Message::new(webhook, "event.failed", &letter.key(), &letter.tenant, failed_ms, data)
    }

    /// The message that a threshold is exceeded, or no longer is.
    pub(super) fn crossing(webhook: &str, crossing: &Crossing<'_>, wall_ms: i64) -> Message {
        let Crossing { threshold, tenant, since_ms, sequence, count, total } = *crossing;
        let kind = if sequence % 2 == 1 { "threshold.exceeded" } else { "threshold.recovered" };
        let data = json!({
            "of": threshold.of,
            "percent": threshold.percent,
            "minutes": threshold.minutes,
            "count": count,
            "total": total,
            "sequence": sequence,
        });
        Message::new(webhook, kind, &format!("{since_ms}-{sequence}"), tenant, wall_ms, data)
    }

    /// A message that a user has asked for, to try the receiver.
    pub(super) fn test(webhook: &str, tenant: &Tenant, nonce: u64, wall_ms: i64) -> Message {
        Message::new(webhook, "webhook.test", &format!("{wall_ms}-{nonce}"), tenant, wall_ms, json!({}))
    }
}

/// The longest beginning of `text` with at most `bytes` bytes.
pub(super) fn cut(text: &str, bytes: usize) -> &str {
    let end = (0..=bytes.min(text.len())).rfind(|end| text.is_char_boundary(*end));
    &text[..end.unwrap_or(0)]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rejected(original: &str, offset: i64) -> Write {
        Write {
            offset,
            id: EventId::of(original.as_bytes()),
            tenant: Tenant::default(),
            received_ms: offset,
            redriven: false,
            upload: None,
            undated: false,
            rules: None,
            verdict: Verdict::Rejected { client: None, reason: "invalid_amount".into() },
            original: Some(original.into()),
        }
    }

    #[test]
    fn an_id_depends_on_the_webhook_and_the_event_but_not_on_the_record() {
        let id =
            |webhook, original, offset| Message::rejected(webhook, &rejected(original, offset)).unwrap().id;
        assert_eq!(id("a", "{}", 1), id("a", "{}", 2));
        assert_ne!(id("a", "{}", 1), id("b", "{}", 1));
        assert_ne!(id("a", "{}", 1), id("a", "[]", 1));
    }

    #[test]
    fn a_long_event_is_cut_between_characters() {
        let message = Message::rejected("a", &rejected(&"€".repeat(20_000), 0)).unwrap();
        let body: Value = serde_json::from_slice(&message.body).unwrap();
        assert_eq!(body["data"]["original"], "€".repeat(MAX_ORIGINAL_BYTES / 3));
        assert_eq!((&body["type"], &body["data"]["truncated"]), (&json!("event.rejected"), &json!(true)));
    }
}
