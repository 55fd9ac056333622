//! Checks the change from one observed state of the agreed registry to the next.
//!
//! Several commands may be between the two, in an unknown order. A new version therefore passes if some order
//! allows it: under the level before or after, and with or without the versions that were deleted meanwhile.

use super::{Schemas, violated};
use crate::history::registry::{GLOBAL_CONTEXT, Request, Subject, TinySchema};
use crate::invariants::Check;
use crate::observe::{RegistryView, VersionView};
use std::collections::{BTreeMap, BTreeSet};

/// The fewest Raft entries that can hide a level: one sets it, one registers, one replaces it. Each is proposed by a
/// node that has applied the one before.
const ENTRIES_HIDING_A_LEVEL: u64 = 3;

type Versions = BTreeMap<u32, VersionView>;

pub(super) struct Change<'a> {
    pub before: &'a RegistryView,
    pub after: &'a RegistryView,
    pub index_before: u64,
    pub index: u64,
}

fn versions<'a>(registry: &'a RegistryView, subject: &Subject) -> &'a Versions {
    static NONE: Versions = BTreeMap::new();
    registry.subjects.get(subject).unwrap_or(&NONE)
}

fn schema(registry: &RegistryView, subject: &Subject, version: &VersionView) -> Option<TinySchema> {
    registry.schemas.get(&(subject.context.clone(), version.id))?.tiny
}

/// The scopes whose level may count for a subject, the narrowest first.
fn scopes(subject: &Subject) -> [Subject; 3] {
    [subject.clone(), Subject::new(&subject.context, ""), Subject::new(GLOBAL_CONTEXT, "")]
}

/// Whether `level` allows `new` to follow `old`.
fn allows(level: &str, new: &TinySchema, old: &TinySchema) -> bool {
    match level.trim_end_matches("_TRANSITIVE") {
        "BACKWARD" => new.reads(old),
        "FORWARD" => old.reads(new),
        "FULL" => new.reads(old) && old.reads(new),
        _ => true,
    }
}

impl Schemas {
    pub(super) fn check_change(&mut self, change: &Change<'_>) -> Check {
        self.check_ids(change)?;
        self.check_references(change)?;
        let subjects: BTreeSet<&Subject> =
            change.before.subjects.keys().chain(change.after.subjects.keys()).collect();
        for subject in subjects {
            let before = versions(change.before, subject);
            let after = versions(change.after, subject);
            for (number, old) in before {
                self.check_old_version(change, subject, *number, old)?;
            }
            for (number, new) in after {
                let is_new =
                    before.get(number).is_none_or(|old| old.id != new.id || old.deleted && !new.deleted);
                if is_new && !self.is_imported(subject, *number, new) {
                    self.check_number(change, subject, *number)?;
                    self.check_compatibility(change, subject, *number)?;
                }
            }
        }
        Ok(())
    }

    fn is_imported(&self, subject: &Subject, number: u32, version: &VersionView) -> bool {
        self.imported_versions.contains(&(subject.clone(), number, version.id))
    }

    /// Rule 1.
    fn check_ids(&mut self, &Change { after, index, .. }: &Change<'_>) -> Check {
        let mut ids = BTreeMap::new();
        for (key @ (context, id), schema) in &after.schemas {
            self.means(key.clone(), schema.tiny, &|| format!("at index {index}"))?;
            if let Some(other) = ids.insert((context, schema.tiny), id) {
                let schema = schema.tiny;
                return violated(format!(
                    "at index {index}, {schema:?} has the ids {other} and {id} in context {context}"
                ));
            }
        }
        Ok(())
    }

    /// Rule 4: each version has its schema and all that it refers to, and a living one refers to no deleted one.
    fn check_references(&self, &Change { after, index, .. }: &Change<'_>) -> Check {
        for (subject, all) in &after.subjects {
            for (number, version) in all {
                let place = || format!("at index {index}, version {number} of {subject:?}");
                let Some(schema) = after.schemas.get(&(subject.context.clone(), version.id)) else {
                    return violated(format!("{} has id {}, which does not exist", place(), version.id));
                };
                for (target, wanted) in &schema.references {
                    if versions(after, target)
                        .get(wanted)
                        .is_none_or(|found| found.deleted && !version.deleted)
                    {
                        return violated(format!(
                            "{} refers to version {wanted} of {target:?}, which is deleted",
                            place()
                        ));
                    }
                }
            }
        }
        Ok(())
    }

    /// Rule 2: only deletions change a version, and imports take back its mark.
    fn check_old_version(
        &self,
        change: &Change<'_>,
        subject: &Subject,
        number: u32,
        old: &VersionView,
    ) -> Check {
        let new = versions(change.after, subject).get(&number);
        let has_same_schema = |new: &&VersionView| {
            new.id == old.id && schema(change.after, subject, new) == schema(change.before, subject, old)
        };
        let is_explained = match new.filter(has_same_schema) {
            Some(new) if new.deleted == old.deleted => true,
            Some(new) if new.deleted => self.may_be_deleted(subject, number, false),
            Some(new) if self.is_imported(subject, number, new) => true,
            _ => self.may_be_deleted(subject, number, true),
        };
        match is_explained {
            true => Ok(()),
            false => violated(format!(
                "version {number} of {subject:?} was {old:?} and is {new:?} at index {}, or has another schema, \
                 although nobody asked for that",
                change.index
            )),
        }
    }

    /// Rule 4: a new version follows the highest one.
    fn check_number(&self, change: &Change<'_>, subject: &Subject, number: u32) -> Check {
        let before = versions(change.before, subject);
        let after = versions(change.after, subject);
        let may_be_removed = |number: u32| self.may_be_deleted(subject, number, true);
        let follows = |last: u32| {
            last == 0 || before.contains_key(&last) || after.contains_key(&last) || may_be_removed(last)
        };
        let is_highest = before.range(number..).all(|(higher, _)| may_be_removed(*higher));
        match number.checked_sub(1).is_some_and(follows) && is_highest {
            true => Ok(()),
            false => violated(format!(
                "at index {}, {subject:?} got version {number} after the versions {:?}",
                change.index,
                before.keys()
            )),
        }
    }

    /// Rule 3.
    fn check_compatibility(&self, change: &Change<'_>, subject: &Subject, number: u32) -> Check {
        let before = versions(change.before, subject);
        let after = versions(change.after, subject);
        let Some(new) = schema(change.after, subject, &after[&number]) else { return Ok(()) };
        let older = |registry: &RegistryView, (number, version): (&u32, &VersionView)| {
            Some((*number, schema(registry, subject, version)?))
        };
        let living = after.range(..number).filter(|(_, version)| !version.deleted);
        let living: BTreeMap<u32, TinySchema> = living.filter_map(|one| older(change.after, one)).collect();
        let Some((latest, _)) = living.last_key_value() else { return Ok(()) };
        // Any of these may have been the latest one, and deleted afterwards.
        let may_have_counted = |number: u32| match (before.get(&number), after.get(&number)) {
            (Some(old), _) if !old.deleted => older(change.before, (&number, old)),
            (old, Some(marked)) if old != Some(marked) => older(change.after, (&number, marked)),
            _ => None,
        };
        let candidates: Vec<(u32, TinySchema)> = (latest + 1..number).filter_map(may_have_counted).collect();
        let is_latest_unseen = !before.contains_key(&(number - 1)) && !after.contains_key(&(number - 1));
        let passes = |level: &&str| match level.ends_with("_TRANSITIVE") {
            true => living.values().all(|old| allows(level, &new, old)),
            false => {
                let mut last = candidates.iter().map(|(_, old)| old).chain([&living[latest]]);
                is_latest_unseen || last.any(|old| allows(level, &new, old))
            }
        };
        let levels = self.possible_levels(change, subject);
        match levels.iter().any(passes) {
            true => Ok(()),
            false => violated(format!(
                "at index {}, {subject:?} got version {number}, {new:?}, which the level {levels:?} does not allow \
                 after {living:?}",
                change.index
            )),
        }
    }

    /// The levels that may have been in force for a subject at some moment of a change. Each scope may have had its
    /// old or its new setting.
    fn possible_levels<'a>(&'a self, change: &Change<'a>, subject: &Subject) -> BTreeSet<&'a str> {
        let mut levels = BTreeSet::new();
        for scope in scopes(subject) {
            let own = [change.before, change.after]
                .map(|registry| registry.levels.get(&scope).map(|level| &**level));
            levels.extend(own.into_iter().flatten());
            if change.index - change.index_before >= ENTRIES_HIDING_A_LEVEL {
                levels.extend(self.open.values().filter_map(|(request, _)| match request {
                    Request::SetLevel { scope: changed, level } if *changed == scope => Some(*level),
                    _ => None,
                }));
            }
            if own.iter().all(Option::is_some) {
                return levels;
            }
        }
        levels.insert("BACKWARD");
        levels
    }
}
