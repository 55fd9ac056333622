//! Parsing, canonical texts, references, and the validation of records.

use strandline_schema::Policy;

use super::{assert_contains, mismatch, parse, try_parse};

const DRAFTS: [&str; 5] = [
    "http://json-schema.org/draft-04/schema#",
    "http://json-schema.org/draft-06/schema#",
    "https://json-schema.org/draft-07/schema",
    "https://json-schema.org/draft/2019-09/schema",
    "http://json-schema.org/draft/2020-12/schema#",
];

/// Returns why a text is refused as a new schema.
#[track_caller]
fn refusal(text: &str) -> String {
    try_parse(text, &[]).and_then(|schema| schema.check_new().map_err(|error| error.to_string())).unwrap_err()
}

#[test]
fn the_canonical_text_keeps_the_order_and_the_normalized_text_sorts() {
    let schema = parse(
        "\u{feff}{ \"title\": \"Parcel\",\r\n \"properties\": {\"z\": {}, \"a\": {\"enum\": [2, 1]}} }",
    );
    assert_eq!(schema.canonical_text(), r#"{"title":"Parcel","properties":{"z":{},"a":{"enum":[2,1]}}}"#);
    assert_eq!(schema.normalized_text(), r#"{"properties":{"a":{"enum":[2,1]},"z":{}},"title":"Parcel"}"#);
    assert_eq!(schema.record_name(), Some("Parcel"));
    assert_eq!(parse("true").record_name(), None);
}

#[test]
fn numbers_are_spelled_as_java_prints_them() {
    let schema = parse(
        r#"{"examples":[1.50,1e3,12.5e-1,0.00000012,0.000012,-0.0,-7,123456789012345678901234567890]}"#,
    );
    let expected = r#"{"examples":[1.50,1E+3,1.25,1.2E-7,0.000012,0.0,-7,123456789012345678901234567890]}"#;
    assert_eq!(schema.canonical_text(), expected);
    assert_eq!(parse(expected).canonical_text(), expected);
}

#[test]
fn every_draft_is_checked_against_its_meta_schema() {
    for draft in DRAFTS {
        let schema = parse(&format!(r#"{{"$schema":"{draft}","properties":{{"kg":{{"minimum":0}}}}}}"#));
        assert_contains(&mismatch(&schema, r#"{"kg":-1}"#), "at /kg: ");
        let wrong = format!(r#"{{"$schema":"{draft}","properties":{{"kg":{{"minimum":"0"}}}}}}"#);
        assert_contains(&refusal(&wrong), "at /properties/kg/minimum: ");
    }
    let exclusive = |draft| format!(r#"{{"$schema":"{draft}","minimum":0,"exclusiveMinimum":true}}"#);
    assert_ne!(mismatch(&parse(&exclusive(DRAFTS[0])), "0"), "");
    assert_contains(&refusal(&exclusive(DRAFTS[2])), "/exclusiveMinimum");
}

#[test]
fn a_schema_without_a_known_draft_is_read_as_draft_7() {
    for start in ["", r#""$schema":"https://meta.invalid/own","#] {
        let schema = parse(&format!(r#"{{{start}"items":[{{"type":"string"}}],"unevaluatedItems":false}}"#));
        assert_eq!(mismatch(&schema, r#"["a",1]"#), "");
        assert_contains(&mismatch(&schema, "[1]"), "at /0: ");
    }
}

#[test]
fn invalid_schemas_are_refused_with_the_cause() {
    for (text, cause) in [
        ("{", "invalid JSON at line 1"),
        ("[]", "must be an object"),
        (r#"{"type":"text"}"#, "at /type: "),
        (r#"{"$schema":4}"#, "at /$schema: "),
        (r#"{"maximum":1e999}"#, "1e999 is out of range"),
        (r#"{"pattern":"("}"#, "pattern"),
        (r##"{"$ref":"#/definitions/missing"}"##, "/definitions/missing"),
        (r##"{"$ref":"#"}"##, "leads back to itself"),
        (r##"{"title":"x","not":{"$ref":"#/title"}}"##, "is used as a schema"),
    ] {
        assert_contains(&refusal(text), cause);
    }
}

#[test]
fn an_address_that_is_no_reference_is_refused() {
    for address in ["https://schemas.invalid/a.json", "file:///nonexistent/a.json", "a.json"] {
        let error =
            try_parse(&format!(r#"{{"items":{{"$ref":"{address}"}}}}"#), &[("b.json", "{}")]).unwrap_err();
        assert_contains(&error, &format!("'{address}' is not among the schema's references"));
    }
}

#[test]
fn references_resolve_by_name_relative_to_the_id_and_through_each_other() {
    let weight = r#"{"definitions":{"kg":{"type":"number"}}}"#;
    for (id, parcel, name) in [
        ("", "parcel.json", "weight.json"),
        ("", "./types/parcel.json", "weight.json"),
        (r#""$id":"https://shop.invalid/v1/order.json","#, "parcel.json", "../weight.json"),
        (r#""$id":"order","#, "https://shop.invalid/parcel", "https://shop.invalid/weight"),
        (r#""$id":"urn:shop:order","#, "urn:shop:parcel", "urn:shop:weight"),
    ] {
        let inner = format!(r#"{{"properties":{{"weight":{{"$ref":"{name}#/$defs/kg"}}}}}}"#);
        let root = format!(r#"{{{id}"items":{{"$ref":"{parcel}"}}}}"#);
        let schema = try_parse(&root, &[(name, weight), (parcel, &inner)])
            .unwrap_or_else(|error| panic!("{root}: {error}"));
        assert_eq!(mismatch(&schema, r#"[{"weight":1}]"#), "");
        assert_contains(&mismatch(&schema, r#"[{"weight":"1"}]"#), "at /0/weight: ");
    }
    let error = mismatch(&try_parse("{}", &[("bad.json", r#"{"type":1}"#)]).unwrap(), "1");
    assert_contains(&error, "in the reference 'bad.json': ");
}

#[test]
fn a_change_inside_a_reference_counts() {
    let with = |kind: &str| {
        try_parse(r#"{"items":{"$ref":"kg"}}"#, &[("kg", &format!(r#"{{"type":"{kind}"}}"#))]).unwrap()
    };
    assert_eq!(with("number").problems_reading(&with("integer"), Policy::Strict), [""; 0]);
    assert_contains(&with("integer").problems_reading(&with("number"), Policy::Strict)[0], "at #/items: ");
}

#[test]
fn meta_schemas_anchors_and_dynamic_references_resolve() {
    for draft in ["http://json-schema.org/draft-07/schema#", "https://json-schema.org/draft/2020-12/schema"] {
        let schema = parse(&format!(r#"{{"$schema":"{draft}","items":{{"$ref":"{draft}"}}}}"#));
        assert_eq!(mismatch(&schema, r#"[{"not":{"type":"string"}}]"#), "");
        assert_contains(&mismatch(&schema, r#"[{"not":{"title":1}}]"#), "at /0/not/title: ");
    }
    let tree = parse(
        r##"{"$schema":"https://json-schema.org/draft/2020-12/schema","$dynamicAnchor":"node","type":"array",
            "prefixItems":[{"$ref":"#label"}],"items":{"$dynamicRef":"#node"},
            "$defs":{"label":{"$anchor":"label","type":"string"}}}"##,
    );
    assert_eq!(mismatch(&tree, r#"["a",["b",["c"]]]"#), "");
    assert_contains(&mismatch(&tree, r#"["a",["b",[3]]]"#), "at /1/1/0: ");
}

#[test]
fn a_mismatch_names_path_and_reason() {
    let schema = parse(
        r#"{"type":"object","required":["id"],"additionalProperties":false,"properties":{
            "id":{"type":"string","pattern":"^p-\\d+$"},
            "to":{"oneOf":[{"type":"null"},{"type":"object","properties":{"zip":{"maxLength":5}}}]}}}"#,
    );
    for (record, expected) in [
        ("{}", r#"at the top level: "id" is a required property"#),
        (r#"{"id":7}"#, r#"at /id: the value is not of type "string""#),
        (r#"{"id":"q"}"#, "at /id: the value does not match"),
        (r#"{"id":"p-1","extra":1}"#, "'extra'"),
        (r#"{"id":"p-1","to":{"zip":"123456"}}"#, "at /to/zip: the value is longer than 5"),
        (r#"{"id":"p-1","id":"p-2"}"#, "invalid JSON"),
        (r#"{"id":"p-1"} x"#, "invalid JSON"),
    ] {
        assert_contains(&mismatch(&schema, record), expected);
        match schema.decode(record.as_bytes()) {
            Ok(decoded) => assert!(decoded.json == record && expected != "invalid JSON"),
            Err(error) => assert_contains(&error.to_string(), "invalid JSON"),
        }
    }
    assert_contains(&schema.decode(b"\xff\xfe{\0}\0").unwrap_err().to_string(), "not UTF-8");
    assert_contains(&schema.encode("{}", Some("Parcel")).unwrap_err().to_string(), "only Protobuf");
}

#[test]
fn records_keep_their_order_and_their_digits() {
    let schema = parse(r#"{"type":"object"}"#);
    let body = schema.encode("{ \"z\": 123456789012345678901234567890, \"a\": 0.10 }", None).unwrap();
    assert_eq!(body, br#"{"z":123456789012345678901234567890,"a":0.10}"#);
    assert_eq!(schema.decode(&body).unwrap().json.as_bytes(), body);
}

#[test]
fn a_pattern_that_is_not_linear_can_be_registered_and_read_but_not_applied() {
    let schema = parse(r#"{"pattern":"^(a+)(?!b)\\1$"}"#);
    assert_contains(&mismatch(&schema, r#""aa""#), "has look-around or back references");
    assert_eq!(schema.decode(br#""aa""#).unwrap().json, r#""aa""#);
}

#[test]
fn spellings_that_other_registries_accept_are_kept_and_validate_as_they_are_meant() {
    for (keywords, good, bad) in [
        (r#""pattern":"^[\\w-.]+$""#, r#""a-b.c""#, r#""a,b""#),
        (
            r##""items":{"$ref":"#/definitions/Größe [5%]"},"definitions":{"Größe [5%]":{"type":"null"}}"##,
            "[null]",
            "[1]",
        ),
        (
            r##""items":{"$ref":"#/parts/title"},"parts":{"title":{"$ref":"#/parts/ä"},"ä":{"type":"null"}}"##,
            "[null]",
            "[1]",
        ),
        (r##""properties":{"title":{"$id":"#/properties/title","type":"null"}}"##, "{}", r#"{"title":1}"#),
        (r#""required":["a","a"],"examples":"x","description":null"#, r#"{"a":1}"#, "{}"),
        (r#""required":[],"enum":[{"$ref":"ä"},1,1]"#, r#"{"$ref":"ä"}"#, "2"),
    ] {
        for draft in DRAFTS {
            let text = format!(r#"{{"$schema":"{draft}",{keywords}}}"#);
            let schema = parse(&text);
            assert_eq!((schema.canonical_text(), schema.check_new()), (&*text, Ok(())));
            assert_eq!(mismatch(&schema, good), "", "{text}");
            assert_ne!(mismatch(&schema, bad), "", "{text}");
        }
    }
    let schema =
        try_parse(r#"{"items":{"$ref":"Größe 1.json"}}"#, &[("Größe 1.json", r#"{"type":"null"}"#)]).unwrap();
    assert_contains(&mismatch(&schema, "[1]"), "at /0: ");
}

#[test]
fn a_schema_that_cannot_validate_is_still_compared_and_decodes() {
    for (text, is_accepted_as_new) in [
        (r#"{"pattern":"(?i)^eur$"}"#, true),
        (r#"{"patternProperties":{"\\Q(\\E":{}}}"#, true),
        (r#"{"multipleOf":0,"properties":{"a":{"required":true}}}"#, false),
    ] {
        let schema = parse(text);
        assert_eq!(schema.check_new().is_ok(), is_accepted_as_new, "{text}");
        assert!(schema.encoding_obstacle().is_some(), "{text}");
        assert!(!parse("false").problems_reading(&schema, Policy::Strict).is_empty());
        assert_eq!(schema.decode(b"1").unwrap().json, "1");
    }
}
