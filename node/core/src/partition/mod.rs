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
//! never by a high watermark), damage or a rewind ([`PendingRewind`]) lowers a log end.
//!
//! # Logs that begin again
//!
//! These are the reasons for the less obvious rules. The command in parentheses makes the model show the case without
//! the rule.
//! * An empty follower log also matches at or below the high watermark. Otherwise a follower that had deleted all it
//!   had flushed, and then lost power, would be told to begin again at 0, and could be elected from the ELR in that
//!   state.
//! * A reset counts as flushed only once it is on disk. A follower below the leader's log start S begins again there.
//!   If S counted at once, it could join the ISR of an emptied log, and a power loss would bring back its old log,
//!   which ends below S. Elected from the ELR, it would give out offsets again, and consumers at S would miss these
//!   records. The same happens where the leader's log start passes a follower's flushed end
//!   (`check delete-crash 30 reset_counts_once_flushed`). The old log may also have other records below S, so none of
//!   it counts (`walk wide-delete 20 reset_counts_once_flushed`).
//! * After an unclean election, a log of which nothing would be left begins again at 0. A follower may have deleted up
//!   to an offset that the new leader never reached. A divergence at or below its own log start then truncates nothing,
//!   and the follower would retry forever. Truncating to its log start does not help: an empty log there matches,
//!   although what it deleted may belong to another history (`check unclean-delete 30 begins_again_after_unclean`).
//! * A member of ISR or ELR keeps its log. After a restart, a replica may not know in which epoch it learnt its high
//!   watermark. After any earlier unclean election it would mistake its own deletions for those of another history, and
//!   begin again at 0. Elected in that state, it would give out offsets again
//!   (`check unclean-tail 30 members_keep_their_log`).
//! * A log that deletion has emptied keeps its last epoch. Retention runs on followers too. An emptied log without an
//!   epoch, above the leader's log start and in the same epoch, would be told to begin again below its own high
//!   watermark (`check delete 30 emptied_log_keeps_epoch`).
//! * Each response is judged by the log start and the epochs of that moment. Since its epoch began, a follower's own
//!   retention may have deleted every epoch up to the one that the leader names. A truncation to the old log start
//!   would then be below the follower's high watermark.
//! * A high watermark from before an unclean election does not count. The old leader may rejoin the ISR and be elected
//!   before it has a response, and would show records that the others lack
//!   (`check unclean-back 30 hw_of_this_history`).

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
pub use rewind::{PendingRewind, RewoundTopic};
pub use role::{IdleReason, Role};

/// Looks up a leader epoch in a log's epoch cache. The result is the largest epoch at or below the given one,
/// and the offset where it ends (the start of the next epoch, or the log end); `None` if there is no such
/// epoch.
pub trait EpochLookup: Fn(strandline_record::LeaderEpoch) -> EpochEnd {}
impl<F: Fn(strandline_record::LeaderEpoch) -> EpochEnd> EpochLookup for F {}

/// Result of an [`EpochLookup`].
pub type EpochEnd = Option<(strandline_record::LeaderEpoch, strandline_record::Offset)>;
