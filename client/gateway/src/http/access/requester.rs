//! The caller of a request, for the handlers of extensions that decide about permissions themselves.

use super::{Caller, Member, RECHECK_INTERVAL, Verdict, authorization, fingerprint, on_cluster};
use crate::app::AppState;
use crate::extension::Permission;
use crate::http::problem::Problem;
use axum::http::{HeaderMap, StatusCode};
use std::fmt;
use strandline_client::{AccessQuestion, AclResource};
use tokio::time::Instant;

/// The caller of a request. Where the cluster checks nobody, it has every permission and no name.
#[derive(Clone)]
pub struct Requester(Option<Caller>);

impl fmt::Debug for Requester {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Requester").field(&self.user()).finish()
    }
}

impl Requester {
    /// The caller of the request that this task serves.
    ///
    /// # Errors
    /// In a task that a handler has spawned without [`for_caller`](super::for_caller). Its caller is unknown, and must
    /// not be mistaken for one who needs no permissions.
    pub fn current() -> Result<Requester, Problem> {
        super::current().map(Requester)
    }

    /// The name of the user, without `User:`; `None` if the caller has not logged in. It is the name in access
    /// rules, whether a password or a token has proved it.
    pub fn user(&self) -> Option<&str> {
        let user = self.0.as_ref()?.member.principal.strip_prefix("User:")?;
        (!user.is_empty() && user != "ANONYMOUS").then_some(user)
    }

    /// Whether the caller has a permission. This check refuses no request, so it is not in the audit log.
    ///
    /// # Errors
    /// If the login is no longer valid, or the cluster does not respond.
    pub async fn has(&self, permission: Permission) -> Result<bool, Problem> {
        let (Some(caller), Some(question)) = (&self.0, question(permission)) else { return Ok(true) };
        // Cached apart from the verdicts of `require`, which must reach the audit log.
        let key = fingerprint([&*caller.authorization, &caller.host, &format!("{question:?}"), "quiet"]);
        let now = Instant::now();
        if let Some(verdict) = caller.app.access.remembered(&key, now) {
            return Ok(verdict.allowed);
        }
        let answer = caller.ask(&[question], true).await?;
        let allowed = answer.allowed == [true];
        caller.app.access.remember(key, now, Verdict { member: Member::of(&answer), allowed });
        Ok(allowed)
    }

    /// Checks a permission, as the rule of a route does.
    ///
    /// # Errors
    /// 401 or 403 if the caller is refused; others if the cluster does not respond.
    pub async fn require(&self, permission: Permission) -> Result<(), Problem> {
        match &self.0 {
            Some(caller) => caller.check(question(permission).into_iter().collect()).await.map(drop),
            None => Ok(()),
        }
    }

    /// Like [`require`](Self::require), for a topic whose name is not known beforehand.
    ///
    /// # Errors
    /// Those of `require`.
    pub async fn require_on_topic(
        &self,
        operation: strandline_client::AclOperation,
        topic: &str,
    ) -> Result<(), Problem> {
        let Some(caller) = &self.0 else { return Ok(()) };
        let question = AccessQuestion { operation, resource: AclResource::Topic, name: topic.to_owned() };
        caller.check(vec![question]).await.map(drop)
    }

    /// Completes when the caller has logged out or has lost the permission. `headers` are those of its request.
    pub async fn until_refused(self, app: AppState, headers: HeaderMap, permission: Permission) {
        let Some(mut caller) = self.0 else { return app.access.requirements.until_required().await };
        loop {
            tokio::time::sleep(RECHECK_INTERVAL).await;
            caller.authorization = authorization(&caller.app, &headers);
            let is_refused = match caller.check(question(permission).into_iter().collect()).await {
                // Without its session, the caller is anonymous.
                Ok(member) => member.principal != caller.member.principal,
                // A cluster that does not respond refuses nobody.
                Err(problem) => matches!(problem.status(), StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN),
            };
            if is_refused {
                return;
            }
        }
    }
}

/// Completes when the caller has logged out, or may no longer do this on the cluster. `headers` are those of
/// its request.
pub(crate) fn until_refused(
    app: AppState,
    headers: HeaderMap,
    operation: strandline_client::AclOperation,
) -> impl Future<Output = ()> {
    let caller = Requester::current();
    async move {
        if let Ok(caller) = caller {
            caller.until_refused(app, headers, Permission::Cluster(operation)).await;
        }
    }
}

fn question(permission: Permission) -> Option<AccessQuestion> {
    match permission {
        Permission::LoggedIn => None,
        Permission::Cluster(operation) => Some(on_cluster(operation)),
        Permission::Topic(operation, name) => {
            Some(AccessQuestion { operation, resource: AclResource::Topic, name: name.to_owned() })
        }
    }
}
