//! The commands about transactions. [`Command`](crate::Command) documents their preconditions and responses.
//!
//! Each command checks everything first and then changes the image, at a cost in proportion to the partitions and
//! offsets of its own transaction.
//!
//! Any command may be applied twice, or after its client has given up and continued elsewhere:
//!
//! | Command | Danger | Rule |
//! |---|---|---|
//! | `BeginProducer` with an identity | a repetition fences its own sender (KAFKA-13412) | the previous identity gets the present one, and nothing changes |
//! | `BeginProducer` without one | a late proposal fences the producer that has begun since | refused if a producer has begun after the proposer's image |
//! | any of the implicit flow | it joins or ends the next transaction | that one has another epoch; a repeated end gets the first response |
//! | explicit `AddToTransaction`, `EndTransaction` | it ends the next transaction with half of its records (KAFKA-17754) | the rule of `node/src/front/kafka/late_requests.rs` |
//! | explicit `AddTransactionOffsets` | it opens a transaction, or joins the next | refused if none is open, or if the proposer's image lacks the last end |
//! | `AddTransactionOffsets` | it replaces a newer offset | ordered as plain commits are |
//! | `AbortTransaction`, `MarkersWritten` | it concerns a later transaction | they name the number |

mod ending;
mod pending;
mod removal;

pub use ending::fence_all_producers;
pub(super) use ending::{abort, abort_after_election, abort_in_topics, confirm_markers, end};
pub(super) use pending::{add_offsets, lower_pending, supersede_pending};
pub(super) use removal::{expire, remove_topic};

use super::store::CommandResult;
use crate::command::{Rejection, Response};
use crate::image::{Delta, Image};
use crate::transactions::{
    EndReason, EndedTransaction, OpenTransaction, ProducerExtras, ProducerIdentity, TransactionFlow,
    TransactionRejection, TransactionReply, TransactionalProducer, Transactions, check_transactional_id,
};
use std::collections::BTreeSet;
use std::sync::Arc;
use strandline_record::{ProducerEpoch, ProducerId, TopicPartition, TransactionNumber};

/// The producer that sent a command.
#[derive(Clone, Copy)]
pub(super) struct Sender<'a> {
    pub id: &'a Arc<str>,
    pub identity: ProducerIdentity,
    pub flow: TransactionFlow,
}

pub(super) fn begin(
    image: &mut Image,
    (id, owner): (&Arc<str>, u64),
    timeout_ms: u32,
    current: Option<ProducerIdentity>,
    seen: u64,
    delta: &mut Delta,
) -> CommandResult {
    check_transactional_id(id).map_err(Rejection::InvalidName)?;
    if timeout_ms == 0 {
        return Err(Rejection::Invalid("the timeout of a transaction must be above 0".to_owned()));
    }
    let id = &image.transactions.intern(id);
    let Some(mut producer) = image.transactions.get(id).cloned() else {
        return create(image, (id, owner), timeout_ms, current, delta);
    };
    match current {
        None if producer.begun > seen => return Err(Rejection::Outdated { seen, changed: producer.begun }),
        Some(current) if producer.previous == Some(current) => return reply(image, producer.identity, None),
        Some(current) if current != producer.identity => return Err(TransactionRejection::Fenced.into()),
        _ => {}
    }
    let next = ending::next_identity(image, producer.identity)?;
    let ended = ending::abort_open(image, id, &mut producer, EndReason::Fence, delta);
    producer.extras.owner = owner;
    let begun = image.index;
    let changed = image.index;
    let producer =
        TransactionalProducer { identity: next, previous: current, timeout_ms, begun, changed, ..producer };
    put(image, id, producer, delta);
    reply(image, next, ended)
}

fn create(
    image: &mut Image,
    (id, owner): (&Arc<str>, u64),
    timeout_ms: u32,
    current: Option<ProducerIdentity>,
    delta: &mut Delta,
) -> CommandResult {
    removal::check_room(image, id, Transactions::id_bytes(id))?;
    let identity = new_identity(image)?;
    let producer = TransactionalProducer {
        identity,
        // The caller may name any identity, also the one that it is about to get.
        previous: current.filter(|current| *current != identity),
        timeout_ms,
        last: None,
        open: None,
        begun: image.index,
        changed: image.index,
        extras: ProducerExtras { owner, age_ms: 0 },
    };
    put(image, id, producer, delta);
    removal::make_room(image, id, delta);
    reply(image, identity, None)
}

pub(super) fn add_partitions(
    image: &mut Image,
    sender: Sender<'_>,
    partitions: &[TopicPartition],
    seen: u64,
    wall_ms: i64,
    delta: &mut Delta,
) -> CommandResult {
    let Sender { id, identity, flow } = sender;
    let producer = image.transactions.held_by(id, identity)?;
    check_not_late(producer, flow, seen)?;
    let is_new = |tp: &&TopicPartition| producer.open_in(identity, **tp).is_none();
    let new: BTreeSet<TopicPartition> = partitions.iter().filter(is_new).copied().collect();
    new.iter().try_for_each(|tp| super::store::existing_partition(image, *tp).map(drop))?;
    new.iter().try_for_each(|tp| image.check_writable(tp.topic))?;
    if new.iter().any(|tp| image.transactions.awaits_marker(*tp, identity)) {
        return Err(TransactionRejection::MarkersPending { index: image.index }.into());
    }
    removal::check_room(image, id, Transactions::partition_bytes(new.len()))?;

    let mut producer = producer.clone();
    let open = opened(&mut producer, flow, wall_ms);
    new.into_iter().for_each(|tp| open.partitions.insert_mut(tp));
    if flow == TransactionFlow::Explicit {
        producer.changed = image.index;
    }
    let id = &image.transactions.intern(id);
    put(image, id, producer, delta);
    removal::make_room(image, id, delta);
    reply(image, identity, None)
}

pub(super) fn store_ages(
    image: &mut Image,
    ages: &[(ProducerId, TransactionNumber, u64)],
    delta: &mut Delta,
) -> CommandResult {
    for &(producer_id, number, age_ms) in ages {
        if let Some((id, producer)) = image.transactions.by_producer(producer_id)
            && producer.open.as_ref().is_some_and(|open| open.number == number)
            && producer.extras.age_ms < age_ms
        {
            let id = id.clone();
            let mut producer = producer.clone();
            producer.extras.age_ms = age_ms;
            put(image, &id, producer, delta);
        }
    }
    Ok(Response::Done)
}

/// Rejects an older client's request if the client has made another one through another connection since. The
/// requests of the implicit flow are told apart by their epochs.
fn check_not_late(
    producer: &TransactionalProducer,
    flow: TransactionFlow,
    seen: u64,
) -> Result<(), Rejection> {
    if flow == TransactionFlow::Explicit && producer.changed > seen {
        return Err(TransactionRejection::LateRequest { changed: producer.changed }.into());
    }
    Ok(())
}

/// The open transaction, which begins now if there is none.
fn opened(producer: &mut TransactionalProducer, flow: TransactionFlow, wall_ms: i64) -> &mut OpenTransaction {
    let number = producer.next_number();
    producer.open.get_or_insert_with(|| OpenTransaction {
        number,
        flow,
        started_at_ms: wall_ms,
        partitions: Default::default(),
        offsets: Default::default(),
    })
}

/// Allots a producer id that no log knows.
fn new_identity(image: &mut Image) -> Result<ProducerIdentity, Rejection> {
    let id = ProducerId(super::take_producer_ids(image, 1)?);
    Ok(ProducerIdentity { id, epoch: ProducerEpoch(0) })
}

fn put(image: &mut Image, id: &Arc<str>, producer: TransactionalProducer, delta: &mut Delta) {
    image.transactions.put(id, producer);
    delta.transactions.ids.insert(id.clone());
}

fn reply(image: &Image, identity: ProducerIdentity, ended: Option<EndedTransaction>) -> CommandResult {
    Ok(Response::Transaction(TransactionReply { identity, index: image.index, ended }))
}
