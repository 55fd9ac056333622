//! Access rules. Requests name whole rules and no filters, so that a mistake cannot remove more than it shows.

use crate::app::AppState;
use crate::http::access;
use crate::http::extract::{ReadRequest, WriteRequest};
use crate::http::problem::Problem;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use std::fmt;
use strandline_client::{
    AclFilter, AclOperation, AclResource, AclRule, Error, SubjectRule, SubjectRuleFilter,
};
use utoipa::ToSchema;

/// Rules in one request.
const MAX_RULES: usize = 1_000;
const SUBJECT: &str = "subject";

/// An access rule for any kind of resource, as HTTP and `strandline acl --json` show it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AccessRule {
    /// `User:NAME`; `User:*` stands for everybody.
    pub principal: String,
    /// IP address of the client; `*`, the default, stands for all.
    #[serde(default = "every_host")]
    pub host: String,
    /// `allow` or `deny`.
    pub permission: String,
    /// Such as `read`, `write`, `describe-configs` or `all`.
    pub operation: String,
    /// `topic`, `group`, `subject`, `transactional-id`, `user` or `cluster`.
    pub resource: String,
    /// Name of the resource; `*` stands for all. The cluster's is `kafka-cluster`, and may be left out.
    #[serde(default)]
    pub name: String,
    /// Whether the rule applies to all names that begin with `name`.
    #[serde(default)]
    pub prefixed: bool,
}

fn every_host() -> String {
    "*".to_owned()
}

fn permission(allow: bool) -> String {
    if allow { "allow" } else { "deny" }.to_owned()
}

impl From<AclRule> for AccessRule {
    fn from(rule: AclRule) -> Self {
        let AclRule { resource, name, prefixed, principal, host, operation, allow } = rule;
        let operation = operation.to_string();
        let resource = resource.to_string();
        AccessRule { principal, host, permission: permission(allow), operation, resource, name, prefixed }
    }
}

impl From<SubjectRule> for AccessRule {
    fn from(rule: SubjectRule) -> Self {
        let SubjectRule { name, prefixed, principal, host, operation, allow, .. } = rule;
        let operation = operation.to_string();
        let resource = SUBJECT.to_owned();
        AccessRule { principal, host, permission: permission(allow), operation, resource, name, prefixed }
    }
}

impl AccessRule {
    /// Returns the name as the command line writes it: with `*` behind a prefix, and `-` for the cluster.
    pub fn pattern(&self) -> String {
        match self.resource == AclResource::Cluster.to_string() {
            true => "-".to_owned(),
            false => format!("{}{}", self.name, if self.prefixed { "*" } else { "" }),
        }
    }
}

impl fmt::Display for AccessRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let AccessRule { principal, host, permission, operation, resource, .. } = self;
        write!(f, "{permission} {principal} {operation} on {resource} {} from {host}", self.pattern())
    }
}

#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct AccessRules {
    rules: Vec<AccessRule>,
}

impl AccessRules {
    fn of(general: Vec<AclRule>, subjects: Vec<SubjectRule>) -> Json<AccessRules> {
        let general = general.into_iter().map(AccessRule::from);
        let mut rules: Vec<_> = general.chain(subjects.into_iter().map(AccessRule::from)).collect();
        rules.sort_by(|a, b| a.principal.cmp(&b.principal));
        Json(AccessRules { rules })
    }

    /// Converts the rules to the SDK's two kinds. The nodes check names, users and hosts.
    fn parse(&self) -> Result<(Vec<AclRule>, Vec<SubjectRule>), Problem> {
        if !(1..=MAX_RULES).contains(&self.rules.len()) {
            return Err(Problem::invalid(format!("a request must have 1 to {MAX_RULES} rules")));
        }
        let mut general = Vec::new();
        let mut subjects = Vec::new();
        for rule in &self.rules {
            let invalid = |why: &str| Problem::invalid(format!("rule '{rule}': {why}"));
            let AccessRule { principal, host, mut name, prefixed, .. } = rule.clone();
            let operation: AclOperation = rule.operation.parse().map_err(|e: Error| invalid(e.message()))?;
            let allow = match &*rule.permission {
                "allow" => true,
                "deny" => false,
                _ => return Err(invalid("the permission must be allow or deny")),
            };
            if rule.resource == SUBJECT {
                let mut new = SubjectRule::allow("", operation, "");
                (new.principal, new.host, new.allow) = (principal, host, allow);
                (new.name, new.prefixed) = (name, prefixed);
                subjects.push(new);
                continue;
            }
            let unknown = |error: Error| invalid(&format!("{}, {SUBJECT}", error.message()));
            let resource: AclResource = rule.resource.parse().map_err(unknown)?;
            if resource == AclResource::Cluster && name.is_empty() {
                name = AclRule::allow_cluster("", operation).name;
            }
            general.push(AclRule { resource, name, prefixed, principal, host, operation, allow });
        }
        Ok((general, subjects))
    }

    /// Checks the caller's right for each rule, which the audit log then shows with the caller's name.
    async fn authorize(&self, verb: &str) -> Result<(), Problem> {
        let changes: Vec<_> = self.rules.iter().map(|rule| format!("{verb} the rule: {rule}")).collect();
        access::alter_cluster(changes).await
    }
}

/// The failure of the second of a request's two changes.
fn second_failed(error: Error, has_changed: bool) -> Problem {
    match has_changed {
        true => Problem::from(error).may_have_happened(true).hint("the ACLs for subjects were changed"),
        false => error.into(),
    }
}

/// List all ACLs
#[utoipa::path(
    get,
    path = "/v1/acls",
    operation_id = "list_acls",
    tag = "access",
    responses((status = 200, description = "Rules, ordered by user", body = AccessRules))
)]
pub(super) async fn list(
    State(app): State<AppState>,
    _request: ReadRequest,
) -> Result<Json<AccessRules>, Problem> {
    let admin = app.client().admin();
    let general = admin.list_acls(&AclFilter::default()).await?;
    Ok(AccessRules::of(general, admin.list_subject_acls(&SubjectRuleFilter::default()).await?))
}

/// Add ACLs
///
/// Rules that exist already have no effect.
#[utoipa::path(
    post,
    path = "/v1/acls",
    operation_id = "add_acls",
    tag = "access",
    request_body(content = AccessRules),
    responses((status = 204, description = "Added"))
)]
pub(super) async fn add(State(app): State<AppState>, request: WriteRequest) -> Result<StatusCode, Problem> {
    let rules: AccessRules = request.json()?;
    let (general, subjects) = rules.parse()?;
    rules.authorize("add").await?;
    let admin = app.client().admin();
    // A cluster without a registry refuses these before anything is done.
    if !subjects.is_empty() {
        admin.add_subject_acls(&subjects).await?;
    }
    if !general.is_empty() {
        admin.add_acls(&general).await.map_err(|error| second_failed(error, !subjects.is_empty()))?;
    }
    Ok(StatusCode::NO_CONTENT)
}

/// Remove exactly these ACLs
#[utoipa::path(
    post,
    path = "/v1/acls/remove",
    operation_id = "remove_acls",
    tag = "access",
    request_body(content = AccessRules),
    responses((status = 200, description = "The rules that existed and were removed", body = AccessRules))
)]
pub(super) async fn remove(
    State(app): State<AppState>,
    request: WriteRequest,
) -> Result<Json<AccessRules>, Problem> {
    let rules: AccessRules = request.json()?;
    let (mut general, mut subjects) = rules.parse()?;
    rules.authorize("remove").await?;
    let admin = app.client().admin();
    if !subjects.is_empty() {
        let filters: Vec<_> = subjects.iter().map(SubjectRuleFilter::from).collect();
        subjects = admin.remove_subject_acls(&filters, false).await?;
    }
    // Last, because they may include the gateway's own right to remove rules.
    if !general.is_empty() {
        let filters: Vec<_> = general.iter().map(AclFilter::from).collect();
        let removed = admin.remove_acls(&filters, false).await;
        general = removed.map_err(|error| second_failed(error, !subjects.is_empty()))?;
    }
    Ok(AccessRules::of(general, subjects))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn parse(changes: Value) -> Result<(Vec<AclRule>, Vec<SubjectRule>), String> {
        let mut rule =
            json!({"principal": "User:a", "permission": "allow", "operation": "read", "resource": "topic"});
        rule.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
        let rules: AccessRules = serde_json::from_value(json!({ "rules": [rule] })).unwrap();
        rules.parse().map_err(|problem| problem.message())
    }

    #[test]
    fn rules_are_read_as_they_are_written() {
        let read = AclOperation::Read;
        let prefix = AclRule::allow("a", read, AclResource::Topic, "shop.*");
        assert_eq!(parse(json!({"name": "shop.", "prefixed": true})).unwrap().0, [prefix]);
        assert_eq!(parse(json!({"resource": "cluster"})).unwrap().0, [AclRule::allow_cluster("a", read)]);
        let subjects = parse(json!({"resource": "subject", "name": "a*", "permission": "deny"})).unwrap().1;
        assert_eq!((&*subjects[0].name, subjects[0].prefixed, subjects[0].allow), ("a*", false, false));
        let shown = AccessRule::from(subjects[0].clone());
        assert_eq!(shown.to_string(), "deny User:a read on subject a* from *");
    }

    #[test]
    fn an_unknown_word_is_refused_and_not_taken_for_any() {
        for (member, says) in
            [("permission", "allow or deny"), ("operation", "all, read"), ("resource", "user, subject")]
        {
            let refused = parse(json!({ member: "any" })).unwrap_err();
            assert!(refused.contains(says), "{refused}");
        }
        assert!(AccessRules { rules: Vec::new() }.parse().is_err());
    }
}
