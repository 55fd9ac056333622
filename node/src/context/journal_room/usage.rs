//! The owner of most bytes in the journal's backlog, for reports. The journal itself knows no clients.

use std::collections::BTreeMap;
use strandline_limits::Owner;

/// An owner with less than this part of the window is forgotten.
const SMALLEST_PART: usize = 1024;

/// The bytes that each owner was recently admitted with. Older ones count less and less.
#[derive(Debug)]
pub(super) struct RecentUsage {
    window_bytes: usize,
    /// Bytes since the last halving.
    new_bytes: usize,
    by_owner: BTreeMap<Owner, usize>,
}

impl RecentUsage {
    /// All counts are halved after each `window_bytes`.
    pub fn new(window_bytes: usize) -> Self {
        RecentUsage { window_bytes, new_bytes: 0, by_owner: BTreeMap::new() }
    }

    pub fn add(&mut self, owner: &Owner, bytes: usize) {
        *self.by_owner.entry(owner.clone()).or_default() += bytes;
        self.new_bytes += bytes;
        // Many tiny writes under as many names must not fill the memory.
        if self.new_bytes >= self.window_bytes || self.by_owner.len() > 4 * SMALLEST_PART {
            self.new_bytes = 0;
            self.by_owner.retain(|_, bytes| {
                *bytes /= 2;
                *bytes > self.window_bytes / SMALLEST_PART
            });
        }
    }

    pub fn clear(&mut self) {
        self.new_bytes = 0;
        self.by_owner.clear();
    }

    pub fn largest(&self) -> Option<&Owner> {
        self.by_owner.iter().max_by_key(|(_, bytes)| **bytes).map(|(owner, _)| owner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_owner_is_the_one_of_the_latest_bytes() {
        let mut usage = RecentUsage::new(100_000);
        usage.add(&Owner::Node(1), 400_000);
        for number in 0..50_000 {
            usage.add(&Owner::Node(2), 10);
            usage.add(&Owner::Node(10 + number), 1);
        }
        assert_eq!(usage.largest(), Some(&Owner::Node(2)));
        assert!(usage.by_owner.len() <= 4 * SMALLEST_PART);
    }
}
