//! Records to and from JSON.

use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage};
use protox::file::File;

use super::{parse, proto3};

const EVERYTHING: &str = r#"syntax = "proto3"; package t;
import "google/protobuf/any.proto"; import "google/protobuf/duration.proto"; import "google/protobuf/struct.proto";
import "google/protobuf/timestamp.proto"; import "google/protobuf/wrappers.proto";
message All {
  int32 i32 = 1; int64 i64 = 2; uint32 u32 = 3; uint64 u64 = 4; sint32 s32 = 5; sint64 s64 = 6; fixed32 f32 = 7;
  fixed64 f64 = 8; sfixed32 sf32 = 9; sfixed64 sf64 = 10; float single = 11; double wide = 12; bool on = 13;
  string first_name = 14; bytes raw = 15; Color color = 16; repeated sint32 list = 17; map<int64, Part> parts = 18;
  optional int32 maybe = 19; oneof choice { string left = 20; Part right = 21; }
  google.protobuf.Timestamp at = 22; google.protobuf.Duration took = 23; google.protobuf.Struct free = 24;
  google.protobuf.Int64Value boxed = 25; repeated google.protobuf.Any any = 26; map<bool, string> flags = 27;
}
message Part { string name = 1; message Screw { int32 size = 1; } }
enum Color { NONE = 0; RED = 1; }"#;

const FULL: &str = concat!(
    r#"{"i32":-2147483648,"i64":-9223372036854775808,"u32":4294967295,"u64":18446744073709551615,"s32":-1,"#,
    r#""s64":9007199254740993,"f32":1,"f64":2,"sf32":-3,"sf64":-4,"single":3.4028235e38,"wide":0.1,"on":true,"#,
    r#""first_name":"Zoë \"Z\"","raw":"/wA=","color":"RED","list":[0,-1],"parts":{"-1":{"name":""},"5":{"name":"b"}},"#,
    r#""maybe":0,"left":"","at":"2026-01-02T03:04:05.678Z","took":"1.500s","free":{"a":[1.5,null,{"b":false}],"c":"d"},"#,
    r#""boxed":0,"any":[{"@type":"type.googleapis.com/t.Part","name":"x"},"#,
    r#"{"@type":"type.googleapis.com/google.protobuf.Duration","value":"2s"}],"flags":{"false":"no","true":"yes"}}"#
);

#[test]
fn a_record_with_every_type_comes_back_unchanged() {
    let schema = parse(EVERYTHING);
    let decoded = schema.decode(&schema.encode(FULL, None).unwrap()).unwrap();
    assert_eq!((decoded.json.as_str(), decoded.message), (FULL, None));
    for special in
        [r#""wide":"NaN""#, r#""single":"-Infinity""#, r#""wide":-0.0"#, r#""wide":5e-324"#, r#""color":7"#]
    {
        let json = schema.decode(&schema.encode(&format!("{{{special}}}"), None).unwrap()).unwrap().json;
        assert!(json.contains(special), "{json}");
    }
}

#[test]
fn another_implementation_writes_and_reads_the_same_values() {
    let mut pool = DescriptorPool::global();
    pool.add_file_descriptor_proto(File::from_source("all.proto", EVERYTHING).unwrap().into()).unwrap();
    let descriptor = pool.get_message_by_name("t.All").unwrap();
    // prost-reflect takes the largest float for too large.
    let json = FULL.replace("3.4028235e38", "2.5");
    let theirs =
        DynamicMessage::deserialize(descriptor.clone(), &mut serde_json::Deserializer::from_str(&json))
            .unwrap();
    let schema = parse(EVERYTHING);
    let ours = DynamicMessage::decode(descriptor, &schema.encode(&json, None).unwrap()[1..]).unwrap();
    assert_eq!(serde_json::to_value(&ours).unwrap(), serde_json::to_value(&theirs).unwrap());
    assert_eq!(schema.decode(&[&[0][..], &theirs.encode_to_vec()].concat()).unwrap().json, json);
    let standard = serde_json::to_string(&theirs).unwrap();
    assert_eq!(schema.encode(&standard, None), schema.encode(&json, None));
}

#[test]
fn equal_values_give_equal_bytes() {
    let schema = parse(EVERYTHING);
    for (one, other) in [
        (r#"{"i32":100,"on":true}"#, r#"{"on":true,"i32":"1e2"}"#),
        (r#"{"i32":12}"#, r#"{"i32":1200.0e-2}"#),
        (r#"{"parts":{"1":{},"2":{}}}"#, r#"{"parts":{"2":{},"1":{"name":""}}}"#),
        (r#"{"first_name":"a","color":"RED","raw":"//8="}"#, r#"{"firstName":"a","color":1,"raw":"__8"}"#),
        ("{}", r#"{"i64":0,"list":[],"left":null,"at":null}"#),
    ] {
        assert_eq!(schema.encode(one, None).unwrap(), schema.encode(other, None).unwrap(), "{other}");
    }
    assert_eq!(
        schema.encode(r#"{"i32":150,"list":[1,-1]}"#, None).unwrap(),
        [0, 8, 0x96, 1, 0x8a, 1, 2, 2, 1]
    );
}

#[test]
fn json_that_would_become_another_value_is_refused() {
    let schema = parse(EVERYTHING);
    for (json, says) in [
        (r#"{"i32":2147483648}"#, "at $.i32: expected a value of int32, found 2147483648"),
        (r#"{"u64":-1}"#, "$.u64"),
        (r#"{"i64":9007199254740993.5}"#, "$.i64"),
        (r#"{"i64":1e400}"#, "$.i64"),
        (r#"{"i64":""}"#, "$.i64"),
        (r#"{"single":1e39}"#, "$.single"),
        (r#"{"on":"true"}"#, "$.on"),
        (r#"{"raw":"not base64"}"#, "bytes in base64"),
        (r#"{"color":"BLUE"}"#, "t.Color"),
        (r#"{"list":[1,null]}"#, "$.list[1]"),
        (r#"{"parts":{"1":{"nmae":"x"}}}"#, "at $.parts.1: t.Part has no field 'nmae'"),
        (r#"{"parts":{"1":{},"1.0":{}}}"#, "given twice"),
        (r#"{"first_name":"a","firstName":"b"}"#, "both of its names"),
        (r#"{"on":true,"on":false}"#, "invalid JSON"),
        (r#"{"left":"a","right":{}}"#, "second field of the oneof choice"),
        (r#"{"at":"yesterday"}"#, "invalid google.protobuf.Timestamp"),
        (r#"{"any":[{"@type":"https://example.invalid/x.Y"}]}"#, "'x.Y', which neither"),
        ("[]", "expected an object for t.All"),
    ] {
        let error = schema.encode(json, None).expect_err(json).to_string();
        assert!(error.contains(says), "{error:?} does not say {says:?}");
    }
}

#[test]
fn the_message_path_selects_the_message() {
    let schema = parse(EVERYTHING);
    for (name, full_name, json, body) in [
        ("Part", "t.Part", r#"{"name":"a"}"#, &[2, 2, 10, 1, b'a'][..]),
        (".t.Part.Screw", "t.Part.Screw", r#"{"size":4}"#, &[4, 2, 0, 8, 4]),
    ] {
        assert_eq!(schema.encode(json, Some(name)).unwrap(), body);
        let decoded = schema.decode(body).unwrap();
        assert_eq!((decoded.json.as_str(), decoded.message.as_deref()), (json, Some(full_name)));
    }
    // Some clients write the path of the first message in full.
    assert_eq!(schema.decode(&[2, 0]), schema.decode(&[0]));
    assert!(
        schema
            .encode("{}", Some("Nut"))
            .unwrap_err()
            .to_string()
            .contains("it has t.All, t.Part, t.Part.Screw")
    );
    assert!(
        parse(&proto3("enum E { A = 0; }"))
            .encode("{}", None)
            .unwrap_err()
            .to_string()
            .contains("no message")
    );
}

#[test]
fn bytes_that_do_not_match_the_schema_are_refused() {
    let schema = parse(EVERYTHING);
    for (body, says) in [
        (&[][..], "message path"),
        (&[1], "message path"),
        (&[0xfe, 0xff, 0xff, 0xff, 0x0f], "message path"),
        (&[2, 4], "the message path [2], but the schema has no such message"),
        (&[2, 2, 10, 5, b'a'], "not a valid t.Part"),
        (&[2, 2, 10, 1, 0xff], "UTF-8"),
        (&[2, 2, 16, 1], "a field 2 in t.Part, which its schema lacks"),
    ] {
        let error = schema.decode(body).unwrap_err().to_string();
        assert!(error.contains(says), "{error:?} does not say {says:?}");
    }
}

#[test]
fn proto2_records_have_required_fields_groups_and_extensions() {
    let schema = parse(
        "message Box {
          required int32 id = 1; optional int32 size = 2 [default = 5]; repeated group Lid = 3 { optional bool on = 1; }
          repeated int32 packed = 4 [packed = true]; extensions 9;
        }
        extend Box { optional string note = 9; }",
    );
    let json = r#"{"id":0,"lid":[{"on":true}],"packed":[1,2],"[note]":"n"}"#;
    let body = [0, 8, 0, 27, 8, 1, 28, 34, 2, 1, 2, 74, 1, b'n'];
    assert_eq!(schema.encode(json, None).unwrap(), body);
    assert_eq!(schema.decode(&body).unwrap().json, json);
    assert!(schema.encode("{}", None).unwrap_err().to_string().contains("required field 'id'"));
    assert!(schema.decode(&[0]).unwrap_err().to_string().contains("required field Box.id"));
}
