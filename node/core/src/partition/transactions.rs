//! The leader's rules for transactions: which batches it appends, and which markers it writes and confirms.
//! `sim/model/src/transactions.rs` checks rules 1 to 5 in all orders of two transactions and an election.
//!
//! The caller holds the partition's lock, and passes the transactions of its newest image, and only if that image has
//! the caller's leader epoch. Every batch and marker in the log was then written under this image or an older one, so
//! no rule needs to ask Raft whether the image is current.
//!
//! 1. The leader decides only with such an image. So a stale leader can only add to a transaction that a marker will
//!    still end.
//! 2. It appends a transactional batch only if the image shows the request's transactional id with that producer id,
//!    that epoch and this partition in an open transaction. A batch of version 2 first adds its partition, unless that
//!    is below `min.insync.replicas`, where no marker could be confirmed. For an older client's batch that the image
//!    refuses, the leader reads Raft's index once. The connection waits meanwhile, at most 3 s.
//! 3. Before a batch, it writes the missing markers of that producer.
//! 4. It writes a marker for each closing transaction, also for one without batches here, unless the log has a marker
//!    with that number or a later one, or an open batch of a later epoch. After a failed write it tries every 100 ms,
//!    and also while a damaged range may hide that marker.
//! 5. A marker is appended whatever `min.insync.replicas` says, and confirmed when the high watermark has passed it. A
//!    node's confirmations collect for 50 ms, unless an older client's next transaction waits for one.
//! 6. The *sweep* ends a transaction that is open in the log, but neither open nor closing in the image. It runs at the
//!    start of a leadership, every minute, and before each batch or marker of the producer. It commits only if the
//!    producer's last transaction is provably that one and was committed.
//!
//! Only a log that has lost a confirmed marker needs the sweep, as after an unclean election. Atomicity is then lost
//! with the records: the sweep aborts a committed transaction whose producer has ended another one since.
//!
//! An older client's batches must not get the outcome of its next transaction either. So from metadata version 8 on, an
//! unclean election aborts the partition's open transactions. The sweep also ends an older client's batches from before
//! the election, unless the number of its last marker in the log proves that they belong to the closing transaction.
//!
//! A commit does not check that the transaction's batches are replicated, so their acknowledgements always wait for all
//! in-sync replicas.

use std::collections::{BTreeMap, BTreeSet};
use strandline_metadata::transactions::{
    ClosingTransaction, ProducerIdentity, TransactionFlow, TransactionRejection, Transactions, WrittenMarker,
};
use strandline_record::{
    Marker, Offset, ProducerEpoch, ProducerId, TopicPartition, TransactionNumber, TransactionOutcome,
};

/// A log's knowledge of one producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LoggedProducer {
    /// Epoch of its newest batch or marker.
    pub epoch: ProducerEpoch,
    /// First offset of its transaction without a marker.
    pub open: Option<Offset>,
    /// Number and offset of its last marker.
    pub last_ended: Option<(TransactionNumber, Offset)>,
}

impl LoggedProducer {
    /// The offset of a marker with this number or a later one.
    fn marker_from(&self, number: TransactionNumber) -> Option<Offset> {
        self.last_ended.filter(|(last, _)| !number.is_after(*last)).map(|(_, offset)| offset)
    }
}

/// Checks that a transactional batch, sent in the name of `id`, belongs to a transaction that a marker in `tp` will
/// still end. The markers of the producer's earlier transactions must precede it.
pub fn check_batch(
    agreed: &Transactions,
    tp: TopicPartition,
    (id, identity): (&str, ProducerIdentity),
    logged: Option<LoggedProducer>,
) -> Result<(), TransactionRejection> {
    let open = agreed.held_by(id, identity)?.open_in(identity, tp).ok_or(TransactionRejection::NotOpen)?;
    match logged.and_then(|logged| logged.marker_from(open.number)) {
        Some(_) => Err(TransactionRejection::NotOpen),
        None => Ok(()),
    }
}

/// The state of an ended transaction's marker in a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MarkerState {
    /// The leader appends it, even if the transaction has no batch here.
    Missing(Marker),
    /// The log has it, at or before this offset.
    Written(Offset),
}

/// Looks for the marker of an ended transaction.
pub fn marker_state(closing: &ClosingTransaction, logged: Option<LoggedProducer>) -> MarkerState {
    let ClosingTransaction { identity, marker_epoch, number, outcome, .. } = *closing;
    // A follower may have forgotten the marker before it copied the next transaction, which a second one would end.
    let later_batch = |logged: LoggedProducer| logged.open.filter(|_| logged.epoch > identity.epoch);
    match logged.and_then(|logged| logged.marker_from(number).or_else(|| later_batch(logged))) {
        Some(offset) => MarkerState::Written(offset),
        None => MarkerState::Missing(Marker { producer: identity.id, epoch: marker_epoch, outcome, number }),
    }
}

/// Returns the marker for a transaction that is open in the log, but neither open nor closing in the image. The log
/// has then lost its marker, or the metadata has lost the transaction. It commits only if the image proves that.
pub fn sweep(
    agreed: &Transactions,
    tp: TopicPartition,
    producer: ProducerId,
    logged: LoggedProducer,
) -> Option<Marker> {
    logged.open?;
    let identity = ProducerIdentity { id: producer, epoch: logged.epoch };
    let holder = agreed.by_producer(producer).map(|(_, holder)| holder);
    if holder.is_some_and(|holder| holder.open_in(identity, tp).is_some())
        || agreed.awaits_marker(tp, identity)
    {
        return None;
    }
    Some(lost_marker(agreed, tp, producer, logged))
}

/// Like [`sweep`], for a transaction that began in the log before an unclean election. The log may have lost its
/// marker, so a later transaction with the same identity must not commit its batches.
pub fn sweep_after_election(
    agreed: &Transactions,
    tp: TopicPartition,
    producer: ProducerId,
    logged: LoggedProducer,
) -> Option<Marker> {
    logged.open?;
    let identity = ProducerIdentity { id: producer, epoch: logged.epoch };
    let open = agreed.by_producer(producer).and_then(|(_, holder)| holder.open_in(identity, tp));
    let open = open.filter(|open| open.flow == TransactionFlow::Explicit);
    let closing = agreed
        .closing_of_producer(tp, producer)
        .find(|closing| closing.identity == identity && closing.marker_epoch == identity.epoch);
    let after_log = logged.last_ended.map_or(TransactionNumber(1), |(number, _)| number.next());
    match open.map(|open| open.number).or(closing.map(|closing| closing.number)) {
        Some(number) if number != after_log => Some(lost_marker(agreed, tp, producer, logged)),
        _ => sweep(agreed, tp, producer, logged),
    }
}

fn lost_marker(
    agreed: &Transactions,
    tp: TopicPartition,
    producer: ProducerId,
    logged: LoggedProducer,
) -> Marker {
    let identity = ProducerIdentity { id: producer, epoch: logged.epoch };
    let last = agreed.by_producer(producer).and_then(|(_, holder)| holder.last);
    let after_log = logged.last_ended.map(|(number, _)| number.next());
    // Transactions of an older client share their identity, so only the numbers tell which one the log has.
    let is_last = |raised_epoch: bool, number| raised_epoch || after_log == Some(number);
    let outcome = match last {
        Some(last) if last.identity == identity && is_last(last.raised_epoch, last.number) => last.outcome,
        _ => TransactionOutcome::Aborted,
    };
    // The number must not stand for a transaction whose marker is still to come.
    let before_closing = agreed.closing_of_producer(tp, producer).next();
    let before_closing = before_closing.map(|closing| TransactionNumber(closing.number.0.wrapping_sub(1)));
    let number = before_closing.or(last.map(|last| last.number)).or(after_log).unwrap_or_default();
    Marker { producer, epoch: logged.epoch, outcome, number }
}

/// A marker below the high watermark, which the metadata may forget.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Confirmation {
    pub marker: WrittenMarker,
    /// Whether the producer keeps its epoch, so that its next transaction waits for this confirmation.
    pub is_awaited: bool,
}

/// The markers that one leadership has written or found, until the metadata has forgotten them. The closing
/// transactions of the partition bound their number.
#[derive(Debug, Default)]
pub struct Markers {
    in_log: BTreeMap<ProducerIdentity, (TransactionNumber, Offset)>,
    above_high_watermark: BTreeSet<(Offset, Confirmation)>,
}

impl Markers {
    /// Whether this leadership has dealt with the transaction's marker.
    pub fn has(&self, closing: &ClosingTransaction) -> bool {
        self.in_log.get(&closing.identity).is_some_and(|(number, _)| *number == closing.number)
    }

    /// Notes that the log has the transaction's marker at or before `offset`.
    pub fn add(&mut self, tp: TopicPartition, closing: &ClosingTransaction, offset: Offset) {
        self.in_log.insert(closing.identity, (closing.number, offset));
        let is_awaited = closing.marker_epoch == closing.identity.epoch;
        self.above_high_watermark.insert((offset, Confirmation { marker: closing.written(tp), is_awaited }));
    }

    /// Takes the next marker that the high watermark has passed. Each is returned once.
    pub fn next_confirmation(&mut self, high_watermark: Offset) -> Option<Confirmation> {
        self.above_high_watermark.first().filter(|(offset, _)| *offset < high_watermark)?;
        self.above_high_watermark.pop_first().map(|(_, confirmation)| confirmation)
    }

    /// Offset of the oldest marker that the metadata still waits for.
    pub fn oldest(&self) -> Option<Offset> {
        self.in_log.values().map(|(_, offset)| *offset).min()
    }

    /// Forgets the markers whose confirmation is agreed.
    pub fn forget_confirmed(&mut self, agreed: &Transactions, tp: TopicPartition) {
        self.in_log.retain(|identity, _| agreed.awaits_marker(tp, *identity));
    }
}
