use super::*;

fn records(body: &str) -> Result<Vec<RecordDraft>, String> {
    let body = Bytes::copy_from_slice(body.as_bytes());
    let events = match parse(&body, false)? {
        EventBody::One(event) => vec![event],
        EventBody::Batch(events) => events,
    };
    events.into_iter().map(|event| event.record(&"t".into(), &body)).collect()
}

#[test]
fn numbers_and_booleans_as_keys_are_stored_as_text() {
    for (key, text) in [("17", "17"), ("true", "true"), ("\"x\\ty\"", "x\ty")] {
        let posted = records(&format!(r#"{{"key":{key},"value":1}}"#)).unwrap();
        assert_eq!(posted, [RecordDraft::to("t").key(text).value("1")]);
    }
}

#[test]
fn single_events_arrays_and_lines_are_distinguished() {
    let single = |body: &str, lines| matches!(parse(body.as_bytes(), lines).unwrap(), EventBody::One(_));
    assert!(single(r#" {"value":1} "#, false));
    assert!(!single(r#"{"value":1}"#, true), "according to the content type");
    assert!(!single(r#"[{"value":1}]"#, false));
    for body in
        ["{\"value\":1}\n{\"value\":2}\n", "{\"value\":1}{\"value\":2}", "[{\"value\":1},{\"value\":2}]"]
    {
        assert_eq!(records(body).unwrap().len(), 2, "{body}");
    }
    assert_eq!(records("[]").unwrap().len(), 0);
}

#[test]
fn csv_columns_are_event_fields_or_members_of_the_value() {
    let made = |table: &str, is_table| {
        of_table(table.as_bytes(), is_table).map(|text| records(std::str::from_utf8(&text).unwrap()))
    };
    let one = RecordDraft::to("t").key("k").value("a, b").partition(2).timestamp_ms(5);
    let table = "key;value;partition;timestamp\r\nk;a, b;2;5\r\n;;;\r\n";
    assert_eq!(made(table, false), Ok(Ok(vec![one])));
    // Spaces after a comma, and capital letters.
    let one = RecordDraft::to("t").key("k").value("a");
    assert_eq!(made("Key, Value\nk,a\n", false), Ok(Ok(vec![one])));
    let row = RecordDraft::to("t").value(r#"{"Timestamp":"5","Value":"7"}"#);
    assert_eq!(made("Timestamp,Value\n5,7\n", true), Ok(Ok(vec![row])), "a declared table keeps its columns");
    assert!(made("Name,Value\nk,a\n", false).unwrap_err().contains("text/csv"));
    let table = "value,valueEncoding\nAAE=,base64\n\"{\"\"a\"\":1}\",json\nx,\n";
    let encoded = [&b"\0\x01"[..], br#"{"a":1}"#, b"x"].map(|value| RecordDraft::to("t").value(value));
    assert_eq!(made(table, false), Ok(Ok(encoded.to_vec())));
    let row = RecordDraft::to("t").value(r#"{"name":"x","n":"1"}"#);
    assert_eq!(made("name,n\nx,1\n", true), Ok(Ok(vec![row])));
    assert!(made("name,n\nx,1\n", false).unwrap_err().contains("or CSV with a header"));
}

#[test]
fn invalid_events_are_refused_with_the_reason() {
    for (body, says) in [
        ("", "empty"),
        ("{}", "value"),
        ("{\"value\":1", "EOF"),
        ("{\"value\":1}x", "expected"),
        ("[{\"value\":1}]x", "trailing"),
        ("[1]", "struct Event"),
        (r#"{"vlaue":1}"#, "vlaue"),
        (r#"{"value":1,"partition":-1}"#, "must not be negative"),
        (r#"{"value":1,"timestamp":-1}"#, "milliseconds"),
        (r#"{"value":1,"key":{}}"#, "string"),
        (r#"{"value":1,"valueEncoding":"text"}"#, "string"),
        (r#"{"value":"?","valueEncoding":"base64"}"#, "base64"),
        (r#"{"value":1,"headers":{"a":1}}"#, "header"),
    ] {
        let why = records(body).expect_err(body);
        assert!(why.contains(says), "{body}: {why}");
    }
}

#[test]
fn the_number_of_events_in_a_request_is_limited() {
    let many = |n: usize| vec![r#"{"value":1}"#; n];
    assert_eq!(records(&many(MAX_EVENTS).join("\n")).unwrap().len(), MAX_EVENTS);
    assert!(records(&many(MAX_EVENTS + 1).join("\n")).unwrap_err().contains("split"));
    assert!(records(&format!("[{}]", many(MAX_EVENTS + 1).join(","))).unwrap_err().contains("split"));
}

#[test]
fn payload_is_another_name_of_value() {
    let written = records(r#"{"key":"order-123","payload":{"total":5}}"#).unwrap();
    assert_eq!(written[0].value.as_deref(), Some(&br#"{"total":5}"#[..]));
    assert!(records(r#"{"value":1,"payload":2}"#).is_err_and(|why| why.contains("duplicate")));
}
