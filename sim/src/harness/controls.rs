//! Tools for scenario scripts: faults aimed at named hosts, queries about the cluster's state, and waiting
//! for a moment.
//!
//! A scenario needs its hazard to happen, which depends on timing. [`Harness::provoke`] therefore repeats a
//! script until it hits the moment; a run that never does fails as *not provoked*, because it has tested
//! nothing.

use super::Harness;
use crate::faults::FaultKind;
use crate::faults::links::{FaultId, Latency};
use crate::history::Tp;
use crate::observe::{ImageView, PartitionView, ReplicaView, Role};
use crate::workload::admin::AdminCommand;
use crate::world::Failure;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use strandline_storage::disk::sim::{SimFault, UnsyncedData};

/// Network name of a node.
pub fn host(id: u64) -> String {
    format!("node-{id}")
}

pub fn hosts(ids: impl IntoIterator<Item = u64>) -> Vec<String> {
    ids.into_iter().map(host).collect()
}

/// Faults.
impl Harness<'_> {
    /// Kills the process; it stays down until [`Harness::start`].
    pub fn crash(&mut self, id: u64) {
        self.injector.crash(&mut self.world, id);
    }

    /// Cuts the machine's power; it stays off until [`Harness::start`].
    pub fn lose_power(&mut self, id: u64, unsynced: UnsyncedData) {
        self.injector.lose_power(&mut self.world, id, unsynced);
    }

    /// Cuts the power during a later disk operation. `point`: part of the path, and how many matching
    /// operations to let pass first.
    pub fn lose_power_in(&mut self, id: u64, point: (&str, u64), unsynced: UnsyncedData, back_in: Duration) {
        self.injector.lose_power_in(&mut self.world, id, point, unsynced, back_in);
    }

    pub fn crash_in(&mut self, id: u64, operations: u64, back_in: Duration) {
        self.injector.crash_in(&mut self.world, id, operations, back_in);
    }

    pub fn start(&mut self, id: u64) {
        self.start_in(id, Duration::ZERO);
    }

    pub fn start_in(&mut self, id: u64, after: Duration) {
        self.injector.bring_back(&self.world, id, after);
    }

    pub fn wipe(&mut self, id: u64) {
        self.injector.wipe_disk(&mut self.world, id);
    }

    pub fn join_anew(&mut self, id: u64, members: &[u64]) {
        self.injector.join_anew(&mut self.world, id, members);
    }

    pub fn cut_one_way(&mut self, from: &[String], to: &[String]) -> FaultId {
        self.injector.cut_one_way(&mut self.world, from, to)
    }

    /// Blocks connections from the hosts in `from` to `to`, which can still connect to them.
    pub fn filter(&mut self, from: &[String], to: &str) -> FaultId {
        self.injector.filter(&mut self.world, from, to)
    }

    pub fn cut(&mut self, side: &[String], rest: &[String]) -> FaultId {
        self.injector.cut_both_ways(&mut self.world, side, rest)
    }

    pub fn hold(&mut self, one: &str, other: &str) -> FaultId {
        self.injector.hold_link(&mut self.world, one, other)
    }

    pub fn pause(&mut self, host: &str) -> FaultId {
        self.injector.pause_host(&mut self.world, host)
    }

    /// Gives every message between the two this latency.
    pub fn slow_link(&mut self, one: &str, other: &str, latency: Duration) -> FaultId {
        self.change_link(one, other, Latency::Fixed(latency))
    }

    pub fn change_link(&mut self, one: &str, other: &str, latency: Latency) -> FaultId {
        self.injector.change_link(&mut self.world, one, other, latency)
    }

    pub fn slow_disk(&mut self, id: u64, round: Duration) -> FaultId {
        self.injector.slow_disk(&self.world, id, round)
    }

    /// Holds back what this host (node or client) sends on connections that are open now.
    pub fn hold_connections(&mut self, host: &str) -> FaultId {
        self.injector.hold_connections(&mut self.world, host)
    }

    pub fn slow_reads(&mut self, id: u64, read: Duration) -> FaultId {
        self.injector.slow_reads(&self.world, id, read)
    }

    pub fn fill_disk(&mut self, id: u64, left: u64) -> FaultId {
        self.injector.fill_disk(&self.world, id, left)
    }

    pub fn fail_disk(&mut self, id: u64, kind: FaultKind, fault: SimFault) {
        self.injector.fail_disk(&self.world, id, kind, fault);
    }

    pub fn jump_clock(&mut self, id: u64, by_ms: i64) {
        self.injector.jump_clock(&self.world, id, by_ms);
    }

    pub fn drift_clock(&mut self, id: u64, ppm: i64) -> FaultId {
        self.injector.drift_clock(&self.world, id, ppm)
    }

    /// Kills a client's process; it stays down until [`Harness::repair`].
    pub fn crash_client(&mut self, client: &str) -> FaultId {
        self.injector.crash_client(&mut self.world, client, None)
    }

    pub fn rot(&mut self, id: u64, path_contains: &str, flips: usize) -> usize {
        self.injector.rot_files(&mut self.world, id, path_contains, flips)
    }

    pub fn rot_places(&mut self, id: u64, path: &Path, places: &[u64]) {
        self.injector.rot_places(&mut self.world, id, path, places);
    }

    /// Records a fault that the caller brings about and ends itself. It counts until [`Harness::repair`].
    pub fn record_lasting(&mut self, kind: FaultKind, details: &str) -> FaultId {
        self.injector.record_scripted(&self.world, kind, details)
    }

    pub fn repair(&mut self, fault: FaultId) {
        self.injector.repair(&mut self.world, fault);
    }

    pub fn repair_in(&mut self, fault: FaultId, after: Duration) {
        self.injector.repair_in(&self.world, fault, after);
    }
}

/// Queries.
impl Harness<'_> {
    /// The newest metadata that any running node has applied.
    pub fn agreed(&self) -> Arc<ImageView> {
        let newest = self.world.views().values().max_by_key(|view| view.image.index);
        newest.map(|view| view.image.clone()).unwrap_or_default()
    }

    /// # Panics
    /// If no node knows the partition. Scripts start after all topics exist.
    pub fn partition(&self, tp: &Tp) -> Arc<PartitionView> {
        self.agreed().partitions.get(tp).cloned().unwrap_or_else(|| panic!("no node knows {tp}"))
    }

    pub fn replica(&self, node: u64, tp: &Tp) -> Option<&ReplicaView> {
        self.world.views().get(&node)?.replicas.get(tp)
    }

    /// The partition's leader in the newest metadata, if it runs and already leads.
    pub fn leader_of(&self, tp: &Tp) -> Option<u64> {
        let image = self.agreed();
        let partition = image.partitions.get(tp)?;
        let leader = partition.leader?;
        (self.replica(leader, tp)?.role == Role::Leader { epoch: partition.leader_epoch }).then_some(leader)
    }

    /// Leader of Raft, which is also the controller.
    pub fn controller(&self) -> Option<u64> {
        let leaders = self.world.views().values().filter(|view| view.raft.leader);
        leaders.max_by_key(|view| view.raft.term).map(|view| view.node)
    }

    /// Coordinator of a group according to this metadata.
    pub fn coordinator(&self, image: &ImageView, group: &str) -> Option<u64> {
        let unfenced = image.brokers.iter().filter(|(_, broker)| !broker.fenced).map(|(id, _)| *id);
        unfenced.max_by_key(|id| (weight(group, *id), std::cmp::Reverse(*id)))
    }
}

/// Weight of a broker in the rendezvous hashing of groups, which is part of the cluster's protocol: FNV-1a
/// over the group's name, then SplitMix64's finalizer. Written again here because the oracle shares no code
/// with the broker.
fn weight(group: &str, broker: u64) -> u64 {
    let hash = group
        .bytes()
        .fold(0xcbf2_9ce4_8422_2325u64, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3));
    let mut z = hash.wrapping_add(0x9e37_79b9_7f4a_7c15u64.wrapping_mul(broker.wrapping_add(1)));
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// Time.
impl Harness<'_> {
    /// Steps until `seen` holds; returns `false` if it does not within `at_most`.
    pub fn wait(
        &mut self,
        at_most: Duration,
        mut seen: impl FnMut(&Harness<'_>) -> bool,
    ) -> Result<bool, Failure> {
        let until = self.world.now_us() + at_most.as_micros() as u64;
        while !seen(self) {
            if self.world.now_us() >= until {
                return Ok(false);
            }
            self.step()?;
        }
        Ok(true)
    }

    /// Like [`Harness::wait`], but fails as not provoked if the condition does not hold in time.
    pub fn require(
        &mut self,
        at_most: Duration,
        what: &str,
        seen: impl FnMut(&Harness<'_>) -> bool,
    ) -> Result<(), Failure> {
        match self.wait(at_most, seen)? {
            true => Ok(()),
            false => {
                self.describe();
                Err(Failure::NotProvoked(format!("{what} did not happen within {at_most:?}")))
            }
        }
    }

    /// Runs `script` while no planned fault begins. Those that are due meanwhile never happen.
    pub fn without_faults<T>(
        &mut self,
        script: impl FnOnce(&mut Self) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let mut schedule = std::mem::take(&mut self.schedule);
        let result = script(self);
        schedule.skip_to(self.world.now_us());
        self.schedule = schedule;
        result
    }

    /// Submits a command until it succeeds, which it must within a minute.
    pub fn carry_out(&mut self, command: AdminCommand) -> Result<(), Failure> {
        let mut number = self.commands.submit(command.clone());
        let mut refusal = "no answer".to_owned();
        self.until(Duration::from_secs(60), &format!("{command:?} did not succeed"), |harness| {
            match harness.commands.result(number) {
                Some(Ok(())) => return Ok(()),
                Some(Err(why)) => (number, refusal) = (harness.commands.submit(command.clone()), why),
                None => {}
            }
            Err(refusal.clone())
        })
    }

    /// Ends all faults, then waits until all replicas are in sync and all clients are served.
    pub fn settle(&mut self) -> Result<(), Failure> {
        self.heal();
        self.converge()?;
        self.work_undisturbed()
    }

    /// Repeats `one` until it returns `true`, at most `tries` times, each time on a settled cluster.
    pub fn provoke(
        &mut self,
        tries: usize,
        what: &str,
        mut one: impl FnMut(&mut Self) -> Result<bool, Failure>,
    ) -> Result<(), Failure> {
        for _ in 0..tries {
            self.settle()?;
            if one(self)? {
                self.world.trace().note("play", format_args!("provoked: {what}"));
                return Ok(());
            }
        }
        Err(Failure::NotProvoked(format!("{what}, in {tries} tries")))
    }
}
