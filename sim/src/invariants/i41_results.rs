//! I41: an application finds its state after a switch, a promotion or a restore. Source: hazards 21, 55, 56, 58 and 59 in
//! hazards.md, KIP-447.
//!
//! The application turns each input into one output, with its group's offsets in the same transactions.
//!
//! * Every input below the group's offset has its output, and none has two.
//! * The schema id of each input names the schema with which it was written.
//! * A switch or rejoin undoes no change of users, rules, quotas or topic settings.
//! * A copy of a compacted topic has the same live keys, or `status` and `verify` both say that it may not.
//!
//! Exceptions that correct clusters need:
//! * After a promotion or a restore, each input from the group's offset on is processed once more.
//! * A promotion may lose the newest schemas. Their ids are unknown from then on, and never name another schema.

use super::i28_backup::Log;
use super::{Check, named};
use crate::history::{Attempt, Tp};
use crate::observe::Facts;
use std::collections::{BTreeMap, BTreeSet};

named!("I41-results");

/// Reports a violation that an action of the run has seen directly.
pub fn broken(what: String) -> Check {
    violated(what)
}

/// The application's state in a cluster or a backup. The offsets were read before the logs.
#[derive(Clone, Debug, Default)]
pub struct ApplicationState {
    pub offsets: BTreeMap<Tp, i64>,
    pub inputs: BTreeMap<Tp, Log>,
    /// An output has the attempt of its input.
    pub outputs: BTreeMap<Tp, Log>,
    /// The texts of the registry's schemas, by id.
    pub schemas: BTreeMap<u32, String>,
}

struct Input<'a> {
    tp: &'a Tp,
    offset: i64,
    attempt: Attempt,
    group_offset: i64,
    outputs: usize,
}

impl ApplicationState {
    fn each_input(&self) -> Vec<Input<'_>> {
        let mut counts = BTreeMap::<_, usize>::new();
        let mut inputs = Vec::new();
        for record in self.outputs.values().flat_map(|log| log.records.values()) {
            *counts.entry(record.attempt).or_default() += 1;
        }
        for (tp, log) in &self.inputs {
            let group_offset = self.offsets.get(tp).copied().unwrap_or(0);
            inputs.extend(log.records.iter().filter_map(|(offset, record)| {
                let outputs = counts.get(&record.attempt).copied().unwrap_or(0);
                Some(Input { tp, offset: *offset, attempt: record.attempt?, group_offset, outputs })
            }));
        }
        inputs
    }
}

/// A schema that a client has registered.
#[derive(Clone, Debug)]
pub struct WriterSchema {
    pub id: u32,
    /// A quoted field name that no other schema has.
    pub field: String,
    pub registered_us: u64,
}

/// The schemas of the inputs, and the effects that losses may have had.
#[derive(Debug, Default)]
pub struct ApplicationResults {
    pub schemas: BTreeMap<Attempt, WriterSchema>,
    /// The fields of schemas that a promotion has lost.
    lost_schemas: BTreeSet<String>,
    /// The inputs that may have more than one output, with the largest number.
    repeats: BTreeMap<Attempt, usize>,
}

impl ApplicationResults {
    /// Records the state after a promotion or a restore, before the application has started there. Schemas that were
    /// registered before `safe_until_us` must have survived.
    pub fn accept_loss(&mut self, snapshot: &ApplicationState, safe_until_us: u64) {
        for input in snapshot.each_input() {
            if input.offset >= input.group_offset && input.outputs > 0 {
                *self.repeats.entry(input.attempt).or_insert(1) += 1;
            }
        }
        let recent = self.schemas.values().filter(|schema| schema.registered_us >= safe_until_us);
        let lost = recent.filter(|schema| !snapshot.schemas.contains_key(&schema.id));
        self.lost_schemas.extend(lost.map(|schema| schema.field.clone()));
    }

    /// Checks outputs and schemas. `place` names the cluster or backup.
    pub fn check(&self, place: &str, snapshot: &ApplicationState) -> Check {
        for Input { tp, offset, attempt, group_offset, outputs } in snapshot.each_input() {
            let allowed = usize::from(offset < group_offset)..=*self.repeats.get(&attempt).unwrap_or(&1);
            if !allowed.contains(&outputs) {
                return violated(format!(
                    "in {place}, the group is at {group_offset} of {tp}, and {attempt:?} at {offset} has {outputs} outputs"
                ));
            }
            let Some(WriterSchema { id, field, .. }) = self.schemas.get(&attempt) else { continue };
            let found = snapshot.schemas.get(id);
            if !found.map_or_else(|| self.lost_schemas.contains(field), |text| text.contains(field)) {
                return violated(format!(
                    "{attempt:?} at {offset} of {tp} was written with the field {field}, but in {place} its schema \
                     {id} is {found:?}"
                ));
            }
        }
        Ok(())
    }
}

/// Checks that a cluster has exactly the `wanted` facts.
pub fn check_facts(place: &str, found: &Facts, wanted: &Facts) -> Check {
    match wanted.keys().chain(found.keys()).find(|name| found.get(*name) != wanted.get(*name)) {
        Some(name) => violated(format!(
            "{name} is {:?} in {place}, but the last change made it {:?}",
            found.get(name),
            wanted.get(name)
        )),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::link_ledger::made::log;
    use crate::invariants::testkit::tp;

    /// The inputs 1 and 2, at the offsets 0 and 1.
    fn snapshot(group_offset: i64, outputs: &[u64]) -> ApplicationState {
        let outputs: Vec<_> = (0..).zip(outputs.iter().copied()).collect();
        ApplicationState {
            offsets: [(tp(), group_offset)].into(),
            inputs: [(tp(), log(0..2, &[(0, 1), (1, 2)]))].into(),
            outputs: [(tp(), log(0..9, &outputs))].into(),
            schemas: BTreeMap::new(),
        }
    }

    #[test]
    fn an_input_below_the_offset_has_exactly_one_output() {
        let passes = |offset, outputs: &[u64]| {
            ApplicationResults::default().check("", &snapshot(offset, outputs)).is_ok()
        };
        assert!(passes(1, &[1]) && passes(1, &[1, 2]));
        assert!(!passes(2, &[1]) && !passes(2, &[1, 2, 2]));
    }

    #[test]
    fn a_loss_repeats_only_the_inputs_from_the_offset_on() {
        let mut results = ApplicationResults::default();
        results.accept_loss(&snapshot(1, &[1, 2]), 0);
        let passes = |outputs: &[u64]| results.check("", &snapshot(2, outputs)).is_ok();
        assert!(passes(&[1, 2, 2]));
        assert!(!passes(&[1, 2, 1, 2]) && !passes(&[1, 2, 2, 2]));
    }

    #[test]
    fn a_recent_schema_may_be_lost_but_not_replaced() {
        let mut results = ApplicationResults::default();
        let without = snapshot(0, &[]);
        results
            .schemas
            .insert(Attempt(1), WriterSchema { id: 7, field: "cents".to_owned(), registered_us: 5 });
        let with =
            |text: &str| ApplicationState { schemas: [(7, text.to_owned())].into(), ..without.clone() };
        results.accept_loss(&without, 6);
        assert!(results.check("", &with("cents")).is_ok() && results.check("", &without).is_err());
        results.accept_loss(&without, 5);
        assert!(results.check("", &without).is_ok() && results.check("", &with("age")).is_err());
    }

    #[test]
    fn a_fact_may_neither_return_nor_vanish() {
        let none = Facts::new();
        let one = Facts::from([("user ann".to_owned(), String::new())]);
        assert!(check_facts("", &one, &one).is_ok());
        assert!(check_facts("", &one, &none).is_err() && check_facts("", &none, &one).is_err());
    }
}
