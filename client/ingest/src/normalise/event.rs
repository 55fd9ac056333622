//! A normalised event, its canonical form and its identity.
//!
//! The canonical form is one JSON object in UTF-8, without white space, with its members in this order:
//!
//! ```text
//!  {"amount":"12.5","client":"client_C","metric":"refund","timestamp":"2024-01-15T10:30:00.000Z"}
//! ```
//!
//! The amount is a plain decimal without exponent or trailing zeros, the time is UTC with three digits after
//! the point. The [`EventId`] is the SHA-256 of these bytes; two events with the same id are the same event.
//! If an event has its own id that distinguishes it, that becomes another member `"id"` after the
//! client. An event with such an id and without a time has no `"timestamp"`.
//!
//! That is the id in the default tenant. [`EventId::within`] derives the id in any other tenant from it.

use super::time::format_time;
use super::{Amount, TableRow};
use crate::tenant::Tenant;
use serde::Serialize;
use sha2::{Digest, Sha256};
use std::fmt;

/// An event as the pipeline counts it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// Client that the event belongs to.
    pub client: String,
    /// Name of the metric.
    pub metric: String,
    /// Amount.
    pub amount: Amount,
    /// Time of the event, in milliseconds since the Unix epoch.
    pub time_ms: i64,
}

/// An event with everything that determines its identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NormalisedEvent {
    /// The owner of the event.
    pub tenant: Tenant,
    /// The event.
    pub event: Event,
    /// Distinguishes the event from otherwise equal ones: an id from its sender, or one that the gateway
    /// assigned.
    pub own_id: Option<String>,
    /// Whether the event has its own time.
    pub has_time: bool,
    /// Whether the id alone tells when the event arrives again, because it has no time. Without an id, it is a
    /// new event each time.
    pub is_undated: bool,
    /// Whether the event has its own amount.
    pub has_amount: bool,
    /// Whether it is a line of a log that only its text identifies. A program may log the same twice in a millisecond.
    pub is_log_line: bool,
    /// Present if the event is identified as the row of a table.
    pub row: Option<TableRow>,
}

impl NormalisedEvent {
    /// Assigns `name` as id to an event that has neither its own time nor its own id.
    pub fn or_named(mut self, name: impl FnOnce() -> String) -> Self {
        if !self.has_time && self.own_id.is_none() {
            self.own_id = Some(name());
        }
        self
    }

    /// Tells the line of a log or the row of a table from the `earlier` equal ones in its request or file.
    pub fn after_equal_ones(mut self, earlier: u64) -> Self {
        if (self.is_log_line || self.row.is_some()) && earlier > 0 {
            self.own_id = Some(format!("{}\n#{earlier}", self.own_id.unwrap_or_default()));
        }
        self
    }

    /// SHA-256 of the canonical form, within the tenant.
    pub fn id(&self) -> EventId {
        EventId::of(self.event.canonical_with(self.own_id.as_deref(), !self.is_undated).as_bytes())
            .within(&self.tenant)
    }
}

#[derive(Serialize)]
struct Canonical<'a> {
    amount: String,
    client: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<&'a str>,
    metric: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    timestamp: Option<String>,
}

impl Event {
    /// The canonical form.
    pub fn canonical(&self) -> String {
        self.canonical_with(None, true)
    }

    fn canonical_with(&self, own_id: Option<&str>, with_time: bool) -> String {
        let canonical = Canonical {
            amount: self.amount.to_string(),
            client: &self.client,
            id: own_id,
            metric: &self.metric,
            timestamp: with_time.then(|| format_time(self.time_ms)),
        };
        serde_json::to_string(&canonical).expect("strings are JSON")
    }

    /// SHA-256 of the canonical form.
    pub fn id(&self) -> EventId {
        EventId::of(self.canonical().as_bytes())
    }
}

/// Identity of an event: the digest of the canonical form, or of the original bytes if the event was
/// rejected.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EventId([u8; 32]);

impl EventId {
    /// SHA-256 of these bytes.
    pub fn of(bytes: &[u8]) -> Self {
        EventId(Sha256::digest(bytes).into())
    }

    /// The id in `tenant` of the event that has this id in the default tenant: the SHA-256 of the byte 255, the
    /// tenant's name and this id. No UTF-8 text has that byte, so no text that a sender chooses has the same digest.
    #[must_use]
    pub fn within(self, tenant: &Tenant) -> Self {
        if tenant.is_default() {
            return self;
        }
        EventId(
            Sha256::new()
                .chain_update([255])
                .chain_update(tenant.as_str())
                .chain_update(self.0)
                .finalize()
                .into(),
        )
    }

    /// The id of a rejected row, if this is the id of its text and it has this `number` among equal rows. Like
    /// [`within`](Self::within), it uses a byte that no UTF-8 text has.
    #[must_use]
    pub fn of_row(self, number: u64) -> Self {
        if number == 0 {
            return self;
        }
        EventId::of(&[&[254][..], &number.to_be_bytes(), &self.0].concat())
    }

    /// Parses the 64 hexadecimal digits of the [`Display`](fmt::Display) form, in either case.
    pub fn parse(text: &str) -> Option<Self> {
        if text.len() != 64 || !text.bytes().all(|b| b.is_ascii_hexdigit()) {
            return None;
        }
        let mut id = [0; 32];
        for (at, byte) in id.iter_mut().enumerate() {
            *byte = u8::from_str_radix(&text[2 * at..2 * at + 2], 16).ok()?;
        }
        Some(EventId(id))
    }

    /// Creates an id from its 32 bytes.
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(EventId)
    }

    /// The 32 bytes.
    pub fn bytes(&self) -> &[u8; 32] {
        &self.0
    }
}

impl fmt::Display for EventId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const DIGITS: &[u8; 16] = b"0123456789abcdef";
        let mut text = [0; 64];
        for (pair, byte) in text.as_chunks_mut::<2>().0.iter_mut().zip(&self.0) {
            *pair = [DIGITS[usize::from(byte >> 4)], DIGITS[usize::from(byte & 15)]];
        }
        f.write_str(std::str::from_utf8(&text).expect("digits are ASCII"))
    }
}

impl fmt::Debug for EventId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Serialize for EventId {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> serde::Deserialize<'de> for EventId {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let id = EventId::parse(&String::deserialize(deserializer)?);
        id.ok_or_else(|| serde::de::Error::custom("the id of an event has 64 hexadecimal digits"))
    }
}
