//! RewindPartition and EndRewind.

use super::topics;
use crate::command::{Rejection, Response};
use crate::image::{CommittedOffset, Delta, Image};
use crate::links::Rewind;
use crate::machine::store::{CommandResult, find_partition, put_partition, stale};
use crate::machine::{election, offsets, share, transactions};
use strandline_record::{LeaderEpoch, Offset, TopicPartition};

pub(in crate::machine) fn rewind(
    image: &mut Image,
    tp: TopicPartition,
    leader_epoch: LeaderEpoch,
    offset: Offset,
    delta: &mut Delta,
) -> CommandResult {
    let mut partition = find_partition(image, tp)?;
    // A topic that has opened before its log was copied up to a rewind again ends below it.
    if image.links.rewind(tp).is_none_or(|pending| offset >= pending.offset) {
        topics::check_pulls(image, tp.topic)?;
    }
    if partition.leader_epoch != leader_epoch {
        return Err(stale(&partition));
    }
    let leader = partition.leader.ok_or(Rejection::NoEligibleReplica)?;
    if offset < Offset::ZERO {
        return Err(Rejection::Invalid(format!("partition {tp} cannot be cut at offset {offset}")));
    }
    election::begin_new_history(&mut partition, leader);
    image.links.rewinds.insert_mut(tp, Rewind { leader_epoch: partition.leader_epoch, offset });
    delta.links.rewinds.insert(tp);
    // Commands that rest on the old log end are outdated now.
    let linked = image.links.topic(tp.topic).cloned();
    topics::put(image, tp.topic, linked.as_deref(), delta);
    lower_committed_offsets(image, tp, offset, delta);
    share::cut(image, tp, offset, delta);
    transactions::lower_pending(image, tp, offset, delta);
    Ok(Response::Partition(put_partition(image, tp, partition, delta)))
}

/// Moves groups back to the cut: the offsets above it will hold other records, which they have not read.
fn lower_committed_offsets(image: &mut Image, tp: TopicPartition, cut: Offset, delta: &mut Delta) {
    let before = image.clone();
    for group in before.groups_with_offsets() {
        if let Some(above) = before.committed_offset(group, tp).filter(|committed| committed.offset > cut) {
            let lowered = CommittedOffset { offset: cut, leader_epoch: None, ..above.clone() };
            offsets::store(image, group, tp, lowered, delta);
        }
    }
}

pub(in crate::machine) fn end_rewind(
    image: &mut Image,
    tp: TopicPartition,
    leader_epoch: LeaderEpoch,
    delta: &mut Delta,
) -> CommandResult {
    if image.links.rewind(tp).is_some_and(|rewind| rewind.leader_epoch == leader_epoch) {
        image.links.rewinds.remove_mut(&tp);
        delta.links.rewinds.insert(tp);
    }
    Ok(Response::Done)
}
