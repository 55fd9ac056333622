//! Roles in a backup. Sessions are never saved: people log in to a restored cluster again.

use super::{Report, count, is_refused};
use crate::failure::Failure;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use strandline_client::{Admin, Error, Role};
use strandline_metadata::inventory::StateKind;
use strandline_metadata::version::ROLES_SINCE;

/// Most roles that a warning names.
const NAMED: usize = 20;

/// A role with its members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoleBackup {
    name: String,
    users: BTreeSet<String>,
    provider_groups: BTreeSet<String>,
}

impl From<Role> for RoleBackup {
    fn from(role: Role) -> Self {
        RoleBackup { name: role.name, users: role.users, provider_groups: role.provider_groups }
    }
}

impl RoleBackup {
    fn role(&self) -> Role {
        let mut role = Role::new(self.name.as_str());
        role.users.clone_from(&self.users);
        role.provider_groups.clone_from(&self.provider_groups);
        role
    }
}

/// Saves the roles, or notes that this is not allowed.
pub async fn save(admin: &Admin, report: &mut Report) -> Result<(), Failure> {
    match admin.list_roles().await {
        Ok(roles) => report.manifest.access.roles = roles.into_iter().map(RoleBackup::from).collect(),
        Err(error) if is_refused(&error) => report.note_refusal(StateKind::Roles, "roles", &error),
        Err(error) => return Err(error.into()),
    }
    Ok(())
}

/// Returns a warning if the backup has roles and the cluster cannot store any.
pub async fn warn_of_old_cluster(admin: &Admin, saved: &[RoleBackup]) -> Result<Vec<String>, Failure> {
    let needed = ROLES_SINCE.0;
    if saved.is_empty() || admin.metadata_version_in_use().await?.is_some_and(|version| version >= needed) {
        return Ok(Vec::new());
    }
    let all: Vec<&RoleBackup> = saved.iter().collect();
    Ok(vec![format!(
        "{} and the ACLs for roles cannot be restored, because the cluster is below metadata version {needed}; upgrade \
         all nodes and run `strandline cluster upgrade` before a restore",
        named(&all)
    )])
}

/// Creates the roles that the cluster lacks, and returns warnings about those that then differ from the backup. A role
/// that exists keeps its members, because the backup may name people who were removed on purpose.
pub async fn restore(admin: &Admin, saved: &[RoleBackup]) -> Result<Vec<String>, Failure> {
    let of_version = warn_of_old_cluster(admin, saved).await?;
    if saved.is_empty() || !of_version.is_empty() {
        return Ok(of_version);
    }
    match create_missing(admin, saved).await {
        Ok(warnings) => Ok(warnings),
        Err(error) if is_refused(&error) => Ok(vec![format!("the roles could not be restored: {error}")]),
        Err(error) => Err(error.into()),
    }
}

async fn create_missing(admin: &Admin, saved: &[RoleBackup]) -> Result<Vec<String>, Error> {
    let before = read(admin).await?;
    let mut refusal = None;
    for role in saved.iter().filter(|role| !before.contains_key(&role.name)) {
        match admin.put_role(&role.role()).await {
            Ok(()) => {}
            // One role that the cluster refuses must not cost the others.
            Err(error) if is_refused(&error) && !error.is_access_denied() => {
                refusal = refusal.or(Some(error))
            }
            Err(error) => return Err(error),
        }
    }
    Ok(differences(saved, &read(admin).await?, refusal))
}

async fn read(admin: &Admin) -> Result<BTreeMap<String, RoleBackup>, Error> {
    let roles = admin.list_roles().await?;
    Ok(roles.into_iter().map(|role| (role.name.clone(), role.into())).collect())
}

fn differences(
    saved: &[RoleBackup],
    found: &BTreeMap<String, RoleBackup>,
    refusal: Option<Error>,
) -> Vec<String> {
    let unequal = saved.iter().filter(|role| found.get(&role.name) != Some(*role));
    let (changed, missing): (Vec<_>, Vec<_>) = unequal.partition(|role| found.contains_key(&role.name));
    let mut warnings = Vec::new();
    if !missing.is_empty() {
        let reason = refusal.map(|error| format!(": {error}")).unwrap_or_default();
        warnings.push(format!("{} could not be restored{reason}", named(&missing)));
    }
    if !changed.is_empty() {
        warnings.push(format!(
            "the cluster already has {} with other members than in the backup; these members stay, and get the \
             restored ACLs",
            named(&changed)
        ));
    }
    warnings
}

/// Returns a text such as "2 roles (a, b)".
fn named(roles: &[&RoleBackup]) -> String {
    let mut names: Vec<&str> = roles.iter().take(NAMED).map(|role| role.name.as_str()).collect();
    if roles.len() > NAMED {
        names.push("…");
    }
    format!("{} ({})", count(roles.len(), "role"), names.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::AccessBackup;

    #[test]
    fn a_backup_without_roles_has_the_form_of_earlier_releases() {
        let earlier = r#"{"users":["alice"],"rules":[]}"#;
        let read: AccessBackup = serde_json::from_str(earlier).unwrap();
        assert_eq!(read.roles, []);
        assert_eq!(serde_json::to_string(&read).unwrap(), earlier);
    }

    #[test]
    fn a_missing_role_and_one_with_other_members_are_named() {
        let saved = ["same", "other", "missing"].map(|name| RoleBackup::from(Role::new(name).user("alice")));
        let found = [saved[0].clone(), Role::new("other").user("bob").into()];
        let found = found.into_iter().map(|role| (role.name.clone(), role)).collect();
        let warnings = differences(&saved, &found, None);
        assert_eq!(warnings[0], "1 role (missing) could not be restored");
        assert!(warnings[1].contains("1 role (other) with other members"), "{warnings:?}");
        assert!(differences(&saved[..1], &found, None).is_empty());
    }
}
