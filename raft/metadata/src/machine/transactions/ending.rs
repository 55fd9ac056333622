//! EndTransaction, AbortTransaction and MarkersWritten.

use super::{Sender, check_not_late, new_identity, pending, put, reply};
use crate::command::{Rejection, Response};
use crate::image::{Delta, Image};
use crate::machine::store::CommandResult;
use crate::transactions::{
    ClosingTransaction, EndReason, EndedTransaction, MAX_PRODUCER_EPOCH, OpenTransaction, ProducerIdentity,
    TransactionFlow, TransactionRejection, TransactionalProducer, WrittenMarker,
};
use crate::version::ABORT_AFTER_ELECTION_SINCE;
use std::collections::BTreeSet;
use std::sync::Arc;
use strandline_record::{
    ProducerEpoch, ProducerId, TopicId, TopicPartition, TransactionNumber, TransactionOutcome,
};

/// Commits or aborts a producer's transaction. A repeated request with the same outcome succeeds without effect.
pub(in crate::machine) fn end(
    image: &mut Image,
    sender: Sender<'_>,
    outcome: TransactionOutcome,
    seen: u64,
    delta: &mut Delta,
) -> CommandResult {
    let Sender { id, identity, flow } = sender;
    let producer = image.transactions.get(id).ok_or(TransactionRejection::UnknownProducer)?;
    let own_last = producer.last.filter(|last| last.identity == identity);
    // The identity ended with the transaction, so this is a repetition, or the cluster was faster.
    if let Some(last) = own_last
        && last.raised_epoch
        && flow == TransactionFlow::Implicit
        && producer.previous == Some(identity)
    {
        if last.outcome == outcome {
            return reply(image, producer.identity, None);
        }
        return match last.reason {
            EndReason::Client => Err(TransactionRejection::OtherOutcome(last.outcome).into()),
            reason => Err(TransactionRejection::Aborted(reason).into()),
        };
    }
    producer.check_identity(identity)?;
    check_not_late(producer, flow, seen)?;

    let id = &image.transactions.intern(id);
    let mut producer = TransactionalProducer { changed: image.index, ..producer.clone() };
    let ended = match flow {
        TransactionFlow::Implicit => {
            let next = next_identity(image, identity)?;
            let ended = close(image, id, &mut producer, (outcome, EndReason::Client), true, delta);
            producer.identity = next;
            producer.previous = Some(identity);
            Some(ended)
        }
        TransactionFlow::Explicit if producer.open.is_some() => {
            Some(close(image, id, &mut producer, (outcome, EndReason::Client), false, delta))
        }
        TransactionFlow::Explicit => {
            if let Some(last) = own_last
                && last.outcome != outcome
            {
                return Err(TransactionRejection::OtherOutcome(last.outcome).into());
            }
            None
        }
    };
    let identity = producer.identity;
    put(image, id, producer, delta);
    reply(image, identity, ended)
}

pub(in crate::machine) fn abort(
    image: &mut Image,
    id: &Arc<str>,
    (producer_id, number): (ProducerId, TransactionNumber),
    reason: EndReason,
    delta: &mut Delta,
) -> CommandResult {
    if !matches!(reason, EndReason::Timeout | EndReason::Operator | EndReason::Election) {
        return Err(Rejection::Invalid(format!("'{}' is not a reason for this abort", reason.name())));
    }
    let is_meant = |producer: &&TransactionalProducer| {
        producer.identity.id == producer_id
            && producer.open.as_ref().is_some_and(|open| open.number == number)
    };
    let mut producer =
        image.transactions.get(id).filter(is_meant).ok_or(TransactionRejection::NotOpen)?.clone();
    let id = &image.transactions.intern(id);
    let next = next_identity(image, producer.identity)?;
    let ended = abort_open(image, id, &mut producer, reason, delta);
    (producer.identity, producer.previous) = (next, Some(producer.identity));
    put(image, id, producer, delta);
    reply(image, next, ended)
}

/// Aborts the open transactions that have a partition of these topics: all or none.
pub(in crate::machine) fn abort_in_topics(
    image: &mut Image,
    topics: &BTreeSet<TopicId>,
    delta: &mut Delta,
) -> Result<(), Rejection> {
    let is_affected = |open: &OpenTransaction| open.partitions.iter().any(|tp| topics.contains(&tp.topic));
    abort_all(image, &is_affected, EndReason::Operator, delta)
}

/// Aborts the open transactions of a partition that has an unclean election. Its log may lack their records, or the
/// markers between them and earlier transactions.
pub(in crate::machine) fn abort_after_election(
    image: &mut Image,
    tp: TopicPartition,
    delta: &mut Delta,
) -> Result<(), Rejection> {
    if image.metadata_version < ABORT_AFTER_ELECTION_SINCE {
        return Ok(());
    }
    abort_all(image, &|open| open.partitions.contains(&tp), EndReason::Election, delta)
}

fn abort_all(
    image: &mut Image,
    is_affected: &dyn Fn(&OpenTransaction) -> bool,
    reason: EndReason,
    delta: &mut Delta,
) -> Result<(), Rejection> {
    let mut next = image.clone();
    let mut changed = Delta::default();
    for (id, producer, open) in image.transactions.open() {
        if is_affected(open) {
            abort(&mut next, id, (producer.identity.id, open.number), reason, &mut changed)?;
        }
    }
    *image = next;
    delta.merge(changed);
    Ok(())
}

pub(in crate::machine) fn confirm_markers(
    image: &mut Image,
    markers: &[WrittenMarker],
    delta: &mut Delta,
) -> CommandResult {
    for &WrittenMarker { tp, identity, number } in markers {
        // A late copy must not confirm the marker of an older client's next transaction, which has the same identity.
        if image.transactions.closing_entry(tp, identity).is_some_and(|closing| closing.number.0 == number) {
            image.transactions.remove_closing(tp, identity);
            delta.transactions.closing.insert(tp);
        }
    }
    Ok(Response::Done)
}

/// Aborts all open transactions and gives every transactional id a new producer id, for a cluster that continues from
/// an old copy of its metadata: the logs may know later epochs and numbers of the old producer ids than the copy.
pub fn fence_all_producers(image: &mut Image) -> Result<(), Rejection> {
    let delta = &mut Delta::default();
    for (id, producer) in image.transactions.clone().iter() {
        let identity = new_identity(image)?;
        let mut producer = producer.clone();
        abort_open(image, id, &mut producer, EndReason::Fence, delta);
        let begun = image.index;
        let changed = image.index;
        put(image, id, TransactionalProducer { identity, previous: None, begun, changed, ..producer }, delta);
    }
    Ok(())
}

/// The next epoch, or a new producer id when the epochs are used up. This is the last step of a command that may fail.
pub(super) fn next_identity(
    image: &mut Image,
    identity: ProducerIdentity,
) -> Result<ProducerIdentity, Rejection> {
    if identity.epoch >= MAX_PRODUCER_EPOCH {
        return new_identity(image);
    }
    Ok(ProducerIdentity { epoch: ProducerEpoch(identity.epoch.0 + 1), ..identity })
}

/// Aborts the open transaction, if there is one. The caller gives the producer another identity.
pub(super) fn abort_open(
    image: &mut Image,
    id: &Arc<str>,
    producer: &mut TransactionalProducer,
    reason: EndReason,
    delta: &mut Delta,
) -> Option<EndedTransaction> {
    let is_open = producer.open.is_some();
    is_open.then(|| close(image, id, producer, (TransactionOutcome::Aborted, reason), true, delta))
}

/// Ends the open transaction, or an empty one: decides its offsets, and orders its markers. The caller stores
/// `producer`.
fn close(
    image: &mut Image,
    id: &Arc<str>,
    producer: &mut TransactionalProducer,
    (outcome, reason): (TransactionOutcome, EndReason),
    raised_epoch: bool,
    delta: &mut Delta,
) -> EndedTransaction {
    let identity = producer.identity;
    let number = producer.next_number();
    if let Some(open) = producer.open.take() {
        producer.extras.age_ms = 0;
        pending::settle(image, id, &open, outcome, delta);
        let marker_epoch = ProducerEpoch(identity.epoch.0 + i16::from(raised_epoch));
        for tp in &open.partitions {
            let closing =
                ClosingTransaction { transactional_id: id.clone(), identity, marker_epoch, number, outcome };
            image.transactions.put_closing(*tp, closing);
            delta.transactions.closing.insert(*tp);
        }
    }
    *producer.last.insert(EndedTransaction {
        identity,
        number,
        outcome,
        reason,
        raised_epoch,
        index: image.index,
    })
}
