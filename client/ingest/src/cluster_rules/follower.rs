//! Keeps one gateway's rules current: reads the topic, imports the gateway's file, and writes back what the topic has
//! lost.
//!
//! ```text
//!  long poll ─► sync: read to the end ─► write back, import ─► publish the newest revision, renew the lease
//! ```
//!
//! Requests use the published revision while the lease holds. Otherwise they wait for a sync, and fail with it.
//!
//! An import replaces `rules` or `schemas` only if that part differs from the file that was imported last, and keeps
//! the other tables. Since the same content is imported once, gateways with different files do not overwrite each
//! other at every restart. A failed import is retried every 5 s. Meanwhile the gateway uses the cluster's rules, or
//! its file if there are none.
//!
//! During a restore, the gateway uses the revisions that are there, and writes nothing to the topic.
//!
//! A majority of the voters must confirm once that the topic does not exist. After that, the gateway asks one node
//! every 250 ms, so it may find the first revision late if that node is cut off. A gateway inside a node looks in the
//! node's memory, and sends a request only every 5 s.

use super::document::FileRules;
use super::log::{History, Revision};
use super::topic::{LOOK_INTERVAL, Proposal, RULES, RulesError, RulesTopic, partition};
use super::{ClusterRules, CompiledRevision, stamp};
use crate::config::IngestConfig;
use crate::copies::restore::{RestoreMarker, UNFINISHED};
use crate::local_topics::LocalTopics;
use crate::removal::{Removal, Removals};
use parking_lot::Mutex;
use serde::Serialize;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use strandline_client::{Client, OffsetSpec, ReadOptions};
use strandline_gateway::extension::run_schema_work;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use utoipa::ToSchema;

/// Time for which a revision is used after it was last known to be the newest. It outlasts a change of leader.
const LEASE: Duration = Duration::from_secs(10);
/// Duration of a long poll.
const POLL: Duration = Duration::from_secs(2);
/// Timeout of a sync, including the wait for its turn.
const SYNC_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout of one attempt to import the file. It leaves the sync time to finish.
const IMPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout of a change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(20);
/// Interval between attempts at what the cluster has refused. Each refusal is a line in its audit log.
const RETRY_REFUSED: Duration = Duration::from_secs(5);
/// Number of earlier revisions that stay compiled.
const MAX_COMPILED: usize = 16;

/// The rules that a gateway uses.
#[derive(Clone, Debug, Serialize, ToSchema)]
#[schema(as = IngestRulesState)]
pub(crate) struct RulesState {
    /// The revision; 0 for the gateway's file or the defaults.
    revision: u64,
    /// Why the gateway takes no events.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub(crate) error: Option<String>,
    /// Why the gateway does not use the cluster's rules, or those of its file.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub(crate) warning: Option<String>,
}

/// The result of the last sync.
#[derive(Default)]
struct Outcome {
    /// Time at which it began, if it succeeded; the error if it did not.
    last: Option<Result<Instant, RulesError>>,
    /// End of the lease.
    valid_until: Option<Instant>,
    history: Arc<History>,
    warning: Option<String>,
    /// The refusal, if the gateway's user may not read the topic.
    denied: Option<RulesError>,
}

/// The state that only a sync uses.
struct Reader {
    topic: RulesTopic,
    /// Time of the next attempt to import the file; `None` if nothing is left to import.
    import_at: Option<Instant>,
    /// Why the last attempt failed.
    import_error: Option<String>,
    /// Whether there are stamped events, once the gateway has looked.
    has_stamps: Option<bool>,
}

/// One gateway's view of the cluster's rules.
pub(crate) struct Follower {
    client: Client,
    restore_marker: RestoreMarker,
    /// The rules of the gateway's file, if it has any.
    file: Option<FileRules>,
    /// The rules while the cluster has none: those of the file, or the defaults.
    local: Arc<CompiledRevision>,
    /// The rules for records from before the first revision.
    defaults: Arc<CompiledRevision>,
    current: watch::Sender<Arc<CompiledRevision>>,
    removals: watch::Sender<Arc<Removals>>,
    /// Announces each change of the records that count.
    changes: watch::Sender<()>,
    compiled: Mutex<VecDeque<(Revision, Arc<CompiledRevision>)>>,
    outcome: Mutex<Outcome>,
    reader: tokio::sync::Mutex<Reader>,
}

impl Follower {
    /// Creates a follower that has read nothing yet. The error is the first invalid key of the file.
    pub(crate) fn new(config: &IngestConfig, client: &Client) -> Result<Follower, String> {
        let document = ClusterRules::of_file(config);
        let has_rules = config.has_rules || document != ClusterRules::default();
        let local = CompiledRevision::new(0, document, client)?;
        Ok(Follower {
            client: client.clone(),
            restore_marker: RestoreMarker::new(client.clone()),
            file: has_rules.then(|| FileRules::of(&local.document)),
            defaults: CompiledRevision::new(0, ClusterRules::default(), client)?,
            current: watch::Sender::new(local.clone()),
            local,
            compiled: Mutex::default(),
            removals: watch::Sender::default(),
            changes: watch::Sender::default(),
            outcome: Mutex::default(),
            reader: tokio::sync::Mutex::new(Reader {
                topic: RulesTopic::new(client.clone()),
                import_at: Some(Instant::now()),
                import_error: None,
                has_stamps: None,
            }),
        })
    }

    /// Follows the topic. Never returns.
    pub(crate) async fn run(&self, local_topics: &LocalTopics) -> ! {
        // The newest revision, if it had no start at the last sync.
        let mut open = None;
        loop {
            let _ = timeout(POLL, self.reader.lock().await.topic.forget_if_replaced()).await;
            let synced = self.sync().await;
            if let Ok(history) = &synced {
                let was_open = std::mem::replace(&mut open, history.is_open().then(|| history.newest()));
                // The writer of the revision has failed, or may not describe the events.
                if open.is_some()
                    && open == was_open
                    && let Err(error) = self.settled().await
                {
                    tracing::warn!(%error, "could not write the start of a revision of the rules");
                }
            }
            let next = self.reader.lock().await.topic.next_offset().filter(|_| synced.is_ok());
            let options = ReadOptions { max_wait: POLL, ..ReadOptions::default() };
            let has_waited = match next {
                Some(next) => {
                    let partition = partition();
                    let from = OffsetSpec::Offset(next);
                    matches!(timeout(2 * POLL, self.client.read(&partition, from, options)).await, Ok(Ok(_)))
                }
                None if synced.is_ok() => {
                    local_topics.pause(&[RULES], LOOK_INTERVAL).await;
                    true
                }
                None => false,
            };
            if !has_waited {
                tokio::time::sleep(LOOK_INTERVAL).await;
            }
        }
    }

    /// The revision that applies now.
    pub(super) async fn in_force(&self) -> Result<Arc<CompiledRevision>, RulesError> {
        if !self.outcome.lock().is_valid() {
            self.sync().await?;
        }
        Ok(self.current.borrow().clone())
    }

    /// The revision of the last sync, even if its lease has ended; `None` before the first, or if it is known to be wrong.
    pub(crate) fn last_known(&self) -> Option<Arc<CompiledRevision>> {
        let has_synced = self.outcome.lock().valid_until.is_some();
        has_synced.then(|| self.current.borrow().clone())
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Arc<CompiledRevision>> {
        self.current.subscribe()
    }

    /// Announces each change of the revisions, their starts and the removals.
    pub(crate) fn watch_history(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// The history as of the last sync.
    pub(crate) fn known_history(&self) -> Arc<History> {
        self.outcome.lock().history.clone()
    }

    /// Whether the gateway's user may read the topic, as of the last sync.
    pub(crate) fn may_read(&self) -> bool {
        self.outcome.lock().denied.is_none()
    }

    /// The history as of now, on which a store may be emptied. `None` if it is unknown or may be partial.
    pub(crate) async fn confirmed_history(&self) -> Option<Arc<History>> {
        // This writes back what the topic has lost, and fails if that is impossible.
        let history = self.sync().await.ok().filter(|_| self.may_read())?;
        let confirm = async {
            // One node may not know the topic yet.
            let has_missed_topic = history.is_empty() && self.topic_has_records().await?;
            let is_restoring = self.restore_marker.exists().await?;
            Ok::<_, RulesError>(!has_missed_topic && !is_restoring)
        };
        let is_confirmed = matches!(timeout(SYNC_TIMEOUT, confirm).await, Ok(Ok(true)));
        is_confirmed.then_some(history)
    }

    /// Whether any record counts. A majority confirms it if the topic is missing.
    async fn topic_has_records(&self) -> Result<bool, RulesError> {
        let mut topic = RulesTopic::new(self.client.clone());
        topic.catch_up().await?;
        Ok(!topic.history().is_empty())
    }

    /// The state as of the last sync.
    pub(crate) fn state(&self) -> RulesState {
        let outcome = self.outcome.lock();
        let error = match &outcome.last {
            Some(Err(error)) if !outcome.is_valid() => Some(error.to_string()),
            _ => None,
        };
        RulesState { revision: self.current.borrow().revision, error, warning: outcome.warning.clone() }
    }

    /// All revisions up to now, for people to see. It has none if the rules were deleted, so that they can be set again.
    pub(crate) async fn history(&self) -> Result<Arc<History>, RulesError> {
        if let Ok(history) = self.sync().await {
            return self.outcome.lock().denied.clone().map_or(Ok(history), Err);
        }
        let mut topic = RulesTopic::new(self.client.clone());
        timeout(POLL, topic.catch_up()).await.unwrap_or_else(|_| Err(no_response()))?;
        Ok(topic.history().clone())
    }

    /// The newest rules of a history, or those that this gateway uses while the cluster has none.
    pub(crate) fn newest_of(&self, history: &History) -> ClusterRules {
        history.get(history.newest()).map_or_else(|| self.local.document.clone(), Revision::document)
    }

    /// See [`RulesTopic::change`]. Returns the number of the revision and a history with it. This gateway uses the
    /// revision when the call returns.
    pub(crate) async fn change(&self, proposal: &Proposal) -> Result<(Arc<History>, u64), RulesError> {
        // A copy, so that a slow change does not hold up the lease.
        let mut topic =
            timeout(SYNC_TIMEOUT, self.reader.lock()).await.map_err(|_| no_response())?.topic.clone();
        let late = |_| Err(RulesError::Unconfirmed(format!("no response within {CHANGE_TIMEOUT:?}")));
        let (revision, _) = timeout(CHANGE_TIMEOUT, topic.change(proposal)).await.unwrap_or_else(late)?;
        if self.sync().await.is_err() {
            self.outcome.lock().valid_until = None;
        }
        Ok((topic.history().clone(), revision.number))
    }

    /// The removals as of the last sync.
    pub(crate) fn known_removals(&self) -> Arc<Removals> {
        self.removals.borrow().clone()
    }

    pub(crate) fn watch_removals(&self) -> watch::Receiver<Arc<Removals>> {
        self.removals.subscribe()
    }

    /// Like [`known_removals`](Self::known_removals), but waits for the first sync.
    pub(crate) async fn removals(&self) -> Result<Arc<Removals>, RulesError> {
        if self.last_known().is_none() && self.sync().await.is_err() {
            // A topic that has lost its revisions can still be read.
            self.history().await?;
        }
        Ok(self.known_removals())
    }

    /// The removals up to now, or the known ones if the topic does not respond soon.
    pub(crate) async fn newest_removals(&self) -> Arc<Removals> {
        let _ = timeout(POLL, self.sync()).await;
        self.known_removals()
    }

    /// Writes removals. This gateway knows them when the call returns.
    pub(crate) async fn remove(&self, removals: Vec<Removal>) -> Result<(), RulesError> {
        let mut topic =
            timeout(SYNC_TIMEOUT, self.reader.lock()).await.map_err(|_| no_response())?.topic.clone();
        let late = |_| Err(RulesError::Unconfirmed(format!("no response within {CHANGE_TIMEOUT:?}")));
        timeout(CHANGE_TIMEOUT, topic.remove(removals)).await.unwrap_or_else(late)?;
        self.sync().await.map(drop).map_err(|error| RulesError::Unconfirmed(error.to_string()))
    }

    /// A history in which every record of `ingest.events` that was fetched before this call has its final revision.
    pub(super) async fn settled(&self) -> Result<Arc<History>, RulesError> {
        let history = self.sync().await?;
        if !history.is_open() {
            return Ok(history);
        }
        let complete = async {
            if self.restore_marker.exists().await? {
                return Err(RulesError::Unavailable(UNFINISHED.to_owned()));
            }
            let mut topic = self.reader.lock().await.topic.clone();
            topic.complete().await?;
            // Revisions that are open now were made after this call began, so they start after the caller's records.
            match history.missing_from(topic.history()) {
                Some(_) => Ok(topic.history().clone()),
                None => Err(RulesError::Unavailable(format!("the topic {RULES} has lost records"))),
            }
        };
        timeout(SYNC_TIMEOUT, complete).await.unwrap_or_else(|_| Err(no_response()))
    }

    /// Compiles a revision of the history; 0 is the time before its first.
    pub(super) async fn compile(
        &self,
        history: &History,
        number: u64,
    ) -> Result<Arc<CompiledRevision>, RulesError> {
        let Some(revision) = history.get(number) else {
            return Ok(if history.newest() == 0 { &self.local } else { &self.defaults }.clone());
        };
        let known =
            self.compiled.lock().iter().find(|(known, _)| known == revision).map(|(_, found)| found.clone());
        if let Some(in_force) = known {
            return Ok(in_force);
        }
        let in_force =
            run_schema_work(async { CompiledRevision::new(number, revision.document(), &self.client) }).await;
        let in_force = in_force.map_err(RulesError::Unavailable)?;
        let mut compiled = self.compiled.lock();
        compiled.push_front((revision.clone(), in_force.clone()));
        compiled.truncate(MAX_COMPILED);
        Ok(in_force)
    }

    /// Reads the topic to its end and publishes the result. Concurrent calls share one sync.
    async fn sync(&self) -> Result<Arc<History>, RulesError> {
        let called = Instant::now();
        let work = async {
            let mut reader = self.reader.lock().await;
            let began = Instant::now();
            {
                let outcome = self.outcome.lock();
                let is_recent = |last: Instant| {
                    last > called || (outcome.denied.is_some() && began < last + RETRY_REFUSED)
                };
                if matches!(outcome.last, Some(Ok(last)) if is_recent(last)) {
                    return Ok(outcome.history.clone());
                }
            }
            self.read(&mut reader, began).await
        };
        let synced = timeout(SYNC_TIMEOUT, work).await.unwrap_or_else(|_| Err(no_response()));
        if let Err(error) = &synced {
            self.outcome.lock().last = Some(Err(error.clone()));
        }
        synced
    }

    async fn read(&self, reader: &mut Reader, began: Instant) -> Result<Arc<History>, RulesError> {
        let before = self.outcome.lock().history.clone();
        let caught_up = loop {
            // Each attempt looks up the leader again, and keeps the pages that the one before has read.
            if let Ok(done) = timeout(2 * POLL, reader.topic.catch_up()).await {
                break done;
            }
        };
        let denied = match caught_up {
            Ok(()) => None,
            // An installation from before the topic goes on with its file. A gateway that knows a revision must not.
            Err(RulesError::Cluster(error)) if error.is_access_denied() && before.newest() == 0 => {
                Some(error)
            }
            Err(error @ RulesError::Unavailable(_)) => return Err(self.stop(error)),
            Err(error) => return Err(error),
        };
        let warning = match denied {
            Some(_) => Some(format!(
                "this gateway may not read the topic {RULES}, so it uses its own file or the defaults and knows no \
                 tenants; allow it: strandline acl add --user GATEWAY --topic {RULES} --allow read,write,create"
            )),
            None => {
                self.recover(reader, &before).await?;
                self.import(reader).await;
                None
            }
        };
        let history = if denied.is_some() { before.clone() } else { reader.topic.history().clone() };
        let in_force = match history.get(history.newest()) == before.get(before.newest()) {
            true => self.current.borrow().clone(),
            false => self.compile(&history, history.newest()).await?,
        };
        let has_changed = !before.missing_from(&history).is_some_and(|added| added.is_empty());
        if has_changed && !Arc::ptr_eq(&self.removals.borrow(), history.removals()) {
            self.removals.send_replace(history.removals().clone());
        }
        let warning = warning.or_else(|| self.warning_about_file(reader, &in_force));
        if !Arc::ptr_eq(&self.current.borrow(), &in_force) {
            tracing::info!(in_force.revision, "using a new revision of the ingest rules");
            self.current.send_replace(in_force);
        }
        let mut outcome = self.outcome.lock();
        if let Some(warning) = warning.as_ref().filter(|_| warning != outcome.warning) {
            tracing::warn!("{warning}");
        }
        *outcome = Outcome {
            last: Some(Ok(began)),
            valid_until: Some(began + LEASE),
            history: history.clone(),
            warning,
            denied: denied.map(RulesError::Cluster),
        };
        if has_changed {
            self.changes.send_replace(());
        }
        Ok(history)
    }

    /// Ends the lease at once, because the published revision is known to be wrong.
    fn stop(&self, error: RulesError) -> RulesError {
        let mut outcome = self.outcome.lock();
        outcome.valid_until = None;
        if !matches!(outcome.last, Some(Err(RulesError::Unavailable(ref known))) if *known == error.to_string())
        {
            tracing::error!(%error, "this gateway takes no events");
        }
        error
    }

    /// Writes back the revisions that the topic has lost. Fails if it has lost all, and this gateway never knew them.
    async fn recover(&self, reader: &mut Reader, before: &History) -> Result<(), RulesError> {
        if let Some(lost) = reader.topic.history().missing_from(before).filter(|lost| !lost.is_empty()) {
            // The operator deletes the topic to repeat a restore.
            if self.restore_marker.exists().await? {
                return Ok(());
            }
            tracing::warn!("the topic {RULES} was deleted or has lost records; writing the revisions back");
            match reader.topic.write_back(lost).await {
                // A link has cut the records, and the primary's rules apply.
                Err(RulesError::Cluster(error)) if error.is_copied_topic() => return Ok(()),
                written => written?,
            }
        }
        if reader.topic.history().newest() > 0 {
            return Ok(());
        }
        if reader.has_stamps.is_none() {
            reader.has_stamps = Some(stamp::is_found(&self.client).await);
        }
        if before.newest() == 0 && reader.has_stamps == Some(false) && !reader.topic.is_cut() {
            return Ok(());
        }
        if self.restore_marker.exists().await? {
            return Ok(());
        }
        // The file may be older than the lost rules, and must not replace those that an operator sets now.
        reader.import_at = None;
        Err(self.stop(RulesError::Unavailable(format!(
            "the cluster had rules, but the topic {RULES} has lost them, and other rules could give events other \
             identities; restore the topic from a backup, or run `strandline ingest rules set FILE`"
        ))))
    }

    /// Imports the file if that is due. A failure does not stop the gateway: it is shown, and tried again.
    async fn import(&self, reader: &mut Reader) {
        let Some(file) =
            self.file.as_ref().filter(|_| reader.import_at.is_some_and(|at| at <= Instant::now()))
        else {
            return;
        };
        // A restore needs the topic empty.
        if matches!(self.restore_marker.exists().await, Ok(true)) {
            return;
        }
        let imported =
            timeout(IMPORT_TIMEOUT, reader.topic.import(file)).await.unwrap_or_else(|_| Err(no_response()));
        reader.import_at = imported.is_err().then(|| Instant::now() + RETRY_REFUSED);
        reader.import_error = imported.err().map(|error| error.to_string());
    }

    fn warning_about_file(&self, reader: &Reader, in_force: &CompiledRevision) -> Option<String> {
        if let Some(error) = &reader.import_error {
            return Some(format!(
                "the rules of this gateway's file (ingest.config) could not be imported: {error}"
            ));
        }
        let file = self.file.as_ref()?;
        let used = &in_force.document;
        (file.rules != used.rules || file.schemas.iter().any(|schema| !used.schemas.contains(schema))).then(|| {
            "the rules of this gateway's file (ingest.config) differ from those of the cluster, which apply; remove them \
             from the file, or run `strandline ingest rules set FILE` to use them"
                .to_owned()
        })
    }
}

impl Outcome {
    fn is_valid(&self) -> bool {
        self.valid_until.is_some_and(|until| Instant::now() < until)
    }
}

fn no_response() -> RulesError {
    RulesError::Unavailable(format!("the topic {RULES} does not respond, so the current rules are unknown"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use std::io::ErrorKind;

    #[tokio::test(start_paused = true)]
    async fn a_gateway_that_is_cut_off_has_rules_only_while_its_lease_holds() {
        let refuse = Arc::new(|_| async { Err(ErrorKind::ConnectionRefused.into()) }.boxed());
        let client = Client::builder().bootstrap("node:7070").connector(refuse).build().unwrap();
        let follower = Follower::new(&IngestConfig::default(), &client).unwrap();
        assert!(follower.in_force().await.is_err(), "it has never read the topic");
        follower.outcome.lock().valid_until = Some(Instant::now() + LEASE);
        assert!(follower.in_force().await.is_ok() && follower.state().error.is_none());
        tokio::time::advance(LEASE).await;
        let asked = Instant::now();
        assert!(follower.in_force().await.is_err() && follower.state().error.is_some());
        assert!(asked.elapsed() < 2 * SYNC_TIMEOUT);
    }
}
