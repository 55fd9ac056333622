//! Access rules. Requests name whole rules and no filters, so that a mistake cannot remove more than it shows.

use crate::app::AppState;
use crate::http::access;
use crate::http::extract::{ReadRequest, WriteRequest};
use crate::http::problem::Problem;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use strandline_client::{self as sdk, AccessFilter, Error, ResourceType};
use strandline_operations::AccessRule;
use utoipa::ToSchema;

/// Rules in one request.
const MAX_RULES: usize = 1_000;

#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct AccessRules {
    rules: Vec<AccessRule>,
}

impl AccessRules {
    fn of(rules: Vec<sdk::AccessRule>) -> Json<AccessRules> {
        let mut rules: Vec<_> = rules.into_iter().map(AccessRule::from).collect();
        rules.sort_by(|a, b| a.principal.cmp(&b.principal));
        Json(AccessRules { rules })
    }

    /// Converts the rules for the SDK, and returns those for subjects second.
    fn parse(&self) -> Result<(Vec<sdk::AccessRule>, Vec<sdk::AccessRule>), Problem> {
        if !(1..=MAX_RULES).contains(&self.rules.len()) {
            return Err(Problem::invalid(format!("a request must have 1 to {MAX_RULES} rules")));
        }
        let rules: Result<Vec<_>, String> = self.rules.iter().map(AccessRule::parse).collect();
        let rules = rules.map_err(Problem::invalid)?;
        Ok(rules.into_iter().partition(|rule| rule.resource != ResourceType::Subject))
    }

    /// Checks the caller's permission for each rule, which the audit log then shows with the caller's name.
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
    Ok(AccessRules::of(admin.list_access_rules(&AccessFilter::default()).await?))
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
        admin.add_access_rules(&subjects).await?;
    }
    if !general.is_empty() {
        admin.add_access_rules(&general).await.map_err(|error| second_failed(error, !subjects.is_empty()))?;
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
        let filters: Vec<_> = subjects.iter().map(AccessFilter::from).collect();
        subjects = admin.remove_access_rules(&filters, false).await?;
    }
    // Last, because they may include the gateway's own permission to remove rules.
    if !general.is_empty() {
        let filters: Vec<_> = general.iter().map(AccessFilter::from).collect();
        let removed = admin.remove_access_rules(&filters, false).await;
        general = removed.map_err(|error| second_failed(error, !subjects.is_empty()))?;
    }
    Ok(AccessRules::of([general, subjects].concat()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};
    use strandline_client::AclOperation;

    fn parse(changes: Value) -> Result<(Vec<sdk::AccessRule>, Vec<sdk::AccessRule>), String> {
        let mut rule =
            json!({"principal": "User:a", "permission": "allow", "operation": "read", "resource": "topic"});
        rule.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
        let rules: AccessRules = serde_json::from_value(json!({ "rules": [rule] })).unwrap();
        rules.parse().map_err(|problem| problem.message())
    }

    #[test]
    fn rules_are_read_as_they_are_written() {
        let read = AclOperation::Read;
        let prefix = sdk::AccessRule::allow("a", read, ResourceType::Topic, "shop.*");
        assert_eq!(parse(json!({"name": "shop.", "prefixed": true})).unwrap().0, [prefix]);
        let cluster = sdk::AccessRule::allow_cluster("a", read);
        assert_eq!(parse(json!({"resource": "cluster"})).unwrap().0, [cluster]);
        let subjects = parse(json!({"resource": "subject", "name": "a*", "permission": "deny"})).unwrap().1;
        assert_eq!((&*subjects[0].name, subjects[0].prefixed, subjects[0].allow), ("a*", false, false));
        let shown = AccessRule::from(subjects[0].clone());
        assert_eq!(shown.to_string(), "deny User:a read on subject a* from *");
    }

    #[test]
    fn each_word_is_read_in_any_letter_case() {
        for resource in ["Topic", "Subject", "SUBJECT"] {
            let spelled = parse(json!({"resource": resource, "permission": "Deny", "operation": "READ"}));
            let plain = parse(json!({"resource": resource.to_lowercase(), "permission": "deny"}));
            assert_eq!(spelled.unwrap(), plain.unwrap());
        }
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
