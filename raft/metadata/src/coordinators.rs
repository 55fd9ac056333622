//! Assignment of groups to coordinators by rendezvous hashing, so that a broker that comes or goes moves only
//! its own share of the groups.
//!
//! The function is part of the cluster's protocol: every node and every version must compute the same result.
//! It computes FNV-1a (64 bit) over the group's UTF-8 bytes, then for each broker SplitMix64's finaliser over
//! `fnv + golden ratio * (broker id + 1)`. The largest weight wins; ties go to the smaller id.

use crate::command::{Command, Rejection};
use crate::image::Image;
use crate::version::NAMED_COORDINATORS_SINCE;
use std::sync::Arc;
use strandline_record::BrokerId;

impl Image {
    /// Returns the coordinator of a group or a transactional id; `None` if all brokers are fenced.
    pub fn coordinator(&self, group: &str) -> Option<BrokerId> {
        coordinator_for(group, self.coordinators())
    }

    /// The brokers that coordinate groups and transactions: the unfenced ones. A broker that is slow or lacks a listener
    /// coordinates only if there is no better one.
    pub fn coordinators(&self) -> impl Iterator<Item = BrokerId> + '_ {
        let drawbacks = move |id: BrokerId| (self.lacking_listener.contains(&id), self.is_slow(id));
        let least = self.unfenced_ids().map(drawbacks).min();
        self.unfenced_ids().filter(move |id| Some(drawbacks(*id)) == least)
    }

    /// Marks a command as the decision that `coordinator` has made for `group` with this image.
    pub fn coordinated(&self, coordinator: BrokerId, group: &Arc<str>, command: Command) -> Command {
        match command {
            command if self.metadata_version < NAMED_COORDINATORS_SINCE => command,
            Command::Batch(parts) => Command::Batch(
                parts.into_iter().map(|part| self.coordinated(coordinator, group, part)).collect(),
            ),
            command => {
                let command = Box::new(command);
                Command::Coordinated { coordinator, group: group.clone(), seen: self.index, command }
            }
        }
    }

    /// Rejects the decision of a broker that does not coordinate the group, or that was away after the index `seen`.
    pub(crate) fn check_coordinator(&self, id: BrokerId, group: &str, seen: u64) -> Result<(), Rejection> {
        let registered = self.broker(id).map_or(0, |broker| broker.epoch.0);
        let fenced = self.fenced_at.get(&id).copied().unwrap_or(0);
        if self.coordinator(group) != Some(id) || registered.max(fenced) > seen {
            return Err(Rejection::Outdated { seen, changed: self.index });
        }
        Ok(())
    }
}

/// Returns the coordinator of `group` among `brokers` (`Image::coordinators`), whose order does not matter; `None` if
/// there are none.
pub fn coordinator_for(group: &str, brokers: impl IntoIterator<Item = BrokerId>) -> Option<BrokerId> {
    let mut hash = Fnv1a::default();
    hash.add(group.as_bytes());
    let hash = hash.get();
    brokers.into_iter().max_by_key(|broker| (weight(hash, *broker), std::cmp::Reverse(*broker)))
}

fn weight(group_hash: u64, broker: BrokerId) -> u64 {
    let mut z = group_hash.wrapping_add(0x9e37_79b9_7f4a_7c15_u64.wrapping_mul(broker.get().wrapping_add(1)));
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// FNV-1a, 64 bit, over the added bytes.
pub struct Fnv1a(u64);

impl Default for Fnv1a {
    fn default() -> Self {
        Fnv1a(0xcbf2_9ce4_8422_2325)
    }
}

impl Fnv1a {
    /// Continues the hash with these bytes.
    pub fn add(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0 ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3);
        }
    }

    /// Returns the hash of all bytes so far.
    pub fn get(&self) -> u64 {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn brokers(ids: &[u64]) -> Vec<BrokerId> {
        ids.iter().copied().map(BrokerId).collect()
    }

    #[test]
    fn the_function_never_changes() {
        // Test vectors of FNV-1a, and placements that must never change.
        let mut hash = Fnv1a::default();
        assert_eq!(hash.get(), 0xcbf29ce484222325);
        hash.add(b"foo");
        hash.add(b"bar");
        assert_eq!(hash.get(), 0x85944171f73967e8);
        let placed: Vec<u64> = ["a", "b", "orders", "payments", "grüße", ""]
            .iter()
            .map(|g| coordinator_for(g, brokers(&[1, 2, 3])).unwrap().get())
            .collect();
        assert_eq!(placed, [1, 2, 1, 2, 3, 2]);
    }

    #[test]
    fn groups_spread_evenly_and_only_the_lost_brokers_groups_move() {
        let all = brokers(&[1, 2, 3, 4, 5]);
        let mut counts = [0u32; 6];
        for i in 0..10_000 {
            let group = format!("group-{i}");
            let before = coordinator_for(&group, all.iter().copied()).unwrap();
            counts[before.get() as usize] += 1;
            assert_eq!(before, coordinator_for(&group, all.iter().rev().copied()).unwrap());
            let after = coordinator_for(&group, all.iter().copied().filter(|b| b.get() != 3)).unwrap();
            assert!(after == before || before == BrokerId(3), "{group} moved from {before} to {after}");
        }
        assert!(counts[1..].iter().all(|c| (1_800..2_200).contains(c)), "{counts:?}");
        assert_eq!(coordinator_for("g", []), None);
    }
}
