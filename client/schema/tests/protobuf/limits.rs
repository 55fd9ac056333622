//! Hostile schemas and records. Tests run on threads with 2 MiB of stack, as nodes do.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use prost::Message;
use prost::encoding::encode_varint;
use prost_reflect::prost_types::{DescriptorProto, FileDescriptorProto};
use strandline_schema::Policy;

use super::{assert_refused, assert_stable, parse, parse_with, proto3};

fn nested(open: &str, inside: &str, close: &str, depth: usize) -> String {
    format!("{}{inside}{}", open.repeat(depth), close.repeat(depth))
}

/// Returns a field with a length.
fn delimited(key: u8, content: &[u8]) -> Vec<u8> {
    let mut bytes = vec![key];
    encode_varint(content.len() as u64, &mut bytes);
    [&bytes, content].concat()
}

#[test]
fn nesting_is_accepted_up_to_the_limit_and_refused_beyond_it() {
    assert_stable(&parse(&proto3(&nested("message M {", "map<string, M> m = 1;", "}", 30))), &[]);
    assert_stable(&parse(&format!("message M {{ {} }}", nested("optional group G = 1 {", "", "}", 29))), &[]);
    let option = "import 'google/protobuf/descriptor.proto'; message R { optional R r = 1; } \
                  extend google.protobuf.FileOptions { optional R r = 5000; } option (r)";
    assert_stable(&parse(&format!("{option} = {{ {} }};", nested("r {", "", "}", 28))), &[]);
    for (text, says) in [
        (nested("message M {", "", "}", 31), "nested more than 30 deep"),
        ("message M { // }\n".repeat(50_000), "nested more than 30 deep"),
        ("message M { option a = { b: '}' # } }\n }; ".repeat(20_000), "nested more than 30 deep"),
        (format!("{option} = {{ {} }};", nested("r <", "", ">", 20_000)), "nested more than 30 deep"),
        (format!("{option} = {{ r: {} }};", nested("[", "", "]", 20_000)), "nested more than 30 deep"),
        (format!("{option}{} = {{}};", ".r".repeat(20_000)), "more than 16 parts"),
    ] {
        assert_refused(&text, &[], says);
    }
}

#[test]
fn a_small_text_cannot_ask_for_much_memory() {
    let numbers = |count: i32| (1..=count).map(|number| number.to_string()).collect::<Vec<_>>().join(",");
    for (text, says) in [
        (format!("package {}; message M {{}}", "p".repeat(600)), "longer than 512 bytes"),
        (nested(&format!("message {} {{", "M".repeat(100)), "", "}", 6), "longer than 512 bytes"),
        (
            format!("message M {{ extensions {} [(a) = '{}']; }}", numbers(1_000), "x".repeat(5_000)),
            "too many ranges",
        ),
        (format!("message M {{ reserved {}; }}", numbers(2_001)), "more than 2000 reserved"),
    ] {
        assert_refused(&text, &[], says);
    }
}

#[test]
fn chains_of_imports_have_a_limit() {
    let chain = |length: usize, statement: fn(usize) -> String| -> Vec<(String, String)> {
        (0..length).map(|index| (format!("f{index}"), statement(index))).collect()
    };
    fn borrowed(files: &[(String, String)]) -> Vec<(&str, &str)> {
        files.iter().map(|(name, text)| (name.as_str(), text.as_str())).collect()
    }
    let next = |index| format!("import 'f{}';", index + 1);
    assert_eq!(
        parse_with("import 'f0'; message M {}", &borrowed(&chain(100, next))).record_name(),
        Some("M")
    );
    assert_refused("import 'f0';", &borrowed(&chain(5_000, next)), "imports are nested more than 100 deep");
    let diamonds =
        chain(80, |index| format!("import public 'f{}'; import public 'f{}';", index + 1, index + 2));
    assert_refused("import 'f0';", &borrowed(&diamonds), "chains of public imports");
}

#[test]
fn a_descriptor_cannot_hide_statements_in_names_or_nest_without_end() {
    let message = |name: &str, nested_type| DescriptorProto {
        name: Some(name.into()),
        nested_type,
        ..Default::default()
    };
    let file =
        |message| FileDescriptorProto { message_type: vec![message], ..Default::default() }.encode_to_vec();
    let deep =
        |depth| (0..depth).fold(Vec::new(), |inner, _| [delimited(10, b"M"), delimited(26, &inner)].concat());
    let editions = FileDescriptorProto { syntax: Some("editions".into()), ..Default::default() };
    for (bytes, says) in [
        (file(message("A {} message B", vec![])), "is not a valid name"),
        (delimited(34, &deep(90)), "nested more than 30 deep"),
        (delimited(34, &deep(2_000)), "recursion limit"),
        (editions.encode_to_vec(), "use proto2 or proto3"),
    ] {
        assert_refused(&BASE64_STANDARD.encode(bytes), &[], says);
    }
}

#[test]
fn a_long_cycle_of_messages_is_compared_without_recursion() {
    let cycle = |last: &str| {
        let link = |index| format!("message M{index} {{ M{0} a = 1; M{0} b = 2; }}", index + 1);
        parse(&proto3(&format!(
            "{} message M1000 {{ M0 a = 1; {last} b = 2; }}",
            (0..1_000).map(link).collect::<String>()
        )))
    };
    assert_eq!(cycle("bool").problems_reading(&cycle("float"), Policy::Strict).len(), 1);
}

#[test]
fn records_are_nested_at_most_sixty_deep_also_through_any() {
    let schema = parse(&proto3(
        "import 'google/protobuf/any.proto'; message M { repeated M m = 1; google.protobuf.Any any = 2; }",
    ));
    let json = |depth: usize| nested(r#"{"m":["#, r#"{"m":[]}"#, "]}", depth - 1);
    assert_eq!(schema.decode(&schema.encode(&json(60), None).unwrap()).unwrap().json, json(60));
    assert!(schema.encode(&json(61), None).is_err());
    assert!(schema.encode(&json(100_000), None).is_err());

    let plain = |depth| (0..depth).fold(Vec::new(), |inner, _| delimited(10, &inner));
    let packed = |depth, innermost| {
        (0..depth).fold(innermost, |inner: Vec<u8>, _| {
            delimited(18, &[delimited(10, b"/M"), delimited(18, &inner)].concat())
        })
    };
    for (body, says) in [
        (plain(60), "more than 60 deep"),
        (plain(5_000), "recursion limit"),
        (packed(2_000, Vec::new()), "more than 60 deep"),
        (packed(29, plain(5_000)), "recursion limit"),
    ] {
        let error = schema.decode(&[&[0][..], &body].concat()).unwrap_err().to_string();
        assert!(error.contains(says), "{error:.300}");
    }
}

#[test]
fn defaults_cannot_inflate_a_record_without_limit() {
    let fields: String =
        (2..100).map(|number| format!("bool f{number}{} = {number};", "x".repeat(400))).collect();
    let schema = parse(&proto3(&format!("message M {{ repeated M m = 1; {fields} }}")));
    let error = schema.decode(&[vec![0], [10, 0].repeat(2_000)].concat()).unwrap_err().to_string();
    assert!(error.contains("larger than"), "{error}");
}

#[test]
fn a_schema_that_redefines_googles_types_gives_errors_and_no_panic() {
    let options = "package google.protobuf; message FileOptions { optional int32 java_package = 1; }
        option java_package = 5;";
    assert_refused(options, &[], "invalid Protobuf schema");
    let schema = parse(&proto3(
        "package google.protobuf; message Timestamp { string seconds = 1; } message Struct {}",
    ));
    assert!(schema.decode(&[0, 10, 1, b'a']).is_err());
    assert!(schema.encode(r#""2026-01-01T00:00:00Z""#, None).is_err());
    assert!(schema.decode(&[2, 2]).is_err());
}

#[test]
fn many_messages_of_a_wide_type_are_encoded_and_their_decoding_is_refused() {
    let fields: String = (2..3_002).map(|number| format!("optional bool f{number} = {number};")).collect();
    let schema = parse(&format!("syntax = 'proto2'; message M {{ repeated M m = 1; {fields} }}"));
    let body = schema.encode(&format!(r#"{{"m":[{}]}}"#, vec!["{}"; 200_000].join(",")), None).unwrap();
    assert_eq!(body, [vec![0], [10, 0].repeat(200_000)].concat());
    let error = schema.decode(&body).unwrap_err().to_string();
    assert!(error.contains("more than 29600000 steps"), "{error}");
    assert_eq!(schema.decode(&body[..5]).unwrap().json, r#"{"m":[{"m":[]},{"m":[]}]}"#);
}

#[test]
fn a_huge_oneof_that_is_set_again_and_again_is_refused_wherever_it_is() {
    let members: String = (5..3_005).map(|number| format!("bool f{number} = {number};")).collect();
    let schema = parse(&format!(
        "syntax = 'proto2'; import 'google/protobuf/any.proto';
        message M {{
            optional M m = 1; optional google.protobuf.Any any = 2; map<string, M> entries = 3;
            optional group G = 4 {{ optional M m = 1; }}
            oneof choice {{ {members} }}
        }}"
    ));
    let again = [40, 1].repeat(100_000);
    for body in [
        delimited(10, &again),
        delimited(18, &[delimited(10, b"/M"), delimited(18, &again)].concat()),
        delimited(26, &delimited(18, &again)),
        [vec![35], delimited(10, &again), vec![36]].concat(),
        // The inner message is longer than the outer one.
        [vec![10, 1], delimited(10, &again)].concat(),
        again,
    ] {
        let error = schema.decode(&[vec![0], body].concat()).unwrap_err().to_string();
        assert!(error.contains("steps"), "{error}");
    }
    assert!(schema.decode(&[0, 40, 1]).unwrap().json.contains(r#""f5":true"#));
}

#[test]
fn a_number_that_is_too_small_does_not_become_zero() {
    let schema = parse(&proto3("message M { float f = 1; double d = 2; }"));
    for wrong in [r#"{"f":1e-60}"#, r#"{"f":"-0.1e-59"}"#, r#"{"d":1e-400}"#] {
        let error = schema.encode(wrong, None).unwrap_err().to_string();
        assert!(error.contains("expected a value of"), "{error}");
    }
    for right in [r#"{"f":0.0e-60}"#, r#"{"f":-0}"#, r#"{"f":1e-45}"#, r#"{"d":1e-60}"#] {
        schema.encode(right, None).unwrap();
    }
}
