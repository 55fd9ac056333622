//! Injects planned faults, ends them when their time is up, restarts dead nodes, and heals the whole cluster.

mod damage;
mod disks;
mod membership;
mod operations;
mod operator;
mod targeted;
mod targets;
mod undo;

pub use self::disks::MissingVolume;
use self::membership::PendingReassignment;
use self::operations::PendingOperation;
use self::operator::Operator;
pub(crate) use self::targeted::micros;
pub(crate) use self::targets::holder;
use self::targets::{all_replicated, client, name, names, others, pick, split, victims};
use self::undo::Undo;
use super::fault_log::{FaultEvent, FaultLog};
use super::links::{FaultId, Latency, Links};
use super::plan::{PlannedFault, Target};
use super::{FaultCounters, FaultKind};
use crate::device::BadSectors;
use crate::history::Tp;
use crate::seeds::Seed;
use crate::workload::admin::AdminCommands;
use crate::world::{CrashPoint, World};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use strandline_storage::disk::sim::{SimFault, SimOp, UnsyncedData};

#[derive(Debug)]
pub struct Injector {
    links: Links,
    fault_log: FaultLog,
    /// Actions that end each lasting fault, by time.
    ends: BTreeMap<(u64, FaultId), Undo>,
    next: FaultId,
    /// Restart time of dead nodes.
    restarts: BTreeMap<u64, u64>,
    /// Dead nodes, each with the faults that killed it or keep it down.
    killed: BTreeSet<(u64, FaultId)>,
    /// The one node whose data faults may destroy.
    victim: u64,
    damage: Option<damage::DamageState>,
    operator: Operator,
    rolling: Option<RollingRestart>,
    moves: Vec<PendingReassignment>,
    pending_operations: Vec<PendingOperation>,
    commands: AdminCommands,
    /// Paused hosts, each with its fault. Two faults may pause the same host.
    paused: Vec<(FaultId, String)>,
    rng: StdRng,
}

/// Effect of a planned fault, with a description of its target.
enum InjectionResult {
    Now(String),
    /// Armed; it counts when it triggers.
    Armed(String),
}

/// Direction in which traffic between two hosts is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Direction {
    Outgoing,
    Incoming,
    Both,
}

#[derive(Clone, Debug)]
struct RollingRestart {
    fault: FaultId,
    since_us: u64,
    left: Vec<u64>,
    /// When the next node is stopped.
    next_us: u64,
}

impl Injector {
    pub fn new(seed: Seed, victim: u64, commands: AdminCommands) -> Injector {
        Injector {
            links: Links::default(),
            fault_log: FaultLog::default(),
            ends: BTreeMap::new(),
            next: 0,
            restarts: BTreeMap::new(),
            killed: BTreeSet::new(),
            victim,
            damage: None,
            operator: Operator::default(),
            rolling: None,
            moves: Vec::new(),
            pending_operations: Vec::new(),
            commands,
            paused: Vec::new(),
            rng: seed.fork("injector").rng(),
        }
    }

    pub fn counters(&self) -> &FaultCounters {
        self.fault_log.counters()
    }

    /// Faults that began or ended since the last call.
    pub fn take_fault_events(&mut self) -> Vec<FaultEvent> {
        self.fault_log.take_events()
    }

    /// Ends due faults and starts due nodes. Called before every step.
    pub fn tick(&mut self, world: &mut World) {
        let now = world.now_us();
        while let Some((&(at, fault), _)) = self.ends.first_key_value()
            && at <= now
        {
            let end = self.ends.remove(&(at, fault)).expect("it was just there");
            self.end(world, fault, &end);
        }
        self.operate(world);
        self.count_moves(world);
        self.end_operations(world);
        self.roll(world);
        self.continue_damage(world);
        self.restart(world);
    }

    /// Records armed faults that have triggered. Called after every step.
    pub fn record_triggered(&mut self, world: &mut World) {
        for (id, ended) in world.take_crash_points() {
            let fault = self.begin();
            let kind = match ended {
                CrashPoint::Process => FaultKind::CrashPoint,
                CrashPoint::Machine => FaultKind::PowerLoss,
            };
            self.killed.insert((id, fault));
            self.fault_log.record(world, fault, kind, &format!("{}, in a disk operation", name(id)));
        }
        self.fault_log.record_triggered(world);
    }

    /// Injects `planned` now or arms it. Returns a description of its target, or `None` if no host can be hit
    /// now.
    pub fn inject(&mut self, world: &mut World, planned: &PlannedFault) -> Option<String> {
        if planned.kind == FaultKind::BitRot && self.damage.is_some() {
            self.inject_damage(world, planned.seed);
            return Some("stored files".to_owned());
        }
        let mut rng = planned.seed.rng();
        let until = world.now_us().saturating_add(planned.lasts_us);
        let fault = self.begin();
        match self.carry_out(world, planned, fault, &mut rng, until)? {
            InjectionResult::Now(details) => {
                self.fault_log.record(world, fault, planned.kind, &details);
                Some(details)
            }
            InjectionResult::Armed(details) => {
                world.trace().note("fault", format_args!("armed: {}: {details}", planned.kind));
                Some(details)
            }
        }
    }

    /// Ends all faults and starts all nodes. Destroyed data stays destroyed.
    pub fn heal(&mut self, world: &mut World) {
        world.trace().note("fault", format_args!("all faults end"));
        let ends = std::mem::take(&mut self.ends);
        for ((_, fault), end) in ends {
            self.end(world, fault, &end);
        }
        self.links.heal(world);
        for (fault, _) in self.paused.clone() {
            self.resume_paused(world, fault);
        }
        self.rolling = None;
        if let Some(damage) = &mut self.damage {
            damage.heal(world.now_us());
        }
        self.operator.faults_ended(world.now_us());
        self.finish_operations(world);
        self.fault_log.disarm();
        for id in world.node_ids() {
            let machine = world.node(id).machine();
            machine.pace.heal();
            machine.pace.set_read(Duration::ZERO, &machine.disk);
            machine.disk.set_capacity(None);
            machine.disk.clear_faults();
            if machine.device.bad_sectors() != BadSectors::Lasting {
                machine.disk.heal();
            }
            world.cancel_crash_point(id);
            self.restarts.insert(id, world.now_us());
        }
        self.tick(world);
    }

    /// Whether no node is being replaced, restarted in turn, kept away or waiting for the operator's
    /// commands.
    pub fn operator_is_idle(&self) -> bool {
        self.operator.is_done() && self.rolling.is_none() && self.pending_operations.is_empty()
    }

    /// Partitions that have no leader because they lost more copies than their topic tolerates, and that wait
    /// for the operator to accept the loss; or that wait, for a limited time, for the log of a lost disk.
    pub fn awaiting_operator(&self, world: &World) -> BTreeSet<Tp> {
        self.operator.awaited_partitions(world)
    }

    fn begin(&mut self) -> FaultId {
        self.next += 1;
        self.next - 1
    }

    fn carry_out(
        &mut self,
        world: &mut World,
        planned: &PlannedFault,
        fault: FaultId,
        rng: &mut StdRng,
        until: u64,
    ) -> Option<InjectionResult> {
        let details = match planned.kind {
            FaultKind::Crash => {
                let ids = victims(world, planned.target, rng)?;
                for id in &ids {
                    world.crash(*id);
                    self.restart_at(*id, fault, until);
                }
                names(&ids)
            }
            FaultKind::PowerLoss => {
                let ids = victims(world, planned.target, rng)?;
                let in_an_operation = !matches!(planned.target, Target::All | Target::Id(_));
                if in_an_operation && rng.random_bool(0.5) {
                    let place = *["", "/journal/", "/raft/"].choose(rng).expect("there are three");
                    let operations = rng.random_range(0..if place.is_empty() { 40 } else { 8 });
                    world.power_loss_in(ids[0], place, operations, unsynced(rng));
                    self.restarts.insert(ids[0], until);
                    return Some(InjectionResult::Armed(name(ids[0])));
                }
                for id in &ids {
                    world.power_loss(*id, unsynced(rng));
                    self.restart_at(*id, fault, until);
                }
                names(&ids)
            }
            FaultKind::CrashPoint => {
                let id = pick(world, planned.target, rng)?;
                world.crash_in(id, rng.random_range(0..40));
                self.restarts.insert(id, until);
                return Some(InjectionResult::Armed(name(id)));
            }
            FaultKind::Pause => {
                let one = name(pick(world, planned.target, rng)?);
                self.pause(world, fault, &one);
                self.ends.insert((until, fault), Undo::Process);
                one
            }
            FaultKind::Partition | FaultKind::OneWayPartition => {
                let (side, rest) = split(world, planned.target, rng)?;
                let how = match planned.kind {
                    FaultKind::Partition => Direction::Both,
                    _ if rng.random_bool(0.5) => Direction::Outgoing,
                    _ => Direction::Incoming,
                };
                self.cut_off(world, fault, &side, &rest, how);
                self.ends.insert((until, fault), Undo::Network);
                match how {
                    Direction::Both => format!("{} | {}", side.join(" "), rest.join(" ")),
                    Direction::Outgoing => format!("{} -> {}", side.join(" "), rest.join(" ")),
                    Direction::Incoming => format!("{} -> {}", rest.join(" "), side.join(" ")),
                }
            }
            FaultKind::Loss => {
                let one = name(pick(world, planned.target, rng)?);
                let rate = rng.random_range(0.001..0.05);
                self.slow(world, fault, &one, None, Latency::Loss(rate), until);
                format!("{one}, {rate:.3} of its messages")
            }
            FaultKind::Delay => {
                let one = name(pick(world, planned.target, rng)?);
                let up_to = Duration::from_millis(rng.random_range(20..600));
                self.slow(world, fault, &one, None, Latency::UpTo(up_to), until);
                format!("{one}, up to {up_to:?}")
            }
            FaultKind::SlowLink => {
                let one = name(pick(world, planned.target, rng)?);
                let other = others(world, &one).choose(rng)?.clone();
                let latency = Duration::from_millis(rng.random_range(50..800));
                self.slow(world, fault, &one, Some(&other), Latency::Fixed(latency), until);
                format!("{one} - {other}, {latency:?}")
            }
            FaultKind::LateConnections => {
                let host = name(pick(world, planned.target, rng)?);
                world.hold_connections(&host);
                self.ends.insert((until, fault), Undo::Connections(host.clone()));
                host
            }
            FaultKind::SlowDisk => {
                let id = pick(world, planned.target, rng)?;
                let longest = Duration::from_millis(rng.random_range(100..1_500));
                world.node(id).machine().pace.set(longest / 4, longest);
                self.ends.insert((until, fault), Undo::Pace(id));
                format!("{}, up to {longest:?}", name(id))
            }
            FaultKind::SlowReads => {
                let id = pick(world, planned.target, rng)?;
                let read = Duration::from_millis(rng.random_range(10..500));
                let machine = world.node(id).machine();
                machine.pace.set_read(read, &machine.disk);
                self.ends.insert((until, fault), Undo::Reads(id));
                format!("{}, {read:?} each", name(id))
            }
            FaultKind::ReadError => {
                let id = pick(world, planned.target, rng)?;
                // Few enough that the retries of a starting node outlast them.
                let pages = rng.random_range(1..=3);
                let reads = rng.random_range(1..=4);
                let disk = &world.node(id).machine().disk;
                let pages = disk.make_pages_unreadable("/data/logs/", pages, Some(reads)).len();
                if pages == 0 {
                    return None;
                }
                format!("{}, {pages} pages, {reads} reads each", name(id))
            }
            FaultKind::WriteError | FaultKind::FsyncError => {
                let id = pick(world, planned.target, rng)?;
                let operation = match planned.kind {
                    FaultKind::WriteError => SimOp::Write,
                    _ => SimOp::Sync,
                };
                let error = SimFault::eio(operation).after(rng.random_range(0..5));
                self.fault_log.arm(fault, planned.kind, name(id), error.hits());
                world.node(id).machine().disk.inject(error);
                return Some(InjectionResult::Armed(name(id)));
            }
            FaultKind::DiskFull => {
                let id = pick(world, planned.target, rng)?;
                let disk = &world.node(id).machine().disk;
                // Less than the space that the broker reserves for itself.
                disk.set_capacity(Some(disk.used_bytes() + rng.random_range(0..200_000)));
                self.ends.insert((until, fault), Undo::Space(id));
                name(id)
            }
            FaultKind::BitRot => self.rot(world, planned.target, rng)?,
            FaultKind::WipedDisk => self.wipe(world, planned.target, fault)?,
            FaultKind::ClockJump => {
                let id = pick(world, planned.target, rng)?;
                let by_ms = rng.random_range(-3_600_000..3_600_000);
                world.node(id).machine().clock.jump(world.now_us(), by_ms);
                format!("{} by {by_ms} ms", name(id))
            }
            FaultKind::ClockDrift => {
                let id = pick(world, planned.target, rng)?;
                let ppm = rng.random_range(-100_000..100_000);
                world.node(id).machine().clock.drift(world.now_us(), ppm);
                self.ends.insert((until, fault), Undo::Drift(id));
                format!("{} by {ppm} ppm", name(id))
            }
            FaultKind::Membership => {
                return self.change_membership(world, planned, fault, rng, until).map(InjectionResult::Armed);
            }
            FaultKind::Operation => {
                return self.order_operation(world, planned, fault, rng, until).map(InjectionResult::Armed);
            }
            FaultKind::RollingRestart => {
                let mut left = world.node_ids();
                if self.rolling.is_some() || left.len() < 2 {
                    return None;
                }
                left.shuffle(rng);
                let now = world.now_us();
                self.rolling = Some(RollingRestart { fault, since_us: now, left, next_us: now });
                return Some(InjectionResult::Armed("every node".to_owned()));
            }
            FaultKind::ClientCrash => {
                let client = client(world, rng)?;
                self.kill_client(world, fault, &client, until);
                client
            }
            FaultKind::ClientCut => {
                let client = client(world, rng)?;
                let hold = rng.random_bool(0.5);
                self.cut_off_client(world, fault, &client, hold, until);
                client
            }
            // One of `FaultKind::OF_CONDITIONS`.
            _ => return None,
        };
        Some(InjectionResult::Now(details))
    }

    /// Registers a node killed by this fault, to be started again at `until`.
    fn restart_at(&mut self, id: u64, fault: FaultId, until: u64) {
        self.restarts.insert(id, until);
        self.killed.insert((id, fault));
    }

    fn kill_client(&mut self, world: &mut World, fault: FaultId, client: &str, until: u64) {
        world.crash_client(client);
        self.ends.insert((until, fault), Undo::Client(client.to_owned()));
    }

    /// `hold`: messages are delayed until the fault ends, instead of lost.
    fn cut_off_client(&mut self, world: &mut World, fault: FaultId, client: &str, hold: bool, until: u64) {
        for id in world.node_ids() {
            match hold {
                true => self.links.hold(world, fault, client, &name(id)),
                false => self.cut(world, fault, client, &name(id), Direction::Both),
            }
        }
        self.ends.insert((until, fault), Undo::Network);
    }

    fn cut_off(
        &mut self,
        world: &mut World,
        fault: FaultId,
        side: &[String],
        rest: &[String],
        how: Direction,
    ) {
        for one in side {
            for other in rest {
                self.cut(world, fault, one, other, how);
            }
        }
    }

    fn cut(&mut self, world: &mut World, fault: FaultId, one: &str, other: &str, how: Direction) {
        if how != Direction::Incoming {
            self.links.cut(world, fault, one, other);
        }
        if how != Direction::Outgoing {
            self.links.cut(world, fault, other, one);
        }
    }

    fn slow(
        &mut self,
        world: &mut World,
        fault: FaultId,
        one: &str,
        other: Option<&str>,
        latency: Latency,
        until: u64,
    ) {
        let others = other.map_or_else(|| others(world, one), |other| vec![other.to_owned()]);
        for other in others {
            self.links.slow(world, fault, one, &other, latency);
        }
        self.ends.insert((until, fault), Undo::Network);
    }

    /// The node whose data a fault may destroy.
    fn victim(&self, target: Target) -> u64 {
        match target {
            Target::Id(id) => id,
            _ => self.victim,
        }
    }

    /// Flips bits, but only while every partition has all its replicas in sync, so that another copy exists.
    fn rot(&mut self, world: &mut World, target: Target, rng: &mut StdRng) -> Option<String> {
        if !all_replicated(world) {
            return None;
        }
        let id = self.victim(target);
        let flips = rng.random_range(1..=3);
        let mut kinds = ["/data/logs/", ".log", ".index"];
        kinds.shuffle(rng);
        // A young log has no index files yet, so the next kind is tried.
        let flipped = world.damage(id, |disk| {
            kinds.iter().map(|kind| disk.rot(kind, flips)).find(|flipped| !flipped.is_empty())
        })?;
        let places: Vec<String> =
            flipped.iter().map(|(path, at, bit)| format!("{}@{at}.{bit}", path.display())).collect();
        Some(format!("{}: {}", name(id), places.join(" ")))
    }

    fn wipe(&mut self, world: &mut World, target: Target, fault: FaultId) -> Option<String> {
        let id = self.victim(target);
        if self.operator.node_being_readmitted().is_some()
            || !all_replicated(world)
            || !world.node(id).is_up()
        {
            return None;
        }
        world.power_loss(id, UnsyncedData::Lost);
        world.wipe(id);
        self.restarts.remove(&id);
        self.killed.insert((id, fault));
        self.operator.bring_back(id);
        Some(name(id))
    }

    fn pause(&mut self, world: &mut World, fault: FaultId, host: &str) {
        self.paused.push((fault, host.to_owned()));
        world.pause(host);
    }

    fn roll(&mut self, world: &mut World) {
        let now = world.now_us();
        let Some(rolling) = self.rolling.as_mut().filter(|rolling| rolling.next_us <= now) else { return };
        let all_up = world.node_ids().iter().all(|id| world.node(*id).is_up());
        match rolling.left.last().copied() {
            Some(id) if all_up => {
                rolling.left.pop();
                rolling.next_us = now + 1_500_000;
                world.stop(id);
            }
            // Waits until all nodes are up.
            Some(_) => rolling.next_us = now + 100_000,
            None => {
                let fault = rolling.fault;
                let since = rolling.since_us;
                self.rolling = None;
                self.fault_log.record_since(world, since, fault, FaultKind::RollingRestart, "every node");
                self.fault_log.record_end(world, fault);
            }
        }
    }
}

/// Fate of unsynced data when a machine loses power.
fn unsynced(rng: &mut StdRng) -> UnsyncedData {
    match rng.random_range(0..4) {
        0 => UnsyncedData::Lost,
        _ => UnsyncedData::Random,
    }
}
