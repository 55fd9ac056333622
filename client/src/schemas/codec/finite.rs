//! Finds NaN and infinite numbers in a value. serde_json writes them as `null`, which is another value.

use serde::ser::{self, Error as _, Serialize};
use serde_json::Error;

pub(super) fn check<T: Serialize + ?Sized>(value: &T) -> Result<(), Error> {
    value.serialize(Search)
}

/// Checks a field, and adds its name to an error.
fn check_field<K: Serialize + ?Sized, T: Serialize + ?Sized>(name: &K, value: &T) -> Result<(), Error> {
    check(value).map_err(|error| {
        let name = serde_json::to_string(name).unwrap_or_default();
        Error::custom(format!("in {name:.60}: {error}"))
    })
}

struct Search;

/// Defines methods for values that are no floating-point number and have no parts, or whose parts follow.
macro_rules! pass {
    ($result:ty = $value:expr; $($method:ident($($argument:ty),*)),+) => {
        $(fn $method(self, $(_: $argument),*) -> Result<$result, Error> {
            Ok($value)
        })+
    };
}

/// Defines methods whose last argument is a part to search.
macro_rules! search {
    ($receiver:ty; $($method:ident($($argument:ty),*)),+) => {
        $(fn $method<T: Serialize + ?Sized>(self: $receiver, $(_: $argument,)* part: &T) -> Result<(), Error> {
            check(part)
        })+
    };
}

macro_rules! compounds {
    ($($compound:ident { $($methods:tt)+ })+) => {
        $(impl ser::$compound for Search {
            type Ok = ();
            type Error = Error;
            search!(&mut Self; $($methods)+);
            pass!(() = (); end());
        })+
    };
}

type Name = &'static str;

impl ser::Serializer for Search {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    fn serialize_f32(self, number: f32) -> Result<(), Error> {
        self.serialize_f64(number.into())
    }

    fn serialize_f64(self, number: f64) -> Result<(), Error> {
        if number.is_finite() { Ok(()) } else { Err(Error::custom(format!("JSON has no number {number}"))) }
    }

    pass!(() = (); serialize_bool(bool), serialize_char(char), serialize_str(&str), serialize_bytes(&[u8]));
    pass!(() = (); serialize_i8(i8), serialize_i16(i16), serialize_i32(i32), serialize_i64(i64), serialize_i128(i128));
    pass!(() = (); serialize_u8(u8), serialize_u16(u16), serialize_u32(u32), serialize_u64(u64), serialize_u128(u128));
    pass!(() = (); serialize_none(), serialize_unit(), serialize_unit_struct(Name));
    pass!(() = (); serialize_unit_variant(Name, u32, Name));
    search!(Self; serialize_some(), serialize_newtype_struct(Name));

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: Name,
        _: u32,
        variant: Name,
        value: &T,
    ) -> Result<(), Error> {
        check_field(variant, value)
    }

    pass!(Self = Search; serialize_seq(Option<usize>), serialize_map(Option<usize>), serialize_tuple(usize));
    pass!(Self = Search; serialize_tuple_struct(Name, usize), serialize_tuple_variant(Name, u32, Name, usize));
    pass!(Self = Search; serialize_struct(Name, usize), serialize_struct_variant(Name, u32, Name, usize));
}

compounds! {
    SerializeSeq { serialize_element() }
    SerializeTuple { serialize_element() }
    SerializeTupleStruct { serialize_field() }
    SerializeTupleVariant { serialize_field() }
}

macro_rules! structs {
    ($($compound:ident),+) => {
        $(impl ser::$compound for Search {
            type Ok = ();
            type Error = Error;

            fn serialize_field<T: Serialize + ?Sized>(&mut self, name: Name, value: &T) -> Result<(), Error> {
                check_field(name, value)
            }

            pass!(() = (); end());
        })+
    };
}

structs!(SerializeStruct, SerializeStructVariant);

impl ser::SerializeMap for Search {
    type Ok = ();
    type Error = Error;

    /// serde also writes the fields of a struct with a flattened part as entries.
    fn serialize_entry<K: Serialize + ?Sized, T: Serialize + ?Sized>(
        &mut self,
        key: &K,
        value: &T,
    ) -> Result<(), Error> {
        check(key)?;
        check_field(key, value)
    }

    search!(&mut Self; serialize_key(), serialize_value());
    pass!(() = (); end());
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    #[test]
    fn the_error_names_the_field() {
        #[derive(serde::Serialize)]
        struct Reading {
            ratios: Vec<f32>,
        }
        let readings = BTreeMap::from([("north", Reading { ratios: vec![0.5, f32::NAN] })]);
        let error = super::check(&readings).unwrap_err();
        assert_eq!(error.to_string(), r#"in "north": in "ratios": JSON has no number NaN"#);
    }
}
