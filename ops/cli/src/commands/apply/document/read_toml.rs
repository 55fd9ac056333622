//! Reads TOML.

use super::{Location, Node, Value};
use crate::exit::Failure;
use std::sync::Arc;
use toml::de::{DeTable, DeValue};

pub fn parse(file: Arc<str>, text: &str) -> Result<Node, Failure> {
    let source = Source { file, line_ends: text.match_indices('\n').map(|(offset, _)| offset).collect() };
    match DeTable::parse(text) {
        Ok(table) => Ok(source.node(0, &DeValue::Table(table.into_inner()))),
        Err(error) => {
            let location = source.location(error.span().map_or(0, |span| span.start));
            let line = text.lines().nth(location.line - 1).unwrap_or_default();
            match line.chars().find(|character| super::is_pasted(*character)) {
                Some(character) => Err(location.pasted(character)),
                None => Err(location.mistake(format_args!("invalid TOML: {}", error.message()))),
            }
        }
    }
}

struct Source {
    file: Arc<str>,
    /// The offset of each line feed.
    line_ends: Vec<usize>,
}

impl Source {
    fn location(&self, offset: usize) -> Location {
        Location { file: self.file.clone(), line: 1 + self.line_ends.partition_point(|end| *end < offset) }
    }

    /// Converts a value. The parser has limited its depth.
    fn node(&self, offset: usize, value: &DeValue<'_>) -> Node {
        let value = match value {
            DeValue::String(text) => Value::Text(text.to_string()),
            DeValue::Integer(number) => match i128::from_str_radix(number.as_str(), number.radix()) {
                Ok(decimal) => Value::Text(decimal.to_string()),
                Err(_) => Value::Text(number.to_string()),
            },
            DeValue::Float(number) => Value::Text(number.to_string()),
            DeValue::Boolean(flag) => Value::Text(flag.to_string()),
            DeValue::Datetime(time) => Value::Text(time.to_string()),
            DeValue::Array(items) => {
                Value::List(items.iter().map(|item| self.node(item.span().start, item.get_ref())).collect())
            }
            DeValue::Table(table) => {
                let mut members = Vec::new();
                for (key, member) in table.iter() {
                    members.push((key.get_ref().to_string(), self.node(key.span().start, member.get_ref())));
                }
                members.sort_by_key(|(_, node)| node.location.line);
                Value::Table(members)
            }
        };
        Node { location: self.location(offset), value }
    }
}
