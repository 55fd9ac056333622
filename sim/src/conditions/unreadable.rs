//! Reads fail, on running nodes and at their start. A run has one of two forms:
//!
//! * **Outages** last for seconds and hit any files of any nodes. They destroy nothing, so no replica may count as
//!   damaged (I17).
//! * **Bad sectors** in any file of one machine last until they are overwritten. The cluster must recover without an
//!   operator while they are still there, and the node must then keep running.

use super::Condition;
use crate::device::BadSectors;
use crate::faults::FaultKind;
use crate::harness::Harness;
use crate::invariants::Violation;
use crate::invariants::i19_liveness::NAME;
use crate::run_plan::RunPlan;
use crate::seeds::Seed;
use crate::world::Failure;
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
/// Least time between two outages, in ms. A node that did not read in between would treat them as one outage.
const OUTAGE_GAP_MS: u64 = 4_000;
/// Time in which a node finds a bad sector and reports it as damage.
const DAMAGE_FOUND_WITHIN: Duration = Duration::from_secs(13);

fn setup(plan: &mut RunPlan, seed: Seed) {
    // Small segments are closed early.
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
    let mut run = ReadFaults { harness, rng: seed.rng(), begun_us };
    match run.rng.random_range(0..10) {
        0..4 => run.outages(),
        _ => run.bad_sectors(),
    }
}

struct ReadFaults<'a, 'h> {
    harness: &'a mut Harness<'h>,
    rng: StdRng,
    begun_us: u64,
}

impl ReadFaults<'_, '_> {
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
            let id = self.harness.injector.expendable_node();
            let places = match self.rng.random_range(0..12) {
                0..3 => self.page_of(id, ".log"),
                3 | 4 => self.end_of_active_segment(id),
                5 => self.page_of(id, ".index"),
                // Only once, so that the other copy stays readable.
                6 if victim.is_none() => self.page_of(id, "/checkpoint"),
                7 if victim.is_none() => self.page_of(id, "/data/meta"),
                8 => self.page_of(id, ".snapshot"),
                9 => self.page_of(id, ".raftlog"),
                _ => self.page_of_journal(id),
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

    /// Draws a byte near the journal's end. Recovery needs the newest groups, and looks at the blocks after them.
    fn page_of_journal(&mut self, id: u64) -> Option<(PathBuf, u64)> {
        let (path, end) = self.disk(id).last_write(".journal")?;
        let block = BLOCK as u64;
        let offset = self.rng.random_range(end.saturating_sub(40 * block)..end + 10 * block);
        self.disk(id)
            .files()
            .iter()
            .any(|(listed, len)| *listed == path && offset < *len)
            .then_some((path, offset))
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
