//! Roles: named sets of users and of an identity provider's groups, which ACLs name as `Role:NAME`.

use crate::app::AppState;
use crate::http::access;
use crate::http::extract::{PathParams, QueryParams, ReadRequest, WriteRequest};
use crate::http::option_checks::no_body;
use crate::http::problem::Problem;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use strandline_client as sdk;
use utoipa::{IntoParams, ToSchema};

#[derive(Serialize, ToSchema)]
pub(super) struct Roles {
    roles: Vec<Role>,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct Role {
    name: String,
    /// Names of users, without `User:`.
    users: Vec<String>,
    /// Groups of the identity provider, exactly as its tokens spell them.
    provider_groups: Vec<String>,
}

impl From<sdk::Role> for Role {
    fn from(role: sdk::Role) -> Role {
        Role {
            name: role.name,
            users: role.users.into_iter().collect(),
            provider_groups: role.provider_groups.into_iter().collect(),
        }
    }
}

/// Request body for setting all members of a role.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct RoleMembers {
    /// Must be the name in the path, if it is given.
    name: Option<String>,
    /// Names of users, without `User:`.
    users: Option<Vec<String>>,
    /// Groups of the identity provider, exactly as its tokens spell them.
    provider_groups: Option<Vec<String>>,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct RemoveRoleParams {
    /// Keeps the ACLs of the role.
    #[serde(default)]
    keep_rules: bool,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct RemovedRole {
    rules_removed: u32,
}

/// List roles with their members
#[utoipa::path(
    get,
    path = "/v1/roles",
    operation_id = "list_roles",
    tag = "access",
    responses((status = 200, description = "Roles, ordered by name", body = Roles))
)]
pub(super) async fn list(State(app): State<AppState>, _request: ReadRequest) -> Result<Json<Roles>, Problem> {
    let roles = app.client().admin().list_roles().await?;
    Ok(Json(Roles { roles: roles.into_iter().map(Role::from).collect() }))
}

/// Show the members of a role
#[utoipa::path(
    get,
    path = "/v1/roles/{role}",
    operation_id = "show_role",
    tag = "access",
    params(("role" = String, Path, description = "Name of the role")),
    responses((status = 200, description = "The role", body = Role))
)]
pub(super) async fn show(
    State(app): State<AppState>,
    PathParams(name): PathParams<String>,
    _request: ReadRequest,
) -> Result<Json<Role>, Problem> {
    let roles = app.client().admin().list_roles().await?;
    let role = roles.into_iter().find(|role| role.name == name).ok_or_else(|| unknown_role(&name))?;
    Ok(Json(role.into()))
}

/// Create a role, or replace all its members
///
/// A list that is left out counts as empty. The change reaches open connections and sessions.
#[utoipa::path(
    put,
    path = "/v1/roles/{role}",
    operation_id = "put_role",
    tag = "access",
    params(("role" = String, Path, description = "Name of the role")),
    request_body(content = RoleMembers),
    responses((status = 204, description = "Created or changed"))
)]
pub(super) async fn put(
    State(app): State<AppState>,
    PathParams(name): PathParams<String>,
    request: WriteRequest,
) -> Result<StatusCode, Problem> {
    let members: RoleMembers = request.json()?;
    if let Some(other) = members.name.filter(|other| *other != name) {
        return Err(Problem::invalid(format!("the path names the role {name}, and the body {other}")));
    }
    // A forgotten body must not empty the role.
    if members.users.is_none() && members.provider_groups.is_none() {
        return Err(Problem::invalid("the body must have users or providerGroups")
            .hint(r#"for a role without members, send {"users":[]}"#));
    }
    let mut role = sdk::Role::new(name.as_str());
    role.users.extend(members.users.unwrap_or_default());
    role.provider_groups.extend(members.provider_groups.unwrap_or_default());
    access::alter_cluster([format!("set the members of role {name}")]).await?;
    app.client().admin().put_role(&role).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Remove a role and its ACLs
#[utoipa::path(
    delete,
    path = "/v1/roles/{role}",
    operation_id = "remove_role",
    tag = "access",
    params(("role" = String, Path, description = "Name of the role"), RemoveRoleParams),
    responses((status = 200, description = "Removed", body = RemovedRole))
)]
pub(super) async fn remove(
    State(app): State<AppState>,
    PathParams(name): PathParams<String>,
    QueryParams(params): QueryParams<RemoveRoleParams>,
    request: WriteRequest,
) -> Result<Json<RemovedRole>, Problem> {
    no_body(&request)?;
    let admin = app.client().admin();
    if !admin.list_roles().await?.iter().any(|role| role.name == name) {
        return Err(unknown_role(&name));
    }
    access::alter_cluster([format!("remove role {name}")]).await?;
    let rules_removed = admin.delete_role(&name, params.keep_rules).await?;
    Ok(Json(RemovedRole { rules_removed }))
}

fn unknown_role(name: &str) -> Problem {
    Problem::new(StatusCode::NOT_FOUND, "unknown-role", format!("role {name} does not exist"))
        .hint("GET /v1/roles lists the roles")
}
