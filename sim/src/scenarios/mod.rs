//! Scenarios: each provokes one hazard on purpose. Like every other run, it ends with recovery and the
//! oracle's checks. It also fails if its hazard did not happen.

mod access;
mod bit_rot;
mod careless;
pub(crate) mod common;
mod copies;
mod disk;
mod failover;
mod groups;
mod health_reports;
mod invalid_batches;
mod isr;
mod lasting_faults;
mod links;
mod log_start;
mod logs;
mod metadata;
mod neighbours;
mod network;
mod operations;
mod raft;
mod registry;
mod rejoin;
mod replicas;
mod retention;
mod tiers;
mod transactions;
mod unknown_outcomes;
mod walks;

use crate::harness::Harness;
use crate::run_plan::RunPlan;
use crate::world::Failure;
use std::time::Duration;

/// Scenario that provokes one hazard.
#[derive(Debug)]
pub struct Scenario {
    /// Name as in `ops/docs/internals/hazards.md`.
    pub name: &'static str,
    /// Number of the hazard in `ops/docs/internals/hazards.md`.
    pub hazard: u8,
    /// One-line description for `strandline-sim list`.
    pub about: &'static str,
    /// Adapts the drawn plan: nodes, topics and clients.
    pub setup: fn(&mut RunPlan),
    /// The phase with faults. A plan with two clusters has its own script instead.
    pub script: fn(&mut Harness<'_>) -> Result<(), Failure>,
}

impl Scenario {
    /// Waits until every kind of client is working, then runs the script.
    pub fn run(&self, harness: &mut Harness<'_>) -> Result<(), Failure> {
        harness.until(Duration::from_secs(30), "the clients did not begin to work", |harness| {
            let work = &harness.work;
            let plan = &harness.plan;
            let idle = work.acknowledged < 20 * plan.producers as u64
                || (plan.readers > 0 && work.read == 0)
                || (plan.members > 0 && work.commits == 0);
            if idle { Err(format!("{work:?}")) } else { Ok(()) }
        })?;
        (self.script)(harness)
    }
}

static SCENARIOS: &[Scenario] = &[
    failover::HW_TRUNCATION,
    failover::DOUBLE_FAILOVER,
    failover::LOST_EPOCH,
    failover::UNCLEAN_ELECTION,
    isr::ZOMBIE_LEADER,
    lasting_faults::CUT_OFF_LEADER,
    isr::LOCAL_ISR_SHRINK,
    isr::STALE_FOLLOWER_IN_ISR,
    isr::LATE_FETCH,
    isr::EARLY_REJOIN,
    isr::LAST_REPLICA_STANDING,
    isr::FLUSH_TIGHTENED,
    failover::HW_REGRESSION,
    failover::EARLY_VISIBILITY,
    logs::FSYNC_VS_TRUNCATION,
    logs::LATE_FLUSH,
    isr::FOLLOWER_READ,
    logs::EPOCH_CACHE,
    logs::REASSIGNMENT_FLAP,
    rejoin::EMPTY_RETURN,
    operations::FEWER_REPLICAS,
    raft::RAFT_UNSYNCED,
    raft::UNSYNCED_ENTRIES,
    raft::COMMITTED_AHEAD,
    raft::METADATA_REWIND,
    raft::METADATA_BEHIND,
    raft::SNAPSHOT_INTERRUPTED,
    raft::SNAPSHOT_CATCH_UP,
    metadata::ORPHAN_DELETE,
    metadata::WIPED_NODE,
    replicas::LOST_NODE,
    replicas::REPLACED_DISK,
    operations::REPLACED_AT_MINIMUM,
    operations::LOST_ONLY_REPLICA,
    operations::DEGRADED_RESTORE,
    metadata::HALF_JOINED,
    metadata::FORMER_MAJORITY,
    raft::MEMBERSHIP_IN_PARTITION,
    raft::DISRUPTIVE_SERVER,
    metadata::RAFT_BIT_ROT,
    metadata::CLOCK_JUMP,
    metadata::STALE_CLIENT_METADATA,
    metadata::OLDER_METADATA,
    groups::ZOMBIE_COMMIT,
    groups::LATE_COMMIT,
    groups::ZOMBIE_MEMBER,
    groups::OFFSET_REWIND,
    groups::TWO_COORDINATORS,
    groups::LATE_GENERATION,
    groups::PAUSED_COORDINATOR,
    groups::REBALANCE_STORM,
    groups::RETRY_DUPLICATE,
    replicas::REPLACED_NODES,
    groups::REPEATED_KEYS,
    logs::TRUNCATED_RETRY,
    logs::TRUNCATED_KEYS,
    transactions::LATE_TRANSACTION,
    groups::UNKNOWN_OUTCOME,
    unknown_outcomes::DEPOSED_LEADER,
    unknown_outcomes::EXPIRED_IN_FLIGHT,
    disk::TORN_WRITE,
    disk::TORN_SEGMENT,
    disk::TORN_BULK,
    bit_rot::BIT_ROT,
    bit_rot::ROTTEN_READ,
    bit_rot::JOURNAL_ROT,
    bit_rot::SILENT_LOSS,
    walks::DAMAGE_WALKS,
    disk::FSYNC_ERROR,
    disk::UNSYNCED_SEGMENT,
    disk::DISK_FULL,
    bit_rot::INDEX_LOST,
    disk::CHECKPOINT_FULL,
    disk::CRASH_POINTS,
    log_start::KILLED_AFTER_DELETION,
    retention::RETENTION_UNDER_READER,
    retention::RETENTION_AHEAD,
    retention::BAD_TIMESTAMPS,
    disk::SLOW_DISK,
    disk::SLOW_FOLLOWER,
    lasting_faults::SLOW_READS,
    lasting_faults::SLOW_MAJORITY,
    lasting_faults::SLOW_SURVIVORS,
    network::MESSY_NETWORK,
    network::LOST_RESPONSE,
    network::DEAF_NODE,
    lasting_faults::DEAF_LEADER,
    walks::REPLICATION_WALKS,
    invalid_batches::LYING_CLIENT,
    disk::PARTITION_EXPLOSION,
    operations::VERSION_SKEW,
    access::STALE_PERMISSIONS,
    access::REVOKED_PERMISSIONS,
    access::ENDED_SESSIONS,
    registry::STALE_SCHEMAS,
    transactions::TORN_TRANSACTION,
    transactions::HANGING_TRANSACTION,
    transactions::ABORTED_READ,
    transactions::STALE_MARKER,
    links::TWO_WRITERS,
    links::DIVERGED_COPY,
    links::INTERRUPTED_REWIND,
    links::MOVED_GROUP,
    links::LOST_PRIMARY,
    tiers::LOST_BETWEEN_TIERS,
    tiers::REPLACED_OBJECT,
    copies::SHORT_REPLICA,
    copies::LATE_NODE,
    copies::DRAINED_COPY,
    copies::SCATTERED_DAMAGE,
    copies::ONLY_COPY,
    copies::BAD_JOURNAL_COPY,
    health_reports::LOST_ZONE,
    health_reports::MOVED_ADDRESSES,
    health_reports::MISSING_LISTENER,
    health_reports::LOST_SEGMENTS,
    health_reports::SLOWER_FOLLOWER,
    neighbours::STALLED_BACKFILL,
    neighbours::FLOODED_LEADER,
    neighbours::FLOODED_FOLLOWERS,
    neighbours::PRODUCER_CHURN,
    neighbours::STALLED_READER,
    careless::HELD_RECORDS,
    careless::UNREAD_RESULTS,
    careless::IDLE_LOOKUP,
    careless::IDLE_SEND,
    careless::IDLE_COMMIT,
    careless::IDLE_QUEUE,
    careless::OVERTAKEN_REPLAY,
    careless::CANCELLED_CALLS,
];

/// All scenarios, ordered by hazard.
pub fn all() -> &'static [Scenario] {
    SCENARIOS
}

pub fn named(name: &str) -> Option<&'static Scenario> {
    all().iter().find(|scenario| scenario.name == name)
}

/// A hazard without a scenario, and the reason.
#[derive(Clone, Copy, Debug)]
pub struct UncoveredHazard {
    pub name: &'static str,
    pub hazard: u8,
    pub why: &'static str,
}

/// Hazards that do not apply to the current code, or that other kinds of tests cover.
pub fn uncovered_hazards() -> &'static [UncoveredHazard] {
    const fn it(hazard: u8, name: &'static str, why: &'static str) -> UncoveredHazard {
        UncoveredHazard { name, hazard, why }
    }
    const IN_QUEUES: &str = "explorations cover it, with the condition `queues`";
    const IN_TIERING: &str = "explorations cover it, with the condition `tiering`";
    static LIST: &[UncoveredHazard] = &[
        it(
            16,
            "apply-torn",
            "the simulation rebuilds the applied state at every start; the store that keeps it is tested in \
             raft/src/state_store",
        ),
        it(
            30,
            "coordinator-load",
            "a coordinator has nothing to load: groups are part of the replicated metadata, which every \
             node has",
        ),
        it(
            45,
            "slow-consumer",
            "the simulation cannot tell the memory of one node from another's; node/src/front/kafka/frame.rs \
             tests a connection that is not read",
        ),
        it(60, "repeated-job", IN_QUEUES),
        it(61, "two-workers", IN_QUEUES),
        it(62, "lost-job", IN_QUEUES),
        it(63, "endless-job", IN_QUEUES),
        it(64, "overtaken-job", IN_QUEUES),
        it(65, "early-job", IN_QUEUES),
        it(68, "wrong-remote-answer", IN_TIERING),
        it(69, "incomplete-bucket", IN_TIERING),
        it(70, "endless-backlog", IN_TIERING),
    ];
    LIST
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    /// Number of hazards in `ops/docs/internals/hazards.md`.
    const HAZARDS: u8 = 80;

    #[test]
    fn every_hazard_has_a_scenario_or_a_reason() {
        let played: BTreeSet<u8> = all().iter().map(|scenario| scenario.hazard).collect();
        let excused: BTreeSet<u8> = uncovered_hazards().iter().map(|hazard| hazard.hazard).collect();
        assert_eq!(uncovered_hazards().len(), excused.len(), "a hazard has two excuses");
        assert!(played.is_disjoint(&excused), "a hazard has both a scenario and an excuse");
        let once: BTreeSet<u8> = played.union(&excused).copied().collect();
        assert_eq!(once, (1..=HAZARDS).collect());
        assert!(all().is_sorted_by_key(|scenario| scenario.hazard));
    }

    #[test]
    fn scenario_names_are_unique_and_found() {
        let names: BTreeSet<&str> = all().iter().map(|scenario| scenario.name).collect();
        assert_eq!(names.len(), all().len());
        assert!(names.iter().all(|name| named(name).is_some_and(|found| found.name == *name)));
    }
}
