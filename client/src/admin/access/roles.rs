//! Roles: named sets of users and of an identity provider's groups, to which access rules give permissions.

use crate::admin::Admin;
use crate::call::{Effect, impl_call_response};
use crate::error::{Reason, Result};
use std::collections::BTreeSet;
use strandline_wire::v1;
use strandline_wire::v1::alter_role_request::Mode;

impl_call_response!(ListRolesResponse, DeleteRoleResponse);

/// A named set of users and of an identity provider's groups. Its members have the permissions of the rules for
/// `Role:NAME` ([`AccessRule::allow_role`](crate::AccessRule::allow_role)). A role only allows, and a rule that denies
/// something to a user still wins.
///
/// ```
/// use strandline_client::Role;
///
/// let role = Role::new("payments").user("billing").provider_group("/eng/payments");
/// assert_eq!(role.principal(), "Role:payments");
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Role {
    /// Name of the role, without `Role:`.
    pub name: String,
    /// Names of users, without `User:`. They may log in with a password, a certificate or a token.
    pub users: BTreeSet<String>,
    /// Groups exactly as a token names them, in the claims of `sasl.oauthbearer.groups.claim.name`.
    pub provider_groups: BTreeSet<String>,
}

impl Role {
    /// Creates a role without members.
    pub fn new(name: impl Into<String>) -> Self {
        Role { name: name.into(), users: BTreeSet::new(), provider_groups: BTreeSet::new() }
    }

    /// Adds a user.
    #[must_use]
    pub fn user(mut self, name: impl Into<String>) -> Self {
        self.users.insert(name.into());
        self
    }

    /// Adds a group of the identity provider.
    #[must_use]
    pub fn provider_group(mut self, name: impl Into<String>) -> Self {
        self.provider_groups.insert(name.into());
        self
    }

    /// Returns `Role:NAME`, as rules and their filters name the role.
    pub fn principal(&self) -> String {
        principal_of(&self.name)
    }

    fn wire(&self) -> v1::Role {
        v1::Role {
            name: self.name.clone(),
            users: self.users.iter().cloned().collect(),
            provider_groups: self.provider_groups.iter().cloned().collect(),
        }
    }

    fn parse(wire: v1::Role) -> Self {
        Role {
            name: wire.name,
            users: wire.users.into_iter().collect(),
            provider_groups: wire.provider_groups.into_iter().collect(),
        }
    }
}

pub(super) fn principal_of(role: &str) -> String {
    format!("Role:{role}")
}

impl Admin {
    /// Returns all roles, ordered by name. A cluster of a release without roles has none.
    ///
    /// # Errors
    /// `ACCESS_DENIED` unless this client may describe the cluster.
    pub async fn list_roles(&self) -> Result<Vec<Role>> {
        let mut roles: Vec<Role> = Vec::new();
        loop {
            let after = roles.last().map(|role| role.name.clone()).unwrap_or_default();
            let response = self.access("list roles".to_owned(), Effect::ReadOnly, |mut wire| {
                wire.list_roles(v1::ListRolesRequest { after: after.clone() })
            });
            let page = match response.await {
                Ok(response) => response.roles,
                // No role can exist while a node of that release is a member.
                Err(error) if error.reason() == Some(Reason::Unsupported) => Vec::new(),
                Err(error) => return Err(error),
            };
            if page.is_empty() {
                return Ok(roles);
            }
            roles.extend(page.into_iter().map(Role::parse));
        }
    }

    /// Creates a role, or replaces its members. Like each change of a role, this reaches open connections.
    ///
    /// # Errors
    /// `ACCESS_DENIED` unless this client may alter the cluster. `REJECTED` for an invalid name, beyond the cluster's
    /// limits, and before the cluster uses metadata version 15.
    pub async fn put_role(&self, role: &Role) -> Result<()> {
        self.alter_role(format!("set role {}", role.name), role, Mode::Replace).await
    }

    /// Creates a role, or adds these members to it.
    ///
    /// # Errors
    /// Those of [`put_role`](Self::put_role).
    pub async fn add_to_role(&self, role: &Role) -> Result<()> {
        self.alter_role(format!("add to role {}", role.name), role, Mode::Add).await
    }

    /// Removes these members from a role. A member that it lacks is no error. The role stays, even without members.
    ///
    /// # Errors
    /// Those of [`put_role`](Self::put_role), and `REJECTED` if there is no such role.
    pub async fn remove_from_role(&self, role: &Role) -> Result<()> {
        self.alter_role(format!("remove from role {}", role.name), role, Mode::Remove).await
    }

    /// Removes a role and, unless `keep_rules` is set, its access rules. With `allow.everyone.if.no.acl.found`, the last
    /// rules of a resource stay, because it would be open to everybody. Returns the number of removed rules.
    ///
    /// # Errors
    /// `ACCESS_DENIED` unless this client may alter the cluster. `REJECTED` if there is no such role.
    pub async fn delete_role(&self, name: &str, keep_rules: bool) -> Result<u32> {
        let response = self.access(format!("remove role {name}"), Effect::NotIdempotent, |mut wire| {
            wire.delete_role(v1::DeleteRoleRequest { name: name.to_owned(), keep_rules })
        });
        Ok(response.await?.rules_removed)
    }

    async fn alter_role(&self, what: String, role: &Role, mode: Mode) -> Result<()> {
        let response = self.access(what, Effect::Idempotent, |mut wire| {
            wire.alter_role(v1::AlterRoleRequest { role: Some(role.wire()), mode: mode as i32 })
        });
        response.await.map(drop)
    }
}
