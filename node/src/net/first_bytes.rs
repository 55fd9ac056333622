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
const FAREWELL: Duration = Duration::from_secs(1);
const FAREWELL_BYTES: u64 = 64 << 10;

/// A refusal in a form that the client understands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Farewell {
    /// To a client with TLS, on a listener without.
    NoTls,
    /// To a client without TLS.
    Alert,
    /// To an HTTP client without TLS.
    Https,
}

impl Farewell {
    /// Sends the response and closes the connection.
    pub async fn send(self, io: BoxedIo) {
        let text = match self {
            Farewell::NoTls => NO_TLS,
            Farewell::Alert => ALERT,
            Farewell::Https => HTTPS,
        };
        farewell(io, text).await;
    }
}

/// Sends `text` and closes the connection.
pub async fn farewell(mut io: BoxedIo, text: &[u8]) {
    let talk = async {
        io.write_all(text).await?;
        io.flush().await?;
        io.shutdown().await?;
        tokio::io::copy(&mut io.take(FAREWELL_BYTES), &mut tokio::io::sink()).await
    };
    // The client may be gone; nothing is left to tell it then.
    let _ = tokio::time::timeout(FAREWELL, talk).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_answer_to_an_http_client_has_the_length_that_it_says() {
        let text = std::str::from_utf8(HTTPS).unwrap();
        let (head, body) = text.split_once("\r\n\r\n").unwrap();
        assert!(head.contains(&format!("Content-Length: {}\r\n", body.len())), "{} bytes", body.len());
    }
}
