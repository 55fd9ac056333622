//! The rows of the matrix: a type of a schema, and a value of a Rust type for it.

use std::time::Duration;

use serde_json::{Value, json};
use strandline_schema::{Schema, SchemaType};

use super::types::{Amount, Base64, Body, Colour, Field, Millis, Mirror, Note, Paid};

pub struct Sample {
    pub format: SchemaType,
    /// The field's type in the schema.
    pub kind: String,
    pub written: Field,
    pub expected: Field,
}

fn parsed<T: std::str::FromStr<Err: std::fmt::Debug>>(text: &str) -> T {
    text.parse().unwrap()
}

/// Lists the values of each type. `JSON => VALUE` is a value that another program has written as that JSON.
macro_rules! samples {
    ($($format:ident $kind:literal: [$($value:expr $(=> $expected:expr)?),+ $(,)?])+) => {
        vec![$($({
            let written = $value;
            let expected = [$($expected,)? written.clone()][0].clone();
            Sample { format: SchemaType::$format, kind: $kind.to_owned(), written, expected }
        }),+),+]
    };
}

#[rustfmt::skip]
pub fn all() -> Vec<Sample> {
    use Field::*;
    let text = |text: &str| Text(text.to_owned());
    let big = |text: &str| Big(parsed(text));
    let short = |text: &str| Short(parsed(text));
    let buffer = |bytes: &[u8]| Buffer(bytes.to_vec().into());
    let base64 = |text: &str| Base64(self::Base64(text.to_owned()));
    let number = |number: f64| Amount(self::Amount::Number(number));
    let label = || Amount(self::Amount::Label("free".to_owned()));
    let id = || Id(parsed("f81d4fae-7dec-11d0-a765-00a0c91e6bf6"));
    let time = || Time(parsed("2026-01-31T08:30:00.123Z"));
    let green = || Colour(self::Colour::Green);
    let paid = || Paid(self::Paid { cents: 5 });
    let note = || Note(self::Note { note: Some("fragile".to_owned()) });
    let counts = || Counts([(1, 2)].into());
    samples! {
        Avro r#""boolean""#: [Bool(true), Bool(false)]
        Avro r#""int""#: [I32(i32::MIN), I32(0), F64(5.0), big("12")]
        Avro r#""long""#: [I64(i64::MAX), U64(u64::MAX), I128(7), number(7.0)]
        Avro r#""float""#: [F32(0.1), F32(f32::MAX), I32(5), I32(16_777_217)]
        Avro r#""double""#: [
            F64(19.99), F64(-0.0), F64(5e-324), I64(10_000_000_000), I64((1 << 53) + 1), number(19.99), Json(json!(19.99)),
            Json(json!(19.99)) => big("19.99"), Json(json!(19.99)) => short("19.99"), Json(json!("-Infinity")) => F64(f64::NEG_INFINITY),
        ]
        Avro r#""string""#: [text(""), text("19.99"), text("\u{0}é😀"), Char('é'), green(), id(), big("19.990"), short("19.90"), time(), label()]
        Avro r#""bytes""#: [
            Octets(vec![]), Octets(vec![0, 255]), buffer(b""), buffer(b"abcd"), buffer(&[255; 16]), text("aGk="), text("/w=="),
            text("AAAAAAAAAAAAAAAAAAAAAA=="), base64("aGk="), id(), Id(uuid::Uuid::nil()), Json(json!("aGk=")),
        ]
        Avro r#"{"type":"fixed","name":"Id","size":16}"#: [id(), Octets(vec![7; 16]), buffer(&[7; 16])]
        Avro r#"{"type":"enum","name":"Colour","symbols":["Red","Green"]}"#: [green(), text("Red")]
        Avro r#"{"type":"bytes","logicalType":"decimal","precision":38,"scale":2}"#: [
            big("19.99"), big("123456789012345678901234567890.12"), short("19.90"), short("-12345678901234567890.12"), F64(19.99),
            I64(5), I64(i64::MAX), I128(i128::from(u64::MAX) * 10), text("19.90"), number(19.99), Json(json!(19.99)),
            Json(json!("12345678901234567890.12")), short("0.001"),
        ]
        Avro r#"{"type":"bytes","logicalType":"decimal","precision":30,"scale":0}"#: [big("5"), short("100000000000000000001"), I64(5), text("5")]
        Avro r#"{"type":"bytes","logicalType":"big-decimal"}"#: [big("0.1"), short("1.500"), F64(0.1)]
        Avro r#"{"type":"int","logicalType":"date"}"#: [I32(20_000), I32(0), I32(i32::MAX), Date(parsed("1969-12-31")), text("2026-01-31")]
        Avro r#"{"type":"long","logicalType":"timestamp-millis"}"#: [
            I64(1_767_182_400_000), I64(i64::MIN), time(), Millis(self::Millis(parsed("2026-01-31T08:30:00.123Z"))),
            Time(parsed("2026-01-31T08:30:00.123456Z")), text("2026-01-31T08:30:00.123Z"), Json(json!("2026-01-31T08:30:00.123Z")),
        ]
        Avro r#"{"type":"string","logicalType":"uuid"}"#: [id()]
        Avro r#"["int","long","string"]"#: [I64(5), I64(i64::MAX), text("long"), Mirror(self::Mirror::Long(5)), Mirror(self::Mirror::String("a".into())), label()]
        Avro r#"["double","string"]"#: [number(19.99), label(), F64(0.1)]
        Avro r#"[{"type":"record","name":"Paid","fields":[{"name":"cents","type":"long"}]},{"type":"record","name":"Note","fields":[{"name":"note","type":["null","string"]}]}]"#: [paid(), note()]
        Avro r#"{"type":"map","values":"long"}"#: [counts(), paid()]

        Protobuf "bool": [Bool(true), Bool(false)]
        Protobuf "int32": [I32(i32::MIN), I32(0), text("7")]
        Protobuf "int64": [I64(i64::MIN), I128(7), text("9007199254740993"), big("12"), number(7.0)]
        Protobuf "uint64": [U64(u64::MAX)]
        Protobuf "float": [F32(0.1), I32(16_777_217), short("0.1")]
        Protobuf "double": [
            F64(19.99), F64(1e300), I64(5), I64((1 << 53) + 1), big("19.99"), short("19.99"), text("19.99"), number(19.99),
            Json(json!(19.99)), Json(json!("Infinity")) => F64(f64::INFINITY),
        ]
        Protobuf "string": [text(""), text("\u{0}é😀"), Char('é'), green(), id(), big("19.990"), short("19.90"), label()]
        Protobuf "bytes": [Octets(vec![]), Octets(vec![0, 255]), buffer(b"abcd"), text("aGk="), base64("aGk="), id(), Json(json!("aGk="))]
        Protobuf "Colour": [green(), Colour(self::Colour::Red), I32(1), I32(0), I32(9), text("Green")]
        Protobuf "Paid": [paid(), Json(json!({"cents": 5}))]
        Protobuf "google.protobuf.Timestamp": [time(), text("2026-01-31T08:30:00.123Z")]
        Protobuf "google.protobuf.Duration": [Span(Duration::new(5, 1)), text("5s")]
        Protobuf "google.protobuf.Int64Value": [I64(i64::MAX), text("0")]

        Json r#"{"type":"boolean"}"#: [Bool(false)]
        Json r#"{"type":"integer"}"#: [I64(i64::MIN), U64(u64::MAX), I128(i128::MAX), Json(json!(5.0)) => I64(5), Json(json!(12)) => big("12")]
        Json r#"{"type":"number"}"#: [
            F64(19.99), F64(-0.0), F32(0.1), number(19.99), Json(json!(19.99)), big("19.99"),
            Json(json!(19.99)) => big("19.99"), Json(json!(19.99)) => short("19.99"), Json(json!(1e-7)) => big("1e-7"),
            I128(10_i128.pow(25) + 1) => short("10000000000000000000000001"), I128(10_i128.pow(25) + 1) => big("10000000000000000000000001"),
        ]
        Json r#"{"type":"string"}"#: [text(""), text("\u{0}é😀"), green(), id(), big("19.990"), short("19.90"), time(), base64("aGk="), label()]
        Json r#"{"type":"array"}"#: [Octets(vec![0, 255]), buffer(b"abcd")]
        Json r#"{"type":"object"}"#: [paid(), note(), counts(), Span(Duration::new(5, 1)), Mirror(self::Mirror::Long(5)), Json(json!({"a": [0.1, null]}))]
    }
}

impl Sample {
    pub fn name(&self) -> String {
        let written = serde_json::to_string(&self.written).unwrap();
        format!("{} {} {written} as {}", self.format, self.kind, self.expected.variant())
    }

    /// Returns the schema for the records with this body.
    pub fn schema(&self, body: &Body) -> Schema {
        let is_camel = body.variant().starts_with("Camel");
        let is_list = body.variant().ends_with("List");
        let [name, other] = if is_camel { ["theValue", "otherValue"] } else { ["the_value", "other_value"] };
        let text = match self.format {
            SchemaType::Avro => {
                let kind: Value = parsed(&self.kind);
                let kind = if is_list { json!({"type": "array", "items": kind}) } else { kind };
                let branches = kind.as_array().cloned().unwrap_or_else(|| vec![kind]);
                let nullable = [vec![json!("null")], branches].concat();
                let fields = json!([
                    {"name": "kind", "type": "string", "default": ""},
                    {"name": "id", "type": "long", "default": 0},
                    {"name": other, "type": ["null", "string"], "default": null},
                    {"name": name, "type": nullable, "default": null},
                ]);
                json!({"type": "record", "name": "Top", "fields": fields}).to_string()
            }
            SchemaType::Protobuf => format!(
                r#"syntax = "proto3"; {}
                message Top {{ string kind = 1; int64 id = 2; optional string other_value = 3; {} {} the_value = 4; }}
                message Paid {{ int64 cents = 1; }}
                enum Colour {{ Red = 0; Green = 1; }}"#,
                self.import(),
                if is_list { "repeated" } else { "optional" },
                self.kind,
            ),
            SchemaType::Json => {
                let kind: Value = parsed(&self.kind);
                let kind = if is_list { json!({"type": "array", "items": kind}) } else { kind };
                json!({"type": "object", "properties": {name: {"anyOf": [{"type": "null"}, kind]}}})
                    .to_string()
            }
        };
        Schema::parse(self.format, &text, &[]).unwrap()
    }

    fn import(&self) -> String {
        let file = match self.kind.strip_prefix("google.protobuf.") {
            None => return String::new(),
            Some("Int64Value") => "wrappers".to_owned(),
            Some(name) => name.to_lowercase(),
        };
        format!(r#"import "google/protobuf/{file}.proto";"#)
    }
}
