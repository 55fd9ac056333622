//! Limits that the tests of whole logs do not reach.

use super::*;
use crate::log::testing::batch_of;
use crate::producers::Producers;
use strandline_record::{BatchBuilder, ProducerEpoch, ProducerStamp, write_base_offset};

/// The state of a log, without the log.
#[derive(Default)]
struct State {
    producers: Producers,
    end: Offset,
}

impl State {
    fn append(&mut self, mut batch: Vec<u8>) {
        write_base_offset(&mut batch, self.end);
        let header = BatchHeader::parse(&batch).unwrap();
        self.producers.append(&header, 0);
        self.producers.transactions.append(&header, &batch);
        self.end = header.next_offset();
    }

    fn write(&mut self, id: i64) {
        let stamp = ProducerStamp { id: ProducerId(id), epoch: ProducerEpoch(0), base_sequence: 0 };
        let mut builder = BatchBuilder::default();
        builder.set_producer(Some(stamp)).set_transactional(true).append(1, None, None, &[]);
        self.append(builder.build().to_vec());
    }

    fn abort(&mut self, id: i64) {
        let outcome = TransactionOutcome::Aborted;
        let number = TransactionNumber(1);
        let marker = Marker { producer: ProducerId(id), epoch: ProducerEpoch(0), outcome, number };
        self.append(marker.to_batch(1).to_vec());
    }

    fn knows(&self, id: i64) -> bool {
        self.producers.epoch_of(ProducerId(id)).is_some()
    }
}

#[test]
fn too_many_undecided_transactions_only_delay_the_last_stable_offset() {
    let mut state = State::default();
    for _ in 0..2 * UNDECIDED_MAX {
        state.write(1);
        state.abort(1);
    }
    let transactions = &state.producers.transactions;
    assert_eq!(transactions.undecided.len(), UNDECIDED_MAX);
    let mut before = Offset::ZERO;
    for high_watermark in 0..=state.end.get() {
        let stable = transactions.last_stable_offset(Offset(high_watermark));
        let exact = Offset(high_watermark & !1);
        assert!(before <= stable && stable <= exact, "at {high_watermark}");
        assert!(stable == exact || high_watermark < 2 * UNDECIDED_MAX as i64 + 2, "at {high_watermark}");
        before = stable;
    }
}

#[test]
fn a_full_table_keeps_producers_whose_transactions_are_not_decided() {
    let mut state = State::default();
    state.write(0);
    state.write(1);
    state.abort(1);
    state.producers.transactions.decide_to(state.end);
    state.write(2);
    state.abort(2);
    for id in 3..120_000 {
        state.producers.set_uptime(id * 1_000);
        state.append(batch_of(id, 0, 0, 1, b"x"));
    }
    assert_eq!([0, 1, 2, 3].map(|id| state.knows(id)), [true, false, true, false]);
    assert_eq!((state.producers.len(), state.producers.transactions.producers.len()), (50_000, 2));
}

#[test]
fn markers_of_ever_new_producers_do_not_grow_the_table_without_bound() {
    let mut state = State::default();
    state.write(0);
    (1..110_000).for_each(|id| state.abort(id));
    assert!(state.knows(0) && state.producers.len() <= 100_000, "{}", state.producers.len());
}

#[test]
fn the_list_of_a_segment_fills_up() {
    let mut state = State::default();
    while !state.producers.transactions.aborted().is_full() {
        assert!(state.end < Offset(1 << 20));
        state.write(1);
        state.abort(1);
    }
    let mut found = Vec::new();
    assert!(state.producers.transactions.aborted().collect(&(Offset(10)..Offset(12)), &mut found));
    let first_offset = Offset(10);
    let marker_offset = Offset(11);
    assert_eq!(found, [AbortedTransaction { producer: ProducerId(1), first_offset, marker_offset }]);
}
