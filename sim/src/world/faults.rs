//! Faults of single hosts, disks and links. `crate::faults` combines them, and ends them in time.

use super::{NodeState, World};
use crate::net::Connections;
use std::time::Duration;
use strandline_storage::disk::SimDisk;
use strandline_storage::disk::sim::UnsyncedData;

/// A process that ended during a disk operation chosen by a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CrashPoint {
    /// Only the process died.
    Process,
    /// The machine lost power.
    Machine,
}

/// Nodes and their disks.
impl World {
    /// Kills the process. Everything that it wrote stays, synced or not.
    pub fn crash(&mut self, id: u64) {
        self.kill(id, SimDisk::crash);
        self.trace.note(self.node(id).name(), format_args!("is dead"));
    }

    /// Cuts the machine's power: the process dies, and only some of the unsynced data survives. Its peers
    /// are not told.
    pub fn power_loss(&mut self, id: u64, unsynced: UnsyncedData) {
        self.node(id).machine().interface.forget_connections();
        // After damage, a record's last good copy may be in the page cache.
        let before = self.copies.has_damage().then(|| self.node(id).machine().disk.fork(0));
        let files = self.node(id).machine().disk.files();
        self.kill(id, |disk| disk.power_loss_with(unsynced));
        self.copies.note_power_loss(id, &files);
        if let Some(before) = before {
            self.compare_disk(id, &before);
        }
        self.trace.note(self.node(id).name(), format_args!("lost power"));
    }

    /// Applies a fault that destroys stored data, and lets the oracle see what is left.
    pub fn damage<T>(&mut self, id: u64, fault: impl FnOnce(&SimDisk) -> T) -> T {
        let disk = &self.node(id).machine().disk;
        let before = disk.fork(0);
        let result = fault(disk);
        self.compare_disk(id, &before);
        result
    }

    fn compare_disk(&mut self, id: u64, before: &SimDisk) {
        let known = self.copies.lost();
        self.copies.compare(id, before, self.node(id).state() == NodeState::Down);
        for (tp, offsets) in self.copies.lost().iter().filter(|(tp, lost)| known.get(tp) != Some(lost)) {
            let offsets = Vec::from_iter(offsets);
            let runs = offsets.chunk_by(|one, next| **one + 1 == **next);
            let ranges: Vec<_> = runs.map(|run| *run[0]..run[0] + run.len() as i64).collect();
            self.trace.note("fault", format_args!("{tp} has no good copy of the offsets {ranges:?}"));
        }
        self.report_losses();
    }

    pub(super) fn report_losses(&mut self) {
        let lost = self.copies.lost();
        self.invariants.iter_mut().for_each(|invariant| invariant.excuse(&lost));
    }

    /// Ends a process. `disk`: applied before its tasks are dropped, so that nothing that they write
    /// meanwhile survives.
    fn kill(&mut self, id: u64, disk: impl FnOnce(&SimDisk)) {
        let node = self.nodes.get_mut(&id).expect("a node that was added");
        node.end_life();
        let name = node.name().to_owned();
        disk(&node.machine().disk);
        self.failing_power.remove(&id);
        self.reading.remove(&id);
        self.paused.remove(&name);
        self.hosts.crash(&name);
        self.views.remove(&id);
    }

    /// Cuts the power during a later disk operation, so that something is half written: the one after
    /// `operations` more on paths that contain `place`. Has no effect if the process dies before.
    pub fn power_loss_in(&mut self, id: u64, place: &str, operations: u64, unsynced: UnsyncedData) {
        self.node(id).machine().disk.set_crash_in(place, operations);
        self.failing_power.insert(id, unsynced);
    }

    /// Kills the process during the disk operation after `operations` more.
    pub fn crash_in(&mut self, id: u64, operations: u64) {
        self.node(id).machine().disk.set_crash_in("", operations);
        self.failing_power.remove(&id);
    }

    /// Cancels [`World::power_loss_in`] and [`World::crash_in`].
    pub fn cancel_crash_point(&mut self, id: u64) {
        self.node(id).machine().disk.clear_crash_point();
        self.failing_power.remove(&id);
    }

    /// Processes that ended at a crash point since the last call.
    pub fn take_crash_points(&mut self) -> Vec<(u64, CrashPoint)> {
        std::mem::take(&mut self.crash_points)
    }

    /// Removes the processes that exited on their own in this step, so that they are gone before the next one.
    pub(super) fn reap_ended_processes(&mut self) {
        let ended: Vec<u64> =
            self.nodes.iter().filter(|(_, node)| node.has_ended_itself()).map(|(id, _)| *id).collect();
        for id in ended {
            let at_crash_point = self.node(id).machine().disk.is_crashed();
            match self.failing_power.remove(&id).filter(|_| at_crash_point) {
                Some(unsynced) => {
                    self.power_loss(id, unsynced);
                    self.crash_points.push((id, CrashPoint::Machine));
                }
                None => {
                    self.crash(id);
                    self.crash_points.extend(at_crash_point.then_some((id, CrashPoint::Process)));
                }
            }
        }
    }

    /// Replaces a node's disk by an empty one. The node must not run.
    pub fn wipe(&mut self, id: u64) {
        let node = self.node(id);
        assert!(!node.is_up(), "a disk is not replaced under a running node");
        match self.copies.has_damage() {
            true => self.damage(id, SimDisk::wipe),
            false => node.machine().disk.wipe(),
        }
        self.trace.note(self.node(id).name(), format_args!("has an empty disk"));
        self.provide_files(id);
    }
}

/// Processes, connections and links.
impl World {
    /// Suspends a process of a node or client, as SIGSTOP does, until [`World::resume`] or its death. Its
    /// timers stand still too, and messages to it wait.
    pub fn pause(&mut self, host: &str) {
        self.paused.insert(host.to_owned());
        self.hosts.pause(host);
        self.trace.note(host, format_args!("stands still"));
    }

    /// Resumes a process. All waiting messages arrive and all expired timers fire at once.
    pub fn resume(&mut self, host: &str) {
        self.paused.remove(host);
        if !self.reading.keys().any(|id| self.nodes[id].name() == host) {
            self.hosts.resume(host);
        }
        self.trace.note(host, format_args!("goes on"));
    }

    /// Holds back everything that a host sends on connections that are open now, until
    /// [`World::release_connections`]. New connections work.
    pub fn hold_connections(&mut self, host: &str) {
        self.connections_of(host).hold();
        self.trace.note(host, format_args!("is not heard on its open connections"));
    }

    pub fn release_connections(&mut self, host: &str) {
        self.connections_of(host).release();
        self.trace.note(host, format_args!("is heard on its old connections again"));
    }

    fn connections_of(&self, host: &str) -> &Connections {
        let node = self.nodes.values().find(|node| node.name() == host);
        node.map_or_else(|| self.client(host).connections(), |node| &node.machine().connections)
    }

    /// Lets retransmission make up for the messages that are lost from now on. Requests that were sent into a
    /// cut then arrive after it, even if their sender has given up or died.
    pub fn let_connections_recover(&mut self) {
        self.network.let_connections_recover();
        self.trace.note("run", format_args!("connections recover from losses"));
    }

    /// Exempts what this host sends from [`World::let_connections_recover`].
    pub fn keep_losses_final(&mut self, host: &str) {
        self.network.keep_losses_final(host);
    }

    /// Loses everything that `from` sends to `to`, until [`World::reconnect`]. Connections that lose something
    /// stay silent, unless [they recover](World::let_connections_recover).
    pub fn cut(&mut self, from: &str, to: &str) {
        self.network.cut(from, to);
        self.trace.note(from, format_args!("cannot reach {to}"));
    }

    /// Loses what `from` sends to `to` on its own connections, until [`World::reconnect`].
    pub fn filter(&mut self, from: &str, to: &str) {
        self.network.filter(from, to);
        self.trace.note(from, format_args!("cannot connect to {to}"));
    }

    /// Cuts both directions.
    pub fn cut_both(&mut self, one: &str, other: &str) {
        self.network.cut(one, other);
        self.network.cut(other, one);
        self.trace.note(one, format_args!("and {other} cannot reach each other"));
    }

    pub fn reconnect(&mut self, one: &str, other: &str) {
        self.network.open(one, other);
        self.trace.note(one, format_args!("and {other} reach each other again"));
    }

    /// Delays all messages between the two until [`World::release`], as behind an overloaded router.
    pub fn hold(&mut self, one: &str, other: &str) {
        self.network.hold(one, other);
        self.trace.note(one, format_args!("and {other} do not hear each other for now"));
    }

    pub fn release(&mut self, one: &str, other: &str) {
        self.network.open(one, other);
        self.trace.note(one, format_args!("and {other} hear each other again"));
    }

    /// Lets `resolver` connect to the host `instead` whenever it wants `name`, until [`World::refresh_names`]. `None`: to
    /// an address at which nothing responds.
    pub fn misdirect(&mut self, resolver: &str, name: &str, instead: Option<&str>) {
        self.network.misdirect(resolver, name, instead);
        self.trace
            .note(resolver, format_args!("resolves {name} to {}", instead.unwrap_or("a vacant address")));
    }

    pub fn refresh_names(&mut self, resolver: &str) {
        self.network.refresh_names(resolver);
        self.trace.note(resolver, format_args!("resolves all names correctly again"));
    }

    /// Sets the range of latencies between the two, and the share of segments that are lost.
    pub fn set_link(&mut self, one: &str, other: &str, shortest: Duration, longest: Duration, loss: f64) {
        self.network.set_link(one, other, shortest, longest, loss);
        self.trace.note(one, format_args!("and {other}: {shortest:?} to {longest:?}, {loss} lost"));
    }
}
