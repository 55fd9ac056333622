//! The rules that all gateways of a cluster share. `ops/docs/develop/ingest-rules.md` has the guarantees.
//!
//! ```text
//!  HTTP, command line, a gateway's file ─► topic ingest.rules ─► follower of each gateway ─► revision in force
//! ```
//!
//! The topic is the only authority. `log` decides which of its records count, `topic` reads and writes them, and
//! `follower` keeps one gateway current.
//!
//! Invariants: all readers of the topic find the same revisions. A gateway takes events only with a revision that was
//! the newest a few seconds ago. A record that another program wrote to `ingest.events` belongs to one revision,
//! whenever and wherever it is read.

mod changes;
mod document;
mod draft;
pub mod dry_run;
mod follower;
mod in_force;
mod log;
mod losses;
mod sample;
mod stamp;
mod topic;

pub use changes::{Change, changes};
pub use document::ClusterRules;
pub use draft::Draft;
pub(crate) use follower::{Follower, RulesState};
pub(crate) use in_force::{ActiveRules, CompiledRevision};
pub use log::{History, Revision};
pub use losses::losses;
pub use topic::{Proposal, RULES, RulesError, RulesTopic};
