//! Hostile schemas and records end quickly, on a stack of 2 MiB.

use super::{assert_contains, mismatch, parse, problems, try_parse};

const MODERN: &str = r#""$schema":"https://json-schema.org/draft/2020-12/schema""#;

/// A schema that starts at `d0`, in which `link` makes each definition from the reference to the next.
fn chain(length: usize, link: impl Fn(&str) -> String, last: &str) -> String {
    let links: String = (0..length)
        .map(|index| format!(r#""d{index}":{},"#, link(&format!(r##"{{"$ref":"#/$defs/d{}"}}"##, index + 1))))
        .collect();
    format!(r##"{{{MODERN},"$ref":"#/$defs/d0","$defs":{{{links}"d{length}":{last}}}}}"##)
}

fn nest(depth: usize, open: &str, inner: &str, close: &str) -> String {
    format!("{}{inner}{}", open.repeat(depth), close.repeat(depth))
}

#[test]
fn long_chains_of_references_need_no_stack() {
    let link = |next: &str| format!(r#"{{"items":{next}}}"#);
    let numbers = chain(2000, link, r#"{"type":"number"}"#);
    let integers = chain(2000, link, r#"{"type":"integer"}"#);
    assert_eq!(problems(&integers, &numbers), [""; 0]);
    assert_contains(&problems(&numbers, &integers)[0], "TYPE_NARROWED");
    assert_eq!(mismatch(&parse(&numbers), &nest(128, "[", "", "]")), "");

    let in_place =
        |length| parse(&chain(length, |next| format!(r#"{{"anyOf":[{next}]}}"#), r#"{"type":"null"}"#));
    assert_contains(&mismatch(&in_place(198), "1"), "not of type");
    assert_contains(&mismatch(&in_place(2000), "1"), "more than 400 subschemas");
}

#[test]
fn deep_schemas_are_compiled_or_refused() {
    let deepest = format!(r#"{{{MODERN},"items":{}}}"#, nest(126, r#"{"items":"#, "{}", "}"));
    assert_eq!(mismatch(&parse(&deepest), "[]"), "");
    let flawed = parse(&deepest.replace("{}", r#"{"type":1}"#));
    assert_contains(&flawed.check_new().unwrap_err().to_string(), "/items/items");
    assert_contains(&try_parse(&nest(5000, r#"{"not":"#, "{}", "}"), &[]).unwrap_err(), "nested deeper");
    let open = r#"{"additionalProperties":false,"properties":{"a":"#;
    let closed = |depth| parse(&chain(20, |next| nest(depth, open, next, "}}"), "{}"));
    assert_contains(&mismatch(&closed(13), r#"{"a":{"b":1}}"#), "at /a: ");
    assert_contains(closed(14).encoding_obstacle().unwrap(), "nested too deeply");
    for depth in [1, 12] {
        let link = |next: &str| nest(depth, r#"{"unevaluatedProperties":false,"allOf":["#, next, "]}");
        let longest = 78 / (depth + 1);
        assert_contains(&mismatch(&parse(&chain(longest, link, "{}")), r#"{"a":1}"#), "at the top level: ");
        assert_contains(
            &mismatch(&parse(&chain(longest + 1, link, "{}")), "{}"),
            "too deep or too recursive",
        );
    }
}

#[test]
fn references_to_inner_subschemas_do_not_hide_their_nesting() {
    let deep = chain(9, |next| nest(120, r#"{"additionalProperties":"#, next, "}"), "{}");
    let shortcuts: String = (0..9)
        .flat_map(|index| (1..=20).map(move |part| (index, "/additionalProperties".repeat(6 * part))))
        .map(|(index, path)| format!(r##",{{"$ref":"#/$defs/d{index}{path}"}}"##))
        .collect();
    let start = r##""$ref":"#/$defs/d0""##;
    let schema = parse(&deep.replacen(start, &format!(r#""allOf":[{{{start}}}{shortcuts}]"#), 1));
    assert_contains(&mismatch(&schema, "1"), "nested too deeply");
}

#[test]
fn resources_that_reach_each_other_in_too_many_ways_are_not_compiled() {
    // Each of `count` resources refers to those that `targets` names.
    let linked = |count: usize, targets: fn(usize) -> std::ops::Range<usize>| {
        let resource = |index: usize| {
            let members: Vec<_> = targets(index)
                .filter(|to| *to < count)
                .map(|to| format!(r#""p{to}":{{"$ref":"urn:r{to}"}}"#))
                .collect();
            let members = members.join(",");
            format!(r#""r{index}":{{"$id":"urn:r{index}","type":"object","properties":{{{members}}}}}"#)
        };
        let resources: Vec<_> = (0..count).map(resource).collect();
        parse(&format!(r#"{{{MODERN},"$ref":"urn:r0","$defs":{{{}}}}}"#, resources.join(",")))
    };
    let shapes: [fn(usize) -> std::ops::Range<usize>; 2] = [|index| index + 1..index + 3, |_| 0..40];
    for targets in shapes {
        assert_contains(&mismatch(&linked(5, targets), r#"{"p1":{"p2":1}}"#), "at /p1/p2: ");
        assert_contains(&mismatch(&linked(40, targets), "{}"), "in too many ways");
    }
    let meta = parse(&format!(r#"{{{MODERN},"$ref":"https://json-schema.org/draft/2020-12/schema"}}"#));
    assert_eq!(mismatch(&meta, r#"{"items":{"type":"null"}}"#), "");
}

#[test]
fn a_recursive_schema_limits_the_depth_of_records() {
    let schema = parse(&format!(
        r##"{{{MODERN},"anyOf":[{{"type":"null"}},{{"allOf":[{{"type":"array","items":{{"$ref":"#"}}}}]}}]}}"##
    ));
    assert_eq!(mismatch(&schema, &nest(99, "[", "null", "]")), "");
    assert_contains(&mismatch(&schema, &nest(99, "[", "1", "]")), "at /0/0/0");
    assert_contains(&mismatch(&schema, &nest(100, "[", "null", "]")), "nested deeper than 99 levels");
    let endless = parse(r##"{"anyOf":[{"type":"null"},{"$ref":"#"}]}"##);
    assert_contains(&mismatch(&endless, "1"), "refers to itself");
}

#[test]
fn branches_that_double_at_each_level_take_linear_time() {
    for (keyword, extra) in [
        ("anyOf", ""),
        ("allOf", ""),
        ("oneOf", ""),
        ("allOf", r#","unevaluatedProperties":false"#),
        ("anyOf", r#","unevaluatedItems":false"#),
    ] {
        let link = |next: &str| format!(r#"{{"{keyword}":[{next},{{"allOf":[{next}]}}]{extra}}}"#);
        let text = |most: u32| {
            chain(
                if extra.is_empty() { 60 } else { 26 },
                link,
                &format!(r#"{{"maxProperties":{most},"maxItems":{most}}}"#),
            )
        };
        let schema = parse(&text(0));
        for (matching, other) in [("{}", r#"{"a":1}"#), ("[]", "[1]")] {
            assert_eq!(mismatch(&schema, matching).is_empty(), keyword != "oneOf");
            assert_contains(&mismatch(&schema, other), "too many alternatives");
        }
        assert_eq!(problems(&text(0), &text(1)), [""; 0]);
        assert_ne!(problems(&text(1), &text(0)), [""; 0]);
    }
}

#[test]
fn a_pattern_that_would_backtrack_takes_linear_time() {
    let schema = parse(r#"{"pattern":"^(a+)+$"}"#);
    assert_contains(&mismatch(&schema, &format!(r#""{}b""#, "a".repeat(10_000))), "does not match");
}

#[test]
fn large_unions_are_compared_until_the_steps_run_out() {
    let union = |values: std::ops::Range<u32>, member: fn(u32) -> String| {
        format!(r#"{{"oneOf":[{}]}}"#, values.map(member).collect::<Vec<_>>().join(","))
    };
    let constant = |value| format!(r#"{{"const":{value}}}"#);
    assert_eq!(problems(&union(1..2000, constant), &union(0..2000, constant)), [""; 0]);
    let wide = |value| {
        format!(
            r#"{{"enum":[{}]}}"#,
            (value..value + 100).map(|n: u32| n.to_string()).collect::<Vec<_>>().join(",")
        )
    };
    assert_contains(&problems(&union(0..100, wide), &union(100..200, wide))[0], "too complex to compare");
}

#[test]
fn many_problems_are_cut_and_many_patterns_or_long_paths_refused() {
    let object = |count: usize, schema: fn(usize) -> String| {
        let properties: Vec<_> = (0..count).map(|index| format!(r#""p{index}":{}"#, schema(index))).collect();
        format!(r#"{{"properties":{{{}}}}}"#, properties.join(","))
    };
    let found = problems(&object(50, |_| "true".into()), &object(50, |_| "false".into()));
    assert_eq!((found.len(), found[20].as_str()), (21, "there are more problems, which are not listed"));
    let patterns = object(1001, |index| format!(r#"{{"pattern":"{index}"}}"#));
    assert_contains(&try_parse(&patterns, &[]).unwrap_err(), "more than 1000 patterns");
    let long = format!(r#"{{"properties":{{"{}":{}}}}}"#, "n".repeat(100_000), object(1000, |_| "{}".into()));
    assert_contains(&try_parse(&long, &[]).unwrap_err(), "use shorter names");
    let again = try_parse(r#"{"$ref":"a/b.json"}"#, &[("a/b.json", r#"{"items":{"$ref":"a/b.json"}}"#)]);
    assert_contains(&again.unwrap_err(), "not among the schema's references");
}

fn list(item: &str, count: usize) -> String {
    format!("[{}]", vec![item; count].join(","))
}

#[test]
fn many_subschemas_on_many_items_are_refused_and_decoded_without_validation() {
    let schema = parse(&format!(r#"{{"items":{{"allOf":{}}}}}"#, list(r#"{"minimum":0}"#, 5_000)));
    assert_eq!(mismatch(&schema, &list("1", 10)), "");
    let record = list("1", 200_000);
    assert_contains(&mismatch(&schema, &record), "more than 7200008 steps");
    assert_eq!(schema.decode(record.as_bytes()).unwrap().json, record);
    assert_eq!(mismatch(&parse(r#"{"items":{"minimum":0}}"#), &record), "");
}

#[test]
fn long_lists_and_repeated_references_count_as_steps() {
    let numbers = format!("{:?}", (0..5_000).collect::<Vec<_>>());
    let references = list(r##"{"$ref":"#/definitions/d"}"##, 5_000);
    for schema in [
        format!(r#"{{"items":{{"enum":{numbers}}}}}"#),
        format!(r#"{{"allOf":{}}}"#, list(r#"{"uniqueItems":true}"#, 1_000)),
        format!(r#"{{"allOf":{references},"definitions":{{"d":{{"items":{{"minimum":0}}}}}}}}"#),
    ] {
        assert_contains(&mismatch(&parse(&schema), &numbers), "steps");
    }
}

#[test]
fn a_wide_pattern_on_a_long_text_is_refused_in_values_names_and_comparisons() {
    let long = "ab".repeat(150_000);
    let value = format!(r#""{long}""#);
    let name = format!(r#"{{"{long}":1}}"#);
    let by_name = r#"{"patternProperties":{"a[ab]{20000}c":{"type":"null"}}}"#;
    for (schema, record) in [
        (r#"{"pattern":"a[ab]{20000}c"}"#, &value),
        (r#"{"pattern":"^[ab]*a[ab]{20000}c"}"#, &value),
        (r#"{"propertyNames":{"pattern":"a[ab]{20000}c"}}"#, &name),
        (by_name, &name),
    ] {
        assert_contains(&mismatch(&parse(schema), record), "steps");
    }
    let reader = format!(r#"{{"properties":{{"{}":{{}}}}}}"#, &long[..50_000]);
    assert_contains(&problems(by_name, &reader)[0], "too complex to compare");
}

#[test]
fn ordinary_patterns_and_recursive_alternatives_stay_within_the_steps() {
    let text = format!(r#""{}""#, "ab".repeat(10_000));
    for pattern in ["^[ab]{1,20000}$", "^[A-Za-z0-9+/]*={0,2}$"] {
        assert_eq!(mismatch(&parse(&format!(r#"{{"pattern":"{pattern}"}}"#)), &text), "");
    }
    let operation =
        |op| format!(r##"{{"properties":{{"op":{{"const":{op}}},"args":{{"items":{{"$ref":"#"}}}}}}}}"##);
    let schema = parse(&format!(r#"{{"oneOf":[{}]}}"#, (0..20).map(operation).collect::<Vec<_>>().join(",")));
    let tree =
        (0..8).fold(r#"{"op":0}"#.to_owned(), |inner, _| format!(r#"{{"op":7,"args":[{inner},{inner}]}}"#));
    assert_eq!(mismatch(&schema, &tree), "");
}
