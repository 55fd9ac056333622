//! Writes a tree so that reading it gives the same tree.

use super::{Format, Node, Value};
use serde::{Serialize, Serializer};

/// Words that some YAML tool would not read as text.
const RESERVED_WORDS: [&str; 9] = ["null", "true", "false", "yes", "no", "on", "off", "y", "n"];

impl Format {
    /// Returns the text of a file with this table.
    pub fn write(self, table: &Node) -> String {
        match self {
            Format::Toml => toml::to_string(table).expect("an export is a table without nulls"),
            Format::Yaml => yaml_lines(table).join("\n") + "\n",
        }
    }
}

impl Serialize for Node {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match &self.value {
            Value::Null => serializer.serialize_none(),
            Value::Text(text) => match (as_integer(text), text.parse::<bool>()) {
                (Some(number), _) => serializer.serialize_i64(number),
                (_, Ok(flag)) => serializer.serialize_bool(flag),
                _ => serializer.serialize_str(text),
            },
            Value::List(items) => serializer.collect_seq(items),
            Value::Table(members) => serializer.collect_map(members.iter().map(|(key, node)| (key, node))),
        }
    }
}

/// Returns the number that is written exactly as `text`, if it also survives tools that read numbers as doubles.
fn as_integer(text: &str) -> Option<i64> {
    text.parse::<i64>().ok().filter(|number| number.to_string() == text && number.unsigned_abs() < (1 << 53))
}

fn yaml_lines(node: &Node) -> Vec<String> {
    let mut lines = Vec::new();
    match &node.value {
        Value::Null => {}
        Value::Text(text) => lines.push(yaml_scalar(text)),
        Value::List(items) => {
            for item in items {
                for (index, line) in yaml_lines(item).into_iter().enumerate() {
                    lines.push(if index == 0 { format!("- {line}") } else { indented(&line) });
                }
            }
        }
        Value::Table(members) => {
            for (key, member) in members {
                add_yaml_member(&mut lines, key, member);
            }
        }
    }
    lines
}

fn add_yaml_member(lines: &mut Vec<String>, key: &str, member: &Node) {
    match &member.value {
        Value::Text(text) if fits_block(text) => {
            lines.push(format!("{key}: |"));
            lines.extend(text.lines().map(indented));
        }
        Value::Text(text) => lines.push(format!("{key}: {}", yaml_scalar(text))),
        Value::List(items) if items.iter().all(|item| matches!(item.value, Value::Text(_))) => {
            let items: Vec<String> = items.iter().flat_map(yaml_lines).collect();
            lines.push(format!("{key}: [{}]", items.join(", ")));
        }
        _ => {
            lines.push(format!("{key}:"));
            lines.extend(yaml_lines(member).iter().map(|line| indented(line)));
        }
    }
}

fn indented(line: &str) -> String {
    if line.is_empty() { String::new() } else { format!("  {line}") }
}

/// Whether a literal block, which ends with exactly one line feed, keeps the text as it is.
fn fits_block(text: &str) -> bool {
    let Some(body) = text.strip_suffix('\n') else { return false };
    !body.is_empty() && body == body.trim() && !body.chars().any(|c| c != '\n' && needs_escape(c))
}

fn needs_escape(character: char) -> bool {
    character.is_control()
        || matches!(character, '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffd}'..='\u{ffff}')
}

fn yaml_scalar(text: &str) -> String {
    let is_word = text.starts_with(|c: char| c.is_ascii_alphabetic())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "._-/*".contains(c))
        && !RESERVED_WORDS.contains(&text.to_ascii_lowercase().as_str());
    if is_word || as_integer(text).is_some() || text.parse::<bool>().is_ok() {
        return text.to_owned();
    }
    if !text.chars().any(needs_escape) {
        return format!("'{}'", text.replace('\'', "''"));
    }
    let mut escaped = String::new();
    for character in text.chars() {
        match character {
            '"' | '\\' | '\n' => escaped.extend(character.escape_default()),
            _ if needs_escape(character) => escaped.push_str(&format!("\\u{:04x}", u32::from(character))),
            _ => escaped.push(character),
        }
    }
    format!("\"{escaped}\"")
}

#[cfg(test)]
mod tests {
    use super::super::TableBuilder;
    use super::*;

    #[test]
    fn every_text_is_read_as_it_was_written() {
        let words =
            ["", "*", "null", "no", "True", "true", "007", "-1", "1.10", "a: b #c", "it's", "“a”", "a,b"];
        let lines = ["a\n\n  b\n", " a\n", "a\n\n", "\n", "a\r\nb\n", "\"\\\t\u{7f}\u{85}"];
        for format in [Format::Yaml, Format::Toml] {
            for text in words.into_iter().chain(lines) {
                let mut table = TableBuilder::default();
                table.text("single", text);
                table.texts("list", [text]);
                let written = format.write(&table.build());
                assert_eq!(Format::of_text(&written), format);
                let documents = format.parse("file", &written).unwrap();
                let members = documents[0].members().unwrap();
                let read: Vec<_> = members.iter().map(|(_, node)| node.items()[0].text().unwrap()).collect();
                assert_eq!(read, [text, text], "{written}");
            }
        }
    }
}
