//! AddTransactionOffsets, and the rules between pending and committed offsets.
//!
//! Of two offsets for one group and partition, the one that was sent later holds, whichever is decided first. So a
//! commit removes the pending offsets that were sent before it.
//!
//! That holds as far as the commit's node has seen them. A deletion does the same, and reads Raft's index first. A
//! plain commit saves that round, so a pending offset that its node has not applied yet counts as the later one.
//!
//! A group with pending offsets does not expire, nor does an offset that a pending one would replace. The age of an
//! offset counts from the end of its transaction. A producer that names no member may commit for a group with members.
//! KIP-1251 does not apply to plain commits: their clients repeat them, and a late one could replace a newer offset.

use super::{Sender, opened, put, removal, reply};
use crate::command::{CommitMember, ProposalOrder, Rejection};
use crate::image::{CommitOrigin, CommittedOffset, Delta, Image};
use crate::machine::order::{is_newer, origin};
use crate::machine::store::CommandResult;
use crate::machine::{groups, offsets};
use crate::transactions::{
    OpenTransaction, PendingOffset, TransactionFlow, TransactionRejection, Transactions,
};
use std::sync::Arc;
use strandline_record::{Offset, TopicPartition, TransactionOutcome};

pub(in crate::machine) fn add_offsets(
    image: &mut Image,
    sender: Sender<'_>,
    (group, member): (&Arc<str>, Option<&CommitMember>),
    offsets: &[(TopicPartition, CommittedOffset)],
    wall_ms: i64,
    order: Option<&ProposalOrder>,
    delta: &mut Delta,
) -> CommandResult {
    let Sender { id, identity, flow } = sender;
    let producer = image.transactions.held_by(id, identity)?;
    if flow == TransactionFlow::Explicit {
        // The proposer may have taken the request during the transaction before this one.
        if let (Some(order), Some(last)) = (order, producer.last)
            && last.identity == identity
            && last.index > order.seen
        {
            return Err(Rejection::Outdated { seen: order.seen, changed: last.index });
        }
        if producer.open.is_none() {
            return Err(TransactionRejection::NotOpen.into());
        }
    }
    groups::check_group_id(group).map_err(Rejection::InvalidName)?;
    image.check_not_share_group(group)?;
    if let Some(member) = member {
        offsets::check_member(image, group, member, offsets)?;
    }
    offsets::check_offsets(image.metadata_version, offsets)?;
    let group = image.intern_group_id(group);
    let pending = |tp| Some(producer.open.as_ref()?.offsets.get(&(group.clone(), tp))?.origin);
    let replaced = offsets::replaced_by_newer(offsets, order, pending)?;
    offsets::check_capacity(image, &group, offsets)?;
    let more = offsets.iter().map(|(_, offset)| Transactions::offset_bytes(&group, offset)).sum();
    removal::check_room(image, id, more)?;

    let id = &image.transactions.intern(id);
    let mut producer = producer.clone();
    let open = opened(&mut producer, flow, wall_ms);
    let origin = CommitOrigin { index: image.index, ..origin(image, order) };
    for (tp, offset) in offsets {
        if !image.partitions.contains_key(tp) || replaced.contains(tp) {
            continue;
        }
        let key = (group.clone(), *tp);
        if let Some(before) = open.offsets.get(&key) {
            image.transactions.unlist_pending(id, &key, before);
        }
        let offset = CommittedOffset { origin: CommitOrigin::default(), ..offset.clone() };
        let pending = PendingOffset { offset, origin };
        image.transactions.list_pending(id, &key, &pending);
        open.offsets.insert_mut(key, pending);
    }
    put(image, id, producer, delta);
    removal::make_room(image, id, delta);
    reply(image, identity, None)
}

/// Commits or drops the offsets of a transaction that ends.
pub(super) fn settle(
    image: &mut Image,
    id: &Arc<str>,
    open: &OpenTransaction,
    outcome: TransactionOutcome,
    delta: &mut Delta,
) {
    for (key, pending) in &open.offsets {
        image.transactions.unlist_pending(id, key, pending);
        if outcome == TransactionOutcome::Committed {
            let (group, tp) = key;
            // Its age counts from now, and a commit whose proposer has not seen this end is late.
            let origin = CommitOrigin { index: image.index, ..pending.origin };
            offsets::store(image, group, *tp, CommittedOffset { origin, ..pending.offset.clone() }, delta);
            drop_pending(image, group, *tp, |other| other.index < pending.origin.index, delta);
        }
    }
}

/// Removes the pending offsets that a plain commit or a deletion replaces: all but those that are newer than it.
pub(in crate::machine) fn supersede_pending(
    image: &mut Image,
    group: &Arc<str>,
    tp: TopicPartition,
    order: Option<&ProposalOrder>,
    delta: &mut Delta,
) {
    drop_pending(image, group, tp, |pending| order.is_none_or(|order| !is_newer(pending, order)), delta);
}

/// Lowers the pending offsets of a partition to the offset at which its log is cut.
pub(in crate::machine) fn lower_pending(
    image: &mut Image,
    tp: TopicPartition,
    cut: Offset,
    delta: &mut Delta,
) {
    let before = image.transactions.clone();
    for (id, _, open) in before.open() {
        for (key, pending) in &open.offsets {
            if key.1 != tp || pending.offset.offset <= cut {
                continue;
            }
            let offset = CommittedOffset { offset: cut, leader_epoch: None, ..pending.offset.clone() };
            let mut producer = image.transactions.get(id).expect("a pending offset has a holder").clone();
            let open = producer.open.as_mut().expect("a pending offset has an open transaction");
            open.offsets.insert_mut(key.clone(), PendingOffset { offset, origin: pending.origin });
            put(image, id, producer, delta);
        }
    }
}

fn drop_pending(
    image: &mut Image,
    group: &Arc<str>,
    tp: TopicPartition,
    is_older: impl Fn(&CommitOrigin) -> bool,
    delta: &mut Delta,
) {
    let holders = image.transactions.pending_from(group, tp).take_while(|(other, _)| *other == tp);
    let holders: Vec<Arc<str>> = holders.map(|(_, id)| id.clone()).collect();
    for id in holders {
        let key = (group.clone(), tp);
        let mut producer = image.transactions.get(&id).expect("a pending offset has a holder").clone();
        let open = producer.open.as_mut().expect("a pending offset has an open transaction");
        if is_older(&open.offsets[&key].origin) {
            image.transactions.unlist_pending(&id, &key, &open.offsets[&key]);
            open.offsets.remove_mut(&key);
            put(image, &id, producer, delta);
        }
    }
}
