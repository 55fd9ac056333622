//! Nodes of several releases in one cluster. It forms at an earlier metadata version, with one node that is newer. Then
//! the nodes are upgraded, and some rolled back, one by one. An operator asks for `cluster upgrade` too early and at the
//! right time, and for features of later versions.
//!
//! All nodes run today's code. One of an earlier release reports an older version as its newest, and the oracle checks
//! that it never receives newer metadata. Version 1 is left out: it lacks rules that the oracle relies on, such as the
//! protection against late copies of a proposal.

use super::Condition;
use crate::faults::FaultKind;
use crate::harness::Harness;
use crate::invariants::Violation;
use crate::invariants::i19_liveness::identical;
use crate::invariants::i25_versions::NAME;
use crate::run_plan::RunPlan;
use crate::seeds::Seed;
use crate::workload::admin::AdminCommand;
use crate::world::Failure;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use std::time::Duration;
use strandline_metadata::MetadataVersion;

pub const VERSION_SKEW: Condition = Condition {
    name: "version-skew",
    about: "nodes of several releases are upgraded and rolled back, and Kafka clients send old requests",
    setup,
    script,
    check,
};

const LATEST: u32 = MetadataVersion::LATEST.0;

fn setup(plan: &mut RunPlan, seed: Seed) {
    let mut rng = seed.fork("releases").rng();
    // Logins need version 3, and the registry's clients version 5.
    let oldest = rng.random_range(if plan.access.is_some() { 3 } else { 2 }..LATEST);
    plan.registry = None;
    let newer = rng.random_range(1..=plan.nodes as u64);
    plan.releases =
        (1..=plan.nodes as u64).map(|id| (id, if id == newer { LATEST } else { oldest })).collect();
    if rng.random_bool(0.25) {
        plan.overrides.node = |config| config.upgrade_automatic = true;
    }
    if let Some(kafka) = &mut plan.kafka {
        kafka.old_versions = true;
    }
}

/// Requests for features, each with the metadata version that it needs. They change nothing that other checks rely on.
fn features(harness: &Harness<'_>) -> [(u32, AdminCommand); 4] {
    let setting = |key: &str, value: &str| vec![(key.to_owned(), value.to_owned())];
    let name = harness.plan.topics[0].name.clone();
    [
        (3, AdminCommand::Cordon { node: 1, cordoned: false }),
        (4, AdminCommand::AlterNodeSettings { set: setting("replica.copy.bytes.per.second", "33554432") }),
        (5, AdminCommand::AlterTopic { name, set: setting("confluent.value.schema.validation", "false") }),
        (9, AdminCommand::AlterNodeSettings { set: setting("log.roll.ms", "604800000") }),
    ]
}

fn script(harness: &mut Harness<'_>, seed: Seed) -> Result<(), Failure> {
    let mut rng = seed.rng();
    let oldest = harness.plan.releases.values().copied().min().unwrap_or(LATEST);
    // Without the last old node the cluster could be upgraded, so no node is removed. Before version 3 a drain lowers
    // the number of replicas for good.
    harness.schedule.retain(|fault| match fault.kind {
        FaultKind::WipedDisk | FaultKind::Membership => false,
        FaultKind::Operation => oldest >= 3,
        _ => true,
    });
    harness.without_faults(|harness| expect_features(harness, oldest))?;
    let between = rng.random_range(oldest..LATEST);
    let mut from = oldest;
    for to in [between, LATEST] {
        if to > from {
            upgrade_nodes(harness, from, to, &mut rng)?;
            from = to;
        }
    }
    // The command needs a response from every node, which the faults may never allow.
    for _ in 0..3 {
        if !harness.wait(Duration::from_secs(4), |harness| harness.agreed().version == LATEST)? {
            harness.commands.submit_urgent(AdminCommand::Upgrade);
        }
    }
    Ok(())
}

/// Checks that the recovered cluster can be upgraded, and then has all features.
fn check(harness: &mut Harness<'_>, _: Seed) -> Result<(), Failure> {
    harness.carry_out(AdminCommand::Upgrade)?;
    let level = |harness: &mut Harness<'_>| {
        harness.until(Duration::from_secs(30), "the upgrade did not end", |harness| {
            match harness.agreed().version {
                LATEST => identical(harness.world.views()),
                version => Err(format!("the cluster uses metadata version {version}")),
            }
        })
    };
    level(harness)?;
    expect_features(harness, LATEST)?;
    level(harness)
}

/// Upgrades all nodes that run release `from`, one by one.
///
/// The last of them keeps that release until the end. Once every node has run the new one, a request for the upgrade that
/// was held up may still succeed, so that an operator must not roll back.
fn upgrade_nodes(harness: &mut Harness<'_>, from: u32, to: u32, rng: &mut StdRng) -> Result<(), Failure> {
    let nodes = harness.world.node_ids();
    let mut left: Vec<u64> =
        nodes.iter().copied().filter(|id| harness.world.node(*id).release() < to).collect();
    left.shuffle(rng);
    let mut rollbacks = rng.random_range(0..=2);
    while let Some(node) = left.pop() {
        if rng.random_bool(0.5) {
            harness.commands.submit(AdminCommand::Upgrade);
        }
        let features = features(harness);
        harness.commands.submit(features.choose(rng).expect("there are some").1.clone());
        harness.run_for(Duration::from_millis(rng.random_range(0..12_000 / nodes.len() as u64)))?;
        install(harness, node, to, rng)?;
        let back = *nodes.choose(rng).expect("there are nodes");
        if rollbacks > 0 && !left.is_empty() && !left.contains(&back) {
            rollbacks -= 1;
            harness.run_for(Duration::from_millis(rng.random_range(0..2_000)))?;
            install(harness, back, from, rng)?;
            left.push(back);
        }
    }
    harness.run_for(Duration::from_millis(rng.random_range(0..2_000)))?;
    harness.commands.submit(AdminCommand::Upgrade);
    Ok(())
}

/// Restarts a node with another release. If it is down, its next start uses that release.
fn install(harness: &mut Harness<'_>, node: u64, release: u32, rng: &mut StdRng) -> Result<(), Failure> {
    harness.world.node(node).install(release);
    let details = format!("node-{node} gets a release with metadata version {release}");
    harness.injector.record_condition(&harness.world, FaultKind::OtherRelease, &details);
    let life = harness.world.node(node).lives();
    let has_ended =
        |harness: &Harness<'_>| !harness.world.node(node).is_up() || harness.world.node(node).lives() > life;
    if !has_ended(harness) && rng.random_bool(0.8) {
        harness.world.stop(node);
        harness.wait(Duration::from_secs(3), has_ended)?;
    }
    if !has_ended(harness) {
        harness.crash(node);
        harness.start_in(node, Duration::from_millis(rng.random_range(0..1_000)));
    }
    Ok(())
}

/// Checks that a cluster at version `used` has its features, and refuses later ones with the advice to upgrade.
pub(crate) fn expect_features(harness: &mut Harness<'_>, used: u32) -> Result<(), Failure> {
    for (since, command) in features(harness) {
        if since <= used {
            harness.carry_out(command)?;
            continue;
        }
        // An attempt may time out on a connection that a fault has silenced.
        let mut number = harness.commands.submit(command.clone());
        let refused = format!("{command:?} was not refused with the advice to upgrade");
        let mut last = "no answer".to_owned();
        harness.until(Duration::from_secs(30), &refused, |harness| {
            match harness.commands.result(number) {
                Some(Err(why)) if !why.contains("strandline cluster upgrade") => {
                    (number, last) = (harness.commands.submit(command.clone()), why);
                    Err(last.clone())
                }
                Some(_) => Ok(()),
                None => Err(last.clone()),
            }
        })?;
        if harness.commands.result(number) == Some(Ok(())) {
            let what = format!("{command:?} needs metadata version {since}, and version {used} accepts it");
            return Err(Failure::Safety(Violation { invariant: NAME, what }));
        }
    }
    Ok(())
}
