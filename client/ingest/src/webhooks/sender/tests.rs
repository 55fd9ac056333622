//! Every address in these tests belongs to a receiver that the test has started on the loopback interface.
#![allow(clippy::disallowed_methods)]

use super::super::config::Secrets;
use super::super::rule::Trigger;
use super::super::signature::tests::SECRET;
use super::*;
use parking_lot::Mutex;
use rustls::pki_types::PrivateKeyDer;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

const BODY: &str = r#"{"test": 2432232314}"#;

/// A server that sends the same response to all requests, and closes the connection after each.
struct Receiver {
    address: SocketAddr,
    connections: Arc<AtomicUsize>,
    requests: Arc<Mutex<Vec<String>>>,
}

#[derive(Clone)]
enum MockResponse {
    /// Status and headers.
    Head(String),
    Never,
    EndlessBody,
}

fn head(text: &str) -> MockResponse {
    MockResponse::Head(text.into())
}

impl Receiver {
    async fn start(response: MockResponse) -> Receiver {
        Receiver::serve(TcpListener::bind("127.0.0.1:0").await.unwrap(), response, None)
    }

    fn serve(listener: TcpListener, response: MockResponse, tls: Option<TlsAcceptor>) -> Receiver {
        let address = listener.local_addr().unwrap();
        let receiver = Receiver { address, connections: Arc::default(), requests: Arc::default() };
        let connections = receiver.connections.clone();
        let requests = receiver.requests.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                connections.fetch_add(1, Ordering::SeqCst);
                let _ = match &tls {
                    None => respond(stream, &response, &requests).await,
                    Some(tls) => {
                        async { respond(tls.accept(stream).await?, &response, &requests).await }.await
                    }
                };
            }
        });
        receiver
    }

    fn sender(&self) -> Sender {
        let address = self.address.to_string();
        Sender::new(&rule(&format!("http://{address}/hook?token=t0k3n")), &config(&[&address]), never())
            .unwrap()
    }
}

async fn respond(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    response: &MockResponse,
    requests: &Mutex<Vec<String>>,
) -> io::Result<()> {
    let mut request = String::new();
    while !request.ends_with(BODY) {
        request.push(stream.read_u8().await?.into());
    }
    requests.lock().push(request);
    match response {
        MockResponse::Head(head) => {
            let text = format!("HTTP/1.1 {head}\r\nconnection: close\r\ncontent-length: 0\r\n\r\n");
            stream.write_all(text.as_bytes()).await?;
            stream.shutdown().await
        }
        MockResponse::Never => std::future::pending().await,
        MockResponse::EndlessBody => {
            stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await?;
            loop {
                stream.write_all(&[b'x'; 4096]).await?;
            }
        }
    }
}

fn rule(url: &str) -> WebhookRule {
    let name = "test".to_owned();
    let on = vec![Trigger::Rejected];
    WebhookRule { secret: name.clone(), name, url: url.into(), tenant: None, on, threshold: None }
}

fn config(allow: &[&str]) -> WebhooksConfig {
    WebhooksConfig {
        allow: allow.iter().map(|entry| entry.to_string()).collect(),
        secrets: [("test".to_owned(), Secrets::One(SECRET.into()))].into(),
        ..WebhooksConfig::default()
    }
}

fn never() -> Lookup {
    Arc::new(|name| panic!("{name} was looked up"))
}

fn resolving_to(addresses: Arc<Mutex<Vec<IpAddr>>>) -> Lookup {
    Arc::new(move |_| Box::pin(std::future::ready(Ok(addresses.lock().clone()))))
}

async fn send(sender: &Sender) -> Result<(), Failure> {
    sender.send("msg_p5jXN8AQM9LWM0D4loKWxJek", BODY.into(), 1_614_265_330_999).await
}

#[tokio::test]
async fn a_request_has_the_headers_of_the_specification() {
    let receiver = Receiver::start(head("204 No Content")).await;
    send(&receiver.sender()).await.unwrap();
    let request = receiver.requests.lock()[0].clone();
    for line in [
        "POST /hook?token=t0k3n HTTP/1.1",
        "content-type: application/json",
        "webhook-id: msg_p5jXN8AQM9LWM0D4loKWxJek",
        "webhook-timestamp: 1614265330",
        "webhook-signature: v1,g0hM9SsE+OTPJTGt/tmIKtSyZlE3uFJELVlNIOLJ1OE=",
    ] {
        assert!(request.lines().any(|found| found == line), "{line} is not in {request}");
    }
}

#[tokio::test]
async fn statuses_and_retry_after_are_understood() {
    for (response, cause, seconds) in [
        ("400 Bad Request", Cause::Refused, None),
        ("500 Oops\r\nretry-after: soon", Cause::Refused, None),
        ("410 Gone", Cause::Gone, None),
        ("429 Slow\r\nretry-after: 7", Cause::Unavailable, Some(7)),
        ("429 Slow\r\nretry-after: 18446744073709551615", Cause::Unavailable, Some(3600)),
        ("503 Later\r\nretry-after: Thu, 25 Feb 2021 15:03:11 GMT", Cause::Unavailable, Some(60)),
        ("503 Later\r\nretry-after: Thu, 25 Feb 2021 15:00:00 GMT", Cause::Unavailable, None),
    ] {
        let failure = send(&Receiver::start(head(response)).await.sender()).await.unwrap_err();
        assert_eq!(
            (failure.cause, failure.retry_after.map(|pause| pause.as_secs())),
            (cause, seconds),
            "{response}"
        );
    }
}

#[tokio::test]
async fn a_redirect_is_not_followed() {
    let target = Receiver::start(head("200 OK")).await;
    for status in [301, 302, 307, 308] {
        let receiver =
            Receiver::start(head(&format!("{status} Moved\r\nlocation: http://{}/", target.address))).await;
        let failure = send(&receiver.sender()).await.unwrap_err();
        assert!(failure.error.contains("redirects are not followed"), "{failure:?}");
    }
    assert_eq!(target.connections.load(Ordering::SeqCst), 0);
}

#[tokio::test]
async fn an_address_that_is_not_allowed_gets_no_sender() {
    let receiver = Receiver::start(head("200 OK")).await;
    let rule = rule(&format!("http://{}/", receiver.address));
    let error = Sender::new(&rule, &config(&[]), never()).err().unwrap();
    assert!(error.contains("is not allowed"), "{error}");
    let unsigned = WebhookRule { secret: "other".into(), ..rule };
    let error = Sender::new(&unsigned, &config(&["127.0.0.1"]), never()).err().unwrap();
    assert_eq!(error, "ingest.webhooks.secrets.other is missing");
}

/// Only Linux has more than one IPv4 address on the loopback interface by default.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_name_is_checked_again_for_each_connection() {
    let allowed = Receiver::start(head("200 OK")).await;
    let port = allowed.address.port();
    let other = Receiver::serve(TcpListener::bind(("127.0.0.2", port)).await.unwrap(), head("200 OK"), None);
    let addresses = Arc::new(Mutex::new(vec![allowed.address.ip()]));
    let rule = rule(&format!("http://hooks.test:{port}/"));
    let sender = |allow| Sender::new(&rule, &config(allow), resolving_to(addresses.clone())).unwrap();

    let failure = send(&sender(&["hooks.test"])).await.unwrap_err();
    assert!(failure.error.contains("resolves to 127.0.0.1, which is not public"), "{failure:?}");
    assert_eq!(allowed.connections.load(Ordering::SeqCst), 0);

    let sender = sender(&["hooks.test", "127.0.0.1"]);
    send(&sender).await.unwrap();
    *addresses.lock() = vec![other.address.ip()];
    assert!(send(&sender).await.unwrap_err().error.contains("resolves to 127.0.0.2"));
    *addresses.lock() = vec![other.address.ip(), allowed.address.ip()];
    send(&sender).await.unwrap();
    assert_eq!(other.connections.load(Ordering::SeqCst), 0);
}

#[tokio::test]
async fn a_receiver_cannot_hold_an_attempt_for_ever() {
    send(&Receiver::start(MockResponse::EndlessBody).await.sender()).await.unwrap();
    let silent = Receiver::start(MockResponse::Never).await;
    let config = WebhooksConfig { timeout_ms: 100, ..config(&["127.0.0.1"]) };
    let sender = Sender::new(&rule(&format!("http://{}/t0k3n", silent.address)), &config, never()).unwrap();
    let failure = send(&sender).await.unwrap_err();
    assert_eq!((failure.cause, failure.error.as_str()), (Cause::Unavailable, "no response within 100ms"));
}

#[tokio::test]
async fn https_needs_a_trusted_certificate_with_the_name_of_the_receiver() {
    let made = rcgen::generate_simple_self_signed(["hooks.test".to_owned()]).unwrap();
    let key = PrivateKeyDer::try_from(made.signing_key.serialize_der()).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let server = rustls::ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let server = server.unwrap().with_no_client_auth().with_single_cert(vec![made.cert.der().clone()], key);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let receiver = Receiver::serve(listener, head("200 OK"), Some(Arc::new(server.unwrap()).into()));
    let directory = tempfile::tempdir().unwrap();
    let stranger = rcgen::generate_simple_self_signed(["hooks.test".to_owned()]).unwrap();
    for (trusted, name, works) in
        [(&made, "hooks", true), (&made, "other", false), (&stranger, "hooks", false)]
    {
        let ca_file = directory.path().join("ca.pem");
        std::fs::write(&ca_file, trusted.cert.pem()).unwrap();
        let config = WebhooksConfig { ca_file: Some(ca_file), ..config(&["*.test", "127.0.0.1"]) };
        let rule = rule(&format!("https://{name}.test:{}/t0k3n", receiver.address.port()));
        let lookup = resolving_to(Arc::new(Mutex::new(vec![receiver.address.ip()])));
        match send(&Sender::new(&rule, &config, lookup).unwrap()).await {
            Ok(()) => assert!(works, "{name}"),
            Err(Failure { error, .. }) => {
                assert!(!works && error.contains("certificate") && !error.contains("t0k3n"), "{error}");
            }
        }
    }
}
