//! Tests of the event stream as a browser receives it, from a gateway whose cluster is unreachable. Time is
//! simulated.

use super::*;
use crate::app::App;
use crate::http::routes;
use axum::body::Body;
use axum::http::{Request, StatusCode};
use axum::response::Response;
use futures::FutureExt;
use http_body_util::BodyExt;
use serde_json::Value;
use strandline_client::{LogExtent, TopicPartition};
use tower::ServiceExt;

fn app() -> Arc<App> {
    let app = App::without_cluster();
    app.access.assume_open();
    app
}

async fn get(app: &Arc<App>, path: &str, headers: &[(&str, &str)]) -> Response {
    let request =
        headers.iter().fold(Request::get(path), |request, (name, value)| request.header(*name, *value));
    routes(app.clone()).oneshot(request.body(Body::empty()).unwrap()).await.unwrap()
}

/// Parses the messages of a stream.
struct Stream {
    body: Body,
    text: String,
}

#[derive(Debug)]
struct Message {
    id: String,
    event: String,
    data: Value,
}

impl Stream {
    async fn open(app: &Arc<App>, last_id: Option<&str>) -> Stream {
        let headers: Vec<_> = last_id.map(|id| ("last-event-id", id)).into_iter().collect();
        let response = get(app, "/v1/live", &headers).await;
        assert_eq!(response.status(), StatusCode::OK);
        assert_eq!(response.headers()["content-type"], "text/event-stream");
        Stream { body: response.into_body(), text: String::new() }
    }

    async fn next(&mut self) -> Option<Message> {
        loop {
            if let Some((message, rest)) = self.text.split_once("\n\n") {
                let field = |name: &str| {
                    message.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default().to_owned()
                };
                let id = field("id: ");
                let event = field("event: ");
                let data = field("data: ");
                self.text = rest.to_owned();
                if event.is_empty() {
                    continue;
                }
                return Some(Message { id, event, data: serde_json::from_str(&data).unwrap() });
            }
            let frame = self.body.frame().await?.unwrap().into_data().unwrap();
            self.text.push_str(std::str::from_utf8(&frame).unwrap());
        }
    }
}

fn number(id: &str) -> u64 {
    id.split_once('-').unwrap().1.parse().unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_viewer_gets_a_snapshot_and_then_one_tick_per_second() {
    let app = app();
    let mut stream = Stream::open(&app, None).await;
    let first = stream.next().await.unwrap();
    assert_eq!(first.event, "snapshot");
    assert_eq!(first.data["cluster"]["reachable"], false, "the snapshot reports that no node answers");
    let began = Instant::now();
    for n in 1..=5 {
        let message = stream.next().await.unwrap();
        assert_eq!((message.event.as_str(), number(&message.id)), ("tick", number(&first.id) + n));
    }
    let took = began.elapsed();
    assert!(took >= Duration::from_secs(4) && took <= Duration::from_secs(6), "{took:?} of simulated time");
}

#[tokio::test(start_paused = true)]
async fn a_reconnecting_viewer_gets_the_missed_messages() {
    let app = app();
    let mut stream = Stream::open(&app, None).await;
    stream.next().await.unwrap();
    let last = stream.next().await.unwrap();
    drop(stream);
    tokio::time::sleep(Duration::from_secs(5)).await;
    let mut stream = Stream::open(&app, Some(&last.id)).await;
    for n in 1..=4 {
        let message = stream.next().await.unwrap();
        assert_eq!((message.event.as_str(), number(&message.id)), ("tick", number(&last.id) + n));
    }
    let mut other = Stream::open(&app, Some("0000000000000001-1")).await;
    assert_eq!(other.next().await.unwrap().event, "snapshot", "a position of another run is invalid");
}

#[tokio::test(start_paused = true)]
async fn the_collector_stops_some_time_after_the_last_viewer_left() {
    let app = app();
    let runs = || app.live.state.lock().run.is_some();
    assert!(!runs(), "there was no viewer yet");
    let mut stream = Stream::open(&app, None).await;
    let first = stream.next().await.unwrap();
    let second = Stream::open(&app, None).await;
    drop(stream);
    tokio::time::sleep(3 * LINGER).await;
    assert!(runs(), "there is another viewer");
    drop(second);
    tokio::time::sleep(LINGER / 2).await;
    assert!(runs());
    tokio::time::sleep(LINGER).await;
    assert!(!runs(), "the collector has stopped");
    let mut stream = Stream::open(&app, Some(&first.id)).await;
    let again = stream.next().await.unwrap();
    assert_eq!(again.event, "snapshot");
    assert!(again.data["history"].as_array().unwrap().len() > 100, "the history outlives a run");
    assert_ne!(again.id.split_once('-').unwrap().0, first.id.split_once('-').unwrap().0, "this is a new run");
}

#[tokio::test(start_paused = true)]
async fn a_slow_viewer_does_not_delay_others_and_gets_a_new_snapshot() {
    let app = app();
    let mut idle = Stream::open(&app, None).await;
    let first = idle.next().await.unwrap();
    let mut busy = Stream::open(&app, None).await;
    for _ in 0..500 {
        busy.next().await.unwrap();
    }
    let late = idle.next().await.unwrap();
    assert_eq!(late.event, "snapshot", "the missed messages were dropped");
    assert!(number(&late.id) > number(&first.id) + 490);
    assert_eq!(late.data["history"].as_array().unwrap().len(), 300);
}

#[tokio::test(start_paused = true)]
async fn viewers_are_limited_and_streams_end_with_the_gateway() {
    let app = app();
    let mut streams = Vec::new();
    for _ in 0..MAX_VIEWERS {
        streams.push(Stream::open(&app, None).await);
    }
    let refused = get(&app, "/v1/live", &[]).await;
    assert_eq!(refused.status(), StatusCode::TOO_MANY_REQUESTS);
    assert!(refused.headers().contains_key("retry-after"));
    streams.pop();
    streams.push(Stream::open(&app, None).await);
    app.live.stop();
    for stream in &mut streams {
        while stream.next().await.is_some() {}
    }
    drop(streams);
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert!(app.live.state.lock().run.is_none());
}

#[tokio::test(start_paused = true)]
async fn lists_are_served_even_if_the_cluster_is_unreachable() {
    let app = app();
    for path in
        ["/v1/cluster/topics", "/v1/cluster/partitions?state=leaderless&size=1000", "/v1/cluster/groups"]
    {
        let response = get(&app, path, &[]).await;
        assert_eq!(response.status(), StatusCode::OK, "{path}");
    }
    for path in
        ["/v1/cluster/topics?size=0", "/v1/cluster/partitions?size=1001", "/v1/cluster/partitions?state=x"]
    {
        assert_eq!(get(&app, path, &[]).await.status(), StatusCode::BAD_REQUEST, "{path}");
    }
    assert!(app.live.state.lock().run.is_some(), "a query starts the collector");
}

#[tokio::test(start_paused = true)]
async fn the_first_list_has_the_lag_and_does_not_wait_for_a_tick() {
    // The test never yields, so the collector does not run and no time passes.
    let app = app();
    let mut list = std::pin::pin!(app.live.query(|cluster| cluster.traffic.groups("", 0, 10)));
    assert!(list.as_mut().now_or_never().is_none());
    let partition = TopicPartition::new("t", 0);
    app.live.with_traffic(|traffic| {
        traffic.update_readers([("g".to_owned(), "Empty".to_owned())].into(), false);
        let commits = Commits { offsets: [(partition.clone(), 40)].into(), wall_ms: 0, has_epoch: false };
        traffic.update_offsets(Instant::now(), "g", commits);
        traffic.update_extents(Instant::now(), [(partition, LogExtent::new(0, 100))].into());
    });
    app.live.mark_nodes_polled();
    app.live.mark_received(|received| received.groups = true);
    assert!(list.as_mut().now_or_never().is_none(), "the leaders have not reported yet");
    app.live.mark_received(|received| received.ends = true);
    let (groups, total) = list.now_or_never().flatten().expect("the view is complete");
    assert_eq!((total, groups[0].lag), (1, 60));
}

#[tokio::test]
async fn dashboard_files_have_a_security_policy_and_an_etag_and_are_compressed() {
    let app = app();
    let page = get(&app, "/", &[]).await;
    assert_eq!(page.status(), StatusCode::OK);
    let headers = page.headers().clone();
    assert_eq!(headers["content-type"], "text/html; charset=utf-8");
    let policy = headers["content-security-policy"].to_str().unwrap();
    assert!(policy.contains("default-src 'none'") && !policy.contains("unsafe"), "{policy}");
    let html = String::from_utf8(page.into_body().collect().await.unwrap().to_bytes().to_vec()).unwrap();
    assert!(
        !html.contains("http://") && !html.contains("https://"),
        "the page loads from other hosts: {html}"
    );
    assert!(!html.contains("<style") && !html.contains("<script>"), "the page has inline code: {html}");

    let tag = headers["etag"].to_str().unwrap();
    let again = get(&app, "/", &[("if-none-match", tag)]).await;
    assert_eq!(again.status(), StatusCode::NOT_MODIFIED);
    let compressed = get(&app, "/", &[("accept-encoding", "gzip, br")]).await;
    assert_ne!(compressed.headers()["etag"], tag);

    let script = html.split('"').find(|part| part.ends_with(".js")).expect("a script");
    let script = script.strip_prefix('.').expect("a relative address, for proxies with a path prefix");
    let plain = get(&app, script, &[]).await;
    assert_eq!(plain.status(), StatusCode::OK);
    assert!(plain.headers()["cache-control"].to_str().unwrap().contains("immutable"));
    let plain = plain.into_body().collect().await.unwrap().to_bytes();
    let response = get(&app, script, &[("accept-encoding", "gzip")]).await;
    assert_eq!(response.headers()["content-encoding"], "gzip");
    let compressed = response.into_body().collect().await.unwrap().to_bytes();
    assert!(compressed.len() < plain.len() / 2);
    assert_eq!(get(&app, "/assets/..%2Findex.html", &[]).await.status(), StatusCode::NOT_FOUND);
}
