//! Requests to the schema registry and their responses, and schemas so small that the oracle judges them itself.

use super::Attempt;
use serde_json::{Value, json};
use std::fmt;
use std::sync::Arc;

pub const DEFAULT_CONTEXT: &str = ".";
/// The context whose settings apply to all others.
pub const GLOBAL_CONTEXT: &str = ".__GLOBAL";
/// The subject that schemas refer to, in each context.
pub const PARTS: &str = "parts";
const FIELD_NAMES: [&str; 3] = ["a", "b", "c"];

/// A subject in its context. With an empty name it stands for the context.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Subject {
    pub context: Arc<str>,
    pub name: Arc<str>,
}

impl Subject {
    pub fn new(context: &str, name: &str) -> Subject {
        Subject { context: context.into(), name: name.into() }
    }

    /// Reads `name` or `:.context:name`. A name without a context is in `context`.
    pub fn parse_in(context: &str, text: &str) -> Subject {
        let qualified = text.strip_prefix(':').and_then(|rest| rest.split_once(':'));
        let (context, name) = qualified.unwrap_or((context, text));
        Subject::new(context, name)
    }

    /// The name in requests.
    pub fn qualified(&self) -> String {
        match &*self.context {
            DEFAULT_CONTEXT => self.name.to_string(),
            context => format!(":{context}:{}", self.name),
        }
    }
}

impl fmt::Debug for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "'{}'", self.qualified())
    }
}

/// The name of a schema's record. A subject only has schemas of one name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RecordName {
    Order,
    /// In [`PARTS`]. It has no required field, so references never decide about compatibility.
    Part,
    /// From another registry.
    Imported,
    /// In the subject of the topic that checks ids.
    Key,
}

/// A field of the type `int`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Field {
    Absent,
    /// It has a default.
    Optional,
    Required,
}

/// An Avro record with up to three fields. Two of these are equal if and only if the registry must find them equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TinySchema {
    pub name: RecordName,
    pub fields: [Field; 3],
    /// Its `doc`, which tells otherwise equal schemas apart.
    pub tag: u16,
    /// The version of [`PARTS`] that a further, optional field refers to.
    pub part: Option<u32>,
}

impl TinySchema {
    /// Whether this schema reads data of `writer`: Avro needs a default for each field that the data lacks.
    pub fn reads(&self, writer: &TinySchema) -> bool {
        self.fields
            .iter()
            .zip(writer.fields)
            .all(|(own, written)| *own != Field::Required || written != Field::Absent)
    }

    /// The schema as JSON. The registry must not count the difference between plain and `indented`.
    pub fn text(&self, indented: bool) -> String {
        let json = self.json();
        if indented { format!("{json:#}") } else { json.to_string() }
    }

    fn json(&self) -> Value {
        let own = FIELD_NAMES.iter().zip(self.fields).filter_map(|(name, field)| match field {
            Field::Absent => None,
            Field::Optional => Some(json!({"name": name, "type": "int", "default": 0})),
            Field::Required => Some(json!({"name": name, "type": "int"})),
        });
        let part = self.part.map(|_| json!({"name": "part", "type": ["null", "Part"], "default": null}));
        let fields: Vec<Value> = own.chain(part).collect();
        json!({"type": "record", "name": format!("{:?}", self.name), "doc": self.tag.to_string(), "fields": fields})
    }

    /// Reads a text with the version that it refers to. `None` if it differs from every tiny schema in more than
    /// spacing and the order of members.
    pub fn parse(text: &str, part: Option<u32>) -> Option<TinySchema> {
        let json: Value = serde_json::from_str(text).ok()?;
        let names = [RecordName::Order, RecordName::Part, RecordName::Imported, RecordName::Key];
        let name = names.into_iter().find(|name| json["name"] == format!("{name:?}"))?;
        let all = json["fields"].as_array()?;
        let fields = FIELD_NAMES.map(|name| match all.iter().find(|field| field["name"] == name) {
            None => Field::Absent,
            Some(field) if field.get("default").is_some() => Field::Optional,
            Some(_) => Field::Required,
        });
        let schema = TinySchema { name, fields, tag: json["doc"].as_str()?.parse().ok()?, part };
        (schema.json() == json).then_some(schema)
    }
}

/// The key by which a read looks up a schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lookup {
    /// Within the subject or context.
    Id(u32),
    Version(u32),
    Latest,
    Schema(TinySchema),
}

/// The id and version that an import gives to a schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Import {
    pub id: u32,
    pub version: u32,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    Register {
        subject: Subject,
        schema: TinySchema,
        import: Option<Import>,
    },
    /// Deletes one version, or all.
    Delete {
        subject: Subject,
        version: Option<u32>,
        permanent: bool,
    },
    /// Sets the compatibility level of a subject or context, spelled as in Confluent's API.
    SetLevel {
        scope: Subject,
        level: &'static str,
    },
    /// Sets the mode IMPORT, or READWRITE.
    SetMode {
        subject: Subject,
        imports: bool,
    },
    Read {
        subject: Subject,
        by: Lookup,
    },
    /// Writes a record to the topic that checks ids. `registered`: its id was acknowledged for the topic's subject,
    /// which is never deleted. Otherwise that subject never has the id.
    Write {
        attempt: Attempt,
        id: Option<u32>,
        registered: bool,
    },
}

/// A version of a subject as the registry returned it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub subject: Subject,
    pub version: u32,
    pub id: u32,
    /// `None` if no client has sent such a text.
    pub schema: Option<TinySchema>,
}

/// A definite response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RegistryResponse {
    /// The version that has the schema of a registration, new or not.
    Registered(Entry),
    Found(Entry),
    /// A read found nothing, with this error code.
    NotFound(u32),
    Deleted(Vec<u32>),
    /// A setting was changed, or a record written.
    Done,
    /// A record was refused as invalid, with this message.
    InvalidRecord(String),
}

#[cfg(test)]
mod tests {
    use super::Field::{Absent, Optional, Required};
    use super::*;

    fn order(fields: [Field; 3]) -> TinySchema {
        TinySchema { name: RecordName::Order, fields, tag: 7, part: None }
    }

    #[test]
    fn a_schema_is_read_back_from_its_text_and_from_no_other() {
        for part in [None, Some(2)] {
            let schema = TinySchema { part, ..order([Required, Absent, Optional]) };
            assert_eq!(TinySchema::parse(&schema.text(true), part), Some(schema));
            assert_eq!(TinySchema::parse(&schema.text(false), part.xor(Some(2))), None);
            assert_eq!(TinySchema::parse(&schema.text(false).replace("int", "long"), part), None);
        }
    }

    #[test]
    fn a_reader_needs_a_default_for_each_field_that_the_writer_lacks() {
        let writer = order([Optional, Required, Absent]);
        assert!(order([Required, Absent, Optional]).reads(&writer));
        assert!(!order([Absent, Absent, Required]).reads(&writer));
    }
}
