//! A minimal HTTP/1.1 client connection for the load generator, with one request at a time. Responses are not
//! trusted: every length is limited before anything is stored.

use bytes::BytesMut;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Maximum size of the status line and headers of a response.
const HEAD_BYTES_MAX: usize = 64 << 10;
const HEADERS_MAX: usize = 64;
/// Bytes of an error's body that are kept. The rest is read and discarded.
const ERROR_BYTES_KEPT: usize = 4096;
/// Maximum size of a body.
const BODY_BYTES_MAX: u64 = 64 << 20;

/// The reason why there is no response.
#[derive(Debug)]
pub enum ExchangeError {
    Io(std::io::Error),
    /// The connection ended before the response did.
    Closed,
    /// The response is not valid HTTP/1.1, or exceeds a limit.
    NotHttp,
    /// No response came in time.
    TimedOut,
}

impl std::fmt::Display for ExchangeError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            // Only the kind of the error: errors are counted by their text, and addresses or numbers in it
            // would make each one different.
            ExchangeError::Io(error) => write!(f, "{}", error.kind()),
            ExchangeError::Closed => f.write_str("connection closed before the response"),
            ExchangeError::NotHttp => f.write_str("the response is not HTTP/1.1"),
            ExchangeError::TimedOut => f.write_str("no response in time"),
        }
    }
}

impl From<std::io::Error> for ExchangeError {
    fn from(error: std::io::Error) -> Self {
        ExchangeError::Io(error)
    }
}

/// A response to a request.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Response {
    pub status: u16,
    pub retry_after: Option<Duration>,
    /// The connection can be used for another request.
    pub keep_alive: bool,
    /// The first 4 KiB of an error's body; otherwise empty.
    pub body: Vec<u8>,
}

/// How the end of a body is found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BodyFraming {
    Known(u64),
    Chunked,
    UntilClosed,
}

/// An open connection.
#[derive(Debug)]
pub struct Connection {
    stream: TcpStream,
    buffer: BytesMut,
}

impl Connection {
    pub async fn open(address: &str) -> Result<Connection, ExchangeError> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Connection { stream, buffer: BytesMut::with_capacity(4096) })
    }

    /// Whether the connection is open and the server has sent nothing since the last response.
    pub fn is_open(&self) -> bool {
        let would_block = |result: std::io::Result<usize>| {
            result.is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock)
        };
        self.buffer.is_empty() && would_block(self.stream.try_read(&mut [0]))
    }

    /// Sends a request and reads its response to the end.
    pub async fn exchange(&mut self, request: &[u8]) -> Result<Response, ExchangeError> {
        self.stream.write_all(request).await?;
        let (mut response, length) = self.head().await?;
        match length {
            BodyFraming::Known(bytes) => self.known(bytes, &mut response).await?,
            BodyFraming::Chunked => self.chunks(&mut response).await?,
            BodyFraming::UntilClosed => {
                response.keep_alive = false;
                while self.more().await.is_ok() {
                    keep(&mut response, &self.buffer);
                    self.buffer.clear();
                }
            }
        }
        Ok(response)
    }

    async fn more(&mut self) -> Result<(), ExchangeError> {
        match self.stream.read_buf(&mut self.buffer).await? {
            0 => Err(ExchangeError::Closed),
            _ => Ok(()),
        }
    }

    /// Reads the head of a response, and skips interim responses (1xx).
    async fn head(&mut self) -> Result<(Response, BodyFraming), ExchangeError> {
        loop {
            if !self.buffer.is_empty()
                && let Some((bytes, response, length)) = parse_head(&self.buffer)?
            {
                let _ = self.buffer.split_to(bytes);
                if response.status >= 200 {
                    return Ok((response, length));
                }
                continue;
            }
            if self.buffer.len() > HEAD_BYTES_MAX {
                return Err(ExchangeError::NotHttp);
            }
            self.more().await?;
        }
    }

    async fn known(&mut self, bytes: u64, response: &mut Response) -> Result<(), ExchangeError> {
        if bytes > BODY_BYTES_MAX {
            return Err(ExchangeError::NotHttp);
        }
        let mut left = bytes;
        loop {
            let take = self.buffer.len().min(usize::try_from(left).unwrap_or(usize::MAX));
            keep(response, &self.buffer[..take]);
            let _ = self.buffer.split_to(take);
            left -= take as u64;
            if left == 0 {
                return Ok(());
            }
            self.more().await?;
        }
    }

    async fn chunks(&mut self, response: &mut Response) -> Result<(), ExchangeError> {
        loop {
            let (line, size) = loop {
                match httparse::parse_chunk_size(&self.buffer) {
                    Ok(httparse::Status::Complete(found)) => break found,
                    Ok(httparse::Status::Partial) if self.buffer.len() <= HEAD_BYTES_MAX => {
                        self.more().await?
                    }
                    _ => return Err(ExchangeError::NotHttp),
                }
            };
            let _ = self.buffer.split_to(line);
            if size > BODY_BYTES_MAX {
                return Err(ExchangeError::NotHttp);
            }
            if size == 0 {
                return self.trailers().await;
            }
            self.known(size, response).await?;
            // The line end after the chunk.
            self.known(2, &mut Response::default()).await?;
        }
    }

    /// Skips the trailers after the last chunk: header lines up to an empty one.
    async fn trailers(&mut self) -> Result<(), ExchangeError> {
        loop {
            match self.buffer.iter().position(|byte| *byte == b'\n') {
                Some(end) => {
                    let line = self.buffer.split_to(end + 1);
                    if line.trim_ascii().is_empty() {
                        return Ok(());
                    }
                }
                None if self.buffer.len() <= HEAD_BYTES_MAX => self.more().await?,
                None => return Err(ExchangeError::NotHttp),
            }
        }
    }
}

fn keep(response: &mut Response, bytes: &[u8]) {
    if response.status >= 300 {
        let room = ERROR_BYTES_KEPT - response.body.len();
        response.body.extend_from_slice(&bytes[..bytes.len().min(room)]);
    }
}

/// Parses the head of a response. Returns its size, its content, and how the end of the body is found; `None`
/// if the head is incomplete.
fn parse_head(bytes: &[u8]) -> Result<Option<(usize, Response, BodyFraming)>, ExchangeError> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut head = httparse::Response::new(&mut headers);
    let Ok(parsed) = head.parse(bytes) else { return Err(ExchangeError::NotHttp) };
    let httparse::Status::Complete(length) = parsed else { return Ok(None) };
    let status = head.code.unwrap_or(0);
    let mut response = Response { status, keep_alive: head.version == Some(1), ..Response::default() };
    let mut body = match status {
        100..200 | 204 | 304 => BodyFraming::Known(0),
        _ => BodyFraming::UntilClosed,
    };
    for header in head.headers.iter() {
        let text = || std::str::from_utf8(header.value).map_err(|_| ExchangeError::NotHttp).map(str::trim);
        if header.name.eq_ignore_ascii_case("content-length") {
            let length = text()?.parse().map_err(|_| ExchangeError::NotHttp)?;
            if body == BodyFraming::UntilClosed {
                body = BodyFraming::Known(length);
            }
        } else if header.name.eq_ignore_ascii_case("transfer-encoding") {
            body = BodyFraming::Chunked;
        } else if header.name.eq_ignore_ascii_case("connection") {
            response.keep_alive &= !text()?.eq_ignore_ascii_case("close");
        } else if header.name.eq_ignore_ascii_case("retry-after") {
            response.retry_after = text()?.parse().ok().map(Duration::from_secs);
        }
    }
    Ok(Some((length, response, body)))
}

#[cfg(test)]
mod tests;
