//! The methods that need no login: their callers hold nothing that others need.

use super::{Company, refused};
use crate::common::GUARD;
use bytes::Bytes;
use futures::StreamExt;
use futures::future::join_all;
use http_body_util::{BodyExt, Full, StreamBody};
use strandline_client::SignOnAttempt;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::transport::Channel;

async fn connect(company: &Company) -> Channel {
    let endpoint = Channel::from_shared(format!("http://{}", company.cluster.bootstrap())).unwrap();
    endpoint.connect().await.unwrap()
}

/// Calls a method of the service `Access` once. The SDK would repeat a call that is refused.
async fn call(mut channel: Channel, method: &str, body: Body) -> hyper::Response<Body> {
    let request = hyper::Request::post(format!("/strandline.v1.Access/{method}"));
    let request = request.header("content-type", "application/grpc").body(body).unwrap();
    std::future::poll_fn(|context| channel.poll_ready(context)).await.unwrap();
    tokio::time::timeout(GUARD, channel.call(request)).await.expect("the node responds").unwrap()
}

/// Returns the response to a logout, as text.
async fn log_out(channel: Channel, token: &str) -> String {
    // The prefix of gRPC, and then the token as field 1.
    let length = u8::try_from(token.len()).unwrap();
    let message = [&[0, 0, 0, 0, length + 2, 0x0a, length], token.as_bytes()].concat();
    let response = call(channel, "EndLogin", Body::new(Full::new(Bytes::from(message)))).await;
    assert!(!response.headers().contains_key("grpc-status"), "{:?}", response.headers());
    let body = response.into_body().collect().await.unwrap().to_bytes();
    String::from_utf8_lossy(&body).into_owned()
}

/// The bytes that a process has read from files.
fn bytes_read(pid: i32) -> u64 {
    let counters = std::fs::read_to_string(format!("/proc/{pid}/io")).unwrap();
    counters.lines().find_map(|line| line.strip_prefix("rchar: ")).unwrap().parse().unwrap()
}

#[tokio::test]
async fn made_up_tokens_fill_no_queue_in_which_a_logout_from_their_address_waits() {
    let company = Company::start(&[]).await;
    let session = company.session().await;
    let channel = connect(&company).await;
    let made_up = format!("session.{}", "x".repeat(43));
    let mut tokens = vec![&made_up; 1000];
    tokens.push(&session.token);
    for response in join_all(tokens.into_iter().map(|token| log_out(channel.clone(), token))).await {
        assert!(!response.contains("too many"), "{response}");
    }
    assert_eq!(company.admin.end_logins_of("alice").await.unwrap(), 0);
}

#[tokio::test]
async fn a_call_that_sends_no_request_is_ended() {
    let company = Company::start(&[]).await;
    let silence = futures::stream::pending::<Result<hyper::body::Frame<Bytes>, tonic::Status>>();
    let response = call(connect(&company).await, "BeginLogin", Body::new(StreamBody::new(silence))).await;
    let status = tonic::Status::from_header_map(response.headers()).unwrap();
    assert_eq!(status.code(), tonic::Code::DeadlineExceeded, "{status}");
}

#[tokio::test]
async fn made_up_codes_do_not_make_the_node_read_the_systems_certificates() {
    const CODES: u64 = 200;
    let company = Company::start(&["--scrub-bytes-per-second=0"]).await;
    company.session().await;
    let attempt = SignOnAttempt::new().unwrap();
    let before = bytes_read(company.cluster.node.pid());
    // Few at once, so that none waits for its turn beyond the SDK's timeout.
    let logins =
        futures::stream::iter(0..CODES).map(|_| company.nobody.finish_login(&attempt, "made-up", None));
    for outcome in logins.buffer_unordered(8).collect::<Vec<_>>().await {
        refused(outcome);
    }
    // The certificates have more than 100 KiB. The check of the provider reads them twice a minute.
    let read = bytes_read(company.cluster.node.pid()) - before;
    assert!(read < CODES * (50 << 10), "{read} bytes");
}
