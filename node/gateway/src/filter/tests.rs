use super::*;
use bytes::Bytes;
use proptest::prelude::*;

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
