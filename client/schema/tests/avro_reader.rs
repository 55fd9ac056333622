//! Avro records as a reader's schema sees them.

use strandline_schema::{DataError, Schema, SchemaType};

fn read(writer: &str, json: &str, reader: &str) -> Result<String, DataError> {
    let [writer, reader] = [writer, reader].map(|text| Schema::parse(SchemaType::Avro, text, &[]).unwrap());
    Ok(reader.decode_written_with(&writer, &writer.encode(json, None).unwrap())?.json)
}

fn record(fields: &str) -> String {
    format!(r#"{{"type":"record","name":"R","fields":[{fields}]}}"#)
}

const ABC: &str = r#"{"type":"enum","name":"E","symbols":["A","B","C"]}"#;

#[test]
fn a_reader_gets_its_own_fields_with_their_defaults_and_aliases() {
    let writer = record(
        r#"{"name":"gone","type":{"type":"map","values":"string"}},{"name":"old","type":"int"},
           {"name":"next","type":["null","R"]}"#,
    );
    let reader = record(
        r#"{"name":"next","type":["R","null"]},{"name":"added","type":"bytes","default":"\u00ff"},
           {"name":"new","type":"long","aliases":["old"]}"#,
    );
    assert_eq!(
        read(&writer, r#"{"gone":{"a":"b"},"old":1,"next":{"gone":{},"old":2,"next":null}}"#, &reader)
            .unwrap(),
        r#"{"next":{"next":null,"added":"/w==","new":2},"added":"/w==","new":1}"#
    );
}

#[test]
fn values_are_promoted_to_the_readers_types() {
    for (writer, json, reader, expected) in [
        (r#""int""#, "3", r#""double""#, "3.0"),
        (r#""long""#, "3", r#"["null","float"]"#, "3.0"),
        (r#""float""#, "0.5", r#""double""#, "0.5"),
        (r#""string""#, r#""hi""#, r#""bytes""#, r#""aGk=""#),
        (r#""bytes""#, r#""aGk=""#, r#""string""#, r#""hi""#),
        (r#"["null","int"]"#, "3", r#""long""#, "3"),
        (
            r#"{"type":"array","items":"int"}"#,
            "[1,2]",
            r#"{"type":"array","items":["null","long"]}"#,
            "[1,2]",
        ),
        (ABC, r#""C""#, r#"{"type":"enum","name":"E","symbols":["C","A"]}"#, r#""C""#),
        (ABC, r#""B""#, r#"{"type":"enum","name":"E","symbols":["C","A"],"default":"A"}"#, r#""A""#),
    ] {
        assert_eq!(read(writer, json, reader).unwrap(), expected, "{writer} as {reader}");
    }
}

#[test]
fn a_value_that_the_reader_cannot_hold_is_refused() {
    let millis = r#"{"type":"long","logicalType":"timestamp-millis"}"#;
    for (writer, json, reader, says) in [
        (r#""long""#, "3", r#""int""#, "the reader's int cannot read the writer's long"),
        (r#"["null","int"]"#, "null", r#"["int","string"]"#, "cannot read the writer's null"),
        (ABC, r#""B""#, r#"{"type":"enum","name":"E","symbols":["A"]}"#, "lacks 'B'"),
        (&record(""), "{}", &record(r#"{"name":"a","type":"int"}"#), "at $.a: the writer lacks the field"),
        (millis, "5", &millis.replace("millis", "micros"), "another unit"),
    ] {
        let error = read(writer, json, reader).unwrap_err().to_string();
        assert!(error.contains(says), "{error:?} does not say {says:?}");
    }
}
