//! The time for which this process did not run: it was stopped, or its machine was paused.
//!
//! A node hears nothing meanwhile, so that time must not count as the silence of members or of other nodes.
//!
//! For the same reason, all sessions of nodes begin anew while the controller hears no majority of the voters.

/// Longest gap between two readings that is not a pause. A running node reads the clock every 100 ms.
const GAP_MAX_MS: u64 = 500;

/// Sums up the pauses of a process from the gaps between its readings of the monotonic clock.
#[derive(Debug, Default)]
pub struct Pauses {
    read_ms: u64,
    total_ms: u64,
}

impl Pauses {
    /// Returns the length of all pauses until `now_ms`, in milliseconds. It never grows faster than `now_ms`.
    pub fn total_ms(&mut self, now_ms: u64) -> u64 {
        self.total_ms += now_ms.saturating_sub(self.read_ms + GAP_MAX_MS);
        self.read_ms = self.read_ms.max(now_ms);
        self.total_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_long_gaps_between_readings_are_pauses() {
        let mut pauses = Pauses::default();
        let totals = [100, 600, 10_600, 10_600, 10_700].map(|now_ms| pauses.total_ms(now_ms));
        assert_eq!(totals, [0, 0, 9_500, 9_500, 9_500]);
    }
}
