//! Compares a log with transactions with the list of what was appended, for arbitrary appends, truncations, deletions,
//! compactions, lost indexes and ends of the process.

use crate::common::{NOW, Node, log_config};
use crate::transactional::TransactionalLog;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use std::time::Duration;
use strandline_effort::quick_or_whole;
use strandline_record::Offset;
use strandline_record::TransactionOutcome::{Aborted, Committed};
use strandline_storage::{CompactionConfig, FlushMode, LogConfig};

#[derive(Clone, Debug)]
enum Op {
    Write {
        producer: Option<i64>,
        keys: Vec<(u8, bool)>,
    },
    End {
        producer: i64,
        commits: bool,
        raises_epoch: bool,
    },
    Replicate {
        behind: usize,
    },
    Truncate {
        back: i64,
    },
    DeleteRecords {
        by: i64,
    },
    Retention,
    Compact {
        budget_bytes: u64,
    },
    /// Days pass: markers and idle producers expire.
    Wait {
        days: i64,
    },
    Checkpoint,
    Restart {
        stop: Stop,
        lost_indexes: u64,
    },
    Check,
    Copy,
}

#[derive(Clone, Copy, Debug)]
enum Stop {
    Clean,
    Kill,
    PowerLoss,
    /// A loss of power at this disk operation of a compaction and the checkpoint after it.
    InCompaction(u64),
}

fn op() -> impl Strategy<Value = Op> {
    let keys = proptest::collection::vec((0..8u8, proptest::bool::weighted(0.15)), 1..4);
    let stop = prop_oneof![
        Just(Stop::Clean),
        Just(Stop::Kill),
        Just(Stop::PowerLoss),
        (0..40u64).prop_map(Stop::InCompaction)
    ];
    let lost_indexes = prop_oneof![Just(0), any::<u64>(), Just(u64::MAX)];
    prop_oneof![
        20 => (proptest::option::weighted(0.85, 0..3i64), keys).prop_map(|(producer, keys)| Op::Write { producer, keys }),
        16 => (0..3i64, any::<bool>(), any::<bool>())
            .prop_map(|(producer, commits, raises_epoch)| Op::End { producer, commits, raises_epoch }),
        8 => (0..4usize).prop_map(|behind| Op::Replicate { behind }),
        2 => (0..8i64).prop_map(|back| Op::Truncate { back }),
        1 => (0..8i64).prop_map(|by| Op::DeleteRecords { by }),
        2 => Just(Op::Retention),
        6 => prop_oneof![Just(1 << 30), 1..2000u64].prop_map(|budget_bytes| Op::Compact { budget_bytes }),
        1 => (0..10i64).prop_map(|days| Op::Wait { days }),
        2 => Just(Op::Checkpoint),
        3 => (stop, lost_indexes).prop_map(|(stop, lost_indexes)| Op::Restart { stop, lost_indexes }),
        3 => Just(Op::Check),
        1 => Just(Op::Copy),
    ]
}

fn config() -> impl Strategy<Value = LogConfig> {
    let compaction =
        CompactionConfig { delete_retention_ms: 0, min_lag_ms: 0, max_lag_ms: i64::MAX, min_dirty_ppm: 0 };
    let choices = (100..900u64, proptest::option::of(500..4000u64), proptest::bool::weighted(0.6), 0..5u8);
    choices.prop_map(move |(segment_bytes, retention_bytes, compacted, flush)| LogConfig {
        segment_bytes,
        retention_bytes,
        retention_ms: None,
        compaction: compacted.then_some(compaction),
        flush: if flush == 0 { FlushMode::Os } else { FlushMode::Ack },
        ..log_config()
    })
}

fn apply(mut it: TransactionalLog, op: &Op) -> TransactionalLog {
    let log = it.log();
    match *op {
        Op::Write { producer, ref keys } => drop(it.write(producer, keys)),
        Op::End { producer, commits, raises_epoch } => {
            it.end(producer, if commits { Committed } else { Aborted }, raises_epoch);
        }
        Op::Replicate { behind } => {
            it.replicate(behind);
            if it.config.flush == FlushMode::Os {
                it.node.checkpoint();
            }
        }
        Op::Truncate { back } => {
            log.truncate_to(Offset(it.high_watermark).max(log.log_end().plus(-back))).unwrap();
            it.follow_log_end();
            // A follower continues only once its truncation is durable.
            it.node.checkpoint();
        }
        Op::DeleteRecords { by } => {
            log.advance_log_start(log.log_start().plus(by).min(Offset(it.high_watermark))).unwrap();
        }
        Op::Retention => {
            let bound = it.last_stable_offset(it.high_watermark, log.log_start().get());
            it.node.store.maintain(Some(it.now), |_| true);
            assert!(log.log_start().get() <= bound, "retention stays below the stable end");
        }
        Op::Compact { budget_bytes } => it.compact(it.high_watermark, budget_bytes),
        Op::Wait { days } => {
            it.now += days * 86_400_000;
            it.node.store.set_uptime(Duration::from_millis(it.now.abs_diff(NOW)));
        }
        Op::Checkpoint => it.node.checkpoint(),
        Op::Restart { stop, lost_indexes } => {
            let now = it.now;
            log.set_tombstone_bound(Offset(it.high_watermark));
            drop(log);
            let stop = |node: Node| match stop {
                Stop::Clean => {
                    node.store.close_clean(None).unwrap();
                    node.kill()
                }
                Stop::Kill => node.kill(),
                Stop::PowerLoss => node.power_loss(),
                Stop::InCompaction(at) => {
                    node.disk.set_crash_at_op(node.disk.op_count() + at);
                    node.store.compact(now, 1 << 30, true);
                    // Each may complete or be interrupted.
                    let _ = node.host.run_named("compaction");
                    node.store.request_checkpoint();
                    let _ = node.host.run_all();
                    node.power_loss()
                }
            };
            return it.restart(stop, lost_indexes);
        }
        Op::Check => drop(it.check()),
        Op::Copy => drop(it.check_log(&it.copy().1)),
    }
    it
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: quick_or_whole(40, 400),
        max_shrink_iters: 2000,
        rng_seed: RngSeed::Fixed(38),
        ..ProptestConfig::default()
    })]

    #[test]
    fn readers_see_the_committed_records_and_no_others(
        seed: u64,
        config in config(),
        ops in proptest::collection::vec(op(), 1..200),
    ) {
        let it = ops.iter().fold(TransactionalLog::open(seed, config), apply);
        it.check();
        it.check_log(&it.copy().1);
    }
}
