use super::*;
use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use std::cell::Cell;

fn matches(filter: &str, value: &[u8]) -> bool {
    let record = ConsumerRecord {
        topic: "t".into(),
        partition: 0,
        offset: 0,
        timestamp_ms: 0,
        leader_epoch: 0,
        key: None,
        value: Some(Bytes::copy_from_slice(value)),
        headers: Vec::new(),
    };
    filter.parse::<Filter>().is_ok_and(|filter| filter.matches(&record, &Contents::stored(&record)))
}

fn escaped(text: &str) -> String {
    text.encode_utf16().map(|unit| format!("\\u{unit:04x}")).collect()
}

/// Few names and values, so that they meet, in each spelling that JSON allows.
fn any_json() -> impl Strategy<Value = String> {
    let names = [r#""a""#, r#""b""#, r#""\u0061""#, r#"",""#, r#""0""#, r#""\"a""#, r#""\/""#, r#""/""#];
    let others = ["7", "7.0", "70e-1", "-1", "null", r#""7""#, r#""\u0037""#, r#""\\""#, r#""\"a\":7""#];
    let name = select(names.to_vec());
    let space = select(vec!["", " ", "\r\n\t"]);
    let scalar = select([&names[..], &others].concat()).prop_map(str::to_owned);
    scalar.prop_recursive(3, 16, 4, move |value| {
        let member = (name.clone(), space.clone(), value.clone())
            .prop_map(|(name, space, value)| format!("{name}{space}:{space}{value}{space}"));
        prop_oneof![
            3 => vec(member, 0..4).prop_map(|members| format!("{{{}}}", members.join(","))),
            1 => vec(value, 0..3).prop_map(|elements| format!("[{}]", elements.join(","))),
        ]
    })
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_field_is_found_however_its_json_is_escaped(name in "[a-zé😀]{1,4}", text in "[a-cé😀/\"\\\\ ]{1,6}") {
        let literal = serde_json::to_string(&text).unwrap();
        let spellings =
            [format!(r#"{{"{name}":{literal}}}"#), format!(r#"{{"{}":"{}"}}"#, escaped(&name), escaped(&text))];
        for json in spellings {
            for filter in [format!("value.{name}={literal}"), format!("value.{name}:{literal}"), literal.clone()] {
                prop_assert!(matches(&filter, json.as_bytes()), "{} in {}", filter, json);
            }
            let other = format!("value.{name}!={literal}");
            prop_assert!(!matches(&other, json.as_bytes()));
        }
    }

    #[test]
    fn a_record_that_is_not_parsed_would_not_match(json in any_json()) {
        for path in ["a", "a.b", "b.a", "a.0", "0", ",", "/", r#"'"a'"#] {
            for comparison in ["=7", "=a", "=null", "<7", ">=7", ":A", "~^7$"] {
                let filter: Filter = format!("value.{path}{comparison}").parse().unwrap();
                let Term { subject: Subject::Field(_, field), test, .. } = &filter.terms[0] else { panic!() };
                let parsed = json::any_field(json.as_bytes(), &field.path, &|json| test.field(json));
                prop_assert_eq!(field.passes(json.as_bytes(), test), parsed, "{}{}", path, comparison);
            }
        }
    }

    #[test]
    fn no_filter_and_no_value_panics(filter in "(value|key|header)?[a.=:~<\"'\\\\ é0]{0,8}", value in "[\\[\\]{}\"\\\\ud80a:,é]{0,24}") {
        matches(&filter, value.as_bytes());
    }
}

#[test]
fn deep_nesting_ends_the_walk() {
    let nested = |depth: usize| format!(r#"{{"a":{}1{}}}"#, "[".repeat(depth), "]".repeat(depth));
    assert!(matches("value.a=1", nested(10).as_bytes()));
    assert!(!matches("value.a=1", nested(20_000).as_bytes()));
}

#[test]
fn a_value_without_an_end_is_not_read_again_for_each_name() {
    let text = r#""a":1;"#.repeat(1000) + "\n";
    let tested = Cell::new(0);
    let count = |value: &str| {
        tested.set(tested.get() + value.len());
        false
    };
    assert!(!Member::new("a").may_pass(text.as_bytes(), &count));
    assert!(tested.get() <= text.len(), "{}", tested.get());
}

#[test]
fn other_values_of_a_member_need_no_parsing() {
    let may_pass = |name, json: &str| Member::new(name).may_pass(json.as_bytes(), &|value| value == "7");
    assert!(!may_pass("id", r#"{"id":70,"note":"id","text":"caf\u00e9\n","user":{"id" : "x"}}"#));
    assert!(may_pass("id", r#"{"id":70,"user":{"id" : 7 }}"#));
    assert!(may_pass(",", r#"{"a":"b",",":7}"#));
}
