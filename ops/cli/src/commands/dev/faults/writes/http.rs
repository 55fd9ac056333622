//! Writes over HTTP/1.1: a POST of records or events. Client and node take turns, so a request begins with the first
//! bytes after a response; pipelined requests are not recognized.

use super::Partition;

const HEAD_BYTES_MAX: usize = 16 << 10;
const HEADERS_MAX: usize = 100;
/// The routes of the ingest pipeline, and the beginning of the names of its topics.
const INGEST_ROUTES: [&str; 3] = ["/api/events", "/register_event", "/v1/logs"];
const INGEST_TOPICS: &str = "ingest.";

/// A route that stores records.
#[derive(Debug)]
enum Route {
    /// Its response names the partitions. Those of the others do not, so that only their topic is known.
    Records,
    Logs(String),
    Ingest,
}

#[derive(Debug, Default)]
pub struct Writes {
    exchange: ExchangeState,
}

#[derive(Debug, Default)]
enum ExchangeState {
    /// The next bytes of the client begin a request.
    #[default]
    Idle,
    /// The first line of a watched request, so far.
    RequestLine(Vec<u8>),
    /// A request that is no awaited write.
    Other,
    /// An awaited write, with the head of its response so far.
    Write(Route, Vec<u8>),
    /// The body of that response, with its last bytes so far.
    Results(Vec<u8>),
}

impl Writes {
    pub fn requests(&mut self, bytes: &[u8], watch: bool) {
        if matches!(self.exchange, ExchangeState::Idle | ExchangeState::Results(_)) {
            self.exchange = if watch { ExchangeState::RequestLine(Vec::new()) } else { ExchangeState::Other };
        }
        if let ExchangeState::RequestLine(line) = &mut self.exchange {
            line.extend_from_slice(bytes);
            if line.contains(&b'\n') || line.len() > HEAD_BYTES_MAX {
                self.exchange = route_of(line)
                    .map_or(ExchangeState::Other, |route| ExchangeState::Write(route, Vec::new()));
            }
        }
    }

    pub fn responses(&mut self, bytes: &[u8], wanted: Option<&Partition>) -> bool {
        let (route, mut head) = match (std::mem::take(&mut self.exchange), wanted) {
            (ExchangeState::Write(route, head), _) => (route, head),
            (ExchangeState::Results(rest), Some(wanted)) => {
                return self.names(&[rest.as_slice(), bytes].concat(), wanted);
            }
            _ => return false,
        };
        head.extend_from_slice(bytes);
        loop {
            let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
            let mut response = httparse::Response::new(&mut headers);
            match (response.parse(&head), response.code) {
                (Ok(httparse::Status::Complete(length)), Some(100..200)) => drop(head.drain(..length)),
                (Ok(httparse::Status::Complete(length)), Some(200..300)) => {
                    return wanted.is_none_or(|wanted| match &route {
                        Route::Records => self.names(&head[length..], wanted),
                        Route::Logs(topic) => *topic == wanted.topic,
                        Route::Ingest => wanted.topic.starts_with(INGEST_TOPICS),
                    });
                }
                (Ok(httparse::Status::Partial), _) if head.len() <= HEAD_BYTES_MAX => break,
                _ => return false,
            }
        }
        self.exchange = ExchangeState::Write(route, head);
        false
    }

    /// Whether this part of a body has a result for the partition. Keeps its end, where one may begin.
    fn names(&mut self, body: &[u8], wanted: &Partition) -> bool {
        let result = format!(r#""topic":"{}","partition":{},"#, wanted.topic, wanted.partition);
        self.exchange = ExchangeState::Results(body[body.len().saturating_sub(result.len())..].to_vec());
        memchr::memmem::find(body, result.as_bytes()).is_some()
    }
}

fn route_of(request: &[u8]) -> Option<Route> {
    let path = request.strip_prefix(b"POST ")?.split(|byte| b" ?".contains(byte)).next()?;
    let path = String::from_utf8_lossy(path);
    match path.strip_prefix("/v1/topics/").and_then(|rest| rest.split_once('/')) {
        Some((_, "records")) => Some(Route::Records),
        Some((topic, "v1/logs")) => Some(Route::Logs(topic.to_owned())),
        _ if path == "/produce" => Some(Route::Records),
        _ => INGEST_ROUTES.contains(&&*path).then_some(Route::Ingest),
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
            assert!(!writes.responses(response, None));
        }
        write.chunks(7).for_each(|chunk| writes.requests(chunk, true));
        assert!(!writes.responses(b"HTTP/1.1 100 Continue\r\n\r\n", None));
        writes.requests(b"the body", true);
        assert!(!writes.responses(&ok[..15], None));
        assert!(writes.responses(&ok[15..], None));
    }

    #[test]
    fn the_partition_is_found_however_the_response_is_split() {
        let response = b"HTTP/1.1 200 OK\r\n\r\n{\"topic\":\"t\",\"partition\":12,\"offset\":0}";
        let mut writes = Writes::default();
        for size in 1..=response.len() {
            for (topic, partition, is_hit) in [("t", 1, false), ("u", 12, false), ("t", 12, true)] {
                let wanted = Partition { topic: topic.to_owned(), topic_id: Default::default(), partition };
                writes.requests(b"POST /produce HTTP/1.1\r\n\r\n", true);
                assert_eq!(response.chunks(size).any(|chunk| writes.responses(chunk, Some(&wanted))), is_hit);
            }
        }
    }
}
