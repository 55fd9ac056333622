//! The background task that reads ahead. It has one Fetch stream to each broker that leads a partition, looks
//! up committed offsets and starting positions, and passes the responses to [`super::positions`], which decides
//! what they mean.
//!
//! Partitions whose last fetch returned records are fetched in separate requests, apart from quiet ones.
//! So the next request for a busy partition need not list all quiet partitions again.

mod lookups;

use super::progress::{FetchedPartition, PlannedFetch};
use super::shared::SharedState;
use crate::backoff::Backoff;
use crate::connection::Connection;
use crate::error::{Error, ErrorCode, ErrorKind, Reason, Result};
use crate::isolation::{AbortedTransactions, readable_end};
use crate::stream::{self, BrokerStream, Kind};
use crate::types::{TopicId, TopicPartition, id_bytes, id_from, millis};
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use lookups::{CommittedPositions, committed, look_up};
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;
use strandline_wire::v1;
use tokio::time::{Instant, Sleep};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status, Streaming};

/// Maximum number of outstanding requests to one broker.
const REQUESTS_MAX: usize = 4;
/// Maximum number of partitions in a request. Brokers refuse requests with more.
const PARTITIONS_MAX: usize = 10_000;
/// Maximum number of concurrent offset lookups.
const LOOKUPS_MAX: usize = 32;
const EVENTS_MAX: usize = 16;
/// Number of consecutive failures of a partition after which a missing topic is reported to the application.
/// The delay between them grows.
const FAILURES_BEFORE_ERROR: u32 = 8;
/// Interval between checks whether a missing topic exists again.
const LOOK_FOR_TOPIC_PERIOD: Duration = Duration::from_secs(1);
/// Interval between attempts to read a partition without the permission, which an operator may be replacing.
const DENIED_RETRY: Duration = Duration::from_secs(1);

/// A partition in a request that was sent.
pub(super) struct RequestedPartition {
    partition: TopicPartition,
    topic_id: TopicId,
    incarnation: u64,
}

/// The Fetch stream.
pub(super) struct Fetch;
type Event = stream::Event<Fetch>;

impl Kind for Fetch {
    type Request = v1::FetchRequest;
    type Response = v1::FetchResponse;
    type Ticket = Vec<RequestedPartition>;

    fn open(
        mut connection: Connection,
        requests: ReceiverStream<v1::FetchRequest>,
    ) -> BoxFuture<'static, Result<Response<Streaming<v1::FetchResponse>>, Status>> {
        connection.wire.fetch(requests)
    }

    fn request_id(request: &v1::FetchRequest) -> u64 {
        request.request_id
    }

    fn response_id(response: &v1::FetchResponse) -> u64 {
        response.request_id
    }

    fn partitions(ticket: &Vec<RequestedPartition>) -> impl Iterator<Item = (TopicId, i32)> {
        ticket.iter().map(|asked| (asked.topic_id, asked.partition.partition))
    }

    /// A response may leave out partitions that have no new records.
    fn fits(_: &Vec<RequestedPartition>, _: &v1::FetchResponse) -> bool {
        true
    }
}

/// A fetch with the topic's id and the leader epoch.
type RoutedFetch = (PlannedFetch, TopicId, i32);
type CommittedResponse = (Vec<(TopicPartition, u64)>, Result<CommittedPositions>);
/// Holds no offset if only the partition was looked up.
type LookupResponse = (TopicPartition, u64, Result<Option<(TopicId, i64)>>);
type RefreshResult = (Vec<String>, Result<()>);

/// Splits fetches into groups that fit into a request.
fn split(mut wants: Vec<RoutedFetch>) -> impl Iterator<Item = Vec<RoutedFetch>> {
    std::iter::from_fn(move || {
        let rest = wants.split_off(wants.len().min(PARTITIONS_MAX));
        let group = std::mem::replace(&mut wants, rest);
        (!group.is_empty()).then_some(group)
    })
}

pub(super) struct Fetcher {
    shared: Arc<SharedState>,
    streams: BTreeMap<u64, BrokerStream<Fetch>>,
    committed: FuturesUnordered<BoxFuture<'static, CommittedResponse>>,
    lookups: FuturesUnordered<BoxFuture<'static, LookupResponse>>,
    refreshing: Option<BoxFuture<'static, RefreshResult>>,
    refresh_wanted: BTreeSet<String>,
    refresh_at: Option<Instant>,
    refresh_backoff: Backoff,
    next_refresh: Instant,
    next_request: u64,
    sleep: Pin<Box<Sleep>>,
}

impl Fetcher {
    pub(super) fn new(shared: Arc<SharedState>) -> Self {
        let options = &shared.client.inner.options;
        Fetcher {
            refresh_backoff: Backoff::new(options.retry),
            next_refresh: Instant::now() + options.metadata_max_age,
            streams: BTreeMap::new(),
            committed: FuturesUnordered::new(),
            lookups: FuturesUnordered::new(),
            refreshing: None,
            refresh_wanted: BTreeSet::new(),
            refresh_at: None,
            next_request: 0,
            sleep: Box::pin(tokio::time::sleep(Duration::ZERO)),
            shared,
        }
    }

    pub(super) async fn run(mut self) {
        let mut events = Vec::new();
        loop {
            let now = Instant::now();
            self.look_up(now);
            self.request(now);
            self.refresh(now);
            let deadline = self.next_deadline(now);
            self.sleep.as_mut().reset(deadline);
            std::future::poll_fn(|cx| self.poll_events(cx, &mut events)).await;
            for event in events.drain(..) {
                self.handle(event);
            }
        }
    }

    fn poll_events(&mut self, cx: &mut Context<'_>, events: &mut Vec<Event>) -> Poll<()> {
        self.shared.fetcher.register(cx.waker());
        let mut woken = self.shared.fetch_signalled.swap(false, Ordering::AcqRel);
        woken |= self.sleep.as_mut().poll(cx).is_ready();
        let now = Instant::now();
        for stream in self.streams.values_mut() {
            woken |= stream.poll(cx, now, events, EVENTS_MAX);
        }
        while let Poll::Ready(Some((asked, result))) = self.committed.poll_next_unpin(cx) {
            woken = true;
            self.take_committed(asked, result, now);
        }
        while let Poll::Ready(Some((tp, incarnation, result))) = self.lookups.poll_next_unpin(cx) {
            woken = true;
            match result {
                Ok(None) => self.shared.state.lock().positions.cancelled(&tp, incarnation),
                Ok(Some((topic, offset))) => self.shared.change(|state| {
                    state.positions.read_from(&tp, incarnation, topic);
                    state.positions.looked_up(&tp, incarnation, offset);
                }),
                Err(error) => self.failed(&tp, incarnation, error, now),
            }
        }
        if let Some(future) = &mut self.refreshing
            && let Poll::Ready((topics, result)) = future.as_mut().poll(cx)
        {
            (self.refreshing, woken) = (None, true);
            match result {
                Ok(()) => self.look_for_topics(&topics, now),
                Err(error) => self.shared.report(error),
            }
            self.refresh_at = Some(now + self.shared.client.inner.delay(&mut self.refresh_backoff));
        }
        if woken { Poll::Ready(()) } else { Poll::Pending }
    }

    fn next_deadline(&self, now: Instant) -> Instant {
        let retry = self.shared.state.lock().positions.next_retry(now);
        let streams = self.streams.values().filter_map(BrokerStream::deadline);
        let refresh = self.refresh_at.filter(|at| !self.refresh_wanted.is_empty() && *at > now);
        streams.chain(retry).chain(refresh).fold(self.next_refresh, Instant::min)
    }

    /// Handles a refresh of `topics`: some may not exist, and missing ones may exist again.
    fn look_for_topics(&mut self, topics: &[String], now: Instant) {
        let inner = self.shared.client.inner.clone();
        let id_of = |topic: &str| inner.metadata.lock().topic(topic).map(|topic| topic.id);
        for topic in topics.iter().filter(|topic| id_of(topic).is_none()) {
            let reading = self.shared.state.lock().positions.reading(topic);
            for (tp, incarnation) in reading {
                let error = Error::new(
                    ErrorKind::Broker(ErrorCode::UnknownTopicOrPartition),
                    format!("topic {topic} does not exist"),
                );
                self.failed(&tp, incarnation, error, now);
            }
        }
        let gone = self.shared.state.lock().positions.without_topic();
        for (tp, incarnation) in gone {
            match id_of(&tp.topic) {
                Some(id) => self.shared.change(|state| state.positions.topic_found(&tp, incarnation, id)),
                None => self.next_refresh = self.next_refresh.min(now + LOOK_FOR_TOPIC_PERIOD),
            }
        }
    }

    /// Starts lookups for partitions without a known position.
    fn look_up(&mut self, now: Instant) {
        let inner = &self.shared.client.inner;
        if let Some(group) = &self.shared.options.group {
            let wanted = self.shared.state.lock().positions.take_committed_lookups(now);
            // One request covers all known topics. Each unknown topic gets its own, because it may not exist
            // and must not delay the others.
            let mut questions: BTreeMap<Option<Arc<str>>, Vec<(TopicPartition, u64)>> = BTreeMap::new();
            for (tp, incarnation) in wanted {
                let known = inner.metadata.lock().topic(&tp.topic).is_some();
                questions.entry((!known).then(|| tp.topic.clone())).or_default().push((tp, incarnation));
            }
            for wanted in questions.into_values() {
                let inner = inner.clone();
                let group = group.clone();
                let reset = self.shared.state.lock().positions.reset_policy();
                self.committed.push(Box::pin(async move {
                    let result = committed(&inner, &group, &wanted, reset).await;
                    (wanted, result)
                }));
            }
        }
        let room = LOOKUPS_MAX - self.lookups.len();
        let wanted = self.shared.state.lock().positions.take_lookups(now, room);
        for (tp, incarnation, spec) in wanted {
            let client = self.shared.client.clone();
            self.lookups.push(Box::pin(async move {
                let found = look_up(&client, &tp, spec).await;
                (tp, incarnation, found.map(Some))
            }));
        }
    }

    /// Looks for a partition that the cached topic lacks.
    fn resolve(&mut self, PlannedFetch { partition: tp, incarnation, .. }: PlannedFetch) {
        if self.lookups.len() < LOOKUPS_MAX {
            self.shared.state.lock().positions.fetching(&tp, incarnation);
            let client = self.shared.client.clone();
            self.lookups.push(Box::pin(async move {
                let found = client.topic_with_partition(&tp.topic, tp.partition).await;
                (tp, incarnation, found.map(|_| None))
            }));
        }
    }

    fn take_committed(
        &mut self,
        asked: Vec<(TopicPartition, u64)>,
        result: Result<CommittedPositions>,
        now: Instant,
    ) {
        match result {
            Ok(CommittedPositions { topics, offsets, added, unstable }) => self.shared.change(|state| {
                for (tp, incarnation) in &asked {
                    if unstable.contains(tp) {
                        let delay = self.retry_delay(state.positions.failures(tp));
                        state.positions.failed(tp, *incarnation, now + delay);
                        continue;
                    }
                    if let Some(topic) = topics.get(&tp.topic) {
                        state.positions.read_from(tp, *incarnation, *topic);
                    }
                    match added.get(tp) {
                        Some(since) => state.positions.added_since(tp, *incarnation, *since),
                        None => state.positions.committed(tp, *incarnation, offsets.get(tp)),
                    }
                }
            }),
            Err(error) => {
                for (tp, incarnation) in &asked {
                    self.failed(tp, *incarnation, error.clone(), now);
                }
            }
        }
    }

    /// Sends fetches for all partitions that are due.
    fn request(&mut self, now: Instant) {
        let options = &self.shared.options;
        let wants = {
            let state = self.shared.state.lock();
            if state.positions.buffered() >= options.prefetch_bytes {
                return;
            }
            state.positions.due_fetches(now, 2 * options.partition_fetch_bytes as usize)
        };
        let inner = self.shared.client.inner.clone();
        // By broker: partitions whose last fetch returned nothing, and the others.
        let mut due: BTreeMap<u64, [Vec<RoutedFetch>; 2]> = BTreeMap::new();
        for want in wants {
            let (topic, route) = {
                let metadata = inner.metadata.lock();
                let tp = &want.partition;
                (metadata.topic(&tp.topic), metadata.route(&tp.topic, tp.partition))
            };
            match (topic, route) {
                (Some(topic), _) if want.topic.is_some_and(|read| read != topic.id) => {
                    let tp = &want.partition;
                    self.shared.change(|state| state.positions.restart_on_new_topic(tp, want.incarnation));
                }
                (Some(topic), Some(route)) => {
                    let hot = usize::from(want.hot);
                    due.entry(route.broker).or_default()[hot].push((want, topic.id, route.leader_epoch));
                }
                (Some(topic), None) if want.partition.partition as usize >= topic.partitions.len() => {
                    self.resolve(want);
                }
                (topic, _) => {
                    let tp = &want.partition;
                    let (code, why) = match topic {
                        Some(_) => (ErrorCode::LeaderNotAvailable, "it has no leader now"),
                        None => (ErrorCode::UnknownTopicOrPartition, "the topic is not known"),
                    };
                    let error = Error::new(ErrorKind::Broker(code), format!("cannot read {tp}: {why}"));
                    self.shared.report(error);
                    self.refresh_wanted.insert(tp.topic.to_string());
                    let at = now + inner.options.retry.max;
                    self.shared.state.lock().positions.delay(tp, want.incarnation, at);
                }
            }
        }
        for (broker, [mut cold, hot]) in due {
            let Some(address) = inner.broker_address(broker) else { continue };
            let stream = self.streams.entry(broker).or_insert_with(|| {
                BrokerStream::new(&inner, address.clone(), REQUESTS_MAX, self.shared.options.fetch_max_wait)
            });
            stream.open(&address, now);
            // A fetch of quiet partitions waits at the broker for records, and would delay busy ones in the
            // same request; so they are separate. If the stream has room for only one request, it carries
            // both groups. Otherwise the group left out might find no room the next time either, for as long
            // as records keep coming.
            let requests = match stream.room() {
                0 => continue,
                1 => {
                    cold.extend(hot);
                    [cold, Vec::new()]
                }
                _ => [hot, cold],
            };
            // The rest is requested when a response has made room.
            let room = stream.room();
            for wants in requests.into_iter().flat_map(split).take(room) {
                let options = &self.shared.options;
                let mut request = v1::FetchRequest {
                    request_id: self.next_request,
                    max_wait_ms: millis(options.fetch_max_wait),
                    min_bytes: options.fetch_min_bytes,
                    max_bytes: options.fetch_max_bytes,
                    partitions: Vec::with_capacity(wants.len()),
                    isolation: self.shared.client.isolation.wire(),
                };
                self.next_request += 1;
                let mut asked = Vec::with_capacity(wants.len());
                let mut state = self.shared.state.lock();
                for (want, topic_id, leader_epoch) in wants {
                    state.positions.fetching(&want.partition, want.incarnation);
                    if want.topic.is_none() {
                        // The cached id may be stale, so only the response ties a sought offset to a topic. It must
                        // not wait for records: the topic could be replaced in that time.
                        request.max_wait_ms = 0;
                    }
                    request.partitions.push(v1::FetchPartition {
                        topic_id: id_bytes(topic_id),
                        partition: want.partition.partition,
                        leader_epoch,
                        offset: want.offset,
                        last_fetched_epoch: want.last_fetched_epoch,
                        max_bytes: options.partition_fetch_bytes,
                    });
                    asked.push(RequestedPartition {
                        partition: want.partition,
                        topic_id,
                        incarnation: want.incarnation,
                    });
                }
                drop(state);
                stream.send(request, asked, now + options.fetch_max_wait + inner.options.request_timeout);
            }
        }
        self.streams.retain(|broker, stream| {
            stream.is_busy() || inner.broker_address(*broker).as_deref() == Some(stream.address())
        });
    }

    fn refresh(&mut self, now: Instant) {
        if now >= self.next_refresh {
            self.next_refresh = now + self.shared.client.inner.options.metadata_max_age;
            let assigned = self.shared.state.lock().positions.assignment();
            self.refresh_wanted.extend(assigned.iter().map(|tp| tp.topic.to_string()));
        }
        if self.refresh_wanted.is_empty()
            || self.refreshing.is_some()
            || self.refresh_at.is_some_and(|at| at > now)
        {
            return;
        }
        let topics: Vec<String> = std::mem::take(&mut self.refresh_wanted).into_iter().collect();
        let inner = self.shared.client.inner.clone();
        self.refreshing = Some(Box::pin(async move {
            let result = inner.refresh(&topics).await;
            (topics, result)
        }));
    }

    fn handle(&mut self, event: Event) {
        let now = Instant::now();
        match event {
            Event::Responded { ticket, response } => self.handle_response(ticket, response, now),
            Event::Lost { tickets, error } => {
                // No such error is final: a stream that ends with its token opens again with a new one.
                if !tickets.is_empty() {
                    self.shared.client.inner.note_retry(&error);
                }
                let mut state = self.shared.state.lock();
                for asked in tickets.iter().flatten() {
                    self.refresh_wanted.insert(asked.partition.topic.to_string());
                    // Fetching again does no harm, and the stream delays its own reconnection.
                    state.positions.cancelled(&asked.partition, asked.incarnation);
                }
            }
            Event::Unreachable { address, error } => {
                let assigned = self.shared.state.lock().positions.assignment();
                if error.is_denied() {
                    self.stop_reading_from(&address, &error, &assigned);
                } else {
                    self.shared.report(error);
                }
                self.refresh_wanted.extend(assigned.iter().map(|tp| tp.topic.to_string()));
            }
        }
    }

    /// Reports to the application that a broker refuses this client. Trying again would not help.
    fn stop_reading_from(&self, address: &str, error: &Error, assigned: &[TopicPartition]) {
        let inner = &self.shared.client.inner;
        let topics: BTreeSet<&Arc<str>> = assigned.iter().map(|tp| &tp.topic).collect();
        for topic in topics {
            let reading = self.shared.state.lock().positions.reading(topic);
            for (tp, incarnation) in reading {
                let leader = inner.route(&tp.topic, tp.partition).map(|route| route.broker);
                if leader.and_then(|id| inner.broker_address(id)).as_deref() == Some(address) {
                    let error = error.clone().context(format_args!("read {tp}"));
                    self.shared.change(|state| state.positions.stop_current(&tp, incarnation, error));
                }
            }
        }
    }

    fn handle_response(
        &mut self,
        ticket: Vec<RequestedPartition>,
        response: v1::FetchResponse,
        now: Instant,
    ) {
        // A broker that refuses the whole request responds with one error and no topic.
        let refusal = response.partitions.iter().find(|result| result.topic_id.is_empty());
        let refusal = refusal.and_then(|result| Error::from_wire(result.error.as_ref()));
        let mut results: BTreeMap<(TopicId, i32), v1::FetchPartitionResult> = response
            .partitions
            .into_iter()
            .filter_map(|result| Some(((id_from(&result.topic_id)?, result.partition), result)))
            .collect();
        let mut for_user = false;
        let mut failures = Vec::new();
        {
            let mut state = self.shared.state.lock();
            for asked in ticket {
                let tp = &asked.partition;
                let Some(result) = results.remove(&(asked.topic_id, tp.partition)) else {
                    if let Some(error) = &refusal {
                        failures.push((asked, error.clone()));
                        continue;
                    }
                    // The partition has no new records.
                    let nothing =
                        FetchedPartition { high_watermark: -1, log_start: -1, ..FetchedPartition::default() };
                    state.positions.read_from(tp, asked.incarnation, asked.topic_id);
                    state.positions.fetched(tp, asked.incarnation, &nothing);
                    continue;
                };
                match Error::from_wire(result.error.as_ref()) {
                    None => {
                        let fetched = FetchedPartition {
                            high_watermark: readable_end(&result),
                            batches: result.batches,
                            aborted: AbortedTransactions::new(result.aborted),
                            log_start: result.log_start_offset,
                            diverging: result.diverging.map(|end| (end.epoch, end.end_offset)),
                        };
                        let some = fetched.batches != Bytes::new() || fetched.diverging.is_some();
                        state.positions.read_from(tp, asked.incarnation, asked.topic_id);
                        for_user |= state.positions.fetched(tp, asked.incarnation, &fetched) && some;
                    }
                    Some(error) if error.code() == Some(ErrorCode::OffsetOutOfRange) => {
                        let start = result.log_start_offset;
                        let end = result.high_watermark;
                        state.positions.read_from(tp, asked.incarnation, asked.topic_id);
                        state.positions.out_of_range(tp, asked.incarnation, start, end);
                        for_user = true;
                    }
                    Some(error) => failures.push((asked, error)),
                }
            }
        }
        if for_user {
            // Wakes the application's side. This also makes it read the shared state in the middle of a
            // chunk, which is cheap.
            self.shared.change(|_| ());
        }
        let inner = self.shared.client.inner.clone();
        for (asked, error) in failures {
            let tp = &asked.partition;
            if inner.hint(asked.topic_id, tp.partition, &error) {
                self.shared.state.lock().positions.cancelled(tp, asked.incarnation);
            } else {
                self.refresh_wanted.insert(tp.topic.to_string());
                self.failed(tp, asked.incarnation, error, now);
            }
        }
        if self.refresh_wanted.is_empty() {
            self.refresh_backoff.reset();
        }
    }

    fn retry_delay(&self, failures: u32) -> Duration {
        let retry = self.shared.client.inner.options.retry;
        retry.first.saturating_mul(1 << failures.min(10)).min(retry.max)
    }

    fn failed(&mut self, tp: &TopicPartition, incarnation: u64, error: Error, now: Instant) {
        let inner = &self.shared.client.inner;
        tracing::debug!(partition = %tp, %error, "fetch failed");
        if error.is_access_denied() {
            let error = error.context(format_args!("read {tp}"));
            self.shared.change(|state| state.positions.denied(tp, incarnation, now + DENIED_RETRY, error));
            return;
        }
        // After a topic was created again with fewer partitions, the group takes the others back.
        let is_passing =
            error.reason() == Some(Reason::UnknownPartition) && self.shared.group.is_subscribed();
        if !error.is_retriable() && !error.may_have_happened() && !is_passing {
            let error = error.context(format_args!("read {tp}"));
            self.shared.change(|state| state.positions.stop_current(tp, incarnation, error));
            return;
        }
        let failures = self.shared.state.lock().positions.failures(tp);
        if error.code() == Some(ErrorCode::UnknownTopicOrPartition) && failures + 1 >= FAILURES_BEFORE_ERROR {
            // A topic that was just created would have been found by now. A pattern only loses a match.
            let error =
                self.shared.group.pattern().is_none().then(|| error.context(format_args!("read {tp}")));
            self.shared.change(|state| state.positions.stop_without_topic(tp, incarnation, error));
            return;
        }
        inner.note_retry(&error.context(format_args!("read {tp}")));
        self.shared.state.lock().positions.failed(tp, incarnation, now + self.retry_delay(failures));
    }
}
