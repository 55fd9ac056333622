use super::*;
use crate::http::document::RecordDocument;
use proptest::prelude::*;
use strandline_client::ConsumerRecord;

fn topic() -> Arc<str> {
    "t".into()
}

fn records(body: &str) -> Result<Vec<Draft>, String> {
    let body = Bytes::copy_from_slice(body.as_bytes());
    let events = match parse(&body, false)? {
        EventBody::One(event) => vec![event],
        EventBody::Batch(events) => events,
    };
    events.into_iter().map(|event| event.record(&topic(), &body)).collect()
}

/// A record as it is read.
fn consumed(key: Option<&[u8]>, value: Option<&[u8]>, headers: &[(&str, Option<&[u8]>)]) -> ConsumerRecord {
    let bytes = |bytes: &[u8]| Bytes::copy_from_slice(bytes);
    ConsumerRecord {
        topic: topic(),
        partition: 0,
        offset: 7,
        timestamp_ms: 5,
        leader_epoch: 0,
        key: key.map(bytes),
        value: value.map(bytes),
        headers: headers
            .iter()
            .map(|(name, value)| Header::new(bytes(name.as_bytes()), value.map(bytes)))
            .collect(),
    }
}

/// The record that has to be sent to read this one.
fn sent(read: &ConsumerRecord) -> Draft {
    let mut record = Draft::to(topic()).timestamp_ms(read.timestamp_ms);
    if let Some(key) = &read.key {
        record = record.key(key.clone());
    }
    if let Some(value) = &read.value {
        record = record.value(value.clone());
    }
    read.headers.iter().cloned().fold(record, Draft::with_header)
}

fn shown(record: &ConsumerRecord) -> String {
    serde_json::to_string(&RecordDocument { record, decoded: None, place: false }).unwrap()
}

/// The event that is shown gives the same record.
fn again(read: &ConsumerRecord) {
    let event = shown(read);
    let records = records(&event).unwrap_or_else(|why| panic!("{event}: {why}"));
    assert_eq!(records, [sent(read)], "{event}");
}

#[test]
fn a_json_value_is_stored_and_returned_unchanged() {
    for value in [
        r#"{"b":1, "a":[1.50,12345678901234567890123]}"#,
        r#""text""#,
        r#""\u00e9\n""#,
        "17",
        "-0.0",
        "true",
        "[]",
        "null",
    ] {
        let read = consumed(Some(b"k"), Some(value.as_bytes()).filter(|value| *value != b"null"), &[]);
        let posted = records(&format!(r#"{{"key":"k","timestamp":5,"value": {value} }}"#)).unwrap();
        assert_eq!(posted, [sent(&read)]);
        let expected = format!(r#"{{"offset":7,"timestamp":5,"key":"k","value":{value},"headers":{{}}}}"#);
        assert_eq!(shown(&read), expected);
    }
}

#[test]
fn text_and_bytes_are_returned_in_the_form_in_which_they_are_sent() {
    let deep = "[".repeat(200) + &"]".repeat(200);
    for (key, value, expected) in [
        (Some(&b"k"[..]), &b"plain"[..], r#""key":"k","value":"plain","valueEncoding":"text""#),
        (
            Some(b"\xff"),
            b"\xff\0",
            r#""key":"/w==","keyEncoding":"base64","value":"/wA=","valueEncoding":"base64""#,
        ),
        (None, b"", r#""key":null,"value":"","valueEncoding":"text""#),
        (None, b"null", r#""key":null,"value":"null","valueEncoding":"text""#),
        (None, b" 1", r#""key":null,"value":" 1","valueEncoding":"text""#),
        (None, br#"["\ud800"]"#, r#""key":null,"value":"[\"\\ud800\"]","valueEncoding":"text""#),
        // Readers would refuse the whole answer.
        (None, deep.as_bytes(), &format!(r#""key":null,"value":"{deep}","valueEncoding":"text""#)),
    ] {
        let read = consumed(key, Some(value), &[]);
        assert_eq!(shown(&read), format!(r#"{{"offset":7,"timestamp":5,{expected},"headers":{{}}}}"#));
        again(&read);
    }
    // JSON that somebody sent as text is the same bytes.
    let text = records(r#"{"value":"17","valueEncoding":"text"}"#).unwrap();
    assert_eq!(text, records(r#"{"value":17}"#).unwrap());
}

#[test]
fn headers_can_be_repeated_null_or_binary() {
    let read = consumed(
        None,
        Some(b"1"),
        &[("a", Some(b"1")), ("b", Some(b"x")), ("b", None), ("b", Some(b"\xff")), ("c", None)],
    );
    let text = shown(&read);
    assert!(text.ends_with(r#""headers":{"a":"1","b":["x",null,{"base64":"/w=="}],"c":null}}"#), "{text}");
    again(&read);
}

#[test]
fn numbers_and_booleans_as_keys_are_stored_as_text() {
    for (key, text) in [("17", "17"), ("true", "true"), ("\"x\\ty\"", "x\ty")] {
        let posted = records(&format!(r#"{{"key":{key},"value":1}}"#)).unwrap();
        assert_eq!(posted, [Draft::to("t").key(text).value("1")]);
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
    let one = Draft::to("t").key("k").value("a, b").partition(2).timestamp_ms(5);
    let table = "key;value;partition;timestamp\r\nk;a, b;2;5\r\n;;;\r\n";
    assert_eq!(made(table, false), Ok(Ok(vec![one])));
    // Spaces after a comma, and capital letters.
    let one = Draft::to("t").key("k").value("a");
    assert_eq!(made("Key, Value\nk,a\n", false), Ok(Ok(vec![one])));
    let row = Draft::to("t").value(r#"{"Timestamp":"5","Value":"7"}"#);
    assert_eq!(made("Timestamp,Value\n5,7\n", true), Ok(Ok(vec![row])), "a declared table keeps its columns");
    assert!(made("Name,Value\nk,a\n", false).unwrap_err().contains("text/csv"));
    let table = "value,valueEncoding\nAAE=,base64\n\"{\"\"a\"\":1}\",json\nx,\n";
    let encoded = [&b"\0\x01"[..], br#"{"a":1}"#, b"x"].map(|value| Draft::to("t").value(value));
    assert_eq!(made(table, false), Ok(Ok(encoded.to_vec())));
    let row = Draft::to("t").value(r#"{"name":"x","n":"1"}"#);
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

proptest! {
    #[test]
    fn any_record_can_be_sent_again_in_the_form_in_which_it_is_read(
        key in proptest::option::of(proptest::collection::vec(any::<u8>(), 0..12)),
        value in proptest::option::of(proptest::collection::vec(any::<u8>(), 0..24)),
        headers in proptest::collection::vec(("[a-c]", proptest::option::of(proptest::collection::vec(any::<u8>(), 0..4))), 0..4),
    ) {
        // The order between names is not kept.
        let mut headers = headers;
        headers.sort_by(|a, b| a.0.cmp(&b.0));
        let headers: Vec<_> = headers.iter().map(|(name, value)| (name.as_str(), value.as_deref())).collect();
        again(&consumed(key.as_deref(), value.as_deref(), &headers));
    }
}

#[test]
fn payload_is_another_name_of_value() {
    let written = records(r#"{"key":"order-123","payload":{"total":5}}"#).unwrap();
    assert_eq!(written[0].value.as_deref(), Some(&br#"{"total":5}"#[..]));
    assert!(records(r#"{"value":1,"payload":2}"#).is_err_and(|why| why.contains("duplicate")));
}
