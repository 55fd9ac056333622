//! Latency of the writes of the whole cluster, from the histograms that the nodes report. Pure.

use crate::metrics::Counts;
use std::collections::BTreeMap;

/// Durations of produce requests over Kafka's protocol and over gRPC.
pub(super) type ByProtocol = [Counts; 2];

#[derive(Debug, Default)]
pub(super) struct Writes {
    /// The last report of each node.
    reported: BTreeMap<u64, ByProtocol>,
    /// Requests since the last tick.
    recent: ByProtocol,
}

impl Writes {
    /// Takes the counts since the start of each node. A node that was missing before adds nothing, because its
    /// requests may be old.
    pub(super) fn update(&mut self, reported: BTreeMap<u64, ByProtocol>) {
        for (node, now) in &reported {
            let Some(before) = self.reported.get(node) else { continue };
            self.recent = [0_usize, 1].map(|at| self.recent[at].plus(&now[at].since(&before[at])));
        }
        self.reported = reported;
    }

    /// Returns the requests since the last call.
    pub(super) fn take(&mut self) -> ByProtocol {
        std::mem::take(&mut self.recent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_new_requests_count_also_after_a_restart() {
        let node = |count: u64| [Counts::from_micros(&[(7, count)].into()), Counts::default()];
        let mut writes = Writes::default();
        for (first, second, new) in [(100, 200, 0), (101, 202, 3), (0, 206, 4), (5, 206, 5)] {
            writes.update([(1, node(first)), (2, node(second))].into());
            assert_eq!(writes.take()[0].by_micros().values().sum::<u64>(), new);
        }
    }
}
