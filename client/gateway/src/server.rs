//! Accepts connections, limits their number, header size and idle time, and lets requests finish when the
//! gateway stops.
//!
//! Only HTTP/1.1 is supported. A proxy in front can speak other versions, and attacks specific to HTTP/2 do
//! not apply.

use crate::app::{App, AppState, Host};
use crate::config::{GatewayConfig, ServeError};
use crate::http;
use crate::http::access::{ConnectionOrigin, RequestListener};
use crate::http::admission::{EarlyRefusal, Peer};
use crate::http::problem::Problem;
use crate::keep_alive::{HeadTimer, IDLE_MIN};
use crate::metrics::CompletedRequest;
use crate::reporter::without_owner;
use crate::throttled_connection::{ReadControl, ThrottledConnection};
use axum::Router;
use axum::http::{HeaderMap, HeaderName, Method, StatusCode};
use axum::response::Response;
use axum::serve::Listener;
use futures::future::{BoxFuture, Either, join_all};
use http_body::Body as _;
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use hyper_util::server::graceful::GracefulShutdown;
use std::convert::Infallible;
use std::future::{Future, Ready};
use std::time::Duration;
use strandline_client::Client;
use strandline_limits::{ConnectionPressure, Limit, Recipient};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::sync::CancellationToken;
use tower::Service;

/// Maximum size of the request line and headers.
const MAX_HEADER_BYTES: usize = 64 << 10;
const MAX_HEADERS: usize = 128;
/// A longer body may still be arriving when its response has been sent.
const LONG_BODY: u64 = 16 << 10;
/// Time for requests in progress when the gateway stops. A node stops after its gateway, and both must finish
/// before a supervisor kills the process (Docker does after 10 s).
const SHUTDOWN_GRACE: Duration = Duration::from_secs(3);

/// Serves HTTP until `shutdown` completes, then stops accepting requests and lets those in progress finish.
///
/// # Errors
/// [`ServeError::Config`], before anything is served.
pub async fn serve<L>(
    config: GatewayConfig,
    listener: L,
    client: Client,
    host: Host,
    shutdown: impl Future<Output = ()> + Send,
) -> Result<(), ServeError>
where
    L: Listener<Addr: Into<ConnectionOrigin>>,
{
    serve_boxed(config, Box::new(listener), client, host, Box::pin(shutdown)).await
}

/// An object-safe listener.
trait Accept: Send {
    fn accept(&mut self) -> BoxFuture<'_, (BoxedIo, ConnectionOrigin)>;
}

/// The byte stream of a connection.
trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

type BoxedIo = Box<dyn Io>;

impl<L: Listener<Addr: Into<ConnectionOrigin>>> Accept for L {
    fn accept(&mut self) -> BoxFuture<'_, (BoxedIo, ConnectionOrigin)> {
        Box::pin(async {
            let (io, peer) = Listener::accept(self).await;
            (Box::new(io) as BoxedIo, peer.into())
        })
    }
}

/// Neither generic nor `impl Trait`, so the gateway is compiled once in this crate and not again in each
/// crate that runs one.
fn serve_boxed<'a>(
    config: GatewayConfig,
    listener: Box<dyn Accept>,
    client: Client,
    host: Host,
    shutdown: BoxFuture<'a, ()>,
) -> BoxFuture<'a, Result<(), ServeError>> {
    Box::pin(serve_all(config, listener, client, host, shutdown))
}

async fn serve_all(
    config: GatewayConfig,
    mut listener: Box<dyn Accept>,
    client: Client,
    host: Host,
    mut shutdown: BoxFuture<'_, ()>,
) -> Result<(), ServeError> {
    let header_timeout = config.request_timeout;
    let app = App::new(config, client, host)?;
    if app.host.keeps_history {
        app.live.keep_history();
    }
    let stop = CancellationToken::new();
    let extensions = app.host.extensions.iter().cloned();
    let running: Vec<_> = extensions.map(|extension| tokio::spawn(extension.run(stop.clone()))).collect();
    let router = http::routes(app.clone());
    let mut builder = http1::Builder::new();
    let idle = app.config.connections_max_idle.max(IDLE_MIN);
    let between_requests = if app.config.access.login_required { IDLE_MIN } else { idle };
    let pressure = ConnectionPressure::new(app.connections.clone(), app.config.max_connections);
    builder.header_read_timeout(between_requests).max_buf_size(MAX_HEADER_BYTES).max_headers(MAX_HEADERS);
    let open = GracefulShutdown::new();
    let mut expiring = std::pin::pin!(app.instances.expire());
    let mut adapting = std::pin::pin!(app.admission.adapt_write_limit());
    let mut watching = std::pin::pin!(app.admission.responses.watch(idle));
    let mut following = std::pin::pin!(app.access.follow(&app.own_client));
    loop {
        let (io, ConnectionOrigin { peer, request_listener }) = tokio::select! {
            biased;
            () = &mut shutdown => break,
            () = &mut expiring => unreachable!("expire() never returns"),
            never = &mut adapting => never,
            never = &mut watching => never,
            never = &mut following => never,
            accepted = listener.accept() => accepted,
        };
        let Ok(slot) = app.connections.clone().try_acquire_owned() else {
            tracing::debug!(%peer, "connection closed: the limit of HTTP connections (max.connections) is reached");
            app.reporter.refused(|| without_owner(Limit::Connections));
            continue;
        };
        pressure.slot_taken();
        let control = ReadControl::default();
        let disconnect = control.disconnect().clone();
        let recipient = Recipient::new(disconnect.clone());
        let service = ConnectionService {
            app: app.clone(),
            request_listener,
            router: router.clone(),
            peer: Peer(peer),
            control: control.clone(),
            recipient: recipient.clone(),
        };
        builder.timer(HeadTimer::new(control.clone(), pressure.clone(), header_timeout));
        let io = TokioIo::new(ThrottledConnection::new(io, app.clone(), control, recipient));
        let connection = open.watch(builder.serve_connection(io, service));
        let app = app.clone();
        tokio::spawn(async move {
            // After a timeout of its own, hyper ends the connection before the reason is looked at.
            let reason = tokio::select! {
                biased;
                ended = connection => {
                    if let Err(error) = ended {
                        tracing::debug!(%peer, %error, "HTTP connection ended");
                    }
                    disconnect.reason()
                }
                reason = std::future::poll_fn(|cx| disconnect.poll(cx)) => Some(reason),
            };
            if let Some(reason) = reason {
                app.admission.closed.count(reason);
                tracing::debug!(%peer, "disconnected an HTTP client: {reason}");
            }
            drop(slot);
        });
    }
    drop(listener);
    // Event streams do not end on their own.
    app.live.stop();
    let closing = tokio::spawn({
        let app = app.clone();
        async move { join_all(app.host.extensions.iter().map(|extension| extension.close())).await }
    });
    let until = tokio::time::Instant::now() + SHUTDOWN_GRACE;
    if tokio::time::timeout_at(until, open.shutdown()).await.is_err() {
        tracing::warn!("some HTTP requests did not finish before the gateway stopped");
    }
    app.instances.close().await;
    if tokio::time::timeout_at(until, closing).await.is_err() {
        tracing::warn!("an extension of the gateway did not stop in time");
    }
    // Background work stops last: requests in progress may wait for it.
    stop.cancel();
    if tokio::time::timeout_at(until, join_all(running)).await.is_err() {
        tracing::warn!("the background work of an extension did not stop in time");
    }
    Ok(())
}

fn head_too_long() -> Problem {
    let detail = format!("the request line and headers exceed {MAX_HEADER_BYTES} bytes");
    Problem::new(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, "headers-too-large", detail)
        .hint("nothing was done; send long data in the body")
}

/// Whether a browser sent this write on behalf of a page of another site, without its user's intention.
/// `Sec-Fetch-Site` is defined by the Fetch Metadata specification; browsers set it, and pages cannot change
/// it.
fn is_of_another_site(request: &axum::http::Request<hyper::body::Incoming>) -> bool {
    let asks = matches!(*request.method(), Method::GET | Method::HEAD | Method::OPTIONS);
    // The identity provider posts there. The route accepts only an attempt that this browser has begun.
    let is_callback = request.uri().path() == http::access::CALLBACK_ROUTE;
    !asks && !is_callback && request.headers().get("sec-fetch-site").is_some_and(|site| site == "cross-site")
}

fn another_site() -> Problem {
    let detail = "writes from pages of other sites are not allowed";
    Problem::new(StatusCode::FORBIDDEN, "cross-site", detail)
        .hint("send the request from a server, or serve the page and the gateway from the same site")
}

/// Whether a proxy forwarded the request, judging by the headers that proxies add.
fn is_forwarded(headers: &HeaderMap) -> bool {
    headers
        .keys()
        .map(HeaderName::as_str)
        .any(|name| matches!(name, "via" | "forwarded" | "x-real-ip") || name.starts_with("x-forwarded-"))
}

/// The service of one connection.
struct ConnectionService {
    app: AppState,
    request_listener: RequestListener,
    router: Router,
    peer: Peer,
    control: ReadControl,
    recipient: Recipient,
}

/// Approximate size of the request line and headers, in bytes.
fn head_bytes(request: &axum::http::Request<hyper::body::Incoming>) -> usize {
    let line = request.uri().path_and_query().map_or(0, |path| path.as_str().len());
    let headers = request.headers().iter().map(|(name, value)| name.as_str().len() + value.len() + 4);
    line + headers.sum::<usize>()
}

impl ConnectionService {
    /// Refuses a write before routing if no slot is free.
    fn refuse_early(&self, request: &axum::http::Request<hyper::body::Incoming>) -> Option<Response> {
        let EarlyRefusal { response, wait } =
            self.app.admission.refuse_early(request.method(), request.uri().path(), self.app.policies())?;
        self.app.meters.count_request(&CompletedRequest {
            method: request.method(),
            route: Some(request.uri().path()),
            status: response.status(),
            took: Duration::ZERO,
            bytes: (0, response.body().size_hint().exact().unwrap_or(0)),
        });
        // Connections of a proxy carry requests of many clients, so they are not paused: the next client has
        // not been told to wait.
        if self.app.config.client_header.is_none() && !is_forwarded(request.headers()) {
            self.control.pause(wait);
        }
        Some(response)
    }
}

impl hyper::service::Service<axum::http::Request<hyper::body::Incoming>> for ConnectionService {
    type Response = Response;
    type Error = Infallible;
    type Future = Either<
        Ready<Result<Response, Infallible>>,
        futures::future::BoxFuture<'static, Result<Response, Infallible>>,
    >;

    fn call(&self, mut request: axum::http::Request<hyper::body::Incoming>) -> Self::Future {
        tracing::trace!(peer = %self.peer.0, method = %request.method(), path = request.uri().path(), "request");
        self.control.long_body(request.body().size_hint().exact().is_none_or(|length| length > LONG_BODY));
        if let Some(response) = self.refuse_early(&request) {
            return Either::Left(std::future::ready(Ok(response)));
        }
        // hyper parses headers that arrive in a single read even if they exceed its buffer limit, so their
        // size is checked here as well.
        let problem = match head_bytes(&request) > MAX_HEADER_BYTES {
            true => Some(head_too_long()),
            false => is_of_another_site(&request).then(another_site),
        };
        if let Some(problem) = problem {
            let response = http::registry::refusal(problem, request.uri().path(), request.headers());
            return Either::Left(std::future::ready(Ok(response)));
        }
        if let Some(uri) = http::dot_segments::unescaped(request.uri()) {
            *request.uri_mut() = uri;
        }
        request.extensions_mut().insert(self.request_listener.clone());
        request.extensions_mut().insert(self.peer);
        request.extensions_mut().insert(self.recipient.clone());
        Either::Right(Box::pin(strandline_limits::offload::on_demand(Box::pin(
            self.router.clone().call(request),
        ))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_forwarded_by_a_proxy_are_recognised_by_their_headers() {
        let is_forwarded = |names: &[&'static str]| {
            let header = |name: &&'static str| (HeaderName::from_static(name), "x".parse().unwrap());
            super::is_forwarded(&names.iter().map(header).collect())
        };
        assert!(!is_forwarded(&["host", "user-agent", "x-client"]));
        for name in ["via", "forwarded", "x-forwarded-for", "x-forwarded-proto", "x-real-ip"] {
            assert!(is_forwarded(&["host", name]), "{name}");
        }
    }
}
