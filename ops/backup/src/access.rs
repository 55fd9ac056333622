//! Users and access rules in a backup. The manifest has the rules and the names of the users; the hashes of their
//! passwords are in their own file ([`super::passwords`]).

use super::{Options, Report, count, is_refused, passwords};
use crate::directory::Directory;
use crate::failure::{Cause, Failure};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use strandline_client::{AclFilter, AclRule, Admin, Error, StoredUser, SubjectRule, SubjectRuleFilter};
use strandline_metadata::inventory::StateKind;

/// Most rules in one request.
const RULES_AT_ONCE: usize = 1000;
/// Most users that a warning names.
const NAMED: usize = 20;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessBackup {
    /// Names of the users that log in with a password.
    pub users: Vec<String>,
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
    pub fn checked_rules(&self) -> Result<Vec<AclRule>, Failure> {
        let rules: Result<Vec<AclRule>, Error> = self.rules.iter().map(RuleBackup::rule).collect();
        let mut rules = rules.map_err(invalid_rule)?;
        rules.sort_by_key(|rule| rule.allow);
        Ok(rules)
    }

    /// Like [`AccessBackup::checked_rules`], for subjects.
    pub fn checked_subject_rules(&self) -> Result<Vec<SubjectRule>, Failure> {
        let rules: Result<Vec<_>, Error> = self.subject_rules.iter().map(RuleBackup::subject_rule).collect();
        let mut rules = rules.map_err(invalid_rule)?;
        rules.sort_by_key(|rule| rule.allow);
        Ok(rules)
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

impl From<AclRule> for RuleBackup {
    fn from(rule: AclRule) -> Self {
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

impl From<SubjectRule> for RuleBackup {
    fn from(rule: SubjectRule) -> Self {
        let SubjectRule { name, prefixed, principal, host, operation, allow, .. } = rule;
        let resource = "subject".to_owned();
        let operation = operation.to_string();
        RuleBackup { resource, name, prefixed, principal, host, operation, allow }
    }
}

impl RuleBackup {
    fn subject_rule(&self) -> Result<SubjectRule, Error> {
        let mut rule = SubjectRule::allow("", self.operation.parse()?, "");
        (rule.name, rule.prefixed, rule.allow) = (self.name.clone(), self.prefixed, self.allow);
        (rule.principal, rule.host) = (self.principal.clone(), self.host.clone());
        Ok(rule)
    }

    fn rule(&self) -> Result<AclRule, Error> {
        Ok(AclRule {
            resource: self.resource.parse()?,
            name: self.name.clone(),
            prefixed: self.prefixed,
            principal: self.principal.clone(),
            host: self.host.clone(),
            operation: self.operation.parse()?,
            allow: self.allow,
        })
    }
}

/// Saves the rules, or notes that this is not allowed.
pub async fn save_rules(admin: &Admin, report: &mut Report) -> Result<(), Failure> {
    let filter = AclFilter::default();
    let subjects = SubjectRuleFilter::default();
    match futures::try_join!(admin.list_acls(&filter), admin.list_subject_acls(&subjects)) {
        Ok((rules, subject_rules)) => {
            report.manifest.access.rules = rules.into_iter().map(RuleBackup::from).collect();
            report.manifest.access.subject_rules = subject_rules.into_iter().map(RuleBackup::from).collect();
        }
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

/// Adds the rules, and returns a warning about those that the cluster refuses.
pub async fn restore_rules(admin: &Admin, rules: &[AclRule]) -> Result<Vec<String>, Failure> {
    let mut refused = Vec::new();
    for some in rules.chunks(RULES_AT_ONCE) {
        match admin.add_acls(some).await {
            Ok(()) => {}
            Err(error) if error.is_access_denied() => {
                refused.extend(some.iter().map(|rule| (rule, error.clone())))
            }
            // One rule that this release refuses must not cost the others.
            Err(error) if is_refused(&error) => {
                for rule in some {
                    match admin.add_acls(std::slice::from_ref(rule)).await {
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

/// Adds the rules for subjects, and returns a warning if the cluster refuses some.
pub async fn restore_subject_rules(admin: &Admin, rules: &[SubjectRule]) -> Result<Vec<String>, Failure> {
    for (done, some) in (0..).step_by(RULES_AT_ONCE).zip(rules.chunks(RULES_AT_ONCE)) {
        match admin.add_subject_acls(some).await {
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
    use strandline_client::{AclOperation, AclResource};

    #[test]
    fn a_rule_is_read_as_it_was_written() {
        for operation in AclOperation::ALL {
            let mut rule = AclRule::allow("alice", *operation, AclResource::Topic, "orders.*");
            rule.allow = false;
            let saved = serde_json::to_string(&RuleBackup::from(rule.clone())).unwrap();
            let read: RuleBackup = serde_json::from_str(&saved).unwrap();
            assert_eq!(read.rule().unwrap(), rule);
        }
    }
}
