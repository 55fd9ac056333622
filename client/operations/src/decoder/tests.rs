use super::PartDecoder::{Float32, Float64, Int16, Int32, Int64, Msgpack, Protobuf, Uint32, Uint64};
use super::*;
use proptest::collection::vec;
use proptest::prelude::*;
use serde_json::value::RawValue;

const UUID: &str = "123e4567-e89b-12d3-a456-426614174000";

fn bytes(hex: &str) -> Vec<u8> {
    let digits = hex.replace(' ', "");
    (0..digits.len()).step_by(2).map(|at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap()).collect()
}

#[track_caller]
fn assert_decodes(cases: &[(PartDecoder, &str, &str)]) {
    for (decoder, hex, json) in cases {
        assert_eq!(decoder.decode(&bytes(hex)).as_deref(), Ok(*json), "{decoder} {hex}");
    }
}

#[test]
fn numbers_are_read_as_kafkas_serializers_write_them() {
    assert_decodes(&[
        (Int16, "fffe", "-2"),
        (Int32, "80000000", "-2147483648"),
        (Int64, "0000000000000007", "7"),
        (Int64, "0020000000000001", "9007199254740993"),
        (Uint32, "ffffffff", "4294967295"),
        (Uint64, "ffffffffffffffff", "18446744073709551615"),
        (Float32, "3dcccccd", "0.1"),
        (Float32, "7fc00000", r#""NaN""#),
        (Float64, "8000000000000000", "-0.0"),
        (Float64, "fff0000000000000", r#""-Infinity""#),
    ]);
}

#[test]
fn a_uuid_is_read_from_its_text_or_its_bytes() {
    for stored in [UUID.into(), UUID.to_uppercase().into_bytes(), bytes(&UUID.replace('-', ""))] {
        assert_eq!(PartDecoder::Uuid.decode(&stored), Ok(format!("\"{UUID}\"")));
    }
}

#[test]
fn messagepack_keeps_its_types_apart() {
    assert_decodes(&[
        (Msgpack, "82 a7636f6d70616374 c3 a6736368656d61 00", r#"{"compact":true,"schema":0}"#),
        (Msgpack, "94 c0 ff cfffffffffffffffff ca3dcccccd", "[null,-1,18446744073709551615,0.1]"),
        (Msgpack, "d3 8000000000000000", "-9223372036854775808"),
        (Msgpack, "82 01 a122 91a161 c40200ff", r#"{"1":"\"","[\"a\"]":{"$base64":"AP8="}}"#),
        (Msgpack, "d6ff 00000001", r#""1970-01-01T00:00:01Z""#),
        (Msgpack, "d7ff 0000000400000002", r#""1970-01-01T00:00:02.000000001Z""#),
        (Msgpack, "c70cff 00000001 ffffffffffffffff", r#""1969-12-31T23:59:59.000000001Z""#),
        (Msgpack, "d7ff fffffffc00000000", r#"{"$extension":-1,"data":{"$base64":"/////AAAAAA="}}"#),
        (Msgpack, "d405 01", r#"{"$extension":5,"data":{"$base64":"AQ=="}}"#),
    ]);
}

#[test]
fn protobuf_shows_fields_by_number_and_both_readings_of_an_ambiguous_one() {
    assert_decodes(&[
        (Protobuf, "", "{}"),
        (Protobuf, "089601 120774657374696e67 1a03089601", r#"{"1":150,"2":"testing","3":{"1":150}}"#),
        (Protobuf, "2801 12026869 2802", r#"{"2":"hi","5":[1,2]}"#),
        (Protobuf, "08feffffffffffffffff01", r#"{"1":{"int64":-2,"uint64":18446744073709551614}}"#),
        (Protobuf, "0d0000c03f", r#"{"1":{"fixed32":1069547520,"float":1.5}}"#),
        (Protobuf, "09000000000000f83f", r#"{"1":{"fixed64":4609434218613702656,"double":1.5}}"#),
        (Protobuf, "0a03610a62 120200ff", r#"{"1":"a\nb","2":{"$base64":"AP8="}}"#),
    ]);
}

#[test]
fn bytes_that_do_not_fit_are_refused_with_the_reason() {
    for (decoder, stored, says) in [
        (Int64, bytes("00000007"), "int64: its length is 4, not 8 bytes"),
        (Int32, bytes("0000000000000007"), "its length is 8, not 4 bytes"),
        (Float64, Vec::new(), "its length is 0"),
        (PartDecoder::Uuid, b"customer-7".to_vec(), "not 16 bytes or 36 characters"),
        (PartDecoder::Uuid, vec![b'x'; 36], "hexadecimal"),
        (Msgpack, br#"{"a":1}"#.to_vec(), "ends after 1 of 7 bytes"),
        (Msgpack, Vec::new(), "ends before"),
        (Msgpack, bytes("ddffffffff"), "ends before"),
        (Msgpack, bytes("dbffffffff"), "ends before"),
        (Msgpack, bytes("a1ff"), "UTF-8"),
        (Msgpack, bytes("c1"), "0xc1"),
        (Protobuf, bytes("0000000001 00 0801"), "registry"),
        (Protobuf, bytes("0801 120561"), "ends within"),
        (Protobuf, bytes("0880"), "varint"),
        (Protobuf, bytes("0f"), "field tag"),
        (Protobuf, br#"{"a":1}"#.to_vec(), "group"),
    ] {
        let why = decoder.decode(&stored).expect_err(says);
        assert!(why.contains(says), "{why}");
    }
}

#[test]
fn depth_and_size_are_bounded() {
    assert!(Msgpack.decode(&vec![0x91; 100_000]).unwrap_err().contains("levels"));
    assert!(Msgpack.decode(&vec![0; MAX_BYTES + 1]).unwrap_err().contains("at most"));
    // Each map is the key of the next, which doubles its escapes.
    let keys_in_keys = [vec![0x81; 30], vec![0; 31]].concat();
    assert!(Msgpack.decode(&keys_in_keys).unwrap_err().contains("its JSON"));

    let mut nested = bytes("0801");
    for _ in 0..1_000 {
        let mut outer = vec![0x0a];
        prost::encoding::encode_varint(nested.len() as u64, &mut outer);
        outer.append(&mut nested);
        nested = outer;
    }
    let json = Protobuf.decode(&nested).unwrap();
    assert_eq!(json.matches('{').count(), MAX_DEPTH + 2, "deeper levels stay bytes");
}

#[test]
fn flags_and_json_have_the_same_names() {
    for decoder in PartDecoder::ALL {
        assert_eq!(serde_json::to_value(decoder).unwrap(), decoder.name());
        assert_eq!(decoder.name().parse(), Ok(decoder));
    }
    assert_eq!("Long".parse(), Ok(Int64));
    assert!("avro".parse::<PartDecoder>().unwrap_err().contains("int16, int32"));
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        failure_persistence: None,
        cases: 2_000,
        ..ProptestConfig::default()
    })]

    #[test]
    fn any_bytes_give_json_or_a_reason(stored in vec(any::<u8>(), 0..12)) {
        for decoder in PartDecoder::ALL {
            if let Ok(json) = decoder.decode(&stored) {
                prop_assert!(RawValue::from_string(json).is_ok());
            }
        }
    }
}
