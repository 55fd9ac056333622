//! Reads fail, on running nodes and at their start. A run has one of three forms:
//!
//! * **Outages** last for seconds and hit any files of any nodes. They destroy nothing, so no replica may count as
//!   damaged (I17).
//! * **Bad sectors** in segments, indexes, the journal or one checkpoint last until they are overwritten. The node must
//!   keep running, and the cluster must recover while they are still there.
//! * **A lost file** has no second copy on its node. The node must refuse to start and name the file, and the operator
//!   replaces it.
//!
//! The last two destroy data. Like bit rot, they hit only one machine, while all replicas are in sync.

use super::Condition;
use crate::device::BadSectors;
use crate::faults::FaultKind;
use crate::harness::Harness;
use crate::invariants::Violation;
use crate::invariants::i19_liveness::NAME;
use crate::run_plan::RunPlan;
use crate::seeds::Seed;
use crate::world::{Failure, NodeState};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use std::path::PathBuf;
use std::time::Duration;
use strandline_storage::disk::sim::{SimFault, SimOp, UnsyncedData};
use strandline_storage::disk::{BLOCK, SimDisk};

pub const UNREADABLE: Condition = Condition {
    name: "unreadable",
    about: "reads of segments, journal, checkpoint or Raft's files fail, for seconds or for good",
    setup,
    script,
    ..Condition::NONE
};

/// Parts of the paths that an outage hits; the empty one stands for all files.
const OUTAGE_PLACES: [&str; 7] = ["", "", "/logs/", ".log", "/journal/", "/checkpoint", "/raft/"];
/// Longest outage, in ms. Reads that fail for 10 s count as damage.
const OUTAGE_MAX_MS: u64 = 7_000;
/// Least time between two outages, in ms. A node that did not read in between would take them for one.
const OUTAGE_GAP_MS: u64 = 4_000;
/// Time in which a node finds a bad sector and calls it damage.
const DAMAGE_FOUND_WITHIN: Duration = Duration::from_secs(13);

fn setup(plan: &mut RunPlan, seed: Seed) {
    // Small segments are closed early, and the scrub reads only closed ones.
    for (key, value) in &mut plan.topics[0].configs {
        if key == "segment.bytes" {
            *value = "16384".to_owned();
        }
    }
    if seed.fork("cache").rng().random_bool(0.5) {
        // Followers and consumers that are a little behind read from the disk.
        plan.overrides.node = |config| config.tail_cache_bytes = 64 << 10;
    }
}

fn script(harness: &mut Harness<'_>, seed: Seed) -> Result<(), Failure> {
    let begun_us = harness.world.now_us();
    let mut run = Run { harness, rng: seed.rng(), begun_us };
    match run.rng.random_range(0..10) {
        0..4 => run.outages(),
        // The replicas of a replaced node need another node meanwhile.
        4..7 if run.harness.plan.nodes > 3 => run.lost_file(),
        _ => run.bad_sectors(),
    }
}

struct Run<'a, 'h> {
    harness: &'a mut Harness<'h>,
    rng: StdRng,
    begun_us: u64,
}

impl Run<'_, '_> {
    fn outages(&mut self) -> Result<(), Failure> {
        // These keep a node from reading again every second. It then counts the time in which it stood still, or
        // another failure of the same place, as part of the outage.
        self.harness.schedule.retain(|fault| {
            use FaultKind::{Pause, ReadError, SlowDisk, SlowReads};
            !matches!(fault.kind, Pause | ReadError | SlowDisk | SlowReads)
        });
        for _ in 0..4 {
            self.run_for_ms(OUTAGE_GAP_MS..OUTAGE_GAP_MS + 4_000)?;
            let mut nodes = self.harness.world.node_ids();
            nodes.shuffle(&mut self.rng);
            nodes.truncate(self.rng.random_range(1..=nodes.len()));
            let lasts = Duration::from_millis(self.rng.random_range(500..OUTAGE_MAX_MS));
            for id in &nodes {
                let place = *OUTAGE_PLACES.choose(&mut self.rng).expect("it is not empty");
                self.harness.fail_disk(
                    *id,
                    FaultKind::ReadError,
                    SimFault::eio(SimOp::Read).on(place).always(),
                );
                self.harness.world.node(*id).machine().device.begin_outage(lasts);
                if self.rng.random_bool(0.3) {
                    self.restart(*id);
                }
            }
            self.harness.run_for(lasts)?;
            nodes.iter().for_each(|id| self.harness.world.node(*id).machine().device.end_outage());
        }
        Ok(())
    }

    fn bad_sectors(&mut self) -> Result<(), Failure> {
        let mut victim = None;
        for _ in 0..self.rng.random_range(1..=3) {
            self.run_for_ms(4_000..14_000)?;
            let Some(id) = self.wait_for_copies()? else { continue };
            let places = match self.rng.random_range(0..8) {
                0..3 => self.page_of(id, ".log"),
                3 | 4 => self.end_of_active_segment(id),
                5 => self.page_of(id, ".index"),
                // Only once, so that the other copy stays readable.
                6 if victim.is_none() => self.page_of(id, "/checkpoint"),
                _ => self.page_of_journal(id)?,
            };
            if let Some(place) = places {
                victim = Some(id);
                self.harness.injector.spoil_sectors(&mut self.harness.world, id, &[place]);
                if self.rng.random_bool(0.6) {
                    self.restart(id);
                }
            }
        }
        let Some(id) = victim else { return Ok(()) };
        self.run_for_ms(5_000..20_000)?;
        self.without_other_faults(|harness| {
            harness.heal();
            harness.converge()?;
            let lives = harness.world.node(id).lives();
            let has_ended = |harness: &Harness<'_>| harness.world.node(id).lives() != lives;
            if harness.wait(DAMAGE_FOUND_WITHIN, has_ended)? {
                return Err(violated(format!("node {id} has ended, with no fault but bad sectors")));
            }
            harness.converge()
        })?;
        // The last checks read every byte, including those that the node never needs.
        self.harness.world.node(id).machine().device.set_bad_sectors(BadSectors::Ending);
        Ok(())
    }

    fn lost_file(&mut self) -> Result<(), Failure> {
        self.run_for_ms(2_000..30_000)?;
        let Some(id) = self.wait_for_copies()? else { return Ok(()) };
        let parts: &[&str] = match self.rng.random_range(0..5) {
            0 => &["/data/meta"],
            1 => &["/data/checkpoint", "/data/checkpoint.copy"],
            2 => &[".snapshot"],
            _ => &[".raftlog"],
        };
        self.harness.crash(id);
        let files = self.disk(id).files();
        let newest = |part: &&str| {
            files.iter().rfind(|(path, len)| *len > 0 && path.to_string_lossy().ends_with(*part))
        };
        let Some(files) = parts.iter().map(newest).collect::<Option<Vec<_>>>() else {
            self.harness.start(id);
            return Ok(());
        };
        let places: Vec<(PathBuf, u64)> =
            files.iter().map(|(path, len)| (path.clone(), self.rng.random_range(0..*len))).collect();
        self.harness.injector.spoil_sectors(&mut self.harness.world, id, &places);
        // No other fault of this disk may end the start first.
        self.disk(id).clear_faults();
        self.disk(id).set_capacity(None);
        self.without_other_faults(|harness| {
            harness.start(id);
            harness.until(
                Duration::from_secs(20),
                "a node with an unreadable file did not say so",
                |harness| match harness.world.node(id).state() {
                    NodeState::Ended(Some(why)) if why.contains(&*places[0].0.to_string_lossy()) => Ok(()),
                    state => Err(format!("node {id} cannot read {places:?}, and is {state:?}")),
                },
            )
        })?;
        self.harness.injector.readmit_node(id);
        self.harness.wipe(id);
        self.harness.world.node(id).machine().device.set_bad_sectors(BadSectors::Ending);
        Ok(())
    }

    /// Waits until all replicas are in sync, if need be without new faults. Returns the node that may lose data.
    fn wait_for_copies(&mut self) -> Result<Option<u64>, Failure> {
        let victim = |harness: &Harness<'_>| harness.injector.expendable_node(&harness.world);
        let is_ready =
            |harness: &Harness<'_>| victim(harness).is_some_and(|id| harness.world.node(id).is_up());
        let is_ready = self.harness.wait(Duration::from_secs(2), is_ready)?
            || self.without_other_faults(|harness| harness.wait(Duration::from_secs(10), is_ready))?;
        Ok(victim(self.harness).filter(|_| is_ready))
    }

    /// Draws a byte of the files whose path contains `part`.
    fn page_of(&mut self, id: u64, part: &str) -> Option<(PathBuf, u64)> {
        let mut files = self.disk(id).files();
        files.retain(|(path, len)| *len > 0 && path.to_string_lossy().contains(part));
        let (path, len) = files.choose(&mut self.rng)?;
        Some((path.clone(), self.rng.random_range(0..*len)))
    }

    /// The last byte written to a segment. The next append to that log must read its page.
    fn end_of_active_segment(&self, id: u64) -> Option<(PathBuf, u64)> {
        let (path, end) = self.disk(id).last_write(".log")?;
        let (path, len) = self.disk(id).files().into_iter().find(|(listed, _)| *listed == path)?;
        Some((path, end.min(len).checked_sub(1)?))
    }

    /// Draws a byte of the journal outside its last group, which a node cannot tell from a torn one (design/storage.md,
    /// "Known limitations"). A page is outside if it stays the same while further groups are written.
    fn page_of_journal(&mut self, id: u64) -> Result<Option<(PathBuf, u64)>, Failure> {
        let Some((path, end)) = self.disk(id).last_write(".journal") else { return Ok(None) };
        // Recovery needs the newest groups, and looks at the blocks after them.
        let block = BLOCK as u64;
        let offset = self.rng.random_range(end.saturating_sub(40 * block)..end + 10 * block);
        let page = |disk: &SimDisk| {
            let start = (offset / block * block) as usize;
            disk.read_durable(&path)?.get(start..start + BLOCK).map(<[u8]>::to_vec)
        };
        let flushed = |harness: &Harness<'_>| {
            let view = harness.world.views().get(&id)?;
            let journaled = view.replicas.iter().filter(|(tp, _)| *tp.topic == *harness.plan.topics[0].name);
            Some((view.life, journaled.map(|(_, replica)| replica.flushed_end).sum::<i64>()))
        };
        let (Some(content), Some((life, before))) = (page(&self.disk(id)), flushed(self.harness)) else {
            return Ok(None);
        };
        let has_grown = self.harness.wait(Duration::from_secs(3), |harness| {
            flushed(harness).is_some_and(|now| now.0 == life && now.1 > before)
        })?;
        let disk = self.disk(id);
        let is_safe = has_grown
            && self.harness.injector.expendable_node(&self.harness.world).is_some()
            && disk.files().iter().any(|(listed, len)| *listed == path && offset < *len)
            && page(&disk) == Some(content);
        Ok(is_safe.then_some((path, offset)))
    }

    fn restart(&mut self, id: u64) {
        if !self.harness.world.node(id).is_up() {
            return;
        }
        match self.rng.random_range(0..3) {
            0 => self.harness.world.stop(id),
            1 => self.harness.crash(id),
            _ => self.harness.lose_power(id, UnsyncedData::Random),
        }
        self.harness.start_in(id, Duration::from_millis(self.rng.random_range(0..500)));
    }

    /// Drops the ordinary faults that are due while `work` runs.
    fn without_other_faults<T>(&mut self, work: impl FnOnce(&mut Harness<'_>) -> T) -> T {
        let mut schedule = std::mem::take(&mut self.harness.schedule);
        let result = work(self.harness);
        let passed_us = self.harness.world.now_us() - self.begun_us;
        schedule.retain(|fault| fault.at_us >= passed_us);
        self.harness.schedule = schedule;
        result
    }

    fn run_for_ms(&mut self, range: std::ops::Range<u64>) -> Result<(), Failure> {
        self.harness.run_for(Duration::from_millis(self.rng.random_range(range)))
    }

    fn disk(&self, id: u64) -> SimDisk {
        self.harness.world.node(id).machine().disk.clone()
    }
}

fn violated(what: String) -> Failure {
    Failure::Liveness(Violation { invariant: NAME, what })
}
