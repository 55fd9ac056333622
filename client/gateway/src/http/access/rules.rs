//! The questions that the [`Rule`] of a route asks about a request.

use crate::http::declaration::Rule;
use axum::extract::RawPathParams;
use axum::http::Uri;
use strandline_client::{AccessQuestion, AclOperation, AclResource};

impl Rule {
    pub(super) fn on_topics(self) -> Option<AclOperation> {
        match self {
            Rule::Topics(operation) | Rule::Group(_, operation) => Some(operation),
            _ => None,
        }
    }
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
    use crate::http::declaration::Policies;
    use axum::body::Body;
    use axum::extract::{MatchedPath, Request};
    use axum::http::Method;
    use tower::ServiceExt;

    #[tokio::test]
    async fn names_are_those_that_the_handler_sees() {
        async fn asked(method: &str, path: &str, route: &str) -> String {
            let app = axum::Router::new().route(
                route,
                axum::routing::any(
                    async |method: Method, uri: Uri, path: RawPathParams, matched: MatchedPath| {
                        let policies = Policies::of(&crate::http::table(&[]));
                        let questions = questions(policies.find(&method, matched.as_str()).rule, &uri, &path);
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
    }
}
