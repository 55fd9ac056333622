//! Steps that several conditions share.

use crate::harness::Harness;
use crate::world::Failure;
use rand::RngExt;
use rand::rngs::StdRng;
use std::ops::Range;
use std::time::Duration;
use strandline_storage::disk::sim::UnsyncedData;

/// A clean stop that takes longer ends with a kill.
const STOPS_WITHIN: Duration = Duration::from_secs(8);

pub fn draw_ms(rng: &mut StdRng, range: Range<u64>) -> Duration {
    Duration::from_millis(rng.random_range(range))
}

/// How a node's process is stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopKind {
    Crash,
    PowerLoss(UnsyncedData),
    CleanStop,
}

impl StopKind {
    pub fn draw(rng: &mut StdRng) -> StopKind {
        match rng.random_range(0..6) {
            0 | 1 => StopKind::Crash,
            2 => StopKind::PowerLoss(UnsyncedData::Lost),
            3 => StopKind::PowerLoss(UnsyncedData::Random),
            _ => StopKind::CleanStop,
        }
    }
}

/// Ends the processes of these nodes. They stay down until [`Harness::start`]. Returns whether all of them stopped
/// cleanly.
pub fn take_down(harness: &mut Harness<'_>, ids: &[u64], stop_kind: StopKind) -> Result<bool, Failure> {
    let is_up = |harness: &Harness<'_>, id: u64| harness.world.node(id).is_up();
    for &id in ids {
        harness.start_in(id, Duration::MAX);
        if stop_kind == StopKind::CleanStop && is_up(harness, id) {
            harness.world.stop(id);
        }
    }
    let is_clean = stop_kind == StopKind::CleanStop
        && harness.wait(STOPS_WITHIN, |harness| ids.iter().all(|id| !is_up(harness, *id)))?;
    for &id in ids {
        match stop_kind {
            // Another fault may have killed the node meanwhile, and set a time for its start.
            _ if !is_up(harness, id) => harness.start_in(id, Duration::MAX),
            StopKind::PowerLoss(unsynced) => harness.lose_power(id, unsynced),
            StopKind::Crash | StopKind::CleanStop => harness.crash(id),
        }
    }
    Ok(is_clean)
}

/// Runs `opening` on the cluster as it has formed, and lets the usual faults begin afterwards. A liveness check needs
/// such a period without faults. Returns the time at which the faults begin.
pub fn before_faults(
    harness: &mut Harness<'_>,
    opening: impl FnOnce(&mut Harness<'_>) -> Result<(), Failure>,
) -> Result<u64, Failure> {
    let mut schedule = std::mem::take(&mut harness.schedule);
    let begun_us = harness.world.now_us();
    opening(harness)?;
    schedule.postpone(harness.world.now_us() - begun_us);
    harness.schedule = schedule;
    Ok(harness.world.now_us())
}
