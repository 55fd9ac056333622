//! A long-lived request stream to one broker, opened on demand, and the requests outstanding on it. The
//! producer and the consumer each drive their streams from one task.
//!
//! ```text
//!  Closed ──open──► Opening ──response──► Open ──ended, broken, or a response overdue──► Closed (with a delay)
//!                      └──────────failed, nothing was sent───────────────────────────────►
//! ```
//!
//! Invariants: requests are sent only on an open stream. When the stream ends, each outstanding request is
//! reported as lost, once. An overdue response ends the stream, because later requests must not overtake an
//! earlier one whose outcome is unknown.
//!
//! A frozen broker breaks no connection. While a stream is silent, it asks other brokers about its own. It ends once
//! that one is fenced and a partition of an outstanding request has another leader.

use crate::backoff::Backoff;
use crate::connection::Connection;
use crate::error::{Error, Result};
use crate::inner::Inner;
use crate::types::TopicId;
use futures::future::BoxFuture;
use rand::rngs::StdRng;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use strandline_wire::{NODE_HEADER, v1};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status, Streaming};

/// Longest time that a broker may ask for because of a quota. A dead stream is noticed that much later.
/// Only writes without acknowledgements get more than a few seconds, and giving up their stream would lose them.
const THROTTLE_MAX: Duration = Duration::from_secs(3600);
/// Time without an expected response after which a stream probes its broker, and the interval between probes.
const SILENCE: Duration = Duration::from_millis(400);
const PROBE_PERIOD: Duration = Duration::from_millis(200);
/// Longest time for which a quota puts off the next probe.
const PROBE_DELAY_MAX: Duration = Duration::from_secs(30);

/// The messages of one kind of stream.
pub(crate) trait Kind: 'static {
    type Request: Send + 'static;
    type Response: Send + 'static;
    /// Data about a request that is returned with its response.
    type Ticket;

    fn open(
        connection: Connection,
        requests: ReceiverStream<Self::Request>,
    ) -> BoxFuture<'static, Result<Response<Streaming<Self::Response>>, Status>>;
    fn request_id(request: &Self::Request) -> u64;
    fn response_id(response: &Self::Response) -> u64;
    /// Returns the partitions of the request of this ticket.
    fn partitions(ticket: &Self::Ticket) -> impl Iterator<Item = (TopicId, i32)>;
    /// Whether the response belongs to the request of this ticket.
    fn fits(ticket: &Self::Ticket, response: &Self::Response) -> bool;
    /// Time for which the broker holds back the next request, because this client exceeds its quota.
    fn throttled(_response: &Self::Response) -> Duration {
        Duration::ZERO
    }
}

pub(crate) enum Event<K: Kind> {
    Responded {
        ticket: K::Ticket,
        response: K::Response,
    },
    /// No responses will arrive for these requests. Their outcome is unknown.
    Lost {
        tickets: Vec<K::Ticket>,
        error: Error,
    },
    /// The stream to this address could not be opened. Nothing was sent.
    Unreachable {
        address: Arc<str>,
        error: Error,
    },
}

struct InFlightRequest<K: Kind> {
    deadline: Instant,
    ticket: K::Ticket,
}

type Opening<K> = BoxFuture<'static, Result<Streaming<<K as Kind>::Response>>>;

enum State<K: Kind> {
    Closed { until: Option<Instant> },
    Opening { opening: Opening<K>, requests: mpsc::Sender<K::Request> },
    Open { requests: mpsc::Sender<K::Request>, responses: Box<Streaming<K::Response>> },
}

pub(crate) struct BrokerStream<K: Kind> {
    inner: Arc<Inner>,
    address: Arc<str>,
    state: State<K>,
    backoff: Backoff,
    rng: StdRng,
    /// Maximum number of outstanding requests, and capacity of the channel into the stream.
    requests_max: usize,
    /// Indexed by request id. Ids grow with time, so the first entry is the oldest.
    outstanding: BTreeMap<u64, InFlightRequest<K>>,
    /// Time for which a healthy broker may hold a request.
    hold: Duration,
    /// Time of the next probe, if the stream is still busy and silent then.
    probe_at: Instant,
    /// The broker may read no request before this time.
    throttled_until: Instant,
    probe: Option<BoxFuture<'static, Option<u64>>>,
}

impl<K: Kind> BrokerStream<K> {
    pub(crate) fn new(inner: &Arc<Inner>, address: Arc<str>, requests_max: usize, hold: Duration) -> Self {
        BrokerStream {
            address,
            state: State::Closed { until: None },
            backoff: Backoff::new(inner.options.retry),
            rng: inner.fork_rng(),
            inner: inner.clone(),
            hold,
            probe_at: Instant::now(),
            throttled_until: Instant::now(),
            probe: None,
            requests_max,
            outstanding: BTreeMap::new(),
        }
    }

    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    pub(crate) fn is_busy(&self) -> bool {
        !self.outstanding.is_empty() || matches!(self.state, State::Opening { .. })
    }

    pub(crate) fn accepts(&self) -> bool {
        self.room() > 0
    }

    /// Returns how many requests can be sent now.
    pub(crate) fn room(&self) -> usize {
        match self.state {
            State::Open { .. } => self.requests_max.saturating_sub(self.outstanding.len()),
            _ => 0,
        }
    }

    /// Starts to open the stream if it is closed and its delay is over. If the broker's address has changed,
    /// the stream follows once no request is outstanding at the old one.
    pub(crate) fn open(&mut self, address: &Arc<str>, now: Instant) {
        if self.address != *address && self.outstanding.is_empty() {
            self.address = address.clone();
            self.state = State::Closed { until: None };
        }
        let State::Closed { until } = self.state else { return };
        if until.is_some_and(|until| until > now) {
            return;
        }
        let (requests, receiver) = mpsc::channel(self.requests_max);
        let inner = self.inner.clone();
        let address = self.address.clone();
        let opening = Box::pin(async move {
            let timeout = inner.options.request_timeout;
            let call = K::open(inner.connection(&address)?, ReceiverStream::new(receiver));
            let outcome = tokio::time::timeout(timeout, call).await;
            inner.observe(&address, outcome.as_ref().ok());
            match outcome {
                // A stream would stay with the wrong node, also after the channel has been replaced.
                Ok(Ok(response)) => match response.metadata().get(NODE_HEADER) {
                    Some(other) => Err(Error::connection(format!(
                        "cannot use {address}: it leads to node {}, which does not advertise it; if this lasts, check \
                         advertise.grpc (or advertised.listeners) of the nodes, and the addresses of their names",
                        other.as_bytes().escape_ascii()
                    ))),
                    None => Ok(response.into_inner()),
                },
                Ok(Err(status)) => {
                    Err(inner.explain_address(&address, Error::from_status(&status, &address)))
                }
                Err(_) => {
                    let error =
                        Error::connection(format!("{address} did not open a stream within {timeout:?}"));
                    Err(inner.explain_address(&address, error))
                }
            }
        });
        self.state = State::Opening { opening, requests };
        (self.probe_at, self.throttled_until) = (now + SILENCE, now);
    }

    /// Sends a request.
    ///
    /// # Panics
    /// If the stream does not [`accept`](Self::accepts) requests.
    pub(crate) fn send(&mut self, request: K::Request, ticket: K::Ticket, deadline: Instant) {
        assert!(self.accepts(), "requests are given to open streams");
        let State::Open { requests, .. } = &self.state else { unreachable!("checked above") };
        let id = K::request_id(&request);
        // The channel has room for all requests that may be outstanding, so this fails only if the stream has
        // ended. Then `poll` reports the loss.
        let _ = requests.try_send(request);
        if self.outstanding.is_empty() {
            self.probe_at = Instant::now() + self.hold + SILENCE;
        }
        let deadline = deadline + self.throttled_until.saturating_duration_since(Instant::now());
        self.outstanding.insert(id, InFlightRequest { deadline, ticket });
    }

    /// Returns when the stream needs to be polled even if nothing arrives.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        match &self.state {
            State::Closed { until } => *until,
            _ => {
                let probe = (self.is_busy() && self.probe.is_none()).then_some(self.probe_at);
                self.outstanding.values().take(1).map(|in_flight| in_flight.deadline).chain(probe).min()
            }
        }
    }

    /// Adds up to `max` new events to `events`. Returns whether anything changed.
    pub(crate) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        now: Instant,
        events: &mut Vec<Event<K>>,
        max: usize,
    ) -> bool {
        let before = events.len();
        let mut changed = false;
        if let State::Closed { until: Some(until) } = self.state
            && until <= now
        {
            // The delay is over, and `open` may be called again.
            self.state = State::Closed { until: None };
            changed = true;
        }
        if let State::Opening { opening, .. } = &mut self.state
            && let Poll::Ready(result) = opening.as_mut().poll(cx)
        {
            changed = true;
            match (result, std::mem::replace(&mut self.state, State::Closed { until: None })) {
                (Ok(responses), State::Opening { requests, .. }) => {
                    self.state = State::Open { requests, responses: Box::new(responses) };
                }
                (Err(error), _) => {
                    tracing::debug!(address = %self.address, %error, "stream not opened");
                    self.close(now);
                    events.push(Event::Unreachable { address: self.address.clone(), error });
                }
                (Ok(_), _) => unreachable!("it was opening"),
            }
        }
        while events.len() < before + max {
            let State::Open { responses, .. } = &mut self.state else { break };
            match Pin::new(&mut **responses).poll_next(cx) {
                Poll::Ready(Some(Ok(response))) => self.handle_response(response, now, events),
                Poll::Ready(Some(Err(status))) => {
                    self.lost(Error::from_status(&status, &self.address), now, events)
                }
                Poll::Ready(None) => {
                    let error = Error::indeterminate(format!("{} ended the stream", self.address));
                    self.lost(error, now, events);
                }
                Poll::Pending => {
                    if self.outstanding.values().next().is_some_and(|in_flight| in_flight.deadline <= now) {
                        let error = Error::indeterminate(format!("{} did not respond in time", self.address));
                        self.lost(error, now, events);
                    }
                    break;
                }
            }
        }
        if events.len() == before + max {
            // There may be more events, so the task is polled again at once.
            cx.waker().wake_by_ref();
        }
        changed |= self.poll_probe(cx, now, events);
        changed || events.len() > before
    }

    /// Probes a silent broker, and ends the stream if it was replaced. Returns whether a probe has ended.
    fn poll_probe(&mut self, cx: &mut Context<'_>, now: Instant, events: &mut Vec<Event<K>>) -> bool {
        if !self.is_busy() || now < self.probe_at {
            self.probe = None;
            return false;
        }
        let running = self.probe.get_or_insert_with(|| {
            Box::pin(probe(self.inner.clone(), self.address.clone(), !self.outstanding.is_empty()))
        });
        let Poll::Ready(fenced) = running.as_mut().poll(cx) else { return false };
        (self.probe, self.probe_at) = (None, now + PROBE_PERIOD);
        if fenced.is_some_and(|broker| self.is_replaced(broker)) {
            let message = format!("{} does not respond, and another broker leads now", self.address);
            self.lost(Error::indeterminate(message), now, events);
        }
        true
    }

    /// Whether a partition of an outstanding request has another leader than `broker`.
    fn is_replaced(&self, broker: u64) -> bool {
        let metadata = self.inner.metadata.lock();
        let asked = self.outstanding.values().flat_map(|in_flight| K::partitions(&in_flight.ticket));
        asked
            .filter_map(|(topic, partition)| {
                metadata.topic_by_id(topic)?.partitions.get(partition as usize)?.leader
            })
            .any(|leader| leader != broker)
    }

    fn handle_response(&mut self, response: K::Response, now: Instant, events: &mut Vec<Event<K>>) {
        self.backoff.reset();
        self.inner.note_response();
        let id = K::response_id(&response);
        match self.outstanding.remove(&id) {
            Some(in_flight) if K::fits(&in_flight.ticket, &response) => {
                let throttled = K::throttled(&response).min(THROTTLE_MAX);
                self.throttled_until = now + throttled;
                self.probe_at = now + throttled.min(PROBE_DELAY_MAX) + self.hold + SILENCE;
                if !throttled.is_zero() {
                    self.outstanding.values_mut().for_each(|in_flight| in_flight.deadline += throttled);
                }
                events.push(Event::Responded { ticket: in_flight.ticket, response });
            }
            Some(in_flight) => {
                self.outstanding.insert(id, in_flight);
                let error = Error::protocol(format!(
                    "{} responded for other partitions than requested",
                    self.address
                ));
                self.lost(error, now, events);
            }
            None => {
                let error = Error::protocol(format!("{} responded to an unknown request", self.address));
                self.lost(error, now, events);
            }
        }
    }

    fn lost(&mut self, error: Error, now: Instant, events: &mut Vec<Event<K>>) {
        tracing::debug!(address = %self.address, %error, outstanding = self.outstanding.len(), "stream lost");
        self.inner.doubt(&self.address);
        self.close(now);
        let tickets =
            std::mem::take(&mut self.outstanding).into_values().map(|in_flight| in_flight.ticket).collect();
        events.push(Event::Lost { tickets, error });
    }

    /// Ends the stream and returns the tickets of its outstanding requests.
    pub(crate) fn into_outstanding(self) -> Vec<K::Ticket> {
        self.outstanding.into_values().map(|in_flight| in_flight.ticket).collect()
    }

    fn close(&mut self, now: Instant) {
        self.state = State::Closed { until: Some(now + self.backoff.next(&mut self.rng)) };
    }
}

/// Returns the id of the broker at `address` if the cluster has fenced it, and refreshes the leaders then.
async fn probe(inner: Arc<Inner>, address: Arc<str>, has_requests: bool) -> Option<u64> {
    inner.doubt(&address);
    // A request without topics adds next to no load to a cluster that is only slow.
    let request = v1::MetadataRequest::default();
    // The doubt alone does not put this broker last: leaders that wait for a frozen follower are doubted, too.
    let response = inner.fetch_metadata_avoiding(Some(&address), &request).await;
    let response = response.inspect_err(|error| inner.note_retry(error)).ok()?;
    let broker = response.brokers.iter().find(|broker| broker.fenced && *broker.grpc == *address)?.id;
    let leads = inner.metadata.lock().is_leader(broker);
    if has_requests || leads {
        inner.refresh(&[]).await.ok()?;
    }
    Some(broker)
}
