//! Finds out what listens at an address whose connections end without a single byte from the other side. Listeners
//! for Kafka clients and for HTTP do that to a client that speaks HTTP/2, and their ports are easily confused with
//! the one for gRPC.

use crate::connection::Io;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const RESPONSE_TIMEOUT: Duration = Duration::from_millis(500);

/// Request `ApiVersions` of Kafka's protocol, version 0, with the correlation id `strl`. Every Kafka broker responds to
/// it, and an HTTP/1 server responds that it is no request. It is as long as the first bytes of HTTP/2, so that a
/// server for that does not wait for more.
const API_VERSIONS: &[u8] = b"\0\0\0\x1a\0\x12\0\0strl\0\x10strandline-probe";

/// Returns the reason why this address is of no use, if it is one of those listeners.
pub(super) async fn ask(mut io: Box<dyn Io>) -> Option<String> {
    let mut response = [0; 8];
    let exchange = async {
        io.write_all(API_VERSIONS).await?;
        io.flush().await?;
        io.read_exact(&mut response).await
    };
    tokio::time::timeout(RESPONSE_TIMEOUT, exchange).await.ok()?.ok()?;
    let (what, port) = match &response {
        [_, _, _, _, b's', b't', b'r', b'l'] => ("Kafka clients", 9092),
        b"HTTP/1.0" | b"HTTP/1.1" => ("HTTP", 8080),
        _ => return None,
    };
    Some(format!(
        "this listener is for {what} (port {port} by default); give the address of the node's gRPC listener (port 7070 \
         by default)"
    ))
}
