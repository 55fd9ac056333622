//! The oracle: one invariant per file, each with its source. It shares no code with the broker. It relies
//! only on what clients were told ([`crate::history`]) and on the observed state of the nodes
//! ([`crate::observe`]) and their disks ([`crate::copies`]).

pub mod batch;
pub(crate) mod careless_oracle;
mod commits;
pub mod i01_durability;
mod i02_one_value;
mod i03_phantoms;
mod i04_order;
mod i05_visibility;
mod i06_exactly_once;
mod i07_log_matching;
mod i08_candidates;
mod i08_survivors;
mod i09_superset;
mod i10_leadership;
mod i11_unclean_return;
mod i12_raft;
mod i13_metadata;
mod i14_offsets;
mod i15_consumers;
mod i15_groups;
mod i16_client_view;
pub(crate) mod i17_integrity;
mod i18_memory;
mod i18_resources;
pub mod i19_liveness;
pub mod i20_determinism;
mod i21_access;
mod i22_schemas;
mod i23_schema_ids;
pub mod i24_space;
pub mod i25_versions;
pub mod i26_commands;
mod i27_intended_replicas;
pub mod i28_backup;
mod i29_atomic;
mod i30_aborted_read;
mod i31_zombies;
mod i32_stable_end;
mod i33_markers;
pub mod i34_nothing_hangs;
mod i35_copies;
pub mod i36_same_log;
mod i37_one_writer;
pub mod i38_moved_records;
pub mod i39_moved_groups;
pub mod i40_caught_up;
pub mod i41_results;
pub mod i42_applications;
mod i43_accepted_jobs;
mod i44_one_lock;
mod i45_no_lost_job;
mod i46_deliveries;
mod i47_key_order;
pub(crate) mod i48_timely_jobs;
mod i49_two_tiers;
mod i50_objects;
mod i51_remote_responses;
mod i52_restorable;
pub(crate) mod i53_tier_bounds;
pub mod i54_whole_copies;
pub(crate) mod i55_latency;
pub(crate) mod i56_served;
pub(crate) mod i57_safe_stop;
pub(crate) mod i58_true_findings;
mod i59_true_verdict;
pub(crate) mod i60_live_members;
pub(crate) mod i61_marks;
pub(crate) mod i62_bystander;
mod i63_open_records;
pub(crate) mod i64_reported_losses;
pub(crate) mod i65_independent_callers;
pub(crate) mod i66_dropped_calls;
mod i67_ended_sessions;
pub mod ledger;
pub mod link_ledger;
pub mod link_oracle;
pub(crate) mod linked_queue_oracle;
mod member_epochs;
pub(crate) mod partition_ledger;
mod queue_ledger;
pub mod queue_oracle;
#[cfg(test)]
mod testkit;
mod tier_ledger;
mod transaction_ledger;

use crate::copies::LostOffsets;
use crate::history::{Event, Tp};
use crate::observe::NodeView;
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use strandline_testbed::bucket::SimBucket;

/// A violated invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// Name of the invariant as in the documentation, such as `I1-durability`.
    pub invariant: &'static str,
    pub what: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.invariant, self.what)
    }
}

pub type Check = Result<(), Violation>;

/// State of the cluster after a step.
#[derive(Debug)]
pub struct Observation<'a> {
    pub now_us: u64,
    /// Running nodes by id.
    pub nodes: &'a BTreeMap<u64, NodeView>,
}

/// An invariant of the cluster. Each implements only the checks that it needs; the defaults accept
/// everything.
pub trait Invariant {
    fn name(&self) -> &'static str;

    /// Checks a client event. Called in order, after the observation of the same step.
    fn event(&mut self, _event: &Event) -> Check {
        Ok(())
    }

    /// Checks the cluster after every step.
    fn observe(&mut self, _seen: &Observation<'_>) -> Check {
        Ok(())
    }

    /// Receives all offsets that have no good copy, whenever they change.
    fn excuse(&mut self, _lost: &LostOffsets) {}

    /// The offsets of a partition that an unclean election may have lost or given to other records.
    fn doubtful(&self, _tp: &Tp) -> Option<Range<i64>> {
        None
    }

    /// Final check, after the run has healed and everything was read back.
    fn finish(&mut self, _seen: &Observation<'_>) -> Check {
        Ok(())
    }
}

/// All invariants checked during a run with one cluster; `README.md` in this directory lists them.
pub fn all() -> Vec<Box<dyn Invariant>> {
    all_on(&ledger::SharedLedger::default())
}

/// [`all`], and the invariants of tiered storage.
pub fn with_bucket(bucket: &SimBucket) -> Vec<Box<dyn Invariant>> {
    let ledger = ledger::SharedLedger::default();
    let mut all = all_on(&ledger);
    add_bucket(&mut all, &ledger, bucket);
    all
}

fn add_bucket(all: &mut Vec<Box<dyn Invariant>>, ledger: &ledger::SharedLedger, bucket: &SimBucket) {
    ledger.borrow_mut().tiers.bucket = Some(bucket.clone());
    let of_tiers: [Box<dyn Invariant>; 5] = [
        Box::new(i49_two_tiers::TwoTiers(ledger.clone())),
        Box::new(i50_objects::Objects(ledger.clone())),
        Box::new(i51_remote_responses::RemoteResponses(ledger.clone())),
        Box::new(i52_restorable::Restorable(ledger.clone())),
        Box::new(i53_tier_bounds::TierBounds(ledger.clone())),
    ];
    // They follow the ledger at once, because they name a cause more exactly than the others.
    all.splice(1..1, of_tiers);
}

fn all_on(ledger: &ledger::SharedLedger) -> Vec<Box<dyn Invariant>> {
    let shared = || ledger.clone();
    vec![
        Box::new(ledger::LedgerKeeper(shared())),
        Box::new(i01_durability::Durability::new(shared())),
        Box::new(i02_one_value::OneValue::new(shared())),
        Box::new(i03_phantoms::Phantoms::new(shared())),
        Box::new(i04_order::Order::new(shared())),
        Box::new(i05_visibility::Visibility::new(shared())),
        Box::new(i06_exactly_once::ExactlyOnce::new(shared())),
        Box::new(i07_log_matching::LogMatching::new(shared())),
        Box::new(i08_candidates::Candidates::new(shared())),
        Box::new(i08_survivors::Survivors::new(shared())),
        Box::new(i09_superset::Superset::new(shared())),
        Box::new(i10_leadership::Leadership::new(shared())),
        Box::new(i11_unclean_return::UncleanReturn::new(shared())),
        Box::new(i12_raft::Raft::default()),
        Box::new(i13_metadata::Metadata::default()),
        Box::new(i14_offsets::Offsets::new(shared())),
        Box::new(i15_groups::Groups::new(shared())),
        Box::new(i16_client_view::ClientView::new(shared())),
        Box::new(i17_integrity::Integrity::new(shared())),
        Box::new(i18_memory::Memory),
        Box::new(i18_resources::Resources::new(shared())),
        Box::new(i21_access::Access::default()),
        Box::new(i22_schemas::Schemas::default()),
        Box::new(i23_schema_ids::SchemaIds::default()),
        Box::new(i25_versions::Versions::default()),
        Box::new(i26_commands::Commands::new(shared())),
        Box::new(i27_intended_replicas::IntendedReplicas::new(shared())),
        Box::new(i29_atomic::Atomicity::new(shared())),
        Box::new(i30_aborted_read::AbortedRead::new(shared())),
        Box::new(i31_zombies::Zombies::new(shared())),
        Box::new(i32_stable_end::StableEnd::new(shared())),
        Box::new(i33_markers::Markers::new(shared())),
        Box::new(i35_copies::ExactlyOnceCopy::new(shared())),
        Box::new(i59_true_verdict::TrueVerdict::default()),
        Box::new(i67_ended_sessions::EndedSessions::default()),
    ]
}

/// The invariants of one cluster that need no history. `has_copies`: its logs may have come through a link.
pub fn of_nodes(has_copies: bool) -> Vec<Box<dyn Invariant>> {
    of_nodes_and_bucket(has_copies, None)
}

/// [`of_nodes`], and the invariants of tiered storage if the run has a bucket.
pub(crate) fn of_nodes_and_bucket(has_copies: bool, bucket: Option<&SimBucket>) -> Vec<Box<dyn Invariant>> {
    let ledger = ledger::SharedLedger::default();
    ledger.borrow_mut().has_copies = has_copies;
    ledger.borrow_mut().tiers.is_linked = has_copies;
    let mut all: Vec<Box<dyn Invariant>> = vec![
        Box::new(ledger::LedgerKeeper(ledger.clone())),
        Box::new(i07_log_matching::LogMatching::new(ledger.clone())),
        Box::new(i08_candidates::Candidates::new(ledger.clone())),
        Box::new(i09_superset::Superset::new(ledger.clone())),
        Box::new(i10_leadership::Leadership::new(ledger.clone())),
        Box::new(i12_raft::Raft::default()),
        Box::new(i13_metadata::Metadata::default()),
        Box::new(i17_integrity::Integrity::new(ledger.clone())),
    ];
    if let Some(bucket) = bucket {
        add_bucket(&mut all, &ledger, bucket);
    }
    all
}

/// Defines the name of an invariant and a function that reports a violation of it.
macro_rules! named {
    ($name:literal) => {
        pub(crate) const NAME: &str = $name;

        fn violated(what: String) -> super::Check {
            Err(super::Violation { invariant: NAME, what })
        }
    };
}
use named;
