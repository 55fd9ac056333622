//! An operator's daily work at a bad moment: drains and cordons nodes, balances the load, and
//! changes how many replicas a topic has.

use super::Injector;
use super::targets::pick;
use crate::faults::FaultKind;
use crate::faults::links::FaultId;
use crate::faults::plan::PlannedFault;
use crate::workload::admin::AdminCommand;
use crate::world::World;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

/// A submitted operation. It counts as a fault once the cluster has accepted it.
#[derive(Debug)]
pub(super) struct PendingOperation {
    fault: FaultId,
    details: String,
    command: u64,
    counted: bool,
    /// The command that ends it, submitted until it succeeds.
    undo: Option<AdminCommand>,
    undoing: Option<u64>,
    until_us: u64,
}

impl Injector {
    /// Submits an operation and returns its description.
    pub(super) fn order_operation(
        &mut self,
        world: &World,
        planned: &PlannedFault,
        fault: FaultId,
        rng: &mut StdRng,
        until_us: u64,
    ) -> Option<String> {
        let (order, undo) = draw(world, planned, rng)?;
        let details = format!("{order:?}");
        let command = self.commands.submit(order);
        let operation = PendingOperation {
            fault,
            details: details.clone(),
            command,
            counted: false,
            undo,
            undoing: None,
            until_us,
        };
        self.pending_operations.push(operation);
        Some(details)
    }

    /// Records operations that were accepted, and ends them when their time is up.
    pub(super) fn end_operations(&mut self, world: &World) {
        let now = world.now_us();
        let commands = &self.commands;
        let fault_log = &mut self.fault_log;
        self.pending_operations.retain_mut(|one| {
            let result = commands.result(one.command);
            if !one.counted && matches!(result, Some(Ok(()))) {
                one.counted = true;
                fault_log.record(world, one.fault, FaultKind::Operation, &one.details);
            }
            let Some(undo) = &one.undo else { return result.is_none() };
            if now < one.until_us {
                return true;
            }
            match one.undoing.and_then(|undoing| commands.result(undoing)) {
                Some(Ok(())) => return false,
                Some(Err(_)) => one.undoing = None,
                None => {}
            }
            one.undoing.get_or_insert_with(|| commands.submit(undo.clone()));
            true
        });
    }

    /// Lets all operations end now.
    pub(super) fn finish_operations(&mut self, world: &World) {
        self.pending_operations.iter_mut().for_each(|one| one.until_us = one.until_us.min(world.now_us()));
    }
}

/// An operation, and the command that ends it.
fn draw(
    world: &World,
    planned: &PlannedFault,
    rng: &mut StdRng,
) -> Option<(AdminCommand, Option<AdminCommand>)> {
    let nodes = world.node_ids();
    Some(match rng.random_range(0..10) {
        0..3 => {
            let node = pick(world, planned.target, rng)?;
            let leaders_only = rng.random_bool(0.5);
            (AdminCommand::Drain { node, leaders_only }, Some(AdminCommand::Undrain { node }))
        }
        3 | 4 => {
            let node = pick(world, planned.target, rng)?;
            let undo = AdminCommand::Cordon { node, cordoned: false };
            (AdminCommand::Cordon { node, cordoned: true }, Some(undo))
        }
        5 | 6 => (AdminCommand::Rebalance, None),
        7 => (AdminCommand::CancelMoves, None),
        _ => {
            let image = &world.views().values().max_by_key(|view| view.image.index)?.image;
            let partitions: Vec<_> = image.partitions.keys().collect();
            let topic = partitions.choose(rng)?.topic.to_string();
            // Never a single replica: faults may destroy one.
            let replicas = rng.random_range(2..=nodes.len().clamp(2, 4)) as u32;
            (AdminCommand::SetReplication { topic, replicas }, None)
        }
    })
}
