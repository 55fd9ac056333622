//! Finds the header of a CSV table, and the separator that divides it best.

use super::trimmed;
use super::workbook::NUMBER_MARK;
use csv::{ReaderBuilder, StringRecord};
use std::cmp::{Ordering, Reverse};

/// Separators that a table may have without naming one.
pub(super) const SEPARATORS: [u8; 3] = *b",;\t";

/// The message for a line that is no header. `above` has the lines before it.
pub(super) fn no_header(above: &[u8], line: &[u8]) -> String {
    let all = [above, line].concat();
    let first = excerpt(all.trim_ascii().split(|byte| *byte == b'\n').next().unwrap_or_default());
    // JSON after a comment or a fence looks like a table.
    if let Some(what) = not_a_header(std::slice::from_ref(&first)).filter(|what| *what != "JSON") {
        return format!("{first:?} is {what}, not the beginning of JSON or the header of a table; remove it");
    }
    let line = if line.is_empty() { above } else { line };
    format!(
        "expected a JSON object, a JSON array, or CSV with a header; {:?} contains no known field name",
        excerpt(line)
    )
}

pub(super) fn ambiguous(header: &[u8]) -> String {
    format!(
        "the header {:?} can be divided in several ways; name the separator in a first line, such as sep=;",
        excerpt(header)
    )
}

/// Names what the first row is, if it cannot be a header. With a header that may have any name, every line looks
/// like one.
pub(super) fn not_a_header(names: &[String]) -> Option<&'static str> {
    let first = names.first()?;
    match first.as_bytes() {
        [b'{', ..] | [b'[', b'{' | b'[' | b'"', ..] => Some("JSON"),
        [b'`', b'`', b'`', ..] => Some("a Markdown fence"),
        [b'<', b'!' | b'?' | b'a'..=b'z' | b'A'..=b'Z', ..] => Some("HTML or XML"),
        [b'/', b'/' | b'*', ..] => Some("a comment"),
        // The column with the row numbers may be named "#".
        [b'#', _, ..] if names[1..].iter().all(String::is_empty) => Some("a comment"),
        _ => None,
    }
}

pub(super) fn excerpt(line: &[u8]) -> String {
    let line = String::from_utf8_lossy(line);
    let line = line.trim();
    let shown: String = line.chars().take(60).collect();
    let more = if shown.len() < line.len() { "…" } else { "" };
    shown + more
}

/// The separator that a line such as `sep=;` names. Programs that take the line for a row write `sep=;;;`.
pub(super) fn named_separator(line: &[u8]) -> Option<u8> {
    let line = std::str::from_utf8(line).ok()?.trim_matches(['\r', '\n', '"']);
    match line.as_bytes() {
        [b's' | b'S', b'e' | b'E', b'p' | b'P', b'=', separator, more @ ..]
            if !separator.is_ascii_alphanumeric() && more.iter().all(|byte| byte == separator) =>
        {
            Some(*separator)
        }
        _ => None,
    }
}

/// Classification of the first rows.
pub(super) enum Head {
    /// A header, with `above` rows before it.
    Header { separator: u8, above: usize },
    /// Only rows with a single cell, such as a title; the header may follow.
    Titles,
    /// A row with several cells, none of them a known field.
    NoTable,
    /// A header that two separators divide equally well.
    Ambiguous,
}

pub(super) fn look_at(head: &[u8], separators: &[u8], is_field: &impl Fn(&str) -> bool) -> Head {
    let is_number = |cell: &str| cell.trim().trim_start_matches(NUMBER_MARK).parse::<f64>().is_ok();
    let fields = |row: &StringRecord| match row.iter().any(is_number) {
        true => 0,
        false => row.iter().map(trimmed).filter(|cell| !cell.is_empty() && is_field(cell)).count(),
    };
    let mut found = Head::Titles;
    let mut best = None;
    for &separator in separators {
        let mut rows = rows_of(head, separator).map(|row| (fields(&row), cells(&row), row)).enumerate();
        match rows.find(|(_, (fields, cells, _))| *fields > 0 || *cells > 1) {
            Some((_, (0, ..))) if best.is_none() => found = Head::NoTable,
            None | Some((_, (0, ..))) => {}
            Some((above, (fields, cells, row))) => {
                // A separator within a quoted name leaves the quotes in the cells.
                let quotes: usize = row.iter().map(|cell| cell.matches('"').count()).sum();
                let rank = Some((Reverse(quotes), fields, cells));
                match rank.cmp(&best) {
                    Ordering::Greater => (found, best) = (Head::Header { separator, above }, rank),
                    Ordering::Equal if cells > 1 => found = Head::Ambiguous,
                    _ => {}
                }
            }
        }
    }
    found
}

fn rows_of(head: &[u8], separator: u8) -> impl Iterator<Item = StringRecord> {
    let mut builder = ReaderBuilder::new();
    builder.delimiter(separator).flexible(true).has_headers(false);
    builder.from_reader(head).into_records().map_while(Result::ok)
}

/// Number of cells that are not blank.
pub(super) fn cells(row: &StringRecord) -> usize {
    row.iter().filter(|cell| !trimmed(cell).is_empty()).count()
}
