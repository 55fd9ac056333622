//! Rates that stay steady although their sources advance in steps. Pure.

use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

/// Time over which a [`Rate`] is averaged.
const WINDOW: Duration = Duration::from_secs(5);
/// The default of Kafka's `auto.commit.interval.ms`.
const USUAL_COMMIT_INTERVAL: Duration = Duration::from_secs(5);
/// A longer time between two readings or commits is a pause, and says nothing about the next one.
pub(super) const MAX_INTERVAL: Duration = Duration::from_secs(150);
/// Steps that are this much shorter than a window still fill it, because timers are not exact.
const JITTER: Duration = Duration::from_millis(500);
/// Number of steps that are kept. There is at most about one a second.
const MAX_STEPS: usize = 12;

/// The growth of a counter between two of its values.
#[derive(Clone, Copy, Debug, Default)]
struct Step {
    growth: u64,
    duration: Duration,
}

impl Step {
    fn extend(&mut self, next: Step) {
        self.growth = self.growth.saturating_add(next.growth);
        self.duration = self.duration.saturating_add(next.duration);
    }

    fn fills(self, window: Duration) -> bool {
        self.duration >= window.saturating_sub(JITTER)
    }

    fn per_second(self) -> f64 {
        self.growth as f64 / self.duration.as_secs_f64().max(1.0)
    }
}

/// The latest steps of a counter, newest first.
#[derive(Debug, Default)]
struct Steps(VecDeque<Step>);

impl Steps {
    fn push(&mut self, step: Step) {
        self.0.truncate(MAX_STEPS - 1);
        self.0.push_front(step);
    }

    /// The growth per second in the newest steps that fill `window`. A step that is longer than `pause` counts only
    /// while it is the newest, so that it does not lower the rate after it.
    fn per_second(&self, window: Duration, pause: Duration) -> f64 {
        let mut sum = Step::default();
        for (index, step) in self.0.iter().enumerate() {
            if sum.fills(window) || (index > 0 && step.duration > pause) {
                break;
            }
            sum.extend(*step);
        }
        sum.per_second()
    }
}

/// The rate of a counter that is current whenever it is read, such as a high watermark.
#[derive(Debug, Default)]
pub(super) struct Rate {
    read_at: Option<Instant>,
    steps: Steps,
}

impl Rate {
    /// Adds the growth since the previous call. The first call only starts the clock.
    pub(super) fn add(&mut self, now: Instant, growth: u64) {
        let Some(before) = self.read_at.replace(now) else { return };
        self.steps.push(Step { growth, duration: now.saturating_duration_since(before) });
    }

    pub(super) fn per_second(&self) -> f64 {
        self.steps.per_second(WINDOW, MAX_INTERVAL)
    }
}

/// The rate of a group, whose offsets advance only when it commits. It is measured from commit to commit, and holds
/// until the next commit is overdue.
#[derive(Debug, Default)]
pub(super) struct CommitRate {
    last: Option<SeenCommit>,
    /// The commits since the last step. Members commit at different times, and a step should have one commit of each.
    unfinished: Step,
    steps: Steps,
}

#[derive(Clone, Copy, Debug)]
struct SeenCommit {
    /// The time of the commit on the coordinator's clock.
    wall_ms: i64,
    seen_at: Instant,
}

impl CommitRate {
    /// Adds the growth of the offsets since the previous call. `wall_ms` is the time of the newest commit.
    pub(super) fn add(&mut self, now: Instant, wall_ms: i64, growth: u64) {
        if let Some(last) = self.last {
            if wall_ms == last.wall_ms && growth == 0 {
                return;
            }
            let duration = if wall_ms > last.wall_ms {
                Duration::from_millis(wall_ms.abs_diff(last.wall_ms))
            } else {
                // The clock of a new coordinator may be behind.
                now.saturating_duration_since(last.seen_at)
            };
            self.unfinished.extend(Step { growth, duration });
            if self.unfinished.fills(USUAL_COMMIT_INTERVAL) {
                self.steps.push(std::mem::take(&mut self.unfinished));
            }
        }
        self.last = Some(SeenCommit { wall_ms, seen_at: now });
    }

    pub(super) fn per_second(&self, now: Instant) -> f64 {
        let Some(last) = self.last else { return 0.0 };
        let window = 2 * self.commit_interval();
        if now.saturating_duration_since(last.seen_at) > window {
            return 0.0;
        }
        if self.steps.0.is_empty() {
            return self.unfinished.per_second();
        }
        self.steps.per_second(window, window)
    }

    /// The second longest of the recent times between commits. The longest may have been a single pause.
    fn commit_interval(&self) -> Duration {
        let mut durations: Vec<Duration> = self.steps.0.iter().map(|step| step.duration).collect();
        durations.retain(|duration| (USUAL_COMMIT_INTERVAL..=MAX_INTERVAL).contains(duration));
        durations.sort_unstable();
        durations.into_iter().nth_back(1).unwrap_or(USUAL_COMMIT_INTERVAL)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The rate in each of 400 seconds, of a group that commits `records(second)` more records.
    fn rates(records: impl Fn(u64) -> u64) -> Vec<f64> {
        let start = Instant::now();
        let mut rate = CommitRate::default();
        let mut wall_ms = 0;
        let mut rates = Vec::new();
        for second in 0..400 {
            let now = start + Duration::from_secs(second);
            if records(second) > 0 {
                wall_ms = second as i64 * 1000;
            }
            rate.add(now, wall_ms, records(second));
            rates.push(rate.per_second(now));
        }
        rates
    }

    #[test]
    fn a_steady_group_has_a_steady_rate_whatever_its_commit_interval() {
        for interval in [1_u64, 5, 30, 60] {
            let rates = rates(|second| if second.is_multiple_of(interval) { 100 * interval } else { 0 });
            assert!(
                rates[2 * interval as usize..].iter().all(|rate| *rate == 100.0),
                "{interval}: {rates:?}"
            );
        }
    }

    #[test]
    fn members_that_commit_at_different_times_have_a_steady_sum() {
        for interval in [5_u64, 30] {
            let rates = rates(|second| if second % interval < 2 { 50 * interval } else { 0 });
            assert!(
                rates[3 * interval as usize..].iter().all(|rate| *rate == 100.0),
                "{interval}: {rates:?}"
            );
        }
    }

    #[test]
    fn a_group_has_no_rate_during_a_pause_and_its_full_rate_afterwards() {
        let rates =
            rates(|second| if second.is_multiple_of(5) && !(51..150).contains(&second) { 500 } else { 0 });
        assert_eq!([rates[54], rates[61], rates[149], rates[155]], [100.0, 0.0, 0.0, 100.0]);
    }

    #[test]
    fn a_late_reading_does_not_change_a_rate() {
        let mut now = Instant::now();
        let mut rate = Rate::default();
        rate.add(now, 0);
        for ms in [1000, 1900, 100, 1000, 30_000, 1000] {
            now += Duration::from_millis(ms);
            rate.add(now, ms / 10);
            assert_eq!(rate.per_second().round(), 100.0);
        }
    }
}
