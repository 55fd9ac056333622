//! Properties of random schemas and records. The crate `apache-avro` writes the records.

use std::collections::{BTreeSet, HashMap};

use apache_avro::types::Value;
use apache_avro::writer::datum::GenericDatumWriter;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use strandline_schema::Policy;

use super::{avro, field, parse_with, record};

/// A type with one of its values. Attributes that only our side should see are in `logical`.
#[derive(Debug, Clone)]
enum Sample {
    Scalar {
        name: &'static str,
        logical: &'static str,
        value: Value,
    },
    Enum(u32),
    Fixed(Vec<u8>),
    Array(Box<Sample>, usize),
    /// At most one entry, because `apache-avro` writes entries in a random order.
    Map(Box<Sample>, Option<&'static str>),
    Record(Vec<Sample>),
    Union(Vec<Sample>, usize),
}

/// Names of fields and keys, most of which are also names of union branches.
const NAMES: [&str; 4] = ["string", "a", "map", "long"];

impl Sample {
    /// Returns the schema's text and the value. `names` counts the named types.
    fn build(&self, with_logical: bool, names: &mut u32) -> (String, Value) {
        *names += 1;
        let name = format!("n{}.T{names}", *names % 2);
        match self {
            Sample::Scalar { name, logical, value } => {
                (format!(r#"{{"type":"{name}"{}}}"#, if with_logical { logical } else { "" }), value.clone())
            }
            Sample::Enum(position) => (
                format!(r#"{{"symbols":["S0","S1"],"type":"enum","name":"{name}","b":1.50,"a":2}}"#),
                Value::Enum(*position, format!("S{position}")),
            ),
            Sample::Fixed(bytes) => (
                format!(r#"{{"type":"fixed","name":"{name}","size":{}}}"#, bytes.len()),
                Value::Fixed(bytes.len(), bytes.clone()),
            ),
            Sample::Array(item, count) => {
                let (text, value) = item.build(with_logical, names);
                (format!(r#"{{"type":"array","items":{text}}}"#), Value::Array(vec![value; *count]))
            }
            Sample::Map(item, key) => {
                let (text, value) = item.build(with_logical, names);
                let entries = HashMap::from_iter(key.map(|key| (key.to_owned(), value)));
                (format!(r#"{{"type":"map","values":{text}}}"#), Value::Map(entries))
            }
            Sample::Record(fields) => {
                let built = NAMES.iter().zip(fields).map(|(name, sample)| {
                    let (text, value) = sample.build(with_logical, names);
                    (field(name, &text), ((*name).to_owned(), value))
                });
                let (texts, values): (Vec<_>, Vec<_>) = built.unzip();
                (record(&name, &texts.join(",")), Value::Record(values))
            }
            Sample::Union(branches, chosen) => {
                let mut seen = BTreeSet::new();
                let allowed = branches.iter().filter(|branch| match branch {
                    Sample::Scalar { name, .. } => seen.insert(*name),
                    Sample::Array(..) => seen.insert("array"),
                    Sample::Map(..) => seen.insert("map"),
                    other => !matches!(other, Sample::Union(..)),
                });
                let (texts, values): (Vec<_>, Vec<_>) =
                    allowed.map(|branch| branch.build(with_logical, names)).unzip();
                if values.is_empty() {
                    return (r#""null""#.to_owned(), Value::Null);
                }
                let chosen = chosen % values.len();
                (
                    format!("[{}]", texts.join(",")),
                    Value::Union(chosen as u32, Box::new(values[chosen].clone())),
                )
            }
        }
    }

    /// Builds the sample inside a record, because a top-level `bytes` is special.
    fn top_level(&self, with_logical: bool) -> (String, Value) {
        Sample::Record(vec![self.clone()]).build(with_logical, &mut 0)
    }
}

fn samples() -> impl Strategy<Value = Sample> {
    fn scalar(
        name: &'static str,
        logical: &'static [&'static str],
        values: impl Strategy<Value = Value> + 'static,
    ) -> BoxedStrategy<Sample> {
        (prop::sample::select(logical), values)
            .prop_map(move |(logical, value)| Sample::Scalar { name, logical, value })
            .boxed()
    }
    const INTS: &[&str] = &["", r#","logicalType":"date""#, r#","logicalType":"time-millis""#];
    const LONGS: &[&str] =
        &["", r#","logicalType":"timestamp-millis""#, r#","logicalType":"local-timestamp-nanos""#];
    const DECIMAL: &[&str] = &[r#","scale":3,"precision":9,"logicalType":"decimal""#];
    let longs = || (any::<i64>(), 0..64).prop_map(|(value, shift)| value >> shift);
    let leaves = prop_oneof![
        scalar("null", &[""], Just(Value::Null)),
        scalar("boolean", &[""], any::<bool>().prop_map(Value::Boolean)),
        scalar("int", INTS, longs().prop_map(|value| Value::Int(value as i32))),
        scalar("long", LONGS, longs().prop_map(Value::Long)),
        scalar("float", &[""], prop_oneof![any::<f32>(), Just(f32::NAN)].prop_map(Value::Float)),
        scalar(
            "double",
            &[""],
            prop_oneof![any::<f64>(), -1e8..1e8, Just(f64::INFINITY)].prop_map(Value::Double)
        ),
        scalar("bytes", &[""], vec(any::<u8>(), 0..5).prop_map(Value::Bytes)),
        scalar(
            "bytes",
            DECIMAL,
            (1..255_u8, any::<u8>()).prop_map(|(high, low)| Value::Bytes(vec![high, low]))
        ),
        scalar("string", &[""], prop_oneof!["(?s).{0,4}", "S0|NaN|AQID|2026-01-01"].prop_map(Value::String)),
        prop_oneof![(0..2_u32).prop_map(Sample::Enum), vec(any::<u8>(), 0..4).prop_map(Sample::Fixed)],
    ];
    leaves.prop_recursive(4, 24, 4, |inner| {
        let keys = prop::option::of(prop::sample::select(&NAMES[..]));
        prop_oneof![
            1 => (inner.clone(), 0..3_usize).prop_map(|(item, count)| Sample::Array(Box::new(item), count)),
            1 => (inner.clone(), keys).prop_map(|(item, key)| Sample::Map(Box::new(item), key)),
            2 => vec(inner.clone(), 0..4).prop_map(Sample::Record),
            3 => (vec(inner, 1..5), 0..4_usize).prop_map(|(branches, chosen)| Sample::Union(branches, chosen)),
        ]
    })
}

fn body_of(sample: &Sample) -> Vec<u8> {
    let (text, value) = sample.top_level(false);
    let schema = apache_avro::Schema::parse_str(&text).unwrap();
    GenericDatumWriter::builder(&schema).build().unwrap().write_value_to_vec(value).unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 400,
        rng_seed: RngSeed::Fixed(41),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn decoding_and_encoding_gives_the_same_bytes(sample in samples()) {
        let schema = avro(&sample.top_level(true).0);
        let body = body_of(&sample);
        let json = schema.decode(&body).unwrap().json;
        prop_assert!(serde_json::from_str::<serde_json::Value>(&json).is_ok(), "{}", json);
        prop_assert_eq!(schema.encode(&json, None), Ok(body), "{}", json);
    }

    #[test]
    fn a_damaged_body_is_refused_or_gives_json(sample in samples(), at: usize, bytes in vec(any::<u8>(), 1..4)) {
        let mut body = body_of(&sample);
        let at = at % (body.len() + 1);
        body.splice(at..body.len().min(at + 1), bytes);
        if let Ok(decoded) = avro(&sample.top_level(true).0).decode(&body) {
            prop_assert!(serde_json::from_str::<serde_json::Value>(&decoded.json).is_ok(), "{}", decoded.json);
        }
    }

    #[test]
    fn printing_is_stable_and_keeps_the_meaning(sample in samples()) {
        let schema = avro(&sample.top_level(true).0);
        let canonical = avro(schema.canonical_text());
        let normalized = avro(&schema.normalized_text());
        prop_assert_eq!(canonical.canonical_text(), schema.canonical_text());
        prop_assert_eq!(normalized.canonical_text(), schema.normalized_text());
        prop_assert_eq!(normalized.normalized_text(), schema.normalized_text());
        prop_assert_eq!(normalized.problems_reading(&schema, Policy::Strict), [""; 0]);
        prop_assert_eq!(normalized.decode(&body_of(&sample)), schema.decode(&body_of(&sample)));
    }

    #[test]
    fn a_damaged_text_is_refused_or_has_a_stable_canonical_text(sample in samples(), at: usize, length in 1..12_usize) {
        let mut text = sample.top_level(true).0;
        let at = at % text.len();
        text.replace_range(at..text.len().min(at + length), "");
        if let Ok(schema) = parse_with(&text, &[]) {
            let again = avro(schema.canonical_text());
            prop_assert_eq!(again.canonical_text(), schema.canonical_text());
        }
    }
}
