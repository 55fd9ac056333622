//! Tests of the schema formats.

mod json_schema;
mod avro;
mod foundations;
