//! Agreement on metadata and group offsets with openraft. The log and snapshots use `storage::disk`, and
//! nodes communicate over tonic.
//!
//! * `handle`, `leadership`, `membership`: the interface for the node, to propose commands, follow the image,
//!   and know the leader and the members;
//! * `start`, `tasks`: open log and state, and start and watch the tasks;
//! * `elections`: when a node campaigns, and whom it supports;
//! * `proposals`, `proposal_queue`: combine many commands into few log entries;
//! * `reads`: linearizable reads;
//! * `progress`: how far the members have copied the log, and how fast they respond;
//! * `log`: durable entries and votes;
//! * `state_machine`: applies entries to images;
//! * `feed`, `change_kind`: hand images to the tasks that a change concerns;
//! * `state_store`, `snapshots`: shorten starts and bound the log;
//! * `network`, `heartbeats`, `forwarding`, `service`: the two ends of a call between nodes;
//! * `commit_notices`: saves messages that only carry the commit index;
//! * `messages`: the bodies of these calls that openraft has changed since the first release;
//! * `join_barrier`: protects a joining node from votes and leaders of the past;
//! * `restore`, `scrub`: replace damaged files, at the start and while the node runs;
//! * `loss`, `comparison`: keep a node that has lost entries or votes from electing a leader that lacks them;
//! * `recover`: a new membership after a majority was lost for good;
//! * `version`: agreement on the metadata version that all members support.
//!
//! The body of an `async fn` is compiled in each crate that awaits it. Public ones therefore await a boxed
//! future, which keeps openraft's code in this crate.

mod change_kind;
mod commit_notices;
mod comparison;
mod elections;
mod feed;
mod forwarding;
mod handle;
mod heartbeats;
pub mod io;
mod join_barrier;
mod leadership;
mod log;
mod loss;
mod membership;
mod messages;
mod network;
mod progress;
mod proposal_queue;
mod proposals;
mod reads;
pub mod recover;
mod restore;
mod scrub;
mod service;
mod snapshots;
mod start;
mod state_machine;
mod state_store;
mod tasks;
pub mod types;
mod version;

/// Messages between nodes. `cargo xtask proto` generates them from `proto/raft.proto`.
#[allow(clippy::all, clippy::disallowed_methods, missing_docs)]
mod proto {
    include!("generated/strandline.raft.v1.rs");
}

pub use comparison::LossStatus;
pub use feed::ImageReceiver;
pub use handle::{Leadership, Metrics, ProposeError, RaftConfig, RaftHandle};
pub use io::{BoxedIo, Connect, Io};
pub use log::{LogConfig, LogError, LogStore, crc32c};
pub use membership::{Membership, MembershipError, MembershipVersion};
pub use progress::MemberProgress;
pub use recover::recovered_times;
pub use scrub::DamagedFiles;
pub use service::RaftService;
pub use start::StartError;
pub use state_store::{Applied, DEFERRED_ENTRIES, MemoryStateStore, SledStore, StateStore, StoredState};
pub use types::scope;
pub use version::MetadataVersions;
