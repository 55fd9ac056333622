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
//! * `held_entries`: sends entries of offsets to learners in fewer requests;
//! * `messages`: the bodies of these calls that openraft has changed since the first release;
//! * `join_barrier`: protects a joining node from votes and leaders of the past;
//! * `restore`, `scrub`: replace damaged files, at the start and while the node runs;
//! * `loss`, `comparison`: keep a node that has lost entries or votes from electing a leader that lacks them;
//! * `recover`: a new membership after a majority was lost for good;
//! * `version`: agreement on the metadata version that all members support.
//!
//! The body of an `async fn` is compiled in each crate that awaits it. Public ones therefore await a boxed
//! future, which keeps openraft's code in this crate.
//!
//! # openraft
//!
//! Version 0.10 has pre-vote, leader transfer, `client_write_many` and seeded randomness. Version 0.9 waits for the
//! flush of each entry, and draws its election timeout once per process, which can split votes forever. Know these
//! properties before you change this crate:
//! * The first `client_write` after an election may return `ForwardToLeader` without a leader. Try again.
//! * The default `pre_vote` and `transfer_leader` are placeholders, and the default `stream_append` does not pipeline.
//!   `network` implements all three, and must enforce the deadline of each call itself.
//! * An `ApplyResponder` that is dropped without a response hangs its client.
//! * `enable_leader_restore` stays off: a restarted leader would campaign without a pre-vote, even while elections are
//!   held.
//! * A single voter campaigns as soon as it starts, unless `RaftConfig::elections_held` is set.
//! * A restarted follower honours its last leader's lease once more. After a restart of all voters, the election
//!   therefore waits for at least the longest election timeout.
//! * A new leader refuses changes of voters until it has committed an entry.
//! * Logs, snapshots and messages have the bytes of 0.10.0-alpha.37, which the first releases use. `messages` converts
//!   them. Conflict hints are not sent.
//!
//! An entry passes through a dozen tasks of openraft and hyper. Polling them in a row on one thread would save only
//! about a tenth of a commit's processor time, too little for a scheduler of our own.

mod change_kind;
mod commit_notices;
mod comparison;
mod elections;
mod feed;
mod forwarding;
mod handle;
mod heartbeats;
mod held_entries;
pub mod io;
mod join_barrier;
mod leadership;
mod linger;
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
pub use state_store::{
    AppliedPosition, DEFERRED_ENTRIES, MemoryStateStore, SledStore, StateStore, StoredState,
};
pub use types::scope;
pub use version::MetadataVersions;
