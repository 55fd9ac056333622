//! Cuts records that the other cluster does not have, once that cluster has confirmed that its log is authoritative.
//!
//! A join may have talked to a leader that was replaced without knowing it, or to a mirror that is itself a copy and
//! merely behind. So before a cut:
//! * no remote broker may know of a later leader;
//! * the leader is asked for its end again, with a tagged field that Kafka ignores. A Strandline node responds to that
//!   request only after a linearizable read has shown that it leads and, for a mirror, that the topic is open remotely.

use super::Puller;
use super::partition::{Step, failure_of};
use super::sources::{BROKER_PATIENCE, source_in, topics_of};
use super::survey::{Listing, list_request};
use crate::link::remote::{CALL_TIMEOUT, LATEST, Metadata, Remote, RemoteError};
use bytes::Bytes;
use futures::future::join_all;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::ListOffsetsRequest;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use strandline_core::link::pull::{Divergence, PullFailure};
use strandline_metadata::links::{Link, LinkKind};
use strandline_metadata::{Command, Image};
use strandline_record::{LeaderEpoch, Offset, PartitionId, TopicPartition};
use tokio::time::{sleep, timeout};

/// The tagged field of a ListOffsets request that asks for a confirmed response; far above the tags of Kafka. Its value
/// is one byte, [`LEADS`] or [`LEADS_OPEN_TOPIC`].
pub const CONFIRM_TAG: i32 = 10_040;
const LEADS: u8 = 0;
const LEADS_OPEN_TOPIC: u8 = 1;
/// Interval at which divergences are looked for.
const INTERVAL: Duration = Duration::from_millis(250);
/// Most partitions that are cut at once.
const CUTS_MAX: usize = 1024;
const PROPOSE_DEADLINE: Duration = Duration::from_secs(5);

/// The other side's part: checks a partition of a request with [`CONFIRM_TAG`] against an image that is known to be the
/// newest.
pub fn confirm(
    image: &Image,
    tag: &[u8],
    topic: &str,
    partition: i32,
    epoch: i32,
) -> Result<(), ResponseError> {
    let topic = image.topic_by_name(topic).ok_or(ResponseError::UnknownTopicOrPartition)?.id;
    let agreed = image.partition(TopicPartition { topic, partition: PartitionId(partition) });
    if agreed.is_none_or(|agreed| agreed.leader_epoch != LeaderEpoch(epoch)) {
        return Err(ResponseError::FencedLeaderEpoch);
    }
    match tag == [LEADS] || image.check_writable(topic).is_ok() {
        true => Ok(()),
        false => Err(ResponseError::PolicyViolation),
    }
}

pub(super) async fn run(puller: Arc<Puller>) {
    loop {
        sleep(INTERVAL).await;
        let Some(link) = puller.link().filter(|link| !link.paused) else { continue };
        let now_ms = puller.links.context.now_ms();
        let steps = puller.copies().into_iter().filter_map(|copy| copy.step(now_ms));
        let mut diverged: Vec<_> =
            steps.filter(|step| divergence_of(step).is_some()).take(CUTS_MAX).collect();
        if diverged.is_empty() {
            continue;
        }
        let remote = puller.links.remotes.get(&link);
        if let Err(error) = drop_outdated(&remote, &diverged).await {
            diverged.iter().for_each(|step| step.fail(failure_of(&error)));
        }
        diverged.retain(|step| divergence_of(step).is_some());
        diverged.sort_by_key(|step| step.source.broker);
        let mut cuts = Vec::new();
        for steps in diverged.chunk_by(|a, b| a.source.broker == b.source.broker) {
            cuts.push(cut_confirmed(&puller, &link, &remote, steps));
        }
        join_all(cuts).await;
        puller.doubts.notify_one();
    }
}

fn divergence_of(step: &Step) -> Option<Divergence> {
    step.report(|pull| pull.divergence()).flatten()
}

/// Ends the attempts whose leader some remote broker knows to be replaced.
async fn drop_outdated(remote: &Remote, steps: &[Step]) -> Result<(), RemoteError> {
    let copies: Vec<_> = steps.iter().map(|step| step.copy.clone()).collect();
    let topics = topics_of(&copies);
    let first = remote.metadata(Some(&topics)).await?;
    let mut questions = Vec::new();
    for broker in first.brokers.keys() {
        questions.push(timeout(BROKER_PATIENCE, remote.metadata_from(*broker, Some(&topics))));
    }
    let mut views: Vec<Metadata> = join_all(questions).await.into_iter().flatten().flatten().collect();
    views.push(first);
    for step in steps {
        let is_later = |view: &Metadata| match source_in(view, &step.copy) {
            Ok(source) => source != step.source && source.leader_epoch >= step.source.leader_epoch,
            Err(failure) => matches!(failure, PullFailure::Stopped(_)),
        };
        if views.iter().any(is_later) {
            step.wait("the brokers of the other cluster name different leaders");
        }
    }
    Ok(())
}

/// Asks one remote leader for confirmation, and proposes the cuts.
async fn cut_confirmed(puller: &Puller, link: &Link, remote: &Remote, steps: &[Step]) {
    let ends = match confirmed_ends(link, remote, steps).await {
        Ok(ends) => ends,
        Err(error) => return steps.iter().for_each(|step| step.fail(failure_of(&error))),
    };
    let mut cuts = Vec::new();
    for step in steps {
        let Some(divergence) = divergence_of(step) else { continue };
        match objection(link, step, divergence, ends.bound(step)) {
            Some(failure) => step.fail(failure),
            None => cuts.push(cut(puller, step, divergence)),
        }
    }
    join_all(cuts).await;
}

async fn confirmed_ends(link: &Link, remote: &Remote, steps: &[Step]) -> Result<Listing, RemoteError> {
    let session = remote.connect(steps[0].source.broker).await?;
    let asked: Vec<_> = steps.iter().map(|step| (step, LATEST)).collect();
    // Tagged fields exist from version 6 on.
    let (lowest, condition) = if link.kind == LinkKind::Kafka { (2, LEADS) } else { (6, LEADS_OPEN_TOPIC) };
    let version = session.version::<ListOffsetsRequest>(lowest..=7)?;
    let request =
        list_request(&session, &asked).with_unknown_tagged_field(CONFIRM_TAG, Bytes::from(vec![condition]));
    Ok(session.call(version, &request, CALL_TIMEOUT).await?.into())
}

/// Returns the reason why the records must not be cut now.
fn objection(
    link: &Link,
    step: &Step,
    divergence: Divergence,
    remote_end: Result<Offset, RemoteError>,
) -> Option<PullFailure> {
    let Divergence { at, end, is_shorter, is_unrelated } = divergence;
    let lacks_id = step.source.topic_id.is_none() || step.copy.linked.remote_id.is_none();
    Some(match remote_end {
        Err(RemoteError::Code(ResponseError::PolicyViolation)) => PullFailure::Stopped(format!(
            "the other cluster lacks the records from offset {at} on, and the topic is closed there too, so nothing is \
             cut here; open one side with `strandline mirror promote`"
        )),
        Err(error) => failure_of(&error),
        Ok(remote_end) if remote_end < at || is_shorter && remote_end >= end => {
            PullFailure::Waiting("the other log has changed while it was compared".to_owned())
        }
        // Without ids, only the records tell a topic from a later one of the same name.
        Ok(_) if is_unrelated && lacks_id && link.kind == LinkKind::Kafka => PullFailure::Stopped(format!(
            "the other cluster has none of the copied records, so the topic was probably created again there; \
             `strandline migrate start --again {}` replaces the copy",
            step.copy.partition.topic()
        )),
        Ok(_) => return None,
    })
}

async fn cut(puller: &Puller, step: &Step, Divergence { at, end, .. }: Divergence) {
    let tp = step.copy.partition.tp();
    let leader_epoch = step.copy.epoch;
    let command = Command::RewindPartition { tp, leader_epoch, offset: at };
    match puller.links.context.metadata.propose(command, PROPOSE_DEADLINE).await {
        Ok(_) => {
            puller.counters.cut_records.fetch_add(end.get().abs_diff(at.get()), Ordering::Relaxed);
            step.wait(format!("the records from offset {at} on are being cut"));
        }
        Err(error) => step.wait(format!("cannot cut the records from offset {at} on: {error}")),
    }
}
