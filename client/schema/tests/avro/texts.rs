//! Canonical, normalized and resolved texts. The canonical ones are those of Avro's Java library 1.12.

use super::{assert_contains, avro, field, parse_with, record, repeated};

#[track_caller]
fn assert_canonical(text: &str, canonical: &str) {
    assert_eq!(avro(text).canonical_text(), canonical);
    assert_eq!(avro(canonical).canonical_text(), canonical);
}

#[test]
fn primitive_types_take_the_short_form_unless_they_have_properties() {
    assert_canonical(r#" { "type" : "string", "doc": "dropped" } "#, r#""string""#);
    assert_canonical(r#"{"logicalType":"date","type":"int"}"#, r#"{"type":"int","logicalType":"date"}"#);
    assert_canonical("\u{feff}/* old */ [{\"type\":\"null\"},\r\n\"int\"] // new", r#"["null","int"]"#);
}

#[test]
fn attributes_are_printed_in_the_order_of_java() {
    assert_canonical(
        r#"{"aliases":["Box","old.Crate"],"z":1,"a":{"y":1,"x":2},"fields":[
            {"unit":"g","aliases":["w"],"order":"DESCENDING","default":0,"doc":"Gross","type":"int","name":"weight"},
            {"order":"ascending","name":"size","type":
                {"x":true,"default":"S","symbols":["S","L"],"doc":"","name":"Size","type":"enum"}},
            {"name":"seal","type":{"x":null,"size":4,"name":"Seal","type":"fixed"}}],
            "doc":"A \u00e9\/\u001f\n","namespace":"post","name":"Parcel","type":"record"}"#,
        concat!(
            r#"{"type":"record","name":"Parcel","namespace":"post","doc":"A é/\u001F\n","fields":["#,
            r#"{"name":"weight","type":"int","doc":"Gross","default":0,"order":"descending","aliases":["w"],"unit":"g"},"#,
            r#"{"name":"size","type":{"type":"enum","name":"Size","doc":"","symbols":["S","L"],"default":"S","x":true}},"#,
            r#"{"name":"seal","type":{"type":"fixed","name":"Seal","size":4,"x":null}}],"#,
            r#""z":1,"a":{"y":1,"x":2},"aliases":["Box","old.Crate"]}"#
        ),
    );
}

#[test]
fn a_namespace_is_printed_only_where_it_changes() {
    assert_canonical(
        r#"{"type":"record","name":"post.Parcel","namespace":"ignored","fields":[
            {"name":"a","type":{"type":"fixed","name":"A","namespace":"post","size":1}},
            {"name":"b","type":{"type":"fixed","name":"geo.B","size":1}},
            {"name":"c","type":{"type":"fixed","name":"C","namespace":"","size":1}},
            {"name":"d","type":["post.A",{"type":"geo.B"},"C","post.Parcel"]}]}"#,
        concat!(
            r#"{"type":"record","name":"Parcel","namespace":"post","fields":["#,
            r#"{"name":"a","type":{"type":"fixed","name":"A","size":1}},"#,
            r#"{"name":"b","type":{"type":"fixed","name":"B","namespace":"geo","size":1}},"#,
            r#"{"name":"c","type":{"type":"fixed","name":"C","namespace":"","size":1}},"#,
            r#"{"name":"d","type":["A","geo.B","C","Parcel"]}]}"#
        ),
    );
}

#[test]
fn numbers_are_spelled_as_in_java() {
    assert_canonical(
        r#"{"type":"int","n":[1.50,1e2,1e7,0.001,0.0001,-0,-0.0,9007199254740993,123456789012345678901234567890]}"#,
        r#"{"type":"int","n":[1.5,100.0,1.0E7,0.001,1.0E-4,0,-0.0,9007199254740993,123456789012345678901234567890]}"#,
    );
    let with_default =
        |default: &str| record("R", &format!(r#"{{"name":"a","type":"double","default":{default}}}"#));
    assert_canonical(&with_default(r#""2.50""#), &with_default("2.5"));
    assert_canonical(&with_default(r#""NaN""#), &with_default(r#""NaN""#));
}

#[test]
fn a_type_is_defined_where_it_is_first_used() {
    let seal = r#"{"type":"fixed","name":"Seal","size":4}"#;
    let pair = |a: &str, b: &str| record("R", &[field("a", a), field("b", b)].join(","));
    assert_canonical(&pair(r#""Seal""#, seal), &pair(seal, r#""Seal""#));
    assert_canonical(&pair(seal, seal), &pair(seal, r#""Seal""#));
    let other = seal.replace('4', "5");
    assert_contains(
        &parse_with(&pair(seal, &other), &[]).unwrap_err(),
        "'Seal' has two different definitions",
    );
}

#[test]
fn an_alias_without_a_namespace_keeps_its_meaning() {
    let text = r#"{"type":"fixed","name":"A","namespace":"post","size":1,"aliases":[".B","B"]}"#;
    assert_canonical(text, text);
}

#[test]
fn normalizing_orders_properties_aliases_and_defaults() {
    let one = avro(
        r#"{"type":"record","name":"R","doc":"","b":{"y":1,"x":2},"a":1,"aliases":["Z","Y"],"fields":[
            {"name":"m","type":{"type":"map","values":"float"},"default":{"b":1,"a":2},"aliases":["q","p"]},
            {"name":"d","type":{"type":"bytes","scale":2,"connect":1,"precision":4,"logicalType":"decimal"}},
            {"name":"u","type":["null","string"],"default":"kept"}]}"#,
    );
    let normalized = concat!(
        r#"{"type":"record","name":"R","fields":["#,
        r#"{"name":"m","type":{"type":"map","values":"float"},"default":{"a":2.0,"b":1.0},"aliases":["p","q"]},"#,
        r#"{"name":"d","type":{"type":"bytes","logicalType":"decimal","precision":4,"scale":2,"connect":1}},"#,
        r#"{"name":"u","type":["null","string"],"default":"kept"}],"a":1,"b":{"x":2,"y":1},"aliases":["Y","Z"]}"#
    );
    assert_eq!(one.normalized_text(), normalized);
    assert_eq!(avro(normalized).canonical_text(), normalized);
    assert_eq!(avro(normalized).normalized_text(), normalized);
}

#[test]
fn references_stay_names_and_resolved_writes_them_out() {
    let zone = r#"{"type":"enum","name":"Zone","namespace":"geo","symbols":["EU"]}"#;
    let address = record("geo.Address", &field("zone", r#""Zone""#));
    let parcel = |from: &str| {
        let fields = [field("from", from), field("to", r#""geo.Address""#)].join(",");
        format!(r#"{{"type":"record","name":"Parcel","namespace":"post","fields":[{fields}]}}"#)
    };
    let named = parcel(r#""geo.Address""#);
    let imports = [zone, &address, zone];
    let resolved = parcel(concat!(
        r#"{"type":"record","name":"Address","namespace":"geo","fields":["#,
        r#"{"name":"zone","type":{"type":"enum","name":"Zone","symbols":["EU"]}}]}"#
    ));
    let schema = parse_with(&named, &imports).unwrap();
    assert_eq!(schema.canonical_text(), named);
    assert_eq!(schema.formatted("resolved").as_ref(), Some(&resolved));
    assert_eq!(schema.formatted("serialized"), None);
    assert_eq!(schema.record_name(), Some("post.Parcel"));
    assert_eq!(parse_with(&resolved, &imports).unwrap().canonical_text(), named);
    assert_contains(
        &parse_with(&named, &[]).unwrap_err(),
        "'geo.Address' is unknown; define it, or add a reference",
    );
    assert_contains(&parse_with(&named, &[&address]).unwrap_err(), "in the reference 'import0'");
}

#[test]
fn invalid_schemas_are_refused_with_the_cause() {
    let cases = [
        ("", "line 1, column 1"),
        (r#""int" x"#, "expected the end of the text"),
        ("7", "expected a type's name"),
        (r#"{"type":{"type":"int"}}"#, "needs a string 'type'"),
        (r#"{"type":"array"}"#, "needs the attribute 'items'"),
        (r#"{"type":"record","name":"R"}"#, "needs an array 'fields'"),
        (r#"{"type":"record","name":"int","fields":[]}"#, "is a primitive type"),
        (r#"{"type":"record","name":"1st","fields":[]}"#, "invalid name '1st'"),
        (r#"{"type":"fixed","name":"F","size":-1}"#, "needs a 'size'"),
        (r#"{"type":"fixed","name":"F","size":1,"aliases":"G"}"#, "must be an array of strings"),
        (r#"{"type":"enum","name":"E","symbols":["A","A"]}"#, "'A' appears twice"),
        (r#"{"type":"enum","name":"E","symbols":["A"],"default":"B"}"#, "'B' is not one of the symbols"),
        (r#"["int",["null"]]"#, "directly contains a union"),
        (r#"["int",{"type":"int","logicalType":"date"}]"#, "contains 'int' twice"),
        (&record("R", r#"{"name":"a"}"#), "field 'a': a field needs the attribute 'type'"),
        (&record("R", r#"{"name":"a-b","type":"int"}"#), "invalid name 'a-b'"),
        (&record("R", r#"{"name":"a","type":"int","order":"up"}"#), "the order \"up\""),
        (&record("R", &repeated(2, |_| field("a", r#""int""#))), "two fields 'a'"),
    ];
    for (text, cause) in cases {
        assert_contains(&parse_with(text, &[]).unwrap_err(), cause);
    }
}

#[test]
fn old_mistakes_can_be_parsed_but_not_registered_anew() {
    let problem = |text: &str| avro(text).check_new().unwrap_err().to_string();
    let with_default = |type_text: &str, default: &str| {
        record("R", &format!(r#"{{"name":"a","type":{type_text},"default":{default}}}"#))
    };
    assert_contains(
        &problem(&with_default(r#""string""#, "null")),
        "default null of the field 'a' in the record 'R'",
    );
    assert_contains(&problem(&with_default(r#""int""#, "2147483648")), "is not a value of int");
    assert_contains(&problem(&with_default(r#""R""#, "{}")), "includes itself");
    assert_contains(&problem(&record("my-app.R", "")), "'my-app.R' is not portable");
    assert_contains(&problem(&record("R", &field("größe", r#""int""#))), "'größe' is not portable");
    assert_eq!(avro(&with_default(r#"["null","string"]"#, r#""x""#)).check_new(), Ok(()));
    assert_eq!(parse_with(r#"["null","my-app.R"]"#, &[&record("my-app.R", "")]).unwrap().check_new(), Ok(()));
}

#[test]
fn the_deepest_schemas_fit_the_stack_and_deeper_ones_are_refused() {
    let arrays = |depth: usize| {
        format!(r#"{}"int"{}"#, r#"{"type":"array","items":"#.repeat(depth), "}".repeat(depth))
    };
    let records =
        (0..85).fold(r#""int""#.to_owned(), |inner, level| record(&format!("R{level}"), &field("a", &inner)));
    for text in [arrays(256), records] {
        let schema = avro(&text);
        assert_eq!(schema.normalized_text(), text);
        assert_eq!(schema.problems_reading(&schema, Default::default()), [""; 0]);
    }
    assert_contains(&parse_with(&arrays(257), &[]).unwrap_err(), "deeper than 256");

    // These texts are flat, but each type would be printed inside the one before it.
    let link = |level: usize| record(&format!("R{level}"), &field("a", &format!(r#""R{}""#, level + 1)));
    let chain = format!("[{},{}]", repeated(2000, link), record("R2000", ""));
    assert_contains(&parse_with(&chain, &[]).unwrap_err(), "deeper than 256");
    let imports: Vec<_> = [record("R2000", "")].into_iter().chain((1..2000).rev().map(link)).collect();
    let imports: Vec<_> = imports.iter().map(String::as_str).collect();
    assert_contains(&parse_with(&link(0), &imports).unwrap_err(), "deeper than 256");
}

#[test]
fn a_long_namespace_cannot_multiply_the_size_of_a_schema() {
    let with_aliases = |namespace: usize, aliases: usize| {
        let namespace = "n".repeat(namespace);
        let aliases = repeated(aliases, |index| format!(r#""A{index}""#));
        parse_with(
            &format!(r#"{{"type":"fixed","name":"{namespace}.F","size":1,"aliases":[{aliases}]}}"#),
            &[],
        )
    };
    assert_contains(&with_aliases(2000, 0).unwrap_err(), "longer than 1024 bytes");
    assert_contains(&with_aliases(1000, 17_000).unwrap_err(), "the full names take more than");
}
