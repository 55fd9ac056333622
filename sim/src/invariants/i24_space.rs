//! I24: disk space is never reserved twice. The copies that the cluster starts automatically towards one disk fit there
//! together. They never fill the disk so far that it refuses records. A copy that lacks space does not cost the
//! partition a replica. Source: hazard 38 in hazards.md; Cruise Control's `DiskCapacityGoal`.
//!
//! Not a [`super::Invariant`], because the controller plans with what nodes have told it, and faults make that
//! arbitrarily old. The condition `small-disks` feeds it while one node is lost or drained and nothing else fails.
//!
//! The controller knows a disk's free space as of some seconds ago, so the highest value within [`KNOWN_WITHIN_US`]
//! counts. It knows a partition's size as of some moment, so the smallest one counts. A disk that is full only because of
//! what clients have written since the first sample is no violation.

use super::{Check, named};
use crate::history::Tp;
use crate::observe::ImageView;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

named!("I24-space");

/// Longest time from the measurement of a disk to the start of a copy that was planned with it.
const KNOWN_WITHIN_US: u64 = 6_000_000;

/// One disk at one moment.
#[derive(Clone, Debug, Default)]
pub struct DiskUse {
    /// Bytes that may be written before the node refuses records; negative beyond that.
    pub free: i64,
    /// Bytes of each log.
    pub logs: BTreeMap<Tp, i64>,
}

/// Follows the copies to all disks.
#[derive(Debug, Default)]
pub struct SpaceReservations {
    partitions: BTreeMap<Tp, Partition>,
    disks: BTreeMap<u64, Target>,
}

#[derive(Debug)]
struct Partition {
    replicas: Vec<u64>,
    first_count: usize,
    smallest: i64,
    largest_now: i64,
    /// Bytes that clients have added.
    grown: i64,
}

#[derive(Debug, Default)]
struct Target {
    /// Recent free space, by time.
    free: VecDeque<(u64, i64)>,
    copying: BTreeSet<Tp>,
    /// Most space that had been used up at the start of a copy without the controller knowing. `None`: no copy began.
    unknown: Option<i64>,
}

impl SpaceReservations {
    /// Checks a sample. `shrinking`: partitions whose files may be larger than their logs, because retention or
    /// compaction is at work.
    ///
    /// # Errors
    /// The first violation.
    pub fn observe(
        &mut self,
        now_us: u64,
        image: &ImageView,
        disks: &BTreeMap<u64, DiskUse>,
        shrinking: &BTreeSet<Tp>,
    ) -> Check {
        let bytes = |node: &u64, tp: &Tp| disks.get(node).and_then(|disk| disk.logs.get(tp).copied());
        let mut begun = Vec::new();
        for (tp, agreed) in &image.partitions {
            let sizes = || agreed.isr.iter().map(|node| bytes(node, tp).unwrap_or(0));
            let smallest = sizes().min().unwrap_or(0);
            let largest = sizes().max().unwrap_or(0);
            let known = self.partitions.entry(tp.clone()).or_insert_with(|| Partition {
                replicas: agreed.replicas.clone(),
                first_count: agreed.replicas.len(),
                smallest,
                largest_now: largest,
                grown: 0,
            });
            known.smallest = if shrinking.contains(tp) { 0 } else { known.smallest.min(smallest) };
            known.grown += (largest - known.largest_now).max(0);
            known.largest_now = largest;
            begun
                .extend(agreed.replicas.iter().filter(|id| !known.replicas.contains(id)).map(|id| (*id, tp)));
            known.replicas.clone_from(&agreed.replicas);
            if agreed.replicas.len() < known.first_count {
                return violated(format!(
                    "{tp} had {} replicas, and has {:?}",
                    known.first_count, known.replicas
                ));
            }
        }
        for (node, disk) in disks {
            let target = self.disks.entry(*node).or_default();
            target.free.retain(|(at_us, _)| at_us + KNOWN_WITHIN_US >= now_us);
            target.free.push_back((now_us, disk.free));
            let new: Vec<&Tp> = begun.iter().filter(|(id, _)| id == node).map(|(_, tp)| *tp).collect();
            target.copying.extend(new.iter().map(|tp| (*tp).clone()));
            target.copying.retain(|tp| {
                image.partitions.get(tp).is_some_and(|p| p.replicas.contains(node) && !p.isr.contains(node))
            });
            if !new.is_empty() {
                let known_free = target.free.iter().map(|(_, free)| *free).max().unwrap_or(0);
                target.unknown = target.unknown.max(Some(known_free - disk.free));
                let lacks = |tp: &Tp| (self.partitions[tp].smallest - bytes(node, tp).unwrap_or(0)).max(0);
                let promised: i64 = target.copying.iter().map(lacks).sum();
                if promised > known_free && new.iter().any(|tp| lacks(tp) > 0) {
                    let copies: Vec<String> = target.copying.iter().map(Tp::to_string).collect();
                    return violated(format!(
                        "node {node} is to copy {promised} more bytes of {}, but its disk can take {known_free}",
                        copies.join(" ")
                    ));
                }
            }
            let written: i64 =
                disk.logs.keys().filter_map(|tp| self.partitions.get(tp)).map(|p| p.grown).sum();
            if target.unknown.is_some_and(|unknown| disk.free + written + unknown <= 0) {
                return violated(format!(
                    "copies have filled the disk of node {node}: it is {} bytes beyond the point where it refuses \
                     records, and clients have added only {written}",
                    -disk.free
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observe::PartitionView;
    use std::sync::Arc;

    const SIZE: i64 = 100;

    /// Two partitions, in sync on nodes 1 and 2. Node 3 has room for one of them.
    #[derive(Default)]
    struct Bench {
        reservations: SpaceReservations,
        image: ImageView,
        disks: BTreeMap<u64, DiskUse>,
    }

    impl Bench {
        fn new() -> Bench {
            let mut bench = Bench::default();
            bench.disks.insert(3, DiskUse { free: SIZE + 50, ..DiskUse::default() });
            for partition in 0..2 {
                bench.write(1, partition, SIZE);
                bench.write(2, partition, SIZE);
                bench.place(partition, &[1, 2]);
            }
            bench.observe().unwrap();
            bench
        }

        fn write(&mut self, node: u64, partition: i32, bytes: i64) {
            let disk = self.disks.entry(node).or_default();
            disk.free -= bytes;
            *disk.logs.entry(Tp::new("t", partition)).or_default() += bytes;
        }

        fn place(&mut self, partition: i32, replicas: &[u64]) {
            let view = PartitionView {
                replicas: replicas.to_vec(),
                leader: Some(1),
                leader_epoch: 1,
                partition_epoch: 1,
                isr: replicas.iter().copied().filter(|id| *id < 3).collect(),
                elr: [].into(),
                unclean_epoch: 0,
                moving_to: None,
                counted: 3,
            };
            self.image.partitions.insert(Tp::new("t", partition), Arc::new(view));
        }

        fn observe(&mut self) -> Check {
            self.reservations.observe(0, &self.image, &self.disks, &BTreeSet::new())
        }
    }

    #[test]
    fn copies_that_fit_only_one_by_one_are_a_violation() {
        let mut bench = Bench::new();
        bench.place(0, &[1, 2, 3]);
        bench.observe().unwrap();
        bench.place(1, &[1, 2, 3]);
        assert!(bench.observe().unwrap_err().what.contains("200 more bytes"));
    }

    #[test]
    fn clients_may_fill_a_disk_but_copies_may_not() {
        let mut bench = Bench::new();
        bench.place(0, &[1, 2, 3]);
        bench.observe().unwrap();
        bench.write(1, 0, SIZE);
        bench.write(3, 0, 2 * SIZE);
        bench.observe().unwrap();
        bench.write(3, 0, SIZE);
        assert!(bench.observe().unwrap_err().what.contains("filled the disk of node 3"));
    }

    #[test]
    fn a_copy_that_is_given_up_must_not_cost_a_replica() {
        let mut bench = Bench::new();
        bench.place(0, &[1, 2, 3]);
        bench.observe().unwrap();
        bench.place(0, &[1, 2]);
        bench.observe().unwrap();
        bench.place(0, &[1]);
        assert!(bench.observe().unwrap_err().what.contains("had 2 replicas"));
    }
}
