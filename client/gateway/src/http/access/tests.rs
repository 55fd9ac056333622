use super::*;
use axum::body::Body;
use http_body_util::BodyExt;
use tower::ServiceExt;

/// A gateway that checks its callers, and whose cluster does not respond.
fn app() -> AppState {
    let app = App::without_cluster();
    app.access.requirements.set(AuthRequirements { login: true, acls: true });
    app
}

#[tokio::test(start_paused = true)]
async fn a_live_stream_ends_when_its_caller_loses_the_permission() {
    let app = app();
    let key = fingerprint(["Basic x", "", &format!("{:?}", Some(on_cluster(AclOperation::Describe)))]);
    let cache_verdict = |from, allowed| {
        app.access.remember(key, from, Verdict { member: Member::named("User:alice"), allowed });
    };
    let began = Instant::now();
    cache_verdict(began, true);
    let request = Request::get("/v1/live").header(AUTHORIZATION, "Basic x").body(Body::empty()).unwrap();
    let response = crate::http::routes(app.clone()).oneshot(request).await.unwrap();
    assert_eq!(response.status(), StatusCode::OK);
    // The response at the time of the next check.
    cache_verdict(began + RECHECK_INTERVAL - VERDICT_TTL / 2, false);
    let body = tokio::time::timeout(2 * RECHECK_INTERVAL, response.into_body().collect()).await;
    assert!(!body.expect("the stream ends").unwrap().to_bytes().is_empty());
}

#[test]
fn programs_are_asked_for_credentials_and_browsers_are_not() {
    let asks = |agent: &str| {
        let headers = HeaderMap::from_iter([(USER_AGENT, agent.parse().unwrap())]);
        let problem = Problem::new(StatusCode::UNAUTHORIZED, "not-logged-in", "no login");
        refused(problem, "/v1/topics", &headers).headers().contains_key(WWW_AUTHENTICATE)
    };
    assert!(asks("curl/8.5.0"));
    assert!(asks("Mozilla/5.0 (Windows NT; Windows NT 10.0; en-US) WindowsPowerShell/5.1.19041.1"));
    assert!(!asks("Mozilla/5.0 (X11; Linux x86_64; rv:140.0) Gecko/20100101 Firefox/140.0"));
}

#[tokio::test]
async fn a_task_without_a_caller_has_no_permissions() {
    let app = app();
    assert!(topic("t").await.is_err() && may_create("t").await.is_err());
    assert!(visible(AclResource::Topic, vec!["t".to_owned()], String::clone).await.is_err());
    assert!(allowed(vec![on_cluster(AclOperation::Describe)]).await.is_err());
    assert!(app.client().admin().delete_topic("t").await.unwrap_err().is_access_denied());
}
