//! Serves all copies whose remote leader is one broker, over one connection with one fetch under way.
//!
//! A join is valid only on the connection on which it was made: a broker that has restarted may have lost records without
//! naming another leader epoch.

use super::partition::{Step, failure_of};
use super::session::{FetchSession, FetchedPartitions, Position, TOPIC_IDS};
use super::{Puller, records, survey};
use crate::link::catalog::tags::STATE_TAG;
use crate::link::remote::{LATEST, Remote, RemoteError, Session};
use futures::{StreamExt, stream};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::FetchRequest;
use kafka_protocol::messages::fetch_response::PartitionData;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use strandline_core::link::pull::{Pull, PullAction, RemoteOffsetBounds};
use strandline_metadata::LinkKind;
use strandline_record::Offset;
use tokio::time::{Instant, sleep, sleep_until};

/// Most bytes that the fetchers of a link ask for together. A single batch may exceed each limit.
const BYTES_UNDER_WAY_MAX: usize = 128 << 20;
/// Largest and smallest limit of one response.
const RESPONSE_BYTES_MAX: usize = 16 << 20;
const RESPONSE_BYTES_MIN: usize = 16 << 10;
/// Limits for one partition in a response, when copying and when comparing.
const COPY_BYTES: i32 = 4 << 20;
const COMPARE_BYTES: i32 = 512 << 10;
/// Time for which the broker may wait for records. An idle copy is known to be complete up to twice this time ago.
const IDLE_WAIT: Duration = Duration::from_millis(250);
/// The same while another partition will soon want its turn, and the pause when none wants anything.
const BUSY_WAIT: Duration = Duration::from_millis(50);
/// Shortest time between two fetches with small responses, which spares the other cluster requests. Each partition
/// adds to it, because both sides look at all of them for each fetch.
const FETCH_INTERVAL: Duration = Duration::from_millis(10);
const FETCH_INTERVAL_PER_PARTITION: Duration = Duration::from_micros(20);
const FETCH_TIMEOUT: Duration = Duration::from_secs(15);
/// Interval at which the remote ends are looked up while nothing is copied.
const RESTING_INTERVAL: Duration = Duration::from_secs(3);
/// Most joins that begin between two fetches.
const JOINS_AT_ONCE: usize = 256;
/// Number of partitions whose records are checked at the same time.
const CHECKS_AT_ONCE: usize = 3;

struct Fetcher {
    puller: Arc<Puller>,
    broker: i32,
    fetch_session: FetchSession,
    /// Limit of the next response. It shrinks while responses exceed a remote quota or take too long.
    response_bytes: usize,
    /// Time of the next look at the other side while nothing is copied.
    look_at: Instant,
}

/// Runs until it is dropped.
pub async fn run(puller: Arc<Puller>, broker: i32) {
    let mut fetcher = Fetcher {
        puller,
        broker,
        fetch_session: FetchSession::default(),
        response_bytes: RESPONSE_BYTES_MAX,
        look_at: Instant::now(),
    };
    loop {
        let wants = fetcher.steps().iter().any(|step| step.action != PullAction::Nothing);
        if let Some(link) = fetcher.puller.link().filter(|_| wants) {
            let remote = fetcher.puller.links.remotes.get(&link);
            let served = fetcher.serve(&remote).await;
            for step in fetcher.steps() {
                match &served {
                    Ok(()) => drop(step.report(Pull::restart)),
                    Err(error) => step.fail(failure_of(error)),
                }
            }
            fetcher.puller.doubts.notify_one();
        }
        sleep(BUSY_WAIT).await;
    }
}

impl Fetcher {
    fn steps(&self) -> Vec<Step> {
        let copies = self.puller.by_broker.lock().get(&self.broker).cloned().unwrap_or_default();
        let now_ms = self.puller.links.context.now_ms();
        let steps = copies.iter().filter_map(|copy| copy.step(now_ms));
        steps.filter(|step| step.source.broker == self.broker).collect()
    }

    /// Uses one connection until it fails, its login expires, or the link's addresses or login change.
    async fn serve(&mut self, remote: &Arc<Remote>) -> Result<(), RemoteError> {
        let session = remote.connect(self.broker).await?;
        self.fetch_session = FetchSession::default();
        let links = self.puller.links.clone();
        while let Some(link) = self.puller.link().filter(|link| Arc::ptr_eq(remote, &links.remotes.get(link)))
            && !session.is_dead()
        {
            if link.paused {
                self.rest(&session).await?;
            } else if let Some(pause) = self.puller.throttle.pause() {
                sleep(pause).await;
            } else {
                self.round(&session).await?;
            }
        }
        Ok(())
    }

    /// Whether it is time to look at the other side while nothing is copied.
    fn is_look_due(&mut self) -> bool {
        let is_due = Instant::now() >= self.look_at;
        if is_due {
            self.look_at = Instant::now() + RESTING_INTERVAL;
        }
        is_due
    }

    /// Changes nothing, but keeps the number of records behind up to date.
    async fn rest(&mut self, session: &Session) -> Result<(), RemoteError> {
        let steps = self.steps();
        let ends = match self.is_look_due() {
            true => Some(survey::list(session, steps.iter().map(|step| (step, LATEST)).collect()).await?),
            false => None,
        };
        for step in steps {
            step.report(|pull| {
                if let Some(Ok(end)) = ends.as_ref().map(|ends| ends.bound(&step)) {
                    pull.note_remote_end(end);
                }
                pull.restart();
            });
        }
        sleep(IDLE_WAIT).await;
        Ok(())
    }

    /// Takes one step for each copy.
    async fn round(&mut self, session: &Session) -> Result<(), RemoteError> {
        let lacks_disk = self.puller.lacks_disk();
        // Without fetches only a join learns of a higher remote log start, which frees local space.
        let rejoins = lacks_disk && self.is_look_due();
        let mut joins = Vec::new();
        let mut fetches = Vec::new();
        let mut is_busy = false;
        for step in self.steps() {
            match step.action {
                PullAction::Nothing => {}
                PullAction::Survey if joins.len() < JOINS_AT_ONCE => joins.push(step),
                PullAction::Survey | PullAction::Acknowledgements => is_busy = true,
                PullAction::Copy(_) if rejoins => drop(step.report(Pull::restart)),
                PullAction::Copy(_) if lacks_disk => {}
                PullAction::Copy(_) if step.copy.partition.uploads_are_behind() => is_busy = true,
                PullAction::Probe(offset)
                | PullAction::Compare { from: offset, .. }
                | PullAction::Copy(offset) => fetches.push((step, offset)),
                PullAction::Fill { from, to, missed } => {
                    records::fill(&self.puller, &step, from..to, missed).await;
                    is_busy = true;
                }
            }
        }
        if !joins.is_empty() {
            survey::begin_joins(session, &joins).await?;
            is_busy = true;
            if joins.iter().any(|step| step.report(|_| ()).is_none()) {
                self.puller.doubts.notify_one();
            }
        }
        match fetches.is_empty() {
            true => sleep(if joins.is_empty() { BUSY_WAIT } else { Duration::ZERO }).await,
            false => self.fetch(session, fetches, if is_busy { BUSY_WAIT } else { IDLE_WAIT }).await?,
        }
        Ok(())
    }

    async fn fetch(
        &mut self,
        session: &Session,
        fetches: Vec<(Step, Offset)>,
        wait: Duration,
    ) -> Result<(), RemoteError> {
        let has_ids = fetches.iter().all(|(step, _)| step.source.topic_id.is_some());
        // Version 5 added the log start offset.
        let version = session.version::<FetchRequest>(5..=if has_ids { TOPIC_IDS } else { TOPIC_IDS - 1 })?;
        let position = |(step, offset): &(Step, Offset)| {
            let position = Position {
                topic_id: step.source.topic_id.unwrap_or_default(),
                leader_epoch: survey::fence(session, step),
                offset: offset.get(),
                max_bytes: if matches!(step.action, PullAction::Copy(_)) {
                    COPY_BYTES
                } else {
                    COMPARE_BYTES
                },
            };
            (step.copy.key(), position)
        };
        let wanted = fetches.iter().map(position).collect();
        let limit = self.response_limit();
        let mut request = self.fetch_session.request(version, wanted);
        if version >= TOPIC_IDS && self.puller.link().is_some_and(|link| link.kind == LinkKind::Strandline) {
            request.unknown_tagged_fields.insert(STATE_TAG, bytes::Bytes::new());
        }
        let request = request.with_max_bytes(limit as i32).with_max_wait_ms(wait.as_millis() as i32);
        let began = Instant::now();
        let asked_at_ms = self.puller.links.context.now_ms();
        let response = session.call(version, &request, FETCH_TIMEOUT).await;
        let is_too_large = match &response {
            Ok(response) => response.throttle_time_ms > 0 && response.responses.is_empty(),
            Err(_) => began.elapsed() >= FETCH_TIMEOUT,
        };
        let next = if is_too_large { limit / 2 } else { self.response_bytes + self.response_bytes / 8 };
        self.response_bytes = next.clamp(RESPONSE_BYTES_MIN, RESPONSE_BYTES_MAX);
        let response = response?;
        if let Some(mark) = response.unknown_tagged_fields.get(&STATE_TAG) {
            self.puller.schemas.pass(&self.puller.links, &self.puller.name, mark).await?;
        }
        let FetchedPartitions { mut partitions, omits_unchanged } =
            self.fetch_session.handle_response(response)?;
        let bytes: usize = partitions.values().map(records::record_bytes).sum();
        self.puller.throttle.spend(bytes as u64, 0);
        // A broker may not even look at the partitions for which its response has no room.
        let is_small = bytes < limit / 2;
        let mut responses = Vec::new();
        let now_ms = self.puller.links.context.now_ms();
        for (step, _) in &fetches {
            match partitions.remove(&step.copy.key()) {
                Some(data) => responses.push(self.take(step, data, asked_at_ms)),
                None if omits_unchanged && is_small => {
                    step.report(|pull| pull.fetched(None, asked_at_ms, now_ms));
                }
                None => {}
            }
        }
        stream::iter(responses).buffer_unordered(CHECKS_AT_ONCE).collect::<()>().await;
        if is_small && bytes < COPY_BYTES as usize / 2 {
            sleep_until(began + FETCH_INTERVAL + FETCH_INTERVAL_PER_PARTITION * fetches.len() as u32).await;
        }
        Ok(())
    }

    fn response_limit(&self) -> usize {
        let share = BYTES_UNDER_WAY_MAX / self.puller.by_broker.lock().len().max(1);
        // A quarter of a second's worth keeps a limited copy even.
        let paced = match self.puller.rate.load(Ordering::Relaxed) {
            0 => usize::MAX,
            rate => usize::try_from(rate / 4).unwrap_or(usize::MAX),
        };
        self.response_bytes.min(share).min(paced).max(RESPONSE_BYTES_MIN)
    }

    /// Takes the response for one partition.
    async fn take(&self, step: &Step, data: PartitionData, asked_at_ms: u64) {
        let now_ms = self.puller.links.context.now_ms();
        match RemoteError::check(data.error_code) {
            Ok(()) => {}
            Err(RemoteError::Code(ResponseError::OffsetOutOfRange)) => {
                step.report(|pull| pull.out_of_range(now_ms));
                return;
            }
            Err(error) => {
                step.fail(failure_of(&error));
                return self.puller.doubts.notify_one();
            }
        }
        if data.high_watermark < 0 {
            return step.wait("the other cluster named no high watermark");
        }
        let high_watermark = Offset(data.high_watermark);
        let stable_end = records::stable_end_of(&data);
        let ends = RemoteOffsetBounds {
            log_start: Offset(data.log_start_offset.max(0)),
            stable_end,
            high_watermark,
        };
        step.report(|pull| pull.fetched(Some(ends), asked_at_ms, now_ms));
        match step.action {
            _ if records::record_bytes(&data) == 0 => {}
            PullAction::Compare { from, records_end } => {
                records::compare(step, from, records_end, data).await
            }
            PullAction::Copy(from) => records::append(&self.puller, step, from, data).await,
            _ => {}
        }
    }
}
