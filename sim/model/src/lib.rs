//! The replication rules (`ops/docs/internals/replication.md`) under a model checker: one partition on three brokers,
//! and Raft as one atomic state machine whose images lag. Messages are delayed or lost; there are power
//! losses, damage, retention and reassignments. `README.md` lists the explored bounds, `RULES.md` the place
//! of each rule in the page and the code.
//!
//! ```text
//!   rules       each rule as a switch            mutants     scenario that needs each rule
//!   metadata    agreed commands                  scenarios   bounds of the searches
//!   replica     log, disk, role of one broker    properties  invariants, and states to be reached
//!   actions     possible next actions            search      all states, or random walks
//!   model       effects of the actions           leader, follower   their decisions
//! ```
//!
//! A record is *committed* once the high watermark of any leader has passed it: consumers may have read it,
//! and producers with acks=all may have been acknowledged.
//!
//! The model leaves out checks that safety does not need:
//! * the leader epoch in AlterPartition, because a change of leader or epoch also raises the partition epoch;
//! * the partition epoch in SetReplicas, because `apply` uses the current ISR;
//! * the wait of UnfenceBroker for the image, because a broker takes no role before.
//!
//! It also leaves out several partitions, torn writes and recovery (tested in `storage`), images that go back
//! at a restart, clean stops (a power loss that keeps everything is the same), clocks (any timeout may fire
//! at any time), sequence numbers of producers, and groups.
//!
//! [`transactions`] is a separate, small model of the leaders' rules for transactions, and [`connections`] one of the
//! rule against late requests of older clients. [`delays`] models the two cursors of a share group, and [`tiers`] a
//! tiered partition.

mod actions;
mod comparison;
pub mod connections;
pub mod delays;
mod follower;
mod leader;
mod log;
mod metadata;
mod model;
pub mod mutants;
mod properties;
mod replica;
mod rewind;
mod rules;
pub mod scenarios;
pub mod search;
mod state;
pub mod tiers;
pub mod transactions;

pub use properties::to_reach;
pub use rules::Rules;
