//! The cases of the matrix, and their outcomes.

use strandline_schema::Schema;

use super::samples::Sample;
use super::sdk;
use super::types::{self, Body, Wrapper};

/// The names of a body's fields. A flattened enum fails at `other_value` if Avro has stored a null for that.
const FIELDS: [&str; 4] = ["the_value", "theValue", "other_value", "otherValue"];

pub struct Case {
    pub schema: Schema,
    pub body: Body,
    pub written: Wrapper,
    pub expected: Wrapper,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    Identical,
    /// Equal, but printed otherwise, as `19.9` for `19.90`.
    Equal,
    FailsAtField,
    FailsElsewhere,
    Different,
}

impl Outcome {
    pub fn letter(self) -> char {
        match self {
            Outcome::Identical => '=',
            Outcome::Equal => '~',
            Outcome::FailsAtField => 'f',
            Outcome::FailsElsewhere => '?',
            Outcome::Different => 'X',
        }
    }
}

/// Returns the cases of one sample: each body in each wrapper, with the value and without it.
pub fn of(sample: &Sample) -> Vec<Case> {
    let mut cases = Vec::new();
    let present = types::bodies(Some(&sample.written)).into_iter().zip(types::bodies(Some(&sample.expected)));
    for (written, body) in present {
        let schema = sample.schema(&body);
        let mut pairs: Vec<_> = types::wrappers(&written).into_iter().zip(types::wrappers(&body)).collect();
        let absent = types::bodies(None).into_iter().find(|absent| absent.variant() == body.variant());
        // An absent body and a body with an absent field are the same record, so each body has only one of them.
        let without_value = absent.map_or_else(types::empty_wrappers, |absent| types::wrappers(&absent));
        pairs.extend(without_value.into_iter().map(|wrapper| (wrapper.clone(), wrapper)));
        for (written, expected) in pairs {
            cases.push(Case { schema: schema.clone(), body: body.clone(), written, expected });
        }
    }
    cases
}

impl Case {
    /// Writes the record, and selects the types that read it.
    pub fn write(&self, sample: &Sample) -> Result<Vec<u8>, String> {
        sample.expected.select();
        self.body.select();
        self.expected.select();
        sdk::write(&self.schema, &serde_json::to_string(&self.written).unwrap())
    }

    pub fn round_trip(&self, sample: &Sample) -> Result<Wrapper, String> {
        sdk::read(&self.schema, &self.write(sample)?)
    }

    pub fn judge(&self, result: &Result<Wrapper, String>) -> Outcome {
        match result {
            Ok(read) if *read != self.expected => Outcome::Different,
            Ok(read) if format!("{read:?}") == format!("{:?}", self.expected) => Outcome::Identical,
            Ok(_) => Outcome::Equal,
            Err(error) if FIELDS.iter().any(|field| error.contains(field)) => Outcome::FailsAtField,
            Err(_) => Outcome::FailsElsewhere,
        }
    }
}

/// Prints a line for each sample, for `record-releases`. A run of equal outcomes is their letter and their number.
#[test]
#[ignore = "prints test data"]
fn print_outcomes() {
    for sample in super::samples::all() {
        let letters: Vec<char> =
            of(&sample).iter().map(|case| case.judge(&case.round_trip(&sample)).letter()).collect();
        let runs: Vec<String> =
            letters.chunk_by(|a, b| a == b).map(|run| format!("{}{}", run[0], run.len())).collect();
        println!("outcomes\t{}\t{}", sample.name(), runs.join(" "));
    }
}
