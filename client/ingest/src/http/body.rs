//! Splits the body of a request into events.

use crate::normalise::{ColumnChoice, Columns, Rules, RulesVersion, UnreadColumn};
use crate::otlp;
use axum::http::StatusCode;
use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, SeqAccess, Visitor};
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use strandline_gateway::http::problem::Problem;
use strandline_input::Decimals;

/// The events of a body.
pub(super) struct Body<'a> {
    pub(super) events: Vec<Cow<'a, RawValue>>,
    /// The columns that were read, if the body is a table.
    pub(super) columns: Option<BTreeMap<&'static str, Option<String>>>,
    pub(super) unread_columns: Vec<UnreadColumn>,
    pub(super) warnings: Vec<String>,
}

pub(super) fn no_events() -> Problem {
    Problem::invalid("the body contains no event")
        .hint("send one JSON object, an array of them, JSON Lines, or CSV with a header")
}

/// Splits a body into events: one object, the elements of an array, JSON Lines, or the rows of a CSV table.
/// JSON keeps its original text. `room_bytes` limits the total size of a table's events.
pub(super) fn parse<'a>(
    body: &'a [u8],
    most: usize,
    room_bytes: Option<usize>,
    rules: &Rules,
    choice: &ColumnChoice,
) -> Result<Body<'a>, Problem> {
    let text = std::str::from_utf8(body)
        .map_err(|error| Problem::invalid(format!("the body is not UTF-8: {error}")))?;
    let malformed = |error: serde_json::Error| {
        Problem::invalid(format!("the body is not well-formed JSON: {error}")).hint("nothing was ingested")
    };
    // White space at the beginning of a table may be an empty name of its first column.
    let table = text;
    let text = text.trim();
    let mut columns = None;
    let mut unread_columns = Vec::new();
    let mut warnings = Vec::new();
    let events: Vec<Cow<'a, RawValue>> = match text.as_bytes().first() {
        None => return Err(no_events()),
        Some(b'[') => {
            let mut array = serde_json::Deserializer::from_str(text);
            let events = FirstEvents(most + 1).deserialize(&mut array).map_err(malformed)?;
            array.end().map_err(malformed)?;
            events
        }
        Some(b'{') => {
            let lines = serde_json::Deserializer::from_str(text).into_iter::<&RawValue>();
            lines
                .take(most + 1)
                .map(|event| event.map(Cow::Borrowed))
                .collect::<Result<_, _>>()
                .map_err(malformed)?
        }
        // JSON that is not an object is passed on, and will be rejected and kept for audit.
        Some(_) => match serde_json::from_str::<&RawValue>(text) {
            Ok(value) => vec![Cow::Borrowed(value)],
            Err(_) => {
                let wrong = |why| Problem::invalid(format!("the body: {why}")).hint("nothing was ingested");
                let table = rows(table, most, room_bytes, rules, choice).map_err(wrong)?;
                columns = table.columns;
                unread_columns = table.unread_columns;
                warnings = table.warnings;
                table.events
            }
        },
    };
    if columns.is_none() && choice.names.iter().any(Option::is_some) {
        return Err(Problem::invalid("the request names columns, and its body is not a table")
            .hint("name the fields of JSON in the rules"));
    }
    let events = match rules.version() {
        RulesVersion::V1 => events,
        _ => without_exports(events, most)?,
    };
    match events.len() {
        0 => Err(no_events()),
        count if count > most => Err(Problem::new(
            StatusCode::PAYLOAD_TOO_LARGE,
            "too-many-events",
            format!("the request has more than {most} events"),
        )
        .hint("send them in several requests")),
        _ => Ok(Body { events, columns, unread_columns, warnings }),
    }
}

/// Replaces exports of OpenTelemetry by the events in them, up to one more than allowed.
fn without_exports(events: Vec<Cow<'_, RawValue>>, most: usize) -> Result<Vec<Cow<'_, RawValue>>, Problem> {
    let mut all = Vec::with_capacity(events.len());
    let mut room = otlp::MAX_SPLIT_BYTES;
    for event in events {
        if all.len() > most {
            break;
        }
        match otlp::split(event.get(), most + 1 - all.len(), &mut room).map_err(Problem::invalid)? {
            Some(logs) => all.extend(logs.into_iter().map(Cow::Owned)),
            None => all.push(event),
        }
    }
    Ok(all)
}

/// A deserializer for an array of events that keeps only so many of them, and checks the syntax of the others.
struct FirstEvents(usize);

impl<'de> DeserializeSeed<'de> for FirstEvents {
    type Value = Vec<Cow<'de, RawValue>>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        deserializer.deserialize_seq(self)
    }
}

impl<'de> Visitor<'de> for FirstEvents {
    type Value = Vec<Cow<'de, RawValue>>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array of events")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut sequence: A) -> Result<Self::Value, A::Error> {
        let mut events = Vec::new();
        while events.len() < self.0
            && let Some(event) = sequence.next_element::<&RawValue>()?
        {
            events.push(Cow::Borrowed(event));
        }
        while sequence.next_element::<IgnoredAny>()?.is_some() {}
        Ok(events)
    }
}

/// Converts the rows of a CSV table, up to one more than allowed.
fn rows<'a>(
    text: &str,
    most: usize,
    room_bytes: Option<usize>,
    rules: &Rules,
    choice: &ColumnChoice,
) -> Result<Body<'a>, String> {
    let open = |found: Decimals| {
        // With a configured comma, the identities of uploaded rows contain their amounts as text.
        let decimals = if rules.has_decimal_comma() { Decimals::Configured } else { found };
        Columns::open(text.as_bytes(), rules, choice, decimals, room_bytes)
    };
    // Later rows may show how the amounts and dates of the first ones are written.
    let mut first_pass = open(Decimals::Known(None))?;
    let mut count = 0;
    while count <= most && first_pass.next_event()?.is_some() {
        count += 1;
    }
    let mut table = open(first_pass.rows().found_decimals())?.with_date_order(first_pass.date_order());
    let mut events = Vec::new();
    while events.len() <= most
        && let Some(event) = table.next_event()?
    {
        events.push(Cow::Owned(RawValue::from_string(event).map_err(|error| error.to_string())?));
    }
    Ok(Body {
        events,
        columns: Some(table.used().into_iter().collect()),
        unread_columns: table.unread(),
        warnings: table.warnings(),
    })
}
