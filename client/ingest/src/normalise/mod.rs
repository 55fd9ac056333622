//! Normalisation: turns an event of any shape into client, metric, amount and time, or a [`Rejection`] that
//! explains what is wrong.
//!
//! ```text
//!  JSON text ─► Fields (names, values as written) ─► Rules (names and formats, compiled once) ─► Event ─► EventId
//! ```
//!
//! Invariants: the same event with the same time of arrival gives the same result, whatever the order of its
//! fields, and whether they are nested or flat. [`Event::canonical`] normalises to the same event again.
//! Numbers are read digit by digit, never through a float. A value with a single possible meaning is
//! accepted, an ambiguous one is refused with the reason, and no value is changed silently.

mod batch;
mod columns;
mod date_order;
mod event;
mod event_time;
mod fields;
mod name;
mod nested;
mod own_id;
mod owner;
mod path;
mod review;
mod row;
mod rules;
mod rules_config;
mod time;
mod time_parts;
mod unread;
mod unread_columns;
mod version;

pub use columns::{ColumnChoice, Columns};
pub use date_order::DateOrder;
pub use event::{Event, EventId, NormalisedEvent};
pub(crate) use name::composed;
pub use owner::Sender;
pub use review::Review;
pub use row::{RowCounter, TableRow};
pub use rules::Rules;
pub use rules_config::RulesConfig;
pub use strandline_input::Amount;
pub use time::{bound, format_time, is_local_time, parse_bound};
pub use unread_columns::UnreadColumn;
pub use version::RulesVersion;

use std::fmt;

/// Why an event was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    /// Not a JSON object, or not JSON.
    NotAnObject,
    /// Two fields have the same name, so the meaning is ambiguous.
    RepeatedField,
    /// The event exceeds the maximum size.
    TooLarge,
    /// No field names a client, and there is no default.
    MissingClient,
    /// The client is not a valid name.
    InvalidClient,
    /// No field names a metric, and there is no default.
    MissingMetric,
    /// The metric is not a valid name.
    InvalidMetric,
    /// No field gives an amount, and there is no default.
    MissingAmount,
    /// The amount is not a number, or has more digits than supported.
    InvalidAmount,
    /// No field gives a time, and the time of arrival is not to be used.
    MissingTime,
    /// The time has an unknown format or is out of range.
    InvalidTime,
    /// The event's own id is not a valid name.
    InvalidId,
    /// The event names a tenant that is invalid, or not that of its sender.
    InvalidTenant,
}

impl Reason {
    /// Name of the reason in the stores and the HTTP API.
    pub fn name(self) -> &'static str {
        match self {
            Reason::NotAnObject => "not_an_object",
            Reason::RepeatedField => "repeated_field",
            Reason::TooLarge => "too_large",
            Reason::MissingClient => "missing_client",
            Reason::InvalidClient => "invalid_client",
            Reason::MissingMetric => "missing_metric",
            Reason::InvalidMetric => "invalid_metric",
            Reason::MissingAmount => "missing_amount",
            Reason::InvalidAmount => "invalid_amount",
            Reason::MissingTime => "missing_time",
            Reason::InvalidTime => "invalid_time",
            Reason::InvalidId => "invalid_id",
            Reason::InvalidTenant => "invalid_tenant",
        }
    }
}

/// The rejection of an event, with an explanation for its sender.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rejection {
    /// Kind of error.
    pub reason: Reason,
    /// The value found, and the expected form.
    pub detail: String,
    /// The client, if it could be read, so that clients can find their own rejected events.
    pub client: Option<String>,
}

impl Rejection {
    fn new(reason: Reason, detail: impl Into<String>) -> Self {
        Rejection { reason, detail: detail.into(), client: None }
    }
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.reason.name(), self.detail)
    }
}

/// Truncates text of an event for use in a message.
fn excerpt(text: &str) -> String {
    const LONGEST: usize = 60;
    match text.char_indices().nth(LONGEST) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

#[cfg(test)]
mod examples;
#[cfg(test)]
mod properties;
