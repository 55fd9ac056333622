//! Names that protoc or Confluent's registry accept, and that the libraries refuse.

use strandline_schema::{Policy, Schema};

use super::{assert_refused, assert_stable, parse, parse_with, proto3};

#[track_caller]
fn assert_coded(schema: &Schema, json: &str, body: &[u8]) {
    assert_eq!(schema.encode(json, None).unwrap(), body);
    assert_eq!(schema.decode(body).unwrap().json, json);
}

#[test]
fn fields_that_differ_only_in_underscores_or_case_keep_their_names_and_values() {
    for (first, second) in
        [("_id", "id"), ("deleted", "__deleted"), ("username", "user_name"), ("user_id", "userId")]
    {
        for syntax in ["proto2", "proto3"] {
            let text = format!(
                "syntax = '{syntax}'; message M {{ optional int32 {first} = 1; optional int32 {second} = 2; }}"
            );
            let schema = parse(&text);
            assert_eq!(schema.check_new(), Ok(()));
            assert_stable(&schema, &[]);
            assert!(!schema.normalized_text().contains(['#', '[']), "{}", schema.normalized_text());
            assert_coded(&schema, &format!(r#"{{"{first}":5,"{second}":6}}"#), &[0, 8, 5, 16, 6]);
            let outer = parse_with(&proto3("import 'm'; message O { M m = 1; }"), &[("m", &text)]);
            assert_coded(&outer, &format!(r#"{{"m":{{"{second}":6}}}}"#), &[0, 10, 2, 16, 6]);
        }
    }
    assert_refused(&proto3("message M { int32 a = 1; int32 a = 2; }"), &[], "a'");
}

#[test]
fn two_enums_with_one_value_can_be_read_but_are_no_new_schema() {
    let schema =
        parse(&proto3("message M { A a = 1; B b = 2; } enum A { NO = 0; X = 1; } enum B { NO = 0; X = 2; }"));
    assert_stable(&schema, &[]);
    assert_coded(&schema, r#"{"a":"X","b":"X"}"#, &[0, 8, 1, 16, 2]);
    assert!(schema.check_new().unwrap_err().to_string().contains("'NO' of enum 'B'"));
    assert_refused(&proto3("enum A { X = 0; } enum B { X = 0; X = 1; }"), &[], "X");
}

#[test]
fn names_that_connectors_make_of_topics_and_columns_are_kept() {
    let file = |more: &str| {
        parse(&proto3(&format!(
            "package shop-db.2024.orders; option java_package = 'a-b';
             message Key {{ .shop-db.2024.orders.E my-e = 1; {more} }} enum E {{ A = 0; B-C = 1; D = -1; }}"
        )))
    };
    let old = file("");
    let new = file("map<string, E> by-name = 2;");
    assert_eq!((old.record_name(), old.check_new()), (Some("shop-db.2024.orders.Key"), Ok(())));
    assert_stable(&new, &[]);
    assert_coded(&old, r#"{"my-e":"B-C"}"#, &[0, 8, 1]);
    assert!(new.problems_reading(&old, Policy::Strict).is_empty());
}

#[test]
fn the_full_name_of_an_option_is_read_back_in_a_package_that_hides_it() {
    for text in [
        "package shop.events.shop; import 'google/protobuf/descriptor.proto';
         extend google.protobuf.FieldOptions { bool pii = 50000; } message M { string a = 1 [(pii) = true]; }",
        "package acme.confluent; import 'confluent/meta.proto';
         message M { string a = 1 [(.confluent.field_meta).tags = 'PII']; }",
    ] {
        assert_stable(&parse(&proto3(text)), &[]);
    }
}

#[test]
fn an_any_of_an_unknown_type_has_its_bytes() {
    let schema =
        parse(&proto3("import 'google/protobuf/any.proto'; message M { google.protobuf.Any a = 1; }"));
    assert_coded(
        &schema,
        r#"{"a":{"@type":"t/Sale","@bytes":"CAE="}}"#,
        b"\0\x0a\x0c\x0a\x06t/Sale\x12\x02\x08\x01",
    );
}

#[test]
fn files_are_equal_only_if_their_message_paths_are() {
    let keys = |members: &str| {
        parse(&proto3(&format!("message M {{ {members} message N {{}} }}"))).comparison_keys()
    };
    let map = keys("map<int32, int32> a = 1;");
    assert_eq!(map, keys("map<int32, int32> a = 1 [json_name = 'a'];"));
    assert_ne!(
        map,
        keys(
            "repeated AEntry a = 1; message AEntry { option map_entry = true; int32 key = 1; int32 value = 2; }"
        )
    );
}
