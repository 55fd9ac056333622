//! The time up to which a copy is known to be complete.
//!
//! Each response from there says: "when you asked, my high watermark was at most this". Once the high watermark here has
//! reached that offset, a loss of the other side costs nothing that it had acknowledged before the question. The time
//! is that of the question, on this node's monotonic clock, so it errs only towards a larger lag and needs no agreement
//! between the clocks of two clusters.
//!
//! The lag of an idle partition is up to 0.6 s too high. There are two exceptions, in which the lag can be too low.
//! Until a leader has caught up once, the timestamp of its newest record stands in, which is only as good as the
//! producer's clock. And a replaced leader there that still responds is noticed only when another broker is asked for
//! the metadata; they take turns, one every 5 s.

use std::collections::VecDeque;
use strandline_record::Offset;

/// Most sightings that wait for the high watermark. Beyond that, every second one is dropped.
const MAX_SIGHTINGS: usize = 32;

/// A high watermark there, and the last time at which it was not higher.
#[derive(Clone, Copy, Debug)]
struct Sighting {
    end: Offset,
    at_ms: u64,
}

/// See the module. On the way back, the two clusters have each other's roles.
#[derive(Debug, Default)]
pub struct Lag {
    /// Ascending in offset and time.
    sightings: VecDeque<Sighting>,
    complete_at_ms: Option<u64>,
}

impl Lag {
    /// Records that the high watermark there was at most `end` at `at_ms`.
    pub fn sighted(&mut self, end: Offset, at_ms: u64) {
        if let Some(last) = self.sightings.back_mut().filter(|last| last.end >= end) {
            last.at_ms = last.at_ms.max(at_ms);
            return;
        }
        if self.sightings.len() >= MAX_SIGHTINGS {
            let mut keep = false;
            self.sightings.retain(|_| {
                keep = !keep;
                keep
            });
        }
        self.sightings.push_back(Sighting { end, at_ms });
    }

    /// Takes the high watermark here.
    pub fn acknowledged(&mut self, high_watermark: Offset) {
        let reached = self.sightings.partition_point(|sighting| sighting.end <= high_watermark);
        let newest = self.sightings.drain(..reached).map(|sighting| sighting.at_ms).max();
        self.complete_at_ms = self.complete_at_ms.max(newest);
    }

    /// Drops the sightings, whose offsets may mean other records after the next join.
    pub fn forget(&mut self) {
        self.sightings.clear();
    }

    pub fn complete_at_ms(&self) -> Option<u64> {
        self.complete_at_ms
    }
}
