//! The tenant whose events a request is about. Every route about events calls [`scope`].
//!
//! A permission on the topic [`EVENTS`] makes its holder an operator, who may choose any tenant. A permission on the
//! name [`OWN_EVENTS`] covers the caller's own tenant only. No such topic is needed, so this permission opens nothing
//! over Kafka, the SDK or the routes of topics.

use super::redact;
use crate::pipeline::Ingest;
use crate::record::EVENTS;
use crate::tenant::{OWN_EVENTS, Tenant, TenantRules};
use axum::http::{HeaderMap, StatusCode};
use std::sync::Arc;
use strandline_client::AclOperation;
use strandline_gateway::AppState;
use strandline_gateway::extension::{Permission, Requester};
use strandline_gateway::http::problem::Problem;

/// The events that a request may touch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Scope {
    pub(crate) tenant: Tenant,
    /// Whether the caller has the permission for all tenants. Others must not learn offsets, lag or totals of the
    /// shared topics, from which they could count the events of other tenants.
    pub(crate) is_operator: bool,
}

impl Scope {
    /// Separates idempotency keys. A user may be an operator in one login only, and that login's responses say more.
    pub(super) fn owner_of_keys(&self) -> String {
        format!("{} {}", self.tenant, self.is_operator)
    }

    /// Whether the caller may also read these events.
    pub(super) async fn may_read(&self) -> Result<bool, Problem> {
        Requester::current()?.has(permission(AclOperation::Read, self.is_operator)).await
    }
}

/// Checks that the caller may read or write events, and finds their tenant. `requested` is the parameter `tenant`.
/// It must be called in the task of the request.
///
/// # Errors
/// 403 if the caller has neither permission, belongs to no tenant, or requests another tenant than its own.
pub(crate) async fn scope(
    ingest: &Ingest,
    operation: AclOperation,
    requested: Option<&str>,
) -> Result<Scope, Problem> {
    let caller = Requester::current()?;
    // The permission of tenants is tried without the audit log, so that only requests that are refused appear as such.
    let is_operator =
        caller.has(permission(operation, true)).await? || !caller.has(permission(operation, false)).await?;
    caller.require(permission(operation, is_operator)).await?;
    if !is_operator {
        redact::note_tenant();
    }
    let requested = requested.map(Tenant::parse).transpose().map_err(Problem::invalid)?;
    let tenant = match (requested, caller.user()) {
        (Some(requested), _) if is_operator => requested,
        (None, None) if is_operator => Tenant::default(),
        (requested, user) => {
            tenant_of(&ingest.in_force().await?.document.tenants, user, is_operator, requested)?
        }
    };
    Ok(Scope { tenant, is_operator })
}

/// Completes when the caller may no longer read in `scope`: it has logged out, lost its permission, or the rules give
/// it another tenant. A response that does not end must stop then. `headers` are those of the request.
///
/// # Errors
/// If it is not called in the task of the request.
pub(crate) fn until_out_of_scope(
    ingest: &Arc<Ingest>,
    app: AppState,
    headers: HeaderMap,
    scope: Scope,
) -> Result<impl Future<Output = ()> + Send + use<>, Problem> {
    let caller = Requester::current()?;
    let user = caller.user().map(str::to_owned);
    let mut rules = ingest.watch_rules();
    let refused = caller.until_refused(app, headers, permission(AclOperation::Read, scope.is_operator));
    Ok(async move {
        let moved = async {
            let own = Ok(scope.tenant);
            let _ = rules.wait_for(|now| now.document.tenants.of_user(user.as_deref()) != own).await;
        };
        tokio::select! {
            () = refused => {}
            () = moved, if !scope.is_operator => {}
        }
    })
}

fn permission(operation: AclOperation, is_operator: bool) -> Permission {
    Permission::Topic(operation, if is_operator { EVENTS } else { OWN_EVENTS })
}

fn tenant_of(
    rules: &TenantRules,
    user: Option<&str>,
    is_operator: bool,
    requested: Option<Tenant>,
) -> Result<Tenant, Problem> {
    if is_operator {
        // Not by `from_login`: senders from before tenants were turned on keep their tenant, and the identity of
        // their events.
        return Ok(user.and_then(|user| rules.listing(user)).cloned().unwrap_or_default());
    }
    let own = rules.of_user(user).map_err(|why| {
        Problem::new(StatusCode::FORBIDDEN, "no-tenant", why)
            .hint("an administrator can add the user to tenants.named.NAME.users in the rules")
    })?;
    match requested {
        Some(other) if other != own => Err(Problem::new(
            StatusCode::FORBIDDEN,
            "other-tenant",
            format!(
                "the caller belongs to the tenant '{own}' and has no permission for the events of '{other}'"
            ),
        )
        .hint("leave out the parameter tenant")),
        _ => Ok(own),
    }
}
