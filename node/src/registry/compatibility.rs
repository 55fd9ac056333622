//! The levels of compatibility: which versions a new schema is compared with, and in which direction.

use super::contract::Contract;
use super::error::{Code, RegistryError};
use super::settings::{EffectiveSettings, key};
use super::{Job, stored};
use strandline_metadata::registry::Subject;
use strandline_schema::Schema;

/// Most problems in a response.
const MAX_PROBLEMS: usize = 50;

/// A level of compatibility.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Level {
    pub name: &'static str,
    /// The new schema must read records of older versions.
    backward: bool,
    /// Older versions must read records of the new schema.
    forward: bool,
    /// All living versions count, not only the latest.
    transitive: bool,
}

impl Level {
    pub const DEFAULT: Level = Level::ALL[1];
    pub const ALL: [Level; 7] = [
        Level { name: "NONE", backward: false, forward: false, transitive: false },
        Level { name: "BACKWARD", backward: true, forward: false, transitive: false },
        Level { name: "BACKWARD_TRANSITIVE", backward: true, forward: false, transitive: true },
        Level { name: "FORWARD", backward: false, forward: true, transitive: false },
        Level { name: "FORWARD_TRANSITIVE", backward: false, forward: true, transitive: true },
        Level { name: "FULL", backward: true, forward: true, transitive: false },
        Level { name: "FULL_TRANSITIVE", backward: true, forward: true, transitive: true },
    ];

    /// The level of this name, in any letter case.
    pub fn named(name: &str) -> Option<Level> {
        Level::ALL.into_iter().find(|level| level.name.eq_ignore_ascii_case(name))
    }
}

/// Compares a schema with `versions` of a subject, the latest first, as far as the settings demand. Returns the
/// problems with the first version that has any.
pub(super) fn problems(
    job: &Job,
    subject: &Subject,
    settings: &EffectiveSettings,
    (new, contract): (&Schema, &Contract),
    versions: impl Iterator<Item = u32>,
) -> Result<Vec<String>, RegistryError> {
    let level = settings.level();
    let policy = settings.policy();
    if !level.backward && !level.forward {
        return Ok(Vec::new());
    }
    for number in versions {
        job.go_on()?;
        let (key, old) = stored::at(&job.image.registry, subject, number)?;
        if let Some(group) = settings.get(key::GROUP)
            && stored::contract(old)?.property(group) != contract.property(group)
        {
            continue;
        }
        let old = match job.parsed(&key, old) {
            Err(RegistryError::Refused(Code::InvalidSchema, why)) => {
                return Ok(vec![format!(
                    "version {number} cannot be compared, so delete it or set the level NONE: {why}"
                )]);
            }
            old => old?,
        };
        let mut found = Vec::new();
        if level.backward {
            let problems = new.problems_reading(&old, policy).into_iter();
            found.extend(problems.map(|why| format!("the new schema cannot read version {number}: {why}")));
        }
        if level.forward {
            let problems = old.problems_reading(new, policy).into_iter();
            found.extend(problems.map(|why| format!("version {number} cannot read the new schema: {why}")));
        }
        if !found.is_empty() || !level.transitive {
            found.truncate(MAX_PROBLEMS);
            return Ok(found);
        }
    }
    Ok(Vec::new())
}
