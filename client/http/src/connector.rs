//! Opens the connections of a client: directly, or through a proxy's tunnel (`CONNECT`, RFC 9110, 9.3.6).
//!
//! A proxy that is set for the bucket often cannot reach servers of the own network, and `NO_PROXY` need not list them.
//! So both routes are tried. HTTPS prefers the proxy. Plain HTTP prefers the direct route, because the proxy could read
//! its passwords. No request is sent before one route has won.
//!
//! Invariant: with a guard, both routes lead only to addresses that it has returned. The proxy resolves no name.

use crate::{AGENT, Dial, Error, Guard, Io, Options, Proxies};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use hyper::header::{HeaderValue, USER_AGENT};
use hyper::{HeaderMap, Uri};
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::legacy::connect::{Connected, Connection, HttpConnector};
use hyper_util::client::proxy::matcher::Intercept;
use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tower::{Service, ServiceExt};

/// Time for one address of a host before the next one is tried too (RFC 8305).
const ADDRESS_HEAD_START: Duration = Duration::from_millis(250);
/// The name of HTTP/2 in a TLS handshake.
const HTTP2: &[u8] = b"h2";

type Attempt<'a, T> = BoxFuture<'a, Result<T, Error>>;

/// The source of connections for hyper's pool.
#[derive(Clone)]
pub(crate) struct Connector(Arc<Routes>);

struct Routes {
    proxies: Proxies,
    head_start: Duration,
    guard: Option<Box<dyn Guard>>,
    dial: Dial,
    server_tls: TlsConnector,
    proxy_tls: TlsConnector,
}

impl Connector {
    pub(crate) fn new(options: Options) -> Connector {
        let Options { authorities, proxies, head_start, offers_http2, guard, dial } = options;
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let mut tls = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("the default provider supports the default versions")
            .with_root_certificates(authorities)
            .with_no_client_auth();
        let proxy_tls = TlsConnector::from(Arc::new(tls.clone()));
        if offers_http2 {
            tls.alpn_protocols = vec![HTTP2.to_vec(), b"http/1.1".to_vec()];
        }
        let server_tls = TlsConnector::from(Arc::new(tls));
        Connector(Arc::new(Routes { proxies, head_start, guard, dial, server_tls, proxy_tls }))
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Box<dyn Transport>>;
    type Error = Error;
    type Future = Attempt<'static, Self::Response>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, server: Uri) -> Self::Future {
        let routes = self.0.clone();
        Box::pin(async move { routes.connect(&server).await.map(TokioIo::new) })
    }
}

impl Routes {
    async fn connect(&self, server: &Uri) -> Result<Box<dyn Transport>, Error> {
        let addresses = self.addresses(server).await?;
        let direct = self.connect_directly(server, &addresses).boxed();
        let Some(proxy) = self.proxy_for(server, &addresses) else { return direct.await };
        let tunnelled = self.connect_through(&proxy, server, &addresses).boxed();
        let routes = if uses_tls(server) { vec![tunnelled, direct] } else { vec![direct, tunnelled] };
        first_connected(routes, self.head_start).await
    }

    /// Returns each `HOST:PORT` at which the server may be called.
    async fn addresses(&self, server: &Uri) -> Result<Vec<String>, Error> {
        let Some(guard) = &self.guard else { return Ok(vec![address_of(server)]) };
        let allowed = guard.addresses(host_of(server), port_of(server)).await.map_err(Error::Connection)?;
        Ok(allowed.iter().map(ToString::to_string).collect())
    }

    fn proxy_for(&self, server: &Uri, addresses: &[String]) -> Option<Intercept> {
        let proxy = self.proxies.intercept(server)?;
        let speaks_http = matches!(proxy.uri().scheme_str(), Some("http" | "https"));
        // A proxy on another machine would connect to that machine's loopback interface.
        let would_mislead =
            addresses.iter().any(|address| is_loopback(address)) && !is_loopback(&address_of(proxy.uri()));
        (speaks_http && !would_mislead).then_some(proxy)
    }

    async fn connect_directly(
        &self,
        server: &Uri,
        addresses: &[String],
    ) -> Result<Box<dyn Transport>, Error> {
        let mut attempts = Vec::new();
        for address in addresses {
            attempts.push(open(self.dial.clone(), address.clone()).boxed());
        }
        let stream = first_connected(attempts, ADDRESS_HEAD_START).await?;
        secure(&self.server_tls, server, stream).await
    }

    async fn connect_through(
        &self,
        proxy: &Intercept,
        server: &Uri,
        addresses: &[String],
    ) -> Result<Box<dyn Transport>, Error> {
        let connecting = async {
            let mut attempts = Vec::new();
            for address in addresses {
                attempts.push(self.tunnel(proxy, address)?);
            }
            let stream = first_connected(attempts, ADDRESS_HEAD_START).await?;
            secure(&self.server_tls, server, stream).await
        };
        let route = format!("through the proxy {}", address_of(proxy.uri()));
        connecting.await.map_err(|error| match error {
            Error::Tls(why) => Error::Tls(format!("{route}: {why}")),
            other => Error::Connection(format!("{route}: {other}")),
        })
    }

    /// Prepares a tunnel to `address`.
    fn tunnel(&self, proxy: &Intercept, address: &str) -> Result<Attempt<'static, Box<dyn Io>>, Error> {
        let destination = address.parse::<Uri>().map_err(|error| Error::caused_by(&error))?;
        let dial = self.dial.clone();
        let tls = self.proxy_tls.clone();
        let to_proxy =
            tower::service_fn(move |proxy: Uri| open_proxy(dial.clone(), tls.clone(), proxy).boxed());
        let headers = HeaderMap::from_iter([(USER_AGENT, HeaderValue::from_static(AGENT))]);
        let mut tunnel = Tunnel::new(proxy.uri().clone(), to_proxy).with_headers(headers);
        if let Some(login) = proxy.basic_auth() {
            tunnel = tunnel.with_auth(login.clone());
        }
        Ok(Box::pin(tunnel.oneshot(destination).map(|opened| match opened {
            Ok(stream) => Ok(Box::new(stream.into_inner()) as Box<dyn Io>),
            Err(error) => Err(Error::caused_by(&error)),
        })))
    }
}

/// Returns the first connection that succeeds. The next attempt starts after a failure, or after `head_start`.
async fn first_connected<T>(attempts: Vec<Attempt<'_, T>>, head_start: Duration) -> Result<T, Error> {
    let mut waiting = attempts.into_iter();
    let mut running = FuturesUnordered::new();
    let mut failures = Vec::new();
    loop {
        running.extend(waiting.next());
        match tokio::time::timeout(head_start, running.next()).await {
            Ok(Some(Ok(connection))) => return Ok(connection),
            Ok(Some(Err(error))) => failures.push(error),
            Ok(None) => break,
            Err(_) => {}
        }
    }
    // An attempt that has reached the server tells more than the others.
    if let Some(error) = failures.iter().find(|error| matches!(error, Error::Tls(_))) {
        return Err(error.clone());
    }
    let mut reasons: Vec<String> = failures.iter().map(ToString::to_string).collect();
    reasons.dedup();
    Err(Error::Connection(reasons.join("; ")))
}

async fn open(dial: Dial, address: String) -> Result<Box<dyn Io>, Error> {
    dial(address).await.map_err(|error| Error::caused_by(&error))
}

async fn open_proxy(dial: Dial, tls: TlsConnector, proxy: Uri) -> Result<TokioIo<Box<dyn Transport>>, Error> {
    let stream = open(dial, address_of(&proxy)).await?;
    secure(&tls, &proxy, stream).await.map(TokioIo::new)
}

/// Adds TLS if the URL asks for it.
async fn secure(tls: &TlsConnector, url: &Uri, stream: Box<dyn Io>) -> Result<Box<dyn Transport>, Error> {
    if !uses_tls(url) {
        return Ok(Box::new(stream));
    }
    let name =
        ServerName::try_from(host_of(url).to_owned()).map_err(|error| Error::Tls(error.to_string()))?;
    match tls.connect(name, stream).await {
        Ok(encrypted) => Ok(Box::new(encrypted)),
        Err(error) if error.kind() == io::ErrorKind::InvalidData => Err(Error::Tls(error.to_string())),
        Err(error) => Err(Error::caused_by(&error)),
    }
}

/// The default [`Dial`].
pub(crate) fn dial_tcp(address: String) -> BoxFuture<'static, io::Result<Box<dyn Io>>> {
    Box::pin(async move {
        let url: Uri = format!("http://{address}").parse().map_err(io::Error::other)?;
        let mut tcp = HttpConnector::new();
        tcp.set_nodelay(true);
        let stream = tcp.oneshot(url).await.map_err(io::Error::other)?;
        Ok(Box::new(stream.into_inner()) as Box<dyn Io>)
    })
}

fn uses_tls(url: &Uri) -> bool {
    url.scheme_str() != Some("http")
}

fn host_of(url: &Uri) -> &str {
    url.host().unwrap_or_default().trim_matches(['[', ']'])
}

fn port_of(url: &Uri) -> u16 {
    url.port_u16().unwrap_or(if uses_tls(url) { 443 } else { 80 })
}

fn address_of(url: &Uri) -> String {
    format!("{}:{}", url.host().unwrap_or_default(), port_of(url))
}

fn is_loopback(address: &str) -> bool {
    let Ok(url) = address.parse::<Uri>() else { return false };
    match host_of(&url).parse::<IpAddr>() {
        Ok(ip) => ip.to_canonical().is_loopback() || ip.is_unspecified(),
        Err(_) => host_of(&url).eq_ignore_ascii_case("localhost"),
    }
}

/// A connection that is ready for requests.
pub(crate) trait Transport: Io {
    fn is_http2(&self) -> bool;
}

impl Transport for Box<dyn Io> {
    fn is_http2(&self) -> bool {
        false
    }
}

impl Transport for TlsStream<Box<dyn Io>> {
    fn is_http2(&self) -> bool {
        self.get_ref().1.alpn_protocol() == Some(HTTP2)
    }
}

impl Connection for Box<dyn Transport> {
    fn connected(&self) -> Connected {
        if self.is_http2() { Connected::new().negotiated_h2() } else { Connected::new() }
    }
}
