//! Roles: named sets of users and of an identity provider's groups. Access rules name them as `Role:NAME`.
//!
//! A role holds no roles, and no rule denies something to one. Providers omit or shorten the claim with the groups, so
//! such a rule would fail open.

use crate::access::{check_blanks, check_name, invalid};
use crate::rejection::Rejection;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The beginning of a role's principal.
pub const ROLE_PREFIX: &str = "Role:";
/// Most roles.
pub const MAX_ROLES: usize = 10_000;
/// Most members of all roles together.
pub const MAX_ROLE_MEMBERS: usize = 100_000;
/// Most bytes in the names of the members of all roles together. So any change fits into one Raft entry.
pub const MAX_ROLE_MEMBER_BYTES: usize = 8 << 20;
/// Longest name of a role, in bytes.
pub const MAX_ROLE_NAME_BYTES: usize = 256;
/// Longest name of a provider's group, in bytes.
pub const MAX_PROVIDER_GROUP_BYTES: usize = 256;

/// The members of a role. It may have none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoleMembers {
    /// Names without `User:`. They need no credentials, because certificates and tokens name users too.
    pub users: BTreeSet<Arc<str>>,
    /// Compared exactly with the values of a token's claims.
    pub provider_groups: BTreeSet<Arc<str>>,
}

/// A change of one role.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoleChange {
    pub role: Arc<str>,
    pub edit: RoleEdit,
}

/// The ways to change a role. Repeating one has no further effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RoleEdit {
    /// Creates the role, or adds these members.
    Add(RoleMembers),
    /// Removes these members, if the role exists and has them.
    Remove(RoleMembers),
    /// Creates the role, or replaces its members.
    Replace(RoleMembers),
    /// Removes the role, if it exists. Its access rules stay.
    Delete,
}

impl RoleMembers {
    /// The names of the users, and then those of the groups.
    pub fn names(&self) -> impl Iterator<Item = &Arc<str>> {
        self.users.iter().chain(&self.provider_groups)
    }

    /// Refuses members that no client can be.
    pub fn check(&self) -> Result<(), Rejection> {
        for user in &self.users {
            check_name("a user name", user)?;
            check_blanks(user)?;
            if &**user == "*" {
                return invalid(
                    "a role names single users; for everybody, add an ACL for the user *".to_owned(),
                );
            }
            if user.starts_with(ROLE_PREFIX) {
                return invalid(format!("'{user}' is not a user, and a role holds no roles"));
            }
            if user.starts_with("User:") {
                return invalid(format!("a role names its users without User:, unlike '{user}'"));
            }
        }
        for group in &self.provider_groups {
            if group.is_empty() || group.len() > MAX_PROVIDER_GROUP_BYTES {
                return invalid(format!("a provider's group has 1 to {MAX_PROVIDER_GROUP_BYTES} bytes"));
            }
            check_name("a provider's group", group)?;
        }
        Ok(())
    }
}

impl RoleChange {
    /// Checks the names of the role and of its new members.
    pub fn check(&self) -> Result<(), Rejection> {
        check_role_name(&self.role)?;
        self.new_members().map_or(Ok(()), RoleMembers::check)
    }

    /// The members that the change puts into the role.
    pub fn new_members(&self) -> Option<&RoleMembers> {
        match &self.edit {
            RoleEdit::Add(members) | RoleEdit::Replace(members) => Some(members),
            RoleEdit::Remove(_) | RoleEdit::Delete => None,
        }
    }
}

/// Checks the name of a role, which has no `Role:` before it.
pub fn check_role_name(name: &str) -> Result<(), Rejection> {
    if name.is_empty() || name.len() > MAX_ROLE_NAME_BYTES {
        return invalid(format!("a role's name has 1 to {MAX_ROLE_NAME_BYTES} bytes"));
    }
    check_name("a role's name", name)?;
    if name != name.trim() {
        return invalid(format!("the role name '{name}' begins or ends with a blank; write it without"));
    }
    if name.contains('*') {
        return invalid(format!("'{name}' is not a role: roles have no patterns; name one role"));
    }
    if name.starts_with(ROLE_PREFIX) {
        return invalid(format!("a role's name is written without {ROLE_PREFIX}, unlike '{name}'"));
    }
    // The path of a URL cannot have them.
    if matches!(name, "." | "..") {
        return invalid(format!("a role cannot be called '{name}'; choose another name"));
    }
    Ok(())
}
