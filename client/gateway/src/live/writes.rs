//! Latency of the writes of the whole cluster, from the histograms that the nodes report. Pure.

use crate::metrics::LatencyCounts;
use std::collections::BTreeMap;

/// Durations of produce requests over Kafka's protocol and over gRPC.
pub(super) type ByProtocol = [LatencyCounts; 2];

#[derive(Debug, Default)]
pub(super) struct WriteLatencies {
    /// The last report of each node.
    reported: BTreeMap<u64, ByProtocol>,
    /// Requests since the last tick; `None` if no report has arrived since.
    recent: Option<ByProtocol>,
    /// The requests of the last tick, until they have been repeated.
    previous: ByProtocol,
}

impl WriteLatencies {
    /// Takes the counts since the start of each node. A node that was missing before adds nothing, because its
    /// requests may be old.
    pub(super) fn update(&mut self, reported: BTreeMap<u64, ByProtocol>) {
        let mut recent = self.recent.take().unwrap_or_default();
        for (node, now) in &reported {
            let Some(before) = self.reported.get(node) else { continue };
            recent = [0_usize, 1].map(|at| recent[at].plus(&now[at].since(&before[at])));
        }
        self.recent = Some(recent);
        self.reported = reported;
    }

    /// Returns the requests since the last call. Reports and ticks have separate timers, so a tick can fall between two
    /// reports. It then repeats the previous result once, because an empty one would mean that nothing was written.
    pub(super) fn take(&mut self) -> ByProtocol {
        let Some(recent) = self.recent.take() else { return std::mem::take(&mut self.previous) };
        self.previous.clone_from(&recent);
        recent
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_new_requests_count_also_after_a_restart() {
        let node = |count: u64| [LatencyCounts::from_micros(&[(7, count)].into()), LatencyCounts::default()];
        let mut writes = WriteLatencies::default();
        for (first, second, new) in [(100, 200, 0), (101, 202, 3), (0, 206, 4), (5, 206, 5)] {
            writes.update([(1, node(first)), (2, node(second))].into());
            assert_eq!(writes.take()[0].by_micros().values().sum::<u64>(), new);
        }
    }

    #[test]
    fn a_tick_without_a_report_repeats_the_previous_one_once() {
        let mut writes = WriteLatencies::default();
        for count in [1_u64, 4] {
            writes.update(
                [(1, [LatencyCounts::from_micros(&[(7, count)].into()), LatencyCounts::default()])].into(),
            );
        }
        for expected in [3_u64, 3, 0] {
            assert_eq!(writes.take()[0].by_micros().values().sum::<u64>(), expected);
        }
    }
}
