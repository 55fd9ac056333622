//! Admission control: a token bucket per client, and limits on the requests and bytes in flight. A request over a limit
//! is refused with 429 and `Retry-After` before its body is read, so nothing has happened.
//!
//! ```text
//!  request ─▶ token bucket of the client ─▶ slot (writes and reads) ─▶ bytes ─▶ read the body ─▶ handler
//!             empty: 429                    none free: 429             none free: 429
//! ```
//!
//! One user gets only a part of the slots and bytes, and its writes to one topic only a part of that ([`shares`]).
//!
//! A request holds its [`Permit`] until its response is ready. When the gateway is overloaded with writes,
//! [`adaptive_limit`] lowers their limit, and [`early_refusal`] refuses most of them before they are routed.
//!
//! Two rules apply to everything that callers share. A caller that waits for a node or for its own client cannot
//! hold all of it. Near a limit, the caller that uses most is slowed or refused first. The manual's page on HTTP
//! lists the exceptions. Beyond admission, callers share these:
//!
//! | Shared | Bound | Who pays when it is full |
//! |---|---|---|
//! | producers that gather requests into batches | one for each of 64 busy topics, and one for all others | the writers of that topic |
//! | a batch | 512 KiB, or `max.message.bytes` | the caller whose record was refused; the others' records are sent again |
//! | producers for a large or repeated request, and likewise for atomic ones | one for each of 225 busy topics, and 31 for all | the writers of that topic, with 503 |
//! | memory for responses | a quarter of `fetch.inflight.max.bytes` | slow readers are disconnected; others wait until then |
//! | threads for large bodies and schemas | half of the workers, at least 2 | all such requests |
//! | the steps of single sign-on | 8 at a time, and 256 that wait | the client with most of them, with 429 |
//! | the list of all schemas, and `/metrics` | one request at a time for each | the route's other callers |
//! | ingestion: the producer, and the store's writer | 32 MiB; one in each gateway | all tenants |
//! | ingestion: connections for queries | 4 with PostgreSQL, 3 with SQLite | all tenants |
//! | ingestion: dead letters, resubmissions, removals; archive downloads | 2 requests for each; 4 | the tenant, which gets at most half; operators can take all |
//! | ingestion: dry runs of rules | 2 | the next dry run |
//! | ingestion: event streams | 200, and 50 for one tenant | the next stream, with 429 |
//! | ingestion: calls of webhooks | 16 for each webhook | that webhook |

mod adaptive_limit;
mod adjustable_semaphore;
mod bucket;
mod early_refusal;
mod shares;

use super::access;
use super::problem::Problem;
use crate::app::is_topic_name;
use crate::config::GatewayConfig;
use crate::producer_slots::Topics;
use crate::reporter::{self, Reporter};
use adaptive_limit::{AdaptiveLimit, TICK};
use adjustable_semaphore::{AdjustablePermit, AdjustableSemaphore};
use axum::http::request::Parts;
use axum::http::{HeaderName, StatusCode, Uri};
use bucket::Buckets;
pub(crate) use early_refusal::EarlyRefusal;
use early_refusal::PreparedBodies;
pub(crate) use shares::is_fair;
use shares::{Holder, Share, Shares, User};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use strandline_limits::{
    AffectedClients, Bottleneck, Budget, CloseCounts, Limit, Owner, Recipient, Reservation,
};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep_until};

/// Number of clients whose buckets are kept. Full buckets are not stored.
const MAX_CLIENTS: usize = 10_000;
/// Upper end of the spread of `Retry-After`, in seconds, when slots or bytes are exhausted.
const SECONDS: u64 = 4;

/// The limits, and their current use.
#[derive(Debug)]
pub(crate) struct Admission {
    buckets: Option<Buckets>,
    client_header: Option<HeaderName>,
    started: Instant,
    writes: Arc<AdjustableSemaphore>,
    reads: Arc<AdjustableSemaphore>,
    bytes: Arc<Semaphore>,
    write_shares: Shares,
    read_shares: Shares,
    byte_shares: Shares,
    max_bytes: usize,
    max_writes: usize,
    max_body_bytes: usize,
    refusals: [AtomicU64; REASONS.len()],
    reporter: Reporter,
    prepared: PreparedBodies,
    /// Writes refused for lack of a slot since the last tick of the adaptive limit. `write_refused` is notified of the
    /// first one.
    refused_writes: AtomicU64,
    write_refused: Notify,
    /// Wakes connections that are paused after a refusal: slots are free again.
    room: Notify,
    /// Memory for responses with records. A node in the same process has its own part of `fetch.inflight.max.bytes`, so
    /// that it can serve the reads of requests that hold this memory.
    pub(crate) responses: Budget,
    /// Connections that were closed because their clients were silent or slow.
    pub(crate) closed: CloseCounts,
}

/// The limit that a request exceeded.
#[derive(Clone, Copy, Debug)]
enum Refusal {
    Rate,
    Requests,
    Bytes,
}

/// Problem types of the refusals, in the order of [`Refusal`].
const REASONS: [&str; 3] = ["rate-limited", "too-many-in-flight", "too-many-bytes-in-flight"];

impl Refusal {
    fn problem(self, wait: Duration) -> Problem {
        let detail = match self {
            Refusal::Rate => "this client exceeds its request rate",
            Refusal::Requests => "too many requests are in flight on this gateway",
            Refusal::Bytes => "too many bytes of requests or responses are in flight on this gateway",
        };
        Problem::new(StatusCode::TOO_MANY_REQUESTS, REASONS[self as usize], detail)
            .hint("nothing was done; retry after the time in Retry-After")
            .retry_after(wait)
    }
}

/// Slots and bytes in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct InUse {
    pub(crate) writes: usize,
    pub(crate) reads: usize,
    pub(crate) bytes: usize,
}

/// Class of a request, each with its own slots: reads may wait long for records and must not block writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Class {
    /// A request that changes something.
    Write,
    /// A request that changes nothing. It may wait for records.
    Read,
}

/// The slot and the bytes of a request in flight, released when dropped.
#[derive(Debug)]
pub struct Permit {
    _slot: AdjustablePermit,
    slot_share: Share,
    bytes: OwnedSemaphorePermit,
    /// Its amount equals that of `bytes`.
    byte_share: Share,
    /// The request's connection.
    recipient: Option<Recipient>,
}

impl Permit {
    /// Stops counting the request for a topic that has responded.
    pub(crate) fn finish_topic(&mut self, topic: &Arc<str>) {
        self.slot_share.finish(topic);
        self.byte_share.finish(topic);
    }

    /// Releases the memory beyond `bytes`. A body of unknown length has reserved the maximum.
    pub(crate) fn shrink(&mut self, bytes: usize) {
        let surplus = self.bytes.num_permits().saturating_sub(bytes);
        if surplus > 0 {
            drop(self.bytes.split(surplus));
            self.byte_share.release(surplus);
        }
    }
}

impl Admission {
    /// Creates the limits from the configuration.
    pub(crate) fn new(config: &GatewayConfig) -> Admission {
        let max_bytes = config.max_inflight_bytes.min(u32::MAX as usize).min(Semaphore::MAX_PERMITS);
        Admission {
            buckets: (config.client_rate > 0)
                .then(|| Buckets::new(config.client_rate, config.client_burst, MAX_CLIENTS)),
            client_header: config.client_header.as_deref().and_then(|name| name.parse().ok()),
            started: Instant::now(),
            writes: AdjustableSemaphore::new(config.max_inflight_requests),
            reads: AdjustableSemaphore::new(config.max_inflight_reads),
            bytes: Arc::new(Semaphore::new(max_bytes)),
            write_shares: Shares::new(config.request_timeout),
            read_shares: Shares::new(config.request_timeout),
            byte_shares: Shares::new(config.request_timeout),
            max_bytes,
            max_writes: config.max_inflight_requests,
            max_body_bytes: config.max_body_bytes,
            refusals: Default::default(),
            reporter: Reporter::default(),
            prepared: PreparedBodies::new(),
            refused_writes: AtomicU64::new(0),
            write_refused: Notify::new(),
            room: Notify::new(),
            responses: Budget::new(config.max_response_bytes),
            closed: CloseCounts::default(),
        }
    }

    /// Lets the node in this process report the refusals.
    pub(crate) fn reporting_to(self, reporter: Reporter) -> Admission {
        Admission { reporter, ..self }
    }

    /// Requests refused with 429, by problem type.
    pub(crate) fn refusals(&self) -> [(&'static str, u64); REASONS.len()] {
        std::array::from_fn(|at| (REASONS[at], self.refusals[at].load(Ordering::Relaxed)))
    }

    /// Current use of the limits.
    pub(crate) fn in_use(&self) -> InUse {
        InUse {
            writes: self.writes.taken(),
            reads: self.reads.taken(),
            bytes: self.max_bytes - self.bytes.available_permits(),
        }
    }

    /// Admits a request that will hold `bytes` of memory.
    ///
    /// # Errors
    /// 429 with the time to wait; nothing has happened.
    pub(crate) fn admit(&self, parts: &Parts, class: Class, bytes: usize) -> Result<Permit, Problem> {
        let holder = holder_of(parts, class);
        let address = parts.extensions.get::<Peer>().map(|peer| peer.0.ip());
        if let Some(buckets) = &self.buckets
            && let Err(wait) = buckets.take(self.client(parts), self.started.elapsed())
        {
            self.count(Refusal::Rate);
            self.report(Limit::HttpRate, &holder, || reporter::caller(&holder.user.principal, address));
            return Err(Refusal::Rate.problem(wait));
        }
        let (slots, shares, free) = match class {
            Class::Write => (&self.writes, &self.write_shares, self.free_writes()),
            Class::Read => (&self.reads, &self.read_shares, self.reads.left()),
        };
        let slot_share =
            shares.take(&holder, address, 1, free).ok_or_else(|| self.no_slot(class, &holder))?;
        let slot = slots.take().ok_or_else(|| self.no_slot(class, &holder))?;
        let byte_share = self.byte_shares.take(&holder, address, bytes, self.bytes.available_permits());
        let byte_share = byte_share.ok_or_else(|| self.no_bytes(&holder))?;
        let bytes = self.take_bytes(&holder, bytes)?;
        let recipient = parts.extensions.get::<Recipient>().cloned();
        Ok(Permit { _slot: slot, slot_share, bytes, byte_share, recipient })
    }

    /// Identifies the client of a request.
    pub(crate) fn client(&self, parts: &Parts) -> ClientKey {
        client_of(parts, self.client_header.as_ref())
    }

    /// Counts an admitted write for each of the topics that its body names.
    ///
    /// # Errors
    /// 429 with the time to wait, if the caller's writes to one of them have their share already.
    pub(crate) fn redirect(&self, permit: &mut Permit, topics: Topics) -> Result<(), Problem> {
        let user = permit.slot_share.holder().user.clone();
        let holder = Holder { user, destinations: topics.into_iter().collect() };
        if holder == *permit.slot_share.holder() {
            return Ok(());
        }
        if !permit.slot_share.replace(holder.clone(), 1, self.free_writes()) {
            return Err(self.no_slot(Class::Write, &holder));
        }
        let bytes = permit.byte_share.amount();
        if !permit.byte_share.replace(holder.clone(), bytes, self.bytes.available_permits()) {
            return Err(self.no_bytes(&holder));
        }
        Ok(())
    }

    /// Returns the slots that writes leave of the configured limit, whatever the adaptive limit is.
    fn free_writes(&self) -> usize {
        self.max_writes.saturating_sub(self.writes.taken())
    }

    fn take_bytes(&self, holder: &Holder, bytes: usize) -> Result<OwnedSemaphorePermit, Problem> {
        let bytes = u32::try_from(bytes).map_err(|_| too_large(self.max_body_bytes))?;
        self.bytes.clone().try_acquire_many_owned(bytes).map_err(|_| self.no_bytes(holder))
    }

    fn no_slot(&self, class: Class, holder: &Holder) -> Problem {
        match class {
            Class::Write => {
                self.note_refused_write();
                self.report(Limit::HttpWrites, holder, || self.write_shares.largest());
            }
            Class::Read => self.report(Limit::HttpReads, holder, || self.read_shares.largest()),
        }
        self.too_many(Refusal::Requests)
    }

    fn no_bytes(&self, holder: &Holder) -> Problem {
        self.report(Limit::HttpBytes, holder, || self.byte_shares.largest());
        self.too_many(Refusal::Bytes)
    }

    /// Reports that a request of `refused` has exceeded a limit.
    fn report(&self, limit: Limit, refused: &Holder, owner: impl FnOnce() -> Owner) {
        self.reporter.refused(|| {
            let topic = refused.destinations.iter().find(|destination| is_topic_name(destination)).cloned();
            Bottleneck {
                limit,
                owner: owner(),
                affected: topic.map_or(AffectedClients::Node, AffectedClients::Topic),
            }
        });
    }

    /// Begins the response with records to an admitted request.
    pub(crate) fn reservation(&self, permit: &Permit) -> Reservation {
        let recipient = permit.recipient.clone().unwrap_or_else(|| Recipient::new(Default::default()));
        self.responses.reservation(&recipient)
    }

    /// Refuses a read that has waited too long for the memory of its response.
    pub(crate) fn no_memory(&self) -> Problem {
        self.reporter.refused(|| reporter::without_owner(Limit::HttpResponseMemory));
        self.too_many(Refusal::Bytes)
    }

    /// Lets an admitted request hold at least `bytes` of memory in all.
    ///
    /// # Errors
    /// 429 with the time to wait.
    pub(crate) fn grow(&self, permit: &mut Permit, bytes: usize) -> Result<(), Problem> {
        let more = bytes.saturating_sub(permit.bytes.num_permits());
        if more == 0 {
            return Ok(());
        }
        let holder = permit.byte_share.holder().clone();
        let more = self.take_bytes(&holder, more)?;
        let free = self.bytes.available_permits() + more.num_permits();
        if !permit.byte_share.replace(holder.clone(), bytes, free) {
            return Err(self.no_bytes(&holder));
        }
        permit.bytes.merge(more);
        Ok(())
    }

    fn too_many(&self, refusal: Refusal) -> Problem {
        refusal.problem(self.count(refusal))
    }

    /// Adjusts the limit of writes in flight while writes are refused. Never returns.
    pub(crate) async fn adapt_write_limit(&self) -> ! {
        loop {
            self.write_refused.notified().await;
            let mut adaptive_limit = AdaptiveLimit::new(self.max_writes);
            loop {
                let due = Instant::now() + TICK;
                sleep_until(due).await;
                let refused = self.refused_writes.swap(0, Ordering::Relaxed);
                let limit = adaptive_limit.tick(due.elapsed(), refused);
                // Writes that only wait for the cluster use no processor, and must not keep the others out.
                self.writes.set_limit(self.max_writes.min(limit + self.write_shares.stalled()));
                // Resume paused connections as far as there are slots, the longest waiting first.
                (0..self.writes.left() / 2).for_each(|_| self.room.notify_one());
                if adaptive_limit.is_at_rest() {
                    break;
                }
            }
        }
    }

    /// Memory to reserve for a request body: its declared length, or the maximum if it declares none.
    ///
    /// # Errors
    /// 413 if the declared length exceeds the maximum.
    pub(crate) fn body_bytes(&self, declared: Option<u64>) -> Result<usize, Problem> {
        match declared {
            None => Ok(self.max_body_bytes),
            Some(length) => match usize::try_from(length) {
                Ok(length) if length <= self.max_body_bytes => Ok(length),
                _ => Err(too_large(self.max_body_bytes)),
            },
        }
    }
}

fn holder_of(parts: &Parts, class: Class) -> Holder {
    let waits = class == Class::Read && parts.uri.query().is_some_and(|query| query.contains("wait_ms="));
    let user = User { principal: access::principal(), waits };
    let destinations = match class {
        Class::Write => [destination_of(&parts.uri)].into(),
        Class::Read => Arc::default(),
    };
    Holder { user, destinations }
}

/// Returns the topic to which an address writes records, or else its path.
fn destination_of(uri: &Uri) -> Arc<str> {
    let path = uri.path();
    let below_topic = path.strip_prefix("/v1/topics/").and_then(|rest| rest.split_once('/'));
    if let Some((topic, "records" | "v1/logs")) = below_topic {
        return topic.into();
    }
    if path == "/produce"
        && uri.query().is_some()
        && let Some(topic) = access::in_query(uri, "topic")
    {
        return topic.into();
    }
    path.into()
}

pub(crate) fn too_large(limit: usize) -> Problem {
    Problem::new(
        StatusCode::PAYLOAD_TOO_LARGE,
        "body-too-large",
        format!("the request body exceeds {limit} bytes"),
    )
    .hint("split the batch, or raise http.max.body.bytes")
}

/// The address of the client at the other end of a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Peer(pub(crate) SocketAddr);

/// Identity of a client for rate limiting.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum ClientKey {
    Address(IpAddr),
    /// Value of the configured header, truncated to [`MAX_NAME`]. A proxy in front sets it.
    Named(Box<[u8]>),
}

/// Maximum length of a client name, in bytes.
const MAX_NAME: usize = 128;

fn client_of(parts: &Parts, header: Option<&HeaderName>) -> ClientKey {
    if let Some(value) = header.and_then(|header| parts.headers.get(header)) {
        let value = value.as_bytes();
        return ClientKey::Named(value[..value.len().min(MAX_NAME)].into());
    }
    let address = parts.extensions.get::<Peer>().map(|peer| peer.0.ip());
    ClientKey::Address(address.unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED)))
}

#[cfg(test)]
mod tests;
