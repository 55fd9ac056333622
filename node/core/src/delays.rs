//! The one measure of slowness: how long work waits for something, second by second. A node keeps it for its own disk and
//! pauses, and for the responses and acknowledgements of each other node. The controller compares the nodes.

use std::collections::{BTreeMap, VecDeque};
use strandline_record::BrokerId;

/// Seconds that a [`Window`] covers.
const WINDOW_SECONDS: u64 = 12;
/// Seconds of a window in which a wait must occur to be [`Delay::lasting_ms`], and to be [`Delay::rising_ms`].
const LASTING_SECONDS: usize = 5;
const RISING_SECONDS: usize = 3;
/// A wait in progress counts only up to this age, so that one stall alone never lasts. Fencing and `disk.stall.ms` deal
/// with those.
const ONGOING_MAX_MS: u64 = 2_000;

/// The waits of the last seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Delay {
    /// A wait that occurs again and again.
    pub lasting_ms: u64,
    /// A wait that may be about to last. A suspect is compared with this value of the others, because nodes that become
    /// slow together do not report it at the same moment.
    pub rising_ms: u64,
}

/// The longest wait in each of the last seconds.
#[derive(Clone, Debug, Default)]
pub struct Window {
    /// The second, and its longest wait.
    longest: VecDeque<(u64, u64)>,
}

impl Window {
    pub fn record(&mut self, waited_ms: u64, now_ms: u64) {
        let second = now_ms / 1000;
        match self.longest.back_mut() {
            Some((last, longest)) if *last >= second => *longest = waited_ms.max(*longest),
            _ => {
                self.longest.retain(|(at, _)| at + WINDOW_SECONDS > second);
                self.longest.push_back((second, waited_ms));
            }
        }
    }

    /// Records a wait that is sampled repeatedly while it goes on.
    pub fn record_ongoing(&mut self, waited_ms: u64, now_ms: u64) {
        if waited_ms <= ONGOING_MAX_MS {
            self.record(waited_ms, now_ms);
        }
    }

    /// Records a pause that has just ended, also for the seconds in which it prevented samples.
    pub fn record_pause(&mut self, paused_ms: u64, now_ms: u64) {
        for seconds_ago in (0..=paused_ms.min(ONGOING_MAX_MS) / 1000).rev() {
            self.record(paused_ms, now_ms.saturating_sub(1000 * seconds_ago));
        }
    }

    /// `None` if nothing was measured.
    pub fn delay(&self, now_ms: u64) -> Option<Delay> {
        let recent = self.longest.iter().filter(|(at, _)| at + WINDOW_SECONDS > now_ms / 1000);
        let mut waits: Vec<u64> = recent.map(|(_, waited_ms)| *waited_ms).collect();
        waits.sort_unstable();
        let reached_in = |seconds: usize| waits.iter().nth_back(seconds - 1).copied().unwrap_or(0);
        let delay = Delay { lasting_ms: reached_in(LASTING_SECONDS), rising_ms: reached_in(RISING_SECONDS) };
        (!waits.is_empty()).then_some(delay)
    }
}

/// The delays that a broker reports with each heartbeat.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DelayReport {
    /// Lateness of its timers.
    pub pauses: Option<Delay>,
    /// Waits for its journal.
    pub disk: Option<Delay>,
    /// Round trips to other brokers.
    pub network: BTreeMap<BrokerId, Delay>,
    /// Waits for the acknowledgements of its followers.
    pub replication: BTreeMap<BrokerId, Delay>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_stall_of_any_length_does_not_last() {
        for stall_ms in [500, 2_900, 9_000] {
            let mut window = Window::default();
            (0..=stall_ms).step_by(100).for_each(|ms| window.record_ongoing(ms, 850 + ms));
            let mut pauses = Window::default();
            pauses.record_pause(stall_ms, 850 + stall_ms);
            assert_eq!(pauses.delay(850 + stall_ms).unwrap().lasting_ms, 0);
            assert_eq!(window.delay(850 + stall_ms).unwrap().lasting_ms, 0);
        }
    }

    #[test]
    fn a_wait_in_every_other_second_rises_then_lasts_and_is_forgotten() {
        let mut window = Window::default();
        let delays = [0, 2_000, 4_000, 6_000, 8_000].map(|now_ms| {
            window.record(400, now_ms);
            window.record(1, now_ms + 1);
            window.delay(now_ms).map(|delay| (delay.rising_ms, delay.lasting_ms)).unwrap()
        });
        assert_eq!(delays, [(0, 0), (0, 0), (400, 0), (400, 0), (400, 400)]);
        assert_eq!(window.delay(20_000), None);
    }
}
