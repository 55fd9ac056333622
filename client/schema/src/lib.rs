//! Avro, Protobuf and JSON Schema: canonical texts, compatibility rules, and records.
