//! Ends faults: undoes the changes of a lasting fault, and restarts dead nodes.

use super::Injector;
use crate::faults::links::FaultId;
use crate::world::World;
use rand::RngExt;
use std::collections::BTreeSet;
use std::time::Duration;

/// Mean time until a dead node is started again, unless a fault keeps it down.
const RESTART_US: u64 = 1_000_000;

/// The step that ends a lasting fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Undo {
    /// Restores links.
    Network,
    /// Delivers what this host sent on its old connections.
    Connections(String),
    /// Restores the speed of this node's disk.
    Pace(u64),
    /// Makes reads from this node's disk immediate again.
    Reads(u64),
    /// Frees space on this node's disk.
    Space(u64),
    /// Lets this node's wall clock run at the right speed again.
    Drift(u64),
    Client(String),
    /// Resumes a paused process.
    Process,
}

impl Injector {
    /// Resumes the hosts that this fault paused, unless another fault pauses them too.
    pub(super) fn resume_paused(&mut self, world: &mut World, fault: FaultId) {
        let mut released = Vec::new();
        self.paused.retain(|(by, host)| {
            *by != fault || {
                released.push(host.clone());
                false
            }
        });
        for host in released {
            if self.paused.iter().all(|(_, held)| *held != host) {
                world.resume(&host);
            }
        }
    }

    pub(super) fn end(&mut self, world: &mut World, fault: FaultId, end: &Undo) {
        self.links.end(world, fault);
        self.resume_paused(world, fault);
        // A disk may have two faults of the same kind at once.
        let goes_on = self.ends.values().any(|other| other == end);
        match end {
            Undo::Connections(host) if !goes_on => world.release_connections(host),
            Undo::Pace(id) if !goes_on => world.node(*id).machine().pace.heal(),
            Undo::Reads(id) if !goes_on => {
                let machine = world.node(*id).machine();
                machine.pace.set_read(Duration::ZERO, &machine.disk);
            }
            Undo::Space(id) if !goes_on => world.node(*id).machine().disk.set_capacity(None),
            Undo::Drift(id) if !goes_on => world.node(*id).machine().clock.drift(world.now_us(), 0),
            Undo::Client(client) => world.restart_client(client),
            Undo::Network
            | Undo::Process
            | Undo::Connections(_)
            | Undo::Pace(_)
            | Undo::Reads(_)
            | Undo::Space(_)
            | Undo::Drift(_) => {}
        }
        self.fault_log.record_end(world, fault);
    }

    pub(super) fn restart(&mut self, world: &mut World) {
        let now = world.now_us();
        for id in world.node_ids() {
            let waiting = self.operator.held_down() == Some(id);
            if world.node(id).is_up() || waiting {
                continue;
            }
            let at = *self
                .restarts
                .entry(id)
                .or_insert_with(|| now + (RESTART_US as f64 * self.rng.random_range(0.2..2.0)) as u64);
            if at <= now {
                self.restarts.remove(&id);
                world.start(id);
            }
        }
        // A restart time set for a node that did not die after all must not apply to its next death.
        self.restarts.retain(|id, at| !world.node(*id).is_up() || *at > now);
        self.record_restarted(world);
    }

    /// Ends each fault that killed nodes once all of them run again.
    fn record_restarted(&mut self, world: &World) {
        let (back, down) =
            std::mem::take(&mut self.killed).into_iter().partition(|(id, _)| world.node(*id).is_up());
        self.killed = down;
        let back: BTreeSet<(u64, FaultId)> = back;
        for (_, fault) in back {
            if self.killed.iter().all(|(_, other)| *other != fault) {
                self.fault_log.record_end(world, fault);
            }
        }
    }
}
