//! The time up to which a copy is known to be complete.
//!
//! Each response of the remote cluster says: "when you asked, my high watermark was at most this". Once the local high
//! watermark has reached that offset, a loss of the other side costs nothing that it had acknowledged before the
//! request. The time is that of the request, on this node's monotonic clock, so it errs only towards a larger lag and
//! needs no agreement between the clocks of two clusters.
//!
//! The lag of an idle partition is up to 0.6 s too high. There are two exceptions, in which the lag can be too low.
//! Until a leader has caught up once, the timestamp of its newest record stands in, which is only as good as the
//! producer's clock. And a replaced remote leader that still responds is noticed only when another broker is asked for
//! the metadata; they take turns, one every 5 s.

use std::collections::VecDeque;
use strandline_record::Offset;

/// Most samples that wait for the high watermark. Beyond that, every second one is dropped.
const MAX_SAMPLES: usize = 32;

/// A remote high watermark, and the last time at which it was not higher.
#[derive(Clone, Copy, Debug)]
struct WatermarkSample {
    end: Offset,
    at_ms: u64,
}

/// Tracks the time up to which a copy is complete. On the way back, the two clusters have each other's roles.
#[derive(Debug, Default)]
pub struct Lag {
    /// Ascending in offset and time.
    samples: VecDeque<WatermarkSample>,
    complete_at_ms: Option<u64>,
}

impl Lag {
    /// Records that the remote high watermark was at most `end` at `at_ms`.
    pub fn sample(&mut self, end: Offset, at_ms: u64) {
        if let Some(last) = self.samples.back_mut().filter(|last| last.end >= end) {
            last.at_ms = last.at_ms.max(at_ms);
            return;
        }
        if self.samples.len() >= MAX_SAMPLES {
            let mut keep = false;
            self.samples.retain(|_| {
                keep = !keep;
                keep
            });
        }
        self.samples.push_back(WatermarkSample { end, at_ms });
    }

    /// Records the local high watermark.
    pub fn acknowledged(&mut self, high_watermark: Offset) {
        let reached = self.samples.partition_point(|sample| sample.end <= high_watermark);
        let newest = self.samples.drain(..reached).map(|sample| sample.at_ms).max();
        self.complete_at_ms = self.complete_at_ms.max(newest);
    }

    /// Drops the samples, whose offsets may mean other records after the next join.
    pub fn forget(&mut self) {
        self.samples.clear();
    }

    pub fn complete_at_ms(&self) -> Option<u64> {
        self.complete_at_ms
    }
}
