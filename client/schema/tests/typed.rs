//! A Rust type reads its own records back equal: each type of each format, at each place where serde may meet it.

use std::collections::BTreeMap;
use std::fmt::Debug;

use bigdecimal::BigDecimal;
use chrono::{DateTime, FixedOffset, NaiveDate, NaiveTime, TimeDelta, Utc};
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::{Config, TestRunner};
use rust_decimal::Decimal;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use strandline_schema::{DataError, Schema, SchemaType, TypedOptions};
use uuid::Uuid;

use crate::matrix::types::Base64;

/// Seconds from 1970 to the start of the year 1, and to the last day that `jiff` has in all zones.
const SECONDS: std::ops::Range<i64> = -62_135_596_800..253_402_000_000;

trait Data: Serialize + DeserializeOwned + PartialEq + Debug + Clone {}
impl<T: Serialize + DeserializeOwned + PartialEq + Debug + Clone> Data for T {}

/// A value as a field, as an option, in a list and in a map.
#[derive(Serialize, Deserialize, PartialEq, Debug, Clone)]
struct Places<T> {
    plain: T,
    maybe: Option<T>,
    list: Vec<T>,
    map: BTreeMap<String, T>,
}

/// These three pass through serde's buffer, so their fields do not ask for a form.
#[derive(Serialize, Deserialize, PartialEq, Debug, Clone)]
struct Flattened<T> {
    #[serde(flatten)]
    inner: T,
}

#[derive(Serialize, Deserialize, PartialEq, Debug, Clone)]
#[serde(tag = "kind")]
enum Tagged<T> {
    Only(T),
}

#[derive(Serialize, Deserialize, PartialEq, Debug, Clone)]
#[serde(untagged)]
enum Either<A, B> {
    First(A),
    Second(B),
}

#[derive(Serialize, Deserialize, PartialEq, Debug, Clone, Copy)]
enum Colour {
    Red,
    Green,
}

#[derive(Serialize, Deserialize, PartialEq, Debug, Clone)]
#[serde(transparent)]
struct Millis(#[serde(with = "chrono::serde::ts_milliseconds")] DateTime<Utc>);

/// A type of `jiff`, which serializes as its text.
#[derive(PartialEq, Debug, Clone)]
struct Jiff<T>(T);

impl<T: std::fmt::Display> Serialize for Jiff<T> {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&self.0)
    }
}

impl<'de, T: std::str::FromStr<Err = jiff::Error>> Deserialize<'de> for Jiff<T> {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map(Jiff).map_err(serde::de::Error::custom)
    }
}

fn write(schema: &Schema, value: &impl Serialize) -> Result<Vec<u8>, DataError> {
    schema.encode_typed(&serde_json::to_string(value).unwrap(), None, TypedOptions::default())
}

#[track_caller]
fn assert_round_trip<T: Data>(schema: &Schema, value: &T) {
    let body = write(schema, value).unwrap_or_else(|error| panic!("{value:?} in {schema:?}: {error}"));
    assert_eq!(schema.decode_typed::<T>(&body).as_ref(), Ok(value), "{schema:?}");
    let raw: Box<RawValue> = schema.decode_typed(&body).unwrap();
    assert_eq!(raw.get(), schema.decode(&body).unwrap().json);
}

fn check<T: Data>(schema: &Schema, values: impl Strategy<Value = T>) {
    let config = Config { cases: 32, failure_persistence: None, ..Config::default() };
    let result = TestRunner::new(config).run(&(vec(values, 4), any::<bool>()), |(values, is_some)| {
        let places = Places {
            plain: values[0].clone(),
            maybe: is_some.then(|| values[1].clone()),
            list: values[1..].to_vec(),
            map: BTreeMap::from([("key".to_owned(), values[2].clone())]),
        };
        assert_round_trip(schema, &places);
        if std::any::type_name::<T>().contains("Unbuffered") {
            return Ok(());
        }
        assert_round_trip(schema, &Flattened { inner: places.clone() });
        assert_round_trip(schema, &Either::<bool, _>::Second(places.clone()));
        assert_round_trip(schema, &Tagged::Only(places));
        Ok(())
    });
    result.unwrap();
}

/// A value that is not tried behind serde's buffer.
#[derive(Serialize, Deserialize, PartialEq, Debug, Clone)]
#[serde(transparent)]
struct Unbuffered<T>(T);

fn avro_record(fields: &Value) -> Schema {
    let text = json!({"type": "record", "name": "Top", "fields": fields}).to_string();
    Schema::parse(SchemaType::Avro, &text, &[]).unwrap()
}

fn avro(kind: Value) -> Schema {
    let again = kind.get("name").unwrap_or(&kind).clone();
    avro_record(&json!([
        {"name": "kind", "type": "string", "default": ""},
        {"name": "plain", "type": kind},
        {"name": "maybe", "type": ["null", again]},
        {"name": "list", "type": {"type": "array", "items": again}},
        {"name": "map", "type": {"type": "map", "values": again}},
    ]))
}

fn logical(kind: &str, name: &str) -> Schema {
    avro(json!({"type": kind, "logicalType": name}))
}

fn protobuf_message(fields: &str) -> Schema {
    let text = format!(
        r#"syntax = "proto3";
        import "google/protobuf/duration.proto";
        import "google/protobuf/timestamp.proto";
        import "google/protobuf/wrappers.proto";
        message Top {{ {fields} }}
        enum Colour {{ Red = 0; Green = 1; }}"#
    );
    Schema::parse(SchemaType::Protobuf, &text, &[]).unwrap()
}

fn protobuf(kind: &str) -> Schema {
    protobuf_message(&format!(
        "string kind = 1; {kind} plain = 2; optional {kind} maybe = 3; repeated {kind} list = 4; map<string, {kind}> map = 5;"
    ))
}

fn json_schema(kind: Value) -> Schema {
    let text = json!({"type": "object", "properties": {
        "plain": kind,
        "maybe": {"oneOf": [{"type": "null"}, kind]},
        "list": {"type": "array", "items": kind},
        "map": {"type": "object", "additionalProperties": kind},
    }});
    Schema::parse(SchemaType::Json, &text.to_string(), &[]).unwrap()
}

fn floats() -> impl Strategy<Value = f32> {
    any::<f32>().prop_filter("finite", |number| number.is_finite())
}

fn doubles() -> impl Strategy<Value = f64> {
    any::<f64>().prop_filter("finite", |number| number.is_finite())
}

fn bytes() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![vec(any::<u8>(), 0..20), "[a-z]{0,8}".prop_map(String::into_bytes)]
}

fn uuids() -> impl Strategy<Value = Uuid> {
    any::<u128>().prop_map(Uuid::from_u128)
}

fn colours() -> impl Strategy<Value = Colour> {
    select(&[Colour::Red, Colour::Green][..])
}

/// Numbers of up to 28 digits, of which up to 18 follow the point.
fn decimals() -> impl Strategy<Value = Decimal> {
    let digits = prop_oneof![-9999..9999_i128, -10_i128.pow(28) + 1..10_i128.pow(28)];
    (digits, 0..=18_u32).prop_map(|(digits, scale)| Decimal::from_i128_with_scale(digits, scale))
}

fn big_decimals() -> impl Strategy<Value = BigDecimal> {
    "-?[1-9][0-9]{0,40}(\\.[0-9]{1,18})?".prop_map(|text| text.parse().unwrap())
}

fn cents() -> impl Strategy<Value = String> {
    "-?[1-9][0-9]{0,9}\\.[0-9][1-9]"
}

/// Instants with this many decimal places. With nine, they fit into 64 bits.
fn instants(digits: u32) -> impl Strategy<Value = DateTime<Utc>> {
    let seconds = if digits == 9 { -9_000_000_000..9_000_000_000 } else { SECONDS };
    (seconds, 0..10_u32.pow(digits)).prop_map(move |(seconds, units)| {
        DateTime::from_timestamp(seconds, units * 10_u32.pow(9 - digits)).unwrap()
    })
}

fn zoned(digits: u32) -> impl Strategy<Value = DateTime<FixedOffset>> {
    (instants(digits), -48..48)
        .prop_map(|(at, quarters)| at.with_timezone(&FixedOffset::east_opt(quarters * 900).unwrap()))
}

fn timestamp(at: DateTime<Utc>) -> jiff::Timestamp {
    at.to_rfc3339().parse().unwrap()
}

fn civil(at: DateTime<Utc>) -> jiff::civil::DateTime {
    jiff::tz::Offset::UTC.to_datetime(timestamp(at))
}

#[test]
fn avro_types_without_a_logical_type() {
    check(&avro(json!("boolean")), any::<bool>());
    check(&avro(json!("int")), any::<i32>());
    check(&avro(json!("int")), any::<u8>());
    check(&avro(json!("long")), any::<i64>());
    check(&avro(json!("long")), any::<u32>());
    check(&avro(json!("float")), floats().prop_map(Unbuffered));
    check(&avro(json!("double")), doubles());
    check(&avro(json!("double")), any::<i32>());
    check(&avro(json!("string")), any::<String>());
    check(&avro(json!("string")), any::<char>());
    check(&avro(json!("string")), colours());
    check(&avro(json!("string")), decimals());
    check(&avro(json!("bytes")), bytes());
    check(&avro(json!("bytes")), bytes().prop_map(ByteBuf::from));
    check(&avro(json!("bytes")), "([A-Za-z0-9+/]{4}){0,4}");
    check(&avro(json!("bytes")), uuids());
    check(&avro(json!({"type": "fixed", "name": "Id", "size": 16})), any::<[u8; 16]>());
    check(&avro(json!({"type": "fixed", "name": "Id", "size": 16})), uuids());
    check(&avro(json!({"type": "enum", "name": "Colour", "symbols": ["Red", "Green"]})), colours());
    check(&avro(json!({"type": "array", "items": "int"})), any::<(i32, u8)>());
    check(
        &avro(json!({"type": "map", "values": "long"})),
        btree_map(any::<i32>(), any::<i64>(), 0..3).prop_map(Unbuffered),
    );
    assert_round_trip(&Schema::parse(SchemaType::Avro, r#""null""#, &[]).unwrap(), &());
    assert_round_trip(&Schema::parse(SchemaType::Avro, r#""bytes""#, &[]).unwrap(), &vec![0_u8, 255]);
}

#[test]
fn avro_decimals() {
    let decimal = |precision, scale| {
        avro(json!({"type": "bytes", "logicalType": "decimal", "precision": precision, "scale": scale}))
    };
    let fixed = json!({"type": "fixed", "name": "Sum", "size": 26, "logicalType": "decimal", "precision": 60, "scale": 18});
    for schema in [decimal(60, 18), decimal(1000, 500), avro(fixed), logical("bytes", "big-decimal")] {
        check(&schema, decimals());
        check(&schema, big_decimals());
        check(&schema, any::<i64>());
        check(&schema, any::<u128>().prop_map(Unbuffered));
        check(&schema, cents().prop_map(|text| text.parse::<f64>().unwrap()));
    }
    check(&decimal(12, 2), cents());
}

#[test]
fn avro_dates_times_and_ids() {
    let date = logical("int", "date");
    check(&date, any::<i32>().prop_map(Unbuffered));
    check(&date, -700_000..700_000);
    check(&date, instants(0).prop_map(|at| at.date_naive()));
    check(&date, instants(0).prop_map(|at| Jiff(civil(at).date())));
    for (kind, unit, digits) in [("int", "millis", 3), ("long", "micros", 6)] {
        let time = logical(kind, &format!("time-{unit}"));
        check(&time, 0..86_400_000);
        check(&time, instants(digits).prop_map(|at| at.time()));
        check(&time, instants(digits).prop_map(|at| Jiff(civil(at).time())));
    }
    for (unit, digits) in [("millis", 3), ("micros", 6), ("nanos", 9)] {
        let utc = logical("long", &format!("timestamp-{unit}"));
        check(&utc, prop_oneof![any::<i64>(), 0..2_000_000_000_000_i64]);
        check(&utc, instants(digits));
        check(&utc, zoned(digits));
        check(&utc, instants(digits).prop_map(|at| Jiff(timestamp(at))));
        let local = logical("long", &format!("local-timestamp-{unit}"));
        check(&local, 0..2_000_000_000_000_i64);
        check(&local, instants(digits).prop_map(|at| at.naive_utc()));
        check(&local, instants(digits).prop_map(|at| Jiff(civil(at))));
    }
    check(&logical("long", "timestamp-millis"), instants(3).prop_map(Millis));
    for schema in [
        logical("string", "uuid"),
        avro(json!({"type": "fixed", "name": "Id", "size": 16, "logicalType": "uuid"})),
    ] {
        check(&schema, uuids());
        check(&schema, uuids().prop_map(|uuid| uuid.to_string()));
    }
    check(
        &avro(json!({"type": "fixed", "name": "Span", "size": 12, "logicalType": "duration"})),
        any::<[u8; 12]>(),
    );
}

#[test]
fn protobuf_types() {
    check(&protobuf("bool"), any::<bool>());
    for kind in ["int32", "sint32", "sfixed32", "double", "google.protobuf.Int32Value"] {
        check(&protobuf(kind), any::<i32>());
    }
    for kind in ["int64", "sint64", "sfixed64", "google.protobuf.Int64Value"] {
        check(&protobuf(kind), any::<i64>());
        check(&protobuf(kind), any::<i64>().prop_map(|number| number.to_string()));
    }
    for kind in ["uint32", "fixed32", "google.protobuf.UInt32Value"] {
        check(&protobuf(kind), any::<u32>());
    }
    for kind in ["uint64", "fixed64", "google.protobuf.UInt64Value"] {
        check(&protobuf(kind), any::<u64>());
    }
    check(&protobuf("float"), floats().prop_map(Unbuffered));
    check(&protobuf("double"), doubles());
    check(&protobuf("double"), cents().prop_map(|text| Unbuffered(text.parse::<BigDecimal>().unwrap())));
    for kind in ["string", "google.protobuf.StringValue"] {
        check(&protobuf(kind), any::<String>());
        check(&protobuf(kind), uuids());
        check(&protobuf(kind), decimals());
        check(&protobuf(kind), big_decimals());
    }
    for kind in ["bytes", "google.protobuf.BytesValue"] {
        check(&protobuf(kind), bytes());
        check(&protobuf(kind), bytes().prop_map(ByteBuf::from));
        check(&protobuf(kind), "([A-Za-z0-9+/]{4}){0,4}");
        check(&protobuf(kind), uuids());
    }
    check(&protobuf("Colour"), colours());
    check(&protobuf("Colour"), -1..4);
    let time = protobuf("google.protobuf.Timestamp");
    check(&time, instants(9));
    check(&time, zoned(6));
    check(&time, instants(9).prop_map(|at| Jiff(timestamp(at))));
    let duration = protobuf("google.protobuf.Duration");
    check(&duration, (0..u64::MAX).prop_map(std::time::Duration::from_nanos));
    check(&duration, any::<i64>().prop_map(TimeDelta::nanoseconds));
    check(&duration, any::<i64>().prop_map(|nanos| Jiff(jiff::SignedDuration::from_nanos(nanos))));
}

#[test]
fn json_schema_types() {
    let of = |kind: &str| json_schema(json!({"type": kind}));
    let formatted = |format: &str| json_schema(json!({"type": "string", "format": format}));
    check(&of("boolean"), any::<bool>());
    check(&of("integer"), any::<i64>());
    check(&of("integer"), any::<u64>());
    check(&of("integer"), any::<i128>().prop_map(Unbuffered));
    check(&of("number"), doubles());
    check(&of("number"), floats().prop_map(Unbuffered));
    check(&of("string"), any::<String>());
    check(&of("string"), decimals());
    check(&of("string"), big_decimals());
    check(&of("array"), bytes());
    check(&of("array"), bytes().prop_map(ByteBuf::from));
    check(&of("object"), btree_map(any::<bool>(), any::<i8>(), 0..3).prop_map(Unbuffered));
    check(&json_schema(json!({"enum": ["Red", "Green"]})), colours());
    check(&formatted("uuid"), uuids());
    check(&formatted("date"), instants(0).prop_map(|at| at.date_naive()));
    check(&formatted("date-time"), instants(9));
    check(&formatted("date-time"), instants(9).prop_map(|at| Jiff(timestamp(at))));
}

#[derive(Serialize, Deserialize, PartialEq, Debug, Clone)]
struct Paid {
    amount: i64,
}

#[derive(Serialize, Deserialize, PartialEq, Debug, Clone)]
struct Refused {
    reason: String,
}

#[derive(Serialize, Deserialize, PartialEq, Debug, Clone)]
struct One<T> {
    value: T,
}

fn avro_of(kind: &Value) -> Schema {
    avro_record(&json!([{"name": "value", "type": kind}]))
}

#[test]
fn enums_mirror_the_unions_of_avro() {
    #[derive(Serialize, Deserialize, PartialEq, Debug, Clone)]
    enum Event {
        Long(i64),
        #[serde(rename = "string")]
        Text(String),
        Paid(Paid),
        #[serde(rename = "shop.Refused")]
        Refused(Refused),
    }
    #[derive(Serialize, Deserialize, PartialEq, Debug, Clone)]
    #[serde(untagged)]
    enum Untagged {
        Long(i64),
        Text(String),
        Paid(Paid),
        Refused(Refused),
    }
    #[derive(Serialize, Deserialize, PartialEq, Debug, Clone)]
    #[serde(rename_all = "lowercase")]
    enum Kind {
        String,
        Number,
    }
    let schema = avro_of(&json!(["null", "long", "string",
        {"type": "record", "name": "shop.Paid", "fields": [{"name": "amount", "type": "long"}]},
        {"type": "record", "name": "shop.Refused", "fields": [{"name": "reason", "type": "string"}]}]));
    let paid = Paid { amount: 5 };
    let refused = Refused { reason: "no".into() };
    for event in [
        Event::Long(5),
        Event::Text("Long".into()),
        Event::Paid(paid.clone()),
        Event::Refused(refused.clone()),
    ] {
        assert_round_trip(&schema, &One { value: Some(event) });
    }
    assert_round_trip(&schema, &Flattened { inner: One { value: Event::Text("a".into()) } });
    assert_round_trip(&schema, &One { value: None::<Event> });
    assert_round_trip(&schema, &One { value: paid.clone() });
    assert_round_trip(&schema, &One { value: Flattened { inner: paid.clone() } });
    for value in
        [Untagged::Long(5), Untagged::Text("a".into()), Untagged::Paid(paid), Untagged::Refused(refused)]
    {
        assert_round_trip(&schema, &One { value });
    }
    for value in [Kind::String, Kind::Number] {
        assert_round_trip(&avro_of(&json!(["null", "string"])), &One { value });
    }
    for value in [Either::First("some text".to_owned()), Either::Second(vec![0_u8, 1])] {
        assert_round_trip(&avro_of(&json!(["string", "bytes"])), &One { value });
    }
    assert_round_trip(&avro_of(&json!(["int", "long", "double"])), &One { value: i64::MAX });
}

#[test]
fn protobuf_fields_are_read_under_either_name() {
    #[derive(Serialize, Deserialize, PartialEq, Debug, Clone)]
    #[serde(rename_all = "camelCase")]
    struct Order {
        order_id: i64,
        gift_note: Option<String>,
    }
    let schema = protobuf_message("int64 order_id = 1; optional string gift_note = 2;");
    let order = Order { order_id: 7, gift_note: Some("enjoy".into()) };
    assert_round_trip(&schema, &order);
    assert_round_trip(&schema, &Flattened { inner: order });
}

#[test]
fn fields_behind_the_same_buffer_each_get_their_form() {
    #[derive(Serialize, Deserialize, PartialEq, Debug, Clone)]
    struct Mixed {
        exact: BigDecimal,
        rough: f64,
        loose: Value,
        day: NaiveDate,
        days: i32,
    }
    let decimal = json!({"type": "bytes", "logicalType": "decimal", "precision": 10, "scale": 2});
    let date = json!({"type": "int", "logicalType": "date"});
    let schema = avro_record(&json!([
        {"name": "exact", "type": decimal}, {"name": "rough", "type": decimal}, {"name": "loose", "type": decimal},
        {"name": "day", "type": date}, {"name": "days", "type": date}]));
    let day = NaiveDate::from_ymd_opt(1970, 1, 8).unwrap();
    let inner = Mixed { exact: "19.99".parse().unwrap(), rough: 19.99, loose: json!(19.99), day, days: 7 };
    assert_round_trip(&schema, &Flattened { inner });
}

#[test]
fn a_json_value_reads_the_json_form_unless_that_would_lose_digits() {
    let schema = avro_record(&json!([
        {"name": "price", "type": {"type": "bytes", "logicalType": "decimal", "precision": 38, "scale": 2}},
        {"name": "at", "type": {"type": "long", "logicalType": "timestamp-millis"}},
        {"name": "data", "type": "bytes"},
        {"name": "ratio", "type": "float"},
        {"name": "either", "type": ["int", "long"]}]));
    let mut record = json!({"price": 19.99, "at": "2026-01-31T08:30:00.000Z", "data": "AAE=", "ratio": "NaN", "either": {"long": 5}});
    assert_round_trip(&schema, &record);
    assert_round_trip(&schema, &Flattened { inner: record.clone() });
    record["price"] = json!("12345678901234567890.12");
    assert_round_trip(&schema, &record);
}

#[test]
fn numbers_of_other_writers_reach_decimal_types_exactly() {
    let schema = Schema::parse(SchemaType::Json, "{}", &[]).unwrap();
    let read: BigDecimal = schema.decode_typed(b"19.99").unwrap();
    assert_eq!(read.to_string(), "19.99");
    let schema = avro_of(&json!("double"));
    let read: One<f64> =
        schema.decode_typed(&schema.encode(r#"{"value": "-Infinity"}"#, None).unwrap()).unwrap();
    assert_eq!(read.value, f64::NEG_INFINITY);
}

#[test]
fn decimals_in_an_untagged_enum_select_their_variant_and_keep_their_digits() {
    #[derive(Serialize, Deserialize, PartialEq, Debug, Clone)]
    struct Prices {
        rough: f64,
        exact: BigDecimal,
    }
    let decimal = json!({"type": "bytes", "logicalType": "decimal", "precision": 10, "scale": 2});
    let exact: BigDecimal = "19.99".parse().unwrap();
    let schema = avro_of(&decimal);
    assert_round_trip(&schema, &Either::<_, Value>::First(One { value: 19.99 }));
    assert_round_trip(&schema, &Either::<_, Value>::First(One { value: exact.clone() }));
    assert_round_trip(&schema, &Either::<Paid, _>::Second(json!({"value": 19.99})));
    assert_round_trip(&schema, &One { value: Either::<_, String>::First(19.99) });
    assert_round_trip(&schema, &One { value: Either::<i64, _>::Second(exact.clone()) });
    assert_round_trip(&schema, &One { value: Either::<bool, _>::Second("19.99".to_owned()) });
    let schema =
        avro_record(&json!([{"name": "rough", "type": decimal}, {"name": "exact", "type": decimal}]));
    assert_round_trip(&schema, &Either::<Paid, _>::Second(Prices { rough: 19.99, exact }));
}

#[test]
fn a_floating_point_field_rounds_unless_that_is_refused_and_never_returns_another_integer() {
    let mut exact = TypedOptions::default();
    exact.exact_numbers = true;
    for (kind, bits) in [("float", 24), ("double", 53)] {
        for schema in [avro_of(&json!(kind)), protobuf_message(&format!("{kind} value = 1;"))] {
            let largest = (1_i64 << bits) - 1;
            assert_round_trip(&schema, &One { value: largest });
            schema.encode_typed(&json!({"value": largest}).to_string(), None, exact).unwrap();
            for value in [largest + 2, -largest - 2, 1 << 60] {
                let json = json!({"value": value}).to_string();
                let body = write(&schema, &One { value }).unwrap();
                assert_eq!(body, schema.encode(&json, None).unwrap());
                assert_eq!(schema.decode_typed(&body), Ok(One { value: value as f32 }));
                let error = schema.decode_typed::<One<i64>>(&body).unwrap_err();
                assert!(error.to_string().contains("rounded integer"), "{error}");
                assert!(schema.decode_typed::<Flattened<One<i64>>>(&body).is_err());
                let error = schema.encode_typed(&json, None, exact).unwrap_err();
                assert!(error.to_string().contains("cannot alter"), "{error}");
            }
        }
    }
    let schema = protobuf_message("double value = 1;");
    let third = One { value: Decimal::ONE / Decimal::from(3) };
    assert_eq!(schema.decode_typed(&write(&schema, &third).unwrap()), Ok(One { value: 1.0 / 3.0 }));
    assert!(schema.encode_typed(&serde_json::to_string(&third).unwrap(), None, exact).is_err());
}

#[test]
fn a_time_that_is_too_precise_is_refused_or_truncated() {
    let schema = avro_of(&json!({"type": "int", "logicalType": "time-millis"}));
    let time = |nanos| One { value: NaiveTime::from_hms_nano_opt(8, 30, 0, nanos).unwrap() };
    let error = write(&schema, &time(123_999_999)).unwrap_err();
    assert!(error.to_string().contains("truncate_times"), "{error}");
    let mut options = TypedOptions::default();
    options.truncate_times = true;
    let body =
        schema.encode_typed(&serde_json::to_string(&time(123_999_999)).unwrap(), None, options).unwrap();
    assert_eq!(schema.decode_typed(&body), Ok(time(123_000_000)));
}

#[test]
fn a_mismatch_names_its_place_and_damaged_bytes_are_refused_as_for_json() {
    let schema = avro_of(&json!({"type": "array", "items": ["null", "long"]}));
    let body = write(&schema, &One { value: [1, 300] }).unwrap();
    let error = schema.decode_typed::<One<Vec<u8>>>(&body).unwrap_err();
    assert!(error.to_string().contains("at $.value[1]: invalid value: integer `300`"), "{error}");
    let endless = avro_of(&json!({"type": "array", "items": "null"}));
    assert!(endless.decode_typed::<Value>(&[0xfe, 0xff, 0xff, 0xff, 0x0f, 0]).is_err());

    let schemas = [logical("long", "timestamp-millis"), logical("bytes", "big-decimal"), protobuf("Colour")];
    proptest!(|(schema in select(schemas.to_vec()), body in vec(0..12_u8, 0..12))| {
        let raw = schema.decode_typed::<Box<RawValue>>(&body).map(|raw| raw.get().to_owned());
        prop_assert_eq!(raw.ok(), schema.decode(&body).ok().map(|decoded| decoded.json));
    });
}

#[test]
fn an_optional_flattened_part_reads_a_timestamp_as_an_integer() {
    #[derive(Serialize, Deserialize, PartialEq, Debug, Clone)]
    struct Order {
        id: i64,
        #[serde(flatten)]
        payment: Option<Payment>,
    }
    #[derive(Serialize, Deserialize, PartialEq, Debug, Clone)]
    struct Payment {
        cents: i64,
        paid_at: i64,
    }
    let schema = avro_record(&json!([
        {"name": "id", "type": "long"},
        {"name": "cents", "type": ["null", "long"], "default": null},
        {"name": "paid_at", "type": ["null", {"type": "long", "logicalType": "timestamp-millis"}], "default": null}]));
    assert_round_trip(
        &schema,
        &Order { id: 7, payment: Some(Payment { cents: 1999, paid_at: 1_767_182_400_000 }) },
    );
    assert_round_trip(&schema, &Order { id: 7, payment: None });
}

#[test]
fn a_flattened_option_fails_for_a_value_that_it_would_drop_but_an_untagged_enum_falls_back() {
    let schema = Schema::parse(SchemaType::Json, "{}", &[]).unwrap();
    let body = br#"{"amount": "five", "reason": "no"}"#;
    let error = schema.decode_typed::<Flattened<Option<Paid>>>(body).unwrap_err();
    assert!(error.to_string().contains("at $.amount: a flattened part cannot read"), "{error}");
    let refused = Refused { reason: "no".into() };
    assert_eq!(schema.decode_typed(body), Ok(Either::<Paid, _>::Second(refused.clone())));
    assert_eq!(
        schema.decode_typed(body),
        Ok(Either::<Paid, Either<Paid, _>>::Second(Either::Second(refused)))
    );
}

#[test]
fn an_enum_with_a_tag_reads_a_number_of_json_schema_exactly() {
    let schema = Schema::parse(SchemaType::Json, "{}", &[]).unwrap();
    let read = schema.decode_typed(br#"{"kind": "Only", "value": 19.99}"#);
    assert_eq!(read, Ok(Tagged::Only(One { value: "19.99".parse::<BigDecimal>().unwrap() })));
}

#[test]
fn listed_variants_with_the_same_field_each_get_their_form() {
    #[derive(Serialize, Deserialize, PartialEq, Debug, Clone)]
    #[serde(tag = "kind")]
    enum Line {
        Rough { price: f64, at: i64 },
        Exact { price: BigDecimal, at: DateTime<Utc> },
    }
    let schema = avro_of(&json!({"type": "array", "items": {"type": "record", "name": "Line", "fields": [
        {"name": "kind", "type": "string"},
        {"name": "price", "type": {"type": "bytes", "logicalType": "decimal", "precision": 10, "scale": 2}},
        {"name": "at", "type": {"type": "long", "logicalType": "timestamp-millis"}}]}}));
    let rough = Line::Rough { price: 19.99, at: 5 };
    let exact = Line::Exact { price: "19.99".parse().unwrap(), at: DateTime::UNIX_EPOCH };
    assert_round_trip(&schema, &One { value: vec![exact.clone(), rough.clone(), exact, rough] });
}

#[test]
fn optional_fields_beside_a_flattened_oneof_are_read_under_their_json_names() {
    #[derive(Serialize, Deserialize, PartialEq, Debug, Clone)]
    #[serde(rename_all = "camelCase")]
    struct Order {
        id: i64,
        coupon_code: Option<String>,
        #[serde(flatten)]
        payment: Option<Payment>,
    }
    #[derive(Serialize, Deserialize, PartialEq, Debug, Clone)]
    #[serde(rename_all = "camelCase")]
    enum Payment {
        CardNumber(String),
        BankAccount(String),
    }
    let schema = protobuf_message(
        "int64 id = 1; optional string coupon_code = 2; oneof payment { string card_number = 3; string bank_account = 4; }",
    );
    for coupon_code in [Some("TEA".to_owned()), None] {
        for payment in [Some(Payment::BankAccount("DE02".into())), None] {
            assert_round_trip(&schema, &Order { id: 7, coupon_code: coupon_code.clone(), payment });
        }
    }
}

#[test]
fn long_lists_and_wide_maps_behind_the_buffer_are_read_whole() {
    let schema =
        avro_of(&json!({"type": "array", "items": {"type": "long", "logicalType": "timestamp-millis"}}));
    assert_round_trip(&schema, &Flattened { inner: Some(One { value: vec![5_i64; 10_000] }) });
    let schema = avro_of(&json!({"type": "array", "items": "bytes"}));
    assert_round_trip(&schema, &Flattened { inner: One { value: vec![Uuid::from_u128(7); 3000] } });
    let schema = Schema::parse(SchemaType::Json, "{}", &[]).unwrap();
    let items = vec![Either::<String, _>::Second(Paid { amount: 5 }); 2000];
    assert_round_trip(&schema, &One { value: items });
    let inner: BTreeMap<String, f64> = (0..600).map(|key| (key.to_string(), 0.1)).collect();
    assert_round_trip(&schema, &Flattened { inner });
}

#[test]
fn an_untagged_enum_gets_bytes_in_its_variant_for_bytes() {
    let schema = avro_of(&json!("bytes"));
    assert_round_trip(&schema, &One { value: Either::<String, _>::Second(vec![0_u8, 1]) });
    assert_round_trip(&schema, &One { value: Either::<_, String>::First(vec![0_u8, 1]) });
    assert_round_trip(&schema, &One { value: Either::<_, Value>::First("AAE=".to_owned()) });
    assert_round_trip(&schema, &One { value: Either::<bool, _>::Second(Uuid::from_u128(7)) });
}

#[test]
fn structs_behind_the_buffer_may_mix_names_and_deny_unknown_fields() {
    #[derive(Serialize, Deserialize, PartialEq, Debug, Clone)]
    #[serde(deny_unknown_fields)]
    struct Order {
        kind: Option<String>,
        #[serde(rename = "giftNote")]
        gift_note: Option<String>,
        order_id: i64,
    }
    #[derive(Serialize, Deserialize, PartialEq, Debug, Clone)]
    struct Outer {
        #[serde(rename = "shopId")]
        shop_id: i64,
        last_order: Order,
    }
    let schema = protobuf_message(
        "message Order { optional string kind = 1; optional string gift_note = 2; int64 order_id = 3; }
        string kind = 1; int64 shop_id = 2; Order last_order = 3;",
    );
    let last_order = Order { kind: None, gift_note: Some("enjoy".into()), order_id: 7 };
    assert_round_trip(&schema, &Tagged::Only(Outer { shop_id: 1, last_order }));
}

#[test]
fn types_that_accept_the_json_form_get_it_behind_the_buffer() {
    #[derive(Deserialize, PartialEq, Debug)]
    struct Signed {
        signature: Base64,
    }
    let schema = avro_record(&json!([
        {"name": "kind", "type": "string"},
        {"name": "signature", "type": "bytes"},
        {"name": "value", "type": {"type": "bytes", "logicalType": "decimal", "precision": 10, "scale": 2}}]));
    let body = write(&schema, &json!({"kind": "Only", "signature": "aGk=", "value": 19.99})).unwrap();
    assert_eq!(schema.decode_typed(&body), Ok(Tagged::Only(Signed { signature: Base64("aGk=".into()) })));
    assert_eq!(schema.decode_typed(&body), Ok(One { value: Either::<String, f64>::Second(19.99) }));
}
