//! The id that distinguishes an event from others with the same client, metric, amount and time.

use super::event::EventId;
use super::fields::{Fields, Value, letters};
use super::name;
use super::{Reason, Rejection};
use std::collections::BTreeSet;

/// Separator between several ids.
const SEPARATOR: &str = "\n";

/// The names of id fields, without letter case, spaces and punctuation.
#[derive(Clone, Debug)]
pub(super) struct IdNames(BTreeSet<String>);

impl IdNames {
    pub(super) fn new(names: &[String]) -> Self {
        IdNames(names.iter().map(|name| letters(name).collect()).collect())
    }
}

/// The identity of a CloudEvent by its standard: source and id.
pub(super) fn of_cloud_event(fields: &Fields<'_>) -> Option<String> {
    let text = |name| match fields.value(name)? {
        Value::Text(text) if !text.is_empty() => Some(text.into_owned()),
        _ => None,
    };
    text("specversion")?;
    Some(text("source")? + SEPARATOR + &text("id")?)
}

/// All ids that the sender gave the event, whatever their order and the spelling of their names. Several ids keep
/// their names: order 5 with payment 6 is not order 6 with payment 5.
pub(super) fn of_fields(layers: [&Fields<'_>; 2], names: &IdNames) -> Result<Option<String>, Rejection> {
    let mut ids: Vec<(String, String)> = Vec::new();
    for (field, text) in layers.into_iter().flat_map(Fields::iter) {
        let kind: String = letters(field).collect();
        if names.0.contains(&kind)
            && let Some(id) =
                name::read_id(field, text).map_err(|what| Rejection::new(Reason::InvalidId, what))?
        {
            ids.push((kind, id));
        }
    }
    // Stable, so that ids of the same name stay in the order of their layers.
    ids.sort_by(|one, other| one.0.cmp(&other.0));
    ids.dedup();
    let has_several = ids.len() > 1;
    Ok(joined(ids.into_iter().map(|(kind, id)| if has_several { format!("{kind}={id}") } else { id })))
}

/// One id that consists of these; `None` if there are none.
pub(super) fn joined(ids: impl IntoIterator<Item = String>) -> Option<String> {
    ids.into_iter().reduce(|all, id| all + SEPARATOR + &id)
}

/// Digest of all fields, whatever their order and the space between them.
pub(super) fn of_text(fields: &Fields<'_>) -> String {
    let mut all = Vec::new();
    for (name, text) in fields.iter() {
        for part in [name.as_bytes().to_vec(), compact(text)] {
            all.extend_from_slice(&(part.len() as u64).to_le_bytes());
            all.extend_from_slice(&part);
        }
    }
    EventId::of(&all).to_string()
}

/// JSON without the white space between its tokens.
fn compact(json: &str) -> Vec<u8> {
    let mut quoted = false;
    let mut escaped = false;
    let kept = json.bytes().filter(|byte| {
        match byte {
            _ if escaped => escaped = false,
            b'\\' => escaped = quoted,
            b'"' => quoted = !quoted,
            _ => {}
        }
        quoted || !byte.is_ascii_whitespace()
    });
    kept.collect()
}
