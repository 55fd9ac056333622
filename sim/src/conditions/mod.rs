//! Conditions: lasting situations that take several steps to set up, such as a missing volume or an operator at work.
//! An exploration, which is a run with random faults, draws up to two conditions. Its usual faults happen at the same
//! time, and the oracle is the same.
//!
//! A scenario waits for one exact state in a cluster of its own choice. A condition takes the cluster and the
//! clients that the seed drew, and draws its own targets and times.

mod applications;
pub(crate) mod backup;
mod backup_bucket;
pub(crate) mod careless;
pub(crate) mod command_effects;
pub(crate) mod command_runner;
pub(crate) mod common;
pub(crate) mod deaf_coordinator;
pub(crate) mod deaf_node;
pub(crate) mod health_reports;
pub(crate) mod latency_bounds;
mod linked;
mod lost_majority;
pub(crate) mod lost_segments;
pub(crate) mod lost_zone;
pub(crate) mod missing_listener;
mod missing_volume;
pub(crate) mod moved_addresses;
pub mod neighbours;
mod older_copy;
mod operator;
mod overloaded_disks;
pub(crate) mod queues;
mod recovering_connections;
pub(crate) mod replaced_nodes;
mod restart_alone;
mod restored_application;
pub(crate) mod shell;
pub(crate) mod sick_minority;
pub(crate) mod slow_cluster;
pub(crate) mod slow_disks;
pub(crate) mod slower_follower;
mod small_disks;
pub(crate) mod tiering;
mod topics_while_away;
mod unreadable;
pub(crate) mod version_skew;
mod wrong_clock;

use crate::harness::Harness;
use crate::run_plan::RunPlan;
use crate::seeds::Seed;
use crate::world::Failure;
use rand::RngExt;
use rand::seq::IndexedRandom;
use std::time::Duration;

/// Shorter explorations have no condition, because a condition may last for minutes.
pub const SHORTEST_EXPLORATION: Duration = Duration::from_secs(20);
/// Explorations that are limited to fewer nodes have no condition.
pub const FEWEST_NODES: usize = 3;
/// The weight of explorations without a condition, beside those in [`ALL`].
const PLAIN_WEIGHT: usize = 10;
/// The share of a condition's seeds that draw a second one, if it has [partners](PARTNERS).
const PAIRED: f64 = 0.5;

#[derive(Debug)]
pub struct Condition {
    pub name: &'static str,
    pub about: &'static str,
    /// Adapts the drawn plan before the cluster forms.
    pub setup: fn(&mut RunPlan, Seed),
    /// Runs from the start of the phase with faults, which lasts at least until it returns. It must end every fault
    /// that it has begun, except those that [`Harness::heal`] ends.
    pub script: fn(&mut Harness<'_>, Seed) -> Result<(), Failure>,
    /// Further checks, once the cluster has recovered and the usual clients have ended.
    pub check: fn(&mut Harness<'_>, Seed) -> Result<(), Failure>,
}

impl Condition {
    /// Does nothing. It provides the defaults for the steps that a condition does not need.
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

/// All conditions, each with its weight. Two conditions of one run execute each step in this order.
pub const ALL: &[(usize, Condition)] = &[
    (4, tiering::TIERING),
    (4, queues::QUEUES),
    (2, applications::APPLICATIONS),
    (2, linked::MIGRATION),
    (2, linked::MIRROR),
    (2, linked::MIGRATED_APPLICATION),
    (2, linked::MIRRORED_APPLICATION),
    (2, operator::OPERATOR),
    (2, topics_while_away::TOPICS_WHILE_AWAY),
    (2, unreadable::UNREADABLE),
    (2, missing_volume::MISSING_VOLUME),
    (5, sick_minority::SICK_MINORITY),
    (2, slow_cluster::SLOW_CLUSTER),
    (2, slow_disks::SLOW_DISKS),
    (2, overloaded_disks::OVERLOADED_DISKS),
    (2, wrong_clock::WRONG_CLOCK_AT_START),
    (2, deaf_node::DEAF_NODE),
    (2, deaf_coordinator::DEAF_COORDINATOR),
    (2, restart_alone::RESTART_ALONE),
    (2, recovering_connections::RECOVERING_CONNECTIONS),
    (2, small_disks::SMALL_DISKS),
    (2, older_copy::OLDER_COPY),
    (2, version_skew::VERSION_SKEW),
    (3, lost_zone::LOST_ZONE),
    (2, moved_addresses::MOVED_ADDRESSES),
    (2, missing_listener::MISSING_LISTENER),
    (2, lost_segments::LOST_SEGMENTS),
    (2, slower_follower::SLOWER_FOLLOWER),
    (2, replaced_nodes::REPLACED_NODES),
    (3, neighbours::NEIGHBOURS),
    // These end the first cluster in their checks.
    (2, lost_majority::LOST_MAJORITY),
    (2, restored_application::RESTORED_APPLICATION),
    (3, backup::BACKUP),
];

/// The conditions that can share a run. The others need a cluster without faults at first, or their own clients.
const PARTNERS: &[(&str, &[&str])] = &[
    ("tiering", &["queues", "backup", "missing-volume", "older-copy", "unreadable"]),
    ("tiering", &["migration", "mirror", "migrated-application", "mirrored-application"]),
    ("queues", &["backup", "missing-volume", "older-copy", "unreadable", "migration", "mirror"]),
];

/// The first condition that the exploration with this seed draws.
pub fn of(seed: u64) -> Option<&'static Condition> {
    let mut rng = Seed::new(seed).fork("condition").rng();
    let total: usize = ALL.iter().map(|(weight, _)| weight).sum();
    let (_, drawn) = ALL.choose_weighted(&mut rng, |(weight, _)| *weight).ok()?;
    (rng.random_range(0..total + PLAIN_WEIGHT) < total).then_some(drawn)
}

/// The conditions of the exploration with this seed, in the order of [`ALL`]: none, one or two.
pub fn all_of(seed: u64) -> Vec<&'static Condition> {
    let Some(first) = of(seed) else { return Vec::new() };
    let lists = |one, other| PARTNERS.iter().any(|(name, others)| *name == one && others.contains(&other));
    let weight = |(weight, it): &(usize, Condition)| {
        if lists(first.name, it.name) || lists(it.name, first.name) { *weight } else { 0 }
    };
    let mut rng = Seed::new(seed).fork("partner").rng();
    let second = ALL.choose_weighted(&mut rng, weight).ok().filter(|_| rng.random_bool(PAIRED));
    let names = [first.name, second.map_or(first.name, |(_, second)| second.name)];
    ALL.iter().map(|(_, condition)| condition).filter(|it| names.contains(&it.name)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn every_condition_is_drawn_alone_and_with_each_of_its_partners() {
        let names = |seed| Vec::from_iter(all_of(seed).iter().map(|condition| condition.name));
        let drawn: BTreeSet<_> = (0..2_000).map(names).collect();
        let pairs: usize = PARTNERS.iter().map(|(_, others)| others.len()).sum();
        assert_eq!(drawn.len(), 1 + ALL.len() + pairs, "{drawn:?}");
    }
}
