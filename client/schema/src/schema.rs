//! One interface for the three schema formats.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::de::DeserializeOwned;

use crate::avro::AvroSchema;
use crate::json_schema::JsonSchema;
use crate::protobuf::ProtobufSchema;
use crate::typed::{self, Spelling, TypedOptions};
use crate::{DataError, SchemaError};

/// The format of a schema.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SchemaType {
    /// Apache Avro.
    Avro,
    /// Protocol Buffers.
    Protobuf,
    /// JSON Schema.
    Json,
}

impl SchemaType {
    /// All formats.
    pub const ALL: [SchemaType; 3] = [SchemaType::Avro, SchemaType::Protobuf, SchemaType::Json];

    /// Returns the name that the registry's API uses: `AVRO`, `PROTOBUF` or `JSON`.
    pub fn as_str(self) -> &'static str {
        match self {
            SchemaType::Avro => "AVRO",
            SchemaType::Protobuf => "PROTOBUF",
            SchemaType::Json => "JSON",
        }
    }
}

impl fmt::Display for SchemaType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl FromStr for SchemaType {
    type Err = SchemaError;

    /// Accepts the names of [`SchemaType::as_str`] in any letter case.
    fn from_str(name: &str) -> Result<Self, SchemaError> {
        Self::ALL
            .into_iter()
            .find(|kind| kind.as_str().eq_ignore_ascii_case(name))
            .ok_or_else(|| SchemaError::UnknownType(name.to_owned()))
    }
}

/// A referenced schema. Lists of imports are transitive and name dependencies first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Import {
    /// The name of the reference: an Avro type, the path of a `.proto` file, or the address in a `$ref`.
    pub name: String,
    /// The text of the referenced schema.
    pub text: String,
}

/// The setting `compatibilityPolicy`. It affects only JSON Schema.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Policy {
    /// The reader must accept every value that the writer's schema allows.
    #[default]
    Strict,
    /// Optional properties may also be added to and removed from open objects.
    Lenient,
}

/// A decoded record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decoded {
    /// The value as compact JSON. [`Schema::encode`] accepts it, unless it breaks a JSON Schema.
    pub json: String,
    /// The full name of the Protobuf message, unless it is the first of its file.
    pub message: Option<String>,
}

/// A parsed schema with its references resolved. Clones share it.
#[derive(Clone)]
pub struct Schema(Arc<Format>);

enum Format {
    Avro(AvroSchema),
    Protobuf(Box<ProtobufSchema>),
    Json(Box<JsonSchema>),
}

/// Evaluates an expression for whichever format the schema has.
macro_rules! dispatch {
    ($schema:expr, $format:ident => $call:expr) => {
        match &*$schema.0 {
            Format::Avro($format) => $call,
            Format::Protobuf($format) => $call,
            Format::Json($format) => $call,
        }
    };
}

impl Schema {
    /// Parses a schema. A Protobuf schema may also be a file descriptor in base64.
    ///
    /// # Errors
    ///
    /// [`SchemaError::Invalid`] if the text or an import is invalid, exceeds a limit, or refers to something that
    /// `imports` does not contain.
    pub fn parse(kind: SchemaType, text: &str, imports: &[Import]) -> Result<Schema, SchemaError> {
        let format = match kind {
            SchemaType::Avro => Format::Avro(AvroSchema::parse(text, imports)?),
            SchemaType::Protobuf => Format::Protobuf(Box::new(ProtobufSchema::parse(text, imports)?)),
            SchemaType::Json => Format::Json(Box::new(JsonSchema::parse(text, imports)?)),
        };
        Ok(Schema(Arc::new(format)))
    }

    /// Applies the rules that hold only for new schemas. [`Schema::parse`] also accepts what older registries took, so
    /// that such schemas can be imported and read: Avro defaults of the wrong type and names such as `my-app.Order`,
    /// one value in two Protobuf enums of a scope, and keywords of JSON Schema whose values have no meaning.
    ///
    /// # Errors
    ///
    /// [`SchemaError::Invalid`] with the first rule that the schema breaks.
    pub fn check_new(&self) -> Result<(), SchemaError> {
        dispatch!(self, format => format.check_new())
    }

    /// Returns the format.
    pub fn kind(&self) -> SchemaType {
        match &*self.0 {
            Format::Avro(_) => SchemaType::Avro,
            Format::Protobuf(_) => SchemaType::Protobuf,
            Format::Json(_) => SchemaType::Json,
        }
    }

    /// Returns the text that the registry stores and compares.
    pub fn canonical_text(&self) -> &str {
        dispatch!(self, format => format.canonical_text())
    }

    /// Returns the text that the registry stores with `normalize=true`. It is the same for schemas that differ only
    /// in an order that has no meaning.
    pub fn normalized_text(&self) -> String {
        dispatch!(self, format => format.normalized_text())
    }

    /// Returns opaque texts for finding a schema that is spelled differently. They may change between releases.
    ///
    /// The first is equal for schemas of one type and the same references that have the same normalized text and the
    /// same records. A Protobuf descriptor has a second one: the first of the text that Confluent's registry makes of
    /// it, which lacks custom options.
    pub fn comparison_keys(&self) -> Vec<String> {
        if let Format::Protobuf(file) = &*self.0 {
            file.comparison_keys()
        } else {
            vec![self.normalized_text()]
        }
    }

    /// Returns the text in a named format, such as `serialized` (Protobuf) or `resolved` (Avro), or `None` if this
    /// type of schema has no such format.
    pub fn formatted(&self, format: &str) -> Option<String> {
        dispatch!(self, schema => schema.formatted(format))
    }

    /// Returns the full name of the Avro record or of the first Protobuf message, or the title of a JSON Schema.
    pub fn record_name(&self) -> Option<&str> {
        dispatch!(self, format => format.record_name())
    }

    /// Lists the reasons why this schema cannot read all records written with `writer`. The list is empty if it can.
    /// The work is bounded; a comparison that exceeds the bound reports that as a problem.
    pub fn problems_reading(&self, writer: &Schema, policy: Policy) -> Vec<String> {
        if self.kind() != writer.kind() {
            return vec![format!(
                "the reader's schema is {} and the writer's is {}; keep the type, or use another subject",
                self.kind(),
                writer.kind()
            )];
        }
        match (&*self.0, &*writer.0) {
            (Format::Avro(reader), Format::Avro(writer)) => reader.problems_reading(writer, policy),
            (Format::Protobuf(reader), Format::Protobuf(writer)) => reader.problems_reading(writer, policy),
            (Format::Json(reader), Format::Json(writer)) => reader.problems_reading(writer, policy),
            _ => unreachable!("both schemas have the same type"),
        }
    }

    /// Returns why [`Schema::encode`] refuses every value, if it does. A valid JSON Schema may exceed the limits of
    /// validation, for example with a pattern that needs backtracking.
    pub fn encoding_obstacle(&self) -> Option<&str> {
        if let Format::Json(schema) = &*self.0 { schema.validation_obstacle() } else { None }
    }

    /// Encodes a JSON value and returns the bytes that follow the schema id, including Protobuf's message path.
    /// `message` selects a Protobuf message other than the first.
    ///
    /// # Errors
    ///
    /// [`DataError::Invalid`] if `json` is not JSON, does not match the schema, or exceeds a limit.
    pub fn encode(&self, json: &str, message: Option<&str>) -> Result<Vec<u8>, DataError> {
        dispatch!(self, format => format.encode(json, message, Spelling::Plain))
    }

    /// Like [`Schema::encode`], for the JSON that `serde_json` has written for a Rust type. This also accepts the forms
    /// in which serde writes bytes, UUIDs, durations and enums.
    ///
    /// # Errors
    ///
    /// Those of [`Schema::encode`].
    pub fn encode_typed(
        &self,
        json: &str,
        message: Option<&str>,
        options: TypedOptions,
    ) -> Result<Vec<u8>, DataError> {
        dispatch!(self, format => format.encode(json, message, Spelling::Typed(options)))
    }

    /// Like [`Schema::decode`], into a Rust type. Each value has the form that the type asks for: a timestamp is text
    /// for a `String`, and a number for an `i64`. `T::deserialize` may run more than once.
    ///
    /// # Errors
    ///
    /// [`DataError::Invalid`] if `body` does not match the schema or `T`, or exceeds a limit.
    pub fn decode_typed<T: DeserializeOwned>(&self, body: &[u8]) -> Result<T, DataError> {
        typed::deserialize(&dispatch!(self, format => format.decode_value(body)?))
    }

    /// Decodes the bytes that follow the schema id. JSON is not validated against a JSON Schema.
    ///
    /// # Errors
    ///
    /// [`DataError::Invalid`] if `body` does not match the schema or exceeds a limit.
    pub fn decode(&self, body: &[u8]) -> Result<Decoded, DataError> {
        dispatch!(self, format => format.decode(body))
    }

    /// Decodes the bytes that `writer` wrote as this Avro schema sees them: with its fields, names and defaults.
    ///
    /// # Errors
    ///
    /// [`DataError::Invalid`] if `body` does not match `writer`, if this schema cannot read its value, or if one of
    /// the schemas is not Avro.
    pub fn decode_written_with(&self, writer: &Schema, body: &[u8]) -> Result<Decoded, DataError> {
        self.decode(&self.rewrite(writer, body)?)
    }

    /// Like [`Schema::decode_written_with`], into a Rust type.
    ///
    /// # Errors
    ///
    /// Those of [`Schema::decode_written_with`] and [`Schema::decode_typed`].
    pub fn decode_typed_written_with<T: DeserializeOwned>(
        &self,
        writer: &Schema,
        body: &[u8],
    ) -> Result<T, DataError> {
        self.decode_typed(&self.rewrite(writer, body)?)
    }

    fn rewrite(&self, writer: &Schema, body: &[u8]) -> Result<Vec<u8>, DataError> {
        match (&*self.0, &*writer.0) {
            (Format::Avro(reader), Format::Avro(writer)) => reader.rewrite(writer, body),
            _ => Err(DataError::Invalid(format!(
                "the reader's schema is {} and the writer's is {}, but only Avro has reader schemas",
                self.kind(),
                writer.kind()
            ))),
        }
    }
}

impl fmt::Debug for Schema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Schema").field(&self.kind()).field(&self.canonical_text()).finish()
    }
}
