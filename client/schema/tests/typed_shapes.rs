//! Large, nested and unusual types behind serde's buffer read their records back equal, or fail at a field.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt::{self, Debug};

use bigdecimal::BigDecimal;
use chrono::{DateTime, Utc};
use rust_decimal::Decimal;
use serde::de::{self, DeserializeOwned, Deserializer};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use serde_json::{Value, json};
use strandline_schema::{Schema, SchemaType};
use uuid::Uuid;

use crate::matrix::sdk;

macro_rules! data {
    ($($item:item)+) => {
        $(#[derive(Serialize, Deserialize, PartialEq, Debug, Clone)] $item)+
    };
}

data! {
    struct One<T> { value: T }

    struct Flat<T> { id: i64, #[serde(flatten)] rest: T }

    #[serde(untagged)]
    enum Either<A, B> { First(A), Second(B) }

    #[serde(tag = "kind", deny_unknown_fields)]
    enum Line<A, B> { A { value: A }, B { value: B } }

    #[serde(tag = "kind", content = "body")]
    enum Adjacent<A, B> { A(A), B(B) }

    #[serde(tag = "kind")]
    enum Tree { Leaf { value: BigDecimal, weight: f64 }, Node { children: Vec<Tree> } }
}

fn price() -> BigDecimal {
    "19.99".parse().unwrap()
}

fn decimal() -> Value {
    json!({"type": "bytes", "logicalType": "decimal", "precision": 10, "scale": 2})
}

fn avro_of(kind: &Value) -> Schema {
    let fields = json!([{"name": "id", "type": "long", "default": 0}, {"name": "value", "type": kind}]);
    let text = json!({"type": "record", "name": "Top", "fields": fields}).to_string();
    Schema::parse(SchemaType::Avro, &text, &[]).unwrap()
}

fn avro_lines(kind: &Value) -> Schema {
    let fields = json!([{"name": "kind", "type": "string"}, {"name": "value", "type": kind}]);
    avro_of(&json!({"type": "array", "items": {"type": "record", "name": "Line", "fields": fields}}))
}

fn any_json() -> Schema {
    Schema::parse(SchemaType::Json, "{}", &[]).unwrap()
}

/// Returns `count` lines, of which each third is the second variant.
fn lines<A: Clone, B: Clone>(count: usize, a: A, b: B) -> One<Vec<Line<A, B>>> {
    let line =
        |index| if index % 3 == 2 { Line::B { value: b.clone() } } else { Line::A { value: a.clone() } };
    One { value: (0..count).map(line).collect() }
}

/// Reads a value from a record in which each price is a number, as other programs write it.
fn read_back<T: Serialize + DeserializeOwned>(schema: &Schema, value: &T) -> Result<T, String> {
    let json = serde_json::to_string(value).unwrap().replace("\"19.99\"", "19.99");
    sdk::read(schema, &sdk::write(schema, &json).unwrap())
}

#[track_caller]
fn assert_reads_back<T: Serialize + DeserializeOwned + PartialEq + Debug>(schema: &Schema, value: &T) {
    let read = read_back(schema, value).unwrap();
    assert!(read == *value, "the value is read as {:.400}", format!("{read:?}"));
}

#[test]
fn hundreds_of_mixed_variants_keep_their_decimals() {
    assert_reads_back(&avro_lines(&decimal()), &lines(700, 19.99, price()));
    assert_reads_back(&avro_lines(&json!("double")), &lines(700, price(), 19.99));
    assert_reads_back(&any_json(), &lines(700, vec![19.99; 40], vec![price(); 2]));
}

#[test]
fn hundreds_of_mixed_variants_keep_their_bytes() {
    let schema = avro_lines(&json!("bytes"));
    assert_reads_back(&schema, &lines(700, "aGk=".to_owned(), ByteBuf::from(*b"hi")));
    assert_reads_back(&schema, &lines(100, Uuid::from_u128(7), ByteBuf::from(*b"hi")));
}

#[test]
fn a_json_value_keeps_its_form_beside_a_variant_that_needs_another() {
    assert_reads_back(&avro_lines(&decimal()), &lines(3, json!(19.99), price()));
    assert_reads_back(&avro_lines(&json!("bytes")), &lines(3, json!("aGk="), ByteBuf::from(*b"hi")));
}

#[test]
fn hundreds_of_mixed_variants_keep_their_times() {
    let schema = avro_lines(&json!({"type": "long", "logicalType": "timestamp-millis"}));
    assert_reads_back(&schema, &lines(200, 5_i64, DateTime::<Utc>::UNIX_EPOCH));
}

#[test]
fn wide_maps_keep_their_decimals() {
    let rest: BTreeMap<String, BigDecimal> = (0..3000).map(|key| (format!("k{key}"), price())).collect();
    assert_reads_back(&any_json(), &Flat { id: 7, rest });
    let entries = lines(900, 19.99, price()).value.into_iter().enumerate();
    let value: BTreeMap<String, _> = entries.map(|(key, line)| (key.to_string(), line)).collect();
    assert_reads_back(&any_json(), &One { value });
}

#[test]
fn tuples_and_arrays_keep_their_decimals() {
    let value = vec![(19.99, price()); 300];
    assert_reads_back(&any_json(), &Flat { id: 7, rest: One { value } });
    let value: Vec<[BigDecimal; 6]> = vec![std::array::from_fn(|_| price()); 300];
    assert_reads_back(&any_json(), &Flat { id: 7, rest: Some(One { value }) });
}

#[test]
fn recursive_and_adjacently_tagged_enums_keep_their_decimals() {
    let mut tree = Tree::Leaf { value: price(), weight: 0.1 };
    for _ in 0..4 {
        tree = Tree::Node { children: vec![tree; 5] };
    }
    assert_reads_back(&any_json(), &tree);
    let item = |index| if index % 2 == 0 { Adjacent::A(19.99) } else { Adjacent::B(price()) };
    let value: Vec<_> = (0..300).map(item).collect();
    assert_reads_back(&any_json(), &Flat { id: 7, rest: One { value } });
}

#[test]
fn an_untagged_enum_gets_an_avro_decimal_in_its_variant_for_decimals() {
    let schema = avro_of(&decimal());
    assert_reads_back(&schema, &One { value: Either::<f64, _>::Second(price()) });
    assert_reads_back(&schema, &One { value: Either::<f64, _>::Second(Decimal::new(1999, 2)) });
    assert_reads_back(&schema, &One { value: Either::<_, String>::First(19.99) });
    assert_reads_back(&schema, &One { value: Either::<_, Value>::First(19.99) });
    assert_reads_back(&schema, &Flat { id: 7, rest: Some(One { value: 19.99 }) });
}

/// A decimal type of an application, which accepts numbers and strings.
#[derive(Serialize, PartialEq, Debug)]
struct Money(BigDecimal);

impl<'de> Deserialize<'de> for Money {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Visitor;
        impl de::Visitor<'_> for Visitor {
            type Value = Money;

            fn expecting(&self, f: &mut fmt::Formatter) -> fmt::Result {
                f.write_str("a decimal amount")
            }

            fn visit_f64<E: de::Error>(self, number: f64) -> Result<Money, E> {
                number.try_into().map(Money).map_err(E::custom)
            }

            fn visit_str<E: de::Error>(self, text: &str) -> Result<Money, E> {
                text.parse().map(Money).map_err(E::custom)
            }
        }
        deserializer.deserialize_any(Visitor)
    }
}

#[test]
fn a_decimal_type_of_an_application_reads_numbers_exactly() {
    for schema in [avro_of(&decimal()), avro_of(&json!("double")), any_json()] {
        assert_reads_back(&schema, &One { value: Money(price()) });
    }
}

/// A type that speaks of decimals, and accepts no text.
#[derive(Serialize, PartialEq, Debug)]
struct DecimalDegrees(f64);

impl<'de> Deserialize<'de> for DecimalDegrees {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Visitor;
        impl de::Visitor<'_> for Visitor {
            type Value = DecimalDegrees;

            fn expecting(&self, f: &mut fmt::Formatter) -> fmt::Result {
                f.write_str("decimal degrees")
            }

            fn visit_f64<E>(self, number: f64) -> Result<DecimalDegrees, E> {
                Ok(DecimalDegrees(number))
            }
        }
        deserializer.deserialize_any(Visitor)
    }
}

#[test]
fn a_type_that_only_speaks_of_decimals_gets_a_number() {
    for degrees in [52.52, 52.0] {
        assert_reads_back(&any_json(), &One { value: DecimalDegrees(degrees) });
        let value: Vec<_> = (0..100).map(|_| DecimalDegrees(degrees)).collect();
        assert_reads_back(&avro_of(&json!({"type": "array", "items": "double"})), &One { value });
    }
}

#[test]
fn a_type_that_trusts_the_schema_does_not_panic() {
    data! {
        #[serde(from = "Value")]
        struct Trusting(f64);
    }
    impl From<Value> for Trusting {
        fn from(value: Value) -> Self {
            Trusting(value.as_f64().expect("the schema has a number here"))
        }
    }
    assert_reads_back(&avro_of(&json!("double")), &Flat { id: 7, rest: One { value: Trusting(0.1) } });
}

#[test]
fn the_work_for_a_long_list_is_proportional_to_its_length() {
    thread_local! {
        static READS: Cell<usize> = const { Cell::new(0) };
    }
    data! {
        #[serde(from = "f64")]
        struct Counted(f64);
    }
    impl From<f64> for Counted {
        fn from(number: f64) -> Self {
            READS.set(READS.get() + 1);
            Counted(number)
        }
    }
    assert_reads_back(&any_json(), &lines(5000, Counted(0.1), Counted(0.2)));
    assert!(READS.get() <= 5 * 5000, "{} reads", READS.get());
}

#[test]
fn a_record_that_is_too_large_to_check_fails_at_a_field() {
    data! {
        #[serde(try_from = "Vec<Line<f64, BigDecimal>>")]
        struct Whole(Vec<Line<f64, BigDecimal>>);
    }
    impl TryFrom<Vec<Line<f64, BigDecimal>>> for Whole {
        type Error = &'static str;

        fn try_from(lines: Vec<Line<f64, BigDecimal>>) -> Result<Self, Self::Error> {
            if lines.len() < 50 { Err("too few lines") } else { Ok(Whole(lines)) }
        }
    }
    let whole = |count| Flat { id: 7, rest: One { value: Whole(lines(count, 19.99, price()).value) } };
    assert_reads_back(&any_json(), &whole(60));
    let error = read_back(&any_json(), &whole(2000)).map(drop).unwrap_err();
    assert!(error.contains("at $.value[") && error.contains("].value: the record is too large"), "{error}");
}

#[test]
fn a_large_tree_of_plain_fractions_reads_back_beside_a_decimal() {
    data! {
        struct Split { threshold: f64, left: Option<Box<Split>>, right: Option<Box<Split>> }

        struct Model { tree: Option<Box<Split>>, price: BigDecimal }
    }
    fn tree(depth: u32) -> Option<Box<Split>> {
        let depth = depth.checked_sub(1)?;
        Some(Box::new(Split { threshold: 0.1, left: tree(depth), right: tree(depth) }))
    }
    let mut json =
        serde_json::to_value(Flat { id: 7, rest: Model { tree: tree(11), price: price() } }).unwrap();
    json.as_object_mut().unwrap().remove("price");
    let json = json.to_string();
    let record = format!(r#"{},"price":19.99}}"#, json.strip_suffix('}').unwrap());
    let read = sdk::read::<Flat<Model>>(&any_json(), record.as_bytes()).unwrap();
    assert!(read.rest.tree == tree(11));
    assert_eq!(read.rest.price, price());
}

#[test]
fn a_late_item_with_a_flattened_option_is_read_or_fails() {
    let order =
        |index: i64| Flat { id: index, rest: (index % 2 == 1).then_some(One { value: index + 5000 }) };
    let time = json!(["null", {"type": "long", "logicalType": "timestamp-millis"}]);
    let fields = json!([{"name": "id", "type": "long"}, {"name": "value", "type": time, "default": null}]);
    let schema =
        avro_of(&json!({"type": "array", "items": {"type": "record", "name": "Order", "fields": fields}}));
    let orders: Vec<_> = (0..600).map(order).collect();
    assert_reads_back(&schema, &One { value: orders.clone() });

    let mut json = serde_json::to_value(orders).unwrap();
    json[591]["value"] = json!("soon");
    let read = sdk::read::<Vec<Flat<Option<One<i64>>>>>(&any_json(), json.to_string().as_bytes());
    let error = read.map(drop).unwrap_err();
    assert!(error.contains("at $[591].value"), "{error}");
}

#[test]
fn a_flattened_option_fails_for_a_dropped_value_behind_hundreds_of_untagged_values() {
    data! {
        struct Order {
            labels: BTreeMap<String, Either<bool, i64>>,
            #[serde(flatten)]
            rest: Option<One<i64>>,
        }
    }
    let labels: BTreeMap<String, i64> = (1..600).map(|key| (key.to_string(), key)).collect();
    let json = json!({"labels": labels, "value": "soon"}).to_string();
    let error = sdk::read::<Order>(&any_json(), json.as_bytes()).map(drop).unwrap_err();
    assert!(error.contains("at $.value"), "{error}");
}

#[test]
fn a_later_variant_gets_its_form_although_an_earlier_one_accepts_the_text() {
    data! {
        struct Labelled { value: String, label: String }
    }
    let schema = avro_of(&json!({"type": "long", "logicalType": "timestamp-millis"}));
    assert_reads_back(&schema, &Either::<Labelled, _>::Second(One { value: 5_i64 }));
}

#[test]
fn an_untagged_enum_of_a_string_and_a_decimal_keeps_the_digits() {
    assert_reads_back(
        &avro_of(&decimal()),
        &One { value: Either::<_, BigDecimal>::First("19.99".to_owned()) },
    );
    assert_reads_back(&any_json(), &One { value: Either::<String, _>::Second(price()) });
    let wide = avro_of(&json!({"type": "bytes", "logicalType": "decimal", "precision": 38, "scale": 2}));
    assert_reads_back(&wide, &One { value: Either::<_, f64>::First("12345678901234567890.12".to_owned()) });
}

#[test]
fn aliases_defaults_and_modules_work_behind_the_buffer() {
    data! {
        #[serde(tag = "kind", rename_all_fields = "camelCase", deny_unknown_fields)]
        enum Event {
            Paid {
                #[serde(alias = "gift_note")]
                gift_note: Option<String>,
                #[serde(default)]
                unit_count: u32,
                unit_price: Option<BigDecimal>,
                #[serde(with = "chrono::serde::ts_seconds_option", default)]
                paid_at: Option<DateTime<Utc>>,
            },
            Lost {
                #[serde(default)]
                unit_count: i64,
                unit_price: Option<f64>,
            },
        }
    }
    let text = r#"syntax = "proto3"; message Top { repeated Event value = 1; }
        message Event { string kind = 1; optional string gift_note = 2; uint32 unit_count = 3;
            optional double unit_price = 4; optional int64 paid_at = 5; }"#;
    let schema = Schema::parse(SchemaType::Protobuf, text, &[]).unwrap();
    let paid = Event::Paid {
        gift_note: Some("enjoy".into()),
        unit_count: 2,
        unit_price: Some(price()),
        paid_at: DateTime::from_timestamp(9, 0),
    };
    let lost = Event::Lost { unit_count: 3, unit_price: Some(0.1) };
    let value = [paid, lost].iter().cycle().take(300).cloned().collect::<Vec<_>>();
    assert_reads_back(&schema, &One { value });
}

#[test]
fn a_json_name_is_found_although_the_first_listed_variant_lacks_the_field() {
    data! {
        #[serde(tag = "kind")]
        enum Event {
            Opened,
            Wrapped { #[serde(rename = "giftNote")] gift_note: Option<String> },
        }
    }
    let text = r#"syntax = "proto3"; message Top { repeated Event value = 1; }
        message Event { string kind = 1; string gift_note = 2; }"#;
    let schema = Schema::parse(SchemaType::Protobuf, text, &[]).unwrap();
    let gift_note = Some("enjoy".to_owned());
    let value = vec![Event::Opened, Event::Wrapped { gift_note }];
    assert_reads_back(&schema, &One { value });
}
