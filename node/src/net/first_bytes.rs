//! The first bytes of a connection tell whether it uses TLS. A client that expects the opposite of what its
//! listener speaks gets a response that it understands.

use std::time::Duration;
use strandline_raft::io::BoxedIo;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// First byte of every TLS connection: a handshake record (RFC 8446, 5.1). No other protocol of a node begins
/// with it.
pub const TLS_HANDSHAKE: u8 = 0x16;
/// A fatal alert `unexpected_message`. TLS libraries, and librdkafka without TLS, recognise it.
const ALERT: &[u8] = &[21, 3, 1, 0, 2, 2, 10];
const NO_TLS: &[u8] = b"This port does not use TLS.\r\n";
const HTTPS: &[u8] = b"HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\nContent-Length: 54\r\nConnection: close\r\n\r\n\
    This port speaks HTTPS: use https:// in place of http:";
/// Time in which a refused client may read the response, and bytes of its request that are read meanwhile. A
/// socket that is closed with unread bytes makes the client lose the response.
const LINGER: Duration = Duration::from_secs(1);
const FAREWELL_BYTES: u64 = 64 << 10;

/// The response to a client whose use of TLS does not match the listener's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MismatchResponse {
    /// To a client with TLS, on a listener without.
    NoTls,
    /// To a client without TLS.
    Alert,
    /// To an HTTP client without TLS.
    Https,
}

impl MismatchResponse {
    /// Sends the response and closes the connection.
    pub async fn send(self, io: BoxedIo) {
        let text = match self {
            MismatchResponse::NoTls => NO_TLS,
            MismatchResponse::Alert => ALERT,
            MismatchResponse::Https => HTTPS,
        };
        send_and_close(io, text).await;
    }
}

/// Sends `text` and closes the connection.
pub async fn send_and_close(mut io: BoxedIo, text: &[u8]) {
    let talk = async {
        io.write_all(text).await?;
        io.flush().await?;
        io.shutdown().await?;
        tokio::io::copy(&mut io.take(FAREWELL_BYTES), &mut tokio::io::sink()).await
    };
    // Errors are ignored, because the client may be gone.
    let _ = tokio::time::timeout(LINGER, talk).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_response_to_an_http_client_has_the_length_that_it_says() {
        let text = std::str::from_utf8(HTTPS).unwrap();
        let (head, body) = text.split_once("\r\n\r\n").unwrap();
        assert!(head.contains(&format!("Content-Length: {}\r\n", body.len())), "{} bytes", body.len());
    }
}
