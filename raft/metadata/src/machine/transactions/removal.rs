//! Removal of idle ids, by age (ExpireTransactionalIds) or for room, and of deleted topics.
//!
//! Idle ids have nothing open or closing. They are dropped beyond `transaction.max.bytes`, because Kafka Streams and
//! Flink keep making new ones. If that is not enough, new ids, partitions and offsets are refused; an end needs no
//! room. Ids are ranked by user and series, since a connection would identify only one producer. An id counts 640 bytes
//! and its length, so by default the list of all ids fits into one message of the SDK.
//!
//! The running time by which ids expire is counted only while there are ids. The transactions of a deleted topic go on
//! without it.

use super::put;
use crate::command::{Rejection, Response};
use crate::image::{Delta, Image};
use crate::machine::store::CommandResult;
use crate::transactions::{IdleId, TransactionRejection, Transactions};
use crate::version::TRANSACTION_LIMITS_SINCE;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline_record::{TopicId, TopicPartition};

/// Most ids that one command lets expire, because other commands wait for it. The next one removes the rest.
const MAX_EXPIRED: usize = 10_000;
/// Most ids that one command drops for room. No command needs as many, unless the limit was lowered.
const MAX_DROPPED: usize = 65_536;
/// At least one in so many idle ids is dropped at a time, because choosing them walks all.
const DROPPED_SHARE: usize = 64;

pub(in crate::machine) fn expire(
    image: &mut Image,
    clock_ms: u64,
    elapsed_ms: u64,
    expiration_ms: u64,
    delta: &mut Delta,
) -> CommandResult {
    let until = image.transaction_clock.count(clock_ms, elapsed_ms, image.index, expiration_ms)?;
    let old = image.transactions.idle().take_while(|idle| Some(idle.used) <= until).take(MAX_EXPIRED);
    for id in old.map(|idle| idle.id.clone()).collect::<Vec<_>>() {
        remove(image, id, delta);
    }
    Ok(Response::Done)
}

/// Checks that `more` bytes for `id` fit once other idle ids are dropped.
pub(super) fn check_room(image: &Image, id: &Arc<str>, more: u64) -> Result<(), Rejection> {
    let fits = |used: u64| used + more <= image.transaction_limit.max_bytes;
    if fits(image.transactions.bytes()) || fits(image.transactions.bytes_in_use(id)) {
        return Ok(());
    }
    Err(TransactionRejection::Full.into())
}

/// Drops idle ids other than `kept` until the limit holds.
pub(super) fn make_room(image: &mut Image, kept: &Arc<str>, delta: &mut Delta) {
    let fits = |image: &Image| image.transactions.bytes() <= image.transaction_limit.max_bytes;
    if fits(image) {
        return;
    }
    let before = image.transactions.clone();
    let mut idle = before.idle().filter(|idle| idle.id != *kept);
    if image.metadata_version < TRANSACTION_LIMITS_SINCE {
        while let Some(oldest) = idle.next().filter(|_| !fits(image)) {
            remove(image, oldest.id.clone(), delta);
        }
        return;
    }
    let ranked = in_dropping_order(idle.collect());
    if let Some(first) = ranked.first() {
        image.transaction_limit.example = Some(first.id.clone());
    }
    for (count, idle) in ranked.iter().enumerate().take(MAX_DROPPED) {
        if fits(image) && count >= ranked.len() / DROPPED_SHARE {
            break;
        }
        remove(image, idle.id.clone(), delta);
        image.transaction_limit.dropped += 1;
    }
}

/// Orders ids, given longest idle first, so that each is the oldest one of the largest series of the user with the most
/// memory, among those that are left. A series is a user's ids that are equal up to their first digit, as those are
/// that one application generates.
fn in_dropping_order(ids: Vec<&IdleId>) -> Vec<&IdleId> {
    let mut series: BTreeMap<(u64, &str), u64> = BTreeMap::new();
    let mut ranked = Vec::with_capacity(ids.len());
    for idle in ids.into_iter().rev() {
        let stem = idle.id.split(|c: char| c.is_ascii_digit()).next().unwrap_or_default();
        let count = series.entry((idle.owner, stem)).or_default();
        *count += 1;
        ranked.push((*count, idle));
    }
    // The sorts are stable, so every node gets the same order.
    ranked.sort_by_key(|(count, _)| *count);
    let mut users: BTreeMap<u64, u64> = BTreeMap::new();
    for (rank, idle) in &mut ranked {
        let bytes = users.entry(idle.owner).or_default();
        *bytes += Transactions::id_bytes(&idle.id);
        *rank = *bytes;
    }
    ranked.sort_by_key(|(bytes, idle)| (Reverse(*bytes), idle.used));
    ranked.into_iter().map(|(_, idle)| idle).collect()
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
