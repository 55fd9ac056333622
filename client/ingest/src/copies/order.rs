//! Restores the order between the events and a topic that they depend on, which a link does not keep.
//!
//! The primary writes a revision before the records that it applies to, and an entry of the ledger before it trims
//! the log. So a copy of these topics suffices for a record if it was complete at some time after the record arrived.
//!
//! Without the wait for the rules, an ordinary change would make a mirror's store [stale](crate::staleness). It could
//! not be rebuilt once retention has deleted a record.

use super::first_pass::is_pulled;
use super::{LINK_REMEDY, POLL_INTERVAL};
use crate::pipeline::Ingest;
use crate::record::EVENTS;
use crate::store::{Position, Source};
use std::collections::BTreeMap;
use std::time::Duration;
use strandline_client::links::LinkStatus;
use tokio::time::Instant;

/// Time within which a link finds a new topic of the other cluster: two of its rounds.
const DISCOVERY: Duration = Duration::from_secs(4);
/// Duration from which a wait is shown as a problem.
const REPORT_AFTER: Duration = Duration::from_secs(10);

/// A topic that must not be older than the events that are read.
pub(crate) struct Dependency {
    topic: &'static str,
    /// The leader epochs for which `may_be_copy` holds. A partition gets a new epoch when it becomes a copy.
    epochs: BTreeMap<Source, i32>,
    may_be_copy: bool,
    /// The offsets below which the topic is known to suffice.
    covered: BTreeMap<Source, i64>,
}

impl Dependency {
    pub(crate) fn on(topic: &'static str) -> Self {
        Dependency { topic, epochs: BTreeMap::new(), may_be_copy: false, covered: BTreeMap::new() }
    }

    /// Waits until the topic suffices for the records before `ends`, which have been fetched. `is_needed` says whether
    /// they depend on it.
    pub(crate) async fn cover(
        &mut self,
        ingest: &Ingest,
        ends: BTreeMap<Source, Position>,
        is_needed: impl Fn() -> bool,
    ) -> Result<(), String> {
        if ends.iter().any(|(source, end)| self.epochs.get(source) != Some(&end.epoch)) {
            // The status of a link waits for nodes that are down, which must not delay a failover.
            match tokio::time::timeout(POLL_INTERVAL, link_of_events(ingest)).await {
                Ok(Ok(link)) => self.may_be_copy = link.is_some(),
                _ => self.may_be_copy = true,
            }
            self.epochs.extend(ends.iter().map(|(source, end)| (*source, end.epoch)));
        }
        let is_covered = ends.iter().all(|(source, end)| self.covered.get(source) >= Some(&end.next));
        if !self.may_be_copy || is_covered || !is_needed() {
            return Ok(());
        }
        self.may_be_copy = link_of_events(ingest).await?.is_some();
        if !self.may_be_copy {
            return Ok(());
        }
        // One wait serves the whole backlog.
        let topics = ingest.topics.get().await.map_err(|error| error.to_string())?;
        let topics = topics.ok_or("the topics are missing")?;
        let log_ends = ingest.topics.ends(&topics).await.unwrap_or_default();
        let waited = self.wait(ingest).await;
        *ingest.link_delay.lock() = None;
        waited?;
        self.covered = log_ends;
        Ok(())
    }

    /// Waits until the topic has all records that the primary had at the call, or the events are no longer copied.
    async fn wait(&self, ingest: &Ingest) -> Result<(), String> {
        let began = Instant::now();
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let elapsed = began.elapsed();
            let link = link_of_events(ingest).await?;
            if link.is_none_or(|link| self.was_complete_within(&link, elapsed)) {
                return Ok(());
            }
            if elapsed > REPORT_AFTER {
                let why =
                    format!("events wait until the link has caught up with {}; {LINK_REMEDY}", self.topic);
                *ingest.link_delay.lock() = Some(why);
            }
        }
    }

    fn was_complete_within(&self, link: &LinkStatus, elapsed: Duration) -> bool {
        let Some(topic) = link.topic(self.topic) else {
            return !link.listing && elapsed >= DISCOVERY;
        };
        // Before the first catch-up, `behind` is only an estimate from timestamps.
        let has_caught_up = topic.partitions.iter().all(|partition| partition.records_behind == Some(0));
        !is_pulled(topic) || (has_caught_up && topic.behind().is_some_and(|behind| behind < elapsed))
    }
}

/// The link that copies the events to this cluster.
async fn link_of_events(ingest: &Ingest) -> Result<Option<LinkStatus>, String> {
    let links = ingest.topics.links().await?;
    Ok(links.into_iter().find(|link| link.topic(EVENTS).is_some_and(is_pulled)))
}
