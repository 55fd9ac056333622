//! `Idempotency-Key`: a retry of a request gets the response to the first attempt.
//!
//! ```text
//!            first ──► running ──┬── something was or may have been written ──► response is kept and repeated
//!  a retry meanwhile waits for it└── certainly nothing was written ──► key is forgotten, a retry is carried out
//! ```
//!
//! Responses are kept in the memory of this gateway, limited by age, number and bytes. They are lost at a restart, and
//! other gateways do not know them. Topics with a `dedup.key` recognise repeated records in the log itself and do not
//! depend on this cache.
//!
//! Invariant: while a key is known, its request is carried out once.

use super::access;
use super::extract::WriteRequest;
use super::problem::Problem;
use crate::app::{App, OwnNode};
use axum::Json;
use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, HeaderValue, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use parking_lot::Mutex;
use serde::Serialize;
use sha2::{Digest as _, Sha256};
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// Maximum memory for responses.
const MAX_BYTES: usize = 32 << 20;
/// Estimated overhead of an entry, besides its key and response.
const ENTRY_BYTES: usize = 200;
/// Estimated memory per byte of a problem's JSON: it is kept as a tree, each member with its name.
const PROBLEM_BYTES: usize = 4;
/// Problems with longer JSON are kept without their additional members: an outage produces many of them.
const MAX_PROBLEM: usize = 64 << 10;
/// Maximum length of a key, in bytes.
const MAX_KEY: usize = 255;
/// Shortest interval between log lines about evicted responses.
const WARNING_INTERVAL: Duration = Duration::from_secs(3600);

/// A successful response, serialized so that it can be repeated.
#[derive(Clone, Debug)]
pub(crate) struct CachedResponse {
    status: StatusCode,
    json: Bytes,
}

impl CachedResponse {
    pub(crate) fn new(status: StatusCode, response: &impl Serialize) -> CachedResponse {
        CachedResponse { status, json: serde_json::to_vec(response).unwrap_or_default().into() }
    }
}

impl IntoResponse for CachedResponse {
    fn into_response(self) -> Response {
        let mut response = Response::new(Body::from(self.json));
        *response.status_mut() = self.status;
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        response
    }
}

pub(crate) type Outcome = Result<CachedResponse, Problem>;
/// SHA-256 of everything that identifies a request.
pub(crate) type Digest = [u8; 32];
type OutcomeReceiver = watch::Receiver<Option<Outcome>>;

/// An idempotency key within its scope: the topic or path that it was used for, and the user. Users choose
/// their keys independently, and nobody gets the response to somebody else's request.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Key {
    /// The user's principal; empty where callers are not checked.
    pub(crate) caller: Arc<str>,
    pub(crate) scope: Arc<str>,
    pub(crate) key: Arc<str>,
}

/// Responses by idempotency key.
#[derive(Debug)]
pub(crate) struct IdempotencyCache {
    window: Duration,
    max_keys: usize,
    state: Mutex<CacheState>,
}

#[derive(Debug, Default)]
struct CacheState {
    entries: HashMap<Key, Entry>,
    /// The entries with a response, numbered in the order of their responses.
    done: BTreeMap<u64, (Instant, Key)>,
    next_number: u64,
    /// The users of the entries in `done`.
    by_user: BTreeMap<Arc<str>, UserEntries>,
    bytes: usize,
    evictions: Evictions,
}

/// One user's entries with a response.
#[derive(Debug, Default)]
struct UserEntries {
    /// Their numbers, ascending.
    numbers: VecDeque<u64>,
    bytes: usize,
}

/// Responses that were dropped within their window, for lack of room.
#[derive(Debug, Default)]
struct Evictions {
    total: u64,
    /// The node that reports them. A gateway without one writes to the log itself.
    node: Option<Arc<dyn OwnNode>>,
    warned: Option<Instant>,
}

impl Evictions {
    fn add(&mut self, now: Instant) {
        self.total += 1;
        if let Some(node) = &self.node {
            node.response_evicted();
        } else if self.warned.is_none_or(|at| now >= at + WARNING_INTERVAL) {
            self.warned = Some(now);
            tracing::warn!(
                total = self.total,
                "responses for an Idempotency-Key are dropped before their window ends, so a retry is carried out again; \
                 they are limited by http.idempotency.max.keys and to 32 MiB: shorten http.idempotency.window.ms, or use a \
                 topic with dedup.key"
            );
        }
    }
}

#[derive(Debug)]
struct Entry {
    digest: Digest,
    outcome: OutcomeReceiver,
    bytes: usize,
}

/// Result of looking up a key.
enum Lookup {
    /// The key is new: carry out the request and report its outcome with the ticket.
    First(OutcomeTicket),
    /// The key is known: the receiver yields the response, as soon as there is one.
    Again(OutcomeReceiver),
    /// The key was used for a different request.
    Conflict,
}

/// The obligation to report the outcome of the first request. If it is dropped without a report, the outcome
/// is unknown.
#[derive(Debug)]
struct OutcomeTicket {
    key: Key,
    response: watch::Sender<Option<Outcome>>,
}

impl IdempotencyCache {
    pub(crate) fn new(window: Duration, max_keys: usize) -> IdempotencyCache {
        IdempotencyCache { window, max_keys, state: Mutex::default() }
    }

    /// Lets the node in this process report evicted responses.
    pub(crate) fn reporting_to(mut self, node: Option<Arc<dyn OwnNode>>) -> Self {
        self.state.get_mut().evictions.node = node;
        self
    }

    /// The number of responses that were dropped within their window.
    pub(crate) fn evicted(&self) -> u64 {
        self.state.lock().evictions.total
    }

    fn begin(&self, key: Key, digest: Digest) -> Lookup {
        let mut state = self.state.lock();
        state.forget(Instant::now(), self.window, self.max_keys);
        if let Some(entry) = state.entries.get(&key) {
            return match entry.digest == digest {
                true => Lookup::Again(entry.outcome.clone()),
                false => Lookup::Conflict,
            };
        }
        let (response, outcome) = watch::channel(None);
        let bytes = ENTRY_BYTES + 2 * key.key.len();
        state.bytes += bytes;
        state.entries.insert(key.clone(), Entry { digest, outcome, bytes });
        Lookup::First(OutcomeTicket { key, response })
    }

    /// Stores the outcome of the first request for waiting and later retries.
    fn finish(&self, ticket: OutcomeTicket, mut outcome: Outcome) {
        // Serialized outside of the lock: it may be long.
        let bytes = match &mut outcome {
            Ok(success) => success.json.len(),
            Err(problem) => match serde_json::to_vec(problem).map_or(0, |json| json.len()) {
                long if long > MAX_PROBLEM => {
                    // It only matters that the key stays in the cache.
                    problem.shorten();
                    ENTRY_BYTES
                }
                short => PROBLEM_BYTES * short,
            },
        };
        let mut state = self.state.lock();
        let keep = match &outcome {
            Ok(_) => true,
            Err(problem) => problem.is_in_doubt(),
        };
        if keep {
            state.keep(&ticket.key, bytes, Instant::now());
            state.forget(Instant::now(), self.window, usize::MAX);
        } else {
            state.remove(&ticket.key);
        }
        ticket.response.send_replace(Some(outcome));
    }
}

impl CacheState {
    /// Notes that an entry has got a response of `bytes`.
    fn keep(&mut self, key: &Key, bytes: usize, now: Instant) {
        let Some(entry) = self.entries.get_mut(key) else { return };
        entry.bytes += bytes;
        self.bytes += bytes;
        let user = self.by_user.entry(key.caller.clone()).or_default();
        user.numbers.push_back(self.next_number);
        user.bytes += entry.bytes;
        self.done.insert(self.next_number, (now, key.clone()));
        self.next_number += 1;
    }

    /// Removes the responses whose window has ended. At a limit, it then evicts responses of the user that uses most of
    /// it.
    fn forget(&mut self, now: Instant, window: Duration, max_keys: usize) {
        while let Some((_, (at, key))) = self.done.first_key_value()
            && now.saturating_duration_since(*at) >= window
        {
            let user = key.caller.clone();
            self.remove_oldest_of(&user);
        }
        loop {
            let largest = if self.bytes >= MAX_BYTES {
                self.by_user.iter().max_by_key(|(_, entries)| entries.bytes)
            } else if self.entries.len() >= max_keys {
                self.by_user.iter().max_by_key(|(_, entries)| entries.numbers.len())
            } else {
                None
            };
            let Some(user) = largest.map(|(user, _)| user.clone()) else { return };
            self.remove_oldest_of(&user);
            self.evictions.add(now);
        }
    }

    fn remove_oldest_of(&mut self, user: &str) {
        let of_user = self.by_user.get_mut(user).expect("the user has an answer");
        let number = of_user.numbers.pop_front().expect("a user without answers is removed");
        let (_, key) = self.done.remove(&number).expect("each number has an answer");
        of_user.bytes -= self.entries.get(&key).map_or(0, |entry| entry.bytes);
        if of_user.numbers.is_empty() {
            self.by_user.remove(user);
        }
        self.remove(&key);
    }

    fn remove(&mut self, key: &Key) {
        if let Some(entry) = self.entries.remove(key) {
            self.bytes -= entry.bytes;
        }
    }
}

/// Extracts the `Idempotency-Key` header.
pub(crate) fn key_of(headers: &HeaderMap) -> Result<Option<Arc<str>>, Problem> {
    let Some(value) = headers.get("idempotency-key") else { return Ok(None) };
    match value.to_str() {
        Ok(key) if !key.is_empty() && key.len() <= MAX_KEY => Ok(Some(key.into())),
        _ => Err(Problem::new(
            StatusCode::BAD_REQUEST,
            "invalid-idempotency-key",
            format!("Idempotency-Key must have 1 to {MAX_KEY} printable ASCII characters"),
        )),
    }
}

/// Digest of everything that identifies a request: a retry must have the same.
pub(crate) fn digest_of<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> Digest {
    let mut digest = Sha256::new();
    for part in parts {
        digest.update((part.len() as u64).to_le_bytes());
        digest.update(part);
    }
    digest.finalize().into()
}

/// Carries out a request once per key. The work continues if the client disconnects, because a retry must get
/// its response. A retry must pass `may_repeat` first: it may come from another login of the user, with other groups.
pub(crate) async fn once(
    cache: Arc<IdempotencyCache>,
    key: Key,
    digest: Digest,
    may_repeat: impl Future<Output = Result<(), Problem>>,
    work: impl Future<Output = Outcome> + Send + 'static,
) -> Outcome {
    let ticket = match cache.begin(key, digest) {
        Lookup::Again(outcome) => {
            may_repeat.await?;
            return first_outcome(outcome).await;
        }
        Lookup::Conflict => {
            let detail = "this Idempotency-Key was already used for a different request";
            return Err(Problem::new(StatusCode::UNPROCESSABLE_ENTITY, "idempotency-key-reused", detail)
                .hint("use a new key for each request; a retry must have the same body"));
        }
        Lookup::First(ticket) => ticket,
    };
    let running = tokio::spawn(async move {
        let outcome = work.await;
        cache.finish(ticket, outcome.clone());
        outcome
    });
    running.await.unwrap_or_else(|error| {
        let detail = format!("the request was aborted: {error}");
        Err(Problem::new(StatusCode::INTERNAL_SERVER_ERROR, "unexpected", detail).may_have_happened(true))
    })
}

/// Responds to a request with `handle`, once per `Idempotency-Key` if it has one. Each path has its own keys, and so
/// has each `owner`, such as a tenant. A retry must have the same query, body and CloudEvent identity. `owner`
/// must also name each permission on which the response depends, because a user's logins may differ in them.
pub async fn once_per_key<T: Serialize, F>(
    app: &App,
    owner: &str,
    uri: Uri,
    request: WriteRequest,
    handle: impl FnOnce(Uri, WriteRequest) -> F,
) -> Response
where
    F: Future<Output = Result<(StatusCode, Json<T>), Problem>> + Send + 'static,
{
    let key = match key_of(&request.headers) {
        Err(problem) => return problem.into_response(),
        Ok(None) => return handle(uri, request).await.into_response(),
        Ok(Some(key)) => {
            Key { caller: access::principal(), scope: format!("{} {owner}", uri.path()).into(), key }
        }
    };
    let of_event =
        ["ce-source", "ce-id"].map(|name| request.headers.get(name).map_or(&b""[..], HeaderValue::as_bytes));
    let request_itself = [uri.query().unwrap_or_default().as_bytes(), &request.body];
    let digest = digest_of(request_itself.into_iter().chain(of_event));
    let handled = handle(uri, request);
    let work =
        async move { handled.await.map(|(status, Json(response))| CachedResponse::new(status, &response)) };
    once(app.idempotency.clone(), key, digest, std::future::ready(Ok(())), access::for_caller(work))
        .await
        .into_response()
}

/// Waits for the outcome of the first request.
async fn first_outcome(mut outcome: OutcomeReceiver) -> Outcome {
    let found = outcome.wait_for(Option::is_some).await;
    match found.ok().and_then(|outcome| outcome.clone()) {
        Some(outcome) => outcome,
        None => Err(Problem::new(
            StatusCode::GATEWAY_TIMEOUT,
            "outcome-unknown",
            "the first request with this key was aborted",
        )
        .hint("the request may or may not have taken effect; check before you repeat it")
        .may_have_happened(true)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WINDOW: Duration = Duration::from_secs(60);

    fn key(name: &str) -> Key {
        Key { caller: "".into(), scope: "t".into(), key: name.into() }
    }

    fn success(json: impl Into<Bytes>) -> Outcome {
        Ok(CachedResponse { status: StatusCode::OK, json: json.into() })
    }

    fn first(cache: &IdempotencyCache, name: &str) -> OutcomeTicket {
        match cache.begin(key(name), [1; 32]) {
            Lookup::First(ticket) => ticket,
            _ => panic!("{name} is known"),
        }
    }

    async fn again(cache: &IdempotencyCache, name: &str) -> Outcome {
        match cache.begin(key(name), [1; 32]) {
            Lookup::Again(outcome) => first_outcome(outcome).await,
            _ => panic!("{name} is not known"),
        }
    }

    fn failed(doubt: bool) -> Outcome {
        Err(Problem::new(StatusCode::SERVICE_UNAVAILABLE, "x", "y").may_have_happened(doubt))
    }

    #[tokio::test(start_paused = true)]
    async fn a_retry_gets_the_first_response_even_if_the_first_request_is_still_running() {
        let cache = IdempotencyCache::new(WINDOW, 10);
        let ticket = first(&cache, "a");
        let Lookup::Again(waiting) = cache.begin(key("a"), [1; 32]) else { panic!("it runs") };
        assert!(matches!(cache.begin(key("a"), [2; 32]), Lookup::Conflict));
        cache.finish(ticket, success("1"));
        assert_eq!(first_outcome(waiting).await.unwrap().json, "1");
        assert_eq!(again(&cache, "a").await.unwrap().json, "1");
        assert!(matches!(cache.begin(key("a"), [2; 32]), Lookup::Conflict));
        tokio::time::advance(WINDOW).await;
        first(&cache, "a");
    }

    #[tokio::test(start_paused = true)]
    async fn users_do_not_share_their_keys() {
        let cache = IdempotencyCache::new(WINDOW, 10);
        for caller in ["User:ann", "User:ben"] {
            let own = Key { caller: caller.into(), ..key("order-1") };
            let Lookup::First(ticket) = cache.begin(own.clone(), [1; 32]) else { panic!("{caller} is new") };
            cache.finish(ticket, success(caller));
            let Lookup::Again(outcome) = cache.begin(own, [1; 32]) else { panic!("{caller} is known") };
            assert_eq!(first_outcome(outcome).await.unwrap().json, caller);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_retry_is_carried_out_only_if_the_first_request_certainly_had_no_effect() {
        let cache = IdempotencyCache::new(WINDOW, 10);
        cache.finish(first(&cache, "a"), failed(false));
        cache.finish(first(&cache, "a"), failed(true));
        assert!(again(&cache, "a").await.unwrap_err().is_in_doubt());
        drop(first(&cache, "broken off"));
        assert!(again(&cache, "broken off").await.unwrap_err().is_in_doubt());
    }

    #[tokio::test(start_paused = true)]
    async fn a_partly_written_request_is_not_repeated() {
        let cache = IdempotencyCache::new(WINDOW, 10);
        let partly = Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "partly-written", "1 of 2");
        cache.finish(first(&cache, "a"), Err(partly.may_have_happened(true)));
        assert_eq!(again(&cache, "a").await.unwrap_err().status(), StatusCode::PAYLOAD_TOO_LARGE);
    }

    #[tokio::test(start_paused = true)]
    async fn kept_problems_count_towards_the_memory_limit() {
        let cache = IdempotencyCache::new(WINDOW, 1_000_000);
        for number in 0..100 {
            let ticket = first(&cache, &number.to_string());
            let results = vec!["a result of one event"; MAX_PROBLEM / 20];
            let problem = Problem::new(StatusCode::SERVICE_UNAVAILABLE, "x", "y").with("results", results);
            cache.finish(ticket, Err(problem.may_have_happened(true)));
        }
        assert!(cache.state.lock().bytes < 100_000);
        let first = again(&cache, "0").await.unwrap_err();
        assert!(first.is_in_doubt() && first.to_value().get("results").is_none());
        let short = Problem::new(StatusCode::SERVICE_UNAVAILABLE, "x", "y".repeat(50_000));
        for number in 100..400 {
            cache
                .finish(self::first(&cache, &number.to_string()), Err(short.clone().may_have_happened(true)));
            assert!(cache.state.lock().bytes <= MAX_BYTES);
        }
        assert!(again(&cache, "399").await.is_err() && cache.state.lock().entries.len() < 200);
    }

    #[tokio::test(start_paused = true)]
    async fn a_user_with_many_or_large_responses_evicts_only_its_own() {
        let cache = IdempotencyCache::new(WINDOW, 100);
        cache.finish(first(&cache, "modest"), success("1"));
        for (number, bytes) in (0..1000).map(|number| (number, if number < 900 { 1 } else { 1 << 20 })) {
            let own = Key { caller: "User:bulk".into(), ..key(&number.to_string()) };
            let Lookup::First(ticket) = cache.begin(own, [1; 32]) else { panic!("{number} is new") };
            cache.finish(ticket, success(vec![0; bytes]));
        }
        assert!(cache.evicted() > 900);
        assert_eq!(again(&cache, "modest").await.unwrap().json, "1");
        tokio::time::advance(WINDOW).await;
        first(&cache, "modest");
        assert!(cache.state.lock().by_user.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn the_oldest_responses_are_dropped_first() {
        let cache = IdempotencyCache::new(WINDOW, 2);
        for name in ["a", "b", "c"] {
            cache.finish(first(&cache, name), success("1"));
        }
        assert_eq!(cache.evicted(), 1);
        assert!(again(&cache, "c").await.is_ok());
        first(&cache, "a");
        assert_eq!(cache.state.lock().entries.len(), 2);
        cache.finish(first(&cache, "large"), success(vec![0; MAX_BYTES]));
        first(&cache, "next");
        assert!(cache.state.lock().bytes < 1000, "{}", cache.state.lock().bytes);
    }
}
