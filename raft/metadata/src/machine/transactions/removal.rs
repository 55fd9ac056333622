//! Removal of idle ids, by age (ExpireTransactionalIds) or for room, and of deleted topics.

use super::put;
use crate::command::{Rejection, Response};
use crate::image::{Delta, Image};
use crate::machine::store::Applied;
use crate::transactions::{MAX_TRANSACTION_BYTES, TransactionRejection};
use std::sync::Arc;
use strandline_record::{TopicId, TopicPartition};

/// Most ids that one command lets expire, because other commands wait for it. The next one removes the rest.
const MAX_EXPIRED: usize = 10_000;

pub(in crate::machine) fn expire(
    image: &mut Image,
    clock_ms: u64,
    elapsed_ms: u64,
    expiration_ms: u64,
    delta: &mut Delta,
) -> Applied {
    let until = image.transaction_clock.count(clock_ms, elapsed_ms, image.index, expiration_ms)?;
    let old = image.transactions.idle().take_while(|(used, _)| Some(*used) <= until).take(MAX_EXPIRED);
    for id in old.map(|(_, id)| id.clone()).collect::<Vec<_>>() {
        remove(image, id, delta);
    }
    Ok(Response::Done)
}

/// Checks that `more` bytes for `id` fit once other idle ids are dropped.
pub(super) fn check_room(image: &Image, id: &Arc<str>, more: u64) -> Result<(), Rejection> {
    let fits = |used: u64| used + more <= MAX_TRANSACTION_BYTES;
    if fits(image.transactions.bytes()) || fits(image.transactions.bytes_in_use(id)) {
        return Ok(());
    }
    Err(TransactionRejection::Full.into())
}

/// Drops idle ids other than `kept`, longest idle first, until the limit holds.
pub(super) fn make_room(image: &mut Image, kept: &Arc<str>, delta: &mut Delta) {
    while image.transactions.bytes() > MAX_TRANSACTION_BYTES {
        let Some((_, id)) = image.transactions.idle().find(|(_, id)| id != kept).cloned() else { return };
        remove(image, id, delta);
    }
}

fn remove(image: &mut Image, id: Arc<str>, delta: &mut Delta) {
    image.transactions.remove_idle(&id);
    delta.transactions.ids.insert(id);
}

/// Removes the partitions and offsets of a deleted topic from all transactions, which go on without them.
pub(in crate::machine) fn remove_topic(image: &mut Image, topic: TopicId, delta: &mut Delta) {
    let before = image.transactions.clone();
    let is_deleted = |tp: &TopicPartition| tp.topic == topic;
    for (tp, closing) in before.all_closing().filter(|(tp, _)| is_deleted(tp)) {
        image.transactions.remove_closing(tp, closing.identity);
        delta.transactions.closing.insert(tp);
    }
    for (id, producer, open) in before.open() {
        let mut rest = open.clone();
        for tp in open.partitions.iter().filter(|tp| is_deleted(tp)) {
            rest.partitions.remove_mut(tp);
        }
        for (key, pending) in open.offsets.iter().filter(|((_, tp), _)| is_deleted(tp)) {
            image.transactions.unlist_pending(id, key, pending);
            rest.offsets.remove_mut(key);
        }
        if (rest.partitions.size(), rest.offsets.size()) != (open.partitions.size(), open.offsets.size()) {
            let mut producer = producer.clone();
            producer.open = Some(rest);
            put(image, id, producer, delta);
        }
    }
}
