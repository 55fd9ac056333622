//! The errors of schemas and of records. Repeating the same call gives the same error.

/// A schema that cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SchemaError {
    /// The text is not a valid schema, or exceeds a limit. The message names the place and the cause.
    #[error("{0}")]
    Invalid(String),
    /// The name of a schema type is unknown.
    #[error("unknown schema type '{0}'; use AVRO, PROTOBUF or JSON")]
    UnknownType(String),
}

/// A record that cannot be encoded or decoded with a schema.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DataError {
    /// The record does not match the schema, or exceeds a limit. The message names the place and the cause.
    #[error("{0}")]
    Invalid(String),
}
