//! The section `users`. Passwords are neither in the file nor in any output.

use super::acls;
use super::declaration::{Prefixes, declare, read_named_file};
use super::document::{Fields, Location, Node, TableBuilder};
use super::execute::Operation;
use super::plan::{Action, Change, Comparison, Plan};
use super::state::ClusterState;
use super::usage::Usage;
use crate::commands::role;
use crate::exit::Failure;
use std::collections::{BTreeMap, BTreeSet};
use std::env::{self, VarError};
use std::num::NonZeroU32;
use std::path::Path;
use strandline_client::scram::{Keys, ScramMechanism};
use strandline_client::{AccessRule, StoredCredential};
use strandline_metadata::access::{check_new_user, is_reserved};
use strandline_metadata::{CredentialChange, Rejection};

/// A user of the file.
pub struct DeclaredUser {
    location: Location,
    password: Password,
}

impl AsRef<Location> for DeclaredUser {
    fn as_ref(&self) -> &Location {
        &self.location
    }
}

enum Password {
    Known(String),
    /// The file names this variable, which is not set.
    Unset(String),
    /// The file names no source.
    Unmanaged,
}

/// Adds the users of a section. Their files are relative to `directory`.
pub fn read(
    section: &Node,
    directory: &Path,
    users: &mut BTreeMap<String, DeclaredUser>,
) -> Result<(), Failure> {
    for fields in Fields::of_named(section, &["name", "password_file", "password_env"])? {
        let name = fields.require("name")?.text()?;
        let user =
            DeclaredUser { location: fields.location.clone(), password: read_password(&fields, directory)? };
        declare(users, name, user, &fields.location)?;
    }
    Ok(())
}

/// Adds a user whose password comes from another tool's file.
pub fn add_with_password(
    name: &str,
    password: &str,
    location: &Location,
    users: &mut BTreeMap<String, DeclaredUser>,
) -> Result<(), Failure> {
    let user = DeclaredUser { location: location.clone(), password: single_line(password, location)? };
    declare(users, name, user, location)
}

/// Returns the usual variable for a user's password, such as `PASSWORD_SHOP_BILLING`.
pub fn password_variable(name: &str) -> String {
    format!("PASSWORD_{}", name.to_ascii_uppercase().replace(|c: char| !c.is_ascii_alphanumeric(), "_"))
}

fn read_password(fields: &Fields, directory: &Path) -> Result<Password, Failure> {
    fields.refuse_both("password_file", "password_env")?;
    if let Some(node) = fields.get("password_file") {
        let text = read_named_file(node, directory)?;
        // Clients send the mark as a part of the password, so they could not log in with the same file.
        if has_byte_order_mark(&directory.join(node.text()?)) {
            return Err(node
                .location
                .mistake("the password's file begins with a byte order mark")
                .hint("save it as UTF-8 without that mark, as --password-file needs it"));
        }
        return single_line(&text, &node.location);
    }
    let Some(node) = fields.get("password_env") else { return Ok(Password::Unmanaged) };
    let variable = node.text()?;
    if variable.is_empty() || !variable.chars().all(|c| c.is_ascii_alphanumeric() || "_-.".contains(c)) {
        return Err(node
            .location
            .mistake("`password_env` takes the name of a variable, without $ or braces"));
    }
    match env::var(variable) {
        Ok(text) => single_line(&text, &node.location),
        Err(VarError::NotPresent) => Ok(Password::Unset(variable.to_owned())),
        Err(VarError::NotUnicode(_)) => {
            Err(node.location.mistake(format_args!("{variable} is not text in UTF-8")))
        }
    }
}

fn has_byte_order_mark(path: &Path) -> bool {
    // A pipe cannot be read twice.
    if !path.is_file() {
        return false;
    }
    let bytes = std::fs::read(path).unwrap_or_default();
    matches!(bytes.as_slice(), [0xef, 0xbb, 0xbf, ..] | [0xff, 0xfe, ..] | [0xfe, 0xff, ..])
}

fn single_line(text: &str, location: &Location) -> Result<Password, Failure> {
    match text.trim_end_matches(['\r', '\n']) {
        "" => Err(location.mistake("the password is empty")),
        password if password.contains('\n') => Err(location.mistake("the password has more than one line")),
        password => Ok(Password::Known(password.to_owned())),
    }
}

/// Plans the new users and the changed passwords.
pub async fn plan(comparison: &Comparison<'_>, plan: &mut Plan) -> Result<(), Failure> {
    let &Comparison { client, file, cluster, .. } = comparison;
    let admin = client.admin();
    let mut credentials: BTreeMap<String, Vec<StoredCredential>> = BTreeMap::new();
    let mut may_compare = true;
    let compared = file
        .users
        .iter()
        .find(|(name, user)| matches!(user.password, Password::Known(_)) && cluster.users.contains(*name));
    if let Some((_, user)) = compared {
        match admin.export_users().await {
            Ok(stored) => credentials.extend(stored.into_iter().map(|user| (user.name, user.credentials))),
            // Reading the hashes needs the same permission as setting a password.
            Err(error) if error.is_access_denied() => {
                may_compare = false;
                plan.obstacles
                    .push(user.location.locate(Failure::from(error).context("cannot compare passwords")));
            }
            Err(error) => return Err(user.location.locate(error)),
        }
    }
    for (name, user) in &file.users {
        let location = &user.location;
        if !cluster.users.contains(name) {
            plan_creation(name, user, plan)?;
            continue;
        }
        match &user.password {
            Password::Unmanaged => {}
            Password::Unset(variable) => {
                plan.warnings
                    .push(format!("{location}: {variable} is not set, so user {name} keeps its password"));
            }
            Password::Known(_) if !may_compare => {}
            Password::Known(password) => {
                if credentials.get(name).is_some_and(|all| all.iter().all(|stored| accepts(stored, password)))
                {
                    continue;
                }
                if admin.who_am_i().await?.principal == format!("User:{name}") {
                    return Err(location
                        .mistake(format_args!("a new password for {name} would end the login of this run"))
                        .hint("change it with `strandline user password`, or log in as another user"));
                }
                let operation = Operation::SetPassword { password: password.clone() };
                let details =
                    vec!["a new password; programs with the old one lose their connections".to_owned()];
                plan.changes.push(
                    Change::new(Action::Alter, "user", name, operation).at(location).with_details(details),
                );
            }
        }
    }
    Ok(())
}

fn plan_creation(name: &str, user: &DeclaredUser, plan: &mut Plan) -> Result<(), Failure> {
    let location = &user.location;
    check_name(name).map_err(|rejection| location.rejected(rejection))?;
    let password = match &user.password {
        Password::Known(password) => password.clone(),
        // A job that only shows the plan has no secrets. The obstacle keeps this change from being made.
        Password::Unset(variable) => {
            let message = format!("the new user {name} needs a password; set the variable {variable}");
            plan.obstacles.push(location.mistake(message));
            String::new()
        }
        Password::Unmanaged => {
            return Err(
                location.mistake(format_args!("the new user {name} needs `password_file` or `password_env`"))
            );
        }
    };
    plan.changes
        .push(Change::new(Action::Create, "user", name, Operation::AddUser { password }).at(location));
    Ok(())
}

fn check_name(name: &str) -> Result<(), Rejection> {
    if is_reserved(name) {
        return Err(Rejection::Invalid(format!("the user name {name} is reserved")));
    }
    let mechanism = strandline_metadata::ScramMechanism::Sha256;
    let change = CredentialChange { user: name.into(), mechanism, credential: None };
    change.check()?;
    check_new_user(name)
}

/// Whether a stored credential was made from this password.
fn accepts(credential: &StoredCredential, password: &str) -> bool {
    let mechanism = match credential.mechanism.as_str() {
        "SCRAM-SHA-256" => ScramMechanism::ScramSha256,
        _ => ScramMechanism::ScramSha512,
    };
    let Some(iterations) = NonZeroU32::new(credential.iterations) else { return false };
    let keys = Keys::derive(mechanism, password, &credential.salt, iterations);
    let (stored_key, _) = keys.for_server();
    credential.stored_key == stored_key
}

/// Plans the removal of the users that the file lacks.
pub fn prune(comparison: &Comparison<'_>, usage: &Usage, own_principal: &str, plan: &mut Plan) {
    let &Comparison { file, cluster, options, .. } = comparison;
    for name in
        cluster.users.iter().filter(|name| options.pruned.cover(name) && !file.users.contains_key(*name))
    {
        let principal = format!("User:{name}");
        if principal == own_principal {
            plan.warnings.push(format!("user {name} is not pruned, because this run logs in with it"));
        } else if let Some(group) = usage.group_of(&principal) {
            plan.spare("user", name, format_args!("the members of group {group} may log in with it"));
        } else {
            plan.changes.push(Change::new(Action::Delete, "user", name, Operation::RemoveUser));
        }
    }
}

/// Adds the ACLs that a removed user or role leaves behind, and those that a new one gets although the file lacks them.
pub fn note_remaining_acls(comparison: &Comparison<'_>, plan: &mut Plan) {
    let &Comparison { file, cluster, .. } = comparison;
    let mut remaining: BTreeSet<&AccessRule> = cluster.acls.iter().chain(file.acls.keys()).collect();
    for change in &plan.changes {
        if let Operation::RemoveAcls(rules) = &change.operation {
            for rule in rules {
                remaining.remove(rule);
            }
        }
    }
    let mut by_principal: BTreeMap<&str, Vec<&AccessRule>> = BTreeMap::new();
    for rule in remaining {
        by_principal.entry(&rule.principal).or_default().push(rule);
    }
    for change in &mut plan.changes {
        let kind = change.kind;
        let principal = match kind {
            "user" => format!("User:{}", change.name),
            "role" => role::principal(&change.name),
            _ => continue,
        };
        let Some(rules) = by_principal.get(principal.as_str()) else { continue };
        let rules = rules.iter().copied();
        match change.action {
            Action::Create => {
                for acl in acls::describe_all(rules.filter(|rule| !file.acls.contains_key(*rule))) {
                    change.details.push(format!("Gets the ACL `{acl}`, which the file does not have."));
                }
            }
            Action::Delete => {
                for acl in acls::describe_all(rules) {
                    change.details.push(format!("Leaves the ACL `{acl}` to the next {kind} of this name."));
                }
            }
            Action::Alter => {}
        }
    }
}

/// Returns the entries of the selected users, each with its own variable for the password.
pub fn export(cluster: &ClusterState, selected: &Prefixes) -> Vec<Node> {
    let mut variables = BTreeSet::new();
    let mut entries = Vec::new();
    for name in cluster.users.iter().filter(|name| selected.cover(name)) {
        let stem = password_variable(name);
        let mut variable = stem.clone();
        let mut number = 1;
        while !variables.insert(variable.clone()) {
            number += 1;
            variable = format!("{stem}_{number}");
        }
        let mut entry = TableBuilder::default();
        entry.text("name", name);
        entry.text("password_env", variable);
        entries.push(entry.build());
    }
    entries
}
