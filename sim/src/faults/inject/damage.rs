//! Injects [damage](crate::faults::damage) whatever the state of the cluster: under a running node, while one is down,
//! or in a crash of all.

use super::targets::{name, running};
use super::{Injector, unsynced};
use crate::copies::scan;
use crate::faults::FaultKind;
use crate::faults::damage::{Corruption, DamageScope, FileDamage};
use crate::observe::RaftView;
use crate::seeds::Seed;
use crate::world::World;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};
use std::time::Duration;
use strandline_storage::disk::SimDisk;
use strandline_storage::disk::sim::UnsyncedData;

const SNAPSHOT_EVERY_US: u64 = 1_000_000;
const SNAPSHOTS_MAX: usize = 8;
/// A starting voter waits 5 s for the log ends of the others, and then trusts its own. So it is restarted after this
/// time if it [may lose committed entries](may_lose_commits), until it has registered or the faults have ended.
const UNCOMPARED_MAX_US: u64 = 4_500_000;
/// Directories from which a file is drawn.
const PLACES: [&str; 6] = ["/data", "/data", "/data/logs", "/data/logs", "/data/journal", "/data/raft"];
/// Share of the damaged journals of stopped nodes that also lose the file that says where they end.
const END_FILE_SHARE: f64 = 0.3;

#[derive(Debug)]
pub(super) struct DamageState {
    damage_scope: DamageScope,
    /// Earlier states of the victim's disk, oldest first, each with the number of wipes before it.
    snapshots: VecDeque<(u64, SimDisk)>,
    next_snapshot_us: u64,
    /// Seed of the damage that waits for the victim's clean stop.
    after_stop: Option<Seed>,
    /// The last life of the victim in or after which its Raft files were damaged, until a later one has registered.
    forgetful_life: Option<u64>,
    /// The life of the victim that may wait to the end, because no committed entry depends on it.
    uncompared_life: Option<u64>,
    /// The highest term and log end that the victim has shown.
    reached: RaftView,
    /// Time at which the victim was last seen down.
    down_us: u64,
    healed_us: u64,
}

impl DamageState {
    pub(super) fn heal(&mut self, now_us: u64) {
        (self.after_stop, self.healed_us) = (None, now_us);
    }
}

impl Injector {
    /// From now on, planned bit rot injects any kind of damage within this scope.
    pub fn allow_damage(&mut self, damage_scope: DamageScope) {
        self.damage = Some(DamageState {
            damage_scope,
            snapshots: VecDeque::new(),
            next_snapshot_us: 0,
            after_stop: None,
            forgetful_life: None,
            uncompared_life: None,
            reached: RaftView::default(),
            down_us: 0,
            healed_us: u64::MAX,
        });
    }

    pub fn damage_file(&mut self, world: &mut World, id: u64, damage: &FileDamage) {
        self.record_condition(world, FaultKind::BitRot, &format!("{}: {damage}", name(id)));
        world.damage(id, |disk| damage.apply(disk));
    }

    /// Takes snapshots, damages a node that has stopped for it, and applies [`UNCOMPARED_MAX_US`].
    pub(super) fn continue_damage(&mut self, world: &mut World) {
        let Some(damage) = &mut self.damage else { return };
        let node = world.node(self.victim);
        let now = world.now_us();
        if damage.damage_scope == DamageScope::OneNode && now >= damage.next_snapshot_us {
            damage.next_snapshot_us = now + SNAPSHOT_EVERY_US;
            let disk = &node.machine().disk;
            damage.snapshots.push_back((disk.counters().wipes, disk.fork(now)));
            if damage.snapshots.len() > SNAPSHOTS_MAX {
                damage.snapshots.pop_front();
            }
        }
        if let Some(view) = world.views().get(&self.victim) {
            damage.reached.term = damage.reached.term.max(view.raft.term);
            damage.reached.last = damage.reached.last.max(view.raft.last);
        }
        if !node.is_up() {
            damage.down_us = now;
        } else if damage.forgetful_life.is_some_and(|life| life < node.lives())
            && damage.uncompared_life != Some(node.lives())
        {
            if world.views().get(&self.victim).is_some_and(|view| view.broker_epoch.is_some()) {
                damage.forgetful_life = None;
            } else if now >= damage.down_us + UNCOMPARED_MAX_US && damage.down_us < damage.healed_us {
                let running = world.views().iter().map(|(id, view)| (*id, view.raft)).collect();
                if may_lose_commits(self.victim, &damage.reached, &running) {
                    damage.down_us = now;
                    return self.restart_now(world, self.victim);
                }
                damage.uncompared_life = Some(node.lives());
            }
        }
        if let Some(seed) = damage.after_stop.take_if(|_| !node.is_up()) {
            self.strike(world, &mut seed.rng());
        }
    }

    pub(super) fn inject_damage(&mut self, world: &mut World, seed: Seed) {
        let mut rng = seed.rng();
        let mut killed = running(world);
        match (rng.random_range(0..10), &mut self.damage) {
            (0, Some(damage)) if killed.contains(&self.victim) => {
                damage.after_stop = Some(seed.fork("stopped"));
                return world.stop(self.victim);
            }
            (0..4, _) => killed.clear(),
            (4..7, _) => killed.retain(|id| *id == self.victim),
            _ => {}
        }
        let loses_power = rng.random_bool(0.5);
        for id in killed {
            match loses_power {
                true => self.lose_power(world, id, unsynced(&mut rng)),
                false => self.crash(world, id),
            }
            let longest_ms = *[50, 500, 500, 5_000].choose(&mut rng).expect("it is not empty");
            self.bring_back(world, id, Duration::from_millis(rng.random_range(0..longest_ms)));
        }
        self.strike(world, &mut rng);
    }

    fn strike(&mut self, world: &mut World, rng: &mut StdRng) -> Option<()> {
        match self.damage.as_ref()?.damage_scope {
            DamageScope::OneNode => self.damage_victim(world, rng),
            DamageScope::DifferentRecords => self.damage_different_records(world, rng),
            DamageScope::SameRecords => self.damage_same_records(world, rng),
        }
    }

    fn damage_victim(&mut self, world: &mut World, rng: &mut StdRng) -> Option<()> {
        let (id, DamageState { snapshots, forgetful_life, .. }) = (self.victim, self.damage.as_mut()?);
        let disk = disk_of(world, id);
        let is_down = !world.node(id).is_up();
        snapshots.retain(|(wipes, _)| *wipes == disk.counters().wipes);
        let earlier = snapshots.make_contiguous().choose(rng).map(|(_, disk)| disk.clone());
        let aimed = match (rng.random_range(0..10), &earlier) {
            // A snapshot from before the node's first start is empty. Restoring it is a wipe, which needs an operator.
            (0, Some(snapshot)) if is_down && snapshot.peek(Path::new("/data/meta")).is_some() => {
                snapshots.clear();
                *forgetful_life = Some(world.node(id).lives());
                // A snapshot of the volume lacks what the kernel has not written yet; a copy of the files has it.
                snapshot.power_loss_with(*[UnsyncedData::Kept, UnsyncedData::Random].choose(rng)?);
                snapshot.heal();
                self.record_condition(world, FaultKind::OlderCopy, &name(id));
                world.damage(id, |disk| disk.restore(snapshot));
                return Some(());
            }
            (1..4, _) if is_down => FileDamage::of_last_write(&disk, ".journal", rng),
            (4, _) if is_down => FileDamage::of_last_write(&disk, ".raftlog", rng),
            (5..7, _) if is_down => journal_copy_of_only_replica(world, &disk, rng),
            _ => None,
        };
        let damage = aimed.or_else(|| FileDamage::draw(&disk, PLACES.choose(rng)?, earlier.as_ref(), rng))?;
        if damage.prevents_start(&disk) {
            return None;
        }
        if damage.path.starts_with("/data/raft") {
            *forgetful_life = Some(world.node(id).lives());
        }
        self.damage_visibly(world, id, &damage);
        let is_journal = damage.path.extension().is_some_and(|extension| extension == "journal");
        if is_down && is_journal && rng.random_bool(END_FILE_SHARE) {
            self.damage_file(world, id, &damage_of_end_file(&disk, rng)?);
        }
        Some(())
    }

    /// Damages one log on each of its replicas.
    fn damage_different_records(&mut self, world: &mut World, rng: &mut StdRng) -> Option<()> {
        let batches = scan::in_segments(&disk_of(world, *world.node_ids().choose(rng)?), |_| true);
        let (batch, path, _) = batches.choose(rng)?;
        let directory = path.parent()?.to_str()?;
        let mut replicas = world.copies().replicas(batch.log);
        replicas.shuffle(rng);
        for id in replicas {
            let disk = disk_of(world, id);
            let found = (0..5).filter_map(|_| FileDamage::draw(&disk, directory, None, rng)).find(|damage| {
                let after = disk.fork(0);
                damage.apply(&after);
                world.copies().are_others_whole(id, batch.log, &after)
            });
            if let Some(damage) = found {
                self.damage_visibly(world, id, &damage);
            }
        }
        Some(())
    }

    fn damage_same_records(&mut self, world: &mut World, rng: &mut StdRng) -> Option<()> {
        let is_plain = |log| world.copies().name(log).is_some_and(|tp| &*tp.topic == "events");
        let batch =
            scan::in_segments(&disk_of(world, *world.node_ids().choose(rng)?), is_plain).choose(rng)?.0;
        let mut replicas = world.copies().replicas(batch.log);
        replicas.shuffle(rng);
        for id in replicas.into_iter().skip(rng.random_range(0..2)) {
            let stored = scan::in_segments(&disk_of(world, id), |log| log == batch.log);
            for (_, path, bytes) in stored.into_iter().filter(|(stored, ..)| *stored == batch) {
                let change = Corruption::Flip { at: rng.random_range(bytes), bit: rng.random_range(0..8) };
                self.damage_file(world, id, &FileDamage { path, change });
            }
        }
        Some(())
    }

    /// Like [`Injector::damage_file`]. A node whose only replica loses a segment is killed first: it would go on writing
    /// to the deleted file, where the oracle cannot see the records.
    fn damage_visibly(&mut self, world: &mut World, id: u64, damage: &FileDamage) {
        let is_alone = scan::log_of(&damage.path).is_some_and(|log| world.copies().replicas(log).len() == 1);
        if is_alone && damage.change == Corruption::Delete && world.node(id).is_up() {
            self.restart_now(world, id);
        }
        self.damage_file(world, id, damage);
    }

    fn restart_now(&mut self, world: &mut World, id: u64) {
        self.crash(world, id);
        self.bring_back(world, id, Duration::ZERO);
    }
}

/// Whether a voter that trusts its own log could help to elect a leader without some committed entry, or vote twice in a
/// term. It has `reached` a term and a log end before its files were damaged.
fn may_lose_commits(voter: u64, reached: &RaftView, running: &BTreeMap<u64, RaftView>) -> bool {
    let Some(own) = running.get(&voter) else { return true };
    let voters = running.values().fold(0, |all, view| all | view.voters);
    let mut others = (0..u64::from(u64::BITS)).filter(|id| *id != voter && voters & 1 << id != 0);
    let is_held = others.all(|id| running.get(&id).is_some_and(|view| view.committed >= reached.last));
    own.term < reached.term || own.last < reached.last && !(is_held && running.len() > 1)
}

/// Flips a bit in the journal's copy of a batch that no other node has.
fn journal_copy_of_only_replica(world: &World, disk: &SimDisk, rng: &mut StdRng) -> Option<FileDamage> {
    let batches = scan::in_segments(disk, |log| world.copies().replicas(log).len() == 1);
    let (_, segment, place) = batches.choose(rng)?;
    let (segment, (path, _)) = (disk.peek(segment)?, disk.last_write(".journal")?);
    let batch = segment.get(place.clone())?;
    let start = disk.peek(&path)?.windows(batch.len()).position(|bytes| bytes == batch)?;
    let at = start + rng.random_range(0..batch.len());
    Some(FileDamage { path, change: Corruption::Flip { at, bit: rng.random_range(0..8) } })
}

/// Flips a bit in the magic of `journal/end`.
fn damage_of_end_file(disk: &SimDisk, rng: &mut StdRng) -> Option<FileDamage> {
    let path = PathBuf::from("/data/journal/end");
    disk.peek(&path).filter(|content| !content.is_empty())?;
    Some(FileDamage { path, change: Corruption::Flip { at: 0, bit: rng.random_range(0..8) } })
}

fn disk_of(world: &World, id: u64) -> SimDisk {
    world.node(id).machine().disk.clone()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_voter_waits_to_the_end_unless_an_entry_or_a_vote_depends_on_it() {
        let view =
            |term, last| RaftView { term, last, committed: last, voters: 0b1110, ..RaftView::default() };
        let whole = view(2, 9);
        let short = view(2, 7);
        for (running, is_spared) in [
            (vec![(1, whole)], false),
            (vec![(1, short), (2, whole), (3, whole)], false),
            (vec![(1, short), (2, whole), (3, short)], true),
            (vec![(1, short), (2, whole)], true),
            (vec![(1, view(1, 9)), (2, whole), (3, whole)], true),
        ] {
            assert_eq!(may_lose_commits(1, &whole, &running.into_iter().collect()), is_spared);
        }
    }
}
