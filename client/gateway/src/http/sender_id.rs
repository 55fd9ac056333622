//! The identity that a sender's own standard gives a value, for topics with `dedup.key=header:sender-id`. Pure.
//!
//! The identity becomes that header. A record without a key also gets it as its key, because the broker compares
//! the header within one partition. A value without an identity is always appended.

use super::idempotency::digest_of;
use axum::http::HeaderMap;
use bytes::Bytes;
use serde::Deserialize;
use serde_json::value::RawValue;
use std::cell::LazyCell;
use strandline_client::TopicDescription;
use strandline_operations::RecordDraft;

const HEADER: &str = "sender-id";
/// Headers of a request with the id of a webhook's delivery.
const DELIVERY_HEADERS: [&str; 3] = ["webhook-id", "x-github-delivery", "x-shopify-event-id"];
/// Longest identity that is kept as it is. A longer one is replaced by its digest.
const MAX_BYTES: usize = 200;

/// Whether a topic asks for these identities.
pub(super) fn is_wanted(topic: &TopicDescription) -> bool {
    topic.configs.get("dedup.key").and_then(|key| key.strip_prefix("header:")) == Some(HEADER)
}

/// The members of a value that tell its sender.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Members<'a> {
    specversion: Text,
    source: Text,
    object: Text,
    id: Text,
    #[serde(borrow)]
    date: Option<&'a RawValue>,
    #[serde(borrow)]
    timestamp: Option<&'a RawValue>,
    #[serde(borrow, rename = "@timestamp")]
    at_timestamp: Option<&'a RawValue>,
    #[serde(borrow)]
    time: Option<&'a RawValue>,
}

/// A member if it is a string. No tree is built of any other value.
#[derive(Default)]
struct Text(Option<String>);

impl Text {
    fn as_str(&self) -> Option<&str> {
        self.0.as_deref()
    }
}

impl<'de> Deserialize<'de> for Text {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        <&RawValue>::deserialize(deserializer).map(|raw| Text(serde_json::from_str(raw.get()).ok()))
    }
}

/// Gives the values of one request their identities.
pub(super) fn assign(headers: &HeaderMap, body: &[u8], records: &mut [RecordDraft]) {
    let delivery = DELIVERY_HEADERS.into_iter().find_map(|name| {
        let value = headers.get(name).filter(|value| !value.is_empty())?;
        Some(format!("{name}:{}", String::from_utf8_lossy(value.as_bytes())))
    });
    let batch = LazyCell::new(|| short_digest(body));
    for (at, record) in records.iter_mut().enumerate() {
        let value = record.value.clone().filter(|value| value.starts_with(b"{")).unwrap_or_default();
        let members: Members<'_> = serde_json::from_slice(&value).unwrap_or_default();
        let attribute = |name: &str| {
            let header = record.headers.iter().find(|header| header.key == name.as_bytes())?;
            std::str::from_utf8(header.value.as_deref()?).ok()
        };
        let own_id = members.id.as_str().filter(|id| !id.is_empty());
        let structured = members.specversion.as_str().and(members.source.as_str()).zip(own_id);
        let id = if let Some((source, id)) = attribute("ce_source").zip(attribute("ce_id")).or(structured) {
            format!("cloudevents:{source:?}:{id}")
        } else if let Some(delivery) = &delivery {
            if at == 0 { delivery.clone() } else { format!("{at}:{delivery}") }
        } else if let (Some("event" | "v2.core.event"), Some(id)) = (members.object.as_str(), own_id) {
            format!("stripe:{id}")
        } else if members.date.or(members.timestamp).or(members.at_timestamp).or(members.time).is_some() {
            // A line of a log has no id, and equal lines are different ones. A shipper repeats the whole batch.
            format!("batch:{}:{at}", *batch)
        } else {
            continue;
        };
        let id = Bytes::from(if id.len() > MAX_BYTES { short_digest(id.as_bytes()) } else { id });
        record.key.get_or_insert_with(|| id.clone());
        record.headers.push(strandline_client::Header::new(HEADER, Some(id)));
    }
}

/// 128 bits of a digest, in hexadecimal digits.
fn short_digest(bytes: &[u8]) -> String {
    digest_of([bytes])[..16].iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(header: Option<(&'static str, &str)>, values: &[&'static str]) -> Vec<Option<String>> {
        let headers = header.map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
        let mut records: Vec<RecordDraft> =
            values.iter().map(|value| RecordDraft::to("t").value(*value)).collect();
        assign(&HeaderMap::from_iter(headers), values.concat().as_bytes(), &mut records);
        let id = |record: RecordDraft| {
            assert_eq!(record.key, record.headers.first().and_then(|header| header.value.clone()));
            record.key.map(|key| String::from_utf8(key.to_vec()).unwrap())
        };
        records.into_iter().map(id).collect()
    }

    #[test]
    fn each_sender_has_the_identity_of_its_standard() {
        for (header, value, id) in [
            (Some(("x-github-delivery", "72d")), r#"{"zen":"a"}"#, Some("x-github-delivery:72d")),
            (None, r#"{"id":"evt_9","object":"event","pending_webhooks":2}"#, Some("stripe:evt_9")),
            (None, r#"{"specversion":"1.0","source":"/a","id":"1"}"#, Some("cloudevents:\"/a\":1")),
            (None, r#"{"id":"sensor-1","value":7}"#, None),
            (None, "heartbeat", None),
        ] {
            assert_eq!(ids(header, &[value])[0].as_deref(), id);
        }
        assert_eq!(ids(Some(("webhook-id", &"x".repeat(300))), &["{}"])[0].as_ref().unwrap().len(), 32);
    }

    #[test]
    fn equal_lines_stay_apart_unless_their_batch_is_repeated() {
        let line = r#"{"date":1767225600.5,"log":"retrying"}"#;
        let first = ids(None, &[line, line]);
        assert!(first[0].is_some() && first[0] != first[1]);
        assert_eq!(ids(None, &[line, line]), first);
        assert!(!first.contains(&ids(None, &[line])[0]));
    }
}
