//! State that all parts of a client share: options, connections, the metadata cache and its refresh, random
//! numbers.

use crate::backoff::{Backoff, BackoffPolicy, fork};
use crate::call::KnownCoordinator;
use crate::connection::{Connection, Pool, Wire};
use crate::error::{Error, ErrorCode, ErrorKind, Result};
use crate::gateway::OnBehalfOf;
use crate::health::Health;
use crate::metadata::{Metadata, Route, TopicDescription};
use crate::types::TopicId;
use crate::unconfirmed::Warn;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use strandline_wire::v1;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;
use tracing::Instrument;

/// A function that returns the time in milliseconds since the Unix epoch.
pub type Clock = Arc<dyn Fn() -> i64 + Send + Sync>;

/// Time-out for one broker during a metadata refresh, after which the next broker is asked.
pub(crate) const METADATA_TIMEOUT: Duration = Duration::from_secs(2);
/// The same for metadata that a slow majority must confirm.
const SLOW_MAJORITY_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub(crate) struct Options {
    pub(crate) bootstrap: Vec<Arc<str>>,
    pub(crate) client_id: String,
    pub(crate) request_timeout: Duration,
    pub(crate) operation_timeout: Duration,
    pub(crate) metadata_max_age: Duration,
    pub(crate) retry: BackoffPolicy,
    pub(crate) seed: u64,
    /// Whether connections can be made in any runtime, which is true for real TCP.
    pub(crate) real_network: bool,
    pub(crate) on_unconfirmed_topics: Option<Warn>,
}

/// A client's state, and the user for whom it acts.
#[derive(Clone)]
pub(crate) struct Inner {
    pub(crate) state: Arc<State>,
    pub(crate) on_behalf_of: OnBehalfOf,
}

impl std::ops::Deref for Inner {
    type Target = State;

    fn deref(&self) -> &State {
        &self.state
    }
}

pub(crate) struct State {
    pub(crate) options: Options,
    pub(crate) clock: Clock,
    pub(crate) metadata: Mutex<Metadata>,
    pub(crate) pool: Pool,
    /// Incremented at every change of `metadata`.
    version: watch::Sender<u64>,
    refreshes: Mutex<Refreshes>,
    rng: Mutex<StdRng>,
    forks: AtomicU64,
    pub(crate) coordinators: Mutex<BTreeMap<String, KnownCoordinator>>,
    /// Number of commits so far. Copies for other runtimes share it, because they commit for the same members.
    commits: Arc<AtomicU64>,
    pub(crate) health: Health,
    /// Time of the next lookup of each topic that is used as a queue.
    pub(crate) queue_lookups: Mutex<BTreeMap<Arc<str>, Instant>>,
    /// Moving average of the time that leaders take for a request for jobs that does not wait.
    pub(crate) queue_round_trip: Mutex<Duration>,
}

/// Lets concurrent callers share a refresh.
#[derive(Default)]
struct Refreshes {
    /// Topics that waiting callers ask for.
    wanted: BTreeSet<String>,
    /// Number of the last refresh that began.
    begun: u64,
    /// Number and result of the last refresh that ended.
    last: Option<(u64, Result<Arc<v1::MetadataResponse>>)>,
}

impl State {
    fn new(options: Options, pool: Pool, clock: Clock) -> Self {
        State {
            rng: Mutex::new(fork(options.seed, 1)),
            forks: AtomicU64::new(16),
            options,
            pool,
            clock,
            metadata: Mutex::default(),
            version: watch::channel(0).0,
            refreshes: Mutex::default(),
            coordinators: Mutex::default(),
            commits: Arc::default(),
            health: Health::default(),
            queue_lookups: Mutex::default(),
            queue_round_trip: Mutex::default(),
        }
    }
}

impl Inner {
    pub(crate) fn new(options: Options, pool: Pool, clock: Clock) -> Self {
        Inner { state: Arc::new(State::new(options, pool, clock)), on_behalf_of: OnBehalfOf::Own }
    }

    pub(crate) fn acting_for(&self, on_behalf_of: OnBehalfOf) -> Self {
        Inner { state: self.state.clone(), on_behalf_of }
    }

    /// Returns a copy without connections for use in another runtime, or `None` if the connector may not work
    /// there.
    pub(crate) fn for_new_runtime(&self) -> Option<Self> {
        if !self.options.real_network {
            return None;
        }
        let mut renewed = State::new(self.options.clone(), self.pool.for_new_runtime(), self.clock.clone());
        renewed.commits = self.commits.clone();
        *renewed.metadata.lock() = self.metadata.lock().clone();
        Some(Inner { state: Arc::new(renewed), on_behalf_of: self.on_behalf_of.clone() })
    }

    /// Returns the sequence number of a new commit, from 1 on.
    pub(crate) fn next_commit_sequence(&self) -> u64 {
        self.commits.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Returns a separate random number generator for one producer or consumer.
    pub(crate) fn fork_rng(&self) -> StdRng {
        fork(self.options.seed, self.forks.fetch_add(1, Ordering::Relaxed))
    }

    pub(crate) fn connection(&self, address: &str) -> Result<Connection> {
        let node = self.metadata.lock().broker_at(address);
        let channel = self.pool.get(address)?.for_node(node);
        Ok(Connection::new(self.on_behalf_of.apply(channel)?))
    }

    pub(crate) fn wire(&self, address: &str) -> Result<Wire> {
        Ok(self.connection(address)?.wire)
    }

    pub(crate) fn broker_address(&self, id: u64) -> Option<Arc<str>> {
        self.metadata.lock().address(id)
    }

    pub(crate) fn route(&self, topic: &str, partition: i32) -> Option<Route> {
        self.metadata.lock().route(topic, partition)
    }

    /// Returns the address of a partition's leader, as far as it is known.
    pub(crate) fn leader_address(&self, topic: &str, partition: i32) -> Option<Arc<str>> {
        self.broker_address(self.route(topic, partition)?.broker)
    }

    /// Returns a receiver that is notified of changes of the metadata cache.
    pub(crate) fn metadata_version(&self) -> watch::Receiver<u64> {
        self.version.subscribe()
    }

    pub(crate) fn delay(&self, backoff: &mut Backoff) -> Duration {
        backoff.next(&mut self.rng.lock())
    }

    /// Sleeps before the next attempt. Returns the error if it is final or if the deadline would pass.
    pub(crate) async fn pause(&self, backoff: &mut Backoff, deadline: Instant, error: Error) -> Result<()> {
        if !error.is_retriable() {
            return Err(error);
        }
        self.note_retry(&error);
        let delay = self.delay(backoff);
        if Instant::now() + delay >= deadline {
            return Err(error.give_up("gave up at the timeout"));
        }
        tokio::time::sleep(delay).await;
        Ok(())
    }

    /// Applies the leader that a refusal names, if it is newer than the known one. Returns whether the route
    /// changed.
    pub(crate) fn hint(&self, topic: TopicId, partition: i32, error: &Error) -> bool {
        let Some(hint) = error.leader() else { return false };
        let changed = self.metadata.lock().hint(topic, partition, hint);
        if changed {
            self.version.send_modify(|version| *version += 1);
        }
        changed
    }

    /// Returns the addresses to try when any broker will do: known brokers in random order, then the
    /// bootstrap list in random order. Brokers that have just failed come last. Fenced brokers follow only when no
    /// other one is left: the last metadata before a stop of the whole cluster fences them all.
    pub(crate) fn candidates(&self) -> Vec<Arc<str>> {
        let mut known = self.known_addresses();
        let needs_fenced = known.is_empty() || self.health.is_disconnected();
        let mut bootstrap: Vec<_> =
            self.options.bootstrap.iter().filter(|address| !known.contains(address)).cloned().collect();
        known.shuffle(&mut *self.rng.lock());
        bootstrap.shuffle(&mut *self.rng.lock());
        known.append(&mut bootstrap);
        self.put_doubted_last(&mut known);
        if needs_fenced {
            for broker in self.metadata.lock().brokers() {
                if !broker.grpc.is_empty() && !known.iter().any(|address| **address == *broker.grpc) {
                    known.push(broker.grpc.as_str().into());
                }
            }
        }
        known
    }

    /// Returns the addresses of the brokers that are in service.
    pub(crate) fn known_addresses(&self) -> Vec<Arc<str>> {
        let metadata = self.metadata.lock();
        metadata
            .brokers()
            .filter(|b| !b.fenced && !b.grpc.is_empty())
            .map(|b| b.grpc.as_str().into())
            .collect()
    }

    /// [Doubts](Self::doubt) the leader of a partition.
    pub(crate) fn doubt_leader(&self, topic: &str, partition: i32) {
        if let Some(address) = self.leader_address(topic, partition) {
            self.doubt(&address);
        }
    }

    /// Asks one broker after another until one returns metadata that is at least as new as the known one. The
    /// response of a broker that is cut off counts only if [no other one is better](Self::best_response).
    pub(crate) fn fetch_metadata<'a>(
        &'a self,
        request: &'a v1::MetadataRequest,
    ) -> BoxFuture<'a, Result<v1::MetadataResponse>> {
        self.fetch_metadata_avoiding(None, request)
    }

    /// Does the same as [`fetch_metadata`](Self::fetch_metadata), but asks the broker at `avoided` last.
    pub(crate) fn fetch_metadata_avoiding<'a>(
        &'a self,
        avoided: Option<&'a str>,
        request: &'a v1::MetadataRequest,
    ) -> BoxFuture<'a, Result<v1::MetadataResponse>> {
        Box::pin(async move {
            let mut last = Error::connection("no broker is known");
            let began = Instant::now();
            let mut candidates = self.candidates();
            candidates.sort_by_key(|address| avoided == Some(&**address));
            for (asked_before, address) in candidates.iter().enumerate() {
                // If the first broker was late, the cause may be a slow majority, for which the next one waits too.
                let is_slow = request.confirmed && began.elapsed() >= METADATA_TIMEOUT;
                let timeout = if is_slow { SLOW_MAJORITY_TIMEOUT } else { METADATA_TIMEOUT };
                match self.ask_for_metadata(address, request, timeout).await {
                    Ok(mut response) => {
                        if response.brokers.is_empty() {
                            last = Error::new(
                                ErrorKind::Broker(ErrorCode::ClusterNotReady),
                                format!("{address} knows no broker of the cluster yet"),
                            );
                            continue;
                        }
                        if response.unconfirmed {
                            let failed = &candidates[..asked_before];
                            response = self.best_response(request, address, response, failed).await;
                        }
                        let newer = self.metadata.lock().update(&response)?;
                        if newer {
                            self.metadata.lock().note_time(&response, Instant::now());
                            self.pool.expect_cluster(&response.cluster_id);
                            self.forget_old_channels();
                            self.note_confirmation(request, &response);
                            self.version.send_modify(|version| *version += 1);
                            return Ok(response);
                        }
                        last = Error::new(
                            ErrorKind::Broker(ErrorCode::ClusterNotReady),
                            format!("the metadata of {address} is older than that of another broker"),
                        );
                    }
                    Err(error) => {
                        tracing::debug!(%address, %error, "metadata request failed");
                        // A refused login says more than a broker that cannot be reached, and a wrong address is no
                        // reason to give up another one.
                        let is_final = !error.is_retriable() && !error.is_denied();
                        if !(last.is_denied() || is_final && asked_before > 0 && last.is_retriable()) {
                            // The request had no effect, except that the broker may have created the topic that
                            // the caller wants.
                            last = error.without_effect();
                        }
                    }
                }
            }
            match last.is_denied() {
                true => Err(last),
                false => Err(last.context("no broker returned the cluster's metadata")),
            }
        })
    }

    /// Asks one broker, and leaves the cache as it is.
    pub(crate) async fn ask_for_metadata(
        &self,
        address: &str,
        request: &v1::MetadataRequest,
        timeout: Duration,
    ) -> Result<v1::MetadataResponse> {
        let mut wire = self.wire(address)?;
        let timeout = timeout.min(self.options.request_timeout);
        let request = request.clone();
        let call = call_in_task(async move { wire.metadata(request).await });
        let outcome = tokio::time::timeout(timeout, call).await;
        self.observe(address, outcome.as_ref().ok());
        match outcome {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => Err(Error::from_status(&status, address)),
            Err(_) => Err(Error::timed_out(format!("{address} did not respond within {timeout:?}"))),
        }
    }

    fn forget_old_channels(&self) {
        let metadata = self.metadata.lock();
        let bootstrap = &self.options.bootstrap;
        let is_in_use = |address: &str| {
            bootstrap.iter().any(|b| &**b == address) || metadata.brokers().any(|b| b.grpc == address)
        };
        self.pool.retain(is_in_use);
        self.health.addresses.retain(is_in_use);
    }

    /// Refreshes the metadata of the topics in use and of `more`. Callers that arrive during a refresh share
    /// the next one and its result, even if it fails.
    pub(crate) async fn refresh(&self, more: &[String]) -> Result<()> {
        self.refreshed(more).await.map(drop)
    }

    pub(crate) fn refreshed<'a>(
        &'a self,
        more: &'a [String],
    ) -> BoxFuture<'a, Result<Arc<v1::MetadataResponse>>> {
        Box::pin(async move {
            // A refresh with a higher number begins later, so it includes these topics and everything that has
            // happened until now.
            let before = {
                let mut refreshes = self.refreshes.lock();
                refreshes.wanted.extend(more.iter().cloned());
                refreshes.begun
            };
            // The callers of a gateway share the result.
            let own = self.acting_for(OnBehalfOf::Own);
            let more = more.to_vec();
            self.one_at_a_time(async move { own.refresh_after(before, &more).await }).await
        })
    }

    /// Returns the result of a refresh with a higher number than `before`, and makes one if there is none.
    async fn refresh_after(&self, before: u64, more: &[String]) -> Result<Arc<v1::MetadataResponse>> {
        let (number, mut topics) = {
            let mut refreshes = self.refreshes.lock();
            if let Some((number, result)) = &refreshes.last
                && *number > before
                && has_topics(result, more)
            {
                return result.clone();
            }
            refreshes.begun += 1;
            (refreshes.begun, std::mem::take(&mut refreshes.wanted))
        };
        topics.extend(more.iter().cloned());
        topics.extend(self.metadata.lock().topic_names());
        let request = v1::MetadataRequest { topics: topics.into_iter().collect(), ..Default::default() };
        let result = self.fetch_metadata(&request).await.map(Arc::new);
        self.refreshes.lock().last = Some((number, result.clone()));
        result
    }

    /// Runs a lookup of metadata after the earlier ones have ended, so that it can use their results.
    pub(crate) async fn one_at_a_time<T: Send + 'static>(
        &self,
        lookup: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<T> {
        let lock = self.pool.lookup_lock()?;
        let result = run_in_task(async move {
            let _held = lock.lock().await;
            lookup.await
        });
        result.await.unwrap_or_else(|| Err(Error::connection("the task that looked up metadata has ended")))
    }

    /// Returns the number of partitions of a topic as far as it is known, or 0 if it does not exist.
    pub(crate) fn partitions_of(&self, topic: &str) -> i32 {
        self.metadata.lock().topic(topic).map_or(0, |topic| topic.partitions.len() as i32)
    }

    /// Returns the topic with this id. Asks the cluster for all topics if it is unknown.
    pub(crate) async fn topic_by_id(&self, id: TopicId) -> Result<Option<Arc<TopicDescription>>> {
        if let Some(topic) = self.metadata.lock().topic_by_id(id) {
            return Ok(Some(topic));
        }
        let request = v1::MetadataRequest { all_topics: true, ..Default::default() };
        self.fetch_metadata(&request).await?;
        Ok(self.metadata.lock().topic_by_id(id))
    }
}

/// Whether a shared response covers each of `topics`. A failure is the same for all callers.
fn has_topics(result: &Result<Arc<v1::MetadataResponse>>, topics: &[String]) -> bool {
    let has =
        |response: &v1::MetadataResponse, name: &String| response.topics.iter().any(|t| t.name == *name);
    result.as_ref().map_or(true, |response| topics.iter().all(|name| has(response, name)))
}

/// Runs work for which other callers may wait. In the caller's own future it would stop, with the locks that it holds,
/// whenever the application does not poll that future. Dropping the future still cancels the work. Returns `None` if
/// the work has panicked or its runtime has ended.
pub(crate) async fn run_in_task<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> Option<T> {
    let (sender, result) = oneshot::channel();
    let task = async move {
        let _ = sender.send(work.await);
    };
    let _task = Task::spawn(task.in_current_span());
    result.await.ok()
}

/// Makes a call to a broker [in a task](run_in_task). A response that nobody reads would use up the flow-control window
/// of the connection, which all callers share.
pub(crate) async fn call_in_task<T: Send + 'static>(
    call: impl Future<Output = Result<T, tonic::Status>> + Send + 'static,
) -> Result<T, tonic::Status> {
    match run_in_task(call).await {
        Some(result) => result,
        None => Err(tonic::Status::cancelled("the task that made the call has ended")),
    }
}

/// A background task that is aborted when this is dropped.
#[derive(Debug)]
pub(crate) struct Task(tokio::task::JoinHandle<()>);

impl Task {
    pub(crate) fn spawn(future: impl Future<Output = ()> + Send + 'static) -> Self {
        // Boxed, so that all tasks share one copy of tokio's code.
        Task(tokio::spawn(Box::pin(future) as BoxFuture<'static, ()>))
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

#[cfg(test)]
mod tests {
    use crate::error::ErrorKind;
    use crate::mock::{Broker, Fault};
    use crate::types::{OffsetSpec, TopicPartition};
    use crate::{Client, ReadOptions};
    use std::sync::Arc;
    use std::time::Duration;
    use tokio::runtime::Runtime;
    use tokio::sync::Notify;
    use tokio::time::Instant;

    async fn read(client: &Client) -> crate::Result<usize> {
        let partition = TopicPartition::new("t", 0);
        let page = client.read(&partition, OffsetSpec::Offset(0), ReadOptions::default()).await?;
        Ok(page.records.len())
    }

    #[tokio::test(start_paused = true)]
    async fn concurrent_callers_share_metadata_requests() {
        let (broker, _server, client) = Broker::start();
        broker.create("t", &[1]);
        let client = client.build().unwrap();
        let go = Arc::new(Notify::new());
        broker.inject("metadata", Fault::Wait(go.clone()));
        let reads: Vec<_> = (0..100)
            .map(|_| {
                let client = client.clone();
                tokio::spawn(async move { read(&client).await.unwrap() })
            })
            .collect();
        tokio::time::sleep(Duration::from_millis(20)).await;
        go.notify_one();
        for read in reads {
            assert_eq!(read.await.unwrap(), 1);
        }
        let asked = broker.state.lock().calls.len();
        assert!(asked <= 2, "{asked} times");
    }

    #[tokio::test(start_paused = true)]
    async fn looking_up_the_leader_counts_against_the_operation_timeout() {
        let (broker, _server, client) = Broker::start();
        broker.create("t", &[1]);
        for _ in 0..10 {
            broker.inject("metadata", Fault::Wait(Arc::new(Notify::new())));
        }
        let client = client.operation_timeout(Duration::from_millis(100)).build().unwrap();
        let begun = Instant::now();
        let error = read(&client).await.unwrap_err();
        assert!(begun.elapsed() < Duration::from_secs(1), "{:?}", begun.elapsed());
        assert_eq!(error.kind(), &ErrorKind::TimedOut, "{error}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_lookup_that_is_not_polled_delays_no_other_caller() {
        for may_create in [false, true] {
            let (broker, _server, client) = Broker::start();
            broker.create("t", &[1]);
            broker.create("other", &[0]);
            let client = client.build().unwrap();
            let mut parked = std::pin::pin!(client.inner.topic("other", may_create));
            assert!(futures::FutureExt::now_or_never(&mut parked).is_none());
            assert_eq!(read(&client).await.unwrap(), 1);
            assert_eq!(parked.await.unwrap().partitions.len(), 1);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_cancelled_lookup_delays_no_caller_that_waits_behind_it() {
        let (broker, _server, client) = Broker::start();
        broker.create("t", &[1]);
        broker.inject("metadata", Fault::Wait(Arc::new(Notify::new())));
        let client = client.build().unwrap();
        let begun = Instant::now();
        let cancelled = tokio::time::timeout(Duration::from_millis(20), client.topic("t"));
        let (cancelled, records) = tokio::join!(cancelled, read(&client));
        assert!(cancelled.is_err());
        assert_eq!(records.unwrap(), 1);
        assert!(begun.elapsed() < Duration::from_secs(1), "{:?}", begun.elapsed());
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_that_is_not_polled_takes_its_response_off_the_connection() {
        let (_broker, _server, client) = Broker::start();
        let client = client.build().unwrap();
        let (received, has_received) = tokio::sync::oneshot::channel();
        let timeout = Duration::from_secs(5);
        let mut parked = Box::pin(client.inner.call_once("broker-1:7070", timeout, |mut wire| {
            Box::pin(async move {
                let response = wire.list_offsets(super::v1::ListOffsetsRequest::default()).await;
                received.send(()).unwrap();
                response
            })
        }));
        assert!(futures::FutureExt::now_or_never(&mut parked).is_none());
        tokio::time::timeout(timeout, has_received).await.unwrap().unwrap();
        parked.await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn views_that_are_not_polled_hold_up_no_other_call() {
        let (broker, _server, client) = Broker::start();
        // Together, the responses exceed the flow-control window of the connection.
        broker.create(&"t".repeat(3 << 20), &[0]);
        let admin = client.build().unwrap().admin();
        let go = Arc::new(Notify::new());
        (0..8).for_each(|_| broker.inject("metadata", Fault::Wait(go.clone())));
        let within = Duration::from_secs(5);
        let mut idle =
            futures::future::join_all((0..8).map(|_| admin.node_view("broker-1:7070", true, within)));
        assert!(tokio::time::timeout(Duration::from_millis(100), &mut idle).await.is_err());
        go.notify_waiters();
        tokio::time::sleep(Duration::from_millis(100)).await;
        admin.node_view("broker-1:7070", false, Duration::from_secs(1)).await.unwrap();
    }

    #[tokio::test]
    async fn work_in_a_task_runs_in_the_span_of_its_caller() {
        let _subscriber = tracing::subscriber::set_default(tracing_subscriber::registry());
        let span = tracing::info_span!("caller");
        let caller = span.id().unwrap();
        let work = super::run_in_task(async { tracing::Span::current().id() });
        assert_eq!(tracing::Instrument::instrument(work, span).await, Some(Some(caller)));
    }

    #[test]
    fn a_lookup_in_an_idle_runtime_delays_no_other_runtime() {
        let home = Runtime::new().unwrap();
        let (broker, _server, client) = home.block_on(async { Broker::start() });
        broker.create("t", &[1]);
        let client = client.build().unwrap();
        let idle = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let (began, has_begun) = tokio::sync::oneshot::channel();
        let endless = client.inner.one_at_a_time::<()>(async move {
            began.send(()).unwrap();
            std::future::pending().await
        });
        let _parked = idle.block_on(futures::future::select(Box::pin(endless), has_begun));
        assert_eq!(home.block_on(read(&client)).unwrap(), 1);
    }

    #[test]
    fn a_client_outlives_the_runtime_that_it_connected_in() {
        let home = Runtime::new().unwrap();
        let (broker, _server, client) = home.block_on(async { Broker::start() });
        broker.create("t", &[1]);
        let client = client.build().unwrap();
        for _ in 0..2 {
            let runtime = Runtime::new().unwrap();
            assert_eq!(runtime.block_on(read(&client)).unwrap(), 1);
        }
        assert!(client.producer().build().is_err() && client.consumer().build().is_err(), "no runtime");
    }

    #[test]
    fn a_client_works_in_a_second_runtime_while_the_first_one_is_idle() {
        let home = Runtime::new().unwrap();
        let (broker, _server, client) = home.block_on(async { Broker::start() });
        broker.create("t", &[1]);
        let idle = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let client = idle.block_on(client.operation_timeout(Duration::from_secs(10)).connect()).unwrap();
        let busy = Runtime::new().unwrap();
        assert_eq!(busy.block_on(read(&client)).unwrap(), 1);
        assert_eq!(idle.block_on(read(&client)).unwrap(), 1, "its own connection still works");
    }

    #[tokio::test(start_paused = true)]
    async fn concurrent_callers_that_may_create_a_topic_look_it_up_once_and_in_time() {
        let (broker, _server, client) = Broker::start();
        broker.create("t", &[1]);
        let client = client.operation_timeout(Duration::from_millis(500)).build().unwrap();
        let look_up = |name| {
            let client = client.clone();
            tokio::spawn(async move { client.inner.topic(name, true).await })
        };
        let lookups: Vec<_> = (0..100).map(|_| look_up("t")).collect();
        for lookup in lookups {
            assert_eq!(lookup.await.unwrap().unwrap().partitions.len(), 1);
        }
        assert_eq!(broker.state.lock().calls, ["metadata t"]);

        // One for each: a caller that waits for the first one may still have a moment to ask.
        for _ in 0..3 {
            broker.inject("metadata", Fault::Wait(Arc::new(Notify::new())));
        }
        let begun = Instant::now();
        let lookups: Vec<_> = (0..3).map(|_| look_up("other")).collect();
        for lookup in lookups {
            assert_eq!(lookup.await.unwrap().unwrap_err().kind(), &ErrorKind::TimedOut);
        }
        assert!(begun.elapsed() < Duration::from_secs(1), "{:?}", begun.elapsed());
    }
}
