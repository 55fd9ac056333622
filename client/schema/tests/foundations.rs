//! The parts that the three formats share: the JSON tree, the framing of payloads, and the identity of a schema.

use strandline_schema::identity::{Identity, Reference};
use strandline_schema::json::{Json, Options};
use strandline_schema::{Policy, Schema, SchemaType, payload};

#[test]
fn json_keeps_the_order_of_members_and_the_spelling_of_numbers() {
    let json =
        Json::parse("\u{feff}{ \"b\": [1.50, -0, 1E+400],\r\n \"a\": {\"z\": null, \"y\": true} }").unwrap();
    assert_eq!(json.compact(), r#"{"b":[1.50,-0,1E+400],"a":{"z":null,"y":true}}"#);
    assert_eq!(json.sorted().compact(), r#"{"a":{"y":true,"z":null},"b":[1.50,-0,1E+400]}"#);
    let escapes = Json::parse(r#""\ud83d\ude00\u00e9\/\"\\\b\f\n\r\t\u001f""#).unwrap();
    assert_eq!(escapes.compact(), r#""😀é/\"\\\b\f\n\r\t\u001F""#);
    // UTF-16 puts characters beyond U+FFFF before U+FF5E.
    assert_eq!(Json::parse(r#"{"～":1,"😀":2}"#).unwrap().sorted().compact(), r#"{"😀":2,"～":1}"#);
}

#[test]
fn a_repeated_member_takes_the_last_value_unless_it_is_forbidden() {
    let text = r#"{"a":1,"b":2,"a":3}"#;
    assert_eq!(Json::parse(text).unwrap().compact(), r#"{"a":3,"b":2}"#);
    let error = Json::parse_with(text, Options { unique_members: true, ..Options::default() }).unwrap_err();
    assert_eq!(error.cause, "the member 'a' appears twice");
}

#[test]
fn text_that_is_not_json_is_refused_with_its_position() {
    let structures = ["", "[1,]", "[,1]", "[1 2]", "{\"a\":1,}", "{a:1}", "{\"a\" 1}", "1 2", "//\n1", "nul"];
    let scalars =
        ["01", "1.", "-", "1e", "+1", "\"a", "\"\n\"", r#""\é""#, r#""\u+123""#, r#""\u12é""#, r#""\ud83d""#];
    for text in structures.into_iter().chain(scalars) {
        assert!(Json::parse(text).is_err(), "{text}");
    }
    let error = Json::parse("[\n\"é\", x]").unwrap_err();
    assert_eq!(error.to_string(), "invalid JSON at line 2, column 6: expected a value, found 'x'");
    let nested = |depth: usize| Json::parse(&("[".repeat(depth) + &"]".repeat(depth)));
    assert!(nested(128).is_ok());
    assert_eq!(nested(129).unwrap_err().cause, "nested deeper than 128 levels");
}

#[test]
fn a_payload_begins_with_zero_and_the_id() {
    assert_eq!(payload::frame(258, b"x"), [0, 0, 0, 1, 2, b'x']);
    assert_eq!(payload::split(&[0, 0, 0, 1, 2, b'x']), Some((258, &b"x"[..])));
    assert_eq!(payload::split(&[0, 0, 0, 1]), None);
    assert_eq!(payload::split(&[1, 0, 0, 1, 2]), None);
}

#[test]
fn a_header_begins_with_one_and_the_guid() {
    let header = [&[1][..], &[7; 16], &[2, 4]].concat();
    assert_eq!(payload::guid_of_header(&header), Some((uuid::Uuid::from_bytes([7; 16]), &[2, 4][..])));
    assert_eq!(payload::guid_of_header(&header[..16]), None);
    assert_eq!(payload::guid_of_header(&[0; 17]), None);
}

const PLAIN: Identity<'static> =
    Identity { kind: SchemaType::Avro, text: "\"int\"", references: &[], metadata: None, rule_set: None };

#[test]
fn guids_and_digests_never_change() {
    let metadata =
        Json::parse(r#"{"sensitive":["s"],"properties":{"b":"2","a":"1"},"tags":{"p":["y","x"]}}"#).unwrap();
    let rule_set =
        Json::parse(r#"{"domainRules":[{"expr":"e","name":"r","type":"CEL","disabled":true}]}"#).unwrap();
    let references = [Reference { name: "n", subject: "s", version: 2 }];
    let full =
        Identity { references: &references, metadata: Some(&metadata), rule_set: Some(&rule_set), ..PLAIN };
    // MD5 of: "int" n s 00000002 01 p x y a 1 b 2 s 01 r TRANSFORM WRITEREAD CEL e 01
    assert_eq!(full.guid().to_string(), "dbee36fb-36f9-efea-03ee-2a01bc47975d");
    let digest: String = PLAIN.digest().iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(digest, "6352d70dcb052867dc4ea0f220a20fa696f8378d921a104baa3c532c36fa6dca");
}

#[test]
fn the_digest_depends_on_the_meaning_of_each_part() {
    let with =
        |metadata: &str| Identity { metadata: Some(&Json::parse(metadata).unwrap()), ..PLAIN }.digest();
    assert_eq!(
        with(r#"{"properties":{"a":"1","b":"2"}}"#),
        with(r#"{"tags":{},"properties":{"b":"2","a":"1"}}"#)
    );
    assert_ne!(with(r#"{"properties":{"a":"bc"}}"#), with(r#"{"properties":{"ab":"c"}}"#));
    assert_ne!(with("{}"), PLAIN.digest());
    assert_eq!(with("null"), PLAIN.digest());
    assert_ne!(Identity { kind: SchemaType::Json, ..PLAIN }.digest(), PLAIN.digest());
}

#[test]
fn types_are_named_in_any_letter_case() {
    assert_eq!("protobuf".parse(), Ok(SchemaType::Protobuf));
    let error = "XML".parse::<SchemaType>().unwrap_err();
    assert_eq!(error.to_string(), "unknown schema type 'XML'; use AVRO, PROTOBUF or JSON");
}

#[test]
fn a_schema_cannot_read_one_of_another_type() {
    let [avro, json] =
        [SchemaType::Avro, SchemaType::Json].map(|kind| Schema::parse(kind, r#"{"type":"string"}"#, &[]));
    let problems = avro.unwrap().problems_reading(&json.unwrap(), Policy::Lenient);
    assert_eq!(
        problems,
        ["the reader's schema is AVRO and the writer's is JSON; keep the type, or use another subject"]
    );
}
