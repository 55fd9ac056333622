use super::*;
use proptest::prelude::*;
use strandline_operations::RecordDraft;
use strandline_operations::event::Event;

/// The record that an event writes.
fn parsed(event: &str) -> Result<RecordDraft, String> {
    let body = Bytes::copy_from_slice(event.as_bytes());
    let event: Event<'_> = serde_json::from_slice(&body).map_err(|error| error.to_string())?;
    event.record(&"t".into(), &body)
}

/// A record as it is read.
fn consumed(key: Option<&[u8]>, value: Option<&[u8]>, headers: &[(&str, Option<&[u8]>)]) -> ConsumerRecord {
    let bytes = |bytes: &[u8]| Bytes::copy_from_slice(bytes);
    ConsumerRecord {
        topic: "t".into(),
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
fn sent(read: &ConsumerRecord) -> RecordDraft {
    let mut record = RecordDraft::to("t").timestamp_ms(read.timestamp_ms);
    if let Some(key) = &read.key {
        record = record.key(key.clone());
    }
    if let Some(value) = &read.value {
        record = record.value(value.clone());
    }
    read.headers.iter().cloned().fold(record, RecordDraft::with_header)
}

fn shown(record: &ConsumerRecord) -> String {
    serde_json::to_string(&RecordDocument { record, decoded: None, place: false }).unwrap()
}

/// The event that is shown gives the same record.
fn again(read: &ConsumerRecord) {
    let event = shown(read);
    let record = parsed(&event).unwrap_or_else(|why| panic!("{event}: {why}"));
    assert_eq!(record, sent(read), "{event}");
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
        let posted = parsed(&format!(r#"{{"key":"k","timestamp":5,"value": {value} }}"#)).unwrap();
        assert_eq!(posted, sent(&read));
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
        // Readers would refuse the whole response.
        (None, deep.as_bytes(), &format!(r#""key":null,"value":"{deep}","valueEncoding":"text""#)),
    ] {
        let read = consumed(key, Some(value), &[]);
        assert_eq!(shown(&read), format!(r#"{{"offset":7,"timestamp":5,{expected},"headers":{{}}}}"#));
        again(&read);
    }
    // JSON that somebody sent as text is the same bytes.
    let text = parsed(r#"{"value":"17","valueEncoding":"text"}"#).unwrap();
    assert_eq!(text, parsed(r#"{"value":17}"#).unwrap());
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
