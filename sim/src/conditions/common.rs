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

/// The way in which processes end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    Crash,
    PowerLoss(UnsyncedData),
    CleanStop,
}

impl Ending {
    pub fn draw(rng: &mut StdRng) -> Ending {
        match rng.random_range(0..6) {
            0 | 1 => Ending::Crash,
            2 => Ending::PowerLoss(UnsyncedData::Lost),
            3 => Ending::PowerLoss(UnsyncedData::Random),
            _ => Ending::CleanStop,
        }
    }
}

/// Ends the processes of these nodes. They stay down until [`Harness::start`]. Returns whether all of them stopped
/// cleanly.
pub fn take_down(harness: &mut Harness<'_>, ids: &[u64], ending: Ending) -> Result<bool, Failure> {
    let is_up = |harness: &Harness<'_>, id: u64| harness.world.node(id).is_up();
    for &id in ids {
        harness.start_in(id, Duration::MAX);
        if ending == Ending::CleanStop && is_up(harness, id) {
            harness.world.stop(id);
        }
    }
    let is_clean = ending == Ending::CleanStop
        && harness.wait(STOPS_WITHIN, |harness| ids.iter().all(|id| !is_up(harness, *id)))?;
    for &id in ids {
        match ending {
            // Another fault may have killed the node meanwhile, and set a time for its start.
            _ if !is_up(harness, id) => harness.start_in(id, Duration::MAX),
            Ending::PowerLoss(unsynced) => harness.lose_power(id, unsynced),
            Ending::Crash | Ending::CleanStop => harness.crash(id),
        }
    }
    Ok(is_clean)
}

/// Runs `opening` on the cluster as it has formed, and lets the usual faults begin afterwards. A check of liveness
/// needs such a calm. Returns the time at which the faults begin.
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
