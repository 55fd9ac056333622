//! Users with a password. No response and no log line contains a password, so the types that hold one are not `Debug`.

use crate::app::AppState;
use crate::http::access;
use crate::http::extract::{PathParams, QueryParams, ReadRequest, WriteRequest};
use crate::http::problem::Problem;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use strandline_limits::offload;
use utoipa::{IntoParams, ToSchema};

/// Longest password, which the login form still takes.
const MAX_PASSWORD_BYTES: usize = 1024;

#[derive(Serialize, ToSchema)]
pub(super) struct Users {
    users: Vec<UserEntry>,
}

#[derive(Serialize, ToSchema)]
struct UserEntry {
    name: String,
    /// SASL mechanisms for which the user has a credential.
    mechanisms: Vec<String>,
}

/// Request body for adding a user.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewUser {
    name: String,
    password: String,
}

/// Request body for changing a password.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewPassword {
    password: String,
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct RemoveUserParams {
    /// Keeps the access rules that allow the user something.
    #[serde(default)]
    keep_rules: bool,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct RemovedUser {
    rules_removed: u32,
}

/// Reads a body with a password. The parser's own message may quote the body.
fn secret_body<T: DeserializeOwned>(request: &WriteRequest, shape: &str) -> Result<T, Problem> {
    request.json().map_err(|_| Problem::invalid(format!("the body must be {shape}")))
}

fn check_password(password: &str) -> Result<(), Problem> {
    match password.len() {
        1..=MAX_PASSWORD_BYTES => Ok(()),
        _ => Err(Problem::invalid(format!("a password must have 1 to {MAX_PASSWORD_BYTES} bytes"))),
    }
}

/// List the users that have a password
#[utoipa::path(
    get,
    path = "/v1/users",
    operation_id = "list_users",
    tag = "access",
    responses((status = 200, description = "Users, ordered by name", body = Users))
)]
pub(super) async fn list(State(app): State<AppState>, _request: ReadRequest) -> Result<Json<Users>, Problem> {
    let users = app.client().admin().list_users().await?.into_iter();
    let users = users.map(|user| UserEntry { name: user.name, mechanisms: user.mechanisms });
    Ok(Json(Users { users: users.collect() }))
}

/// Add a user
#[utoipa::path(
    post,
    path = "/v1/users",
    operation_id = "add_user",
    tag = "access",
    request_body(content = NewUser),
    responses((status = 204, description = "Added"))
)]
pub(super) async fn add(State(app): State<AppState>, request: WriteRequest) -> Result<StatusCode, Problem> {
    let NewUser { name, password } = secret_body(&request, r#"{"name":"TEXT","password":"TEXT"}"#)?;
    check_password(&password)?;
    access::alter_cluster([format!("add user {name}")]).await?;
    // Hashing the password takes milliseconds.
    offload::run(app.client().admin().add_user(&name, &password)).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Change the password of a user
///
/// Programs and browsers that use the old one are logged out.
#[utoipa::path(
    put,
    path = "/v1/users/{user}/password",
    tag = "access",
    params(("user" = String, Path, description = "Name of the user")),
    request_body(content = NewPassword),
    responses((status = 204, description = "Changed"))
)]
pub(super) async fn set_password(
    State(app): State<AppState>,
    PathParams(name): PathParams<String>,
    request: WriteRequest,
) -> Result<StatusCode, Problem> {
    let NewPassword { password } = secret_body(&request, r#"{"password":"TEXT"}"#)?;
    check_password(&password)?;
    access::alter_cluster([format!("set the password of user {name}")]).await?;
    offload::run(app.client().admin().set_password(&name, &password)).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Remove a user and the ACLs that allow it something
///
/// Rules that deny stay, because a certificate or token of the same name may still be valid.
#[utoipa::path(
    delete,
    path = "/v1/users/{user}",
    operation_id = "remove_user",
    tag = "access",
    params(("user" = String, Path, description = "Name of the user"), RemoveUserParams),
    responses((status = 200, description = "Removed", body = RemovedUser))
)]
pub(super) async fn remove(
    State(app): State<AppState>,
    PathParams(name): PathParams<String>,
    QueryParams(params): QueryParams<RemoveUserParams>,
    _request: WriteRequest,
) -> Result<Json<RemovedUser>, Problem> {
    access::alter_cluster([format!("remove user {name}")]).await?;
    let rules_removed = app.client().admin().remove_user(&name, params.keep_rules).await?;
    Ok(Json(RemovedUser { rules_removed }))
}
