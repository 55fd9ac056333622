//! The leader's rules for transactions, and time-outs, against metadata that is agreed command by command.

use crate::common::{Cluster, tp};
use strandline_core::partition::transactions::*;
use strandline_core::transaction_timeouts::{ABORT_AGAIN_MS, Timeouts};
use strandline_metadata::transactions::TransactionFlow::{self, Explicit, Implicit};
use strandline_metadata::transactions::TransactionRejection::{Fenced, NotOpen, UnknownProducer};
use strandline_metadata::transactions::{ClosingTransaction, ProducerIdentity, Transactions};
use strandline_metadata::{Command, MetadataVersion, Response};
use strandline_record::TransactionOutcome::{self, Aborted, Committed};
use strandline_record::{Marker, Offset, ProducerEpoch, ProducerId, TransactionNumber};

const ID: &str = "billing";
const TIMEOUT_MS: u64 = 1_000;

/// A producer and its cluster.
struct Producer {
    cluster: Cluster,
    flow: TransactionFlow,
    identity: ProducerIdentity,
}

impl Producer {
    fn new(flow: TransactionFlow) -> Self {
        let mut cluster = Cluster::of(1);
        cluster.apply(Command::SetMetadataVersion { version: MetadataVersion::V6 });
        cluster.topic(&[&[1], &[1]], &[]);
        let identity = ProducerIdentity { id: ProducerId(-1), epoch: ProducerEpoch(-1) };
        let mut producer = Producer { cluster, flow, identity };
        let timeout_ms = TIMEOUT_MS as u32;
        producer.agree(Command::BeginProducer {
            id: ID.into(),
            timeout_ms,
            current: None,
            seen: u64::MAX,
            owner: 0,
        });
        producer
    }

    fn agree(&mut self, command: Command) {
        let (response, _) = self.cluster.apply(command);
        let Response::Transaction(reply) = response else { panic!("{response:?}") };
        self.identity = reply.identity;
    }

    /// Adds partition 0, and returns the identity of the transaction.
    fn open(&mut self) -> ProducerIdentity {
        let id = ID.into();
        let identity = self.identity;
        let flow = self.flow;
        let partitions = vec![tp(0)];
        self.agree(Command::AddToTransaction { id, identity, flow, partitions, seen: u64::MAX, now_ms: 0 });
        identity
    }

    fn end(&mut self, outcome: TransactionOutcome) -> ClosingTransaction {
        let id = ID.into();
        let identity = self.identity;
        let flow = self.flow;
        self.agree(Command::EndTransaction { id, identity, flow, outcome, seen: u64::MAX });
        self.agreed().closing(tp(0)).last().unwrap().clone()
    }

    /// Runs a transaction up to the confirmation of its marker.
    fn complete(&mut self, outcome: TransactionOutcome) -> ProducerIdentity {
        let identity = self.open();
        let markers = vec![self.end(outcome).written(tp(0))];
        self.cluster.apply(Command::MarkersWritten { markers });
        identity
    }

    fn agreed(&self) -> &Transactions {
        &self.cluster.image.transactions
    }

    fn sweep(&self, logged: LoggedProducer) -> Option<(TransactionOutcome, u32)> {
        sweep(self.agreed(), tp(0), self.identity.id, logged).map(|marker| (marker.outcome, marker.number.0))
    }
}

fn logged(epoch: i16, open: Option<i64>, last_ended: Option<(u32, i64)>) -> LoggedProducer {
    LoggedProducer {
        epoch: ProducerEpoch(epoch),
        open: open.map(Offset),
        last_ended: last_ended.map(|(number, offset)| (TransactionNumber(number), Offset(offset))),
    }
}

#[test]
fn a_batch_needs_the_open_transaction_of_its_own_id_epoch_and_partition() {
    for (flow, after_end) in [(Explicit, NotOpen), (Implicit, Fenced)] {
        let mut producer = Producer::new(flow);
        let identity = producer.identity;
        assert_eq!(check_batch(producer.agreed(), tp(0), (ID, identity), None), Err(NotOpen));
        producer.open();
        let check = |number, id, logged| check_batch(producer.agreed(), tp(number), (id, identity), logged);
        assert_eq!(check(0, ID, None), Ok(()));
        assert_eq!(check(0, ID, Some(logged(0, Some(5), Some((0, 4))))), Ok(()));
        assert_eq!(check(1, ID, None), Err(NotOpen));
        assert_eq!(check(0, "other", None), Err(UnknownProducer));
        assert_eq!(check(0, ID, Some(logged(0, None, Some((1, 4))))), Err(NotOpen), "no marker would end it");
        producer.end(Committed);
        assert_eq!(check_batch(producer.agreed(), tp(0), (ID, identity), None), Err(after_end));
    }
}

#[test]
fn a_marker_is_written_unless_the_log_shows_that_it_has_been() {
    let mut producer = Producer::new(Implicit);
    producer.complete(Aborted);
    let identity = producer.open();
    let closing = producer.end(Committed);
    let epoch = ProducerEpoch(2);
    let number = TransactionNumber(2);
    let missing = MarkerState::Missing(Marker { producer: identity.id, epoch, outcome: Committed, number });
    for (log, state) in [
        (None, missing),
        (Some(logged(1, Some(5), Some((1, 4)))), missing),
        (Some(logged(1, None, Some((u32::MAX, 4)))), missing),
        (Some(logged(2, None, Some((2, 6)))), MarkerState::Written(Offset(6))),
        (Some(logged(3, None, Some((3, 8)))), MarkerState::Written(Offset(8))),
        // The log forgot the producer between the marker and the next transaction.
        (Some(logged(2, Some(7), None)), MarkerState::Written(Offset(7))),
    ] {
        assert_eq!(marker_state(&closing, log), state, "{log:?}");
    }
}

#[test]
fn a_marker_is_confirmed_once_when_the_high_watermark_has_passed_it() {
    let mut producer = Producer::new(Explicit);
    let mut markers = Markers::default();
    producer.open();
    let first = producer.end(Committed);
    markers.add(tp(0), &first, Offset(5));
    assert_eq!(markers.next_confirmation(Offset(5)), None);
    let confirmation = Confirmation { marker: first.written(tp(0)), is_awaited: true };
    assert_eq!(markers.next_confirmation(Offset(6)), Some(confirmation));
    assert_eq!(markers.next_confirmation(Offset(6)), None);
    markers.forget_confirmed(producer.agreed(), tp(0));
    assert_eq!((markers.has(&first), markers.oldest()), (true, Some(Offset(5))));

    producer.cluster.apply(Command::MarkersWritten { markers: vec![confirmation.marker] });
    producer.open();
    let second = producer.end(Aborted);
    assert!(!markers.has(&second), "the same identity, with another number");
    producer.cluster.apply(Command::MarkersWritten { markers: vec![second.written(tp(0))] });
    markers.forget_confirmed(producer.agreed(), tp(0));
    assert!(!markers.has(&first));
}

#[test]
fn the_sweep_leaves_open_and_closing_transactions_alone() {
    for flow in [Explicit, Implicit] {
        let mut producer = Producer::new(flow);
        producer.open();
        assert_eq!(producer.sweep(logged(0, Some(0), None)), None);
        producer.end(Committed);
        assert_eq!(producer.sweep(logged(0, Some(0), None)), None);
        assert_eq!(producer.sweep(logged(7, None, None)), None);
    }
}

#[test]
fn the_sweep_commits_only_with_proof() {
    let mut implicit = Producer::new(Implicit);
    implicit.complete(Committed);
    assert_eq!(implicit.sweep(logged(0, Some(0), None)), Some((Committed, 1)));
    implicit.complete(Committed);
    assert_eq!(implicit.sweep(logged(0, Some(0), None)), Some((Aborted, 2)));

    let mut explicit = Producer::new(Explicit);
    explicit.complete(Aborted);
    explicit.complete(Committed);
    assert_eq!(explicit.sweep(logged(0, Some(2), Some((1, 1)))), Some((Committed, 2)));
    assert_eq!(explicit.sweep(logged(0, Some(0), None)), Some((Aborted, 2)), "it may be the first one");

    let unknown = sweep(explicit.agreed(), tp(0), ProducerId(99), logged(3, Some(0), Some((4, 0)))).unwrap();
    assert_eq!(
        (unknown.outcome, unknown.epoch, unknown.number),
        (Aborted, ProducerEpoch(3), TransactionNumber(5))
    );
}

#[test]
fn a_swept_transaction_does_not_take_the_number_of_a_later_one() {
    let mut producer = Producer::new(Implicit);
    producer.complete(Aborted);
    producer.open();
    assert_eq!(producer.sweep(logged(0, Some(0), None)), Some((Aborted, 1)));
    let closing = producer.end(Committed);
    assert_eq!(producer.sweep(logged(0, Some(0), None)), Some((Aborted, 1)));
    assert!(matches!(marker_state(&closing, Some(logged(0, None, Some((1, 1))))), MarkerState::Missing(_)));
}

#[test]
fn the_coordinator_aborts_after_the_timeout_and_tries_again() {
    let mut producer = Producer::new(Implicit);
    let mut timeouts = Timeouts::default();
    producer.open();
    let mut aborts = |now_ms| timeouts.check(producer.agreed(), |_| true, now_ms).aborts;
    assert_eq!((aborts(100).len(), aborts(99 + TIMEOUT_MS).len()), (0, 0));
    assert_eq!((aborts(100 + TIMEOUT_MS).len(), aborts(101 + TIMEOUT_MS).len()), (1, 0));
    let again = aborts(100 + TIMEOUT_MS + ABORT_AGAIN_MS).pop().unwrap();
    producer.agree(again);
    assert_eq!(producer.agreed().closing(tp(0)).next().unwrap().outcome, Aborted);
    assert_eq!(timeouts.check(producer.agreed(), |_| true, 60_000), Default::default());
}

#[test]
fn each_transaction_has_its_own_time_and_other_nodes_abort_later() {
    let mut producer = Producer::new(Implicit);
    let mut timeouts = Timeouts::default();
    producer.open();
    timeouts.check(producer.agreed(), |_| false, 0);
    producer.end(Committed);
    producer.open();
    let mut check = |now_ms| {
        let check = timeouts.check(producer.agreed(), |_| false, now_ms);
        (check.aborts.len(), check.oldest_ms, check.overdue_ms)
    };
    assert_eq!(check(2_000), (0, 0, 0));
    assert_eq!(check(4_000), (0, 2_000, 1_000));
    assert_eq!(check(8_000), (1, 6_000, 5_000));
}

#[test]
fn a_restarted_node_counts_on_from_the_stored_age_of_the_same_transaction() {
    let mut producer = Producer::new(Explicit);
    let mut timeouts = Timeouts::default();
    producer.open();
    assert_eq!(timeouts.check(producer.agreed(), |_| false, 0).ages, []);
    let store = Command::AgeTransactions { ages: timeouts.check(producer.agreed(), |_| false, 3_000).ages };
    producer.cluster.apply(store.clone());
    let mut restarted = Timeouts::default();
    assert_eq!(restarted.check(producer.agreed(), |_| true, 0).aborts.len(), 1);
    assert_eq!(restarted.check(producer.agreed(), |_| true, 500).oldest_ms, 3_500);
    producer.complete(Committed);
    producer.open();
    producer.cluster.apply(store);
    assert_eq!(restarted.check(producer.agreed(), |_| true, 600), Default::default());
}

#[test]
fn batches_from_before_an_unclean_election_join_no_later_transaction() {
    let swept = |producer: &Producer, last_ended| {
        let marker = sweep_after_election(
            producer.agreed(),
            tp(0),
            producer.identity.id,
            logged(0, Some(5), last_ended),
        );
        marker.map(|marker| (marker.outcome, marker.number.0))
    };
    let mut producer = Producer::new(Explicit);
    producer.complete(Aborted);
    producer.open();
    assert_eq!(swept(&producer, None), Some((Aborted, 1)));
    producer.end(Committed);
    assert_eq!(swept(&producer, None), Some((Aborted, 1)));
    assert_eq!(swept(&producer, Some((1, 4))), None, "the log proves that they are the second one's");
}
