//! The declaration of a route: its handler, the permission that it needs, and the quota that it counts for.
//!
//! ```text
//!                       ┌─▶ router
//! route!(handler, …) ───┼─▶ Policies ─▶ permission, audit line, quota, foreign pages, early refusal
//!                       └─▶ /openapi.json ─▶ /docs, the dashboard's types
//! ```
//!
//! Method and path are those of the handler's `#[utoipa::path]`. Together they name the request in the audit log.

use crate::app::AppState;
use axum::http::Method;
use axum::routing::{MethodFilter, MethodRouter};
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline_client::AclOperation;
use utoipa::openapi::OpenApi;

/// Declares the [`Route`] of a handler that has a `#[utoipa::path]`.
#[macro_export]
macro_rules! route {
    ($($handler:ident)::+, $rule:expr, $usage:expr $(,)?) => {{
        #[derive(utoipa::OpenApi)]
        #[openapi(paths($($handler)::+))]
        struct Description;
        $crate::extension::Route::described(
            <Description as utoipa::OpenApi>::openapi(),
            |method| axum::routing::on(method, $($handler)::+),
            $rule,
            $usage,
        )
    }};
}

/// The permission that a route needs before its body is read: that of the equivalent Kafka request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// Nothing, not even a login.
    Open,
    /// A login; without one, the login page is served instead.
    Page,
    /// A login. The nodes decide about the handler's calls, or it asks them with a
    /// [`Requester`](crate::extension::Requester).
    LoggedIn,
    /// The operation on the cluster.
    Cluster(AclOperation),
    /// The operation on the topic in the path or the query, and on each that the handler looks up.
    Topics(AclOperation),
    /// The first operation on the group in the path, the second on each topic that the handler looks up.
    Group(AclOperation, AclOperation),
    /// The operation on this topic.
    Topic(AclOperation, &'static str),
}

/// The use of a route. It selects the quota, and the web pages that may call the route in a cluster without logins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    /// The request has events, which count for `producer_byte_rate`.
    Produce,
    /// The response has events, which count for `consumer_byte_rate`.
    Consume,
    /// Like `Consume`, but the events have left a consumer or a queue, so no quota may withhold the response.
    Deliver,
    /// Other requests of applications: memberships, acknowledgements and schemas.
    Application,
    /// Requests of operators.
    Administration,
    /// Users, roles and ACLs.
    Access,
}

/// One operation of the HTTP API. Made by [`route!`](crate::route).
pub struct Route {
    /// `None` if the handler takes every method.
    method: Option<Method>,
    pub(super) path: String,
    pub(super) handler: MethodRouter<AppState>,
    pub(super) description: Option<OpenApi>,
    rule: Rule,
    usage: Usage,
}

impl Route {
    /// Creates the route of the only operation in `description`.
    #[doc(hidden)]
    pub fn described(
        description: OpenApi,
        handler: fn(MethodFilter) -> MethodRouter<AppState>,
        rule: Rule,
        usage: Usage,
    ) -> Route {
        let (path, item) = description.paths.paths.iter().next().expect("a handler has a path");
        let methods = [
            (item.get.is_some(), Method::GET, MethodFilter::GET),
            (item.post.is_some(), Method::POST, MethodFilter::POST),
            (item.put.is_some(), Method::PUT, MethodFilter::PUT),
            (item.patch.is_some(), Method::PATCH, MethodFilter::PATCH),
            (item.delete.is_some(), Method::DELETE, MethodFilter::DELETE),
        ];
        let (_, method, filter) = methods.into_iter().find(|(has, ..)| *has).expect("a handler has a method");
        let method = Some(method);
        let path = path.clone();
        Route { method, path, handler: handler(filter), description: Some(description), rule, usage }
    }

    /// Creates a route with one rule for all methods of a path. It adds nothing to the OpenAPI document.
    pub(super) fn plain(path: &str, handler: MethodRouter<AppState>, rule: Rule, usage: Usage) -> Route {
        Route { method: None, path: path.to_owned(), handler, description: None, rule, usage }
    }

    /// Adds layers to the handler.
    #[must_use]
    pub fn wrapped(self, wrap: impl FnOnce(MethodRouter<AppState>) -> MethodRouter<AppState>) -> Route {
        Route { handler: wrap(self.handler), ..self }
    }
}

/// The checks and limits of one route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Policy {
    pub rule: Rule,
    pub usage: Usage,
}

/// The policies of one path, by method.
type Methods = Vec<(Option<Method>, Policy)>;

/// The policies of all routes of a gateway.
#[derive(Debug, Default)]
pub(crate) struct Policies(BTreeMap<Arc<str>, Methods>);

impl Policies {
    pub fn of(routes: &[Route]) -> Policies {
        let mut all = Policies::default();
        for Route { method, path, rule, usage, .. } in routes {
            let policy = Policy { rule: *rule, usage: *usage };
            all.0.entry(path.as_str().into()).or_default().push((method.clone(), policy));
        }
        all
    }

    /// Returns the policy for a path as the router has it. Anything that is not declared is only for administrators.
    pub fn find(&self, method: &Method, path: &str) -> Policy {
        let is_for = |of: &Method| of == method || (*of == Method::GET && *method == Method::HEAD);
        let mut methods = self.0.get(path).into_iter().flatten();
        match methods.find(|(of, _)| of.as_ref().is_none_or(is_for)) {
            Some((_, policy)) => *policy,
            None => Policy { rule: Rule::Cluster(AclOperation::Alter), usage: Usage::Administration },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_has_the_policy_of_its_row_or_is_for_administrators() {
        let policies = Policies::of(&crate::http::table(&[]));
        let read = Policy { rule: Rule::Topics(AclOperation::Read), usage: Usage::Consume };
        for method in [Method::GET, Method::HEAD] {
            assert_eq!(policies.find(&method, "/v1/topics/{topic}/records"), read);
        }
        assert_eq!(policies.find(&Method::POST, "/v1/topics/{topic}/records").usage, Usage::Produce);
        assert_eq!(policies.find(&Method::PATCH, "/v1/topics").rule, Rule::Cluster(AclOperation::Alter));
        assert_eq!(policies.find(&Method::PUT, "/contexts/{context}/mode/").rule, Rule::LoggedIn);
    }

    #[test]
    fn a_route_that_reads_or_writes_a_topic_has_a_quota() {
        for route in crate::http::table(&[]) {
            match route.rule {
                Rule::Topics(AclOperation::Read) => assert_eq!(route.usage, Usage::Consume, "{}", route.path),
                Rule::Topics(AclOperation::Write) => {
                    assert_eq!(route.usage, Usage::Produce, "{}", route.path)
                }
                _ => {}
            }
        }
    }
}
