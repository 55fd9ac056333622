//! The section `roles`. A role of the file gets exactly its members.

use super::declaration::{Prefixes, declare};
use super::document::{Fields, Location, Node, TableBuilder};
use super::execute::Operation;
use super::permissions::Requester;
use super::plan::{Action, Change, Comparison, Plan};
use super::state::ClusterState;
use super::usage::Usage;
use crate::commands::role::{bare_name, named_by, principal};
use crate::exit::{Exit, Failure};
use std::collections::{BTreeMap, BTreeSet};
use strandline_client::{Role, WhoAmI};
use strandline_metadata::roles::{RoleMembers, check_role_name};
use strandline_metadata::version::ROLES_SINCE;

/// Roles by their names.
pub type Roles = BTreeMap<String, Role>;

/// A role of the file.
pub struct DeclaredRole {
    location: Location,
    role: Role,
}

impl AsRef<Location> for DeclaredRole {
    fn as_ref(&self) -> &Location {
        &self.location
    }
}

impl DeclaredRole {
    /// Returns the names of its users.
    pub fn users(&self) -> impl Iterator<Item = &str> {
        self.role.users.iter().map(String::as_str)
    }

    /// Makes a node's checks of a role.
    fn check(&self) -> Result<(), Failure> {
        let members = RoleMembers {
            users: self.users().map(Into::into).collect(),
            provider_groups: self.role.provider_groups.iter().map(|group| group.as_str().into()).collect(),
        };
        check_role_name(&self.role.name).map_err(|rejection| self.location.rejected(rejection))?;
        members.check().map_err(|rejection| self.location.rejected(rejection))
    }
}

/// Adds the roles of a section.
pub fn read(section: &Node, roles: &mut BTreeMap<String, DeclaredRole>) -> Result<(), Failure> {
    for fields in Fields::of_named(section, &["name", "users", "provider_groups"])? {
        let name = bare_name(fields.require("name")?.text()?);
        let mut role = Role::new(name);
        for user in fields.items("users") {
            role.users.insert(read_user(user, "a role has no other roles as members")?.to_owned());
        }
        for group in fields.items("provider_groups") {
            role.provider_groups.insert(group.text()?.to_owned());
        }
        declare(roles, name, DeclaredRole { location: fields.location.clone(), role }, &fields.location)?;
    }
    Ok(())
}

/// Returns the name of a user. Fails with `hint` if the text names a role.
pub fn read_user<'a>(node: &'a Node, hint: &str) -> Result<&'a str, Failure> {
    let text = node.text()?;
    if named_by(text).is_some() {
        return Err(node
            .location
            .mistake(format_args!("expected a user, but `{text}` is a role"))
            .hint(hint));
    }
    Ok(text.strip_prefix("User:").unwrap_or(text))
}

/// Checks all roles as those of a cluster that lacks them.
pub fn check(roles: &BTreeMap<String, DeclaredRole>) -> Result<(), Failure> {
    roles.values().try_for_each(DeclaredRole::check)
}

/// Plans the new roles and the changed members. They go between the new ACLs that deny and those that allow, so that an
/// interrupted run allows no more than a whole one.
pub async fn plan(comparison: &Comparison<'_>, plan: &mut Plan) -> Result<(), Failure> {
    let &Comparison { client, file, cluster, .. } = comparison;
    check_version(comparison, plan).await?;
    if file.roles.is_empty() {
        return Ok(());
    }
    let me = client.admin().who_am_i().await?;
    let mut changes = Vec::new();
    for (name, declared) in &file.roles {
        let current = cluster.roles.get(name);
        let mut wanted = declared.role.clone();
        if current.is_some_and(|current| keep_own_membership(current, &mut wanted, &me)) {
            plan.warnings.push(format!(
                "{}: your own membership in role {name} stays, because this run may need it; `strandline role \
                 remove` ends it",
                declared.location
            ));
        }
        if current == Some(&wanted) {
            continue;
        }
        declared.check()?;
        let action = if current.is_some() { Action::Alter } else { Action::Create };
        let details = describe_members(current.unwrap_or(&Role::new(name.as_str())), &wanted);
        let change = Change::new(action, "role", name, Operation::PutRole(wanted));
        changes.push(change.at(&declared.location).with_details(details));
    }
    let first_allowing = plan
        .changes
        .iter()
        .position(|change| matches!(&change.operation, Operation::AddAcls(rules) if rules[0].allow));
    let mut allowing = plan.changes.split_off(first_allowing.unwrap_or(plan.changes.len()));
    plan.changes.append(&mut changes);
    plan.changes.append(&mut allowing);
    Ok(())
}

/// Adds an obstacle if the file has roles, or ACLs for roles, and the cluster cannot store them.
async fn check_version(comparison: &Comparison<'_>, plan: &mut Plan) -> Result<(), Failure> {
    let &Comparison { client, file, .. } = comparison;
    let of_roles = file.roles.values().map(|declared| &declared.location);
    let of_acls = file.acls.iter().filter(|(rule, _)| named_by(&rule.principal).is_some());
    let Some(location) = of_roles.chain(of_acls.map(|(_, location)| location)).next() else { return Ok(()) };
    let needed = ROLES_SINCE.0;
    if client.admin().metadata_version_in_use().await?.is_none_or(|version| version < needed) {
        let failure = Failure::new(Exit::Refused, format_args!("roles need metadata version {needed}"))
            .hint("upgrade all nodes, then run `strandline cluster upgrade`");
        plan.obstacles.push(location.locate(failure));
    }
    Ok(())
}

/// Adds the members of `current` through which the caller has the role, if it would lose the role otherwise. Returns
/// whether it has added any.
fn keep_own_membership(current: &Role, wanted: &mut Role, me: &WhoAmI) -> bool {
    if is_member(wanted, me) || !me.roles.contains(&current.name) {
        return false;
    }
    if current.users.contains(own_name(me)) {
        wanted.users.insert(own_name(me).to_owned());
    } else {
        let own_groups = me.provider_groups.iter().filter(|group| current.provider_groups.contains(*group));
        wanted.provider_groups.extend(own_groups.cloned());
    }
    true
}

fn is_member(role: &Role, me: &WhoAmI) -> bool {
    let mut own_groups = me.provider_groups.iter().chain(&me.unmatched_groups);
    role.users.contains(own_name(me)) || own_groups.any(|group| role.provider_groups.contains(group))
}

fn own_name(me: &WhoAmI) -> &str {
    me.principal.strip_prefix("User:").unwrap_or(&me.principal)
}

fn describe_members(current: &Role, wanted: &Role) -> Vec<String> {
    let mut lines = Vec::new();
    for (kind, before, after) in [
        ("user", &current.users, &wanted.users),
        ("provider group", &current.provider_groups, &wanted.provider_groups),
    ] {
        lines.extend(after.difference(before).map(|name| format!("adds {kind} {name}")));
        lines.extend(before.difference(after).map(|name| format!("removes {kind} {name}")));
    }
    lines
}

/// Plans the removal of the roles that the file lacks.
pub fn prune(comparison: &Comparison<'_>, usage: &Usage, me: &Requester, plan: &mut Plan) {
    let &Comparison { file, cluster, options, .. } = comparison;
    for (name, role) in &cluster.roles {
        if !options.pruned.cover(name) || file.roles.contains_key(name) {
            continue;
        }
        if me.roles.contains(name) {
            plan.warnings.push(format!("role {name} is not pruned, because this run may need it"));
        } else if let Some(group) = usage.group_of(&principal(name)) {
            plan.spare("role", name, format_args!("the members of group {group} may need it"));
        } else {
            let details = describe_members(role, &Role::new(name.as_str()));
            plan.changes
                .push(Change::new(Action::Delete, "role", name, Operation::RemoveRole).with_details(details));
        }
    }
}

/// Whether a principal is the caller, or one of its roles.
pub fn is_own(principal: &str, me: &Requester) -> bool {
    principal == me.principal
        || named_by(principal).is_some_and(|name| me.roles.iter().any(|own| own == name))
}

/// Returns the roles as the changes leave them.
pub fn after(cluster: &ClusterState, changes: &[Change]) -> Roles {
    let mut roles = cluster.roles.clone();
    for change in changes {
        match &change.operation {
            Operation::PutRole(role) => drop(roles.insert(change.name.clone(), role.clone())),
            Operation::RemoveRole => drop(roles.remove(&change.name)),
            _ => {}
        }
    }
    roles
}

/// Returns the roles into which the changes put the caller.
pub fn joined(changes: &[Change], me: &WhoAmI) -> Vec<String> {
    let mut names = Vec::new();
    for change in changes {
        if let Operation::PutRole(role) = &change.operation
            && is_member(role, me)
        {
            names.push(role.name.clone());
        }
    }
    names
}

/// Adds the users of the roles among `principals`, and all roles that share a member with the principals. One client
/// may hold its permissions through several of them.
pub fn with_related(roles: &Roles, mut principals: BTreeSet<String>) -> BTreeSet<String> {
    let mut groups = BTreeSet::new();
    let named: Vec<&Role> = principals.iter().filter_map(|it| roles.get(named_by(it)?)).collect();
    for role in named {
        principals.extend(role.users.iter().map(|user| format!("User:{user}")));
        groups.extend(&role.provider_groups);
    }
    for role in roles.values() {
        let shares_user = role.users.iter().any(|user| principals.contains(&format!("User:{user}")));
        if shares_user || role.provider_groups.iter().any(|group| groups.contains(group)) {
            principals.insert(principal(&role.name));
        }
    }
    principals
}

/// Adds the roles that keep the name of a removed user, and those that a new user gets although the file lacks them.
pub fn note_remaining_members(comparison: &Comparison<'_>, plan: &mut Plan) {
    let &Comparison { file, cluster, .. } = comparison;
    let remaining = after(cluster, &plan.changes);
    for change in plan.changes.iter_mut().filter(|change| change.kind == "user") {
        for (name, _) in remaining.iter().filter(|(_, role)| role.users.contains(&change.name)) {
            if change.action == Action::Delete {
                change.details.push(format!("Leaves the role {name} to the next user of this name."));
            } else if change.action == Action::Create && !file.roles.contains_key(name) {
                change.details.push(format!("Gets the role {name}, which the file does not have."));
            }
        }
    }
}

/// Returns the entries of the selected roles.
pub fn export(cluster: &ClusterState, selected: &Prefixes) -> Vec<Node> {
    let mut entries = Vec::new();
    for role in cluster.roles.values().filter(|role| selected.cover(&role.name)) {
        let mut entry = TableBuilder::default();
        entry.text("name", &role.name);
        entry.texts("users", &role.users);
        entry.texts("provider_groups", &role.provider_groups);
        entries.push(entry.build());
    }
    entries
}
