//! Treats a store as a cache of the topics: compares its [`Input`] with `ingest.rules`, and empties it if they differ.
//!
//! ```text
//!  store opens, or the rules change ─► compare ─┬─ equal ─► open
//!                                               └─ stale ─┬─ all its records can be read again ─► empty, and fill
//!                                                         └─ some are lost ─► closed, and unchanged
//! ```
//!
//! So the order in which a restore or a link fills the topics does not matter for the final sums. A revision that is
//! made in this cluster starts at the end of the log, and so makes no store stale. Neither does a new removal, which a
//! store carries out whenever it learns of it, nor the loss of `ingest.rules`.

use crate::archive::rebuild;
use crate::cluster_rules::{History, RULES};
use crate::pipeline::Ingest;
use crate::store::{Input, Store};
use crate::topics::Topics;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;

/// Interval between comparisons while the rules stay the same. A write with older rules may still be under way, also
/// on another gateway.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Pause after a failed check of the records, in multiples of its duration. It may read the whole store and archive.
const PAUSE_FACTOR: u32 = 4;
/// Maximum number of removals that one error names. The next error names the others.
const MAX_NAMED_REMOVALS: usize = 100;

/// Why a stale store is closed.
const STALE: &str = "the store was built with other rules or removals than the cluster has";

/// The result of a comparison.
enum Comparison {
    Equal,
    Stale,
    /// The rules cannot be read, or may be partial.
    Unknown,
}

impl Ingest {
    /// Waits until the store is stale, and closes it.
    pub(crate) async fn until_stale(&self, store: &dyn Store, topics: &Topics) {
        let mut changes = self.cluster_rules.watch_history();
        loop {
            // The first comparison needs no request to the cluster.
            if let Ok(input) = store.input().await
                && self.contradicts(&self.cluster_rules.known_history(), &input, topics).await == Ok(true)
                && matches!(self.compare(&input, topics).await, Comparison::Stale)
            {
                self.close_stale_store(STALE.to_owned());
                return;
            }
            let _ = tokio::time::timeout(CHECK_INTERVAL, changes.changed()).await;
        }
    }

    /// Empties the store if it is stale. The error says why it must stay closed.
    pub(crate) async fn clear_if_stale(&self, store: &dyn Store, topics: &Topics) -> Result<(), String> {
        loop {
            let input = store.input().await.map_err(|error| error.to_string())?;
            match self.compare(&input, topics).await {
                Comparison::Equal => break,
                Comparison::Stale if self.is_stale.load(Ordering::Relaxed) => {}
                Comparison::Stale => self.close_stale_store(STALE.to_owned()),
                Comparison::Unknown if self.is_stale.load(Ordering::Relaxed) => {
                    return Err(format!("{STALE}, and {RULES} cannot be read"));
                }
                Comparison::Unknown => return Ok(()),
            }
            let began = Instant::now();
            if let Err(why) = self.check_records(store, &input, topics).await {
                self.close_stale_store(why.clone());
                tokio::time::sleep(PAUSE_FACTOR * began.elapsed()).await;
                return Err(why);
            }
            if store.clear(input.generation).await.map_err(|error| error.to_string())? {
                self.counts_cut_events.store(false, Ordering::Relaxed);
                tracing::warn!("{STALE}; rebuilding it from the archive and the log");
            }
        }
        if self.is_stale.load(Ordering::Relaxed) {
            self.progress.refresh(store).await.map_err(|error| error.to_string())?;
            self.is_stale.store(false, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Compares an input with the rules as of now. They are read after it, so they are not older than those of any
    /// gateway that has written to the store.
    async fn compare(&self, input: &Input, topics: &Topics) -> Comparison {
        if input.readings.is_empty() && input.removals.is_empty() {
            return Comparison::Equal;
        }
        let Some(history) = self.cluster_rules.confirmed_history().await else { return Comparison::Unknown };
        match self.contradicts(&history, input, topics).await {
            Ok(true) => Comparison::Stale,
            Ok(false) => Comparison::Equal,
            Err(_) => Comparison::Unknown,
        }
    }

    /// Whether a store with this input is stale, if the history is complete.
    async fn contradicts(&self, history: &History, input: &Input, topics: &Topics) -> Result<bool, String> {
        let current = topics.shape().0.map(|(id, _)| id);
        let mut is_contradicted = false;
        let mut has_lost_records = !lost_removals(history, input).is_empty();
        for reading in &input.readings {
            if history.contradicts(reading, current.contains(&reading.source.topic_id)) {
                is_contradicted = true;
                has_lost_records |= history.lacks_revision_of(reading);
            }
        }
        if has_lost_records {
            // A copy follows its primary. Elsewhere the store knows more than the topic: a rebuild would read events
            // with the wrong rules, and bring erased ones back.
            return self.topics.are_copies().await;
        }
        Ok(is_contradicted)
    }

    /// Fails unless the log or the archive has the record of every event in the store.
    async fn check_records(&self, store: &dyn Store, input: &Input, topics: &Topics) -> Result<(), String> {
        let lost = rebuild::find_lost_record(self, store, input, topics).await;
        let lost = lost.map_err(|error| format!("{STALE}, and cannot be rebuilt yet: {error}"))?;
        let Some((source, offset)) = lost else { return Ok(()) };
        let topic = input.sources.get(&source).map_or("", |(topic, _)| topic.as_str());
        let statements =
            statements_to_keep(store, &lost_removals(&self.cluster_rules.known_history(), input));
        Err(format!(
            "{STALE}, and cannot be rebuilt: neither the log nor the archive has all its records, such as offset \
             {offset} of {topic}-{}; nothing was deleted; see the manual's page develop/ingest-stores, rebuild a \
             store; to keep its sums, run this in its database: {statements}",
            source.partition
        ))
    }
}

/// The ids of the removals that a store has carried out, and that the history lacks.
fn lost_removals<'a>(history: &History, input: &'a Input) -> Vec<&'a str> {
    let known: BTreeSet<&str> = history.removals().all().map(|removal| removal.id.as_str()).collect();
    input.removals.iter().map(String::as_str).filter(|id| !known.contains(id)).collect()
}

/// The SQL with which an operator accepts the sums of a stale store. The other removals must stay, because the store
/// would carry them out again.
fn statements_to_keep(store: &dyn Store, lost_removals: &[&str]) -> String {
    let schema = if store.shared() { "strandline_ingest." } else { "" };
    let mut statements = format!("DELETE FROM {schema}readings;");
    if !lost_removals.is_empty() {
        // The ids are alphanumeric.
        let ids = lost_removals[..lost_removals.len().min(MAX_NAMED_REMOVALS)].join("', '");
        statements.push_str(&format!(" DELETE FROM {schema}removals WHERE id IN ('{ids}');"));
    }
    statements
}
