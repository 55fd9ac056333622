//! Users and access rules in a backup. The manifest has the rules and the names of the users; the hashes of their
//! passwords are in their own file ([`super::passwords`]).

use super::roles::RoleBackup;
use super::{Options, Report, count, is_refused, passwords};
use crate::directory::Directory;
use crate::failure::{Cause, Failure};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use strandline_client::{AccessFilter, AccessRule, AclResource, Admin, Error, ResourceType, StoredUser};
use strandline_metadata::inventory::StateKind;

/// Most rules in one request.
const RULES_AT_ONCE: usize = 1000;
/// Most users that a warning names.
const NAMED: usize = 20;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessBackup {
    /// Names of the users that log in with a password.
    pub users: Vec<String>,
    /// Older releases neither write this field nor read it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub roles: Vec<RoleBackup>,
    pub rules: Vec<RuleBackup>,
    /// Apart from `rules`, because programs that do not know subjects would refuse the whole backup.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub subject_rules: Vec<RuleBackup>,
    /// SHA-256 of the file with the passwords, if the backup has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub passwords_sha256: Option<String>,
}

impl AccessBackup {
    /// Returns the rules, those that deny first: a restore that ends halfway must not allow more than the whole.
    pub fn checked_rules(&self) -> Result<Vec<AccessRule>, Failure> {
        let mut rules = Vec::new();
        for saved in &self.rules {
            let resource: AclResource = saved.resource.parse().map_err(invalid_rule)?;
            rules.push(saved.rule(resource.into())?);
        }
        for saved in &self.subject_rules {
            rules.push(saved.rule(ResourceType::Subject)?);
        }
        rules.sort_by_key(|rule| rule.allow);
        Ok(rules)
    }

    fn add_rule(&mut self, rule: AccessRule) {
        if rule.resource == ResourceType::Subject {
            self.subject_rules.push(rule.into());
        } else {
            self.rules.push(rule.into());
        }
    }
}

fn invalid_rule(error: Error) -> Failure {
    Failure::new(Cause::Other, format_args!("the backup has an ACL that is not valid: {error}"))
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuleBackup {
    resource: String,
    name: String,
    prefixed: bool,
    principal: String,
    host: String,
    operation: String,
    allow: bool,
}

impl From<AccessRule> for RuleBackup {
    fn from(rule: AccessRule) -> Self {
        RuleBackup {
            resource: rule.resource.to_string(),
            name: rule.name,
            prefixed: rule.prefixed,
            principal: rule.principal,
            host: rule.host,
            operation: rule.operation.to_string(),
            allow: rule.allow,
        }
    }
}

impl RuleBackup {
    fn rule(&self, resource: ResourceType) -> Result<AccessRule, Failure> {
        let operation = self.operation.parse().map_err(invalid_rule)?;
        let mut rule = AccessRule::allow("", operation, resource, "");
        rule.name.clone_from(&self.name);
        rule.prefixed = self.prefixed;
        rule.principal.clone_from(&self.principal);
        rule.host.clone_from(&self.host);
        rule.allow = self.allow;
        Ok(rule)
    }
}

/// Saves the rules, or notes that this is not allowed.
pub async fn save_rules(admin: &Admin, report: &mut Report) -> Result<(), Failure> {
    match admin.list_access_rules(&AccessFilter::default()).await {
        Ok(rules) => rules.into_iter().for_each(|rule| report.manifest.access.add_rule(rule)),
        Err(error) if is_refused(&error) => report.note_refusal(StateKind::AccessRules, "ACLs", &error),
        Err(error) => return Err(error.into()),
    }
    Ok(())
}

/// Saves the names of the users and the hashes of their passwords, or notes that this is not allowed.
pub async fn save_users(
    admin: &Admin,
    directory: &dyn Directory,
    options: &Options,
    report: &mut Report,
) -> Result<(), Failure> {
    match admin.list_users().await {
        Ok(users) => report.manifest.access.users = users.into_iter().map(|user| user.name).collect(),
        Err(error) if is_refused(&error) => report.note_refusal(StateKind::Users, "users", &error),
        Err(error) => return Err(error.into()),
    }
    if report.manifest.access.users.is_empty() || options.no_passwords {
        return Ok(());
    }
    match admin.export_users().await {
        Ok(users) => {
            report.manifest.access.users = users.iter().map(|user| user.name.clone()).collect();
            report.manifest.access.passwords_sha256 =
                Some(passwords::write(directory, &users, &mut report.warnings)?);
        }
        Err(error) if is_refused(&error) => {
            report.note_refusal(StateKind::Users, "passwords (--no-passwords accepts that)", &error);
        }
        Err(error) => return Err(error.into()),
    }
    Ok(())
}

/// Adds the users that the cluster does not have, and returns warnings about those of `names` that are still missing.
pub async fn restore_users(
    admin: &Admin,
    names: &[String],
    stored: &[StoredUser],
) -> Result<Vec<String>, Failure> {
    if names.is_empty() {
        return Ok(Vec::new());
    }
    let mut known: BTreeSet<String> = admin.list_users().await?.into_iter().map(|user| user.name).collect();
    let mut refusal = None;
    for user in stored {
        if known.contains(&user.name) {
            continue;
        }
        match admin.import_user(user).await {
            Ok(()) => drop(known.insert(user.name.clone())),
            Err(error) if error.is_access_denied() => {
                refusal = Some(error);
                break;
            }
            Err(error) if is_refused(&error) => refusal = refusal.or(Some(error)),
            Err(error) => return Err(error.into()),
        }
    }
    let missing: Vec<&str> = names.iter().filter(|name| !known.contains(*name)).map(String::as_str).collect();
    if missing.is_empty() {
        return Ok(Vec::new());
    }
    let more = match missing.len().saturating_sub(NAMED) {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    Ok(vec![format!(
        "{} could not be restored ({}); add {}{more} with `strandline user add NAME`",
        count(missing.len(), "user"),
        refusal.map_or_else(|| "there are no passwords to restore".to_owned(), |error| error.to_string()),
        missing[..missing.len().min(NAMED)].join(", ")
    )])
}

/// Adds the rules, and returns warnings about those that the cluster refuses.
pub async fn restore_rules(admin: &Admin, rules: &[AccessRule]) -> Result<Vec<String>, Failure> {
    // A cluster without roles refuses their rules, which must not cost those of users.
    let (subjects, others): (Vec<_>, Vec<_>) = rules
        .iter()
        .cloned()
        .partition(|rule| rule.resource == ResourceType::Subject && !rule.principal.starts_with("Role:"));
    let mut warnings = add_until_refused(admin, &subjects).await?;
    // Last, because they may deny this user the permission to add rules.
    warnings.extend(add_all_accepted(admin, &others).await?);
    Ok(warnings)
}

/// Adds every rule that the cluster accepts, and returns a warning about the others.
async fn add_all_accepted(admin: &Admin, rules: &[AccessRule]) -> Result<Vec<String>, Failure> {
    let mut refused = Vec::new();
    for some in rules.chunks(RULES_AT_ONCE) {
        match admin.add_access_rules(some).await {
            Ok(()) => {}
            Err(error) if error.is_access_denied() => {
                refused.extend(some.iter().map(|rule| (rule, error.clone())))
            }
            // One rule that this release refuses must not cost the others.
            Err(error) if is_refused(&error) => {
                for rule in some {
                    match admin.add_access_rules(std::slice::from_ref(rule)).await {
                        Ok(()) => {}
                        Err(error) if is_refused(&error) => refused.push((rule, error)),
                        Err(error) => return Err(error.into()),
                    }
                }
            }
            Err(error) => return Err(error.into()),
        }
    }
    let warning = refused.first().map(|(rule, error)| {
        format!(
            "{} could not be restored, the first for {} on {} {}: {error}",
            count(refused.len(), "ACL"),
            rule.principal,
            rule.resource,
            rule.pattern()
        )
    });
    Ok(warning.into_iter().collect())
}

/// Adds rules for subjects up to the first refusal, and returns a warning about the rest. A cluster without a schema
/// registry refuses them all.
async fn add_until_refused(admin: &Admin, rules: &[AccessRule]) -> Result<Vec<String>, Failure> {
    for (done, some) in (0..).step_by(RULES_AT_ONCE).zip(rules.chunks(RULES_AT_ONCE)) {
        match admin.add_access_rules(some).await {
            Ok(()) => {}
            Err(error) if is_refused(&error) => {
                let left = count(rules.len() - done, "ACL");
                return Ok(vec![format!("{left} for subjects could not be restored: {error}")]);
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(Vec::new())
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline_client::AclOperation;

    #[test]
    fn a_rule_is_read_as_it_was_written() {
        for &resource in ResourceType::ALL {
            for &operation in AclOperation::ALL {
                let mut rule = AccessRule::allow("alice", operation, resource, "orders.*");
                rule.allow = false;
                let mut saved = AccessBackup::default();
                saved.add_rule(rule.clone());
                let text = serde_json::to_string(&saved).unwrap();
                let read: AccessBackup = serde_json::from_str(&text).unwrap();
                assert_eq!(read.checked_rules().unwrap(), [rule]);
            }
        }
    }
}
