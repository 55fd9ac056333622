//! Delivers the messages of one webhook, on the gateway that is responsible for it.
//!
//! ```text
//!  feed ─► attempt ─ 2xx ─► done
//!           ▲   └─ failure ─► outbox: pending ─ last attempt ─► outbox: dead-letter queue
//!           └───── when due ─────┘    ▲──────── a user retries ───────┘
//! ```
//!
//! Invariant: the saved cursors pass an event only after its message was delivered or is durable in the outbox. So a
//! message is sent at least once, and one that fails does not hold up the next. Two gateways that deliver at the same
//! time only cause duplicates.

use super::feed::{Feed, RecordPosition};
use super::message::Message;
use super::metrics::Attempts;
use super::outbox::{
    Gone, Key, MAX_DEAD, MAX_PENDING, Outbox, Progress, Undelivered, add_message, remove_message,
};
use super::retry::{Throttle, after_failure};
use super::rule::WebhookRule;
use super::sender::{Cause, Failure, Sender};
use crate::pipeline::Ingest;
use rand::SeedableRng;
use rand::rngs::StdRng;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use strandline_client::{Error, Record};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior};

/// Interval between looks for messages that are due.
const TICK: Duration = Duration::from_millis(100);
/// Intervals between records of the progress: if it has changed, and otherwise, to show that a gateway delivers.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
const HEARTBEAT_MS: i64 = 30_000;
/// Interval between checks of the topics.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// A webhook that this gateway is able to call.
pub(super) struct Webhook {
    pub(super) ingest: Arc<Ingest>,
    pub(super) rule: WebhookRule,
    /// Time at which the rule got its present form, in milliseconds since the Unix epoch.
    pub(super) changed_ms: i64,
    pub(super) sender: Sender,
    pub(super) attempts: Arc<Attempts>,
}

/// A message to be sent.
enum Job {
    /// From the feed.
    New(Message, RecordPosition),
    /// From the outbox.
    Pending(String, Undelivered),
}

/// A job whose outcome is durable.
struct FinishedJob {
    id: String,
    position: Option<RecordPosition>,
    /// `None` if the receiver was not called.
    result: Option<Result<(), Failure>>,
}

impl Webhook {
    pub(super) fn outbox(&self) -> &Outbox {
        &self.ingest.webhooks.outbox
    }

    async fn attempt(self: Arc<Self>, job: Job) -> Result<FinishedJob, Error> {
        let name = &self.rule.name;
        let client = &self.ingest.client;
        let mut records = Vec::new();
        let finished = match job {
            Job::New(message, position) => {
                let result = self.sender.send(&message.id, message.body.clone(), client.now_ms()).await;
                if let Err(failure) = &result {
                    let state = self.fail(Undelivered::new(&message), failure, &mut records);
                    records.extend(add_message(name, &message, &state));
                }
                FinishedJob { id: message.id, position: Some(position), result: Some(result) }
            }
            // The receiver now belongs to another tenant, and must not get this message.
            Job::Pending(id, state) if !self.rule.covers(&state.tenant) => {
                let error = Some("the webhook no longer reports on this tenant".to_owned());
                records.push(Key::Message(&id).set(name, &Undelivered { error, due_ms: None, ..state }));
                FinishedJob { id, position: None, result: None }
            }
            Job::Pending(id, state) => {
                let result = match self.outbox().body(name, &id).await? {
                    Some(body) => Some(self.sender.send(&id, body, client.now_ms()).await),
                    None => None,
                };
                if let Some(Err(failure)) = &result {
                    let state = self.fail(state, failure, &mut records);
                    records.push(Key::Message(&id).set(name, &state));
                } else {
                    records.extend(remove_message(name, &id));
                }
                FinishedJob { id, position: None, result }
            }
        };
        self.outbox().write(records).await.map(|()| finished)
    }

    /// Returns the next state of a message whose attempt has failed. Adds the record that stops the webhook, if the
    /// receiver asks for that.
    fn fail(&self, state: Undelivered, failure: &Failure, records: &mut Vec<Record>) -> Undelivered {
        let name = &self.rule.name;
        let client = &self.ingest.client;
        if failure.cause == Cause::Gone {
            records.push(Key::Gone.set(name, &Gone { url_digest: self.rule.url_digest() }));
        }
        let has_room = self.outbox().inspect(name, |state| state.dead() < MAX_DEAD);
        let mut rng = StdRng::seed_from_u64(client.fork_seed());
        after_failure(state, failure, &self.ingest.config.webhooks, has_room, client.now_ms(), &mut rng)
    }
}

/// One run of the deliveries of a webhook.
pub(super) struct Delivery<'a> {
    webhook: &'a Arc<Webhook>,
    feed: Feed<'a>,
    throttle: Throttle,
    jobs: JoinSet<Result<FinishedJob, Error>>,
    /// Ids of the messages in `jobs`.
    running: BTreeSet<String>,
    progress: Progress,
    saved: Progress,
    rng: StdRng,
}

impl<'a> Delivery<'a> {
    /// Continues where the last gateway has saved its progress.
    pub(super) async fn open(webhook: &'a Arc<Webhook>) -> Result<Delivery<'a>, String> {
        let ingest = &webhook.ingest;
        let rule = &webhook.rule;
        ingest.topics.ensure().await.map_err(|error| error.to_string())?;
        webhook.outbox().refresh().await.map_err(|error| error.to_string())?;
        let (registration, saved) =
            webhook.outbox().inspect(&rule.name, |state| (state.registration, state.own_progress().cloned()));
        let created_ms = registration.ok_or("the webhook is not in the outbox")?.since_ms;
        // If there is progress, a topic without a cursor was added by a change of the rule.
        let since_ms = if saved.is_some() { webhook.changed_ms } else { created_ms };
        let saved = saved.unwrap_or(Progress { since_ms: created_ms, ..Progress::default() });
        Ok(Delivery {
            webhook,
            feed: Feed::open(ingest, rule, &saved, since_ms).await.map_err(|error| error.to_string())?,
            throttle: Throttle::new(&ingest.config.webhooks, Instant::now()),
            jobs: JoinSet::new(),
            running: BTreeSet::new(),
            progress: saved.clone(),
            saved,
            rng: StdRng::seed_from_u64(ingest.client.fork_seed()),
        })
    }

    /// Delivers until `end`, or until the topics change. Calls that are running then are made again by the next run.
    pub(super) async fn run(mut self, end: impl Future<Output = ()>) -> Result<(), String> {
        let mut end = std::pin::pin!(end);
        let [mut tick, mut save, mut check] = [TICK, SAVE_INTERVAL, CHECK_INTERVAL].map(|period| {
            let mut interval = tokio::time::interval(period);
            interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
            interval
        });
        loop {
            self.start_jobs();
            tokio::select! {
                biased;
                () = &mut end => break,
                _ = save.tick() => self.save().await?,
                _ = check.tick() => if self.feed.is_outdated().await { break },
                Some(joined) = self.jobs.join_next() => {
                    self.finish(joined.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?);
                }
                records = self.feed.poll() => self.feed.add(records.map_err(|error| error.to_string())?).await?,
                _ = tick.tick() => {}
            }
        }
        self.save().await
    }

    fn start_jobs(&mut self) {
        while self.jobs.len() < self.throttle.calls(Instant::now())
            && let Some(job) = self.next_job()
        {
            let (Job::New(Message { id, .. }, _) | Job::Pending(id, _)) = &job;
            self.running.insert(id.clone());
            self.jobs.spawn(self.webhook.clone().attempt(job));
        }
    }

    /// A message of the outbox that is due, or else a new one if the outbox has room for its failure.
    fn next_job(&mut self) -> Option<Job> {
        let Webhook { ingest, rule, .. } = &**self.webhook;
        let wall_ms = ingest.client.now_ms();
        self.webhook.outbox().inspect(&rule.name, |state| {
            if state.is_gone(rule) {
                return None;
            }
            let mut due = state.pending.iter().take_while(|(due_ms, _)| *due_ms <= wall_ms);
            if let Some((_, id)) = due.find(|(_, id)| !self.running.contains(id)) {
                return Some(Job::Pending(id.clone(), state.messages.get(id)?.clone()));
            }
            while state.pending.len() + self.running.len() < MAX_PENDING {
                let (message, position) = self.feed.take()?;
                // A second record of an event. The first one holds the cursor until its message is safe.
                if state.messages.contains_key(&message.id) || self.running.contains(&message.id) {
                    self.feed.finish(&position);
                } else {
                    return Some(Job::New(message, position));
                }
            }
            None
        })
    }

    fn finish(&mut self, FinishedJob { id, position, result }: FinishedJob) {
        self.running.remove(&id);
        if let Some(position) = &position {
            self.feed.finish(position);
        }
        let Some(result) = result else { return };
        self.throttle.observe(&result, Instant::now(), &mut self.rng);
        match &result {
            Ok(()) => {
                self.webhook.attempts.delivered.inc();
                self.progress.delivered = self.progress.delivered.saturating_add(1);
                self.progress.delivered_ms = Some(self.webhook.ingest.client.now_ms());
            }
            Err(_) => self.webhook.attempts.failed.inc(),
        }
        self.progress.error = result.err().map(|failure| failure.error);
    }

    async fn save(&mut self) -> Result<(), String> {
        let Webhook { ingest, rule, .. } = &**self.webhook;
        let wall_ms = ingest.client.now_ms();
        self.progress.cursors = self.feed.cursors();
        if self.webhook.outbox().inspect(&rule.name, |state| state.messages.is_empty()) {
            // The failed messages were discarded. A quiet webhook would otherwise count as failing for ever.
            self.progress.error = None;
        }
        if self.progress == self.saved && wall_ms.saturating_sub(self.saved.written_ms) < HEARTBEAT_MS {
            return Ok(());
        }
        // With a later time, the cursors would cover the first records of the new topic.
        if self.feed.is_replaced().await {
            return Ok(());
        }
        if let (None, Some(error)) = (&self.saved.error, &self.progress.error) {
            tracing::warn!(webhook = rule.name, %error, "a message of a webhook was not delivered");
        }
        self.progress.written_ms = wall_ms;
        let record = Key::Progress.set(&rule.name, &self.progress);
        self.webhook.outbox().write([record]).await.map_err(|error| error.to_string())?;
        self.saved = self.progress.clone();
        Ok(())
    }
}
