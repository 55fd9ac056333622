//! A table of events and their normalised forms.

use super::*;

/// 2024-06-01T00:00:00Z.
const ARRIVAL: i64 = 1_717_200_000_000;

fn normalise(text: &str) -> String {
    match Rules::compile(RulesConfig::default()).unwrap().normalise(text, ARRIVAL) {
        Ok(event) => {
            let Event { client, metric, amount, time_ms } = event;
            format!("{client} {metric} {amount} {}", format_time(time_ms))
        }
        Err(rejection) => rejection.reason.name().to_owned(),
    }
}

#[test]
fn events_of_many_shapes() {
    let table = [
        (
            r#"{"source":"client_A","payload":{"metric":"purchase","amount":"1200","timestamp":"2024/01/01"}}"#,
            "client_A purchase 1200 2024-01-01T00:00:00.000Z",
        ),
        (
            r#"{"client_id":"client_B","event_type":"click","value":500,"date":"2024-01-15T10:30:00Z"}"#,
            "client_B click 500 2024-01-15T10:30:00.000Z",
        ),
        (
            r#"{"origin":"client_C","name":"refund","price":"12.50","ts":1705314600}"#,
            "client_C refund 12.5 2024-01-15T10:30:00.000Z",
        ),
        (r#"{"clientId":"client_C","count":"many"}"#, "invalid_amount"),
        (
            r#"{"client":"client_D","type":"view","quantity":3,"createdAt":1705314600123}"#,
            "client_D view 3 2024-01-15T10:30:00.123Z",
        ),
        (
            r#"{"source":"client_A","payload":{"metric":"purchase","amount":7}}"#,
            "client_A purchase 7 2024-06-01T00:00:00.000Z",
        ),
        // Missing fields.
        (r#"{"client":"a","amount":1,"ts":0}"#, "a unknown 1 1970-01-01T00:00:00.000Z"),
        (r#"{"type":"signup"}"#, "unknown signup 0 2024-06-01T00:00:00.000Z"),
        (r#"{"client":" \ufeff ","amount":1,"ts":0}"#, "unknown unknown 1 1970-01-01T00:00:00.000Z"),
        (r#"{"client":null,"origin":"o","amount":1,"ts":0}"#, "o unknown 1 1970-01-01T00:00:00.000Z"),
        (r#"{"client":"a","ts":0}"#, "a unknown 0 1970-01-01T00:00:00.000Z"),
        (r#"{"client":"a","amount":null,"total":" 3 ","ts":0}"#, "a unknown 3 1970-01-01T00:00:00.000Z"),
        // The nested object takes precedence over its envelope, and the first name of a list over later ones.
        (
            r#"{"type":"envelope","source":"gate","payload":{"name":"n","client":"c","price":2,"ts":0}}"#,
            "c n 2 1970-01-01T00:00:00.000Z",
        ),
        (
            r#"{"price":2,"amount":1,"origin":"o","source":"s","ts":0}"#,
            "s unknown 1 1970-01-01T00:00:00.000Z",
        ),
        (r#"{"client":"a","amount":1,"ts":0,"payload":"text"}"#, "a unknown 1 1970-01-01T00:00:00.000Z"),
        // Field names match regardless of case and punctuation; the order of the list takes precedence.
        (
            r#"{"Client ID":"a","METRIC":"buy","Amount":5,"Created At":"2024-01-15T10:30:00Z"}"#,
            "a buy 5 2024-01-15T10:30:00.000Z",
        ),
        (r#"{"client":"a","Amount":5,"count":3,"ts":0}"#, "a unknown 5 1970-01-01T00:00:00.000Z"),
        (r#"{"Payload":{"client":"a","Amount":5,"ts":0}}"#, "a unknown 5 1970-01-01T00:00:00.000Z"),
        (r#"{"client":"a","Amount":5,"AMOUNT":3}"#, "repeated_field"),
        // Names that look the same are equal.
        (r#"{"client":1001.0,"ts":0}"#, "1001 unknown 0 1970-01-01T00:00:00.000Z"),
        (r#"{"client":"cafe\u0301","ts":0}"#, "caf\u{e9} unknown 0 1970-01-01T00:00:00.000Z"),
        (r#"{"client":"zed\u200b","ts":0}"#, "zed unknown 0 1970-01-01T00:00:00.000Z"),
        (r#"{"client":"z\u200bed"}"#, "invalid_client"),
        (r#"{"client":"4.91512E+12"}"#, "invalid_client"),
        (r#"{"client":"4,91512E+12"}"#, "invalid_client"),
        // Numbers.
        (r#"{"client":42,"amount":1,"ts":0}"#, "42 unknown 1 1970-01-01T00:00:00.000Z"),
        (
            r#"{"client":"a","amount":123456789012345678.123456789012345678,"ts":0}"#,
            "a unknown 123456789012345678.123456789012345678 1970-01-01T00:00:00.000Z",
        ),
        (r#"{"client":"a","amount":-1.5e2,"ts":"1705314600"}"#, "a unknown -150 2024-01-15T10:30:00.000Z"),
        (r#"{"client":"a","amount":1e400}"#, "invalid_amount"),
        (r#"{"client":"a","amount":true}"#, "invalid_amount"),
        (r#"{"client":"a","amount":{"value":1}}"#, "invalid_amount"),
        (r#"{"client":"a","amount":"1,200"}"#, "invalid_amount"),
        (r#"{"client":"a","amount":"1.200,50"}"#, "invalid_amount"),
        (r#"{"client":"a","amount":"1,200.50","ts":0}"#, "a unknown 1200.5 1970-01-01T00:00:00.000Z"),
        (r#"{"client":"a","amount":"1.23457E+11"}"#, "invalid_amount"),
        // An invalid value is not skipped in favour of another field.
        (r#"{"client":"a","amount":"?","value":1}"#, "invalid_amount"),
        (r#"{"client":"a","amount":1,"timestamp":"soon","ts":0}"#, "invalid_time"),
        (r#"{"client":"a","amount":1,"timestamp":"01/02/2024"}"#, "invalid_time"),
        (r#"{"client":["a"],"amount":1}"#, "invalid_client"),
        (r#"{"client":"a\u0000","amount":1}"#, "invalid_client"),
        (r#"{"client":"\ud800","amount":1}"#, "invalid_client"),
        (r#"{"client":"a","metric":{},"amount":1}"#, "invalid_metric"),
        // Text that is not an event.
        ("[]", "not_an_object"),
        ("7", "not_an_object"),
        ("", "not_an_object"),
        (r#"{"client":"a""#, "not_an_object"),
        (r#"{"client":"a","client":"b","amount":1}"#, "repeated_field"),
    ];
    for (text, expected) in table {
        assert_eq!(normalise(text), expected, "{text}");
    }
}

#[test]
fn a_rejection_names_the_field_the_value_and_the_client() {
    let rules = Rules::compile(RulesConfig::default()).unwrap();
    let rejection = rules.normalise(r#"{"clientId":"client_C","count":"many"}"#, ARRIVAL).unwrap_err();
    assert_eq!(rejection.client.as_deref(), Some("client_C"));
    assert_eq!(
        rejection.to_string(),
        r#"invalid_amount: count = "many" is not a number (expected digits such as 1200, -3 or 12.50)"#
    );
}

#[test]
fn the_sizes_of_events_and_names_are_limited() {
    let rules = Rules::compile(RulesConfig { max_event_bytes: 64, ..RulesConfig::default() }).unwrap();
    let long = format!(r#"{{"client":"{}","amount":1}}"#, "a".repeat(64));
    assert_eq!(rules.normalise(&long, ARRIVAL).unwrap_err().reason, Reason::TooLarge);
    let rules = Rules::compile(RulesConfig { max_name_bytes: 16, ..RulesConfig::default() }).unwrap();
    assert_eq!(rules.normalise(&long, ARRIVAL).unwrap_err().reason, Reason::InvalidClient);
}

#[test]
fn the_identity_is_the_digest_of_the_canonical_form() {
    let rules = Rules::compile(RulesConfig::default()).unwrap();
    let event = rules
        .normalise(r#"{"origin":"client_C","name":"refund","price":"12.50","ts":1705314600}"#, 0)
        .unwrap();
    assert_eq!(
        event.canonical(),
        r#"{"amount":"12.5","client":"client_C","metric":"refund","timestamp":"2024-01-15T10:30:00.000Z"}"#
    );
    // printf '%s' '{"amount":"12.5",…}' | sha256sum
    assert_eq!(event.id().to_string(), "1f4e644c97033e2894a3afbb5de07ec00b2de9ae276f47beb590269b5de3ef13");
    assert_eq!(EventId::parse(&event.id().to_string()), Some(event.id()));
    assert_eq!(EventId::parse("12"), None);
}

#[test]
fn without_defaults_incomplete_events_are_rejected() {
    let config: RulesConfig =
        toml::from_str("default_client = \"\"\ndefault_metric = \"\"\ndefault_amount = \"\"").unwrap();
    let rules = Rules::compile(config).unwrap();
    for (text, reason) in [
        (r#"{"metric":"m","amount":1}"#, Reason::MissingClient),
        (r#"{"client":"c","amount":1}"#, Reason::MissingMetric),
        (r#"{"client":"c","metric":"m"}"#, Reason::MissingAmount),
    ] {
        assert_eq!(rules.normalise(text, ARRIVAL).unwrap_err().reason, reason, "{text}");
    }
}

#[test]
fn configured_id_fields_distinguish_otherwise_equal_events() {
    let order = |id: &str| format!(r#"{{"id":{id},"client":"shop","metric":"coffee","amount":3,"ts":0}}"#);
    let id = |rules: &Rules, text: &str| rules.identify(text, ARRIVAL).unwrap().id();
    let first = Rules::of_version(RulesConfig::default(), RulesVersion::V1).unwrap();
    let plain = first.normalise(&order("1"), ARRIVAL).unwrap().id();
    assert_eq!((id(&first, &order("1")), id(&first, &order("2"))), (plain, plain));
    for version in RulesVersion::ALL {
        let config = RulesConfig { id_fields: Some(vec!["id".into()]), ..RulesConfig::default() };
        let by_id = Rules::of_version(config, version).unwrap();
        assert_ne!(id(&by_id, &order("1")), id(&by_id, &order("2")));
        assert_eq!(id(&by_id, &order("1")), id(&by_id, &order("\"1\"")));
        assert_eq!(id(&by_id, &order("1")), id(&first_with_id(), &order("1")), "both versions agree");
        assert_eq!(id(&by_id, &order("null")), plain, "events without one keep their id");
    }
}

fn first_with_id() -> Rules {
    let config = RulesConfig { id_fields: Some(vec!["id".into()]), ..RulesConfig::default() };
    Rules::of_version(config, RulesVersion::V1).unwrap()
}

/// Pairs of events, and whether they are the same.
#[test]
fn events_are_the_same_if_their_ids_or_their_text_say_so() {
    let rules = Rules::compile(RulesConfig::default()).unwrap();
    let id = |text: &str, arrival| rules.identify(text, arrival).unwrap().id();
    for (one, other, same) in [
        // Orders that agree in everything but their number.
        (
            r#"{"order_id":1001,"client":"s","amount":20,"ts":0}"#,
            r#"{"order_id":1002,"client":"s","amount":20,"ts":0}"#,
            false,
        ),
        (
            r#"{"Order ID":"1001","client":"s","amount":20,"ts":0}"#,
            r#"{"client":"s","amount":"20","orderId":1001,"ts":0}"#,
            true,
        ),
        // The id of the goods does not replace that of the event.
        (
            r#"{"id":"e1","payload":{"id":"cup","amount":5,"ts":0}}"#,
            r#"{"id":"e2","payload":{"id":"cup","amount":5,"ts":0}}"#,
            false,
        ),
        // An id suffices without a time.
        (
            r#"{"id":{"$oid":"5f"},"client":"a","amount":1}"#,
            r#"{"id":{"$oid":"5f"},"client":"a","amount":1}"#,
            true,
        ),
        // Several ids are not interchangeable.
        (r#"{"id":5,"order_id":6,"amount":20,"ts":0}"#, r#"{"id":6,"order_id":5,"amount":20,"ts":0}"#, false),
        // An id that names a thing does not make one event of all that happens to it.
        (r#"{"id":"sensor","value":5,"n":1}"#, r#"{"id":"sensor","value":5,"n":2}"#, false),
        (r#"{"order_id":7,"message":"created"}"#, r#"{"order_id":7,"message":"paid"}"#, false),
        (
            r#"{"order_id":7,"type":"status","date":"2024-01-15","now":"paid"}"#,
            r#"{"order_id":7,"type":"status","date":"2024-01-15","now":"sent"}"#,
            false,
        ),
        // A webhook that names itself may change in its next delivery.
        (
            r#"{"id":"evt_9","type":"charge","created":1700000000,"pending_webhooks":2}"#,
            r#"{"id":"evt_9","type":"charge","created":1700000000,"pending_webhooks":1}"#,
            true,
        ),
        // Lines of a log.
        (r#"{"date":0,"id":1,"name":"app","msg":"a"}"#, r#"{"date":0,"id":1,"name":"app","msg":"b"}"#, false),
        (r#"{"date":0,"count":3,"log":"a"}"#, r#"{"date":0,"count":3,"log":"b"}"#, false),
        (r#"{"date":1767225600.5,"log":"first"}"#, r#"{"date":1767225600.5,"log":"second"}"#, false),
        (r#"{"date":1767225600.5,"log":"a  b"}"#, r#"{ "log":"a  b", "date":1767225600.5 }"#, true),
        (r#"{"date":1767225600.5,"log":"a  b"}"#, r#"{"date":1767225600.5,"log":"a b"}"#, false),
        // CloudEvents are identified by source and id.
        (
            r#"{"specversion":"1.0","id":"1","source":"/s","type":"t","time":"2024-01-15T00:00:00Z","data":{"amount":5}}"#,
            r#"{"specversion":"1.0","id":"2","source":"/s","type":"t","time":"2024-01-15T00:00:00Z","data":{"amount":5}}"#,
            false,
        ),
        (
            r#"{"specversion":"1.0","id":"1","source":"/s","type":"t","data":{"id":7,"amount":5}}"#,
            r#"{"specversion":"1.0","id":"1","source":"/s","type":"t","data":{"id":7,"amount":5}}"#,
            true,
        ),
    ] {
        assert_eq!(id(one, ARRIVAL) == id(other, ARRIVAL + 1), same, "{one}\n{other}");
    }
}

#[test]
fn the_id_of_a_delivery_joins_only_events_that_are_sent_again() {
    let rules = Rules::compile(RulesConfig::default()).unwrap();
    let id = |text: &str, delivery: &str, arrival| {
        rules.identify_delivered(text, arrival, Some(delivery.to_owned())).unwrap().id()
    };
    let opened = r#"{"action":"opened"}"#;
    assert_eq!(id(opened, "1", ARRIVAL), id(opened, "1", ARRIVAL + 1));
    assert_ne!(id(opened, "1", ARRIVAL), id(opened, "2", ARRIVAL));
    // Some senders have the same header in all their requests.
    assert_ne!(id(opened, "1", ARRIVAL), id(r#"{"action":"closed"}"#, "1", ARRIVAL));
    let order = |number: u32| format!(r#"{{"order_id":{number},"amount":20,"ts":0}}"#);
    assert_ne!(id(&order(1), "1", ARRIVAL), id(&order(2), "1", ARRIVAL));
}

#[test]
fn nested_fields_are_found_in_text_and_lists_or_the_event_is_rejected() {
    for (text, expected) in [
        (
            r#"{"source":"a","payload":"{\"metric\":\"sale\",\"amount\":7,\"ts\":0}"}"#,
            "a sale 7 1970-01-01T00:00:00.000Z",
        ),
        (
            r#"{"source":"a","payload":[{"metric":"sale","amount":7,"ts":0}]}"#,
            "a sale 7 1970-01-01T00:00:00.000Z",
        ),
        (r#"{"source":"a","data":{"amount":7,"ts":0}}"#, "a unknown 7 1970-01-01T00:00:00.000Z"),
        // Details do not replace what the event says itself.
        (
            r#"{"client":"a","type":"sale","amount":10,"ts":0,"data":{"name":"Cup","value":3,"source":"web","ts":9}}"#,
            "a sale 10 1970-01-01T00:00:00.000Z",
        ),
        (r#"{"source":"a","payload":[{"amount":7},{"amount":8}]}"#, "invalid_amount"),
        (r#"{"source":"a","payload":"{\"amount\":7"}"#, "invalid_amount"),
        // The amount is next to the list.
        (
            r#"{"source":"a","amount":9,"ts":0,"payload":[{"sku":1},{"sku":2}]}"#,
            "a unknown 9 1970-01-01T00:00:00.000Z",
        ),
        (r#"{"source":"a","ts":0,"payload":"[12:00] started"}"#, "a unknown 0 1970-01-01T00:00:00.000Z"),
        // Attributes of a CloudEvent come before its data.
        (
            r#"{"specversion":"1.0","id":"1","source":"/shop","type":"sale","time":"2024-01-15T00:00:00Z","data":{"name":"Cup","value":5}}"#,
            "/shop sale 5 2024-01-15T00:00:00.000Z",
        ),
        (
            r#"{"specversion":"1.0","id":"1","source":"/shop","type":"sale","time":"2024-01-15T00:00:00Z","data_base64":"eyJhbW91bnQiOjV9"}"#,
            "/shop sale 5 2024-01-15T00:00:00.000Z",
        ),
        // Fields of a log line that only look like amounts.
        (r#"{"date":0,"message":"done","total":"5 ms"}"#, "unknown unknown 0 1970-01-01T00:00:00.000Z"),
        (r#"{"date":0,"message":"done","client":"a","total":"5 ms"}"#, "invalid_amount"),
    ] {
        assert_eq!(normalise(text), expected, "{text}");
    }
}

#[test]
fn the_first_version_of_the_rules_reads_events_as_it_always_did() {
    let first = Rules::of_version(RulesConfig::default(), RulesVersion::V1).unwrap();
    for text in [
        r#"{"id":7,"client":"a","created":5,"payload":"{\"amount\":7}","ts":0}"#,
        r#"{"specversion":"1.0","id":"1","client":"a","data":{"amount":5},"ts":0}"#,
    ] {
        let found = first.identify(text, ARRIVAL).unwrap();
        let expected =
            r#"{"amount":"0","client":"a","metric":"unknown","timestamp":"1970-01-01T00:00:00.000Z"}"#;
        assert_eq!(
            (found.event.canonical().as_str(), found.id()),
            (expected, EventId::of(expected.as_bytes()))
        );
    }
    assert!(first.normalise(r#"{"message":"done","total":"5 ms"}"#, 0).is_err());
}

#[test]
fn a_decimal_comma_is_accepted_if_configured() {
    let rules = Rules::compile(RulesConfig { decimal_comma: true, ..RulesConfig::default() }).unwrap();
    let amount = |amount: &str| {
        rules.normalise(&format!(r#"{{"amount":{amount}}}"#), 0).map(|event| event.amount.to_string())
    };
    assert_eq!(amount("\"1.200,50\""), Ok("1200.5".to_owned()));
    assert_eq!(amount("12.5"), Ok("12.5".to_owned()), "JSON numbers have a decimal point");
    assert!(amount("\"1,23457E+11\"").unwrap_err().detail.contains("lost its last digits"));
    assert!(
        amount("\"12.50\"")
            .unwrap_err()
            .detail
            .contains("amount = \"12.50\" is not a number with a decimal comma")
    );
}

#[test]
fn an_invalid_rule_set_is_refused_when_it_is_compiled() {
    let refused = |change: fn(&mut RulesConfig)| {
        let mut config = RulesConfig::default();
        change(&mut config);
        Rules::compile(config).unwrap_err()
    };
    assert!(
        refused(|c| c.client_fields = vec!["who".into()]).contains("client_fields must contain \"client\"")
    );
    assert!(
        refused(|c| c.default_amount = Some("some".into())).contains("default_amount: it is not a number")
    );
    assert!(refused(|c| c.default_client = Some(" ".into())).contains("default_client: it is blank"));
    assert!(refused(|c| c.time_formats = vec!["DD.MM.YYYY".into()]).contains("write \"%d.%m.%Y\""));
    assert!(refused(|c| c.max_name_bytes = 0).contains("max_name_bytes must be from 16"));
}

#[test]
fn rules_are_read_from_toml_and_misspelt_keys_are_named() {
    let config: RulesConfig = toml::from_str(
        "client_fields = [\"who\", \"client\"]\ndefault_amount = \"1\"\ndefault_time_is_arrival = false\n\
         time_formats = [\"%d.%m.%Y\"]",
    )
    .unwrap();
    let rules = Rules::compile(config).unwrap();
    let event = rules.normalise(r#"{"who":"w","ts":"15.01.2024"}"#, ARRIVAL).unwrap();
    assert_eq!((event.client.as_str(), event.amount.to_string().as_str()), ("w", "1"));
    assert_eq!(format_time(event.time_ms), "2024-01-15T00:00:00.000Z");
    assert_eq!(rules.normalise(r#"{"who":"w"}"#, ARRIVAL).unwrap_err().reason, Reason::MissingTime);
    let error = toml::from_str::<RulesConfig>("client_field = []").unwrap_err().to_string();
    assert!(error.contains("client_field"), "{error}");
}

#[test]
fn the_third_version_reads_more_and_the_second_stays_as_it_was() {
    let config = "amount_fields = ['order.net', 'amount', 'quantity']\ntime_formats = ['%Y-%m-%d %H:%M %Q']";
    let read = |version, text: &str| match Rules::of_version(toml::from_str(config).unwrap(), version)
        .unwrap()
        .normalise(text, 0)
    {
        Ok(event) => format!("{} {} {}", event.metric, event.amount, format_time(event.time_ms)),
        Err(rejection) => rejection.reason.name().to_owned(),
    };
    let log = r#"{"log":{"eventName":"sale","attributes":[{"key":"amount","value":{"intValue":"4"}}]}}"#;
    for (text, second, third) in [
        (r#"{"Amount":99.5,"quantity":2}"#, " 2 ", " 99.5 "),
        (r#"{"order":{"Net":7},"amount":9}"#, " 9 ", " 7 "),
        (r#"{"data":{"object":{"amount":2000}}}"#, " 0 ", " 2000 "),
        (log, "unknown 0 ", "sale 4 "),
        (r#"{"msg":"a","source":{"line":7}}"#, "invalid_client", "unknown 0 "),
        (r#"{"Date":"2024-01-15","Time":"2:30 PM"}"#, "invalid_time", "2024-01-15T14:30"),
        (r#"{"Date":"2024-01-15","Time":143000}"#, "1970-01-02", "2024-01-15T14:30"),
        (r#"{"time":143000}"#, "1970-01-02", "invalid_time"),
        (r#"{"ts":"2024-07-15 10:30 America/New_York"}"#, "T10:30", "T14:30"),
        (r#"{"ts":"2024-07-15 10:30 Mars/Olympus"}"#, "T10:30", "invalid_time"),
        (r#"{"ts":"0001-01-01T00:00:00Z"}"#, "0001-", "invalid_time"),
    ] {
        let found = [RulesVersion::V2, RulesVersion::V3].map(|version| read(version, text));
        assert!(found[0].contains(second) && found[1].contains(third), "{text}: {found:?}");
    }
}

#[test]
fn the_zone_of_the_rules_applies_to_times_without_an_offset() {
    let config = toml::from_str("time_zone = 'America/New_York'\ntime_formats = ['%d.%m.%Y']").unwrap();
    let rules = Rules::compile(config).unwrap();
    for time in ["2024-02-01", "01.02.2024 00:00", "20240201", "2024-02-01T05:00Z", "1706763600"] {
        let event = rules.normalise(&format!(r#"{{"ts":"{time}"}}"#), 0).unwrap();
        assert_eq!(format_time(event.time_ms), "2024-02-01T05:00:00.000Z", "{time}");
    }
}

#[test]
fn copies_of_a_payment_with_a_message_are_one_event() {
    let rules = Rules::compile(RulesConfig::default()).unwrap();
    for (text, is_same) in [
        (r#"{"client":"a","value":5,"ts":0,"message":"thanks"}"#, true),
        (r#"{"client":"a","ts":0,"message":"cache miss"}"#, false),
        (r#"{"count":5,"ts":0,"msg":"retries"}"#, false),
        (r#"{"source":"a","ts":0,"log":{"attributes":{"amount":5}}}"#, false),
    ] {
        let found = rules.identify(text, 0).unwrap();
        assert_eq!(found.id() == found.after_equal_ones(1).id(), is_same, "{text}");
    }
}
