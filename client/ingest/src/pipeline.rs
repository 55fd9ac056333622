//! The pipeline of one gateway: its topics, its store, and the task that copies records from the former to
//! the latter.
//!
//! ```text
//!  Starting ─► topics missing ─► Idle ─┐
//!      └─────► topics exist ───────────┴─► Opening (retried until it works) ─► Open ─► read, write, read …
//!                                             ▲                                 │
//!                                             └── Waiting (for a copy to fill the topics)
//! ```
//!
//! A store that is [stale](super::staleness) goes back to Opening.
//!
//! A private store receives all partitions, a shared one those that the consumer group assigns to this
//! gateway. Reading starts at the offsets in the store. For shared stores the offsets are also committed to
//! the group, after the store's transaction, so that tools can show the lag.

use super::archive::{Archive, LEDGER, rebuild};
use super::cluster_rules::{Follower, RULES};
use super::config::{IngestConfig, StoreLocation};
use super::copies::first_pass::FirstPass;
use super::copies::order::Dependency;
use super::copies::{self, restore};
use super::dead_letters::SentLetters;
use super::local_topics::LocalTopics;
use super::normalise::RulesVersion;
use super::processor::{DeadLetters, Health, Processor, RetryPolicy};
use super::progress::Progress;
use super::reader::Reader;
use super::record::{DeadLetter, EVENTS, REJECTED};
use super::resubmit::Marks;
use super::store::{PostgresStore, Source, SqliteStore, Store, StoreError};
use super::tenant::Quotas;
use super::topics::{TOPICS, TopicManager, Topics};
use super::webhooks::Webhooks;
use async_trait::async_trait;
use futures::FutureExt;
use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::StdRng;
use std::collections::BTreeMap;
use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use strandline_client::backoff::Backoff;
use strandline_client::{AutoOffsetReset, Client, Consumer, Error, ErrorCode, Producer, TopicPartition};
use strandline_gateway::extension::{Latency, NextOffsets};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Retry interval for the topics and the store.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Time that a cluster may take to start before the log says that ingestion does not work.
const STARTUP_GRACE: Duration = Duration::from_secs(60);
/// Interval between checks of a database that is unfit for a store.
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Timeout for leaving the group when the gateway stops.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(3);

/// State of the store.
#[derive(Clone)]
pub(super) enum Stage {
    /// The topics have not been looked up yet.
    Starting,
    /// The topics do not exist: nothing was ever ingested.
    Idle,
    /// A restore or a link has not completed the topics. The text says what is missing, and what to do.
    Waiting(String),
    /// The store cannot be opened for this reason, and that is being retried.
    Opening(String),
    /// The store is open.
    Open(Arc<dyn Store>),
}

/// The ingest pipeline of one gateway.
pub(super) struct Ingest {
    pub(super) config: IngestConfig,
    pub(super) cluster_rules: Follower,
    pub(super) client: Client,
    pub(super) topics: TopicManager,
    pub(super) progress: Progress,
    pub(super) archive: Archive,
    pub(super) health: Arc<Health>,
    /// Time from the arrival of events until they are durable in the log.
    pub(super) enqueued: Latency,
    pub(super) quotas: Quotas,
    pub(super) marks: Marks,
    pub(super) streams: Arc<crate::stream::Streams>,
    pub(super) webhooks: Webhooks,
    /// Tells the reader that a removal may have moved the store's offsets back.
    pub(super) is_rewound: AtomicBool,
    /// Whether the store could not drop all events that a link has cut.
    pub(super) counts_cut_events: AtomicBool,
    /// Whether the store was found stale, and has not been emptied since.
    pub(super) is_stale: AtomicBool,
    /// Why the reader has been waiting for a link.
    pub(super) link_delay: Mutex<Option<String>>,
    /// Time at which the store was last opened.
    pub(super) opened_at: Mutex<Instant>,
    sent_letters: SentLetters,
    location: StoreLocation,
    local_topics: LocalTopics,
    stage: Mutex<Stage>,
    producer: Mutex<Option<Producer>>,
}

impl fmt::Debug for Ingest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ingest").field("config", &self.config).finish_non_exhaustive()
    }
}

#[async_trait]
impl DeadLetters for Ingest {
    async fn has(&self, letter: &DeadLetter) -> bool {
        self.sent_letters.contains(&self.client, letter).await
    }

    async fn send(&self, letter: &DeadLetter) -> Result<(), String> {
        let version = self.topics.version().await.map_err(|error| error.to_string())?;
        let sent = async { self.producer()?.send_and_wait(letter.record(version)).await };
        match sent.await {
            // The link brings the primary's letter.
            Err(error) if error.is_copied_topic() => Ok(()),
            sent => sent.map(drop).map_err(|error| error.to_string()),
        }
    }
}

impl Ingest {
    /// Creates a pipeline with the store at `location`. It contacts nothing before [`run`](Self::run).
    ///
    /// # Errors
    /// The first invalid key of the configuration, and why it is invalid.
    pub(super) fn new(
        config: IngestConfig,
        location: StoreLocation,
        client: Client,
        local_topics: LocalTopics,
    ) -> Result<Arc<Ingest>, String> {
        config.compile()?;
        Ok(Arc::new(Ingest {
            cluster_rules: Follower::new(&config, &client)?,
            archive: Archive::new(config.archive.as_ref(), client.clone())?,
            topics: TopicManager::new(client.clone(), config.partitions),
            webhooks: Webhooks::new(client.clone()),
            config,
            client,
            progress: Progress::default(),
            health: Arc::default(),
            enqueued: Latency::default(),
            quotas: Quotas::default(),
            marks: Marks::default(),
            is_rewound: AtomicBool::new(false),
            counts_cut_events: AtomicBool::new(false),
            is_stale: AtomicBool::new(false),
            sent_letters: SentLetters::default(),
            link_delay: Mutex::default(),
            opened_at: Mutex::new(Instant::now()),
            location,
            local_topics,
            streams: Arc::default(),
            stage: Mutex::new(Stage::Starting),
            producer: Mutex::new(None),
        }))
    }

    async fn open_store(&self) -> Result<Arc<dyn Store>, StoreError> {
        let deadline = self.config.store_timeout();
        let mut opening = std::pin::pin!(async {
            Ok::<Arc<dyn Store>, StoreError>(match &self.location {
                StoreLocation::Sqlite(path) => {
                    Arc::new(SqliteStore::open_aside(path.clone(), deadline).await?)
                }
                StoreLocation::Postgres(url) => Arc::new(PostgresStore::open(url, deadline).await?),
            })
        });
        if let Ok(opened) = tokio::time::timeout(deadline, &mut opening).await {
            return opened;
        }
        let why = "opening takes long; a store of an older release is upgraded first, and the log shows the progress";
        *self.stage.lock() = Stage::Opening(why.into());
        opening.await
    }

    pub(super) fn stage(&self) -> Stage {
        self.stage.lock().clone()
    }

    /// Producer of all records that this gateway ingests. It is created on first use, on the runtime of its
    /// caller.
    pub(super) fn producer(&self) -> Result<Producer, Error> {
        let mut slot = self.producer.lock();
        if let Some(producer) = &*slot {
            return Ok(producer.clone());
        }
        let producer = self
            .client
            .producer()
            // Event ids spread the records over all partitions, so batches fill slowly; and the response waits
            // for the store anyway.
            .linger(Duration::from_millis(5))
            .delivery_timeout(Duration::from_secs(12))
            .build()?;
        Ok(slot.insert(producer).clone())
    }

    /// Follows the rules of the cluster and runs the pipeline until `stop`.
    pub(super) async fn run(self: Arc<Self>, stop: CancellationToken) {
        tokio::select! {
            biased;
            never = self.cluster_rules.run(&self.local_topics) => never,
            never = self.check_database() => never,
            () = self.process(stop) => {}
        }
    }

    /// Reports an unfit database at the start, because the store opens only with the first event. Never returns.
    async fn check_database(&self) -> ! {
        while let Err(StoreError::Unavailable(why)) = self.location.check(self.config.store_timeout()).await {
            if self.health.error.lock().replace(why.clone()).is_none() {
                tracing::error!("the database cannot hold the ingest store: {why}");
            }
            tokio::time::sleep(RECHECK_INTERVAL).await;
        }
        *self.health.error.lock() = None;
        std::future::pending().await
    }

    /// Processes records until `stop`, and starts again after errors.
    async fn process(self: &Arc<Self>, stop: CancellationToken) {
        let mut rng = StdRng::seed_from_u64(self.client.fork_seed());
        let retry = RetryPolicy { attempts: 1, first: RETRY_INTERVAL / 4, longest: 4 * RETRY_INTERVAL };
        let mut backoff = Backoff::new(retry.into());
        let started = Instant::now();
        while !stop.is_cancelled() {
            let began = Instant::now();
            let ended = tokio::select! {
                biased;
                () = stop.cancelled(), if !matches!(self.stage(), Stage::Open(_)) => return,
                ended = AssertUnwindSafe(self.work(&stop)).catch_unwind() => ended,
            };
            let was_open = matches!(self.stage(), Stage::Open(_));
            // Only the stage and the known progress of the store survive a restart.
            let ended =
                ended.unwrap_or_else(|panic| Err(format!("internal error: {}", panic_message(&*panic))));
            match ended {
                // The node or the cluster is still starting, which is no failure.
                Err(error) if !was_open && started.elapsed() < STARTUP_GRACE => {
                    tracing::debug!(%error, "the ingest pipeline cannot start yet");
                }
                Err(error) => tracing::warn!(%error, "the ingest pipeline failed; restarting it"),
                Ok(()) => {}
            }
            if began.elapsed() > 4 * RETRY_INTERVAL {
                backoff = Backoff::new(retry.into());
            }
            tokio::select! {
                biased;
                () = stop.cancelled() => {}
                () = tokio::time::sleep(backoff.next(&mut rng)) => {}
            }
        }
    }

    /// Opens the store and processes records until an error or `stop`.
    async fn work(self: &Arc<Self>, stop: &CancellationToken) -> Result<(), String> {
        let Some(prepared) = stop.run_until_cancelled(self.prepare()).await else { return Ok(()) };
        let (topics, store) = prepared?;
        tokio::select! {
            ended = self.read(&topics, store.clone(), stop) => ended,
            never = self.progress.follow(store.clone()), if store.shared() => never,
            never = self.topics.restore() => never,
            never = self.follow_removals(&*store) => never,
        }
    }

    /// Waits until all topics exist, and no restore is unfinished.
    async fn find_topics(&self) -> Result<Topics, String> {
        loop {
            let found = self.topics.find().await.map_err(|error| error.to_string())?;
            let is_unused = found.as_ref().is_err_and(|missing| missing.len() == TOPICS.len())
                && !matches!(self.stage(), Stage::Open(_));
            let stays_idle = is_unused && matches!(self.stage(), Stage::Idle);
            // The marker is older than the restored topics, so it is looked up after them.
            if !stays_idle && self.topics.restore_marker.exists().await.map_err(|error| error.to_string())? {
                self.close_store(restore::UNFINISHED.to_owned());
                tokio::time::sleep(copies::POLL_INTERVAL).await;
                continue;
            }
            match found {
                Ok(topics) => return Ok(topics),
                Err(_) if is_unused => *self.stage.lock() = Stage::Idle,
                // A mirror creates the topics one by one.
                Err(missing) if self.topics.are_copies().await? => self.close_store(format!(
                    "the link has not created {} yet, and must select all ingest topics or none; {}",
                    missing.join(", "),
                    copies::LINK_REMEDY
                )),
                // Some topics exist, or the store is open: the missing topics were deleted.
                Err(missing) => {
                    tracing::warn!(
                        ?missing,
                        "topics of the ingest pipeline are missing; creating them again"
                    );
                    self.topics.ensure().await.map_err(|error| error.to_string())?;
                    continue;
                }
            }
            tokio::select! {
                biased;
                () = self.topics.wait_for_creation() => {}
                () = self.local_topics.pause(&TOPICS, RETRY_INTERVAL) => {}
            }
        }
    }

    /// Refuses queries until the store is opened again.
    fn close_store(&self, why: String) {
        let mut stage = self.stage.lock();
        if !matches!(*stage, Stage::Waiting(_)) {
            tracing::info!("the ingest store waits: {why}");
        }
        *stage = Stage::Waiting(why);
    }

    /// Refuses queries until the store has been emptied, or is found to be right again.
    pub(super) fn close_stale_store(&self, why: String) {
        self.is_stale.store(true, Ordering::Relaxed);
        *self.stage.lock() = Stage::Opening(why);
    }

    /// Finds the topics and opens the store.
    async fn prepare(&self) -> Result<(Topics, Arc<dyn Store>), String> {
        let topics = self.find_topics().await?;
        if let Err(error) = self.topics.enforce_config(topics.version).await {
            tracing::warn!(%error, "could not check the retention of the ingest topics");
        }
        if topics.version < RulesVersion::LATEST {
            tracing::info!("{}", outdated(topics.version));
        }
        let opened = self.open_for(&topics).await;
        let mut stage = self.stage.lock();
        if !matches!(*stage, Stage::Open(_)) {
            *self.opened_at.lock() = Instant::now();
            *stage = opened.clone().map_or_else(Stage::Opening, Stage::Open);
        }
        Ok((topics, opened?))
    }

    /// Returns the store, and notes which records it needs before it may serve queries.
    async fn open_for(&self, topics: &Topics) -> Result<Arc<dyn Store>, String> {
        let store = match self.stage() {
            Stage::Open(store) => store,
            _ => self.open_store().await.map_err(|error| error.to_string())?,
        };
        // An open store is compared while it is read.
        if !matches!(self.stage(), Stage::Open(_)) {
            self.clear_if_stale(&*store, topics).await?;
        }
        let offsets = store.offsets().await.map_err(|error| error.to_string())?;
        // A store that has read these topics has waited before, and opens also while the primary is down.
        let are_new = !topics.partitions().any(|(_, source)| offsets.contains_key(&source));
        if are_new {
            let mut first_pass = FirstPass::default();
            while let Some(lack) = first_pass.lack(&self.topics.links().await?) {
                self.close_store(lack);
                tokio::time::sleep(copies::POLL_INTERVAL).await;
            }
            // A promotion may have ended the wait before the rules arrived.
            if matches!(self.stage(), Stage::Waiting(_))
                && self.find_topics().await?.shape() != topics.shape()
            {
                return Err("the ingest topics were replaced".into());
            }
            // A new store then never holds removed events.
            self.cluster_rules.newest_removals().await;
            self.apply_removals(&*store).await.map_err(|error| error.to_string())?;
        }
        if !matches!(self.stage(), Stage::Open(_)) {
            // Queries must include every record that exists now. Newer ones may appear with a delay.
            match self.topics.ends(topics).await {
                Some(ends) => self.progress.require(ends),
                None if are_new => {
                    return Err(
                        "the leader of an ingest partition does not respond; run `strandline cluster doctor`"
                            .into(),
                    );
                }
                None => {}
            }
        }
        let examined = rebuild::examine(self, topics, &offsets).await;
        examined.map_err(|error| format!("cannot find out what is archived: {error}"))?;
        self.progress.advance(offsets);
        Ok(store)
    }

    async fn read(
        self: &Arc<Self>,
        topics: &Topics,
        store: Arc<dyn Store>,
        stop: &CancellationToken,
    ) -> Result<(), String> {
        let sources: BTreeMap<TopicPartition, Source> = topics.partitions().collect();
        let retry = RetryPolicy {
            attempts: self.config.attempts,
            first: Duration::from_millis(self.config.retry_backoff_ms),
            longest: Duration::from_millis(self.config.retry_backoff_max_ms),
        };
        let seed = self.client.fork_seed();
        let mut processor = Processor::new(store.clone(), self.clone(), retry, self.health.clone(), seed);
        // Before joining the group, so that a gateway that cannot read the archive holds no partitions.
        match stop.run_until_cancelled(rebuild::replay(self, &*store, &mut processor)).await {
            Some(replayed) => replayed?,
            None => return Ok(()),
        }
        let consumer = self.consumer(&sources, store.shared()).map_err(|error| error.to_string())?;
        let mut reader = Reader {
            topics: &self.topics,
            ingest: self,
            progress: &self.progress,
            processor,
            next: BTreeMap::new(),
            membership: None,
            rules: Dependency::on(RULES),
            ledger: Dependency::on(LEDGER),
            store: store.clone(),
            began: Instant::now(),
            sources,
            consumer,
        };
        let ended = tokio::select! {
            biased;
            () = stop.cancelled() => Ok(()),
            () = self.topics.restore_marker.created(&self.local_topics) => {
                self.close_store(restore::UNFINISHED.to_owned());
                Ok(())
            }
            () = self.until_stale(&*store, topics) => Ok(()),
            ended = reader.run(topics.shape()) => ended,
        };
        if tokio::time::timeout(LEAVE_TIMEOUT, reader.consumer.close()).await.is_err() {
            tracing::debug!("the ingest consumer did not leave its group in time");
        }
        ended
    }

    fn consumer(&self, sources: &BTreeMap<TopicPartition, Source>, shared: bool) -> Result<Consumer, Error> {
        let builder = self.client.consumer().auto_offset_reset(AutoOffsetReset::Earliest).auto_commit(false);
        if shared {
            let consumer = builder.group(&self.config.group).build()?;
            consumer.subscribe([EVENTS, REJECTED])?;
            return Ok(consumer);
        }
        let consumer = builder.build()?;
        consumer.assign(sources.keys().cloned())?;
        Ok(consumer)
    }

    /// Whether the store is open and accepts writes; `None` while none is needed.
    pub(super) fn store_is_up(&self) -> Option<bool> {
        match self.stage() {
            Stage::Starting | Stage::Idle => None,
            Stage::Waiting(_) | Stage::Opening(_) => Some(false),
            Stage::Open(_) => Some(self.health.error.lock().is_none()),
        }
    }

    /// Name and next offsets of this gateway's private store. `None` if it is not open, or is shared: then
    /// the offsets of the consumer group say the same.
    pub(super) fn private_store(&self) -> Option<(&'static str, NextOffsets)> {
        match self.stage() {
            Stage::Open(store) if !store.shared() => {
                Some(("ingest store of this gateway", self.progress.known()))
            }
            _ => None,
        }
    }
}

/// Says how to use the latest rules.
pub(super) fn outdated(version: RulesVersion) -> String {
    format!(
        "events are read with version {version} of the rules; for version {} run `strandline topic alter {EVENTS} \
         --config {}`, after you have read what changes: \
         the manual's page reference/release-notes, versions of the rules",
        RulesVersion::LATEST,
        format_args!("dedup.key={}", RulesVersion::LATEST.dedup_key())
    )
}

/// Whether a record was not written because its topic was deleted.
pub(super) fn is_gone(error: &Error) -> bool {
    error.code() == Some(ErrorCode::UnknownTopicOrPartition) && !error.may_have_happened()
}

/// Message of a panic.
fn panic_message(panic: &(dyn std::any::Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str)).unwrap_or("it panicked")
}
