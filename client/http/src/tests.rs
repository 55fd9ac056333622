//! The servers and proxies of these tests are tasks behind pipes, and time is simulated. No socket is opened.

use super::*;
use futures::FutureExt;
use hyper_util::rt::TokioIo;
use hyper_util::server::conn::auto;
use rustls::pki_types::PrivateKeyDer;
use std::sync::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio_rustls::TlsAcceptor;

/// Port 3128 is a proxy whose name says how it behaves. Port 443 is a server with TLS, and port 80 one without.
struct Network {
    tls: TlsAcceptor,
    certificate: CertificateDer<'static>,
    /// The dialled addresses, and the requests to proxies.
    log: Mutex<Vec<String>>,
}

impl Network {
    fn new() -> Arc<Network> {
        let names = ["server.test", "outside.test", "localhost"].map(str::to_owned);
        let made = rcgen::generate_simple_self_signed(names).unwrap();
        let certificate = made.cert.der().clone();
        let key = PrivateKeyDer::try_from(made.signing_key.serialize_der()).unwrap();
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let config = rustls::ServerConfig::builder_with_provider(provider);
        let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
        let mut config = config.with_single_cert(vec![certificate.clone()], key).unwrap();
        config.alpn_protocols = vec![b"h2".to_vec()];
        Arc::new(Network { tls: Arc::new(config).into(), certificate, log: Mutex::default() })
    }

    fn options(self: &Arc<Self>, proxy: &str) -> Options {
        let network = self.clone();
        Options {
            proxies: Proxies::builder()
                .all(format!("http://me:hunter2@{proxy}:3128"))
                .no("exempt.test")
                .build_lossy(),
            dial: Arc::new(move |address| network.clone().dial(address).boxed()),
            ..Options::trusting(authorities(vec![self.certificate.clone()]).unwrap())
        }
    }

    async fn dial(self: Arc<Self>, address: String) -> io::Result<Box<dyn Io>> {
        self.log.lock().unwrap().push(address.clone());
        if address.starts_with("outside") {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        let (near, far) = tokio::io::duplex(1 << 16);
        tokio::spawn(self.serve(address, far));
        Ok(Box::new(near))
    }

    async fn serve(self: Arc<Self>, mut address: String, mut stream: DuplexStream) -> io::Result<()> {
        if let Some(proxy) = address.strip_suffix(":3128") {
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                head.push(stream.read_u8().await?.into());
            }
            self.log.lock().unwrap().push(head.clone());
            match proxy {
                "silent" => std::future::pending().await,
                "refusing" => return stream.write_all(b"HTTP/1.1 407 No\r\n\r\n").await,
                _ => stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await?,
            }
            address = head.split(' ').nth(1).unwrap().to_owned();
        }
        if address.ends_with(":443") {
            serve_http(Box::new(self.tls.accept(stream).await?));
        } else {
            serve_http(Box::new(stream));
        }
        Ok(())
    }

    fn log(&self) -> Vec<String> {
        self.log.lock().unwrap().clone()
    }
}

fn serve_http(stream: Box<dyn Io>) {
    let server = auto::Builder::new(TokioExecutor::new());
    tokio::spawn(
        server.serve_connection(TokioIo::new(stream), hyper::service::service_fn(echo)).into_owned(),
    );
}

async fn echo(request: Request<Incoming>) -> io::Result<hyper::Response<String>> {
    Ok(hyper::Response::new(format!("{request:?}")))
}

async fn get(options: Options, url: &str) -> Result<String, Error> {
    let client = Client::new(options);
    let response = client.send(Request::get(url).body(Bytes::new()).unwrap()).await?;
    Ok(String::from_utf8(read_body(response, 1000).await?.to_vec()).unwrap())
}

#[tokio::test(start_paused = true)]
async fn https_goes_through_the_proxy_which_alone_gets_its_password() {
    let network = Network::new();
    let seen = get(network.options("proxy"), "https://server.test/%2E/x").await.unwrap();
    assert!(seen.contains("/%2E/x") && seen.contains(AGENT) && !seen.contains("authorization"), "{seen}");
    let log = network.log();
    assert_eq!(log.len(), 2, "{log:?}");
    for part in ["CONNECT server.test:443 ", "Basic bWU6aHVudGVyMg==", AGENT] {
        assert!(log[1].contains(part), "{log:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_server_that_the_proxy_does_not_reach_is_called_directly() {
    for proxy in ["refusing", "silent", "outside"] {
        let network = Network::new();
        get(network.options(proxy), "https://server.test/").await.unwrap();
        assert_eq!(network.log().last().unwrap(), "server.test:443");
    }
}

#[tokio::test(start_paused = true)]
async fn plain_http_uses_the_proxy_only_without_a_direct_route() {
    let network = Network::new();
    get(network.options("proxy"), "http://server.test/").await.unwrap();
    get(network.options("proxy"), "http://outside.test/").await.unwrap();
    assert_eq!(network.log()[..3], ["server.test:80", "outside.test:80", "proxy:3128"]);
}

#[tokio::test(start_paused = true)]
async fn loopback_and_exempt_hosts_get_no_proxy() {
    let network = Network::new();
    get(network.options("proxy"), "https://localhost/").await.unwrap();
    let wrong_name = get(network.options("proxy"), "https://exempt.test/").await;
    assert!(matches!(wrong_name, Err(Error::Tls(_))), "{wrong_name:?}");
    assert_eq!(network.log(), ["localhost:443", "exempt.test:443"]);
}

#[tokio::test(start_paused = true)]
async fn a_failure_names_both_routes_and_no_secret() {
    let error = get(Network::new().options("refusing"), "https://outside.test/t0k3n").await.unwrap_err();
    assert_eq!(
        error.to_string(),
        "through the proxy refusing:3128: tunnel error: proxy authorization required; connection refused"
    );
}

struct OnlyServer;

impl Guard for OnlyServer {
    fn addresses<'a>(&'a self, host: &'a str, port: u16) -> BoxFuture<'a, Result<Vec<SocketAddr>, String>> {
        let address = SocketAddr::from(([192, 0, 2, 1], port));
        Box::pin(
            async move { if host == "server.test" { Ok(vec![address]) } else { Err("forbidden".into()) } },
        )
    }
}

#[tokio::test(start_paused = true)]
async fn a_proxy_gets_only_the_addresses_that_the_guard_allows() {
    let network = Network::new();
    let guarded = || Options { guard: Some(Box::new(OnlyServer)), ..network.options("proxy") };
    assert_eq!(get(guarded(), "https://outside.test/").await, Err(Error::Connection("forbidden".into())));
    assert!(network.log().is_empty());
    get(guarded(), "https://server.test/").await.unwrap();
    assert!(network.log()[1].starts_with("CONNECT 192.0.2.1:443 "), "{:?}", network.log());
}

#[tokio::test(start_paused = true)]
async fn a_server_may_choose_http2() {
    let options = Options { offers_http2: true, ..Network::new().options("proxy") };
    assert!(get(options, "https://server.test/").await.unwrap().contains("HTTP/2"));
}

#[tokio::test(start_paused = true)]
async fn a_large_body_is_refused() {
    let url = format!("http://server.test/{}", "x".repeat(1000));
    assert_eq!(get(Network::new().options("proxy"), &url).await, Err(Error::TooLarge(1000)));
}
