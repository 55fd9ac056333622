//! Writes over HTTP/1.1: a POST of records or events. Client and node take turns, so a request begins with the first
//! bytes after a response; pipelined requests are not recognized.

const HEAD_BYTES_MAX: usize = 16 << 10;
const HEADERS_MAX: usize = 100;
/// The routes that store records. Those below `/v1/topics/TOPIC` are in [`TOPIC_ROUTES`].
const ROUTES: [&str; 4] = ["/produce", "/api/events", "/register_event", "/v1/logs"];
const TOPIC_ROUTES: [&str; 2] = ["records", "v1/logs"];

#[derive(Debug, Default)]
pub struct Writes {
    turn: Turn,
}

#[derive(Debug, Default)]
enum Turn {
    /// The next bytes of the client begin a request.
    #[default]
    Idle,
    /// The first line of a watched request, so far.
    RequestLine(Vec<u8>),
    /// A request that is no awaited write.
    Other,
    /// An awaited write, with the head of its response so far.
    Write(Vec<u8>),
}

impl Writes {
    pub fn requests(&mut self, bytes: &[u8], watch: bool) {
        if matches!(self.turn, Turn::Idle) {
            self.turn = if watch { Turn::RequestLine(Vec::new()) } else { Turn::Other };
        }
        if let Turn::RequestLine(line) = &mut self.turn {
            line.extend_from_slice(bytes);
            if line.contains(&b'\n') || line.len() > HEAD_BYTES_MAX {
                self.turn = if is_write(line) { Turn::Write(Vec::new()) } else { Turn::Other };
            }
        }
    }

    pub fn responses(&mut self, bytes: &[u8]) -> bool {
        let Turn::Write(mut head) = std::mem::take(&mut self.turn) else { return false };
        head.extend_from_slice(bytes);
        loop {
            let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
            let mut response = httparse::Response::new(&mut headers);
            match (response.parse(&head), response.code) {
                (Ok(httparse::Status::Complete(length)), Some(100..200)) => drop(head.drain(..length)),
                (Ok(httparse::Status::Complete(_)), code) => return matches!(code, Some(200..300)),
                (Ok(httparse::Status::Partial), _) if head.len() <= HEAD_BYTES_MAX => break,
                _ => return false,
            }
        }
        self.turn = Turn::Write(head);
        false
    }
}

fn is_write(request: &[u8]) -> bool {
    let Some(target) = request.strip_prefix(b"POST ") else { return false };
    let path = target.split(|byte| b" ?".contains(byte)).next().unwrap_or_default();
    let path = String::from_utf8_lossy(path);
    match path.strip_prefix("/v1/topics/").and_then(|rest| rest.split_once('/')) {
        Some((_, route)) => TOPIC_ROUTES.contains(&route),
        None => ROUTES.contains(&&*path),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_final_and_successful_response_to_a_watched_write_counts() {
        let mut writes = Writes::default();
        let write = b"POST /v1/topics/t/records?key=k HTTP/1.1\r\n\r\n";
        let ok = b"HTTP/1.1 200 OK\r\n\r\n";
        for (request, watch, response) in [
            (&write[..], false, &ok[..]),
            (&b"POST /v1/topics HTTP/1.1\r\n\r\n"[..], true, &ok[..]),
            (&b"GET /v1/topics/t/records HTTP/1.1\r\n\r\n"[..], true, &ok[..]),
            (&write[..], true, &b"HTTP/1.1 503 Service Unavailable\r\n\r\n"[..]),
        ] {
            writes.requests(request, watch);
            assert!(!writes.responses(response));
        }
        write.chunks(7).for_each(|chunk| writes.requests(chunk, true));
        assert!(!writes.responses(b"HTTP/1.1 100 Continue\r\n\r\n"));
        writes.requests(b"the body", true);
        assert!(!writes.responses(&ok[..15]));
        assert!(writes.responses(&ok[15..]));
    }
}
