//! The commands of tiered storage, and the rules that it adds to commands about topics.

use super::store::{CommandResult, existing_partition, stale};
use crate::command::{Rejection, Response, tp};
use crate::configs::{REMOTE_DELETE_ON_DISABLE, REMOTE_STORAGE_ENABLE, invalid, is_set, is_tiered};
use crate::image::{Delta, Image, Topic, TopicConfigs};
use crate::tier::{DeletedTier, MAX_TIER_BYTES, RemoteLog, TierCommand};
use std::sync::Arc;
use strandline_record::{LeaderEpoch, Offset, TierId, TopicId, TopicPartition};

pub(super) fn decide(image: &mut Image, command: &TierCommand, delta: &mut Delta) -> CommandResult {
    match *command {
        TierCommand::AddRemote { tp, tier, leader_epoch, after, run, ref epochs } => {
            let mut log = current(image, tp, tier, leader_epoch)?;
            if after != log.end() || run.name.epoch != leader_epoch {
                return Err(Rejection::Invalid(format!(
                    "an upload of epoch {} after offset {after} does not fit epoch {leader_epoch} and the \
                     remote end {}",
                    run.name.epoch,
                    log.end()
                )));
            }
            log.add(run, epochs).map_err(Rejection::Invalid)?;
            put(image, tp, log, delta);
        }
        TierCommand::TrimRemote { tp, tier, leader_epoch, start, first } => {
            let mut log = current(image, tp, tier, leader_epoch)?;
            log.trim(start, first);
            put(image, tp, log, delta);
        }
        TierCommand::DateRemote { tp, tier, leader_epoch, end, time_ms } => {
            let mut log = current(image, tp, tier, leader_epoch)?;
            log.date(end, time_ms);
            put(image, tp, log, delta);
        }
        TierCommand::RewindRemote { tp, tier, leader_epoch, end } => {
            let mut log = current(image, tp, tier, leader_epoch)?;
            let is_late = log.runs.last().is_some_and(|run| run.name.epoch == leader_epoch && run.end > end);
            if image.links.rewind(tp).is_none() || is_late || end < Offset::ZERO {
                return Err(Rejection::Invalid(format!("no rewind of {tp} to offset {end} is under way")));
            }
            log.cut(end);
            put(image, tp, log, delta);
        }
        TierCommand::SetBucket { id } => {
            if image.tiers.bucket.is_some_and(|agreed| agreed != id) && !image.tiers.logs.is_empty() {
                return Err(Rejection::Invalid(
                    "the bucket cannot change while topics are tiered".to_owned(),
                ));
            }
            image.tiers.bucket = Some(id);
            delta.tiers = true;
        }
        TierCommand::AgeDeletedTiers { ref ages } => {
            for &(topic, tier, age_ms) in ages {
                if let Some(deleted) = image.tiers.deleted.get_mut(&(topic, tier)) {
                    deleted.age_ms = deleted.age_ms.max(age_ms);
                    delta.tiers = true;
                }
            }
        }
        TierCommand::ForgetTier { topic, tier } => {
            delta.tiers |= image.tiers.deleted.remove_mut(&(topic, tier));
        }
    }
    Ok(Response::Done)
}

/// Returns a copy of the remote log, if the proposer leads it.
fn current(
    image: &Image,
    tp: TopicPartition,
    tier: TierId,
    epoch: LeaderEpoch,
) -> Result<RemoteLog, Rejection> {
    let partition = existing_partition(image, tp)?;
    let log = image.remote_log(tp).filter(|log| log.tier == tier && partition.leader_epoch == epoch);
    log.map(|log| RemoteLog::clone(log)).ok_or_else(|| stale(partition))
}

fn put(image: &mut Image, tp: TopicPartition, log: RemoteLog, delta: &mut Delta) {
    image.tiers.logs.insert_mut(tp, Arc::new(log));
    delta.partitions.insert(tp);
}

/// Checks whether a topic, which need not exist yet, may begin or end its tiering by getting these settings.
pub(super) fn check_change(image: &Image, id: TopicId, next: &TopicConfigs) -> Result<(), Rejection> {
    let logs = || image.tiers.logs.range(tp(id, 0)..=tp(id, i32::MAX)).map(|(_, log)| log);
    let reason = match (logs().next().is_some(), is_tiered(next)) {
        (false, true) if image.tiers.bytes() > MAX_TIER_BYTES => format!(
            "the metadata of tiered topics exceeds {} MiB; lower their retention, or delete some",
            MAX_TIER_BYTES >> 20
        ),
        (true, false)
            if !is_set(next, REMOTE_DELETE_ON_DISABLE) && logs().any(|log| !log.runs.is_empty()) =>
        {
            format!(
                "disabling it deletes the topic's records in the bucket; set {REMOTE_DELETE_ON_DISABLE}=true \
                 to allow that, or remote.log.copy.disable=true to keep them and only stop uploads"
            )
        }
        _ => return Ok(()),
    };
    Err(invalid(REMOTE_STORAGE_ENABLE, reason))
}

/// Gives each partition of a tiered topic a remote log, and removes those of another topic.
pub(super) fn follow_topic(image: &mut Image, topic: &Topic, delta: &mut Delta) {
    if !is_tiered(&topic.configs) {
        return end_tier(image, topic, delta);
    }
    let tier = image.remote_log(tp(topic.id, 0)).map_or(TierId(image.index), |log| log.tier);
    // The parts of a batch share an index, so a tier may have begun and ended under this id, without objects.
    delta.tiers |= image.tiers.deleted.remove_mut(&(topic.id, tier));
    for tp in (0..topic.partitions).map(|number| tp(topic.id, number)) {
        if image.remote_log(tp).is_none() {
            put(image, tp, RemoteLog::new(tier), delta);
        }
    }
}

/// Replaces a topic's remote logs by a [`DeletedTier`]. Even without runs, there may be objects.
pub(super) fn end_tier(image: &mut Image, topic: &Topic, delta: &mut Delta) {
    let Some(tier) = image.remote_log(tp(topic.id, 0)).map(|log| log.tier) else { return };
    for tp in (0..topic.partitions).map(|number| tp(topic.id, number)) {
        image.tiers.logs.remove_mut(&tp);
        delta.partitions.insert(tp);
    }
    let deleted = DeletedTier { name: topic.name.clone(), age_ms: 0 };
    image.tiers.deleted.insert_mut((topic.id, tier), deleted);
    delta.tiers = true;
}
