//! Tests of I49 to I53. Each begins with a good history: six records, of which four are in two agreed
//! objects.

use crate::history::EventKind;
use crate::history::tiers::{Probe, Stamp};
use crate::invariants::batch::made;
use crate::invariants::i06_exactly_once::ExactlyOnce;
use crate::invariants::i08_candidates::Candidates;
use crate::invariants::i49_two_tiers::TwoTiers;
use crate::invariants::i50_objects::Objects;
use crate::invariants::i51_remote_responses::RemoteResponses;
use crate::invariants::i52_restorable::Restorable;
use crate::invariants::i53_tier_bounds::drained;
use crate::invariants::ledger::SharedLedger;
use crate::invariants::testkit::{READER, TestBench, assert_violation, tp};
use crate::invariants::{Check, Invariant};
use crate::observe::{RemoteView, Role};
use bytes::Bytes;
use std::ops::Range;
use std::sync::Arc;
use strandline_bucket::PartitionDir;
use strandline_record::{PartitionId, TierId, TopicId, TopicPartition};
use strandline_testbed::bucket::SimBucket;
use uuid::Uuid;

const RUN: &str = "1-0-0";

fn dir() -> String {
    let tp = TopicPartition { topic: TopicId(Uuid::from_u128(2)), partition: PartitionId(0) };
    PartitionDir { cluster: Uuid::from_u128(1), tp, tier: TierId(5) }.path()
}

fn log(offsets: Range<i64>, epoch: i32) -> Vec<u8> {
    offsets.flat_map(|offset| made::batch(offset, epoch, (-1, -1, -1), &[b"value"])).collect()
}

fn put(bucket: &SimBucket, run: &str, offsets: Range<i64>, epoch: i32) {
    let path = format!("{}/{run}/{}-{}-0-0", dir(), offsets.start, offsets.end);
    bucket.insert(&path, [16u128.to_be_bytes().to_vec(), log(offsets, epoch)].concat().into());
}

fn agree(bench: &mut TestBench, offsets: Range<i64>) -> Check {
    let runs = vec![(format!("{}/{RUN}", dir()), offsets.end)];
    let view = RemoteView { dir: dir(), log_start: offsets.start, runs, epochs: vec![(1, 0)] };
    bench.image.remote.insert(tp(), Arc::new(view));
    bench.publish();
    bench.step()
}

fn tiered<I: Invariant + 'static>(make: fn(SharedLedger) -> I) -> (TestBench, SimBucket) {
    let mut bench = TestBench::new(|ledger| Box::new(make(ledger)));
    let bucket = SimBucket::default();
    bench.ledger.borrow_mut().tiers.bucket = Some(bucket.clone());
    bench.commit_to(6);
    put(&bucket, RUN, 0..2, 1);
    put(&bucket, RUN, 2..4, 1);
    bench.replica(1).log_start = 4;
    agree(&mut bench, 0..4).unwrap();
    (bench, bucket)
}

#[test]
fn only_committed_records_in_agreed_objects_may_leave_a_replica() {
    let (mut bench, bucket) = tiered(TwoTiers);
    put(&bucket, RUN, 4..5, 1);
    bench.replica(2).log_start = 5;
    assert_violation(bench.step(), "above the remote end 4");
    agree(&mut bench, 0..5).unwrap();
    assert_violation(agree(&mut bench, 0..6), "no agreed object has offset 5");
    put(&bucket, RUN, 5..7, 1);
    assert_violation(agree(&mut bench, 0..7), "never above 6");
}

#[test]
fn after_a_rewind_a_replica_must_reach_down_to_the_remote_end_before_it_leads() {
    let (mut bench, _) = tiered(TwoTiers);
    let leading = std::mem::replace(&mut bench.replica(1).role, Role::Idle);
    bench.image.links.rewinds.insert(tp(), (1, 2));
    agree(&mut bench, 0..2).unwrap();
    bench.replica(1).role = leading;
    assert_violation(bench.step(), "above the remote end 2");
}

#[test]
fn the_records_of_a_lost_object_stay_on_the_disks_until_it_is_replaced() {
    let (mut bench, bucket) = tiered(TwoTiers);
    bucket.lose_next(Some(&dir()));
    put(&bucket, RUN, 4..6, 1);
    agree(&mut bench, 0..6).unwrap();
    put(&bucket, RUN, 4..5, 1);
    bench.replica(2).log_start = 5;
    bench.step().unwrap();
    bench.replica(2).log_start = 6;
    assert_violation(bench.step(), "the bucket has lost offset 5");
}

#[test]
fn the_bucket_stands_in_for_a_disk_only_below_the_local_start() {
    let (mut bench, _) = tiered(Candidates::new);
    bench.replica(1).flushed_end = 0;
    assert_violation(bench.step(), "has flushed only up to 4");
}

#[test]
fn an_upload_of_uncommitted_records_is_a_violation_before_it_is_agreed() {
    let (mut bench, bucket) = tiered(TwoTiers);
    put(&bucket, RUN, 4..6, 1);
    bench.step().unwrap();
    put(&bucket, RUN, 6..7, 1);
    assert_violation(bench.step(), "was uploaded, but the high watermark was never above 6");
}

#[test]
fn replicas_agree_with_the_bucket() {
    let (mut bench, _) = tiered(TwoTiers);
    bench.log(1, log(4..6, 1));
    bench.log(2, log(0..6, 1));
    bench.finish().unwrap();
    bench.log(2, [log(0..3, 1), log(3..6, 2)].concat());
    assert_violation(bench.finish(), "differs from the bucket at offset 3");
    bench.ends(&[(3, 3)]);
    bench.elect(3, 2);
    assert_violation(bench.step(), "below the remote end 4");
}

#[test]
fn a_replica_that_is_still_copying_agrees_with_the_bucket_up_to_its_end() {
    let (mut bench, _) = tiered(TwoTiers);
    bench.log(2, log(0..2, 1));
    assert_violation(bench.finish(), "differs from the bucket at offset 2");
    bench.agree(|agreed| agreed.isr = [1, 3].into());
    bench.step().unwrap();
    bench.finish().unwrap();
    bench.log(2, [log(0..1, 1), log(1..2, 2)].concat());
    assert_violation(bench.finish(), "differs from the bucket at offset 1");
}

#[test]
fn an_object_stays_unchanged_until_the_log_start_has_passed_it() {
    let (mut bench, bucket) = tiered(Objects);
    let paths = bucket.record_paths();
    put(&bucket, RUN, 2..4, 1);
    bucket.remove(&paths[0]);
    agree(&mut bench, 3..4).unwrap();
    put(&bucket, RUN, 2..4, 2);
    assert_violation(bench.step(), "other bytes");
    put(&bucket, RUN, 3..5, 1);
    assert_violation(bench.step(), "overlaps");
    bucket.remove(&paths[1]);
    assert_violation(bench.step(), "was deleted");
}

#[test]
fn responses_cover_both_tiers() {
    let (mut bench, bucket) = tiered(RemoteResponses);
    bench.end_read(READER, false, 0).unwrap();
    assert_violation(bench.end_read(READER, false, 4), "the agreed log start is 0");
    let mut probed = |probe| bench.record(EventKind::Probed { session: READER, tp: tp(), probe });
    let at = |offset, timestamp_ms| Stamp { offset, timestamp_ms };
    probed(Probe::ByTime { read: at(5, 0), found: Some(at(0, 0)) }).unwrap();
    probed(Probe::Largest { read: at(5, 9), found: Some(at(5, 9)) }).unwrap();
    assert_violation(probed(Probe::ByTime { read: at(5, 0), found: Some(at(4, 0)) }), "has passed");
    assert_violation(probed(Probe::ByTime { read: at(5, 9), found: None }), "has passed");
    assert_violation(probed(Probe::ByTime { read: at(5, 9), found: Some(at(0, 0)) }), "earlier time");
    assert_violation(probed(Probe::Largest { read: at(5, 9), found: Some(at(0, 0)) }), "has passed");
    assert_violation(probed(Probe::Refused { position: None, why: String::new() }), "final error");
    put(&bucket, RUN, 4..6, 2);
    assert_violation(agree(&mut bench, 0..6), "is of leader epoch 2");
}

#[test]
fn neither_an_orphan_nor_a_start_may_hide_agreed_records_from_a_restore() {
    let (mut bench, bucket) = tiered(Restorable);
    put(&bucket, "0-0-1", 1..5, 0);
    bench.step().unwrap();
    put(&bucket, "1-1-2", 2..3, 1);
    assert_violation(bench.step(), "would lack the batch at offset 3");
    bucket.insert(&format!("{}/1-4.start", dir()), Bytes::new());
    assert_violation(bench.step(), "would begin at 4");
}

#[test]
fn a_restore_must_get_the_agreed_batches_from_the_replacements_of_a_lost_object() {
    for (epoch, is_right) in [(1, true), (2, false)] {
        let (mut bench, bucket) = tiered(Restorable);
        bucket.lose_next(Some(&dir()));
        put(&bucket, RUN, 4..6, 1);
        agree(&mut bench, 0..6).unwrap();
        put(&bucket, RUN, 4..5, 1);
        put(&bucket, RUN, 5..6, epoch);
        assert_eq!(bench.step().is_ok(), is_right);
    }
}

#[test]
fn an_unclean_election_excuses_only_the_lookups_of_records_that_it_may_have_lost() {
    let (mut bench, _) = tiered(RemoteResponses);
    bench.elect_uncleanly(6, 8);
    for (offset, is_excused) in [(5, false), (7, true), (9, false)] {
        let probe = Probe::ByTime { read: Stamp { offset, timestamp_ms: 9 }, found: None };
        assert_eq!(bench.record(EventKind::Probed { session: READER, tp: tp(), probe }).is_ok(), is_excused);
    }
}

#[test]
fn the_backlog_and_expired_objects_must_go() {
    let (mut bench, bucket) = tiered(Objects);
    assert!(drained(&bench.nodes, &bucket).unwrap_err().contains("the remote end is 4"));
    put(&bucket, RUN, 4..6, 1);
    agree(&mut bench, 2..6).unwrap();
    assert!(drained(&bench.nodes, &bucket).unwrap_err().contains("has expired"));
    bucket.remove(&bucket.record_paths()[0]);
    drained(&bench.nodes, &bucket).unwrap();
}

#[test]
fn an_unclean_election_excuses_only_the_final_errors_about_doubtful_offsets() {
    let (mut bench, _) = tiered(RemoteResponses);
    bench.elect_uncleanly(6, 8);
    for (position, is_excused) in [(None, false), (Some(5), false), (Some(7), true), (Some(9), false)] {
        let probe = Probe::Refused { position, why: String::new() };
        assert_eq!(bench.record(EventKind::Probed { session: READER, tp: tp(), probe }).is_ok(), is_excused);
    }
}

#[test]
fn an_unclean_election_excuses_only_the_uploads_of_the_old_history() {
    let (mut bench, bucket) = tiered(TwoTiers);
    bench.elect_uncleanly(6, 8);
    put(&bucket, RUN, 4..8, 1);
    bench.step().unwrap();
    put(&bucket, RUN, 8..9, 1);
    assert_violation(bench.step(), "was uploaded");
}

#[test]
fn an_unclean_leader_may_forget_only_the_sequence_numbers_of_the_old_history() {
    for (first, is_excused) in [(5, true), (9, false)] {
        let (mut bench, _) = tiered(ExactlyOnce::new);
        bench.elect_uncleanly(6, 8);
        let batches = [first, 10].map(|offset| made::batch(offset, 2, (7, 0, 0), &[b"value"]));
        bench.log(1, batches.concat());
        assert_eq!(bench.finish().is_ok(), is_excused);
    }
}
