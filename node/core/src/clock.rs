//! Agreement on the wall clock. A node whose clock is wrong must not delete records for their age, and must
//! not stamp new records with a time at which other nodes would delete them.
//!
//! ```text
//!  broker ── its wall clock, in each heartbeat ──▶ controller: the time on which a majority of brokers agrees
//!     ▲                                               │
//!     └─────────────── in the reply ──────────────────┘
//! ```
//!
//! Each broker compares its own clock with that time. Both sides measure elapsed time with monotonic clocks,
//! so a wall clock that is changed between two heartbeats is noticed before anything is decided by it.
//!
//! All clocks may be wrong for some seconds, when all machines start after a power failure. So a node also compares the
//! first time that it hears with the newest time in its data directory. It doubts the time for an hour if that is
//! earlier than its last dated append, and for a minute if it is more than an hour later. Queues do not wait for that
//! minute if the metadata has a time from the last hour: that of the cluster's formation, or of any queue's save. In a
//! node's first minute, and while it doubts the time, its saves repeat the newest earlier time. Retention ignores these
//! times.

use std::collections::BTreeMap;
use strandline_record::BrokerId;

/// Largest difference at which two wall clocks still count as equal.
pub const TOLERANCE_MS: i64 = 60_000;
/// A reading or an agreed time older than this no longer counts.
const SILENT_MS: u64 = 30_000;
/// Pause in deletion by age after the time of the whole cluster has jumped, so that an operator can correct
/// it.
const SETTLE_MS: u64 = 3_600_000;
/// Time since the newest append of the last run from which on the first agreed time is believed only after
/// [`START_SETTLE_MS`]: the clocks may be ahead, and not have been set yet.
const LONG_AWAY_MS: i64 = 3_600_000;
const START_SETTLE_MS: u64 = 60_000;
/// Disagreements shorter than this, such as those after a start, are not reported.
const REPORT_AFTER_MS: u64 = 10_000;

/// The wall clocks of all brokers, as the controller knows them.
#[derive(Debug, Default)]
pub struct ClusterClock {
    readings: BTreeMap<BrokerId, ClockReading>,
}

#[derive(Clone, Copy, Debug)]
struct ClockReading {
    /// The broker's wall clock minus the controller's monotonic one.
    ahead_ms: i64,
    received_ms: u64,
}

impl ClusterClock {
    /// Records the clock that a broker sent; `None` if its version sends none.
    pub fn record(&mut self, id: BrokerId, wall_ms: Option<i64>, now_ms: u64) {
        match wall_ms {
            Some(wall_ms) => {
                let ahead_ms = wall_ms.saturating_sub_unsigned(now_ms);
                self.readings.insert(id, ClockReading { ahead_ms, received_ms: now_ms });
            }
            None => {
                self.readings.remove(&id);
            }
        }
    }

    /// The time on which more than half of the registered brokers agree, or `None`.
    pub fn time_ms(
        &mut self,
        is_registered: impl Fn(BrokerId) -> bool,
        brokers: usize,
        now_ms: u64,
    ) -> Option<i64> {
        self.readings.retain(|_, reading| now_ms.saturating_sub(reading.received_ms) < SILENT_MS);
        let heard = self.readings.iter().filter(|(id, _)| is_registered(**id));
        let mut ahead: Vec<i64> = heard.map(|(_, reading)| reading.ahead_ms).collect();
        ahead.sort_unstable();
        let majority = brokers / 2 + 1;
        // Any two majorities share a broker, so whichever of several close groups is chosen, its time is near
        // that of the others.
        let spread = |group: &&[i64]| group[majority - 1].saturating_sub(group[0]);
        let closest = ahead.windows(majority).min_by_key(spread)?;
        (spread(&closest) <= TOLERANCE_MS).then(|| closest[majority / 2].saturating_add_unsigned(now_ms))
    }
}

/// A change in the state of the clocks that the operator should see.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClockNotice {
    /// This node's clock is wrong by this much.
    Off { by_ms: i64 },
    /// The brokers do not agree on a time, or the controller's version does not compare clocks.
    NoMajority,
    /// The clock of the whole cluster was changed.
    Jumped { by_ms: i64 },
    /// The reported problem is over.
    Agrees,
}

/// A time that the cluster agreed on, and this node's monotonic time at that moment.
#[derive(Clone, Copy, Debug)]
struct ClusterTime {
    time_ms: i64,
    at_ms: u64,
}

impl ClusterTime {
    fn now(&self, now_ms: u64) -> i64 {
        self.time_ms.saturating_add_unsigned(now_ms.saturating_sub(self.at_ms))
    }
}

/// A recent jump of the whole cluster's time, which may have been a mistake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockJump {
    /// The cluster's time right after the jump.
    pub to_ms: i64,
    /// The present time if the clocks had not jumped. `None` if the earlier time was in doubt too.
    pub without_ms: Option<i64>,
}

/// A node's wall clock, compared with the cluster's.
#[derive(Debug, Default)]
pub struct NodeClock {
    agreed: Option<ClusterTime>,
    /// The newest time in the data directory at the start.
    past_ms: Option<i64>,
    /// The controller's last reply contained no time.
    no_majority: bool,
    /// Monotonic time before which nothing ages, because the cluster's time jumped.
    settled_ms: u64,
    /// Whether the only reason for that pause is a start long after the newest append.
    was_long_away: bool,
    /// The cluster's time right after its last jump.
    jumped_to_ms: Option<i64>,
    /// The last time that was not in doubt. Its monotonic time includes `slept_ms`.
    last_known: Option<ClusterTime>,
    /// Total time for which the machine was suspended, while its monotonic clock stood still.
    slept_ms: u64,
    /// Start of the present problem, and whether it has been reported.
    problem: Option<(u64, bool)>,
}

fn differ(a: i64, b: i64) -> bool {
    a.abs_diff(b) > TOLERANCE_MS.unsigned_abs()
}

impl NodeClock {
    /// The clock of a node whose data directory has an append of this time, and none that is newer.
    pub fn after(past_ms: Option<i64>) -> Self {
        NodeClock { past_ms, ..NodeClock::default() }
    }

    /// Notes the total time for which the machine has been suspended. Call it before each [`NodeClock::update`].
    pub fn set_slept(&mut self, total_ms: u64) {
        self.slept_ms = total_ms;
    }

    /// Handles the cluster time in the controller's reply to a heartbeat. `now_ms` is monotonic. Returns what
    /// the operator should be told, if anything.
    pub fn update(&mut self, cluster_ms: Option<i64>, wall_ms: i64, now_ms: u64) -> Option<ClockNotice> {
        self.no_majority = cluster_ms.is_none();
        let Some(time_ms) = cluster_ms else { return self.notice(Some(ClockNotice::NoMajority), now_ms) };
        let before = self.agreed.replace(ClusterTime { time_ms, at_ms: now_ms });
        if let Some(expected_ms) = before.map(|agreed| agreed.now(now_ms))
            && differ(time_ms, expected_ms)
        {
            (self.settled_ms, self.was_long_away) = (now_ms + SETTLE_MS, false);
            self.jumped_to_ms = Some(time_ms);
            return Some(ClockNotice::Jumped { by_ms: time_ms.saturating_sub(expected_ms) });
        }
        if let (None, Some(past_ms)) = (before, self.past_ms) {
            let since_ms = time_ms.saturating_sub(past_ms);
            if since_ms < -TOLERANCE_MS {
                // Either the clocks are behind now, or they were ahead when these records were written.
                self.settled_ms = now_ms + SETTLE_MS;
                return Some(ClockNotice::Jumped { by_ms: since_ms });
            }
            if since_ms > LONG_AWAY_MS {
                (self.settled_ms, self.was_long_away) = (now_ms + START_SETTLE_MS, true);
            }
        }
        // The first reply after a sleep may still have the old time, from which this node's clock then differs.
        if now_ms >= self.settled_ms && !differ(wall_ms, time_ms) {
            self.last_known = Some(ClusterTime { time_ms, at_ms: now_ms + self.slept_ms });
        }
        let off =
            differ(wall_ms, time_ms).then(|| ClockNotice::Off { by_ms: wall_ms.saturating_sub(time_ms) });
        self.notice(off, now_ms)
    }

    /// Reports each problem once, and its end.
    fn notice(&mut self, problem: Option<ClockNotice>, now_ms: u64) -> Option<ClockNotice> {
        match (problem, &mut self.problem) {
            (Some(_), None) => {
                self.problem = Some((now_ms, false));
                None
            }
            (Some(problem), Some((since_ms, reported)))
                if !*reported && now_ms.saturating_sub(*since_ms) >= REPORT_AFTER_MS =>
            {
                *reported = true;
                Some(problem)
            }
            (Some(_), Some(_)) => None,
            (None, known) => known.take().filter(|(_, reported)| *reported).map(|_| ClockNotice::Agrees),
        }
    }

    /// How far this node's clock is ahead of the cluster's, in milliseconds.
    pub fn ahead_ms(&self, wall_ms: i64, now_ms: u64) -> Option<i64> {
        self.agreed.map(|agreed| wall_ms.saturating_sub(agreed.now(now_ms)))
    }

    /// The timestamp for new records: this node's clock, or the cluster's time if the two disagree.
    pub fn time_ms(&self, wall_ms: i64, now_ms: u64) -> i64 {
        match self.agreed.map(|agreed| agreed.now(now_ms)) {
            Some(expected_ms) if differ(wall_ms, expected_ms) => expected_ms,
            _ => wall_ms,
        }
    }

    /// The time with which appends are dated; `None` while the clocks of the whole cluster may be wrong.
    pub fn known_ms(&self, wall_ms: i64, now_ms: u64) -> Option<i64> {
        (self.agreed.is_some() && now_ms >= self.settled_ms).then(|| self.time_ms(wall_ms, now_ms))
    }

    /// The time by which queues deliver: like [`NodeClock::known_ms`], but without the pause after a start if
    /// it is soon after `proven_ms`, an earlier result of [`NodeClock::proven_ms`] on any node. There is no
    /// pause either after a jump that the machine's sleep explains, or that was undone.
    pub fn delivery_ms(&self, proven_ms: i64, wall_ms: i64, now_ms: u64) -> Option<i64> {
        let time_ms = self.time_ms(wall_ms, now_ms);
        let without_jump_ms = self.recent_jump(now_ms).and_then(|jump| jump.without_ms);
        if without_jump_ms.is_some_and(|expected_ms| !differ(time_ms, expected_ms)) {
            return Some(time_ms);
        }
        let fits = (-TOLERANCE_MS..=LONG_AWAY_MS).contains(&time_ms.saturating_sub(proven_ms));
        self.known_ms(wall_ms, now_ms).or((self.was_long_away && fits).then_some(time_ms))
    }

    /// Returns the last jump of the cluster's time, as long as an operator may still correct it.
    pub fn recent_jump(&self, now_ms: u64) -> Option<ClockJump> {
        let to_ms = self.jumped_to_ms.filter(|_| now_ms < self.settled_ms)?;
        let without_ms = self.last_known.map(|known| known.now(now_ms + self.slept_ms));
        Some(ClockJump { to_ms, without_ms })
    }

    /// The known time, once the clocks have had time to be set. A node without records believes any time at
    /// its start, which must not convince others.
    pub fn proven_ms(&self, wall_ms: i64, now_ms: u64) -> Option<i64> {
        self.known_ms(wall_ms, now_ms).filter(|_| now_ms >= START_SETTLE_MS)
    }

    /// The time by which records may be deleted for their age; `None` while this node's clock may be wrong.
    pub fn trusted_ms(&self, wall_ms: i64, now_ms: u64) -> Option<i64> {
        let agreed = self.agreed.filter(|agreed| now_ms.saturating_sub(agreed.at_ms) < SILENT_MS)?;
        let trusted = !self.no_majority && now_ms >= self.settled_ms && !differ(wall_ms, agreed.now(now_ms));
        trusted.then_some(wall_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1_700_000_000_000;
    const DAY: i64 = 86_400_000;

    /// The cluster time, 1 s after the start, for brokers 1, 2, … with these clocks.
    fn time_of(clocks: &[Option<i64>], brokers: usize) -> Option<i64> {
        let mut cluster = ClusterClock::default();
        for (id, wall_ms) in (1..).zip(clocks) {
            cluster.record(BrokerId(id), *wall_ms, 1_000);
        }
        cluster.time_ms(|id| id.0 <= brokers as u64, brokers, 3_000).map(|time_ms| time_ms - 2_000)
    }

    #[test]
    fn the_time_is_that_of_a_majority() {
        let right = Some(NOW);
        let late = Some(NOW - 50_000);
        let old = None;
        let wrong = Some(NOW + 9 * DAY);
        assert_eq!(time_of(&[wrong], 1), wrong, "there is no other");
        assert_eq!(time_of(&[right, right, wrong], 3), right);
        assert_eq!(time_of(&[wrong, right, right], 3), right);
        assert_eq!(time_of(&[right, wrong], 2), None);
        assert_eq!(time_of(&[right, right, old], 3), right);
        assert_eq!(time_of(&[right, old, old], 3), None);
        assert_eq!(time_of(&[right, right], 4), None);
        assert_eq!(time_of(&[right, right, wrong, wrong], 2), right, "strangers have no say");
        assert!(
            time_of(&[late, right, wrong], 3).is_some_and(|time_ms| (NOW - 50_000..=NOW).contains(&time_ms))
        );
        assert_eq!(time_of(&[Some(i64::MIN), right, Some(i64::MAX)], 3), None);
        assert_eq!(time_of(&[], 1), None);
    }

    #[test]
    fn a_silent_broker_does_not_count() {
        let mut cluster = ClusterClock::default();
        cluster.record(BrokerId(1), Some(NOW), 0);
        cluster.record(BrokerId(2), Some(NOW), 0);
        assert_eq!(cluster.time_ms(|_| true, 2, 10), Some(NOW + 10));
        cluster.record(BrokerId(1), Some(NOW + 30_000), 30_000);
        assert_eq!(cluster.time_ms(|_| true, 2, 30_000), None);
    }

    #[test]
    fn a_clock_decides_only_while_it_agrees_with_the_cluster() {
        let mut clock = NodeClock::default();
        assert_eq!(clock.trusted_ms(NOW, 0), None, "nobody was asked yet");
        assert_eq!(clock.update(Some(NOW), NOW + 5, 0), None);
        assert_eq!(clock.trusted_ms(NOW + 5, 10), Some(NOW + 5));
        // The clock was changed a moment ago, before the next heartbeat.
        assert_eq!(clock.trusted_ms(NOW + DAY, 20), None);
        assert_eq!(clock.time_ms(NOW + DAY, 20), NOW + 20);
        let off = ClockNotice::Off { by_ms: DAY };
        let beats =
            (1..60).filter_map(|n| clock.update(Some(NOW + n * 500), NOW + DAY + n * 500, n as u64 * 500));
        assert_eq!(beats.collect::<Vec<_>>(), [off], "it is said once");
        assert_eq!(clock.trusted_ms(NOW + DAY + 30_000, 30_000), None);
        assert_eq!(clock.update(Some(NOW + 30_000), NOW + 30_000, 30_000), Some(ClockNotice::Agrees));
        assert_eq!(clock.trusted_ms(NOW + 30_001, 30_001), Some(NOW + 30_001));
        // The controller is gone; then the brokers disagree.
        assert_eq!(clock.trusted_ms(NOW + 90_000, 90_000), None);
        assert_eq!(clock.update(None, NOW + 90_000, 90_000), None);
        assert_eq!(clock.trusted_ms(NOW + 90_000, 90_000), None);
        assert_eq!(clock.update(None, NOW + 101_000, 101_000), Some(ClockNotice::NoMajority));
    }

    #[test]
    fn the_first_time_is_compared_with_the_newest_one_on_the_disk() {
        let first = |time_ms| {
            let mut clock = NodeClock::after(Some(NOW));
            assert_eq!(clock.known_ms(time_ms, 0), None, "nobody was asked yet");
            let notice = clock.update(Some(time_ms), time_ms, 0);
            let known_at = |at: u64| {
                let time_ms = time_ms + at as i64;
                let known = clock.known_ms(time_ms, at);
                assert!(known.is_none_or(|known_ms| known_ms == time_ms));
                known.is_some()
            };
            (notice, [0, START_SETTLE_MS, SETTLE_MS].map(known_at))
        };
        assert_eq!(first(NOW + 1000), (None, [true; 3]));
        let mut clock = NodeClock::after(Some(0));
        let _ = clock.update(Some(NOW), NOW, 0);
        assert_eq!(clock.trusted_ms(NOW, 0), None, "no record has a known time");
        assert_eq!(
            first(NOW + 9 * DAY),
            (None, [false, true, true]),
            "the node was down, or the clocks are ahead"
        );
        let behind = Some(ClockNotice::Jumped { by_ms: -DAY });
        assert_eq!(first(NOW - DAY), (behind, [false, false, true]));
        // All clocks were behind for 3 seconds.
        let mut clock = NodeClock::after(Some(NOW));
        let _ = clock.update(Some(NOW - DAY), NOW - DAY, 0);
        assert_eq!(
            clock.update(Some(NOW + 3000), NOW + 3000, 3000),
            Some(ClockNotice::Jumped { by_ms: DAY })
        );
        assert_eq!(clock.known_ms(NOW + 3000, 3000), None);
        assert_eq!(clock.trusted_ms(NOW + 3000, 3000), None);
    }

    #[test]
    fn a_recent_proven_time_ends_the_pause_after_a_start_only_for_deliveries() {
        let mut clock = NodeClock::after(Some(0));
        assert_eq!(clock.delivery_ms(NOW, NOW, 0), None, "nobody was asked yet");
        clock.update(Some(NOW), NOW, 0);
        let proven = [NOW - DAY, NOW - 600_000, NOW + DAY];
        assert_eq!(proven.map(|proven_ms| clock.delivery_ms(proven_ms, NOW, 0)), [None, Some(NOW), None]);
        assert_eq!([clock.known_ms(NOW, 0), clock.trusted_ms(NOW, 0), clock.proven_ms(NOW, 0)], [None; 3]);
        clock.update(Some(NOW + 600_000), NOW + 600_000, 0);
        assert_eq!(clock.delivery_ms(NOW, NOW + 600_000, 0), None, "the clocks have jumped");

        let mut empty = NodeClock::after(None);
        empty.update(Some(NOW), NOW, 0);
        assert_eq!(empty.proven_ms(NOW, 0), None);
        assert_eq!(empty.proven_ms(NOW + 60_000, 60_000), Some(NOW + 60_000));
    }

    #[test]
    fn after_a_jump_of_all_clocks_deletion_by_age_pauses() {
        let mut clock = NodeClock::default();
        clock.update(Some(NOW), NOW, 0);
        let jumped = NOW + 30 * DAY;
        assert_eq!(clock.update(Some(jumped), jumped, 0), Some(ClockNotice::Jumped { by_ms: 30 * DAY }));
        assert_eq!(clock.trusted_ms(jumped, 0), None);
        assert_eq!(clock.time_ms(jumped, 0), jumped);
        let later = SETTLE_MS as i64;
        assert_eq!(clock.update(Some(jumped + later), jumped + later, SETTLE_MS), None);
        assert_eq!(clock.trusted_ms(jumped + later, SETTLE_MS), Some(jumped + later));
    }

    #[test]
    fn deliveries_go_on_after_each_sleep_of_the_machine() {
        let mut clock = NodeClock::default();
        clock.update(Some(NOW), NOW, 0);
        for days in 1..=2 {
            let awake_ms = NOW + days * DAY;
            clock.set_slept((days * DAY) as u64);
            // The controller has not heard the new time from a majority yet.
            clock.update(Some(awake_ms - DAY), awake_ms, 0);
            clock.update(Some(awake_ms), awake_ms, 0);
            assert_eq!(clock.delivery_ms(0, awake_ms, 0), Some(awake_ms));
            assert_eq!(clock.trusted_ms(awake_ms, 0), None, "deletion still waits");
        }
    }

    #[test]
    fn a_jump_without_a_sleep_is_in_doubt_until_it_is_undone() {
        let mut clock = NodeClock::default();
        clock.set_slept(DAY as u64);
        clock.update(Some(NOW), NOW, 0);
        clock.update(Some(NOW + DAY), NOW + DAY, 0);
        assert_eq!(clock.delivery_ms(NOW, NOW + DAY, 0), None, "the sleep was earlier");
        assert_eq!(clock.recent_jump(5), Some(ClockJump { to_ms: NOW + DAY, without_ms: Some(NOW + 5) }));
        assert_eq!(clock.recent_jump(SETTLE_MS), None);
        clock.update(Some(NOW + 9), NOW + 9, 9);
        assert_eq!(clock.delivery_ms(NOW, NOW + 9, 9), Some(NOW + 9));
    }
}
