//! Reads YAML, with anchors, merge keys (`<<`) and several documents.

use super::{Location, Node, Value, is_pasted};
use crate::exit::Failure;
use saphyr_parser::{Event, Parser, ScalarStyle, StrInput};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Deepest nesting of values.
const DEPTH_MAX: usize = 32;
/// Most memory for copies of anchored values. Aliases of aliases grow exponentially.
const COPIED_BYTES_MAX: usize = 64 << 20;

/// Rewrites what is valid but unknown to the parser. All lines keep their numbers.
pub fn prepared(text: &str) -> String {
    // Each document may begin with a byte order mark, and does in files that were joined on Windows.
    let text = text.replace("\n\u{feff}", "\n");
    without_surrogates(&text).unwrap_or(text)
}

/// Writes out the characters that JSON escapes as surrogate pairs. Returns `None` unless the text is JSON.
fn without_surrogates(text: &str) -> Option<String> {
    serde_json::from_str::<serde::de::IgnoredAny>(text).ok()?;
    let mut rewritten = String::new();
    let mut rest = text;
    while let Some(start) = rest.find('"') {
        rewritten.push_str(&rest[..start]);
        rest = &rest[start..];
        let mut strings = serde_json::Deserializer::from_str(rest).into_iter::<String>();
        let string = strings.next()?.ok()?;
        let (literal, after) = rest.split_at(strings.byte_offset());
        if string.chars().any(|character| character.len_utf16() == 2) {
            rewritten.push_str(&serde_json::to_string(&string).ok()?);
        } else {
            rewritten.push_str(literal);
        }
        rest = after;
    }
    Some(rewritten + rest)
}

pub fn parse(file: Arc<str>, text: &str) -> Result<Vec<Node>, Failure> {
    let mut reader = Reader {
        text,
        parser: Parser::new_from_str(text),
        location: Location { file, line: 1 },
        anchors: BTreeMap::new(),
        copied_bytes: 0,
    };
    let mut documents = Vec::new();
    loop {
        match reader.next_event()? {
            Event::StreamEnd => return Ok(documents),
            Event::DocumentStart(_) => documents.extend(reader.next_node(0)?),
            _ => {}
        }
    }
}

struct Reader<'a> {
    text: &'a str,
    parser: Parser<'a, StrInput<'a>>,
    /// The line of the last event.
    location: Location,
    anchors: BTreeMap<usize, Node>,
    copied_bytes: usize,
}

impl<'a> Reader<'a> {
    fn next_event(&mut self) -> Result<Event<'a>, Failure> {
        match self.parser.next_event() {
            None => Ok(Event::StreamEnd),
            Some(Ok((event, span))) => {
                self.location.line = span.start.line();
                Ok(event)
            }
            Some(Err(error)) => {
                self.location.line = error.marker().line();
                Err(self.syntax_error(error.info()))
            }
        }
    }

    fn syntax_error(&self, message: &str) -> Failure {
        let line = self.text.lines().nth(self.location.line.saturating_sub(1)).unwrap_or_default();
        if let Some(character) = line.chars().find(|character| is_pasted(*character)) {
            return self.location.pasted(character);
        }
        let failure = self.location.mistake(format_args!("invalid YAML: {message}"));
        if line.trim_start_matches(' ').starts_with('\t') {
            failure.hint("indent with spaces, not with tabs")
        } else if message.contains("alias") {
            failure.hint("a value that begins with * needs quotes: \"*\"")
        } else {
            failure
        }
    }

    /// Reads a value. Returns `None` at the end of the enclosing list or table.
    fn next_node(&mut self, depth: usize) -> Result<Option<Node>, Failure> {
        let event = self.next_event()?;
        let location = self.location.clone();
        self.check_depth(depth)?;
        let (value, anchor, tag) = match event {
            Event::Scalar(text, ScalarStyle::Plain, anchor, tag) => (self.unquoted(&text)?, anchor, tag),
            Event::Scalar(text, _, anchor, tag) => (Value::Text(text.into_owned()), anchor, tag),
            Event::SequenceStart(anchor, tag) => (self.list(depth + 1)?, anchor, tag),
            Event::MappingStart(anchor, tag) => (self.table(depth + 1)?, anchor, tag),
            Event::Alias(anchor) => {
                let Some(node) = self.anchors.get(&anchor).cloned() else {
                    return Err(location.mistake("an alias cannot be inside its own anchor"));
                };
                self.count_copy(&node, depth)?;
                (node.value, 0, None)
            }
            _ => return Ok(None),
        };
        // The message omits the tag, which may be a Secret's password without its quotes.
        if tag.is_some_and(|tag| !tag.is_yaml_core_schema() || tag.suffix == "binary") {
            return Err(location
                .mistake("tags are not supported")
                .hint("write the value itself, in quotes if it begins with !"));
        }
        let node = Node { location, value };
        if anchor != 0 {
            self.count_copy(&node, depth)?;
            self.anchors.insert(anchor, node.clone());
        }
        Ok(Some(node))
    }

    fn unquoted(&self, text: &str) -> Result<Value, Failure> {
        // YAML would take these as a part of the name.
        if let Some(character) = text.chars().find(|character| is_pasted(*character)) {
            return Err(self.location.pasted(character));
        }
        match text {
            "" | "~" | "null" | "Null" | "NULL" => Ok(Value::Null),
            _ => Ok(Value::Text(text.to_owned())),
        }
    }

    fn list(&mut self, depth: usize) -> Result<Value, Failure> {
        let mut items = Vec::new();
        while let Some(item) = self.next_node(depth)? {
            items.push(item);
        }
        Ok(Value::List(items))
    }

    fn table(&mut self, depth: usize) -> Result<Value, Failure> {
        let mut names = BTreeSet::new();
        let mut members = Vec::new();
        let mut merged = Vec::new();
        while let Some(key) = self.next_node(depth)? {
            let name = key.text()?.to_owned();
            let value = self.next_node(depth)?.map_or(Value::Null, |node| node.value);
            let node = Node { location: key.location, value };
            if !names.insert(name.clone()) {
                return Err(node.location.mistake(format_args!("`{name}` is given twice")));
            }
            if name == "<<" {
                for table in node.items() {
                    merged.extend_from_slice(table.members()?);
                }
            } else {
                members.push((name, node));
            }
        }
        // The table's own members win, and then those of earlier merged tables.
        for (name, node) in merged {
            if names.insert(name.clone()) {
                members.push((name, node));
            }
        }
        Ok(Value::Table(members))
    }

    fn check_depth(&self, depth: usize) -> Result<(), Failure> {
        if depth > DEPTH_MAX {
            return Err(self.location.mistake(format_args!("values are nested more than {DEPTH_MAX} deep")));
        }
        Ok(())
    }

    /// Applies the limits to a copy of `node` at this depth.
    fn count_copy(&mut self, node: &Node, depth: usize) -> Result<(), Failure> {
        self.check_depth(depth)?;
        self.copied_bytes += size_of::<Node>();
        match &node.value {
            Value::Null => {}
            Value::Text(text) => self.copied_bytes += text.len(),
            Value::List(items) => {
                for item in items {
                    self.count_copy(item, depth + 1)?;
                }
            }
            Value::Table(members) => {
                for (name, member) in members {
                    self.copied_bytes += name.len();
                    self.count_copy(member, depth + 1)?;
                }
            }
        }
        if self.copied_bytes > COPIED_BYTES_MAX {
            return Err(self
                .location
                .mistake(format_args!("aliases expand to more than {} MiB", COPIED_BYTES_MAX >> 20)));
        }
        Ok(())
    }
}
