//! A TOML or YAML file as one kind of tree, in which each value knows its line.
//!
//! Scalars stay text, and their keys decide how they are read. A topic named `no` or `007` thus keeps its name.

mod fields;
mod read_toml;
mod read_yaml;
mod write;

pub use fields::Fields;

use crate::exit::Failure;
use std::fmt::{self, Display};
use std::path::Path;
use std::sync::Arc;
use strandline_input::is_invisible;
use strandline_metadata::Rejection;

/// The language of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    Yaml,
    Toml,
}

impl Format {
    /// Returns the format that the ending of a file names.
    pub fn of_path(path: &Path) -> Option<Format> {
        match path.extension()?.to_ascii_lowercase().to_str()? {
            "toml" => Some(Format::Toml),
            "yaml" | "yml" => Some(Format::Yaml),
            _ => None,
        }
    }

    /// Tells the format by the first line that is not a comment. JSON is YAML.
    pub fn of_text(text: &str) -> Format {
        let mut lines = text.lines().map(str::trim);
        let first = lines.find(|line| !line.is_empty() && !line.starts_with('#')).unwrap_or_default();
        match first.chars().find(|sign| "[=:#".contains(*sign)) {
            Some('[' | '=') => Format::Toml,
            _ => Format::Yaml,
        }
    }

    /// Returns the documents of a file. Only YAML can have several.
    pub fn parse(self, file: &str, text: &str) -> Result<Vec<Node>, Failure> {
        let text = text.replace("\r\n", "\n");
        match self {
            Format::Toml => Ok(vec![read_toml::parse(file.into(), &text)?]),
            Format::Yaml => read_yaml::parse(file.into(), &read_yaml::prepared(&text)),
        }
    }
}

/// A line of a file.
#[derive(Clone, Debug, Default)]
pub struct Location {
    file: Arc<str>,
    pub line: usize,
}

impl Location {
    /// Returns the name of the file.
    pub fn file(&self) -> &str {
        &self.file
    }

    /// Returns the failure for a mistake in this line.
    pub fn mistake(&self, message: impl Display) -> Failure {
        Failure::usage(message).context(self)
    }

    /// Returns the failure for a name that the metadata would reject.
    pub fn rejected(&self, rejection: Rejection) -> Failure {
        match rejection {
            Rejection::Invalid(why) => self.mistake(why),
            other => self.mistake(other),
        }
    }

    /// Adds this line to an error of the cluster.
    pub fn locate(&self, error: impl Into<Failure>) -> Failure {
        error.into().context(self)
    }

    fn pasted(&self, character: char) -> Failure {
        let code = u32::from(character);
        self.mistake(format_args!(
            "the line has a typographic quote or an invisible character (U+{code:04X})"
        ))
        .hint("type it again with plain quotes and spaces")
    }
}

/// Whether a character comes with text from a web page or a word processor, and only looks like a space or a quote.
fn is_pasted(character: char) -> bool {
    let is_special_space = character.is_whitespace() && !character.is_ascii();
    is_special_space || is_invisible(character) || "“”„‘’".contains(character)
}

impl AsRef<Location> for Location {
    fn as_ref(&self) -> &Location {
        self
    }
}

impl Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.file, self.line)
    }
}

/// A value with its line. A member of a table has the line of its key.
#[derive(Clone, Debug)]
pub struct Node {
    pub location: Location,
    pub value: Value,
}

/// The content of a [`Node`].
#[derive(Clone, Debug)]
pub enum Value {
    Null,
    Text(String),
    List(Vec<Node>),
    /// Members in the order of the file.
    Table(Vec<(String, Node)>),
}

impl Node {
    /// Returns a single value.
    pub fn text(&self) -> Result<&str, Failure> {
        match &self.value {
            Value::Text(text) => Ok(text),
            Value::Null => Err(self.location.mistake("the value is missing")),
            Value::List(_) => Err(self.location.mistake("expected a single value, found a list")),
            Value::Table(_) => Err(self.location.mistake("expected a single value, found keys with values")),
        }
    }

    /// Converts a single value, and adds the line to an error.
    pub fn parse<T, E: Display>(&self, convert: impl FnOnce(&str) -> Result<T, E>) -> Result<T, Failure> {
        convert(self.text()?).map_err(|error| self.location.mistake(error))
    }

    /// Returns a whole number from 1 to `max`.
    pub fn number(&self, max: usize) -> Result<u32, Failure> {
        let text = self.text()?;
        let number = text.trim().parse::<u32>().ok().filter(|number| (1..=max).contains(&(*number as usize)));
        number.ok_or_else(|| {
            self.location.mistake(format_args!("`{text}` is not a whole number from 1 to {max}"))
        })
    }

    /// Returns a boolean.
    pub fn flag(&self) -> Result<bool, Failure> {
        match self.text()?.to_ascii_lowercase().as_str() {
            "true" | "yes" | "on" => Ok(true),
            "false" | "no" | "off" => Ok(false),
            other => Err(self.location.mistake(format_args!("`{other}` is neither true nor false"))),
        }
    }

    /// Returns the items of a list. Any other value is a list of one item.
    pub fn items(&self) -> &[Node] {
        match &self.value {
            Value::Null => &[],
            Value::List(items) => items,
            _ => std::slice::from_ref(self),
        }
    }

    /// Returns the member with exactly this key, if this is a table and the member has a value.
    pub fn member(&self, key: &str) -> Option<&Node> {
        let Value::Table(members) = &self.value else { return None };
        let (_, node) = members.iter().find(|(name, _)| name == key)?;
        Some(node).filter(|node| !matches!(node.value, Value::Null))
    }

    /// Gives a line to the values that were built without one.
    fn locate(&mut self, location: &Location) {
        if self.location.line != 0 {
            return;
        }
        self.location = location.clone();
        match &mut self.value {
            Value::Null | Value::Text(_) => {}
            Value::List(items) => items.iter_mut().for_each(|item| item.locate(location)),
            Value::Table(members) => members.iter_mut().for_each(|(_, member)| member.locate(location)),
        }
    }

    /// Returns the members of a table.
    pub fn members(&self) -> Result<&[(String, Node)], Failure> {
        match &self.value {
            Value::Null => Ok(&[]),
            Value::Table(members) => Ok(members),
            Value::List(_) => Err(self.location.mistake("expected keys with values, found a list")),
            Value::Text(_) => Err(self
                .location
                .mistake("expected keys with values, found a single value")
                .hint("write `key: value` in YAML, with a space after the colon, and `key = value` in TOML")),
        }
    }
}

/// Builds a table for an export or a translation.
#[derive(Default)]
pub struct TableBuilder(Vec<(String, Node)>);

impl TableBuilder {
    /// Adds a single value.
    pub fn text(&mut self, key: &str, value: impl Display) {
        self.0.push((key.to_owned(), Value::Text(value.to_string()).into()));
    }

    /// Adds a list of single values, unless it is empty.
    pub fn texts(&mut self, key: &str, values: impl IntoIterator<Item = impl Display>) {
        self.list(key, values.into_iter().map(|value| Value::Text(value.to_string()).into()).collect());
    }

    /// Adds a list, unless it is empty.
    pub fn list(&mut self, key: &str, items: Vec<Node>) {
        if !items.is_empty() {
            self.0.push((key.to_owned(), Value::List(items).into()));
        }
    }

    /// Adds a table of single values, unless it is empty.
    pub fn table(&mut self, key: &str, members: impl IntoIterator<Item = (String, String)>) {
        let members: Vec<(String, Node)> =
            members.into_iter().map(|(name, value)| (name, Value::Text(value).into())).collect();
        if !members.is_empty() {
            self.0.push((key.to_owned(), Value::Table(members).into()));
        }
    }

    /// Adds a value of a file, if there is one. It keeps its line.
    pub fn copy(&mut self, key: &str, node: Option<&Node>) {
        if let Some(node) = node {
            self.0.push((key.to_owned(), node.clone()));
        }
    }

    /// Returns the table. Its new values are reported at `location`.
    pub fn build_at(self, location: &Location) -> Node {
        let mut table = self.build();
        table.locate(location);
        table
    }

    /// Returns the table.
    pub fn build(self) -> Node {
        Value::Table(self.0).into()
    }
}

impl From<Value> for Node {
    fn from(value: Value) -> Node {
        Node { location: Location::default(), value }
    }
}
