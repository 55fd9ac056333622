//! Decides which leaders to ask for records.
//!
//! While a queue has a backlog, its leaders are asked in turn and without a wait, so that a job costs one
//! round trip and no surplus is locked. When all are empty, a request waits at each of them, and a new record
//! arrives without a further round trip. The first response with records withdraws the other requests.

use super::request::{Request, Response, Target};
use super::source::Source;
use super::{LockedRecord, ReceiveOptions};
use crate::backoff::Backoff;
use crate::error::{Error, Reason, Result};
use crate::metadata::TopicDescription;
use futures::FutureExt;
use futures::future::BoxFuture;
use rand::RngExt;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// Longest wait of one request.
const WAIT_MAX: Duration = Duration::from_secs(4);
/// Time for which a leader without records misses its turns.
const EMPTY_FOR: Duration = Duration::from_millis(100);
/// Usual round trips after which the next leader is asked although the last one has not responded, and the
/// bounds of that time. With a fixed time, an overloaded cluster would get every request at each leader.
const TURN_ROUND_TRIPS: u32 = 4;
const TURN_MIN: Duration = Duration::from_millis(200);
const TURN_MAX: Duration = Duration::from_secs(3);
/// Turns after the end of a wait for which a silent leader delays an empty result.
const GRACE_TURNS: u32 = 5;

/// The state that outlasts a call, so that cancelling one loses nothing. Brokers are identified by address.
pub(super) struct Receiver {
    source: Arc<Source>,
    requests: BTreeMap<Arc<str>, Request>,
    /// Brokers without records, and until when they count as such.
    empty: BTreeMap<Arc<str>, Instant>,
    /// Partitions that have failed, and when they are asked for again.
    paused: BTreeMap<i32, Instant>,
    backoff: Backoff,
    /// Index of the leader whose turn is next.
    turn: usize,
}

/// The responses and errors that one call has seen so far.
#[derive(Default)]
struct ReceiveProgress {
    /// Partitions whose leader has responded.
    responded_partitions: BTreeSet<i32>,
    full: BTreeMap<i32, Error>,
    last_error: Option<Error>,
}

impl Receiver {
    pub(super) fn new(source: Arc<Source>) -> Self {
        let turn = source.inner.fork_rng().random::<u16>().into();
        let backoff = Backoff::new(source.inner.options.retry);
        let (requests, empty, paused) = Default::default();
        Receiver { source, requests, empty, paused, backoff, turn }
    }

    /// Returns the records of the first leader that has some, or none after `wait`.
    pub(super) fn receive(
        &mut self,
        options: ReceiveOptions,
        wait: Option<Duration>,
    ) -> BoxFuture<'_, Result<Vec<LockedRecord>>> {
        Box::pin(async move {
            let result = self.run(options, wait.map(|wait| Instant::now() + wait)).await;
            // A slow leader keeps its turn, since the next call may take its records.
            for (address, _) in self.requests.iter().filter(|(_, request)| request.waits) {
                self.empty.insert(address.clone(), Instant::now() + EMPTY_FOR);
            }
            self.requests.retain(|_, request| !request.waits);
            result.map_err(|error| {
                let what = format!("receive from {} for group {}", self.source.topic, self.source.group);
                error.without_effect().reject_unsupported().lacking("work queues").context(what)
            })
        })
    }

    async fn run(&mut self, options: ReceiveOptions, end: Option<Instant>) -> Result<Vec<LockedRecord>> {
        let mut metadata = self.source.inner.metadata_version();
        let mut progress = ReceiveProgress::default();
        loop {
            let topic = self.source.describe().await?;
            let now = Instant::now();
            self.paused.retain(|_, until| *until > now);
            let left = end.map_or(WAIT_MAX, |end| end.saturating_duration_since(now).min(WAIT_MAX));
            if let Some(end) = end.filter(|_| left.is_zero()) {
                let is_complete =
                    self.requests.is_empty() && progress.responded_partitions.len() >= topic.partitions.len();
                if is_complete
                    || now >= end + self.patience() * GRACE_TURNS && !progress.responded_partitions.is_empty()
                {
                    return progress.full.into_values().next().map_or(Ok(Vec::new()), Err);
                }
                if now >= end + self.source.inner.options.operation_timeout {
                    let error = progress.last_error.map(|error| error.give_up("gave up at the timeout"));
                    return Err(error.unwrap_or_else(|| Error::timed_out("no leader responded in time")));
                }
            }
            let mut targets = self.targets(&topic, &mut progress);
            self.requests.retain(|address, request| targets.get(address) == Some(&request.target));
            if left.is_zero() {
                targets.retain(|_, target| {
                    target.partitions.iter().any(|p| !progress.responded_partitions.contains(p))
                });
            }
            // Rounded up, or the last request would end just before the wait does.
            let wait = Duration::from_millis(left.as_nanos().div_ceil(1_000_000) as u64);
            let turn_ends = self.ask(targets, options.max_wait(wait), &progress, now);
            let times = self.paused.values().copied().chain(turn_ends).chain(end.filter(|end| *end > now));
            let wake = times.fold(self.source.look_up(), Instant::min);
            let (address, response) = tokio::select! {
                biased;
                responded = std::future::poll_fn(|context| self.poll_responses(context)) => responded,
                _ = metadata.changed() => continue,
                () = sleep_until(wake) => continue,
            };
            let request = self.requests.remove(&address).expect("it has just responded");
            self.note(&request.target, response.errors, &mut progress)?;
            if !response.has_records {
                self.empty.insert(address, Instant::now() + EMPTY_FOR);
                continue;
            }
            self.empty.remove(&address);
            let mut records = response.records.lock();
            let count = records.len().min(options.max_records);
            if count > 0 || options.max_records == 0 {
                self.backoff.reset();
                return Ok(records.drain(..count).collect());
            }
        }
    }

    /// Returns the partitions to ask for, by the address of their leader.
    fn targets(
        &self,
        topic: &TopicDescription,
        progress: &mut ReceiveProgress,
    ) -> BTreeMap<Arc<str>, Target> {
        let mut targets = BTreeMap::new();
        for described in topic.partitions.iter().filter(|p| !self.paused.contains_key(&p.partition)) {
            let Some(address) = described.leader.and_then(|id| self.source.inner.broker_address(id)) else {
                let error = progress.last_error.insert(self.source.no_leader(described.partition));
                self.source.inner.note_retry(error);
                continue;
            };
            let target =
                targets.entry(address).or_insert(Target { topic_id: topic.id, partitions: Vec::new() });
            target.partitions.push(described.partition);
        }
        targets
    }

    /// Starts the requests that are due. Returns when the current turn ends, if a leader has one.
    fn ask(
        &mut self,
        targets: BTreeMap<Arc<str>, Target>,
        options: ReceiveOptions,
        progress: &ReceiveProgress,
        now: Instant,
    ) -> Option<Instant> {
        let patience = self.patience();
        let turns = self.requests.values().filter(|request| !request.waits);
        if let Some(ends) = turns.map(|request| request.began + patience).find(|ends| *ends > now) {
            return Some(ends);
        }
        self.empty.retain(|_, until| *until > now);
        let count = targets.len();
        if count > 1 && options.max_records > 0 {
            for (index, (address, target)) in
                targets.iter().enumerate().cycle().skip(self.turn % count).take(count)
            {
                let is_empty = self.empty.contains_key(address)
                    || target
                        .partitions
                        .iter()
                        .all(|partition| progress.responded_partitions.contains(partition));
                if !is_empty && !self.requests.contains_key(address) {
                    let at_once = options.max_wait(Duration::ZERO);
                    let request = Request::start(&self.source, address.clone(), target.clone(), at_once);
                    self.requests.insert(address.clone(), request);
                    self.turn = index + 1;
                    return Some(now + patience);
                }
            }
        }
        for (address, target) in targets {
            let entry = self.requests.entry(address.clone());
            entry.or_insert_with(|| Request::start(&self.source, address, target, options));
        }
        None
    }

    /// Returns the longest time of a turn.
    fn patience(&self) -> Duration {
        (*self.source.inner.queue_round_trip.lock() * TURN_ROUND_TRIPS).clamp(TURN_MIN, TURN_MAX)
    }

    fn poll_responses(&mut self, context: &mut Context<'_>) -> Poll<(Arc<str>, Response)> {
        for (address, request) in &mut self.requests {
            if let Poll::Ready(response) = request.response.poll_unpin(context) {
                // Without a response, the runtime of an earlier call has ended.
                return Poll::Ready((address.clone(), response.unwrap_or_default()));
            }
        }
        Poll::Pending
    }

    /// Notes a response. Returns an error that a retry does not mend.
    fn note(
        &mut self,
        target: &Target,
        errors: Vec<(i32, Error)>,
        progress: &mut ReceiveProgress,
    ) -> Result<()> {
        let inner = &self.source.inner;
        progress.responded_partitions.extend(&target.partitions);
        progress.full.retain(|partition, _| !target.partitions.contains(partition));
        let mut resume = None;
        for (partition, error) in errors {
            if !error.is_retriable() {
                return Err(error);
            }
            inner.note_retry(&error);
            if error.reason() == Some(Reason::QueueFull) {
                // The broker reports this after its wait, so asking again at once does not spin.
                progress.full.insert(partition, error);
                continue;
            }
            progress.responded_partitions.remove(&partition);
            if !inner.hint(target.topic_id, partition, &error) {
                let at = resume.get_or_insert_with(|| Instant::now() + inner.delay(&mut self.backoff));
                self.paused.insert(partition, *at);
            }
            progress.last_error = Some(error);
        }
        Ok(())
    }
}
