//! The HTTP client for other people's servers: identity providers, receivers of webhooks and schema registries.
//!
//! It sends a `User-Agent`, uses the proxies of the environment, and follows no redirect. Callers apply deadlines.
//!
//! It is hyper's client rather than reqwest, which drops the subject `%2E` from a path, lets a proxy resolve the names
//! that a [`Guard`] must check, and cannot use the connections of a simulation.

mod connector;

use bytes::Bytes;
use connector::Connector;
use futures::future::BoxFuture;
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use hyper::body::Incoming;
use hyper::header::{ACCEPT, HeaderValue, USER_AGENT};
use hyper_util::client::legacy;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};

pub use hyper::{Request, StatusCode, Uri, header};
pub use hyper_util::client::proxy::matcher::Matcher as Proxies;

/// Web firewalls refuse requests without a user agent.
const AGENT: &str = concat!("strandline/", env!("CARGO_PKG_VERSION"));
/// Time for which an unused connection is kept.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Default of [`Options::head_start`].
const HEAD_START: Duration = Duration::from_secs(2);

/// A response whose body has not been read.
pub type Response = hyper::Response<Incoming>;

/// A connection.
pub trait Io: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Io for T {}

/// A function that opens a connection to `HOST:PORT`.
pub type Dial = Arc<dyn Fn(String) -> BoxFuture<'static, io::Result<Box<dyn Io>>> + Send + Sync>;

/// A restriction of the addresses that a client calls. It applies to each connection, also through a proxy.
pub trait Guard: Send + Sync {
    /// Returns the allowed addresses of a host, which is a name or an IP address without brackets.
    fn addresses<'a>(&'a self, host: &'a str, port: u16) -> BoxFuture<'a, Result<Vec<SocketAddr>, String>>;
}

/// The settings of a [`Client`].
pub struct Options {
    /// The trusted CAs.
    pub authorities: RootCertStore,
    /// The proxies, and the hosts that are reached without one.
    pub proxies: Proxies,
    /// Time for the preferred route, with or without the proxy, before the other route is tried too.
    pub head_start: Duration,
    /// Whether a server with TLS may choose HTTP/2.
    pub offers_http2: bool,
    /// Without a guard, every address is allowed.
    pub guard: Option<Box<dyn Guard>>,
    /// The source of connections.
    pub dial: Dial,
}

impl Options {
    /// Returns the settings for HTTP/1.1 over TCP, with the proxies of `HTTPS_PROXY` and the related variables.
    pub fn trusting(authorities: RootCertStore) -> Options {
        Options {
            authorities,
            proxies: proxies_of_environment(),
            head_start: HEAD_START,
            offers_http2: false,
            guard: None,
            dial: Arc::new(connector::dial_tcp),
        }
    }
}

/// Returns the proxies of `HTTPS_PROXY` and the related variables.
fn proxies_of_environment() -> Proxies {
    let exempt = std::env::var("NO_PROXY").or_else(|_| std::env::var("no_proxy")).unwrap_or_default();
    // hyper applies `*` only to names, and not to IP addresses.
    if exempt.split(',').any(|host| host.trim() == "*") {
        return Proxies::builder().build_lossy();
    }
    Proxies::from_env()
}

/// The reason why a request has no response. It contains neither the URL's path nor a password.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The server's certificate or protocol is not acceptable. A retry does not help.
    #[error("TLS failed: {0}")]
    Tls(String),
    /// The body of the response exceeds this number of bytes.
    #[error("the response exceeds {0} bytes")]
    TooLarge(usize),
    /// There is no connection, or it broke. The server may have received the request.
    #[error("{0}")]
    Connection(String),
}

impl Error {
    /// Keeps the innermost cause, because the outer ones say only "client error" and the like.
    fn caused_by(error: &(dyn std::error::Error + 'static)) -> Error {
        if let Some(own) = error.downcast_ref::<Error>() {
            return own.clone();
        }
        match error.source() {
            Some(source) => Error::caused_by(source),
            None => Error::Connection(error.to_string()),
        }
    }
}

/// A client with a pool of connections.
pub struct Client(legacy::Client<Connector, Full<Bytes>>);

impl Client {
    /// Creates a client. Connects to nothing yet.
    pub fn new(options: Options) -> Client {
        let mut builder = legacy::Client::builder(TokioExecutor::new());
        builder.pool_timer(TokioTimer::new()).pool_idle_timeout(IDLE_TIMEOUT);
        Client(builder.build(Connector::new(options)))
    }

    /// Sends a request once, and returns when the head of the response has arrived.
    pub fn send(&self, mut request: Request<Bytes>) -> BoxFuture<'static, Result<Response, Error>> {
        request.headers_mut().insert(USER_AGENT, HeaderValue::from_static(AGENT));
        request.headers_mut().entry(ACCEPT).or_insert(HeaderValue::from_static("*/*"));
        let response = self.0.request(request.map(Full::new));
        Box::pin(async move { response.await.map_err(|error| Error::caused_by(&error)) })
    }
}

/// Reads a body of at most `max_bytes`.
pub fn read_body(response: Response, max_bytes: usize) -> BoxFuture<'static, Result<Bytes, Error>> {
    Box::pin(async move {
        match Limited::new(response.into_body(), max_bytes).collect().await {
            Ok(body) => Ok(body.to_bytes()),
            Err(error) if error.is::<LengthLimitError>() => Err(Error::TooLarge(max_bytes)),
            Err(error) => Err(Error::caused_by(&*error)),
        }
    })
}

/// Reads the CA certificates of the system, or those of `SSL_CERT_FILE` and `SSL_CERT_DIR`. Blocks.
pub fn system_certificates() -> Vec<CertificateDer<'static>> {
    rustls_native_certs::load_native_certs().certs
}

/// Collects the system's and further certificates for [`Options::trusting`]. Fails if none of them is usable.
pub fn authorities(certificates: Vec<CertificateDer<'static>>) -> Result<RootCertStore, String> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates);
    if roots.is_empty() {
        return Err(
            "this system has no certificates of public CAs; install the package ca-certificates".into()
        );
    }
    Ok(roots)
}

#[cfg(test)]
mod tests;
