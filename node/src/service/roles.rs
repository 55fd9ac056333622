//! Changes of roles, and what the roles mean for new access rules. The fronts check the permission on the cluster.

use super::Caller;
use super::cluster::check_version;
use crate::error::ServeError;
use std::sync::Arc;
use strandline_metadata::roles::{ROLE_PREFIX, RoleChange, RoleEdit, RoleMembers};
use strandline_metadata::version::ROLES_SINCE;
use strandline_metadata::{Acl, Command, Image, Rejection};

impl Caller {
    /// Creates a role or changes its members.
    pub async fn alter_role(&self, change: RoleChange) -> Result<(), ServeError> {
        let image = self.roles_image().await?;
        change.check().map_err(ServeError::Rejected)?;
        if change.new_members().is_none() && !image.roles.contains_key(&change.role) {
            return Err(unknown_role(&change.role));
        }
        self.alter_access(Command::AlterRoles { changes: vec![change] }).await
    }

    /// Removes a role and its rules. Returns the number of removed rules.
    pub async fn delete_role(&self, name: &str, keep_rules: bool) -> Result<u32, ServeError> {
        let image = self.roles_image().await?;
        let principal = format!("{ROLE_PREFIX}{name}");
        let exists = image.roles.contains_key(name);
        // An earlier attempt may have removed only the role.
        let has_rules = !keep_rules && image.acls.iter().any(|acl| *acl.principal == *principal);
        if !exists && !has_rules {
            return Err(unknown_role(name));
        }
        if exists {
            let change = RoleChange { role: name.into(), edit: RoleEdit::Delete };
            self.alter_access(Command::AlterRoles { changes: vec![change] }).await?;
        }
        if !has_rules {
            return Ok(0);
        }
        let rules = self.removable_rules(&image, &principal);
        match self.remove_rules(&rules).await {
            Ok(()) => Ok(rules.len() as u32),
            Err(error) if !exists => Err(error),
            Err(error) => Err(ServeError::ProposalUnknown(format!(
                "role {name} is removed, but its ACLs may still be there: {error}; run the command again"
            ))),
        }
    }

    async fn roles_image(&self) -> Result<Arc<Image>, ServeError> {
        let image = self.service.newest_image().await?;
        check_version(&image, "roles", ROLES_SINCE)?;
        Ok(image)
    }
}

/// Returns the changes that take a user out of all its roles.
pub fn leaving_roles(image: &Image, user: &str) -> Vec<RoleChange> {
    let member = RoleMembers { users: [Arc::from(user)].into(), ..RoleMembers::default() };
    let roles = image.roles.iter().filter(|(_, members)| members.users.contains(user));
    roles.map(|(role, _)| RoleChange { role: role.clone(), edit: RoleEdit::Remove(member.clone()) }).collect()
}

/// Refuses a rule for a role while the cluster has no roles yet, and a new rule that takes a role for a user.
///
/// A program that knows only users turns the role `x` into `User:Role:x`. Tokens and certificates may name such a user,
/// so the rule is refused only where that role exists.
pub fn check_role_of_rule(image: &Image, acl: &Acl) -> Result<(), ServeError> {
    if acl.role().is_some() {
        return check_version(image, "ACLs for roles", ROLES_SINCE);
    }
    let Some(role) = acl.principal.strip_prefix("User:").and_then(|user| user.strip_prefix(ROLE_PREFIX))
    else {
        return Ok(());
    };
    if image.roles.contains_key(role) && !image.acls.contains(acl) {
        return Err(ServeError::Rejected(Rejection::Invalid(format!(
            "{} names a user, and not the role {role}; use the principal {ROLE_PREFIX}{role}, or --role",
            acl.principal
        ))));
    }
    Ok(())
}

fn unknown_role(name: &str) -> ServeError {
    ServeError::Rejected(Rejection::Invalid(format!(
        "there is no role {name}; `strandline role list` shows all"
    )))
}
