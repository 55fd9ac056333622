//! Rules and filters. Those for subjects of the schema registry go in requests of their own.

use crate::exit::Failure;
use strandline_client::{AccessFilter, AccessRule, AclFilter, AclRule, Admin, Error};
pub use strandline_operations::AccessRule as Row;

#[derive(Debug, Default)]
pub struct Rules {
    pub general: Vec<AclRule>,
    pub subjects: Vec<AccessRule>,
}

#[derive(Debug, Default)]
pub struct Filters {
    pub general: Vec<AclFilter>,
    pub subjects: Vec<AccessFilter>,
}

impl Rules {
    pub fn is_empty(&self) -> bool {
        self.general.is_empty() && self.subjects.is_empty()
    }

    /// Returns the rules in their order, those for subjects last.
    pub fn rows(self) -> Vec<Row> {
        let general = self.general.into_iter().map(AccessRule::from);
        general.chain(self.subjects).map(Row::from).collect()
    }

    /// Returns filters that select exactly these rules.
    pub fn filters(&self) -> Filters {
        Filters {
            general: self.general.iter().map(AclFilter::from).collect(),
            subjects: self.subjects.iter().map(AccessFilter::from).collect(),
        }
    }

    /// Begins with the subjects, so that a cluster without a registry refuses before anything is done.
    pub async fn add(&self, admin: &Admin) -> Result<(), Failure> {
        if !self.subjects.is_empty() {
            admin.add_access_rules(&self.subjects).await?;
        }
        if !self.general.is_empty() {
            let added = admin.add_acls(&self.general).await;
            added.map_err(|error| second_failed(error, !self.subjects.is_empty(), "added"))?;
        }
        Ok(())
    }
}

impl Filters {
    pub async fn list(&self, admin: &Admin) -> Result<Rules, Failure> {
        let mut found = Rules::default();
        for filter in &self.general {
            found.general.extend(admin.list_acls(filter).await?);
        }
        for filter in &self.subjects {
            found.subjects.extend(admin.list_access_rules(filter).await?);
        }
        Ok(found)
    }

    /// Ends with the general rules, which may include the user's own permission to remove rules.
    pub async fn remove(&self, admin: &Admin, dry_run: bool) -> Result<Rules, Failure> {
        let mut removed = Rules::default();
        if !self.subjects.is_empty() {
            removed.subjects = admin.remove_access_rules(&self.subjects, dry_run).await?;
        }
        if !self.general.is_empty() {
            let has_changed = !dry_run && !removed.subjects.is_empty();
            let general = admin.remove_acls(&self.general, dry_run).await;
            removed.general = general.map_err(|error| second_failed(error, has_changed, "removed"))?;
        }
        Ok(removed)
    }
}

fn second_failed(error: Error, has_changed: bool, verb: &str) -> Failure {
    match has_changed {
        true => Failure::from(error)
            .context(format_args!("the ACLs for subjects were {verb}, but not the others")),
        false => error.into(),
    }
}
