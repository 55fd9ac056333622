//! Quotas of callers. A user has one quota for all listeners of a node, so the nodes keep the accounts.
//!
//! ```text
//! request ─▶ count its declared length ─▶ wait for its turn ─▶ count the rest of the body, or the response
//!            long debt: 429               holds no slot        long debt: 429
//! ```
//!
//! Bytes are those of the bodies with events, unpacked. They are counted before they move, and whatever becomes of the
//! request, so neither more connections nor failures raise a user's rate. In a response that is a stream, each piece
//! waits as a request does.

use super::access;
use super::declaration::Usage;
use super::problem::Problem;
use crate::app::AppState;
use axum::body::Body;
use axum::extract::{MatchedPath, Request, State};
use axum::http::StatusCode;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use futures::StreamExt;
use http_body::Body as _;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use strandline_client::gateway::{Stage, Traffic, Turn};
use tokio::time::{Instant, sleep};

/// Time for which a caller without a quota is not counted. A new quota holds that much later.
const UNLIMITED: Duration = Duration::from_secs(1);
/// Most callers that are remembered to have no quota.
const MAX_UNLIMITED: usize = 20_000;
/// Interval between the attempts of a stream whose user is deep in debt.
const STREAM_PAUSE: Duration = Duration::from_secs(1);

/// Marks a request whose caller has a quota.
#[derive(Clone, Copy, Debug)]
pub(super) struct HasQuota;

/// Marks a response with the bytes that were read for it. They count if they exceed its body.
#[derive(Clone, Copy, Debug)]
pub(super) struct ScannedBytes(pub(super) u64);

type Owner = (Arc<str>, Traffic);

#[derive(Debug)]
pub(super) struct Quotas {
    app: AppState,
    /// Callers without a quota, each with the time of the next question.
    unlimited: Mutex<BTreeMap<Owner, Instant>>,
}

/// One quota of one caller.
#[derive(Clone)]
struct Account {
    quotas: Arc<Quotas>,
    owner: Owner,
}

tokio::task_local! {
    /// The account of a write under a quota, and the bytes of its body that are counted.
    static WRITE: (Account, AtomicU64);
}

impl Quotas {
    pub(super) fn new(app: AppState) -> Arc<Self> {
        Arc::new(Quotas { app, unlimited: Mutex::default() })
    }
}

impl Account {
    fn is_unlimited(&self) -> bool {
        self.quotas.unlimited.lock().get(&self.owner).is_some_and(|until| Instant::now() < *until)
    }

    /// Counts bytes, and waits for their turn. Returns whether the caller has a quota.
    async fn count(&self, stage: Stage, bytes: u64) -> Result<bool, Problem> {
        if self.is_unlimited() {
            return Ok(false);
        }
        let (principal, traffic) = &self.owner;
        let admin = self.quotas.app.own_client.admin();
        match Box::pin(admin.take_turn(principal, *traffic, stage, bytes)).await {
            Ok(Turn::Unlimited) => {}
            Ok(Turn::After(wait)) => {
                if !wait.is_zero() {
                    sleep(wait).await;
                }
                return Ok(true);
            }
            Ok(Turn::Refused(debt)) => return Err(over_quota(&self.owner, debt)),
            Err(error) => {
                // A quota protects the cluster, not the data: without a response the caller is served.
                tracing::debug!(%principal, %error, "the quota of a caller is unknown");
                // A node of an older release may hold the caller back for longer than this gateway waits.
                if error.may_have_happened() {
                    return Ok(true);
                }
            }
        }
        let now = Instant::now();
        let mut unlimited = self.quotas.unlimited.lock();
        if unlimited.len() >= MAX_UNLIMITED {
            unlimited.retain(|_, until| now < *until);
        }
        if unlimited.len() < MAX_UNLIMITED {
            unlimited.insert(self.owner.clone(), now + UNLIMITED);
        }
        Ok(false)
    }
}

fn over_quota((principal, traffic): &Owner, debt: Duration) -> Problem {
    let key = if *traffic == Traffic::Produced { "producer_byte_rate" } else { "consumer_byte_rate" };
    let detail = format!("{principal} has used its {key} for the next {} s", debt.as_secs());
    Problem::new(StatusCode::TOO_MANY_REQUESTS, "over-quota", detail)
        .hint("nothing was done; retry after the time in Retry-After")
        .retry_after(debt)
}

/// Holds back callers that exceed their quota. Runs after the caller's login was checked.
pub(super) async fn throttled(
    State(quotas): State<Arc<Quotas>>,
    mut request: Request,
    next: Next,
) -> Response {
    let principal = access::principal();
    let route = request.extensions().get::<MatchedPath>().filter(|_| !principal.is_empty());
    let usage = route.map(|route| quotas.app.policies().find(request.method(), route.as_str()).usage);
    let (traffic, declared) = match usage {
        Some(Usage::Produce) => {
            // A longer body is refused unread.
            let most = quotas.app.config.max_body_bytes as u64;
            (
                Traffic::Produced,
                request.body().size_hint().exact().filter(|bytes| *bytes <= most).unwrap_or(0),
            )
        }
        Some(Usage::Consume | Usage::Deliver) => (Traffic::Consumed, 0),
        Some(Usage::Application | Usage::Administration | Usage::Access) | None => {
            return next.run(request).await;
        }
    };
    let account = Account { quotas, owner: (principal, traffic) };
    let has_quota = match account.count(Stage::Before, declared).await {
        Ok(has_quota) => has_quota,
        Err(problem) => return problem.into_response(),
    };
    if has_quota {
        request.extensions_mut().insert(HasQuota);
    }
    if has_quota && traffic == Traffic::Produced {
        return WRITE.scope((account, AtomicU64::new(declared)), next.run(request)).await;
    }
    let response = next.run(request).await;
    if traffic == Traffic::Produced || !response.status().is_success() {
        return response;
    }
    // A quota may be set while a stream runs, so every stream is paced.
    let Some(bytes) = response.body().size_hint().exact() else {
        return response.map(|body| paced(body, account));
    };
    if !has_quota {
        return response;
    }
    let scanned = response.extensions().get::<ScannedBytes>().map(|scanned| scanned.0);
    if usage == Some(Usage::Deliver) || scanned.is_some() {
        // The work is done. The locks of delivered events run, so their response does not wait for a node.
        tokio::spawn(async move { account.count(Stage::After, bytes.max(scanned.unwrap_or(0))).await });
        return response;
    }
    match account.count(Stage::During { counted: 0 }, bytes).await {
        Ok(_) => response,
        Err(problem) => problem.into_response(),
    }
}

/// Counts the body of this task's request, as far as it has turned out longer than it was counted.
///
/// # Errors
/// 429 if other requests of the caller have used its quota meanwhile.
pub(super) async fn count_body(bytes: usize) -> Result<(), Problem> {
    let bytes = bytes as u64;
    let more = WRITE.try_with(|(account, counted)| {
        (account.clone(), bytes.saturating_sub(counted.fetch_max(bytes, Ordering::Relaxed)))
    });
    match more {
        Ok((account, more)) if more > 0 => {
            account.count(Stage::During { counted: bytes - more }, more).await.map(drop)
        }
        _ => Ok(()),
    }
}

/// Holds back and counts each piece of a response.
fn paced(body: Body, account: Account) -> Body {
    Body::from_stream(body.into_data_stream().then(move |piece| {
        let account = account.clone();
        let bytes = piece.as_ref().map_or(0, |bytes| bytes.len() as u64);
        async move {
            while account.count(Stage::Before, bytes).await.is_err() {
                sleep(STREAM_PAUSE).await;
            }
            piece
        }
    }))
}
