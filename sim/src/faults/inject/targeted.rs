//! Faults aimed at named hosts, for scenarios. They use the same fault log as planned ones, so they are
//! counted, may overlap with those, and end when everything heals.

use super::operator::start_joining;
use super::targets::name;
use super::{Direction, Injector, Undo};
use crate::faults::FaultKind;
use crate::faults::links::{FaultId, Latency};
use crate::world::World;
use std::path::Path;
use std::time::Duration;
use strandline_storage::disk::sim::{SimFault, UnsyncedData};

/// Restart time of a node that stays down until [`Injector::bring_back`] or the end of all faults.
const FOR_GOOD: u64 = u64::MAX;

impl Injector {
    /// Records a fault that happens in one moment. [`Injector::repair`] does not undo it.
    fn record_instant(&mut self, world: &World, kind: FaultKind, details: &str) -> FaultId {
        let fault = self.begin();
        self.fault_log.record(world, fault, kind, details);
        fault
    }

    /// Records a fault that a condition has brought about directly.
    pub fn record_condition(&mut self, world: &World, kind: FaultKind, details: &str) {
        self.record_instant(world, kind, details);
    }

    /// Records a fault that lasts until [`Injector::repair`].
    fn record_lasting(
        &mut self,
        world: &World,
        fault: FaultId,
        kind: FaultKind,
        details: &str,
        end: Undo,
    ) -> FaultId {
        self.ends.insert((FOR_GOOD, fault), end);
        self.fault_log.record(world, fault, kind, details);
        fault
    }

    /// Records a lasting fault of which [`Injector::repair`] has nothing to undo.
    pub fn record_scripted(&mut self, world: &World, kind: FaultKind, details: &str) -> FaultId {
        let fault = self.begin();
        self.record_lasting(world, fault, kind, details, Undo::Network)
    }

    /// Kills the process; it stays down.
    pub fn crash(&mut self, world: &mut World, id: u64) {
        world.crash(id);
        let fault = self.record_instant(world, FaultKind::Crash, &name(id));
        self.restart_at(id, fault, FOR_GOOD);
    }

    /// Cuts the machine's power; it stays off.
    pub fn lose_power(&mut self, world: &mut World, id: u64, unsynced: UnsyncedData) {
        world.power_loss(id, unsynced);
        let fault = self.record_instant(world, FaultKind::PowerLoss, &name(id));
        self.restart_at(id, fault, FOR_GOOD);
    }

    /// Cuts the power during a later disk operation: the one after `operations` more on paths that contain
    /// `place`. The machine starts again `back_in` from now.
    pub fn lose_power_in(
        &mut self,
        world: &mut World,
        id: u64,
        (place, operations): (&str, u64),
        unsynced: UnsyncedData,
        back_in: Duration,
    ) {
        world.power_loss_in(id, place, operations, unsynced);
        self.bring_back(world, id, back_in);
    }

    /// Kills the process during the disk operation after `operations` more. It starts again `back_in` from
    /// now.
    pub fn crash_in(&mut self, world: &mut World, id: u64, operations: u64, back_in: Duration) {
        world.crash_in(id, operations);
        self.bring_back(world, id, back_in);
    }

    /// Starts a dead node `after` this time.
    pub fn bring_back(&mut self, world: &World, id: u64, after: Duration) {
        self.restarts.insert(id, until(world, Some(after)));
    }

    /// Replaces the disk of a dead node by an empty one, without telling the cluster.
    pub fn wipe_disk(&mut self, world: &mut World, id: u64) {
        world.wipe(id);
        let fault = self.record_instant(world, FaultKind::WipedDisk, &name(id));
        self.killed.insert((id, fault));
    }

    /// Removes a dead node through the admin client, then lets it join with its disk as it is.
    pub fn readmit_node(&mut self, id: u64) {
        self.restarts.remove(&id);
        self.operator.bring_back(id);
    }

    /// Lets a dead, removed node with an empty disk ask these members to join.
    pub fn join_anew(&mut self, world: &mut World, id: u64, members: &[u64]) {
        self.restarts.remove(&id);
        start_joining(world, id, members);
    }

    /// Loses everything that hosts of the first set send to hosts of the second.
    pub fn cut_one_way(&mut self, world: &mut World, from: &[String], to: &[String]) -> FaultId {
        let fault = self.begin();
        self.cut_off(world, fault, from, to, Direction::Outgoing);
        let details = format!("{} -> {}", from.join(" "), to.join(" "));
        self.record_lasting(world, fault, FaultKind::OneWayPartition, &details, Undo::Network)
    }

    /// Loses everything on connections that these hosts open to `to`, or have opened, as a firewall does.
    pub fn filter(&mut self, world: &mut World, from: &[String], to: &str) -> FaultId {
        let fault = self.begin();
        from.iter().for_each(|from| self.links.filter(world, fault, from, to));
        let details = format!("{} -> {to}, own connections", from.join(" "));
        self.record_lasting(world, fault, FaultKind::DeafNode, &details, Undo::Network)
    }

    pub fn cut_both_ways(&mut self, world: &mut World, side: &[String], rest: &[String]) -> FaultId {
        let fault = self.begin();
        self.cut_off(world, fault, side, rest, Direction::Both);
        let details = format!("{} | {}", side.join(" "), rest.join(" "));
        self.record_lasting(world, fault, FaultKind::Partition, &details, Undo::Network)
    }

    /// Holds back all messages between the two.
    pub fn hold_link(&mut self, world: &mut World, one: &str, other: &str) -> FaultId {
        let fault = self.begin();
        self.links.hold(world, fault, one, other);
        self.record_lasting(
            world,
            fault,
            FaultKind::SlowLink,
            &format!("{one} - {other}, held"),
            Undo::Network,
        )
    }

    /// Suspends the process of a node or client.
    pub fn pause_host(&mut self, world: &mut World, host: &str) -> FaultId {
        let fault = self.begin();
        self.pause(world, fault, host);
        self.record_lasting(world, fault, FaultKind::Pause, host, Undo::Process)
    }

    pub fn change_link(&mut self, world: &mut World, one: &str, other: &str, latency: Latency) -> FaultId {
        let fault = self.begin();
        self.links.slow(world, fault, one, other, latency);
        let kind = match latency {
            Latency::Fixed(_) => FaultKind::SlowLink,
            Latency::UpTo(_) => FaultKind::Delay,
            Latency::Loss(_) => FaultKind::Loss,
        };
        self.record_lasting(world, fault, kind, &format!("{one} - {other}, {latency:?}"), Undo::Network)
    }

    /// Makes each round of work on this disk take about this long.
    pub fn slow_disk(&mut self, world: &World, id: u64, round: Duration) -> FaultId {
        let fault = self.begin();
        world.node(id).machine().pace.set(round.mul_f64(0.8), round);
        self.record_lasting(
            world,
            fault,
            FaultKind::SlowDisk,
            &format!("{}, {round:?}", name(id)),
            Undo::Pace(id),
        )
    }

    /// Lets the reads from this disk delay all its other work.
    pub fn limit_bandwidth(&mut self, world: &World, id: u64, bytes_per_second: u64) -> FaultId {
        let fault = self.begin();
        world.node(id).machine().pace.limit_bandwidth(bytes_per_second);
        let details = format!("{}, {bytes_per_second} bytes a second", name(id));
        self.record_lasting(world, fault, FaultKind::SlowDisk, &details, Undo::Pace(id))
    }

    /// Holds back what a host sends on connections that are open now.
    pub fn hold_connections(&mut self, world: &mut World, host: &str) -> FaultId {
        let fault = self.begin();
        world.hold_connections(host);
        self.record_lasting(
            world,
            fault,
            FaultKind::LateConnections,
            host,
            Undo::Connections(host.to_owned()),
        )
    }

    /// Makes each read from this disk take this long.
    pub fn slow_reads(&mut self, world: &World, id: u64, read: Duration) -> FaultId {
        let fault = self.begin();
        let machine = world.node(id).machine();
        machine.pace.set_read(read, &machine.disk);
        self.record_lasting(
            world,
            fault,
            FaultKind::SlowReads,
            &format!("{}, {read:?}", name(id)),
            Undo::Reads(id),
        )
    }

    /// Leaves only `left` bytes of free space on this disk.
    pub fn fill_disk(&mut self, world: &World, id: u64, left: u64) -> FaultId {
        let fault = self.begin();
        let disk = &world.node(id).machine().disk;
        disk.set_capacity(Some(disk.used_bytes() + left));
        let details = format!("{}, {left} bytes left", name(id));
        self.record_lasting(world, fault, FaultKind::DiskFull, &details, Undo::Space(id))
    }

    /// Arms an error on this disk. `kind`: the fault to count once it triggers.
    pub fn fail_disk(&mut self, world: &World, id: u64, kind: FaultKind, error: SimFault) {
        let fault = self.begin();
        self.fault_log.arm(fault, kind, name(id), error.hits());
        world.node(id).machine().disk.inject(error);
    }

    /// Flips bits in files whose path contains `path_contains`. Returns the number of flipped bits.
    pub fn rot_files(&mut self, world: &mut World, id: u64, path_contains: &str, flips: usize) -> usize {
        let flipped = world.damage(id, |disk| disk.rot(path_contains, flips));
        if !flipped.is_empty() {
            let places: Vec<String> =
                flipped.iter().map(|(path, at, bit)| format!("{}@{at}.{bit}", path.display())).collect();
            self.record_instant(world, FaultKind::BitRot, &format!("{}: {}", name(id), places.join(" ")));
        }
        flipped.len()
    }

    /// Flips one bit at each of these positions of a file.
    pub fn rot_places(&mut self, world: &mut World, id: u64, path: &Path, places: &[u64]) {
        world.damage(id, |disk| {
            for place in places {
                disk.flip_bit(path, *place, 0).expect("the file has this byte");
            }
        });
        self.record_instant(
            world,
            FaultKind::BitRot,
            &format!("{}: {}@{places:?}", name(id), path.display()),
        );
    }

    /// Sets a node's wall clock forward, or back if negative.
    pub fn jump_clock(&mut self, world: &World, id: u64, by_ms: i64) {
        world.node(id).machine().clock.jump(world.now_us(), by_ms);
        self.record_instant(world, FaultKind::ClockJump, &format!("{} by {by_ms} ms", name(id)));
    }

    pub fn drift_clock(&mut self, world: &World, id: u64, ppm: i64) -> FaultId {
        let fault = self.begin();
        world.node(id).machine().clock.drift(world.now_us(), ppm);
        let details = format!("{} by {ppm} ppm", name(id));
        self.record_lasting(world, fault, FaultKind::ClockDrift, &details, Undo::Drift(id))
    }

    /// Kills a client's process. It starts again after `back_in`, or with [`Injector::repair`].
    pub fn crash_client(&mut self, world: &mut World, client: &str, back_in: Option<Duration>) -> FaultId {
        let fault = self.begin();
        let until = until(world, back_in);
        self.kill_client(world, fault, client, until);
        self.fault_log.record(world, fault, FaultKind::ClientCrash, client);
        fault
    }

    /// Cuts a client off from all nodes for this long.
    pub fn cut_client(&mut self, world: &mut World, client: &str, lasts: Duration) -> FaultId {
        let fault = self.begin();
        let until = until(world, Some(lasts));
        self.cut_off_client(world, fault, client, false, until);
        self.fault_log.record(world, fault, FaultKind::ClientCut, client);
        fault
    }

    /// Ends one of the lasting faults above, unless the cluster has been healed since.
    pub fn repair(&mut self, world: &mut World, fault: FaultId) {
        if let Some(end) = self.ends.remove(&(FOR_GOOD, fault)) {
            self.end(world, fault, &end);
        }
    }

    /// Lets such a fault end by itself `after` this time.
    pub fn repair_in(&mut self, world: &World, fault: FaultId, after: Duration) {
        if let Some(end) = self.ends.remove(&(FOR_GOOD, fault)) {
            self.ends.insert((until(world, Some(after)), fault), end);
        }
    }
}

/// Whole microseconds; more than fit mean forever.
pub(crate) fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

fn until(world: &World, after: Option<Duration>) -> u64 {
    after.map_or(FOR_GOOD, |after| world.now_us().saturating_add(micros(after)))
}
