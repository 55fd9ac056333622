//! The right that each route needs: the same operations and resources as the Kafka request that does the
//! same.

use super::origin::Purpose;
use crate::app::Host;
use crate::extension::Right;
use crate::http::{quota, registry};
use axum::extract::RawPathParams;
use axum::http::{Method, Uri};
use strandline_client::AclOperation::{
    self, Alter, AlterConfigs, Delete, Describe, DescribeConfigs, Read, Write,
};
use strandline_client::{AccessQuestion, AclResource};

/// Right that a route demands of its caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rule {
    /// Nothing, not even a login.
    Open,
    /// A login; without one, the login page is served instead.
    Page,
    /// A login. The handler checks the rest, or shows only what the caller may see.
    LoggedIn,
    Cluster(AclOperation),
    /// The operation on each topic that the handler touches. A topic in the path or the query is checked
    /// before the body is read.
    Topics(AclOperation),
    /// The first operation on the group in the path, the second on each topic that the handler touches.
    Group(AclOperation, AclOperation),
    /// The operation on this topic.
    Topic(AclOperation, &'static str),
}

impl Rule {
    pub fn on_topics(self) -> Option<AclOperation> {
        match self {
            Rule::Topics(operation) | Rule::Group(_, operation) => Some(operation),
            _ => None,
        }
    }
}

#[rustfmt::skip]
const RULES: &[(&str, &str, Rule)] = &[
    ("GET",    "/",                                              Rule::Page),
    ("GET",    "/assets/{file}",                                 Rule::Open),
    ("GET",    "/healthz",                                       Rule::Open),
    ("GET",    "/readyz",                                        Rule::Open),
    ("GET",    "/login",                                         Rule::Open),
    ("POST",   "/login",                                         Rule::Open),
    ("POST",   "/logout",                                        Rule::Open),
    ("GET",    "/docs",                                          Rule::Open),
    ("GET",    "/openapi.json",                                  Rule::Open),
    ("GET",    "/metrics",                                       Rule::Cluster(Describe)),
    ("POST",   "/produce",                                       Rule::Topics(Write)),
    ("GET",    "/consume",                                       Rule::Topics(Read)),
    ("GET",    "/v1/topics",                                     Rule::LoggedIn),
    ("POST",   "/v1/topics",                                     Rule::LoggedIn),
    ("GET",    "/v1/topics/{topic}",                             Rule::Topics(Describe)),
    ("DELETE", "/v1/topics/{topic}",                             Rule::Topics(Delete)),
    ("POST",   "/v1/topics/{topic}/records",                     Rule::Topics(Write)),
    ("POST",   "/v1/topics/{topic}/v1/logs",                     Rule::Topics(Write)),
    ("GET",    "/v1/topics/{topic}/records",                     Rule::Topics(Read)),
    ("DELETE", "/v1/topics/{topic}/records",                     Rule::Topics(Delete)),
    ("POST",   "/v1/topics/{topic}/search",                      Rule::Topics(Read)),
    ("GET",    "/v1/topics/{topic}/offsets",                     Rule::Topics(Describe)),
    ("GET",    "/v1/topics/{topic}/usage",                       Rule::Topics(Describe)),
    ("GET",    "/v1/topics/{topic}/configs",                     Rule::Topics(DescribeConfigs)),
    ("POST",   "/v1/topics/{topic}/configs",                     Rule::Topics(AlterConfigs)),
    ("POST",   "/v1/topics/{topic}/partitions",                  Rule::Topics(Alter)),
    ("GET",    "/v1/groups",                                     Rule::LoggedIn),
    ("GET",    "/v1/groups/{group}",                             Rule::Group(Describe, Describe)),
    ("DELETE", "/v1/groups/{group}",                             Rule::Group(Delete, Describe)),
    ("GET",    "/v1/groups/{group}/offsets",                     Rule::Group(Describe, Describe)),
    ("PUT",    "/v1/groups/{group}/offsets",                     Rule::Group(Read, Read)),
    ("POST",   "/v1/groups/{group}/reset",                       Rule::Group(Read, Read)),
    ("GET",    "/v1/groups/{group}/lag",                         Rule::Group(Describe, Describe)),
    ("POST",   "/v1/groups/{group}/consumers",                   Rule::Group(Read, Read)),
    ("DELETE", "/v1/groups/{group}/consumers/{consumer}",        Rule::Group(Read, Read)),
    ("GET",    "/v1/groups/{group}/consumers/{consumer}/records", Rule::Group(Read, Read)),
    ("POST",   "/v1/groups/{group}/consumers/{consumer}/offsets", Rule::Group(Read, Read)),
    ("GET",    "/v1/queues",                                     Rule::LoggedIn),
    ("GET",    "/v1/queues/{topic}/{group}",                     Rule::Group(Describe, Describe)),
    ("POST",   "/v1/queues/{topic}/{group}/receive",             Rule::Group(Read, Read)),
    ("POST",   "/v1/queues/{topic}/{group}/acknowledge",         Rule::Group(Read, Read)),
    ("GET",    "/v1/cluster",                                    Rule::Cluster(Describe)),
    ("GET",    "/v1/cluster/topics",                             Rule::Cluster(Describe)),
    ("GET",    "/v1/cluster/partitions",                         Rule::Cluster(Describe)),
    ("GET",    "/v1/cluster/groups",                             Rule::Cluster(Describe)),
    ("GET",    "/v1/cluster/figures",                            Rule::Cluster(Describe)),
    ("GET",    "/v1/cluster/nodes/{node}/configs",               Rule::Cluster(DescribeConfigs)),
    ("GET",    "/v1/transactions",                               Rule::Cluster(Describe)),
    ("GET",    "/v1/links",                                      Rule::Cluster(Describe)),
    ("GET",    "/v1/live",                                       Rule::Cluster(Describe)),
    ("GET",    "/v1/me",                                         Rule::LoggedIn),
    ("GET",    "/v1/users",                                      Rule::Cluster(Describe)),
    ("POST",   "/v1/users",                                      Rule::Cluster(Alter)),
    ("DELETE", "/v1/users/{user}",                               Rule::Cluster(Alter)),
    ("PUT",    "/v1/users/{user}/password",                      Rule::Cluster(Alter)),
    ("GET",    "/v1/acls",                                       Rule::Cluster(Describe)),
    ("POST",   "/v1/acls",                                       Rule::Cluster(Alter)),
    ("POST",   "/v1/acls/remove",                                Rule::Cluster(Alter)),
];

/// Returns the rule of a route. One that neither the table nor an extension has is only for administrators.
pub(super) fn find(method: &Method, route: Option<&str>, host: &Host) -> Rule {
    // There is no such path, which everybody may learn.
    let Some(route) = route else { return Rule::Open };
    let method = if method == Method::HEAD { "GET" } else { method.as_str() };
    match RULES.iter().find(|(of, path, _)| *of == method && *path == route) {
        Some((.., rule)) => *rule,
        // The nodes check the caller's rights to subjects (`super::schemas`).
        None if registry::has_route(route) => Rule::LoggedIn,
        None => match host.policy(method, route).map(|policy| policy.right) {
            Some(Right::LoggedIn) => Rule::LoggedIn,
            Some(Right::Cluster(operation)) => Rule::Cluster(operation),
            Some(Right::Topic(operation, topic)) => Rule::Topic(operation, topic),
            None => Rule::Cluster(Alter),
        },
    }
}

/// Returns the use of a route.
pub(super) fn purpose(method: &Method, route: &str, host: &Host) -> Purpose {
    if route.starts_with("/v1/users") || route.starts_with("/v1/acls") {
        return Purpose::Access;
    }
    let is_for_applications = quota::traffic(method, route, host).is_some()
        || route.starts_with("/v1/groups/{group}/consumers")
        || route.starts_with("/v1/queues/{topic}/{group}/")
        || registry::has_route(route);
    if is_for_applications { Purpose::Application } else { Purpose::Administration }
}

/// The questions that are known before the handler runs.
pub(super) fn questions(rule: Rule, uri: &Uri, path: &RawPathParams) -> Vec<AccessQuestion> {
    let ask = |operation, resource, name: String| vec![AccessQuestion { operation, resource, name }];
    let in_path =
        |parameter| path.iter().find(|(name, _)| *name == parameter).map(|(_, value)| value.to_owned());
    match rule {
        Rule::Open | Rule::Page | Rule::LoggedIn => Vec::new(),
        Rule::Cluster(operation) => ask(operation, AclResource::Cluster, String::new()),
        Rule::Topic(operation, topic) => ask(operation, AclResource::Topic, topic.to_owned()),
        // Without a topic here, those of the events count, or the default topic: the handler knows.
        Rule::Topics(operation) => match in_path("topic").or_else(|| in_query(uri, "topic")) {
            Some(topic) => ask(operation, AclResource::Topic, topic),
            None => Vec::new(),
        },
        Rule::Group(operation, _) => ask(operation, AclResource::Group, in_path("group").unwrap_or_default()),
    }
}

/// The first value of a query parameter, decoded.
pub(crate) fn in_query(uri: &Uri, name: &str) -> Option<String> {
    let axum::extract::Query(all) = axum::extract::Query::<Vec<(String, String)>>::try_from_uri(uri).ok()?;
    all.into_iter().find(|(key, _)| key == name).map(|(_, value)| value)
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::body::Body;
    use axum::extract::{MatchedPath, Request};
    use tower::ServiceExt;

    #[test]
    fn every_documented_route_has_a_rule() {
        let api: serde_json::Value = serde_json::from_str(&crate::http::docs::own_api()).unwrap();
        let mut seen = 0;
        for (path, methods) in api["paths"].as_object().unwrap() {
            for method in methods.as_object().unwrap().keys() {
                let method = method.to_uppercase();
                let has = RULES.iter().any(|(of, route, _)| *of == method && route == path);
                assert!(has != registry::has_route(path), "{method} {path} needs one rule");
                seen += 1;
            }
        }
        assert!(seen > 65, "only {seen} routes were found");
    }

    #[tokio::test]
    async fn names_are_those_that_the_handler_sees() {
        async fn asked(method: &str, path: &str, route: &str) -> String {
            let app = axum::Router::new().route(
                route,
                axum::routing::any(
                    async |method: Method, uri: Uri, path: RawPathParams, matched: MatchedPath| {
                        let questions =
                            questions(find(&method, Some(matched.as_str()), &Host::default()), &uri, &path);
                        questions
                            .iter()
                            .map(|q| format!("{} {} {}", q.operation, q.resource, q.name))
                            .collect::<String>()
                    },
                ),
            );
            let request = Request::builder().method(method).uri(path).body(Body::empty()).unwrap();
            let body = app.oneshot(request).await.unwrap().into_body();
            String::from_utf8(axum::body::to_bytes(body, 1 << 16).await.unwrap().to_vec()).unwrap()
        }
        let group = "/v1/groups/{group}/lag";
        for (path, name) in [
            ("a%20b", "a b"),
            ("a+b", "a+b"),
            ("a%26x%3D1", "a&x=1"),
            // A client may send these without encoding them.
            ("a&x=1", "a&x=1"),
            ("a\"b", "a\"b"),
            ("a;b", "a;b"),
            ("a%2Fb", "a/b"),
        ] {
            assert_eq!(
                asked("GET", &format!("/v1/groups/{path}/lag"), group).await,
                format!("describe group {name}")
            );
        }
        let records = "/v1/topics/{topic}/records";
        assert_eq!(asked("GET", "/v1/topics/a/records?topic=b", records).await, "read topic a");
        assert_eq!(asked("POST", "/produce?topic=a%2Eb", "/produce").await, "write topic a.b");
        assert_eq!(asked("POST", "/produce", "/produce").await, "", "the events may name topics");
        assert_eq!(find(&Method::PATCH, Some("/v1/topics"), &Host::default()), Rule::Cluster(Alter));
        assert_eq!(find(&Method::PUT, Some("/contexts/{context}/mode/"), &Host::default()), Rule::LoggedIn);
    }
}
