//! Which changes let a new schema read the records of an old one.

use strandline_schema::{Policy, Schema};

use super::{parse, parse_with, proto3};

fn codes(new: &Schema, old: &Schema) -> String {
    let problems = new.problems_reading(old, Policy::Strict);
    problems.iter().map(|problem| problem.split(':').next().unwrap()).collect::<Vec<_>>().join(" ")
}

/// Checks rows of the old text, the new text, and the names of the problems. `frame` has `@` for the texts.
#[track_caller]
fn check(frame: &str, rows: &[(&str, &str, &str)]) {
    for (old, new, expected) in rows {
        let [old_schema, new_schema] = [old, new].map(|text| parse(&proto3(&frame.replace('@', text))));
        assert_eq!(codes(&new_schema, &old_schema), *expected, "from {old} to {new}");
    }
}

const TRIP: &str =
    "package rail; message Trip { @ } message Stop {} message Halt {} enum Class { SECOND = 0; }";

#[test]
fn messages_may_be_added_and_moved_but_not_removed() {
    check(
        "@",
        &[
            ("message A {}", "message B {} message A {}", ""),
            ("message A {} message B {}", "message B {} message A {}", ""),
            ("message A {} message B {}", "message A {}", "MESSAGE_REMOVED"),
            ("message A { message B {} }", "message A {}", "MESSAGE_REMOVED"),
            ("message A {}", "message Z {}", "MESSAGE_REMOVED"),
            (
                "message A { message B { bool x = 1; } }",
                "message A { message B { float x = 1; } }",
                "FIELD_SCALAR_KIND_CHANGED",
            ),
            (
                "package a; message A { A next = 1; }",
                "package b; message A { A next = 1; }",
                "PACKAGE_CHANGED",
            ),
            ("message A {}", "package a; message A {}", "PACKAGE_CHANGED"),
            ("message A {} enum E { X = 0; }", "message A {}", ""),
            ("enum E { X = 0; Y = 1; Z = 2; }", "enum E { X = 0; RENAMED = 1; ADDED = 3; }", ""),
        ],
    );
}

#[test]
fn fields_may_be_added_removed_and_renamed() {
    check(
        TRIP,
        &[
            ("string to = 1;", "string to = 1; Stop via = 2;", ""),
            ("string to = 1; map<string, Stop> via = 2;", "string to = 1;", ""),
            ("string to = 1;", "string target = 1;", ""),
            ("string to = 1;", "string to = 2;", ""),
            ("map<string, Stop> via = 1;", "map<string, .rail.Stop> stops = 1;", ""),
            ("Stop to = 1;", "rail.Stop to = 1 [deprecated = true];", ""),
        ],
    );
}

#[test]
fn scalar_types_may_change_only_within_their_kind() {
    let kinds = [
        "int32 int64 uint32 uint64 bool Class",
        "sint32 sint64",
        "string bytes",
        "fixed32 sfixed32",
        "fixed64 sfixed64",
        "float",
        "double",
    ];
    let schema = |name| parse(&proto3(&TRIP.replace('@', &format!("{name} x = 1;"))));
    let types: Vec<_> =
        kinds.iter().flat_map(|kind| kind.split(' ').map(move |name| (kind, name, schema(name)))).collect();
    for (old_kind, old_name, old) in &types {
        for (new_kind, new_name, new) in &types {
            let expected = if old_kind == new_kind { "" } else { "FIELD_SCALAR_KIND_CHANGED" };
            assert_eq!(codes(new, old), expected, "from {old_name} to {new_name}");
        }
    }
}

#[test]
fn messages_maps_and_scalars_do_not_replace_each_other() {
    check(
        TRIP,
        &[
            ("bytes x = 1;", "Stop x = 1;", "FIELD_KIND_CHANGED"),
            ("Stop x = 1;", "Class x = 1;", "FIELD_KIND_CHANGED"),
            ("Class x = 1;", "Class x = 1; message Class {}", "FIELD_KIND_CHANGED"),
            ("Stop x = 1;", "Halt x = 1;", "FIELD_NAMED_TYPE_CHANGED"),
            ("repeated Stop x = 1;", "map<string, Stop> x = 1;", "FIELD_KIND_CHANGED"),
            ("map<int32, string> x = 1;", "map<int64, bytes> x = 1;", ""),
            ("map<int32, string> x = 1;", "map<string, string> x = 1;", "FIELD_SCALAR_KIND_CHANGED"),
            ("map<int32, string> x = 1;", "map<int32, double> y = 1;", "FIELD_SCALAR_KIND_CHANGED"),
            ("map<int32, Stop> x = 1;", "map<int32, Halt> x = 1;", "FIELD_NAMED_TYPE_CHANGED"),
        ],
    );
}

#[test]
fn only_numbers_may_not_change_between_single_and_repeated() {
    check(
        TRIP,
        &[
            ("optional string x = 1;", "repeated string x = 1;", ""),
            ("repeated bytes x = 1;", "bytes x = 1;", ""),
            ("optional Stop x = 1;", "repeated Stop x = 1;", ""),
            ("int32 x = 1;", "optional int32 x = 1;", ""),
            ("optional int32 x = 1;", "repeated int32 x = 1;", "FIELD_NUMERIC_LABEL_CHANGED"),
            ("repeated double x = 1;", "double x = 1;", "FIELD_NUMERIC_LABEL_CHANGED"),
            ("Class x = 1;", "repeated Class x = 1;", "FIELD_NUMERIC_LABEL_CHANGED"),
        ],
    );
}

#[test]
fn required_fields_may_be_neither_added_nor_removed() {
    check(
        "syntax = 'proto2'; message Trip { @ }",
        &[
            ("", "optional string x = 1;", ""),
            ("", "required string x = 1;", "REQUIRED_FIELD_ADDED"),
            ("optional string x = 1;", "required string x = 1;", "REQUIRED_FIELD_ADDED"),
            ("required string x = 1;", "", "REQUIRED_FIELD_REMOVED"),
            ("required string x = 1;", "optional string x = 1;", ""),
            ("required int32 x = 1;", "optional int32 x = 1;", "FIELD_NUMERIC_LABEL_CHANGED"),
            ("optional group G = 1 {}", "", ""),
            ("optional group G = 1 {}", "optional G g = 1; message G {}", "FIELD_KIND_CHANGED"),
            (
                "optional group G = 1 {}",
                "optional group H = 1 { required bool b = 1; }",
                "REQUIRED_FIELD_ADDED",
            ),
        ],
    );
}

#[test]
fn a_oneof_may_not_lose_a_field_or_join_fields_that_could_be_set_together() {
    const BOTH: &str = "oneof o { bool a = 1; bool b = 2; }";
    const EXISTING: &str = "FIELD_MOVED_TO_EXISTING_ONEOF";
    check(
        TRIP,
        &[
            ("oneof o { bool a = 1; }", BOTH, ""),
            ("bool a = 1;", BOTH, ""),
            ("optional bool a = 1;", "", ""),
            (BOTH, "", ""),
            (BOTH, "oneof renamed { bool a = 1; bool b = 2; }", ""),
            (BOTH, "oneof o { bool a = 1; } bool b = 2;", ""),
            (BOTH, "oneof o { bool a = 1; } oneof p { bool b = 2; }", ""),
            (BOTH, "optional bool a = 1; bool b = 2;", ""),
            (BOTH, "oneof o { bool a = 1; }", "ONEOF_FIELD_REMOVED"),
            (BOTH, "oneof renamed { bool a = 1; }", "ONEOF_FIELD_REMOVED"),
            ("oneof o { bool a = 1; }", "oneof o { bool c = 3; }", "ONEOF_FIELD_REMOVED"),
            ("bool a = 1; bool b = 2;", BOTH, "MULTIPLE_FIELDS_MOVED_TO_ONEOF"),
            ("optional bool a = 1; optional bool b = 2;", BOTH, "MULTIPLE_FIELDS_MOVED_TO_ONEOF"),
            ("oneof o { bool a = 1; } bool b = 2;", BOTH, EXISTING),
            ("oneof p { bool a = 1; } bool b = 2;", BOTH, EXISTING),
            ("oneof p { bool a = 1; } oneof q { bool b = 2; }", BOTH, EXISTING),
            (BOTH, "oneof renamed { bool a = 1; string b = 2; }", "FIELD_SCALAR_KIND_CHANGED"),
            (BOTH, "bool a = 1; sint32 b = 2;", "FIELD_SCALAR_KIND_CHANGED"),
            ("float a = 1;", BOTH, "FIELD_SCALAR_KIND_CHANGED"),
        ],
    );
}

#[test]
fn imported_messages_are_compared_by_their_fields_whatever_their_package() {
    let importing = |package: &str, fields: &str| {
        let file = proto3(&format!(
            "package {package}; message Stop {{ Stop next = 9; {fields} }} message Unused{package} {{}}"
        ));
        parse_with(
            &proto3(&format!("import 's.proto'; message Trip {{ {package}.Stop to = 1; }}")),
            &[("s.proto", &file)],
        )
    };
    let old = importing("a", "int32 id = 1;");
    assert_eq!(codes(&importing("b", "int64 id = 1; string name = 2;"), &old), "");
    assert_eq!(
        importing("a", "string id = 1;").problems_reading(&old, Policy::Lenient),
        [
            "FIELD_SCALAR_KIND_CHANGED: field 1 (a.Stop.id) is string for the reader and int32 for the writer; \
             use a new field number"
        ]
    );
    let inlined = parse(&proto3("message Trip { Stop to = 1; } message Stop { int32 id = 1; }"));
    assert_eq!(codes(&inlined, &old), "");
    assert_eq!(codes(&old, &inlined), "MESSAGE_REMOVED");
}
