//! Schemas as the registry stores and returns them.

use super::code;
use crate::error::{Error, Result};
use std::fmt;
use std::str::FromStr;
use strandline_wire::v1;
use uuid::Uuid;

/// Defines an enum whose values have the names of Confluent's HTTP API.
macro_rules! spelled {
    (
        $(#[$doc:meta])* $ty:ident, $what:literal, $code:expr,
        { $($(#[$value_doc:meta])* $value:ident = $name:literal),+ $(,)? }
    ) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[non_exhaustive]
        pub enum $ty {
            $($(#[$value_doc])* $value,)+
        }

        impl $ty {
            /// All values.
            pub const ALL: &[Self] = &[$($ty::$value),+];

            /// Returns the name in the HTTP API, in capital letters.
            pub fn as_str(self) -> &'static str {
                match self {
                    $($ty::$value => $name,)+
                }
            }

            /// Reads the name in a response of a node.
            pub(super) fn from_wire(name: &str) -> Result<Self> {
                name.parse().map_err(|_| {
                    Error::protocol(format!("this client does not know the {} {name:?}; upgrade it", $what))
                })
            }
        }

        impl std::fmt::Display for $ty {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.pad(self.as_str())
            }
        }

        impl std::str::FromStr for $ty {
            type Err = Error;

            /// Reads a name in any letter case, with `-` or `_`. The error has a
            /// [registry code](Error::registry_code).
            fn from_str(text: &str) -> Result<Self> {
                let name = text.replace('-', "_");
                let found = Self::ALL.iter().find(|value| value.as_str().eq_ignore_ascii_case(&name));
                found.copied().ok_or_else(|| {
                    let names = [$($name),+].join(", ");
                    Error::invalid(format!("invalid {} {text:?}; use one of {names}", $what))
                        .with_registry_code($code)
                })
            }
        }
    };
}
pub(super) use spelled;

spelled! {
    /// The language of a schema.
    SchemaType, "schema type", code::INVALID_SCHEMA, {
        /// Apache Avro.
        #[default]
        Avro = "AVRO",
        /// Protocol Buffers.
        Protobuf = "PROTOBUF",
        /// JSON Schema.
        Json = "JSON",
    }
}

/// A version of a subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Version {
    /// The highest one that is not deleted.
    Latest,
    /// A number from 1 to 2³¹ − 1.
    Number(u32),
}

impl Version {
    /// Returns the number, unless this is [`Version::Latest`].
    pub fn number(self) -> Option<u32> {
        match self {
            Version::Latest => None,
            Version::Number(number) => Some(number),
        }
    }

    /// Refuses 0, which stands for all versions on the wire.
    pub(super) fn wire(self) -> Result<i32> {
        let Version::Number(number) = self else { return Ok(-1) };
        i32::try_from(number).ok().filter(|number| *number > 0).ok_or_else(|| invalid_version(&number))
    }
}

fn invalid_version(text: &dyn fmt::Display) -> Error {
    Error::invalid(format!("invalid version '{text}'; use a number from 1 to {}, or latest", i32::MAX))
        .with_registry_code(code::INVALID_VERSION)
}

impl From<u32> for Version {
    fn from(number: u32) -> Self {
        Version::Number(number)
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Version::Latest => f.write_str("latest"),
            Version::Number(number) => number.fmt(f),
        }
    }
}

impl FromStr for Version {
    type Err = Error;

    /// Reads a number, `latest` or `-1`. The error has a [registry code](Error::registry_code).
    fn from_str(text: &str) -> Result<Self> {
        if text.eq_ignore_ascii_case("latest") || text == "-1" {
            return Ok(Version::Latest);
        }
        let version = Version::Number(text.parse().map_err(|_| invalid_version(&text))?);
        version.wire().map(|_| version)
    }
}

/// A schema that another one uses.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SchemaReference {
    /// The name under which it is used: the full name of an Avro type, the path of a Protobuf import, or a `$ref`.
    pub name: String,
    /// Its subject. Without a context, that of the referring schema counts.
    pub subject: String,
    /// Its version. The registry stores and returns a number.
    pub version: Version,
}

impl SchemaReference {
    /// Creates a reference.
    pub fn new(name: impl Into<String>, subject: impl Into<String>, version: impl Into<Version>) -> Self {
        SchemaReference { name: name.into(), subject: subject.into(), version: version.into() }
    }
}

/// Everything that makes two schemas equal or different.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SchemaContent {
    /// The language of the text.
    pub kind: SchemaType,
    /// The schema. Responses have the canonical text, unless another format was asked for.
    pub text: String,
    /// The schemas that it uses directly.
    pub references: Vec<SchemaReference>,
    /// A JSON object with `tags`, `properties` and `sensitive`.
    pub metadata: Option<String>,
    /// A JSON object with the rules that serializers carry out.
    pub rule_set: Option<String>,
}

impl SchemaContent {
    /// Creates a schema without references, metadata and rules.
    pub fn new(kind: SchemaType, text: impl Into<String>) -> Self {
        SchemaContent { kind, text: text.into(), ..Self::default() }
    }

    /// Adds a reference.
    #[must_use]
    pub fn reference(mut self, reference: SchemaReference) -> Self {
        self.references.push(reference);
        self
    }

    pub(super) fn wire(&self) -> Result<v1::SchemaContent> {
        let mut references = Vec::with_capacity(self.references.len());
        for SchemaReference { name, subject, version } in &self.references {
            let name = name.clone();
            let subject = subject.clone();
            references.push(v1::SchemaReference { name, subject, version: version.wire()? });
        }
        Ok(v1::SchemaContent {
            schema_type: self.kind.as_str().to_owned(),
            text: self.text.clone(),
            references,
            metadata: self.metadata.clone().unwrap_or_default(),
            rule_set: self.rule_set.clone().unwrap_or_default(),
        })
    }

    fn from_wire(wire: v1::SchemaContent) -> Result<Self> {
        let references = wire.references.into_iter().map(|reference| SchemaReference {
            name: reference.name,
            subject: reference.subject,
            version: u32::try_from(reference.version).map_or(Version::Latest, Version::Number),
        });
        Ok(SchemaContent {
            kind: SchemaType::from_wire(&wire.schema_type)?,
            text: wire.text,
            references: references.collect(),
            metadata: Some(wire.metadata).filter(|json| !json.is_empty()),
            rule_set: Some(wire.rule_set).filter(|json| !json.is_empty()),
        })
    }
}

/// A schema in the registry, as a version of a subject.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RegisteredSchema {
    /// The subject, with its context unless that is the default one.
    pub subject: String,
    /// Number of the version.
    pub version: u32,
    /// Id of the schema in its context. Records carry it.
    pub id: u32,
    /// Id of the schema in all contexts and registries.
    pub guid: Uuid,
    /// Whether the version is marked as deleted.
    pub deleted: bool,
    /// Time of the registration in milliseconds since the Unix epoch, if it is known.
    pub registered_at_ms: Option<i64>,
    /// The schema. In the response of [`Schemas::versions`](super::Schemas::versions) it has only its type.
    pub content: SchemaContent,
}

impl RegisteredSchema {
    pub(super) fn from_wire(wire: Option<v1::SchemaEntry>) -> Result<Self> {
        let lacks = |what| Error::protocol(format!("the response of the registry has no valid {what}"));
        let wire = wire.ok_or_else(|| lacks("schema"))?;
        Ok(RegisteredSchema {
            version: u32::try_from(wire.version).map_err(|_| lacks("version"))?,
            guid: Uuid::try_parse(&wire.guid).map_err(|_| lacks("guid"))?,
            content: SchemaContent::from_wire(wire.content.ok_or_else(|| lacks("schema"))?)?,
            subject: wire.subject,
            id: wire.id,
            deleted: wire.deleted,
            registered_at_ms: (wire.registered_at_ms != 0).then_some(wire.registered_at_ms),
        })
    }
}

/// The response to [`Schemas::get`](super::Schemas::get).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FoundSchema {
    /// The schema. If it was found by id or guid, the version is one of those that have it.
    pub schema: RegisteredSchema,
    /// All schemas that it needs, each once, dependencies first. Empty without
    /// [`with_references`](super::SchemaQuery::with_references).
    pub references: Vec<ReferencedSchema>,
    /// The largest id that the context has given, with [`with_max_id`](super::SchemaQuery::with_max_id).
    pub max_id: Option<u32>,
}

/// A schema that another one uses, directly or not.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReferencedSchema {
    /// The name of the reference.
    pub name: String,
    /// The schema, with its canonical text.
    pub schema: RegisteredSchema,
}

/// The response to [`Schemas::register`](super::Schemas::register).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Registration {
    /// The version that has the schema.
    pub schema: RegisteredSchema,
    /// `false` if the subject had the version before, which may be from an attempt whose response was lost.
    pub created: bool,
}

/// The response to [`Schemas::check`](super::Schemas::check).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CompatibilityCheck {
    /// The level by which the schema was judged.
    pub level: super::Compatibility,
    /// One sentence for each violation.
    pub problems: Vec<String>,
}

impl CompatibilityCheck {
    /// Whether the schema is compatible.
    pub fn is_compatible(&self) -> bool {
        self.problems.is_empty()
    }
}
