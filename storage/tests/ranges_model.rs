//! Random histories of two replicas that compact independently. One is damaged, and repaired or given up between crashes.

use crate::common::{Node, log_config};
use crate::range_repair::*;
use crate::transactional::{Content, TransactionalLog, read_committed};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use strandline_effort::quick_or_whole;
use strandline_record::Offset;
use strandline_record::TransactionOutcome::{Aborted, Committed};
use strandline_storage::disk::{Disk, OpenMode};
use strandline_storage::{CompactionConfig, LogConfig, ScrubCursor};

#[derive(Clone, Debug)]
enum Op {
    Write(Option<i64>, Vec<(u8, bool)>),
    End {
        producer: i64,
        commits: bool,
    },
    Compact {
        replica: usize,
    },
    /// Markers expire.
    Wait,
    DeleteRecords(i64),
}

#[derive(Clone, Copy, Debug)]
enum Corruption {
    Flip(u8),
    Zero(u64),
    Shorten,
    Delete,
}

#[derive(Clone, Debug)]
struct Round {
    ops: Vec<Op>,
    /// Each with the choice of a file and of a position.
    corruptions: Vec<(Corruption, usize, u64)>,
    /// Index files that a restart after the damage loses; `None`: the store keeps running.
    lost_indexes: Option<u64>,
    /// The disk operation of the repair at which the power fails.
    crash_at: Option<u64>,
}

fn round() -> impl Strategy<Value = Round> {
    use proptest::{collection::vec, option};
    let keys = vec((0..6u8, proptest::bool::weighted(0.25)), 1..4);
    let op = prop_oneof![
        20 => (option::weighted(0.6, 0..3i64), keys).prop_map(|(producer, keys)| Op::Write(producer, keys)),
        14 => (0..3i64, any::<bool>()).prop_map(|(producer, commits)| Op::End { producer, commits }),
        8 => (0..2usize).prop_map(|replica| Op::Compact { replica }),
        2 => Just(Op::Wait),
        1 => (0..4i64).prop_map(Op::DeleteRecords),
    ];
    let corruption = prop_oneof![
        3 => (0..8u8).prop_map(Corruption::Flip),
        2 => (1..200u64).prop_map(Corruption::Zero),
        1 => Just(Corruption::Shorten),
        1 => Just(Corruption::Delete),
    ];
    let lost = option::weighted(0.7, prop_oneof![Just(0), any::<u64>(), Just(u64::MAX)]);
    (vec(op, 1..50), vec((corruption, 0..100usize, 0..1000u64), 1..4), lost, option::of(0..50u64)).prop_map(
        |(ops, corruptions, lost_indexes, crash_at)| Round { ops, corruptions, lost_indexes, crash_at },
    )
}

fn open(seed: u64, segment_bytes: u64, compacts: bool) -> TransactionalLog {
    let compaction =
        CompactionConfig { delete_retention_ms: 0, min_lag_ms: 0, max_lag_ms: i64::MAX, min_dirty_ppm: 0 };
    TransactionalLog::open(
        seed,
        LogConfig { segment_bytes, compaction: compacts.then_some(compaction), ..log_config() },
    )
}

fn apply(it: &mut TransactionalLog, me: usize, ops: &[Op]) {
    for op in ops {
        match *op {
            Op::Write(producer, ref keys) => drop(it.write(producer, keys)),
            Op::End { producer, commits } => {
                it.end(producer, if commits { Committed } else { Aborted }, false);
            }
            Op::Compact { replica } => {
                it.replicate(0);
                it.compact(it.high_watermark, u64::from(replica == me) << 30);
            }
            Op::Wait => it.now += 8 * 86_400_000,
            Op::DeleteRecords(by) => {
                let log = it.log();
                log.advance_log_start(log.log_start().plus(by).min(Offset(it.high_watermark))).unwrap();
            }
        }
    }
    it.replicate(0);
    it.node.checkpoint();
}

fn scrub(it: &TransactionalLog) {
    it.node.store.scrub(&mut ScrubCursor::default(), 1 << 30);
}

/// Damages files, and checks that every batch is either served unchanged or in a range.
fn corrupt(mut it: TransactionalLog, round: &Round) -> TransactionalLog {
    let disk = it.node.disk.clone();
    let mut before = readable(&it.log());
    for (corruption, file, position) in &round.corruptions {
        let files: Vec<_> = segments(&disk).into_iter().filter(|(_, len)| *len > 0).collect();
        let Some((path, len)) = files.get(file % files.len().max(1)) else { continue };
        let position = position % len;
        match *corruption {
            Corruption::Flip(bit) => disk.flip_bit(path, position, bit).unwrap(),
            Corruption::Zero(bytes) => zero(&disk, path, position..(position + bytes).min(*len)),
            Corruption::Shorten => disk.open(path, OpenMode::ReadWrite).unwrap().set_len(position).unwrap(),
            Corruption::Delete => disk.remove_file(path).unwrap(),
        }
    }
    if let Some(lost) = round.lost_indexes {
        it = it.restart(Node::kill, lost);
    }
    for (base, batch) in readable(&it.log()) {
        assert_eq!(before.remove(&base), Some(batch));
    }
    let damaged = ranges(&it.log());
    let start = it.log().log_start().get();
    assert!(
        before.keys().all(|base| damaged.iter().any(|(from, to)| (*from..*to).contains(base.max(&start))))
    );
    scrub(&it);
    it
}

/// Does `work`, in which the power may fail, and then does it to its end.
fn despite_crash(
    mut it: TransactionalLog,
    crash_at: Option<u64>,
    mut work: impl FnMut(&TransactionalLog) -> bool,
) -> TransactionalLog {
    if let Some(step) = crash_at {
        it.node.disk.set_crash_at_op(it.node.disk.op_count() + step);
        work(&it);
        let _ = it.node.host.run_all();
        it = it.restart(Node::power_loss, 0);
        scrub(&it);
    }
    assert!(work(&it));
    assert_eq!(find_damage(&it.log()), []);
    it
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: quick_or_whole(40, 256),
        max_shrink_iters: 500,
        rng_seed: RngSeed::Fixed(76),
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_repair_restores_every_record_and_revives_none(
        seed: u64,
        segment_bytes in [100..900u64, 100..900u64],
        compacts in proptest::bool::weighted(0.7),
        has_transactions: bool,
        mut rounds in proptest::collection::vec(round(), 1..4),
    ) {
        for op in rounds.iter_mut().flat_map(|round| &mut round.ops).filter(|_| !has_transactions) {
            match op {
                Op::Write(producer, _) => *producer = None,
                Op::End { .. } => *op = Op::Wait,
                _ => {}
            }
        }
        let [mut it, mut peer] = segment_bytes.map(|bytes| open(seed, bytes, compacts));
        for round in &rounds {
            peer.epoch = it.epoch;
            apply(&mut it, 0, &round.ops);
            apply(&mut peer, 1, &round.ops);
            it = despite_crash(corrupt(it, round), round.crash_at, |it| repair_from_source(&it.log(), &peer.log(), false).is_ok());
            // Each replica has chosen its own sequences here, and `check` compares those only at the first instant.
            it.now += 1;
            it.check();
        }
        it.check_log(&it.copy().1);
        it.node.checkpoint();
        it.restart(Node::power_loss, seed).check();
    }

    #[test]
    fn a_loss_shows_no_aborted_record_and_hides_only_what_it_names(
        seed: u64,
        segment_bytes in 100..900u64,
        mut round in round(),
    ) {
        let mut it = open(seed, segment_bytes, false);
        round.ops.extend((0..3).map(|producer| Op::End { producer, commits: seed >> producer & 1 == 1 }));
        apply(&mut it, 0, &round.ops);
        let valid = it.check();
        let end = it.log().log_end();
        let it = corrupt(it, &round);
        for batch in it.appended.iter().filter(|batch| batch.base >= it.log().log_start().get()) {
            let offsets = Offset(batch.base)..Offset(batch.end);
            let log = it.log();
            if matches!(batch.content, Content::Records { .. }) && !valid.contains_key(&batch.base)
                && let Ok((read, aborted)) = log.read_with_aborted(|| log.read(offsets.start, 1, true, log.last_stable_offset(end)))
            {
                let is_listed = aborted.iter().any(|it| Some((it.producer.get(), 0)) == batch.producer);
                prop_assert!(is_listed || read.bytes.is_empty(), "{offsets:?} is aborted");
            }
        }
        let mut named = strandline_storage::AcceptedLoss::default();
        let it = despite_crash(it, round.crash_at, |it| it.log().accept_loss(ALL).map(|loss| named = loss).is_ok());
        let (_node, copy) = it.copy();
        for log in [it.log(), copy] {
            prop_assert_eq!(log.try_last_stable_offset(end).unwrap(), end);
            let read = read_committed(&log, end.get(), 1 << 20);
            prop_assert!(read.iter().all(|(offset, put)| valid.get(offset) == Some(put)));
            // After a crash, the result of the accepted loss is unknown.
            for offset in valid.keys().filter(|offset| !read.contains_key(offset) && round.crash_at.is_none()) {
                let producer = it.appended.iter().find(|batch| batch.end > *offset).unwrap().producer;
                let is_aborted = named.aborted.iter().any(|(id, first)| Some((id.get(), 0)) == producer && first.get() <= *offset);
                prop_assert!(is_aborted || named.lost.iter().any(|lost| lost.contains(&Offset(*offset))), "{offset}: {named:?}");
            }
        }
    }
}
