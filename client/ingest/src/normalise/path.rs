//! Finds a field by a name whose dots lead into nested objects.

use super::fields::{Fields, Value};
use super::{Reason, RulesVersion, excerpt};
use serde_json::value::RawValue;

/// Most objects that a path enters.
const MAX_DEPTH: usize = 128;

/// The text of the field with this name, or else of the nested one to which its dots lead. Since version 3, the
/// attributes of OpenTelemetry count as an object. The error says which fields have the same name.
pub(super) fn find<'a>(
    fields: &Fields<'a>,
    mut path: &str,
    version: RulesVersion,
) -> Result<Option<&'a str>, String> {
    let reads_attributes = version >= RulesVersion::V3;
    let mut inner = None;
    for _ in 0..MAX_DEPTH {
        let fields = inner.as_ref().unwrap_or(fields);
        let (text, rest) = match (field(fields, path)?, path.split_once('.')) {
            (None, Some((outer, rest))) => (field(fields, outer)?, rest),
            (found, _) => return Ok(found),
        };
        let Some(text) = text else { break };
        if reads_attributes && text.starts_with('[') {
            return Ok(attribute(text, rest));
        }
        (inner, path) = (Some(object(text)?), rest);
    }
    Ok(None)
}

/// The fields of an object. Other text has none.
pub(super) fn object(text: &str) -> Result<Fields<'_>, String> {
    match Fields::parse(text) {
        // The repeated field may be the one that is looked for.
        Err(rejection) if rejection.reason == Reason::RepeatedField => Err(rejection.detail),
        parsed => Ok(parsed.unwrap_or_default()),
    }
}

/// The field with exactly this name, or else the only one whose name is alike.
fn field<'a>(fields: &Fields<'a>, name: &str) -> Result<Option<&'a str>, String> {
    if let Some(text) = fields.text(name) {
        return Ok(Some(text));
    }
    let mut alike = fields.alike(name);
    match (alike.next(), alike.next()) {
        (Some((one, _)), Some((other, _))) => {
            Err(format!("the fields {:?} and {:?} have the same meaning", excerpt(one), excerpt(other)))
        }
        (first, _) => Ok(first.map(|(_, text)| text)),
    }
}

/// The value with this key in a list such as `[{"key":"amount","value":{"doubleValue":1.5}}]`.
fn attribute<'a>(list: &'a str, key: &str) -> Option<&'a str> {
    let list: Vec<&RawValue> = serde_json::from_str(list).ok()?;
    let mut attributes = list.into_iter().filter_map(|one| Fields::parse(one.get()).ok());
    let value = attributes.find(|one| one.value("key") == Some(Value::Text(key.into())))?.text("value")?;
    Fields::parse(value).map_or(Some(value), |typed| typed.iter().next().map(|(_, text)| text))
}
