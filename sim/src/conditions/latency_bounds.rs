//! Shared steps of the conditions that check a bound on the clients' latency while a fault lasts (I55).
//!
//! The nodes have their default timeouts, except for the sessions of KIP-848 groups. Ending a job or a transaction may
//! take twice as long as a write, and a read or a delivery four times as long. The `latency` lines of the trace show
//! the measurements.

use crate::harness::Harness;
use crate::invariants::i55_latency::{self, Bounds};
use crate::pace::Pace;
use crate::run_plan::RunPlan;
use crate::seeds::Seed;
use crate::workload::http;
use crate::workload::kafka::client_mix;
use crate::world::{Failure, STEP};
use std::time::Duration;
use strandline_node::config::NodeConfig;

/// Gives the nodes the default timeouts, and leaves one topic with clients that are never slow or wrong on purpose.
pub fn use_defaults(plan: &mut RunPlan) {
    plan.pace = Pace { step: STEP * 5, burst: 2, slower: 4, patience: 1 };
    plan.topics.truncate(1);
    (plan.producers, plan.readers, plan.members) =
        (plan.producers.min(2), plan.readers.min(1), plan.members.min(2));
    (plan.kafka, plan.http, plan.access, plan.registry, plan.transactions) = (None, None, None, None, None);
    // A member that waits for slow commits must keep up, and catch up. 500 is Kafka's `max.poll.records`.
    plan.overrides.member = |_, member| {
        (member.work, member.commits, member.poll_records) = (Duration::from_millis(20), 0.5, 500);
    };
    plan.overrides.producer = |_, producer| producer.pause = Duration::from_millis(300);
    plan.overrides.node = use_default_limits;
}

/// Resets the small limits that a seed draws for replicas and for Raft's log to their defaults.
pub fn use_default_limits(config: &mut NodeConfig) {
    let defaults = NodeConfig::new(config.node_id, "/data");
    config.replica_replace_after = defaults.replica_replace_after;
    config.replica_copy_bytes_per_second = defaults.replica_copy_bytes_per_second;
    config.raft_snapshot_entries = defaults.raft_snapshot_entries;
    config.raft_log_segment_bytes = defaults.raft_log_segment_bytes;
}

/// Adds Kafka and HTTP clients to those of the SDK.
pub fn use_all_protocols(plan: &mut RunPlan, seed: Seed) {
    let seeds = || (0..u64::MAX).map(|number| seed.fork("clients").nth(number));
    plan.kafka = seeds().find_map(|seed| client_mix::draw(seed, 2));
    if let Some(kafka) = &mut plan.kafka {
        (kafka.producers, kafka.sticky_producers, kafka.invalid_producers) = (2, true, 0);
    }
    plan.http = seeds().find_map(|seed| http::draw(seed, 1));
}

/// Lets the nodes measure their syncs, and the clients begin their work.
pub fn warm_up(harness: &mut Harness<'_>) -> Result<(), Failure> {
    for id in harness.world.node_ids() {
        harness.world.node(id).machine().device.time_syncs();
    }
    harness.run_for(Duration::from_secs(5))
}

/// Checks the operations from `since_us` until now, and writes their figures into the trace.
pub fn check_since(harness: &Harness<'_>, since_us: u64, bounds: Bounds, fault: &str) -> Result<(), Failure> {
    let world = &harness.world;
    let client_of = |session| world.recorder().client_of(session);
    let report = |figures: &str| world.trace().note("latency", format_args!("{figures}"));
    i55_latency::check(&harness.history, &client_of, since_us..world.now_us(), bounds, &report).map_err(
        |mut violation| {
            harness.describe();
            violation.what = format!("{fault}: {}", violation.what);
            Failure::Liveness(violation)
        },
    )
}
