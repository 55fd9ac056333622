//! Tests of the schema formats.

mod json_schema;
mod avro;
mod foundations;
mod avro_reader;
mod protobuf;
