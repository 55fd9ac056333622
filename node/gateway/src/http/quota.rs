//! Quotas of callers. A user has one quota for all listeners of a node, so the cluster keeps the account: the
//! gateway reports what it has transferred for a caller, and starts the next request when the cluster allows
//! it. The request waits before it has an effect, and holds no memory meanwhile.
//!
//! Bytes are those of the bodies: of written events in requests, and of read ones in answers. In an answer that
//! is a stream, each piece waits as a request does.

use super::access;
use crate::app::{AppState, Host};
use crate::extension::Traffic;
use axum::body::Body;
use axum::extract::{MatchedPath, Request, State};
use axum::http::Method;
use axum::middleware::Next;
use axum::response::Response;
use futures::StreamExt;
use http_body::Body as _;
use http_body_util::BodyExt;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// Time for which a caller without a quota is not counted. A new quota holds that much later.
const UNLIMITED: Duration = Duration::from_secs(1);
/// Accounts kept at most. If there are more callers, the others' bytes are not reported.
const MAX_ACCOUNTS: usize = 20_000;

#[derive(Debug, Default)]
struct Account {
    unreported: u64,
    unlimited_until: Option<Instant>,
}

/// Marks a request whose caller has a quota.
#[derive(Clone, Copy, Debug)]
pub(super) struct HasQuota;

/// Marks a response with the bytes that were read for it. They count if they exceed its body.
#[derive(Clone, Copy, Debug)]
pub(super) struct Scanned(pub(super) u64);

type Owner = (Arc<str>, Traffic);

#[derive(Debug)]
pub(super) struct Quotas {
    app: AppState,
    accounts: Mutex<BTreeMap<Owner, Account>>,
}

/// The traffic that counts for a quota: events, and not the administration around them.
pub(super) fn traffic(method: &Method, route: &str, host: &Host) -> Option<Traffic> {
    match (method.as_str(), route) {
        ("POST", "/produce" | "/v1/topics/{topic}/records" | "/v1/topics/{topic}/v1/logs") => {
            Some(Traffic::Produced)
        }
        (
            "GET",
            "/consume" | "/v1/topics/{topic}/records" | "/v1/groups/{group}/consumers/{consumer}/records",
        ) => Some(Traffic::Consumed),
        ("POST", "/v1/topics/{topic}/search" | "/v1/queues/{topic}/{group}/receive") => {
            Some(Traffic::Consumed)
        }
        (method, route) => host.policy(method, route)?.traffic,
    }
}

impl Quotas {
    pub(super) fn new(app: AppState) -> Arc<Self> {
        Arc::new(Quotas { app, accounts: Mutex::default() })
    }

    /// Waits until the caller may begin a request. Returns whether its bytes must be counted.
    async fn begin(&self, owner: &Owner) -> bool {
        let bytes = match self.accounts.lock().get_mut(owner) {
            Some(account) if account.unlimited_until.is_some_and(|until| Instant::now() < until) => {
                return false;
            }
            Some(account) => std::mem::take(&mut account.unreported),
            None => 0,
        };
        let admin = self.app.client.admin();
        let counted = match owner.1 {
            Traffic::Produced => admin.count_produced(&owner.0, bytes).await,
            Traffic::Consumed => admin.count_consumed(&owner.0, bytes).await,
        };
        let has_quota = counted.unwrap_or_else(|error| {
            // A quota protects the cluster, not the data: without an answer the caller is served.
            tracing::debug!(principal = %owner.0, %error, "the quota of a caller is unknown");
            // The cluster may hold the caller back for longer than this gateway waits.
            error.may_have_happened()
        });
        let mut accounts = self.accounts.lock();
        if accounts.len() >= MAX_ACCOUNTS {
            let now = Instant::now();
            accounts.retain(|_, account| {
                account.unreported > 0 || account.unlimited_until.is_some_and(|until| now < until)
            });
        }
        if accounts.len() < MAX_ACCOUNTS {
            let account = accounts.entry(owner.clone()).or_default();
            account.unlimited_until = (!has_quota).then(|| Instant::now() + UNLIMITED);
        }
        has_quota
    }

    fn count(&self, owner: &Owner, bytes: u64) {
        if let Some(account) = self.accounts.lock().get_mut(owner) {
            account.unreported = account.unreported.saturating_add(bytes);
        }
    }
}

/// Holds back callers that exceed their quota. Runs after the caller's login was checked.
pub(super) async fn throttled(State(quotas): State<Arc<Quotas>>, request: Request, next: Next) -> Response {
    let principal = access::principal();
    let route = request.extensions().get::<MatchedPath>();
    let traffic = route.and_then(|route| traffic(request.method(), route.as_str(), &quotas.app.host));
    let Some(traffic) = traffic.filter(|_| !principal.is_empty()) else { return next.run(request).await };
    let owner = (principal, traffic);
    let has_quota = quotas.begin(&owner).await;
    let received = Arc::new(AtomicU64::new(0));
    let response = next.run(if has_quota { counted(request, &received) } else { request }).await;
    // A quota may be set while a stream runs, so every stream is paced.
    if traffic == Traffic::Consumed && response.body().size_hint().exact().is_none() {
        return response.map(|body| paced(body, quotas, owner));
    }
    // A refused request has moved no events.
    if has_quota && response.status().is_success() {
        quotas.count(
            &owner,
            match traffic {
                Traffic::Produced => received.load(Ordering::Relaxed),
                Traffic::Consumed => {
                    let scanned = response.extensions().get::<Scanned>().map_or(0, |scanned| scanned.0);
                    response.body().size_hint().lower().max(scanned)
                }
            },
        );
    }
    response
}

/// Holds back and counts each piece of an answer.
fn paced(body: Body, quotas: Arc<Quotas>, owner: Owner) -> Body {
    Body::from_stream(body.into_data_stream().then(move |piece| {
        let (quotas, owner) = (quotas.clone(), owner.clone());
        async move {
            if quotas.begin(&owner).await {
                quotas.count(&owner, piece.as_ref().map_or(0, |bytes| bytes.len() as u64));
            }
            piece
        }
    }))
}

/// Marks the request of a caller with a quota, and counts the bytes of its body.
fn counted(mut request: Request, received: &Arc<AtomicU64>) -> Request {
    request.extensions_mut().insert(HasQuota);
    if let Some(bytes) = request.body().size_hint().exact() {
        received.store(bytes, Ordering::Relaxed);
        return request;
    }
    let received = received.clone();
    request.map(|body| {
        Body::new(body.map_frame(move |frame| {
            let bytes = frame.data_ref().map_or(0, bytes::Bytes::len);
            received.fetch_add(bytes as u64, Ordering::Relaxed);
            frame
        }))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_count_and_administration_does_not() {
        let traffic = |method: &Method, route: &str| traffic(method, route, &Host::default());
        assert_eq!(traffic(&Method::POST, "/produce"), Some(Traffic::Produced));
        assert_eq!(traffic(&Method::GET, "/v1/topics/{topic}/records"), Some(Traffic::Consumed));
        assert_eq!(traffic(&Method::POST, "/v1/topics"), None);
        assert_eq!(traffic(&Method::GET, "/healthz"), None);
        let api: serde_json::Value = serde_json::from_str(&crate::http::docs::own_api()).unwrap();
        let paths = api["paths"].as_object().unwrap();
        let counted = paths.iter().flat_map(|(path, methods)| {
            let methods = methods.as_object().unwrap().keys();
            methods.filter(move |method| traffic(&method.to_uppercase().parse().unwrap(), path).is_some())
        });
        assert!(counted.count() >= 5, "the paths are those of the routes");
    }

    #[tokio::test]
    async fn a_body_of_unknown_length_is_counted_as_it_arrives() {
        let chunks = futures::stream::iter(["ab", "cde"].map(Ok::<_, std::convert::Infallible>));
        let received = Arc::default();
        let request = counted(Request::new(Body::from_stream(chunks)), &received);
        assert_eq!(request.into_body().collect().await.unwrap().to_bytes(), "abcde");
        assert_eq!(received.load(Ordering::Relaxed), 5);
    }
}
