//! Draws the faults of a run from the seed before it starts. Dropping the last ones leaves the earlier ones
//! unchanged, which shrinking relies on. Each seed uses its own, often small, selection of kinds (swarm
//! testing: a kind that is always present hides bugs that need its absence).

use super::FaultKind;
use crate::seeds::Seed;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};

/// A fault to inject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlannedFault {
    /// Time after the start of the phase with faults, in simulated microseconds.
    pub at_us: u64,
    /// Duration; a crashed node is down this long.
    pub lasts_us: u64,
    pub kind: FaultKind,
    /// Target, resolved to a host at the time of the fault.
    pub target: Target,
    /// Seed for all other parameters.
    pub seed: Seed,
}

/// Target of a fault. Hitting the holder of a role finds more than hitting a fixed node, so roles are
/// resolved when the fault happens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    /// Any node.
    Node,
    /// Leader of any partition.
    Leader,
    /// Leader of Raft.
    Controller,
    /// Follower of any partition.
    Follower,
    /// All nodes at once.
    All,
    /// The node with this id.
    Id(u64),
}

/// Length of the phase with faults, and size of the cluster.
#[derive(Clone, Copy, Debug)]
pub struct Scope {
    pub faulty_us: u64,
    pub nodes: usize,
}

pub fn draw(seed: Seed, scope: Scope) -> Vec<PlannedFault> {
    let mut rng = seed.fork("plan").rng();
    let kinds = selection(&mut rng, scope.nodes);
    // Starting and checking a cluster costs as much as the phase with faults, so short runs need dense
    // faults.
    let gaps_us = [250_000u64, 500_000, 1_200_000, 2_500_000];
    let mean_gap_us = *gaps_us.choose(&mut rng).expect("it is not empty");
    let mut planned = Vec::new();
    let mut at_us = 0;
    for number in 0.. {
        let one = seed.fork("fault").nth(number);
        let mut rng = one.rng();
        at_us += (mean_gap_us as f64 * exponential(&mut rng)) as u64;
        if at_us >= scope.faulty_us {
            break;
        }
        let kind = *kinds.choose(&mut rng).expect("a selection is not empty");
        let lasts_us = (duration_us(kind) as f64 * exponential(&mut rng)) as u64;
        let target = target(&mut rng, kind);
        planned.push(PlannedFault {
            at_us,
            lasts_us: lasts_us.min(15_000_000),
            kind,
            target,
            seed: one.fork("rest"),
        });
    }
    more_rot(seed.fork("more rot"), scope, &mut planned);
    aside(seed.fork("aside"), scope, &mut planned);
    operations(seed.fork("operations"), scope, &mut planned);
    planned.sort_by_key(|planned| planned.at_us);
    planned
}

/// Adds bit rot to some seeds. Without [damage](super::damage) it has to wait until all replicas are in sync, which
/// rarely happens among many other faults.
fn more_rot(seed: Seed, scope: Scope, planned: &mut Vec<PlannedFault>) {
    let mut rng = seed.rng();
    if scope.faulty_us == 0 || rng.random_bool(0.6) {
        return;
    }
    for number in 0..rng.random_range(1..=3) {
        let one = seed.nth(number);
        planned.push(PlannedFault {
            at_us: one.rng().random_range(0..scope.faulty_us),
            lasts_us: 0,
            kind: FaultKind::BitRot,
            target: Target::Node,
            seed: one.fork("rest"),
        });
    }
}

/// Kinds that are not part of the selection; each happens once in this share of the seeds.
const ASIDE: [(FaultKind, f64); 3] =
    [(FaultKind::SlowReads, 0.15), (FaultKind::LateConnections, 0.15), (FaultKind::ReadError, 0.3)];

fn aside(seed: Seed, scope: Scope, planned: &mut Vec<PlannedFault>) {
    for (kind, share) in ASIDE {
        let seed = seed.fork(kind.name());
        let mut rng = seed.rng();
        if scope.faulty_us == 0 || !rng.random_bool(share) {
            continue;
        }
        let target = target(&mut rng, kind);
        let at_us = rng.random_range(0..scope.faulty_us);
        let lasts_us = rng.random_range(2_000_000..15_000_000);
        planned.push(PlannedFault { at_us, lasts_us, kind, target, seed: seed.fork("rest") });
    }
}

/// Lets an operator work on the cluster in a third of the seeds, whatever else happens.
fn operations(seed: Seed, scope: Scope, planned: &mut Vec<PlannedFault>) {
    let mut rng = seed.rng();
    if scope.faulty_us == 0 || !rng.random_bool(0.35) {
        return;
    }
    for number in 0..rng.random_range(1..=4) {
        let one = seed.nth(number);
        let mut rng = one.rng();
        planned.push(PlannedFault {
            at_us: rng.random_range(0..scope.faulty_us),
            lasts_us: rng.random_range(1_000_000..10_000_000),
            kind: FaultKind::Operation,
            target: target(&mut rng, FaultKind::Operation),
            seed: one.fork("rest"),
        });
    }
}

/// Selects the kinds of faults: all of them in a quarter of the seeds, two to six in the others.
fn selection(rng: &mut StdRng, nodes: usize) -> Vec<FaultKind> {
    let mut kinds: Vec<FaultKind> =
        FaultKind::ALL.iter().copied().filter(|kind| possible(*kind, nodes)).collect();
    if rng.random_bool(0.75) {
        kinds.shuffle(rng);
        let keep = rng.random_range(2..=6);
        kinds.truncate(keep);
    }
    kinds
}

fn possible(kind: FaultKind, nodes: usize) -> bool {
    match kind {
        // The wiped node's replicas need another node meanwhile.
        FaultKind::WipedDisk => nodes > 3,
        // `operations` adds it.
        FaultKind::Operation => false,
        _ if FaultKind::OF_CONDITIONS.contains(&kind) => false,
        _ => ASIDE.iter().all(|(aside, _)| *aside != kind),
    }
}

fn target(rng: &mut StdRng, kind: FaultKind) -> Target {
    let all = match kind {
        FaultKind::Crash | FaultKind::PowerLoss => 0.1,
        _ => 0.0,
    };
    if rng.random_bool(all) {
        return Target::All;
    }
    *[Target::Node, Target::Leader, Target::Controller, Target::Follower]
        .choose(rng)
        .expect("it is not empty")
}

fn duration_us(kind: FaultKind) -> u64 {
    let ms = match kind {
        FaultKind::Crash | FaultKind::PowerLoss | FaultKind::CrashPoint => 1_500,
        FaultKind::Pause => 2_000,
        FaultKind::WipedDisk => 1_000,
        FaultKind::ClientCrash => 500,
        FaultKind::DiskFull | FaultKind::SlowDisk => 3_000,
        FaultKind::Partition | FaultKind::OneWayPartition | FaultKind::Membership => 4_000,
        _ => 3_000,
    };
    ms * 1_000
}

/// Exponentially distributed with mean 1.
fn exponential(rng: &mut StdRng) -> f64 {
    let uniform: f64 = rng.random_range(f64::MIN_POSITIVE..1.0);
    -uniform.ln()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_is_determined_by_its_seed_and_stays_in_its_window() {
        let scope = Scope { faulty_us: 60_000_000, nodes: 3 };
        for number in 0..200 {
            let plan = draw(Seed::new(number), scope);
            assert_eq!(plan, draw(Seed::new(number), scope));
            assert!(plan.iter().all(|p| p.at_us < scope.faulty_us && p.lasts_us <= 15_000_000));
            assert!(plan.is_sorted_by_key(|p| p.at_us));
            assert!(plan.iter().all(|p| p.kind != FaultKind::WipedDisk), "three nodes have no spare");
        }
    }

    #[test]
    fn every_fault_kind_is_planned_by_some_seed() {
        let mut seen = std::collections::BTreeSet::new();
        for number in 0..200 {
            seen.extend(
                draw(Seed::new(number), Scope { faulty_us: 60_000_000, nodes: 5 }).iter().map(|p| p.kind),
            );
        }
        assert_eq!(seen.len(), FaultKind::ALL.len() - FaultKind::OF_CONDITIONS.len());
    }
}
