//! Records to and from JSON.

use super::{assert_contains, avro, field, parse_with, record, repeated};

#[track_caller]
fn assert_coded(schema: &str, json: &str, body: &[u8]) {
    let schema = avro(schema);
    assert_eq!(schema.encode(json, None).unwrap(), body);
    assert_eq!(schema.decode(body).unwrap().json, json);
}

/// Encodes and decodes a value.
#[track_caller]
fn again(schema: &str, json: &str) -> String {
    let schema = avro(schema);
    schema.decode(&schema.encode(json, None).unwrap()).unwrap().json
}

#[track_caller]
fn encode_error(schema: &str, json: &str) -> String {
    avro(schema).encode(json, None).unwrap_err().to_string()
}

#[track_caller]
fn decode_error(schema: &str, body: &[u8]) -> String {
    avro(schema).decode(body).unwrap_err().to_string()
}

fn logical(base: &str, name: &str) -> String {
    format!(r#"{{"type":"{base}","logicalType":"{name}"}}"#)
}

#[test]
fn values_have_the_bytes_of_the_specification() {
    assert_coded(r#""null""#, "null", &[]);
    assert_coded(r#""boolean""#, "true", &[1]);
    assert_coded(r#""int""#, "-65", &[0x81, 1]);
    assert_coded(r#""long""#, "-9223372036854775808", &[255, 255, 255, 255, 255, 255, 255, 255, 255, 1]);
    assert_coded(r#""float""#, "0.1", &0.1_f32.to_le_bytes());
    assert_coded(r#""double""#, "-0.0", &(-0.0_f64).to_le_bytes());
    assert_coded(r#""double""#, r#""-Infinity""#, &f64::NEG_INFINITY.to_le_bytes());
    assert_coded(r#""string""#, r#""é\n""#, &[6, 0xc3, 0xa9, b'\n']);
    assert_coded(r#"{"type":"fixed","name":"F","size":2}"#, r#""AP8=""#, &[0, 255]);
    assert_coded(r#"{"type":"enum","name":"E","symbols":["A","B"]}"#, r#""B""#, &[2]);
    assert_coded(r#"{"type":"array","items":"bytes"}"#, r#"["/w==",""]"#, &[4, 2, 255, 0, 0]);
    assert_coded(r#"{"type":"map","values":"int"}"#, r#"{"b":1,"a":2}"#, &[4, 2, b'b', 2, 2, b'a', 4, 0]);
    assert_coded(&record("R", &field("a", r#"["null","int"]"#)), r#"{"a":3}"#, &[2, 6]);
}

#[test]
fn a_top_level_bytes_has_no_length_as_in_confluents_serializers() {
    assert_coded(r#""bytes""#, r#""AQID""#, &[1, 2, 3]);
}

#[test]
fn arrays_may_come_in_several_blocks_with_sizes() {
    assert_eq!(
        avro(r#"{"type":"array","items":"int"}"#).decode(&[3, 4, 2, 4, 2, 6, 0]).unwrap().json,
        "[1,2,3]"
    );
}

#[test]
fn integers_are_exact_or_refused() {
    assert_eq!(again(r#""long""#, "9007199254740993"), "9007199254740993");
    assert_eq!(again(r#""long""#, "9.007199254740993e15"), "9007199254740993");
    assert_eq!(again(r#""int""#, "-20.00"), "-20");
    for wrong in ["9223372036854775808", "1.5", "1e-1", "1e2000000000", "1e99999999999", r#""1""#] {
        assert_contains(&encode_error(r#""long""#, wrong), "expected an integer of 64 bits");
    }
    assert_contains(
        &encode_error(r#""int""#, "2147483648"),
        "expected an integer of 32 bits, found 2147483648",
    );
    for (schema, wrong) in [(r#""float""#, "1e39"), (r#""float""#, "1e-50"), (r#""double""#, "1e309")] {
        assert_contains(&encode_error(schema, wrong), "in the range of");
    }
}

#[test]
fn decimals_are_exact_or_refused() {
    let fixed = r#"{"type":"fixed","name":"D","size":3,"logicalType":"decimal","precision":5,"scale":2}"#;
    assert_coded(fixed, "-0.05", &[255, 255, 251]);
    assert_coded(fixed, "1.28", &[0, 0, 128]);
    assert_eq!(again(fixed, r#""1.5e2""#), "150.00");
    for wrong in ["0.001", "1000", r#""x""#] {
        assert_contains(&encode_error(fixed, wrong), "at most 3 digits before the point and 2 after it");
    }
    let wide = r#"["null",{"type":"bytes","logicalType":"decimal","precision":50,"scale":10}]"#;
    let number = "-1234567890123456789012345678901234567890.0123456789";
    assert_eq!(again(wide, number), number);
    assert_contains(
        &decode_error(wide, &[&[2, 0xd0, 0x0f][..], &[1; 1000]].concat()),
        "1000 bytes are too many",
    );
}

#[test]
fn dates_and_times_are_text_and_may_be_given_as_numbers() {
    let cases = [
        ("int", "date", "-1", "1969-12-31"),
        ("int", "date", "2932896", "9999-12-31"),
        ("int", "time-millis", "3723004", "01:02:03.004"),
        ("long", "time-micros", "86399999999", "23:59:59.999999"),
        ("long", "timestamp-millis", "-1", "1969-12-31T23:59:59.999Z"),
        ("long", "timestamp-micros", "951782400000001", "2000-02-29T00:00:00.000001Z"),
        ("long", "timestamp-nanos", "-9223372036854775808", "1677-09-21T00:12:43.145224192Z"),
        ("long", "local-timestamp-millis", "0", "1970-01-01T00:00:00.000"),
    ];
    for (base, name, number, text) in cases {
        let schema = logical(base, name);
        let body = avro(r#""long""#).encode(number, None).unwrap();
        assert_coded(&schema, &format!("{text:?}"), &body);
        assert_eq!(avro(&schema).encode(number, None).unwrap(), body);
    }
    let millis = logical("long", "timestamp-millis");
    assert_eq!(again(&millis, r#""2026-01-01T00:30:00.5+01:00""#), r#""2025-12-31T23:30:00.500Z""#);
    assert_eq!(again(&millis, r#""2026-01-01 00:00:00-02:30""#), r#""2026-01-01T02:30:00.000Z""#);
    assert_eq!(again(&millis, "9223372036854775807"), "9223372036854775807");
    assert_eq!(again(&logical("int", "time-millis"), "86400000"), "86400000");
    for wrong in
        ["2026-01-01T00:00:00", "2026-02-30T00:00:00Z", "2026-01-01T00:00:60Z", "2026-01-01T00:00:00.0001Z"]
    {
        assert_contains(&encode_error(&millis, &format!("{wrong:?}")), "expected a timestamp such as");
    }
    assert_contains(&encode_error(&logical("int", "date"), r#""2026-01-01T10:00:00""#), "expected a date");
}

#[test]
fn uuids_are_text_and_invalid_logical_types_are_ignored() {
    let uuid = r#""01010101-0101-0101-0101-010101010101""#;
    assert_coded(r#"{"type":"fixed","name":"U","size":16,"logicalType":"uuid"}"#, uuid, &[1; 16]);
    assert_eq!(again(&logical("string", "uuid"), uuid), uuid);
    assert_contains(&encode_error(&logical("string", "uuid"), r#""x""#), "expected a UUID");
    assert_coded(&logical("long", "date"), "1", &[2]);
    assert_coded(r#"{"type":"fixed","name":"D","size":1,"logicalType":"decimal","precision":3}"#, "1", &[1]);
}

#[test]
fn a_union_is_plain_unless_that_is_ambiguous() {
    let union = r#"["null","string","int","long",{"type":"map","values":"string"}]"#;
    assert_coded(union, "null", &[0]);
    assert_coded(union, r#""a""#, &[2, 2, b'a']);
    assert_coded(union, r#"{"long":1}"#, &[6, 2]);
    assert_coded(union, r#"{"k":""}"#, &[8, 2, 2, b'k', 0, 0]);
    assert_coded(union, r#"{"map":{"int":""}}"#, &[8, 2, 6, b'i', b'n', b't', 0, 0]);
    assert_eq!(again(union, r#"{"string":"a"}"#), r#""a""#);
    assert_eq!(again(union, "1"), r#"{"int":1}"#);
    assert_eq!(again(union, "2147483648"), r#"{"long":2147483648}"#);
    assert_eq!(again(r#"["float","double"]"#, "0.1"), r#"{"double":0.1}"#);
    assert_eq!(again(r#"["string","double"]"#, r#"{"double":"NaN"}"#), r#"{"double":"NaN"}"#);
    assert_contains(
        &encode_error(union, "true"),
        "expected one of [null, string, int, long, map], found true",
    );
    assert_contains(
        &encode_error(r#"["string","bytes"]"#, r#""AQID""#),
        r#"name one, as in {"string": ...}"#,
    );
}

#[test]
fn the_names_of_the_fields_select_a_record_of_a_union() {
    let sent =
        record("post.Sent", r#"{"name":"id","type":"int"},{"name":"by","type":"string","default":"van"}"#);
    let lost = record("post.Lost", r#"{"name":"id","type":"int"},{"name":"where","type":"string"}"#);
    let events = parse_with(r#"["post.Sent","post.Lost"]"#, &[&sent, &lost]).unwrap();
    let again = |json: &str| events.decode(&events.encode(json, None).unwrap()).unwrap().json;
    assert_eq!(again(r#"{"id":1}"#), r#"{"post.Sent":{"id":1,"by":"van"}}"#);
    assert_eq!(again(r#"{"where":"sea","id":1}"#), r#"{"post.Lost":{"id":1,"where":"sea"}}"#);
}

#[test]
fn missing_fields_take_their_defaults() {
    let schema = record(
        "R",
        r#"{"name":"a","type":"bytes","default":"\u00ff"},
           {"name":"b","type":{"type":"bytes","logicalType":"decimal","precision":3,"scale":1},"default":"\u000f"},
           {"name":"c","type":{"type":"int","logicalType":"date"},"default":1},
           {"name":"d","type":["null","string"],"default":"x"},
           {"name":"e","type":{"type":"record","name":"E","fields":[{"name":"f","type":"float","default":"NaN"}]},
            "default":{}}"#,
    );
    assert_eq!(again(&schema, "{}"), r#"{"a":"/w==","b":1.5,"c":"1970-01-02","d":"x","e":{"f":"NaN"}}"#);
    let wrong = record("R", r#"{"name":"a","type":"string","default":null}"#);
    assert_contains(&encode_error(&wrong, "{}"), "found null in the schema's default");
}

#[test]
fn errors_name_the_place_and_the_cause() {
    let item = record("Item", &field("count", r#""int""#));
    let order = record("Order", &field("items", &format!(r#"{{"type":"array","items":["null",{item}]}}"#)));
    let error = |item: &str| encode_error(&order, &format!(r#"{{"items":[null,{item}]}}"#));
    assert_eq!(
        error(r#"{"count":"2"}"#),
        r#"at $.items[1].count: expected an integer of 32 bits, found "2""#
    );
    assert_eq!(error("{}"), "at $.items[1].count: the field is missing and has no default");
    assert_eq!(
        error(r#"{"cuont":2}"#),
        "at $.items[1]: the record 'Item' has no field 'cuont'; its fields are count"
    );
    assert_contains(&error(r#"{"count":1,"count":2}"#), "the member 'count' appears twice");
    assert_contains(&decode_error(&order, &[2, 2]), "at $.items[0].count: the data ends early");
    assert_contains(&avro(&order).encode("{}", Some("Item")).unwrap_err().to_string(), "only Protobuf");
}

#[test]
fn malformed_bodies_are_refused() {
    let cases: [(&str, &[u8], &str); 9] = [
        (r#""int""#, &[2, 0], "1 bytes follow the end"),
        (r#""int""#, &[0x80, 0x80, 0x80, 0x80, 0x10], "too large for an int"),
        (r#""long""#, &[255, 255, 255, 255, 255, 255, 255, 255, 255, 2], "more than 64 bits"),
        (r#""boolean""#, &[2], "not a boolean"),
        (r#""string""#, &[1], "the length -1 is invalid"),
        (r#""string""#, &[254, 255, 255, 255, 255, 255, 255, 255, 255, 1], "the data ends early"),
        (r#""string""#, &[2, 255], "not UTF-8"),
        (r#"["null"]"#, &[2], "there is no branch 1"),
        (r#"{"type":"enum","name":"E","symbols":["A"]}"#, &[1], "there is no symbol -1"),
    ];
    for (schema, body, cause) in cases {
        assert_contains(&decode_error(schema, body), cause);
    }
}

#[test]
fn a_few_bytes_cannot_become_a_huge_value() {
    let most = [254, 255, 255, 255, 255, 255, 255, 255, 255, 1];
    assert_contains(
        &decode_error(r#"{"type":"array","items":"null"}"#, &most),
        "takes more than 68096 bytes as JSON",
    );

    // Each level holds the one below it twice.
    let doubling = (1..60).fold(record("R0", ""), |inner, level| {
        let by_name = format!(r#""R{}""#, level - 1);
        let fields =
            repeated(2, |n| format!(r#"{{"name":"f{n}","default":{{}},"type":{}}}"#, [&inner, &by_name][n]));
        record(&format!("R{level}"), &fields)
    });
    assert_contains(&decode_error(&doubling, &[]), "bytes as JSON");
    assert_contains(&encode_error(&doubling, "{}"), "too many steps");
    assert_contains(&avro(&doubling).check_new().unwrap_err().to_string(), "too many other defaults");
}

#[test]
fn recursion_ends_at_the_same_depth_in_both_directions() {
    let list = record("Node", &field("next", r#"["null","Node"]"#));
    let json = |depth: usize| format!("{}null{}", r#"{"next":"#.repeat(depth), "}".repeat(depth));
    let body = |depth: usize| [vec![2; depth - 1], vec![0]].concat();
    assert_coded(&list, &json(128), &body(128));
    assert_contains(&encode_error(&list, &json(129)), "deeper than 128");
    assert_contains(&decode_error(&list, &body(129)), "deeper than 128");

    let endless = record("Loop", r#"{"name":"again","type":"Loop","default":{}}"#);
    assert_contains(&decode_error(&endless, &[]), "deeper than 128");
    assert_contains(&encode_error(&endless, "{}"), "deeper than 128");
}

#[test]
fn decimals_outside_the_specification_and_big_decimals_are_numbers_and_never_base64() {
    let decimal = |attributes: &str| format!(r#"{{"type":"bytes","logicalType":"decimal",{attributes}}}"#);
    let hundreds = decimal(r#""precision":64,"scale":-2"#);
    let big = logical("bytes", "big-decimal");
    assert_coded(&hundreds, "-1200", &[0xf4]);
    assert_coded(&hundreds, "0", &[0]);
    assert_contains(&encode_error(&hundreds, "1250"), "times 1E2");
    assert_coded(&decimal(r#""precision":2,"scale":3"#), "0.012", &[12]);
    assert_coded(&big, "1.20", &[2, 120, 4]);
    assert_coded(&big, "12E999999999", &[2, 12, 0xfd, 0xa7, 0xd6, 0xb9, 7]);
    assert_contains(&decode_error(&big, &[0xd7, 0x6d, 0x34]), "not a big-decimal");
    for schema in [hundreds, big, decimal(r#""scale":"0""#)] {
        assert_eq!(again(&format!(r#"["null",{schema}]"#), r#""1200""#), "1200");
        assert_contains(&encode_error(&schema, r#""AQ==""#), "expected");
    }
    // Stored texts have this order.
    let text = r#"{"type":"bytes","a":1,"logicalType":"decimal","precision":4,"scale":-2}"#;
    assert_eq!(avro(text).normalized_text(), text);
}
