//! The Rust types of the matrix. A record has a wrapper, a body in the wrapper, and a field in the body.
//!
//! Generic types would compile each combination. Here each of the three is an enum that calls the `Deserialize` of one
//! selected variant, so serde makes the same calls, and each type is compiled once.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt;

use bigdecimal::BigDecimal;
use chrono::{DateTime, NaiveDate, Utc};
use rust_decimal::Decimal;
use serde::de::{self, Deserializer};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;
use uuid::Uuid;

/// Defines an enum that serializes as its content, and deserializes as the variant of the last `select`.
macro_rules! selectable {
    ($name:ident, $selected:ident { $($variant:ident($content:ty)),+ $(,)? }) => {
        #[derive(Serialize, PartialEq, Debug, Clone)]
        #[serde(untagged)]
        pub enum $name {
            $($variant($content)),+
        }

        thread_local! {
            static $selected: Cell<&'static str> = const { Cell::new("") };
        }

        impl $name {
            pub fn variant(&self) -> &'static str {
                match self {
                    $($name::$variant(_) => stringify!($variant)),+
                }
            }

            pub fn select(&self) {
                $selected.set(self.variant());
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                match $selected.get() {
                    $(stringify!($variant) => Deserialize::deserialize(deserializer).map($name::$variant),)+
                    other => panic!("the variant {other:?} is selected"),
                }
            }
        }
    };
}

macro_rules! data {
    ($($item:item)+) => {
        $(#[derive(Serialize, Deserialize, PartialEq, Debug, Clone)] $item)+
    };
}

selectable!(Field, FIELD {
    Bool(bool), I32(i32), I64(i64), U64(u64), I128(i128), F32(f32), F64(f64), Char(char), Text(String),
    Octets(Vec<u8>), Buffer(ByteBuf), Base64(Base64), Id(Uuid), Short(Decimal), Big(BigDecimal),
    Date(NaiveDate), Time(DateTime<Utc>), Millis(Millis), Span(std::time::Duration), Colour(Colour),
    Amount(Amount), Mirror(Mirror), Paid(Paid), Note(Note), Counts(BTreeMap<i32, i64>), Json(serde_json::Value),
});

selectable!(Body, BODY {
    Required(snake::Required), Optional(snake::Optional), List(snake::List), Choice(snake::Choice),
    CamelRequired(camel::Required), CamelOptional(camel::Optional), CamelList(camel::List), CamelChoice(camel::Choice),
});

selectable!(Wrapper, WRAPPER {
    Plain(Body), Flatten(Flatten), FlattenOption(FlattenOption), FlattenRest(FlattenRest),
    Tag(Tag<Body>), Untagged(Untagged<Body>), FlattenTag(FlattenTag),
    TagFlattenOption(Tag<FlattenOption>), UntaggedFlattenOption(Untagged<FlattenOption>),
});

macro_rules! bodies {
    ($module:ident, $case:literal) => {
        pub mod $module {
            use super::{Deserialize, Field, Serialize};

            data! {
                #[serde(rename_all = $case)]
                pub struct Required { pub the_value: Field }

                #[serde(rename_all = $case)]
                pub struct Optional { pub the_value: Option<Field> }

                #[serde(rename_all = $case)]
                pub struct List { pub the_value: Vec<Field> }

                /// Protobuf's `oneof`.
                #[serde(rename_all = $case)]
                pub enum Choice { OtherValue(String), TheValue(Field) }
            }
        }
    };
}
bodies!(snake, "snake_case");
bodies!(camel, "camelCase");

data! {
    pub struct Flatten { pub id: i64, #[serde(flatten)] pub body: Body }

    pub struct FlattenOption { pub id: i64, #[serde(flatten)] pub body: Option<Body> }

    pub struct FlattenTag { pub id: i64, #[serde(flatten)] pub body: Tag<Body> }

    pub struct FlattenRest { #[serde(flatten)] pub body: Body, #[serde(flatten)] pub rest: Rest }

    #[serde(tag = "kind")]
    pub enum Tag<T> { Only(T) }

    #[serde(untagged)]
    pub enum Untagged<T> { Other { absent: bool }, Only(T) }

    pub enum Colour { Red, Green }

    #[serde(transparent)]
    pub struct Millis(#[serde(with = "chrono::serde::ts_milliseconds")] pub DateTime<Utc>);

    #[serde(untagged)]
    pub enum Amount { Label(String), Number(f64) }

    /// An enum whose variants are the branches of a union.
    #[serde(rename_all = "lowercase")]
    pub enum Mirror { Long(i64), String(String) }

    pub struct Paid { pub cents: i64 }

    pub struct Note { pub note: Option<String> }
}

/// A map for all other fields. Its content depends on the schema, and is not compared.
#[derive(Serialize, Deserialize, Clone, Default)]
#[serde(transparent)]
pub struct Rest(BTreeMap<String, serde_json::Value>);

impl PartialEq for Rest {
    fn eq(&self, _: &Rest) -> bool {
        true
    }
}

impl fmt::Debug for Rest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("..")
    }
}

/// A type that accepts only text, although its description mentions bytes.
#[derive(Serialize, PartialEq, Debug, Clone)]
pub struct Base64(pub String);

impl<'de> Deserialize<'de> for Base64 {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Visitor;
        impl de::Visitor<'_> for Visitor {
            type Value = Base64;

            fn expecting(&self, f: &mut fmt::Formatter) -> fmt::Result {
                f.write_str("bytes in base64")
            }

            fn visit_str<E>(self, text: &str) -> Result<Base64, E> {
                Ok(Base64(text.into()))
            }
        }
        deserializer.deserialize_str(Visitor)
    }
}

/// Returns each body with this field. `None` stands for an absent value.
pub fn bodies(field: Option<&Field>) -> Vec<Body> {
    let list: Vec<Field> = field.into_iter().chain(field).cloned().collect();
    let mut bodies = vec![
        Body::Optional(snake::Optional { the_value: field.cloned() }),
        Body::CamelOptional(camel::Optional { the_value: field.cloned() }),
        Body::List(snake::List { the_value: list.clone() }),
        Body::CamelList(camel::List { the_value: list }),
    ];
    if let Some(field) = field {
        bodies.extend([
            Body::Required(snake::Required { the_value: field.clone() }),
            Body::CamelRequired(camel::Required { the_value: field.clone() }),
            Body::Choice(snake::Choice::TheValue(field.clone())),
            Body::CamelChoice(camel::Choice::TheValue(field.clone())),
        ]);
    }
    bodies
}

/// Returns each wrapper with this body.
pub fn wrappers(body: &Body) -> Vec<Wrapper> {
    let option = FlattenOption { id: 7, body: Some(body.clone()) };
    let mut wrappers = vec![
        Wrapper::Flatten(Flatten { id: 7, body: body.clone() }),
        Wrapper::FlattenRest(FlattenRest { body: body.clone(), rest: Rest::default() }),
        Wrapper::FlattenOption(option.clone()),
        Wrapper::TagFlattenOption(Tag::Only(option.clone())),
        Wrapper::UntaggedFlattenOption(Untagged::Only(option)),
    ];
    // An enum that is not flattened stands for a record with one field.
    if !matches!(body, Body::Choice(_) | Body::CamelChoice(_)) {
        wrappers.extend([
            Wrapper::Plain(body.clone()),
            Wrapper::Tag(Tag::Only(body.clone())),
            Wrapper::Untagged(Untagged::Only(body.clone())),
            Wrapper::FlattenTag(FlattenTag { id: 7, body: Tag::Only(body.clone()) }),
        ]);
    }
    wrappers
}

/// Returns each wrapper without its optional body.
pub fn empty_wrappers() -> Vec<Wrapper> {
    let option = FlattenOption { id: 7, body: None };
    vec![
        Wrapper::FlattenOption(option.clone()),
        Wrapper::TagFlattenOption(Tag::Only(option.clone())),
        Wrapper::UntaggedFlattenOption(Untagged::Only(option)),
    ]
}
