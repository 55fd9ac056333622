//! `GET /api/events/stream`: processed events as server-sent events (HTML Living Standard, 9.2).
//!
//! Each stream has a task of its own, so that it notices lost permissions and the end of the gateway also while its
//! reader takes nothing.

use super::events::EventDocument;
use super::parameters::Parameters;
use super::scope::{Scope, scope, until_out_of_scope};
use super::{MountedPipeline, complete_store, pipeline, unavailable};
use crate::stream::{Filter, Follower, MAX_STREAMS, MAX_STREAMS_OF_TENANT, Message, StartError};
use axum::body::Body;
use axum::extract::State;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use serde_json::json;
use std::convert::Infallible;
use std::time::Duration;
use strandline_client::AclOperation;
use strandline_gateway::AppState;
use strandline_gateway::http::extract::ReadRequest;
use strandline_gateway::http::problem::Problem;
use tokio::sync::mpsc;
use tokio::time::Instant;

/// Interval between keep-alives. It does not depend on the traffic, which includes that of other tenants.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);
/// Messages are sent in pieces of about this size, of which [`MAX_PIECES`] wait for the reader.
const PIECE_BYTES: usize = 64 << 10;
const MAX_PIECES: usize = 2;
/// A stream ends if its reader takes nothing for this long. The reader can continue with its last id.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Follow processed events
///
/// Server-sent events: first `ready`, then one unnamed message for each event, and `gap` wherever events may be
/// missing. A reader that reconnects with the id of its last message, on any gateway, receives each event once.
///
/// The data of `ready` is `{}`. An event is as in `GET /api/events`, with its `original`. A `gap` has a `detail` and
/// a `reason`: `deleted`, `recreated` or `truncated`. Every 15 s comes a keep-alive, which has only a comment and an
/// id. An id is 44 characters long, plus 16 for each partition.
///
/// If the gateway's store is behind the position of the id, the stream waits for it. Partitions that were added since
/// are read from their start.
///
/// A failed event is sent when it is redriven and counted. From then on, all responses show the `partition` and
/// `offset` of the redriven record.
#[utoipa::path(
    get,
    path = "/api/events/stream",
    tag = "ingest",
    params(
        ("clientId" = Option<String>, Query, description = "Only events of this client"),
        ("metric" = Option<String>, Query, description = "Only events with this metric"),
        ("tenant" = Option<String>, Query, description = "For operators: the tenant, instead of their own"),
        ("from" = Option<String>, Query,
            description = "Id of the last message received, or `start` for the oldest event; by default only new events"),
        ("limit" = Option<u32>, Query, description = "Ends the stream after this many events"),
        ("Last-Event-ID" = Option<String>, Header, description = "Id of the last message received; overrides `from`"),
    ),
    responses((status = 200, description = "A stream of events", body = String, content_type = "text/event-stream"))
)]
pub(super) async fn follow(
    State(app): State<AppState>,
    mounted: MountedPipeline,
    uri: Uri,
    headers: HeaderMap,
    _: ReadRequest,
) -> Result<Response, Problem> {
    let parameters = Parameters::parse(&uri, &["clientId", "metric", "tenant", "from", "limit"])?;
    let ingest = pipeline(&mounted)?;
    let tenant = parameters.text("tenant")?;
    let scope = scope(ingest, AclOperation::Read, tenant.as_deref()).await?;
    let client = parameters.text("clientId")?;
    let metric = parameters.text("metric")?;
    let filter = Filter { tenant: scope.tenant.clone(), client, metric };
    let left = parameters.text("limit")?.map(|_| parameters.number("limit", 0, u32::MAX)).transpose()?;
    // A browser that reconnects sends the first URL again, and its newer position in the header.
    let from = match headers.get("last-event-id").filter(|id| !id.is_empty()) {
        Some(id) => Some(String::from_utf8_lossy(id.as_bytes()).into_owned()),
        None => parameters.text("from")?,
    };
    let slot = ingest.streams.admit(&scope.tenant, scope.is_operator).ok_or_else(too_many)?;
    let store = complete_store(ingest, Some(&scope.tenant)).await?;
    let follower = Follower::start(ingest.clone(), store.as_deref(), filter, from.as_deref()).await;
    let follower = follower?;

    let (sender, mut receiver) = mpsc::channel(MAX_PIECES);
    let writer = Writer { follower, scope: scope.clone(), left, piece: String::new() };
    let refused = until_out_of_scope(ingest, app, headers, scope)?;
    let closing = ingest.streams.closing.clone();
    tokio::spawn(async move {
        let _slot = slot;
        tokio::select! {
            biased;
            () = closing.cancelled() => {}
            () = refused => {}
            () = sender.closed() => {}
            () = writer.run(&sender) => {}
        }
    });
    let pieces = futures::stream::poll_fn(move |context| {
        receiver.poll_recv(context).map(|piece| piece.map(Ok::<String, Infallible>))
    });
    let headers = [(CONTENT_TYPE, "text/event-stream"), (CACHE_CONTROL, "no-store")];
    // Tells proxies such as nginx not to buffer the stream.
    Ok((headers, [("x-accel-buffering", "no")], Body::from_stream(pieces)).into_response())
}

/// Turns the messages of a stream into text.
struct Writer {
    follower: Follower,
    scope: Scope,
    /// Number of events until the stream ends.
    left: Option<u32>,
    piece: String,
}

impl Writer {
    async fn run(mut self, sender: &mpsc::Sender<String>) {
        self.piece.push_str("retry: 1000\n");
        self.add(Some("ready"), &json!({}));
        let mut keep_alive = Instant::now() + KEEP_ALIVE_INTERVAL;
        loop {
            let is_drained = self.fill();
            if Instant::now() >= keep_alive {
                keep_alive = Instant::now() + KEEP_ALIVE_INTERVAL;
                // With an id, so that a reader with a narrow filter does not fall behind the log.
                self.piece.push_str(&format!(": keep-alive\nid: {}\n\n", self.follower.id()));
            }
            if !self.piece.is_empty()
                && sender.send_timeout(std::mem::take(&mut self.piece), STALL_TIMEOUT).await.is_err()
            {
                return;
            }
            if self.left == Some(0) {
                return;
            }
            if is_drained {
                let _ = tokio::time::timeout_at(keep_alive, self.follower.read()).await;
            }
        }
    }

    /// Adds messages until the piece is full. Returns whether the follower has none left.
    fn fill(&mut self) -> bool {
        while self.piece.len() < PIECE_BYTES && self.left != Some(0) {
            match self.follower.next_message() {
                None => return true,
                Some(Message::Gap { reason, detail }) => {
                    self.add(Some("gap"), &json!({ "reason": reason, "detail": detail }));
                }
                Some(Message::Event(event)) => {
                    self.left = self.left.map(|left| left - 1);
                    self.add(None, &EventDocument::new(*event, &self.scope));
                }
            }
        }
        false
    }

    fn add(&mut self, name: Option<&str>, data: &impl Serialize) {
        // An original keeps its white space, and a line break would end the data. In JSON it is never part of a value.
        let data = serde_json::to_string(data).unwrap_or_default().replace(['\r', '\n'], " ");
        let name = name.map_or_else(String::new, |name| format!("event: {name}\n"));
        self.piece.push_str(&format!("{name}id: {}\ndata: {data}\n\n", self.follower.id()));
    }
}

fn too_many() -> Problem {
    let detail =
        format!("a gateway serves {MAX_STREAMS} event streams, and {MAX_STREAMS_OF_TENANT} of one tenant");
    Problem::new(StatusCode::TOO_MANY_REQUESTS, "too-many-streams", detail)
        .hint("close another stream, or use another gateway")
        .retry_after(Duration::from_secs(1))
}

impl From<StartError> for Problem {
    fn from(error: StartError) -> Problem {
        match error {
            StartError::InvalidId => Problem::invalid(
                "the position is not the id of a message of this stream",
            )
            .hint("send the whole id as Last-Event-ID or as from; from=start begins with the oldest event"),
            StartError::Unavailable(why) => unavailable(format!("the stream cannot begin: {why}")),
        }
    }
}
