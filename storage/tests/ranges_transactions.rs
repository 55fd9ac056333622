//! Transactions whose batches or markers are damaged, on one replica or on all.

use crate::common::*;
use crate::range_repair::*;
use crate::ranges_state::{committed, with_damage};
use crate::transactional::{TransactionalLog, batch, read_committed};
use strandline_record::TransactionOutcome::{Aborted, Committed};
use strandline_record::{LeaderEpoch, Offset};
use strandline_storage::{AppendError, CompactionConfig, LogConfig, ScrubCursor};

/// Offset 0 is aborted, and 3 is committed by the same producer.
fn aborted_then_committed() -> TransactionalLog {
    let mut it = TransactionalLog::open(1, log_config());
    it.write(Some(1), &[(0, false)]);
    it.write(None, &[(0, false)]);
    it.end(1, Aborted, false);
    it.write(Some(1), &[(0, false)]);
    it.end(1, Committed, false);
    it.replicate(0);
    it
}

#[test]
fn replicas_decide_a_lost_marker_alike_whichever_has_its_index() {
    for (outcome, producers) in [(Committed, 1), (Committed, 2), (Aborted, 1), (Aborted, 2)] {
        for lost_indexes in [[0, 0], [0, u64::MAX], [u64::MAX, 0], [u64::MAX; 2]] {
            let [leader, follower] = lost_indexes.map(|lost| {
                let mut it = TransactionalLog::open(1, log_config());
                for id in 1..=producers {
                    it.write(Some(id), &[(0, false)]);
                }
                let marker = it.end(1, outcome, false);
                for id in 1..=producers {
                    it.write(Some(id), &[(0, false)]);
                    it.end(id, Committed, false);
                }
                with_damage(it, marker, lost)
            });
            leader.log().accept_loss(ALL).unwrap();
            repair_from_source(&follower.log(), &leader.log(), true).unwrap();
            let shown = committed(&leader.log());
            let case = (outcome, producers, lost_indexes);
            assert_eq!(committed(&follower.log()), shown, "{case:?}");
            assert_eq!(readable(&follower.log()), readable(&leader.log()), "{case:?}");
            assert_eq!(committed(&follower.restart(Node::power_loss, 0).log()), shown, "{case:?}");
        }
    }
}

#[test]
fn the_last_stable_offset_stays_before_a_range_that_may_hide_an_open_transaction() {
    let [it, peer] = [(); 2].map(|()| {
        let mut it = TransactionalLog::open(1, log_config());
        for producer in [None, Some(1), None] {
            it.write(producer, &[(0, false)]);
        }
        it
    });
    let it = with_damage(it, 1, u64::MAX);
    let stable = it.log().try_last_stable_offset(Offset(3)).unwrap();
    assert!(it.log().exact_last_stable_offset(Offset(3)).is_err());
    repair_from_source(&it.log(), &peer.log(), false).unwrap();
    assert_eq!(it.log().exact_last_stable_offset(Offset(3)).unwrap(), Offset(1));
    assert_eq!(read_committed(&it.log(), stable.get(), 1 << 20).into_keys().collect::<Vec<_>>(), [0]);
}

#[test]
fn a_marker_is_not_given_up_while_an_earlier_range_may_hide_its_transaction() {
    let it = aborted_then_committed();
    let peer = with_damage(aborted_then_committed(), 2, 0);
    it.node.store.close_clean(None).unwrap();
    flip(&it.node.disk, 0);
    flip(&it.node.disk, 2);
    let it = it.restart(Node::kill, u64::MAX);
    assert_eq!(find_damage(&it.log()), [(0, 1), (2, 3)]);
    let refusal = it.log().accept_loss(Offset(2)..Offset(3)).unwrap_err().to_string();
    assert!(refusal.contains("offsets 0 to 0 must be repaired or given up first"), "{refusal}");
    repair_from_source(&it.log(), &peer.log(), false).unwrap();
    it.log().accept_loss(Offset(2)..Offset(3)).unwrap();
    assert_eq!(committed(&it.log()), [1, 3]);
}

fn produce(it: &TransactionalLog, sequence: i32) -> Result<(), AppendError> {
    let batch = batch(&[(0, None)], Some((1, 1, sequence)), true);
    it.log().check_and_append(&batch, LeaderEpoch(it.epoch), NOW).map(drop)
}

#[test]
fn an_epoch_that_begins_after_a_loss_begins_at_sequence_zero() {
    let mut it = with_damage(aborted_then_committed(), 1, 0);
    it.log().accept_loss(ALL).unwrap();
    it.end(1, Aborted, true);
    assert!(matches!(produce(&it, 1), Err(AppendError::OutOfOrderSequence { .. })));
    it.replicate(0);
    it.node.store.close_clean(None).unwrap();
    let it = it.restart(Node::kill, 0);
    assert!(matches!(produce(&it, 1), Err(AppendError::OutOfOrderSequence { .. })));
    produce(&it, 0).unwrap();
}

#[test]
fn an_epoch_whose_only_batch_is_damaged_continues_after_its_marker() {
    let mut it = aborted_then_committed();
    it.end(1, Aborted, true);
    let only = it.write(Some(1), &[(0, false)]);
    it.end(1, Committed, false);
    produce(&with_damage(it, only, u64::MAX), 1).unwrap();
}

#[test]
fn compacted_replicas_that_each_have_a_destroyed_batch_repair_one_another() {
    let compaction =
        CompactionConfig { delete_retention_ms: 0, min_lag_ms: 0, max_lag_ms: i64::MAX, min_dirty_ppm: 0 };
    let config = || LogConfig { segment_bytes: 100, compaction: Some(compaction), ..log_config() };
    // Values, markers and fillers.
    for (producer, offsets) in [(None, [0, 2]), (Some(1), [0, 4]), (Some(1), [1, 5]), (Some(1), [2, 7])] {
        let [a, b] = offsets.map(|offset| {
            let mut it = TransactionalLog::open(1, config());
            let puts = [(1, false), (0, false), (2, false), (0, true)];
            for put in puts.into_iter().chain((3..14).map(|key| (key, false))) {
                it.write(producer, &[put]);
                if let Some(id) = producer {
                    it.end(id, Committed, false);
                }
                it.replicate(0);
                it.compact(it.high_watermark, 1 << 30);
            }
            assert!(it.log().purged_to() > Offset(offset));
            it.node.checkpoint();
            let (path, bytes) = position_of(&it.node.disk, offset);
            zero(&it.node.disk, &path, bytes);
            let it = it.restart(Node::kill, 0);
            assert_eq!(find_damage(&it.log()).len(), 1);
            it
        });
        for (it, source) in [(&a, &b), (&b, &a)] {
            repair_from_source(&it.log(), &source.log(), false).unwrap();
            assert_eq!(ranges(&it.log()), [], "{producer:?} {offsets:?}");
            it.check();
        }
    }
}

#[test]
fn a_range_whose_bytes_are_good_again_goes_on_demand() {
    let it = with_damage(aborted_then_committed(), 0, u64::MAX);
    flip(&it.node.disk, 0);
    it.log().recheck_damaged_ranges();
    assert_eq!(committed(&it.log()), [1, 3]);
}

#[test]
fn a_scrub_in_small_steps_finds_all_damage_of_the_active_segment() {
    let it = aborted_then_committed();
    flip(&it.node.disk, 1);
    flip(&it.node.disk, 3);
    let mut cursor = ScrubCursor::default();
    assert!((0..10).any(|_| it.node.store.scrub(&mut cursor, 1).is_empty() && cursor.is_at_start()));
    assert_eq!(ranges(&it.log()), [(1, 2), (3, 4)]);
}
