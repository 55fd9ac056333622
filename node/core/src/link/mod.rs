//! The decisions of links between clusters.
//!
//! Each partition's leader copies its own partition (`pull`), and after a cutover writes it back to Kafka (`push`).
//! `groups` and `queues` decide about the progress of groups, `catalog` about all other state, and `direction_change`
//! about cutovers and returns. `node/src/partition/fence.rs` has the states of a topic, and `partition/rewind.rs` the
//! rules for a cut.

pub mod catalog;
pub mod direction_change;
pub mod groups;
pub mod pull;
pub mod push;
pub mod queues;
pub mod watch;
