//! Names of clients and metrics. Names that look the same are made equal.

use super::excerpt;
use super::fields::Value;
use strandline_input::{Amount, digits_before_exponent, is_invisible, trimmed};
use unicode_normalization::{IsNormalized, UnicodeNormalization, is_nfc_quick};

/// Converts a name to its stored form: trimmed and composed (NFC).
pub(crate) fn composed(text: &str) -> String {
    let text = trimmed(text);
    match is_nfc_quick(text.chars()) {
        IsNormalized::Yes => text.to_owned(),
        _ => text.nfc().collect(),
    }
}

/// Reads a name from a string, or from a number, since clients are often numbered.
///
/// # Errors
/// The error in the value of `field`.
pub(super) fn read(field: &str, value: Value<'_>, max_bytes: usize) -> Result<String, String> {
    let name = match value {
        Value::Text(text) => whole(field, &text)?,
        Value::Number(digits) => of_number(digits),
        Value::Null => return Err(format!("{field} is null")),
        Value::Other(what) => return Err(format!("{field} is {what} (expected text)")),
    };
    check(&name, max_bytes).map_err(|what| format!("{field}: {what}"))?;
    Ok(name)
}

/// Reads an id from any value, since it is only compared; `None` if it is blank.
///
/// # Errors
/// If the id is incomplete.
pub(super) fn read_id(field: &str, json: &str) -> Result<Option<String>, String> {
    let id = match Value::of(json) {
        Value::Null => return Ok(None),
        Value::Text(text) => whole(field, &text)?,
        Value::Number(digits) => of_number(digits),
        Value::Other(_) => json.to_owned(),
    };
    Ok(Some(id).filter(|id| !id.is_empty()))
}

fn whole(field: &str, text: &str) -> Result<String, String> {
    let text = trimmed(text);
    match digits_before_exponent(text) {
        Some(_) => Err(format!(
            "{field} = {:?} has lost its last digits (spreadsheets shorten long numbers so); export the column as text",
            excerpt(text)
        )),
        None => Ok(composed(text)),
    }
}

/// 1001.0 is 1001.
fn of_number(digits: &str) -> String {
    match digits.contains(['.', 'e', 'E']) {
        true => Amount::from_event(digits).map_or_else(|_| digits.to_owned(), |number| number.to_string()),
        false => digits.to_owned(),
    }
}

/// Checks the length and the characters of a name.
///
/// # Errors
/// Why the name is invalid.
pub(super) fn check(name: &str, max_bytes: usize) -> Result<(), String> {
    if name.len() > max_bytes {
        return Err(format!("{} is longer than {max_bytes} bytes", excerpt(name)));
    }
    // Joiners and direction marks are legitimate within words of some scripts.
    let is_hidden = |c: &char| is_invisible(*c) && !matches!(c, '\u{200c}'..='\u{200f}');
    match name.chars().find(|c| c.is_control() || is_hidden(c)) {
        Some(found) if found.is_control() => {
            Err(format!("it contains the control character U+{:04X}", found as u32))
        }
        Some(found) => {
            Err(format!("{:?} contains the invisible character U+{:04X}", excerpt(name), found as u32))
        }
        None => Ok(()),
    }
}
