//! Tests of the schema formats.

mod avro;
mod avro_reader;
mod foundations;
mod json_schema;
mod matrix;
mod protobuf;
mod typed;
mod typed_shapes;
