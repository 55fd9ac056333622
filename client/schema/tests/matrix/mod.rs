//! A typed record reads back equal, or a call fails and names the field: for each kind of field, in each format, and
//! behind each of serde's attributes. The outcomes of the releases are test data, which `record-releases` writes.

mod cases;
mod samples;
pub mod sdk;
pub mod types;

use std::collections::BTreeMap;

use strandline_schema::SchemaType;

use cases::Outcome;
use samples::Sample;
use types::{Field, Wrapper};

const RELEASES: [(&str, &str); 2] =
    [("bbe54b1", include_str!("bbe54b1.tsv")), ("e06956c7", include_str!("e06956c7.tsv"))];

/// Returns the letters of a release's outcomes for a sample.
fn released(outcomes: &str, sample: &Sample) -> Vec<char> {
    let prefix = format!("{}\t", sample.name());
    let runs = outcomes.lines().find_map(|line| line.strip_prefix(&prefix));
    let runs = runs.unwrap_or_else(|| panic!("{prefix}is a new sample; run record-releases"));
    let letters = runs.split(' ').map(|run| run[..1].repeat(run[1..].parse().unwrap()));
    letters.collect::<String>().chars().collect()
}

/// Whether a case has an absent part whose field is null in Avro and accepts null. The present part is the same record.
fn is_null_for_any_value(sample: &Sample, expected: &Wrapper) -> bool {
    sample.format == SchemaType::Avro
        && matches!(sample.expected, Field::Json(_))
        && types::empty_wrappers().contains(expected)
}

/// Returns the faults of one format's cases, and prints the number of each outcome.
fn faults(format: SchemaType) -> Vec<String> {
    let mut faults = Vec::new();
    let mut counts: BTreeMap<&str, BTreeMap<char, usize>> = BTreeMap::new();
    for sample in samples::all().iter().filter(|sample| sample.format == format) {
        let cases = cases::of(sample);
        let [older, newer] = RELEASES.map(|(_, outcomes)| released(outcomes, sample));
        assert_eq!(
            [older.len(), newer.len()],
            [cases.len(); 2],
            "the cases have changed; run record-releases"
        );
        for (index, case) in cases.iter().enumerate() {
            let result = case.round_trip(sample);
            let outcome = case.judge(&result);
            let letters = [older[index], newer[index], outcome.letter()];
            for (version, letter) in [RELEASES[0].0, RELEASES[1].0, "this"].into_iter().zip(letters) {
                *counts.entry(version).or_default().entry(letter).or_default() += 1;
            }
            let is_right = match letters {
                [_, '=', _] | ['=', 'f' | '?' | 'X', _] => outcome == Outcome::Identical,
                ['=' | '~', _, _] | [_, '~', _] => matches!(outcome, Outcome::Identical | Outcome::Equal),
                [_, _, 'X'] => is_null_for_any_value(sample, &case.expected),
                _ => outcome != Outcome::FailsElsewhere,
            };
            if !is_right {
                faults.push(format!(
                    "{}: {letters:?} {:?} is read as {result:?}",
                    sample.name(),
                    case.expected
                ));
            }
        }
    }
    println!("{format}: {counts:?}");
    faults
}

#[track_caller]
fn assert_none(faults: &[String]) {
    assert!(faults.is_empty(), "{} faults:\n{}", faults.len(), faults.join("\n"));
}

#[test]
fn avro_records_read_back_equal_or_fail_at_the_field() {
    assert_none(&faults(SchemaType::Avro));
}

#[test]
fn protobuf_records_read_back_equal_or_fail_at_the_field() {
    assert_none(&faults(SchemaType::Protobuf));
}

#[test]
fn json_schema_records_read_back_equal_or_fail_at_the_field() {
    assert_none(&faults(SchemaType::Json));
}

#[test]
fn the_reader_agrees_with_serde_json_on_the_decoded_record_unless_that_is_wrong() {
    let mut faults = Vec::new();
    let mut compared = 0;
    for sample in samples::all() {
        for case in cases::of(&sample) {
            let Ok(body) = case.write(&sample) else { continue };
            let json = case.schema.decode(&body).unwrap().json;
            let Ok(reference) = serde_json::from_str::<Wrapper>(&json) else { continue };
            let read = sdk::read::<Wrapper>(&case.schema, &body);
            let is_corrected =
                reference != case.expected && !read.as_ref().is_ok_and(|read| *read != case.expected);
            if !is_corrected && read.as_ref() != Ok(&reference) {
                faults.push(format!("{}: {reference:?} is read as {read:?}", sample.name()));
            }
            compared += 1;
        }
    }
    assert_none(&faults);
    assert!(compared > 10_000, "only {compared} cases were compared");
}
