//! gRPC servers and clients on the sockets of [`Env`](crate::env::Env).

mod accept;
pub mod addresses;
mod first_bytes;
pub mod https;
pub mod internal;
pub mod introduction;
pub mod notices;
pub mod open_access;
pub mod peers;
pub mod tls;
mod wrong_port;

pub use accept::{Acceptor, Connections, Limits, MAX_PEER_CONNECTIONS, Remote, ServedIo, incoming};

use std::io;
use std::time::Duration;
use strandline_raft::io::{BoxedIo, Connect, ConnectAttempts};
use tonic::codegen::http::{HeaderValue, Response, Uri, header};
use tonic::transport::{Channel, Endpoint};

/// HTTP/2 flow-control windows. A stream must hold a bandwidth-delay product and a few whole batches; a
/// connection carries only a few streams.
const STREAM_WINDOW: u32 = 4 << 20;
const CONNECTION_WINDOW: u32 = 16 << 20;
/// Maximum open streams per connection.
const MAX_STREAMS: u32 = 4096;
const MAX_FRAME: u32 = 256 << 10;
/// Time limit for opening a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Largest message of either service: a batch of `message.max.bytes`, together with others.
pub const MAX_MESSAGE: usize = 64 << 20;

fn without_date(mut response: Response<tonic::body::Body>) -> Response<tonic::body::Body> {
    // hyper would add the wall clock, which is useless here and makes simulated traces differ.
    response.headers_mut().insert(header::DATE, HeaderValue::from_static("Thu, 01 Jan 1970 00:00:00 GMT"));
    response
}

type Map = fn(Response<tonic::body::Body>) -> Response<tonic::body::Body>;
pub type Server = tonic::transport::Server<
    tower::layer::util::Stack<tower::util::MapResponseLayer<Map>, tower::layer::util::Identity>,
>;

/// Returns a gRPC server with this project's settings.
pub fn server() -> Server {
    tonic::transport::Server::builder()
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(MAX_FRAME)
        .max_concurrent_streams(Some(MAX_STREAMS))
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
        .layer(tower::util::MapResponseLayer::new(without_date as Map))
}

/// Returns a [`server`] for clients. The response to a ping may wait behind responses on a slow network, or for a process
/// that is paused, so it may take as long as a connection may be `idle`.
///
/// A stream that is not read still receives a whole window, which no budget counts. So the window shrinks with
/// `queued_bytes`, the budget for requests.
pub fn client_server(idle: Duration, queued_bytes: u64) -> Server {
    let window = (queued_bytes / 64).clamp(MAX_FRAME.into(), STREAM_WINDOW.into()) as u32;
    server().initial_stream_window_size(window).http2_keepalive_timeout(Some(idle))
}

/// Returns a channel to `host:port` that connects on first use and reconnects after a failure.
pub fn channel(to: &Connect, addr: &str) -> Result<Channel, tonic::transport::Error> {
    let to = to.clone();
    let target = addr.to_owned();
    let attempts = ConnectAttempts::default();
    let endpoint = Endpoint::from_shared(format!("http://{addr}"))?
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_frame_size(MAX_FRAME)
        .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .keep_alive_while_idle(true);
    Ok(endpoint.connect_with_connector_lazy(tower::service_fn(move |_: Uri| {
        let connecting = attempts.clone().connect(to(target.clone()), CONNECT_TIMEOUT);
        async move { connecting.await.map(hyper_util::rt::TokioIo::new) }
    })))
}

/// Opens a connection to `host:port` within a deadline.
pub async fn connect(connect: &Connect, addr: &str) -> io::Result<BoxedIo> {
    tokio::time::timeout(CONNECT_TIMEOUT, connect(addr.to_owned())).await.unwrap_or_else(|_| {
        Err(io::Error::new(io::ErrorKind::TimedOut, "no response to the connection attempt"))
    })
}
