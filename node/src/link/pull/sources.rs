//! Finds the remote leader of each copied partition.

use super::Puller;
use super::partition::{PartitionCopy, Source, failure_of};
use crate::link::remote::{Metadata, Remote, RemoteError};
use kafka_protocol::error::ResponseError;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use strandline_core::link::pull::PullFailure;
use strandline_metadata::links::TopicMark;
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// Interval at which all leaders are looked up. A leader that is cut off from its cluster reports no error.
const INTERVAL: Duration = Duration::from_secs(5);
/// Shortest pause between two questions.
const PAUSE: Duration = Duration::from_millis(200);
/// Time after which a chosen broker counts as silent.
pub const BROKER_PATIENCE: Duration = Duration::from_secs(2);
/// Key of the link's problem in the tracker.
const PROBLEM: &str = "pull";

pub async fn run(puller: Arc<Puller>) {
    let mut brokers = Vec::new();
    let mut turn = 0usize;
    let mut all_at = Instant::now();
    loop {
        let mut copies = puller.copies();
        if copies.is_empty() {
            puller.links.tracker.set_problem(&puller.name, PROBLEM, None);
        }
        if Instant::now() >= all_at {
            all_at = Instant::now() + INTERVAL;
        } else {
            copies.retain(|copy| !copy.inspect(|state| state.pull.is_in_contact()));
        }
        if let Some(link) = puller.link().filter(|_| !copies.is_empty()) {
            // The brokers take turns, so that one with an outdated view cannot mislead for long.
            turn += 1;
            let broker = brokers.get(turn % brokers.len().max(1)).copied();
            let metadata = ask(&puller.links.remotes.get(&link), broker, &topics_of(&copies)).await;
            brokers = metadata.iter().flat_map(|metadata| metadata.brokers.keys().copied()).collect();
            puller.links.tracker.set_problem(
                &puller.name,
                PROBLEM,
                metadata.as_ref().err().map(ToString::to_string),
            );
            let mut has_moved = false;
            for copy in &copies {
                let found =
                    metadata.as_ref().map_err(failure_of).and_then(|metadata| source_in(metadata, copy));
                has_moved |= copy.locate(found);
            }
            if has_moved {
                puller.assign();
            }
            sleep(PAUSE).await;
        }
        let is_any_lost = copies
            .iter()
            .any(|copy| copy.source().is_none() && copy.inspect(|state| state.pull.stopped().is_none()));
        drop(copies);
        if is_any_lost {
            sleep(PAUSE).await;
        } else {
            let _ = timeout_at(all_at, puller.doubts.notified()).await;
        }
    }
}

/// The names of the topics of these copies, each once.
pub fn topics_of<'a>(copies: impl IntoIterator<Item = &'a Arc<PartitionCopy>>) -> Vec<&'a str> {
    let names: BTreeSet<&str> = copies.into_iter().map(|copy| &**copy.partition.topic()).collect();
    names.into_iter().collect()
}

/// Asks `broker`, or else any.
async fn ask(remote: &Remote, broker: Option<i32>, topics: &[&str]) -> Result<Metadata, RemoteError> {
    if let Some(broker) = broker
        && let Ok(Ok(metadata)) = timeout(BROKER_PATIENCE, remote.metadata_from(broker, Some(topics))).await
        && !metadata.brokers.is_empty()
    {
        return Ok(metadata);
    }
    remote.metadata(Some(topics)).await
}

/// Returns the leader that one broker's view names for a copy.
pub fn source_in(metadata: &Metadata, copy: &PartitionCopy) -> Result<Source, PullFailure> {
    let refused = |code| failure_of(&RemoteError::Code(code));
    let (name, number) = copy.key();
    let unknown = ResponseError::UnknownTopicOrPartition;
    let failure = || refused(metadata.failed.get(&*name).copied().unwrap_or(unknown));
    let topic = metadata.topics.get(&*name).ok_or_else(failure)?;
    if topic.id.zip(copy.linked.remote_id).is_some_and(|(found, known)| found != known) {
        return Err(PullFailure::Stopped(TopicMark::Recreated.to_string()));
    }
    let partition = usize::try_from(number).ok().and_then(|index| topic.partitions.get(index));
    let partition = partition.ok_or_else(|| refused(unknown))?;
    let broker = partition.leader.ok_or_else(|| refused(ResponseError::LeaderNotAvailable))?;
    Ok(Source { broker, leader_epoch: partition.leader_epoch, topic_id: topic.id })
}
