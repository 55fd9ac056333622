//! Membership changes during a network partition: a partition's replicas are reassigned, or a node is removed
//! and joins again with an empty disk.

use super::targets::{pick, running, split};
use super::{Direction, Injector, Undo};
use crate::faults::FaultKind;
use crate::faults::links::FaultId;
use crate::faults::plan::PlannedFault;
use crate::history::Tp;
use crate::workload::admin::AdminCommand;
use crate::world::World;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};

/// A submitted reassignment. It counts as a fault if it is agreed before the network partition ends.
#[derive(Debug)]
pub(super) struct PendingReassignment {
    command: u64,
    fault: FaultId,
    details: String,
    until_us: u64,
}

impl Injector {
    /// Partitions the network and submits the change. Returns its description.
    pub(super) fn change_membership(
        &mut self,
        world: &mut World,
        planned: &PlannedFault,
        fault: FaultId,
        rng: &mut StdRng,
        until_us: u64,
    ) -> Option<String> {
        let change = MembershipChange::draw(self, world, planned, rng)?;
        let (side, rest) = split(world, planned.target, rng)?;
        let cut = self.begin();
        self.cut_off(world, cut, &side, &rest, Direction::Both);
        self.ends.insert((until_us, cut), Undo::Network);
        let sides = format!("{} | {}", side.join(" "), rest.join(" "));
        self.fault_log.record(world, cut, FaultKind::Partition, &sides);
        let details = match change {
            MembershipChange::Replicas(tp, replicas) => {
                let details = format!("{tp} to {replicas:?} while {sides}");
                let command = self.commands.submit(AdminCommand::Reassign { tp, replicas });
                self.moves.push(PendingReassignment { command, fault, details: details.clone(), until_us });
                details
            }
            MembershipChange::Nodes(id) => {
                let details = format!("node-{id} is replaced while {sides}");
                self.operator.replace(id, fault, details.clone());
                details
            }
        };
        Some(details)
    }

    /// Records the reassignments that were agreed in time.
    pub(super) fn count_moves(&mut self, world: &World) {
        let now = world.now_us();
        self.moves.retain(|one| {
            let result = self.commands.result(one.command);
            if matches!(result, Some(Ok(()))) {
                self.fault_log.record(world, one.fault, FaultKind::Membership, &one.details);
            }
            result.is_none() && now < one.until_us
        });
    }
}

enum MembershipChange {
    Replicas(Tp, Vec<u64>),
    Nodes(u64),
}

impl MembershipChange {
    fn draw(
        injector: &Injector,
        world: &World,
        planned: &PlannedFault,
        rng: &mut StdRng,
    ) -> Option<MembershipChange> {
        let nodes = world.node_ids();
        // The removed node's replicas need another node meanwhile, and one replacement at a time is enough.
        if nodes.len() > 3 && injector.operator.node_being_readmitted().is_none() && rng.random_bool(0.3) {
            return pick(world, planned.target, rng).map(MembershipChange::Nodes);
        }
        let image = &world.views().values().max_by_key(|view| view.image.index)?.image;
        let partitions: Vec<_> = image.partitions.iter().collect();
        let (tp, partition) = *partitions.choose(rng)?;
        let is_the_same = |wanted: &[u64]| {
            wanted.len() == partition.replicas.len()
                && wanted.iter().all(|id| partition.replicas.contains(id))
        };
        // Three nodes offer no other set of three replicas, so some reassignments ask for two.
        for _ in 0..10 {
            let mut wanted = running(world);
            wanted.shuffle(rng);
            wanted.truncate(rng.random_range(2..=3));
            if wanted.len() >= 2 && !is_the_same(&wanted) {
                return Some(MembershipChange::Replicas(tp.clone(), wanted));
            }
        }
        None
    }
}
