//! Each kind of change, in both directions and under both policies.
//!
//! A row has two schemas, with `'` for `"`, and the rule that each direction breaks: first when the second schema
//! reads what the first wrote, then the other way round. `OK` breaks none, and `?` marks a rule that only the
//! policy STRICT has.

use strandline_schema::Policy;

use super::{assert_contains, parse, problems};

const OK: &str = "";
const DRAFT_7: &str = "http://json-schema.org/draft-07/schema#";
const DRAFT_2020: &str = "https://json-schema.org/draft/2020-12/schema";
const BOTH: &[&str] = &[DRAFT_7, DRAFT_2020];

fn check(drafts: &[&str], rows: &[(&str, &str, &str, &str)]) {
    for draft in drafts {
        let load = |text: &str| {
            parse(&format!("{{'$schema':'{draft}','properties':{{'it':{text}}}}}").replace('\'', "\""))
        };
        for &(first, second, forward, backward) in rows {
            for (writer, reader, rule) in
                [(first, second, forward), (second, first, backward), (first, first, OK)]
            {
                for policy in [Policy::Strict, Policy::Lenient] {
                    let found = load(reader).problems_reading(&load(writer), policy);
                    let holds = match rule.strip_prefix('?') {
                        _ if rule == OK => found.is_empty(),
                        Some(_) if policy == Policy::Lenient => found.is_empty(),
                        name => found
                            .iter()
                            .any(|problem| problem.ends_with(&format!("({})", name.unwrap_or(rule)))),
                    };
                    assert!(
                        holds,
                        "{draft}, {policy:?}: {reader} reads {writer}: expected '{rule}', found {found:?}"
                    );
                }
            }
        }
    }
}

#[test]
fn types_may_widen_and_annotations_may_change() {
    check(
        BOTH,
        &[
            (
                "{'title':'a','description':'b','default':1,'$id':'urn:a'}",
                "{'title':'c','default':2}",
                OK,
                OK,
            ),
            ("{'type':'boolean'}", "{}", OK, "TYPE_CHANGED"),
            ("false", "{'type':'null'}", OK, "TYPE_CHANGED"),
            ("true", "{}", OK, OK),
            ("{'type':'array'}", "{'type':'object'}", "TYPE_CHANGED", "TYPE_CHANGED"),
            ("{'type':'integer'}", "{'type':'number'}", OK, "TYPE_NARROWED"),
            ("{'type':'string'}", "{'type':['null','string']}", OK, "TYPE_CHANGED"),
            ("{'type':['string']}", "{'type':'string'}", OK, OK),
            ("{'type':['null','string']}", "{'type':['string','array','null']}", OK, "SUM_TYPE_NARROWED"),
            (
                "{'type':['null','string'],'maxLength':3}",
                "{'type':['null','string']}",
                OK,
                "MAX_LENGTH_ADDED",
            ),
            ("{'type':'number','connect.type':'bytes'}", "{'type':'string','connect.type':'bytes'}", OK, OK),
            ("{'not':{'type':'number'}}", "{'not':{'type':'integer'}}", OK, "NOT_TYPE_EXTENDED"),
            ("{'enum':['s','m']}", "{'enum':['l','m','s']}", OK, "ENUM_ARRAY_NARROWED"),
            ("{'enum':['s','m']}", "{'enum':['m','l']}", "ENUM_ARRAY_CHANGED", "ENUM_ARRAY_CHANGED"),
            ("{'enum':[1,2]}", "{'enum':[2.0,1]}", OK, OK),
            (
                "{'type':'string','enum':['s']}",
                "{'type':'string','enum':['s','m']}",
                OK,
                "ENUM_ARRAY_NARROWED",
            ),
            ("{'type':'string','enum':['s']}", "{'type':'string'}", OK, "TYPE_CHANGED"),
            ("{'const':'eur'}", "{'const':'usd'}", "ENUM_ARRAY_CHANGED", "ENUM_ARRAY_CHANGED"),
        ],
    );
}

#[test]
fn limits_may_be_widened_or_removed() {
    for (start, lower, upper) in [
        ("'type':'string'", ("minLength", "MIN_LENGTH"), ("maxLength", "MAX_LENGTH")),
        ("'type':'number'", ("minimum", "MINIMUM"), ("maximum", "MAXIMUM")),
        (
            "'type':'integer'",
            ("exclusiveMinimum", "EXCLUSIVE_MINIMUM"),
            ("exclusiveMaximum", "EXCLUSIVE_MAXIMUM"),
        ),
        ("'type':'object'", ("minProperties", "MIN_PROPERTIES"), ("maxProperties", "MAX_PROPERTIES")),
        ("'type':'array'", ("minItems", "MIN_ITEMS"), ("maxItems", "MAX_ITEMS")),
    ] {
        for ((keyword, rule), tight, wide, change) in [(lower, 4, 2, "INCREASED"), (upper, 4, 9, "DECREASED")]
        {
            let with = |limit: u32| format!("{{{start},'{keyword}':{limit}}}");
            check(
                BOTH,
                &[
                    (&with(tight), &with(wide), OK, &format!("{rule}_{change}")),
                    (&with(tight), &format!("{{{start}}}"), OK, &format!("{rule}_ADDED")),
                ],
            );
        }
    }
    check(
        BOTH,
        &[
            ("{'maximum':9007199254740992}", "{'maximum':9007199254740993}", OK, "MAXIMUM_DECREASED"),
            ("{'maximum':3}", "{'maximum':3.0}", OK, OK),
            ("{'pattern':'^a'}", "{'type':'string'}", OK, "PATTERN_ADDED"),
            ("{'pattern':'^a'}", "{'pattern':'^b'}", "PATTERN_CHANGED", "PATTERN_CHANGED"),
            ("{'multipleOf':6}", "{'type':'number'}", OK, "MULTIPLE_OF_ADDED"),
            ("{'multipleOf':0.3}", "{'multipleOf':0.1}", OK, "MULTIPLE_OF_EXPANDED"),
            ("{'multipleOf':100}", "{'multipleOf':0.25}", OK, "MULTIPLE_OF_EXPANDED"),
            ("{'multipleOf':0.50}", "{'multipleOf':5e-1}", OK, OK),
            ("{'multipleOf':6}", "{'multipleOf':4}", "MULTIPLE_OF_CHANGED", "MULTIPLE_OF_CHANGED"),
            ("{'uniqueItems':true}", "{'uniqueItems':false}", OK, "UNIQUE_ITEMS_ADDED"),
        ],
    );
    check(
        &[DRAFT_2020],
        &[
            ("{'contains':{},'minContains':3}", "{'contains':{}}", OK, "MIN_CONTAINS_INCREASED"),
            ("{'contains':{}}", "{'type':'array'}", OK, "MIN_CONTAINS_ADDED"),
            ("{'contains':{},'maxContains':3}", "{'contains':{}}", OK, "MAX_CONTAINS_ADDED"),
            (
                "{'contains':{},'maxContains':3}",
                "{'contains':{},'maxContains':4}",
                OK,
                "MAX_CONTAINS_DECREASED",
            ),
        ],
    );
}

#[test]
fn properties_may_be_added_to_closed_objects_and_removed_from_open_ones() {
    let open = "{'type':'object'}";
    check(
        BOTH,
        &[
            (
                open,
                "{'properties':{'kg':{'type':'number'}}}",
                "?OPTIONAL_PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL",
                OK,
            ),
            (open, "{'properties':{'kg':{}}}", OK, OK),
            (
                open,
                "{'properties':{'kg':{'type':'number'}},'required':['kg']}",
                "REQUIRED_PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL",
                OK,
            ),
            (
                open,
                "{'properties':{'kg':{'type':'number','default':0}},'required':['kg']}",
                "?REQUIRED_PROPERTY_WITH_DEFAULT_ADDED_TO_OPEN_CONTENT_MODEL",
                OK,
            ),
            (
                "{'properties':{'kg':{}}}",
                "{'properties':{'kg':{}},'required':['kg']}",
                "REQUIRED_ATTRIBUTE_ADDED",
                OK,
            ),
            ("{'properties':{'kg':{}}}", "{'properties':{'kg':{'default':0}},'required':['kg']}", OK, OK),
            (
                "{'patternProperties':{'^k':{'type':'integer'}}}",
                "{'patternProperties':{'^k':{'type':'integer'}},'properties':{'kg':{'type':'number'}}}",
                OK,
                "TYPE_NARROWED",
            ),
            (
                "{'patternProperties':{'^x':{}}}",
                "{'patternProperties':{'^x':{}},'properties':{'kg':{'type':'number'}}}",
                OK,
                "?PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL",
            ),
        ],
    );
    for (drafts, keyword, rule) in [
        (BOTH, "additionalProperties", "ADDITIONAL_PROPERTIES"),
        (&[DRAFT_2020], "unevaluatedProperties", "UNEVALUATED_PROPERTIES"),
    ] {
        let object = |rest: &str, more: &str| format!("{{'{keyword}':{rest}{more}}}");
        let integer = "{'type':'integer'}";
        let number = "{'type':'number'}";
        let closed = object("false", "");
        let integers = object(integer, "");
        let numbers = object(number, "");
        let kg = |rest: &str, schema: &str, more: &str| {
            object(rest, &format!(",'properties':{{'kg':{schema}}}{more}"))
        };
        let removed = "?PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL";
        check(
            drafts,
            &[
                (&closed, open, OK, &format!("?{rule}_REMOVED")),
                (&closed, &numbers, OK, &format!("?{rule}_REMOVED")),
                (&numbers, &object("true", ""), OK, &format!("?{rule}_NARROWED")),
                (&integers, &numbers, OK, "TYPE_NARROWED"),
                (&closed, &kg("false", number, ""), OK, removed),
                (&closed, &kg("false", "false", ""), OK, OK),
                (
                    &closed,
                    &kg("false", number, ",'required':['kg']"),
                    "REQUIRED_PROPERTY_ADDED_TO_UNOPEN_CONTENT_MODEL",
                    removed,
                ),
                (&closed, &kg("false", "{'default':0}", ",'required':['kg']"), OK, removed),
                (&integers, &kg(integer, number, ""), OK, "TYPE_NARROWED"),
                (&numbers, &kg(number, integer, ""), "TYPE_NARROWED", OK),
            ],
        );
    }
}

#[test]
fn dependencies_may_only_shrink() {
    for (draft, names, schemas) in
        [(DRAFT_7, "dependencies", "dependencies"), (DRAFT_2020, "dependentRequired", "dependentSchemas")]
    {
        let on = |keyword: &str, dependency: &str| format!("{{'{keyword}':{{'card':{dependency}}}}}");
        check(
            &[draft],
            &[
                (&on(names, "['zip']"), "{'type':'object'}", OK, "DEPENDENCY_ARRAY_ADDED"),
                (&on(names, "['zip','city']"), &on(names, "['zip']"), OK, "DEPENDENCY_ARRAY_EXTENDED"),
                (
                    &on(names, "['zip']"),
                    &on(names, "['city']"),
                    "DEPENDENCY_ARRAY_CHANGED",
                    "DEPENDENCY_ARRAY_CHANGED",
                ),
                (&on(schemas, "{'minProperties':2}"), "{'type':'object'}", OK, "DEPENDENCY_SCHEMA_ADDED"),
                (
                    &on(schemas, "{'minProperties':3}"),
                    &on(schemas, "{'minProperties':2}"),
                    OK,
                    "MIN_PROPERTIES_INCREASED",
                ),
            ],
        );
    }
}

#[test]
fn items_may_be_added_to_closed_arrays_and_removed_from_open_ones() {
    let integer = "{'type':'integer'}";
    let number = "{'type':'number'}";
    check(
        BOTH,
        &[
            ("{'items':{'type':'integer'}}", "{'items':{'type':'number'}}", OK, "TYPE_NARROWED"),
            ("{'items':{'type':'integer'}}", "{'type':'array'}", OK, "SCHEMA_ADDED"),
        ],
    );
    for (draft, first, keyword, rule) in [
        (DRAFT_7, "items", "additionalItems", "ADDITIONAL_ITEMS"),
        (DRAFT_2020, "prefixItems", "items", "ADDITIONAL_ITEMS"),
        (DRAFT_2020, "prefixItems", "unevaluatedItems", "UNEVALUATED_ITEMS"),
    ] {
        let one = |rest: &str| format!("{{'{first}':[{{}}],'{keyword}':{rest}}}");
        let two = |second: &str, rest: &str| format!("{{'{first}':[{{}},{second}],'{keyword}':{rest}}}");
        check(
            &[draft],
            &[
                (&two(integer, "true"), &two(number, "true"), OK, "TYPE_NARROWED"),
                (&one("false"), &one("true"), OK, &format!("{rule}_REMOVED")),
                (&one(number), &one("true"), OK, &format!("{rule}_NARROWED")),
                (&one(integer), &one(number), OK, "TYPE_NARROWED"),
                (&one("true"), &two(number, "true"), "ITEM_ADDED_TO_OPEN_CONTENT_MODEL", OK),
                (&one("true"), &two("{}", "true"), OK, OK),
                (&one("false"), &two(number, "false"), OK, "ITEM_REMOVED_FROM_CLOSED_CONTENT_MODEL"),
                (&one("false"), &two("false", "false"), OK, OK),
                (
                    &one(integer),
                    &two(number, integer),
                    OK,
                    "ITEM_REMOVED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL",
                ),
                (
                    &one(number),
                    &two(integer, number),
                    "ITEM_ADDED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL",
                    OK,
                ),
            ],
        );
    }
}

#[test]
fn alternatives_may_be_added_and_constraints_removed() {
    let of = |keyword: &str, types: &str| {
        let members: Vec<_> = types.split(' ').map(|name| format!("{{'type':'{name}'}}")).collect();
        format!("{{'{keyword}Of':[{}]}}", members.join(","))
    };
    let changed = "COMBINED_TYPE_CHANGED";
    let unmatched = "COMBINED_TYPE_SUBSCHEMAS_CHANGED";
    check(
        BOTH,
        &[
            (&of("one", "null array"), &of("one", "array null null"), OK, OK),
            (&of("one", "null array"), &of("one", "array boolean null"), OK, "SUM_TYPE_NARROWED"),
            (&of("any", "null integer"), &of("any", "number null"), OK, unmatched),
            (&of("any", "null array"), &of("any", "null object"), unmatched, unmatched),
            (&of("all", "number integer"), &of("all", "number"), OK, "PRODUCT_TYPE_EXTENDED"),
            (&of("one", "null array"), &of("any", "null array"), OK, changed),
            (&of("all", "null"), &of("one", "null"), OK, OK),
            (&of("any", "null"), &of("one", "null array"), OK, "SUM_TYPE_NARROWED"),
            (&of("all", "number integer"), &of("one", "number"), OK, changed),
            ("{'type':'null'}", &of("all", "null"), OK, OK),
            ("{'type':'null'}", &of("one", "array null"), OK, "TYPE_CHANGED"),
            (&of("all", "number integer"), "{'type':'integer'}", OK, "TYPE_CHANGED"),
            // The first member fits both and must leave the wider one to the second.
            (
                "{'anyOf':[{'maximum':1},{'maximum':5}]}",
                "{'anyOf':[{'maximum':6},{'maximum':2}]}",
                OK,
                unmatched,
            ),
        ],
    );
}

#[test]
fn an_optional_property_in_an_open_object_is_refused_with_the_ways_to_go_on() {
    let nullable = |properties: &str| {
        format!(
            r#"{{"properties":{{"to":{{"oneOf":[{{"type":"null"}},{{"type":"object","properties":{{{properties}}}}}]}}}}}}"#
        )
    };
    let found = problems(&nullable(""), &nullable(r#""a/b":{"type":"string"}"#)).join("\n");
    assert_contains(
        &found,
        "at #/properties/to/oneOf/1/properties/a~1b: the reader adds a property to an open object",
    );
    assert_contains(&found, "compatibilityPolicy=LENIENT");
    assert_contains(&found, r#""additionalProperties": false"#);
}

#[test]
fn recursive_schemas_are_compared_to_the_end() {
    // `b` fits only if `a` does, which turns out after `b` was first looked at.
    let ring = |kind: &str| {
        format!(
            r##"{{"properties":{{"x":{{"anyOf":[{{"$ref":"#/definitions/b"}},{{"type":"null"}}]}}}},"definitions":{{
                "a":{{"properties":{{"b":{{"$ref":"#/definitions/b"}},"n":{{"type":"{kind}"}}}}}},
                "b":{{"properties":{{"a":{{"$ref":"#/definitions/a"}},"root":{{"$ref":"#"}}}}}}}}}}"##
        )
    };
    assert_eq!(problems(&ring("integer"), &ring("number")), [""; 0]);
    let found = problems(&ring("number"), &ring("integer")).join("\n");
    assert_contains(&found, "at #/properties/x/anyOf/0/properties/a/properties/n: ");

    let referring = r##"{"$ref":"#/definitions/kg","definitions":{"kg":{"type":"number"}}}"##;
    assert_eq!(problems(referring, r#"{"type":"number"}"#), [""; 0]);
    assert_eq!(problems(r#"{"type":"integer"}"#, referring), [""; 0]);
}
