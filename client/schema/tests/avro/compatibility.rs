//! Which readers can read which writers.

use strandline_schema::Policy;

use super::{assert_contains, avro, field, parse_with, record, repeated};

fn problems(reader: &str, writer: &str) -> Vec<String> {
    avro(reader).problems_reading(&avro(writer), Policy::Strict)
}

#[track_caller]
fn assert_reads(reader: &str, writer: &str) {
    assert_eq!(problems(reader, writer), [""; 0]);
}

#[track_caller]
fn assert_refused(reader: &str, writer: &str, cause: &str) {
    let problems = problems(reader, writer);
    assert_eq!(problems.len(), 1, "{problems:?}");
    assert_contains(&problems[0], cause);
}

const ID: &str = r#"{"name":"id","type":"long"}"#;

fn parcel(fields: &[&str]) -> String {
    record("post.Parcel", &fields.join(","))
}

#[test]
fn an_added_field_needs_a_default() {
    assert_reads(
        &parcel(&[ID, r#"{"name":"note","type":["null","string"],"default":null}"#]),
        &parcel(&[ID]),
    );
    assert_eq!(
        problems(&parcel(&[ID, r#"{"name":"note","type":["null","string"]}"#]), &parcel(&[ID])),
        [
            "field 'note' of 'post.Parcel': the reader has no default for it and the writer does not have it; give the \
          field a default, or an alias if it was renamed"
        ]
    );
}

#[test]
fn fields_can_be_removed_and_reordered() {
    let note = field("note", r#""string""#);
    assert_reads(&parcel(&[ID]), &parcel(&[&note, ID]));
    assert_reads(&parcel(&[ID, &note]), &parcel(&[&note, ID]));
}

#[test]
fn removing_a_default_is_compatible_only_with_versions_that_have_the_field() {
    let second = parcel(&[ID, r#"{"name":"note","type":"string","default":""}"#]);
    let third = parcel(&[ID, r#"{"name":"note","type":"string"}"#]);
    assert_reads(&third, &second);
    assert_refused(&third, &parcel(&[ID]), "field 'note'");
}

#[test]
fn exactly_the_promotions_of_the_specification_are_allowed() {
    let types = ["null", "boolean", "int", "long", "float", "double", "bytes", "string"];
    let mut allowed = Vec::new();
    for writer in types {
        for reader in types.into_iter().filter(|reader| *reader != writer) {
            if problems(&format!("{reader:?}"), &format!("{writer:?}")).is_empty() {
                allowed.push(format!("{writer}>{reader}"));
            }
        }
    }
    assert_eq!(
        allowed.join(" "),
        "int>long int>float int>double long>float long>double float>double bytes>string string>bytes"
    );
}

#[test]
fn another_type_is_refused_also_inside_arrays_and_maps() {
    let with = |container: &str, items: &str| {
        parcel(&[&field("a", &format!(r#"{{"type":"{container}","items":"{items}","values":"{items}"}}"#))])
    };
    for container in ["array", "map"] {
        assert_reads(&with(container, "long"), &with(container, "int"));
        let cause = "field 'a' of 'post.Parcel': the reader's int cannot read the writer's long";
        assert_refused(&with(container, "int"), &with(container, "long"), cause);
    }
    assert_refused(
        &with("array", "int"),
        &with("map", "int"),
        "the reader's array cannot read the writer's map",
    );
    assert_refused(&record("A", ""), r#"{"type":"fixed","name":"A","size":1}"#, "the writer's fixed 'A'");
}

#[test]
fn a_union_can_be_widened_but_not_narrowed() {
    assert_reads(r#"["null","string"]"#, r#""string""#);
    assert_reads(r#"["null","string","int"]"#, r#"["string","null"]"#);
    assert_reads(r#"["null","double"]"#, r#"["int","float"]"#);
    assert_reads(r#""long""#, r#"["int","long"]"#);
    assert_refused(
        r#""string""#,
        r#"["null","string"]"#,
        "the reader's string cannot read the writer's null",
    );
    assert_refused(
        r#"["null","string"]"#,
        r#"["null","string","int"]"#,
        "[null, string] cannot read the writer's int",
    );
}

#[test]
fn a_problem_inside_a_union_names_the_field() {
    let with = |zip: &str| {
        parcel(&[&field(
            "to",
            &format!(r#"["null",{}]"#, record("Address", &field("zip", &format!("{zip:?}")))),
        )])
    };
    assert_refused(&with("int"), &with("string"), "field 'zip' of 'post.Address'");
}

#[test]
fn a_union_branch_of_the_same_full_name_must_be_the_one_that_reads() {
    let writer = record("b.R", "");
    let reader = format!("[{},{}]", record("a.R", ""), record("b.R", ID));
    assert_refused(&reader, &writer, "field 'id' of 'b.R'");
}

#[test]
fn symbols_can_be_removed_only_if_the_reader_has_a_default() {
    let size = |rest: &str| format!(r#"{{"type":"enum","name":"Size","symbols":{rest}}}"#);
    assert_reads(&size(r#"["XL","L","S"]"#), &size(r#"["S","L"]"#));
    assert_reads(&size(r#"["S"],"default":"S""#), &size(r#"["S","L"]"#));
    assert_refused(
        &size(r#"["S"]"#),
        &size(r#"["S","L","XL"],"default":"S""#),
        "lacks the writer's symbols L, XL",
    );
}

#[test]
fn a_renamed_field_needs_an_alias() {
    let renamed = r#"{"name":"key","type":"long","aliases":["id"]}"#;
    assert_reads(&parcel(&[renamed]), &parcel(&[ID]));
    assert_refused(&parcel(&[ID]), &parcel(&[renamed]), "field 'id'");
    assert_refused(
        &parcel(&[renamed]),
        &parcel(&[ID, &field("key", r#""long""#)]),
        "several fields of the writer",
    );
}

#[test]
fn a_renamed_type_needs_an_alias_but_another_namespace_does_not() {
    for body in
        [r#""type":"record","fields":[]"#, r#""type":"enum","symbols":["A"]"#, r#""type":"fixed","size":1"#]
    {
        let named =
            |name: &str, aliases: &str| format!(r#"{{{body},"name":"{name}","aliases":[{aliases}]}}"#);
        let writer = named("post.Old", "");
        assert_refused(&named("post.New", ""), &writer, "keep the name, or add the alias 'post.Old'");
        assert_refused(&named("mail.New", r#""Old""#), &writer, "add the alias 'post.Old'");
        assert_reads(&named("post.New", r#""Old""#), &writer);
        assert_reads(&format!(r#"["null",{}]"#, named("mail.New", r#""post.Old""#)), &writer);
        assert_reads(&named("mail.Old", ""), &writer);
    }
}

#[test]
fn a_fixed_type_keeps_its_size() {
    let seal = |size: u8| format!(r#"{{"type":"fixed","name":"Seal","size":{size}}}"#);
    assert_refused(&seal(8), &seal(4), "8 bytes for the reader and 4 for the writer");
}

#[test]
fn logical_types_docs_and_properties_do_not_count() {
    assert_reads(r#"{"type":"long","logicalType":"timestamp-millis"}"#, r#"{"type":"int","x":1}"#);
}

#[test]
fn recursive_types_are_compared_once() {
    let list =
        |value: &str| record("Node", &[field("next", r#"["null","Node"]"#), field("value", value)].join(","));
    assert_reads(&list(r#""long""#), &list(r#""int""#));
    assert_refused(&list(r#""int""#), &list(r#""long""#), "field 'value' of 'Node'");
}

#[test]
fn a_change_inside_a_reference_counts() {
    let with = |address: &str| parse_with(&parcel(&[&field("to", r#""geo.Address""#)]), &[address]).unwrap();
    let problems =
        with(&record("geo.Address", ID)).problems_reading(&with(&record("geo.Address", "")), Policy::Strict);
    assert_contains(&problems[0], "field 'id' of 'geo.Address'");
}

#[test]
fn the_work_and_the_list_of_problems_are_bounded() {
    let wide = record("R", &repeated(500, |index| field(&format!("f{index}"), r#""int""#)));
    assert_eq!(problems(&wide, &record("R", "")).len(), 50);

    // One wide record is compared with each of many others.
    let wide =
        record("R", &repeated(1500, |index| format!(r#"{{"name":"f{index}","type":"int","default":0}}"#)));
    let many = format!("[{}]", repeated(1500, |index| record(&format!("n{index}.R"), "")));
    assert_refused(&wide, &many, "takes more than 2000000 steps");
}
