//! Requests over HTTP/1.1. Each slot has a connection and sends one request at a time.
//!
//! All requests have the same head, so that a request costs one `write`, and its response one `read` and the
//! parsing of its head. Only the status and `Retry-After` of a response are used, and the type of a problem. A
//! server may close an idle connection. This is noticed before the next request is written and is not an
//! error.

mod connection;

use super::LoadArgs;
use super::engine::Slot;
use super::events::Events;
use super::stats::Outcome;
use crate::exit::{Exit, Failure};
use connection::{Connection, ExchangeError, Response};
use futures::StreamExt;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;

/// Number of connections that are opened at the same time.
const OPENED_AT_ONCE: usize = 64;

/// Endpoint of the gateway.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Path {
    /// POST /produce, or /v1/topics/TOPIC/records with --topic
    Produce,
    /// POST /api/events: responds when the event is processed
    Ingest,
    /// POST /register_event: responds when the event is durable
    Register,
}

impl Path {
    /// The path of the URL.
    pub fn of(self, topic: Option<&str>) -> String {
        match (self, topic) {
            (Path::Produce, None) => "/produce".to_owned(),
            (Path::Produce, Some(topic)) => format!("/v1/topics/{topic}/records"),
            (Path::Ingest, _) => "/api/events".to_owned(),
            (Path::Register, _) => "/register_event".to_owned(),
        }
    }
}

/// Parses the address of a gateway: `http://host:port/` becomes `host:port`.
///
/// # Errors
/// The text is no such address.
pub fn parse_url(url: &str) -> Result<String, String> {
    if url.starts_with("https://") {
        return Err(format!("{url}: TLS is not supported; use the gateway's own address, http://…"));
    }
    let host = url.strip_prefix("http://").unwrap_or(url).trim_end_matches('/');
    let (name, port) = host.rsplit_once(':').unwrap_or((host, "80"));
    match port.parse::<u16>() {
        Ok(port) if !name.is_empty() && !name.contains('/') => Ok(format!("{name}:{port}")),
        _ => Err(format!("`{url}` is not the address of a gateway, such as http://127.0.0.1:8080")),
    }
}

/// Settings that all slots share.
struct Target {
    addresses: Vec<String>,
    /// Head of the requests to each address, including the length of the body.
    heads: Vec<Vec<u8>>,
    events: Events,
    batch: u64,
    connect_timeout: Duration,
}

/// One connection.
pub struct HttpSlot {
    target: Arc<Target>,
    /// Index of the address that this slot uses. It changes when that address does not respond.
    at: usize,
    connection: Option<Connection>,
    request: Vec<u8>,
}

/// Creates the topic if it does not exist, and opens the connections.
///
/// # Errors
/// A gateway does not respond, or the topic cannot be created.
pub async fn prepare(args: &LoadArgs, events: Events, timeout: Duration) -> Result<Vec<HttpSlot>, Failure> {
    let hint = if args.uses_advertised_addresses {
        "a node advertises this address; publish that port, correct advertise.http or advertised.listeners on the node, \
         or name a gateway with --url http://HOST:PORT"
    } else {
        "start a cluster with `strandline dev`, or name a running gateway with --url http://HOST:PORT"
    };
    for address in &args.url {
        ready(address, timeout, hint).await?;
    }
    if let (Path::Produce, Some(topic)) = (args.path, &args.topic) {
        create_topic(&args.url[0], topic, args, timeout).await?;
    }
    let path = args.path.of(args.topic.as_deref());
    let length = events.body_bytes(args.batch);
    let head = |address: &String| {
        format!(
            "POST {path} HTTP/1.1\r\nhost: {address}\r\ncontent-type: application/json\r\ncontent-length: {length}\r\n\r\n"
        )
    };
    let target = Arc::new(Target {
        heads: args.url.iter().map(|address| head(address).into_bytes()).collect(),
        addresses: args.url.clone(),
        events,
        batch: args.batch,
        connect_timeout: timeout,
    });
    let slots = (0..args.concurrency).map(|n| {
        let at = n as usize % target.addresses.len();
        let mut slot = HttpSlot { target: target.clone(), at, connection: None, request: Vec::new() };
        async move { slot.connect().await.map(|()| slot) }
    });
    let opened: Vec<_> = futures::stream::iter(slots).buffer_unordered(OPENED_AT_ONCE).collect().await;
    let opened: Result<Vec<_>, ExchangeError> = opened.into_iter().collect();
    opened.map_err(|error| {
        let message = format_args!("cannot open {} connections: {error}", args.concurrency);
        Failure::new(Exit::Unreachable, message)
            .hint("lower --concurrency, or raise the gateway's max.connections and the limit of open files")
    })
}

/// Asks a gateway whether it is ready. `hint` is the advice if it does not respond.
async fn ready(address: &str, timeout: Duration, hint: &str) -> Result<(), Failure> {
    let request = format!("GET /readyz HTTP/1.1\r\nhost: {address}\r\n\r\n");
    let response = ask(address, request.as_bytes(), timeout).await.map_err(|error| {
        Failure::new(Exit::Unreachable, format_args!("no response from http://{address}: {error}")).hint(hint)
    })?;
    if response.status == 200 {
        return Ok(());
    }
    let message = format_args!("http://{address} is not ready: {}", kind_of(&response));
    Err(Failure::new(Exit::Unreachable, message).hint("`strandline cluster status` shows what is missing"))
}

async fn create_topic(address: &str, topic: &str, args: &LoadArgs, timeout: Duration) -> Result<(), Failure> {
    let configs: serde_json::Map<String, Value> =
        args.configs.iter().map(|(key, value)| (key.clone(), Value::from(value.as_str()))).collect();
    let mut wanted = serde_json::json!({"name": topic, "partitions": args.partitions, "configs": configs});
    if let Some(replication) = args.replication {
        wanted["replicationFactor"] = replication.into();
    }
    let body = wanted.to_string();
    let request = format!(
        "POST /v1/topics HTTP/1.1\r\nhost: {address}\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    let failed = |why: String| {
        Failure::new(Exit::Refused, format_args!("cannot create topic {topic} at http://{address}: {why}"))
    };
    match ask(address, request.as_bytes(), timeout).await {
        Ok(Response { status: 201 | 409, .. }) => Ok(()),
        Ok(response) => Err(failed(kind_of(&response))),
        Err(error) => Err(failed(error.to_string())),
    }
}

/// One request on its own connection.
async fn ask(address: &str, request: &[u8], timeout: Duration) -> Result<Response, ExchangeError> {
    let asked = async {
        let mut connection = Connection::open(address).await?;
        connection.exchange(request).await
    };
    tokio::time::timeout(timeout, asked).await.unwrap_or(Err(ExchangeError::TimedOut))
}

/// Short name of an error: its status, and the type from its problem document.
fn kind_of(response: &Response) -> String {
    let document: Value = serde_json::from_slice(&response.body).unwrap_or_default();
    // This text comes from the network and goes to a terminal. Only the characters of the gateway's types are
    // allowed.
    let plain = |kind: &&str| kind.len() < 64 && kind.bytes().all(|c| c.is_ascii_alphanumeric() || c == b'-');
    match document["type"].as_str().and_then(|kind| kind.rsplit('#').next()).filter(plain) {
        Some(kind) => format!("HTTP {} {kind}", response.status),
        None => format!("HTTP {}", response.status),
    }
}

impl HttpSlot {
    /// Opens a connection to the slot's gateway, or to the next one that responds.
    async fn connect(&mut self) -> Result<(), ExchangeError> {
        let mut tried = Err(ExchangeError::TimedOut);
        for _ in 0..self.target.addresses.len() {
            let open = Connection::open(&self.target.addresses[self.at]);
            tried = tokio::time::timeout(self.target.connect_timeout, open)
                .await
                .unwrap_or(Err(ExchangeError::TimedOut));
            match tried {
                Ok(connection) => {
                    self.connection = Some(connection);
                    return Ok(());
                }
                Err(_) => self.at = (self.at + 1) % self.target.addresses.len(),
            }
        }
        tried.map(drop)
    }
}

impl Slot for HttpSlot {
    async fn send(&mut self, n: u64) -> Outcome {
        // Taken out while in use: if this future is dropped in the middle of a response, the connection is not
        // used again.
        let usable = self.connection.take().filter(Connection::is_open);
        let mut connection = match usable {
            Some(connection) => connection,
            None => match self.connect().await {
                Ok(()) => self.connection.take().expect("it was just opened"),
                Err(error) => return Outcome::Failed(format!("no connection: {error}")),
            },
        };
        let target = &*self.target;
        self.request.clear();
        self.request.extend_from_slice(&target.heads[self.at]);
        target.events.body(n, target.batch, &mut self.request);
        let response = match connection.exchange(&self.request).await {
            Err(error) => return Outcome::Failed(error.to_string()),
            Ok(response) => response,
        };
        if response.keep_alive {
            self.connection = Some(connection);
        }
        match response.status {
            200 | 202 => Outcome::Acknowledged,
            429 => Outcome::Refused(response.retry_after),
            _ => Outcome::Failed(kind_of(&response)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gateway_addresses_may_omit_the_scheme() {
        for (url, host) in [
            ("http://127.0.0.1:8080", "127.0.0.1:8080"),
            ("http://127.0.0.1:8080/", "127.0.0.1:8080"),
            ("gateway:81", "gateway:81"),
            ("http://gateway", "gateway:80"),
            ("http://[::1]:8080", "[::1]:8080"),
        ] {
            assert_eq!(parse_url(url).as_deref(), Ok(host));
        }
        for wrong in ["https://x:1", "", "http://", "http://x/produce", "x:y"] {
            assert!(parse_url(wrong).is_err(), "{wrong}");
        }
    }
}
