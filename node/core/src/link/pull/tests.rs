use super::*;
use proptest::prelude::*;

/// A log from offset 0 on; `None` is an offset without a record.
type Log = Vec<Option<u32>>;

fn survey(end: i64, remote_end: i64) -> Survey {
    Survey {
        start: Offset::ZERO,
        end: Offset(end),
        tail: Offset((end - 8).max(0)),
        records_end: Offset(end),
        remote_start: Offset::ZERO,
        remote_end: Offset(remote_end),
        since: Offset::ZERO,
    }
}

fn ends(log_start: i64, stable_end: i64, high_watermark: i64) -> Option<RemoteOffsetBounds> {
    let [log_start, stable_end, high_watermark] = [log_start, stable_end, high_watermark].map(Offset);
    Some(RemoteOffsetBounds { log_start, stable_end, high_watermark })
}

/// Joins two logs with fetches of `width` offsets, and returns the number of fetches as well.
fn join(local: &Log, remote: &Log, width: usize) -> (Pull, usize) {
    let mut pull = Pull::default();
    pull.surveyed(survey(local.len() as i64, remote.len() as i64));
    for fetches in 0.. {
        assert!(fetches <= 2 * local.len() + 2, "the join does not end");
        let from = match pull.next_action(0) {
            PullAction::Probe(_) => {
                pull.out_of_range(0);
                continue;
            }
            PullAction::Compare { from, .. } => from.get() as usize,
            _ => return (pull, fetches),
        };
        let end = (from + width).min(local.len()).min(remote.len());
        let pair = |at: usize| local[at].zip(remote[at]);
        let difference = (from..end).find(|at| pair(*at).is_some_and(|(ours, theirs)| ours != theirs));
        let upto = difference.unwrap_or(end);
        let has_equal = (from..upto).any(|at| pair(at).is_some());
        pull.compared(ComparisonResult {
            upto: Offset(upto as i64),
            has_equal,
            differs: difference.is_some(),
        });
    }
    unreachable!()
}

/// A copy that has joined at `end`.
fn copying(end: i64) -> Pull {
    let log = vec![Some(1); end as usize];
    join(&log, &log, 100).0
}

#[test]
fn equal_logs_join_with_one_fetch_and_an_empty_one_with_none() {
    let log = vec![Some(1); 1000];
    let (pull, fetches) = join(&log[..900].to_vec(), &log, 100);
    assert_eq!((pull.next_action(0), pull.is_joined(), fetches), (PullAction::Copy(Offset(900)), true, 1));
    assert_eq!(join(&Vec::new(), &log, 100).1, 0);
}

#[test]
fn the_search_takes_a_logarithmic_number_of_fetches() {
    let local = vec![Some(1); 1_000_000];
    let remote: Log = (0..1_000_000).map(|at| Some(if at < 123_456 { 1 } else { 2 })).collect();
    let (pull, fetches) = join(&local, &remote, 10);
    assert_eq!(pull.divergence().map(|found| found.at), Some(Offset(123_456)));
    assert!(fetches <= 21, "{fetches}");
}

#[test]
fn logs_without_a_common_record_are_unrelated() {
    let unrelated = |remote: Log| join(&vec![Some(1); 50], &remote, 4).0.divergence().unwrap().is_unrelated;
    assert!(unrelated(vec![Some(2); 70]) && unrelated(Vec::new()));
    assert!(!unrelated(vec![Some(1)]));
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(40), ..ProptestConfig::default() })]

    #[test]
    fn the_first_difference_is_found_despite_gaps(
        kept_locally in prop::collection::vec(any::<bool>(), 1..200),
        kept_remotely in prop::collection::vec(any::<bool>(), 0..200),
        lost_from in 0..200usize,
        width in 1..20usize,
    ) {
        let mut local: Log = kept_locally.iter().map(|kept| kept.then_some(1)).collect();
        let value = |at| if at < lost_from { 1 } else { 2 };
        let mut remote: Log = kept_remotely.iter().enumerate().map(|(at, kept)| kept.then(|| value(at))).collect();
        // Compaction keeps the last record.
        let last = local.len() - 1;
        local[last] = Some(1);
        if let Some(record) = remote.get_mut(last) {
            *record = Some(value(last));
        }
        let differs = |at: &usize| remote.get(*at).is_none_or(|theirs| theirs.zip(local[*at]).is_some_and(|(a, b)| a != b));
        let expected = (0..local.len()).find(differs).map(|at| Offset(at as i64));
        prop_assert_eq!(join(&local, &remote, width).0.divergence().map(|found| found.at), expected);
    }
}

#[test]
fn a_leader_whose_high_watermark_lags_causes_no_cut() {
    let mut pull = Pull::default();
    pull.surveyed(survey(10, 7));
    assert_eq!(pull.next_action(0), PullAction::Probe(Offset(10)));
    pull.fetched(None, 0, 0);
    assert_eq!(
        (pull.divergence(), pull.next_action(0), pull.next_action(RETRY_MS)),
        (None, PullAction::Nothing, PullAction::Survey)
    );
}

#[test]
fn a_log_that_begins_above_zero_has_not_missed_anything_but_a_late_copy_has() {
    let mut pull = Pull::default();
    pull.surveyed(Survey { remote_start: Offset(100), ..survey(0, 300) });
    assert_eq!(pull.next_action(0), PullAction::Fill { from: Offset(0), to: Offset(100), missed: 0 });
    pull.appended(Offset(100), 61);
    pull.out_of_range(0);
    pull.surveyed(Survey { remote_start: Offset(130), ..survey(100, 300) });
    assert_eq!(pull.next_action(0), PullAction::Fill { from: Offset(100), to: Offset(130), missed: 30 });
}

#[test]
fn the_log_start_follows_only_up_to_the_high_watermark_and_only_when_joined() {
    let mut pull = copying(20);
    pull.fetched(ends(15, 20, 20), 0, 0);
    assert_eq!(pull.observed(Offset(12), Offset(20)), Some(Offset(12)));
    assert_eq!(pull.observed(Offset(20), Offset(20)), Some(Offset(15)));
    pull.restart();
    assert_eq!(pull.observed(Offset(20), Offset(20)), None);
}

#[test]
fn the_log_start_passes_the_old_records_in_one_step() {
    let mut pull = Pull::default();
    pull.surveyed(Survey { remote_start: Offset(5), since: Offset(50), ..survey(0, 60) });
    assert_eq!(pull.next_action(0), PullAction::Fill { from: Offset(0), to: Offset(50), missed: 0 });
    pull.appended(Offset(50), 61);
    assert_eq!(pull.observed(Offset(49), Offset(50)), None);
    assert_eq!(pull.observed(Offset(50), Offset(50)), Some(Offset(50)));
}

#[test]
fn the_copy_is_complete_up_to_the_last_request_whose_response_is_acknowledged() {
    let mut pull = copying(10);
    // The records behind an open transaction are acknowledged remotely, so they count.
    pull.fetched(ends(0, 10, 15), 100, 130);
    pull.observed(Offset(10), Offset(10));
    assert_eq!((pull.complete_at_ms(), pull.blocked()), (None, Some((Offset(10), 130))));
    pull.fetched(ends(0, 20, 20), 200, 230);
    pull.appended(Offset(20), 1000);
    pull.observed(Offset(15), Offset(20));
    assert_eq!((pull.complete_at_ms(), pull.blocked()), (Some(100), None));
    pull.fetched(None, 300, 550);
    pull.failed(PullFailure::Waiting("unreachable".to_owned()), 600);
    pull.observed(Offset(20), Offset(20));
    assert_eq!(pull.complete_at_ms(), Some(300));
}

#[test]
fn a_long_catch_up_never_claims_more_than_it_has() {
    let mut pull = copying(0);
    (1..=1000).for_each(|n| pull.fetched(ends(0, n, n), n as u64, n as u64));
    for end in 1..=1000 {
        pull.appended(Offset(end), 1);
        pull.observed(Offset(end), Offset(end));
        assert!(pull.complete_at_ms() <= Some(end as u64));
    }
    assert_eq!(pull.complete_at_ms(), Some(1000));
}

#[test]
fn the_copy_runs_ahead_of_its_followers_only_so_far() {
    let mut pull = copying(0);
    pull.appended(Offset(5), MAX_UNACKNOWLEDGED_BYTES - 1);
    assert_eq!(pull.next_action(0), PullAction::Copy(Offset(5)));
    pull.appended(Offset(9), 1);
    assert_eq!(pull.next_action(0), PullAction::Acknowledgements);
    pull.observed(Offset(5), Offset(9));
    assert_eq!(pull.next_action(0), PullAction::Copy(Offset(9)));
}

#[test]
fn an_append_of_somebody_else_ends_the_attempt() {
    let mut pull = copying(10);
    let attempt = pull.attempt();
    pull.appending();
    pull.observed(Offset(10), Offset(12));
    pull.appended(Offset(12), 100);
    assert_eq!(pull.attempt(), attempt);
    pull.observed(Offset(10), Offset(13));
    assert!(pull.attempt() != attempt && !pull.is_joined());
}

#[test]
fn a_stop_is_shown_until_the_copy_makes_progress() {
    let mut pull = copying(0);
    pull.failed(PullFailure::Stopped("damaged".to_owned()), 0);
    assert_eq!(
        (pull.next_action(STOPPED_RETRY_MS - 1), pull.next_action(STOPPED_RETRY_MS)),
        (PullAction::Nothing, PullAction::Survey)
    );
    pull.surveyed(survey(0, 5));
    pull.fetched(ends(0, 5, 5), 0, 0);
    assert_eq!((pull.stopped(), pull.is_joined()), (Some("damaged"), false));
    pull.appended(Offset(5), 100);
    assert_eq!((pull.stopped(), pull.is_joined()), (None, true));
}
