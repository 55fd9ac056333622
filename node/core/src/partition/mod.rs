//! Decisions of one replica of a partition, as leader and as follower. `ops/docs/internals/replication.md` ("Leader of
//! epoch e", "Follower in epoch e") is the specification. It was checked with the model in `sim/model/`, and
//! every decision here follows the model.
//!
//! ```text
//!                 image: this broker leads epoch e
//!      ┌────────┐ ────────────────────▶ ┌────────┐   produce, flush, follower fetch, tick
//!      │  idle  │                       │ Leader │ ─▶ Effects {high watermark, AlterPartition, deposed}
//!      └────────┘ ◀──────────────────── └────────┘
//!       ▲      │    epoch above e seen
//!       │      │  image: another leads   ┌──────────┐  request ─▶ response
//!       │      └───────────────────────▶ │ Follower │ ─▶ Action {append, truncate, reset, …}
//!       └─────────────────────────────── └──────────┘
//!         ([`Replica`] decides; a new epoch is a new Leader or Follower value)
//! ```
//!
//! # Order of the offsets
//!
//! On each replica: log start ≤ high watermark ≤ log end, and flushed end ≤ log end. All four are exclusive
//! ends (positions of the next record). The leader's high watermark never passes the smallest flushed end in
//! its *maximal* ISR, and never decreases within an epoch. Only truncation (decided by epoch and end offset,
//! never by a high watermark), damage or a rewind ([`Rewinding`]) lowers a log end.

mod flush;
mod follower;
mod high_watermark;
mod isr;
mod leader;
mod progress;
mod replica;
mod rewind;
mod role;
pub mod transactions;

pub use flush::{Durability, FlushToken};
pub use follower::{
    Action, FetchOutcome, FetchResponse, Follower, FollowerRequest, FollowerStart, OffsetChanges, Truncation,
};
pub use leader::{
    Acks, DeposeReason, Effects, FetchDecision, FollowerAck, FollowerFetch, Leader, LeaderConfig,
    LeaderStart, ProduceRefusal, ReadCheck, Refusal,
};
pub use progress::ReplicaState;
pub use replica::{DamageChange, LogState, Replica, RoleChange};
pub use rewind::{Rewinding, RewoundTopic};
pub use role::{IdleReason, Role};

/// Looks up a leader epoch in a log's epoch cache. The result is the largest epoch at or below the given one,
/// and the offset where it ends (the start of the next epoch, or the log end); `None` if there is no such
/// epoch.
pub trait EpochLookup: Fn(strandline_record::LeaderEpoch) -> EpochEnd {}
impl<F: Fn(strandline_record::LeaderEpoch) -> EpochEnd> EpochLookup for F {}

/// Result of an [`EpochLookup`].
pub type EpochEnd = Option<(strandline_record::LeaderEpoch, strandline_record::Offset)>;
