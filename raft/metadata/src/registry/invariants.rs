//! Invariants of the registry.

use super::{MAX_NUMBER, Registry, Scope};

impl Registry {
    /// Checks the invariants of a registry at Raft index `index`. The error names the broken one.
    ///
    /// * Ids and versions are 1 to [`MAX_NUMBER`], and no id is above the largest one of its context.
    /// * Every version has its schema, and every schema has a version.
    /// * Every reference names a version that exists.
    /// * Every subject has a valid name, a context, and a version, setting or mode.
    pub fn check(&self, index: u64) -> Result<(), String> {
        for (name, context) in self.contexts.iter() {
            if context.max_id > MAX_NUMBER || context.changed_at.max(context.subject_removed_at) > index {
                return Err(format!(
                    "context {name} has an id out of range, or a change after the image's index"
                ));
            }
        }
        for (subject, state) in self.subjects.iter() {
            subject.check()?;
            let is_empty = state.versions.is_empty() && state.scope == Scope::default();
            if is_empty || state.changed_at > index || !self.contexts.contains_key(&subject.context) {
                return Err(format!(
                    "subject {subject} is empty, has no context, or a change after the image's index"
                ));
            }
            for (number, version) in state.versions.iter() {
                if !(1..=MAX_NUMBER).contains(number) || self.schema(&subject.context, version.id).is_none() {
                    return Err(format!(
                        "version {number} of subject {subject} is out of range or has no schema"
                    ));
                }
            }
        }
        for (key, schema) in self.schemas.iter() {
            let context = &key.context;
            let id = key.id;
            let max_id = self.contexts.get(context).map_or(0, |context| context.max_id);
            if !(1..=max_id).contains(&id) || self.holders(key).next().is_none() {
                return Err(format!("schema {id} of context {context} is out of range or has no version"));
            }
            if let Some(lost) =
                schema.references.iter().find(|r| self.version(&r.target(context), r.version).is_none())
            {
                return Err(format!(
                    "schema {id} of context {context} refers to {}, which is missing",
                    lost.name
                ));
            }
        }
        Ok(())
    }
}
