//! `GET /v1/me`: the caller and its permissions, so that a page offers only what will be allowed.

use crate::app::{AppState, check_topic_name};
use crate::http::access;
use crate::http::extract::{QueryParams, ReadRequest};
use crate::http::groups::check_group;
use crate::http::problem::Problem;
use axum::Json;
use axum::extract::State;
use axum::http::header::CACHE_CONTROL;
use axum::response::IntoResponse;
use serde::{Deserialize, Serialize};
use strandline_client::AclOperation::{
    self, Alter, AlterConfigs, ClusterAction, Create, Delete, Describe, DescribeConfigs, Read, Write,
};
use strandline_client::{AccessQuestion, AclResource};
use utoipa::{IntoParams, ToSchema};

/// The operations that requests need on a kind of resource.
fn operations(resource: AclResource) -> &'static [AclOperation] {
    match resource {
        AclResource::Topic => &[Read, Write, Create, Delete, Alter, Describe, DescribeConfigs, AlterConfigs],
        AclResource::Group => &[Read, Delete, Describe],
        _ => &[Create, Alter, Describe, ClusterAction, DescribeConfigs, AlterConfigs],
    }
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct MeParams {
    /// Also return the rights on the topic of this name, which need not exist.
    topic: Option<String>,
    /// Also return the rights on the group of this name, which need not exist.
    group: Option<String>,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct Me {
    /// `User:NAME`; null in a cluster without logins and access rules.
    #[schema(required = true)]
    principal: Option<String>,
    /// The caller's roles.
    roles: Vec<String>,
    /// The caller's groups at its identity provider that no role names. They grant nothing.
    unmatched_groups: Vec<String>,
    /// The e-mail address that the identity provider has given.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    email: Option<String>,
    /// Why some of the caller's groups may be missing.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    groups_problem: Option<String>,
    /// Whether the caller has a session of single sign-on, which `POST /logout` ends.
    signed_on: bool,
    /// The gateway's `cluster.name`, if it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    cluster_name: Option<String>,
    login_required: bool,
    /// Whether ACLs apply. Otherwise everybody may do everything.
    rules_apply: bool,
    /// Allowed operations on the cluster, such as `describe` and `alter-configs`.
    cluster: Vec<String>,
    /// Allowed operations on the topic in the query.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    topic: Option<Vec<String>>,
    /// Allowed operations on the group in the query.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    group: Option<Vec<String>>,
}

/// Show who the caller is, and what it may do
#[utoipa::path(
    get,
    path = "/v1/me",
    operation_id = "show_me",
    tag = "access",
    params(MeParams),
    responses((status = 200, description = "The caller and its permissions", body = Me))
)]
pub(super) async fn show(
    State(app): State<AppState>,
    QueryParams(params): QueryParams<MeParams>,
    _request: ReadRequest,
) -> Result<impl IntoResponse, Problem> {
    params.topic.as_deref().map(check_topic_name).transpose()?;
    params.group.as_deref().map(check_group).transpose()?;
    let named = [
        (AclResource::Cluster, Some("")),
        (AclResource::Topic, params.topic.as_deref()),
        (AclResource::Group, params.group.as_deref()),
    ];
    let mut questions = Vec::new();
    for (resource, name) in named {
        let Some(name) = name else { continue };
        let ask = |&operation: &AclOperation| AccessQuestion { operation, resource, name: name.to_owned() };
        questions.extend(operations(resource).iter().map(ask));
    }
    let (allowed, answer) = access::allowed_with_answer(questions).await?;
    let answer = answer.as_ref();
    let on = |resource: AclResource| -> Vec<String> {
        let allowed = allowed.iter().filter(|question| question.resource == resource);
        allowed.map(|question| question.operation.to_string()).collect()
    };
    let principal = access::principal();
    let requirements = access::requirements();
    let me = Me {
        principal: (!principal.is_empty()).then(|| principal.to_string()),
        roles: answer.map(|answer| answer.roles.clone()).unwrap_or_default(),
        unmatched_groups: answer.map(|answer| answer.unmatched_groups.clone()).unwrap_or_default(),
        email: answer.and_then(|answer| answer.email.clone()),
        groups_problem: answer.and_then(|answer| answer.groups_problem.clone()),
        signed_on: access::is_signed_on(),
        cluster_name: app.config.cluster_name.clone(),
        login_required: requirements.login,
        rules_apply: requirements.acls,
        cluster: on(AclResource::Cluster),
        topic: params.topic.is_some().then(|| on(AclResource::Topic)),
        group: params.group.is_some().then(|| on(AclResource::Group)),
    };
    Ok(([(CACHE_CONTROL, "no-store")], Json(me)))
}
