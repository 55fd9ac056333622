//! Retention of tiered partitions, and the check of a local log against the remote one.

use strandline_core::tier::{Retention, conflict};
use strandline_metadata::tier::{RemoteLog, Run};
use strandline_record::{Extent, LeaderEpoch, Offset, RunName, TierId};

fn epochs(starts: &[(i32, i64)]) -> Vec<(LeaderEpoch, Offset)> {
    starts.iter().map(|(epoch, start)| (LeaderEpoch(*epoch), Offset(*start))).collect()
}

#[test]
fn retention_stops_at_the_first_extent_that_must_stay() {
    let extents = [(10, 100), (20, 900), (30, 100)].map(|(end, age_time_ms)| Extent {
        end: Offset(end),
        bytes: 50,
        age_time_ms,
    });
    let expired = |ms, bytes, wall_ms, bound| {
        Retention { ms, bytes, wall_ms }.expired(&extents, 160, Offset(bound)).map(Offset::get)
    };
    assert_eq!(expired(None, None, Some(1000), 99), None);
    assert_eq!(expired(Some(500), None, Some(1000), 99), Some(10));
    assert_eq!(expired(Some(0), None, None, 99), None, "the clock may be wrong");
    assert_eq!(expired(None, Some(60), None, 99), Some(20));
    assert_eq!(expired(None, Some(61), None, 99), Some(10));
    assert_eq!(expired(Some(500), Some(60), Some(1000), 99), Some(30));
    assert_eq!(expired(Some(0), Some(0), Some(1000), 29), Some(20));
}

#[test]
fn a_timestamp_counts_only_once_it_has_passed() {
    let retention = Retention { ms: None, bytes: None, wall_ms: Some(1000) };
    assert_eq!([-1, 900, 1001].map(|timestamp| retention.age_time_ms(5, timestamp)), [5, 900, 5]);
}

#[test]
fn a_log_leads_only_if_it_reaches_the_remote_end_in_the_agreed_epoch() {
    let mut remote = RemoteLog::new(TierId(1));
    let name = RunName { epoch: LeaderEpoch(3), number: 0, base: Offset(0) };
    let run = Run { name, end: Offset(100), objects: 1, bytes: 1, max_timestamp_ms: 0, age_time_ms: 0 };
    remote.add(run, &epochs(&[(1, 0), (3, 60)])).unwrap();
    let check = |remote: &RemoteLog, start, end, starts: &[(i32, i64)]| {
        conflict(remote, Offset(start)..Offset(end), &epochs(starts)).map(Offset::get)
    };
    assert_eq!(check(&remote, 50, 100, &[(1, 50), (3, 60)]), None);
    assert_eq!(check(&remote, 100, 100, &[]), None);
    assert_eq!(check(&remote, 120, 130, &[(4, 120)]), None, "a gap");
    assert_eq!(check(&remote, 120, 130, &[(2, 120)]), Some(120), "epochs must not fall");
    assert_eq!(check(&remote, 100, 130, &[(3, 100)]), None);
    assert_eq!(check(&remote, 0, 0, &[]), Some(0));
    assert_eq!(check(&remote, 50, 99, &[(1, 50), (3, 60)]), Some(99), "the bucket has all its records");
    assert_eq!(check(&remote, 0, 150, &[(1, 0)]), Some(60));
    assert_eq!(check(&remote, 0, 150, &[(1, 0), (2, 40)]), Some(40));
    remote.trim(Offset(140), None);
    assert_eq!(check(&remote, 0, 150, &[(1, 0)]), None);
    assert_eq!(check(&remote, 0, 139, &[(1, 0)]), Some(139));
}
