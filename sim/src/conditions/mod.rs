//! Conditions: circumstances that last and need several steps to come about, such as a missing volume or an
//! operator at work. An exploration draws at most one. Its usual faults happen at the same time, and the
//! oracle is the same.
//!
//! A scenario waits for one exact state in a cluster of its own choice. A condition takes the cluster and the
//! clients that the seed drew, and draws its own targets and times.

mod applications;
mod backup;
mod command_effects;
mod commanding;
pub(crate) mod common;
mod deaf_node;
mod linked;
mod lost_majority;
mod missing_volume;
mod older_copy;
mod operator;
mod queues;
mod recovering_connections;
mod restart_alone;
mod restored_application;
pub(crate) mod shell;
mod slow_disks;
mod small_disks;
mod tiering;
mod topics_while_away;
mod unreadable;
mod version_skew;
mod wrong_clock;

use crate::harness::Harness;
use crate::run_plan::RunPlan;
use crate::seeds::Seed;
use crate::world::Failure;
use rand::RngExt;
use std::time::Duration;

/// Shorter explorations have no condition, because a condition may last for minutes.
pub const SHORTEST_EXPLORATION: Duration = Duration::from_secs(20);
/// Explorations that are limited to fewer nodes have no condition.
pub const FEWEST_NODES: usize = 3;
/// Each condition takes one of this many equal shares of the seeds. A new one takes a free share that no seed
/// of `sim/seeds.txt` draws, and leaves the seeds of the others alone.
const SHARES: usize = 25;
/// The seeds of the free shares are divided again, into this many. Their numbers begin at [`SHARES`].
const FURTHER_SHARES: usize = 13;
/// The seeds that are still free are divided a third time.
const LAST_SHARES: usize = 7;
/// One in this many of the remaining seeds has tiered topics.
const TIER_SHARES: usize = 5;

#[derive(Debug)]
pub struct Condition {
    pub name: &'static str,
    pub about: &'static str,
    /// Adapts the drawn plan before the cluster forms.
    pub setup: fn(&mut RunPlan, Seed),
    /// Runs from the start of the phase with faults, which lasts at least until it returns. It ends
    /// everything that it has begun, unless [`Harness::heal`] does.
    pub script: fn(&mut Harness<'_>, Seed) -> Result<(), Failure>,
    /// Further checks, once the cluster has recovered and the usual clients have ended.
    pub check: fn(&mut Harness<'_>, Seed) -> Result<(), Failure>,
}

impl Condition {
    /// Does nothing. Conditions take from it the steps that they do not need.
    pub const NONE: Condition =
        Condition { name: "", about: "", setup: |_, _| {}, script: |_, _| Ok(()), check: |_, _| Ok(()) };

    /// Whether its script and its checks allow [damage](crate::faults::damage) at any time.
    pub fn allows_damage(&self) -> bool {
        let allowing = [
            deaf_node::DEAF_NODE,
            recovering_connections::RECOVERING_CONNECTIONS,
            restart_alone::RESTART_ALONE,
            slow_disks::SLOW_DISKS,
            tiering::TIERING,
            wrong_clock::WRONG_CLOCK_AT_START,
        ];
        allowing.iter().any(|condition| condition.name == self.name)
    }
}

/// All conditions, each with the number of its share.
pub const ALL: &[(usize, Condition)] = &[
    (0, operator::OPERATOR),
    (1, topics_while_away::TOPICS_WHILE_AWAY),
    (2, unreadable::UNREADABLE),
    (3, missing_volume::MISSING_VOLUME),
    (4, slow_disks::SLOW_DISKS),
    (5, wrong_clock::WRONG_CLOCK_AT_START),
    (6, deaf_node::DEAF_NODE),
    (7, restart_alone::RESTART_ALONE),
    (8, recovering_connections::RECOVERING_CONNECTIONS),
    (9, small_disks::SMALL_DISKS),
    (10, older_copy::OLDER_COPY),
    (11, version_skew::VERSION_SKEW),
    (12, backup::BACKUP),
    (13, lost_majority::LOST_MAJORITY),
    (17, linked::MIGRATION),
    (18, linked::MIRROR),
    (SHARES + 2, applications::APPLICATIONS),
    (SHARES + 3, linked::MIGRATED_APPLICATION),
    (SHARES + 5, linked::MIRRORED_APPLICATION),
    (SHARES + 8, restored_application::RESTORED_APPLICATION),
    (SHARES + FURTHER_SHARES + 2, queues::QUEUES),
    (SHARES + FURTHER_SHARES + LAST_SHARES + 4, tiering::TIERING),
];

/// The condition of the exploration with this seed.
pub fn of(seed: u64) -> Option<&'static Condition> {
    let draw = |stream: &str, shares: usize| Seed::new(seed).fork(stream).rng().random_range(0..shares);
    let find = |drawn: usize| ALL.iter().find(|(share, _)| *share == drawn).map(|(_, condition)| condition);
    find(draw("condition", SHARES))
        .or_else(|| find(SHARES + draw("applications", FURTHER_SHARES)))
        .or_else(|| find(SHARES + FURTHER_SHARES + draw("queues", LAST_SHARES)))
        .or_else(|| find(SHARES + FURTHER_SHARES + LAST_SHARES + draw("tier", TIER_SHARES)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn every_condition_is_drawn_by_some_seed() {
        let drawn: BTreeSet<&str> = (0..500).filter_map(of).map(|condition| condition.name).collect();
        assert_eq!(drawn.len(), ALL.len(), "{drawn:?}");
    }
}
