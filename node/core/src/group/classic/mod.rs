//! The coordinator of a group of Kafka's classic protocol: [`GroupState`].
//!
//! ```text
//!              first join                all joined, or deadline
//!   Empty ──────────────────► Preparing ───────────────────────────► Agreeing
//!     ▲                         ▲    ▲                                  │ image shows the generation:
//!     │ last member gone        │    │ join, leave, expiry              ▼ JoinGroup responses
//!     └── (Agreeing, empty) ◄───┤    └─────────────────────────── Completing
//!                               │                                       │ leader's SyncGroup → PutAssignment,
//!                               │ join, leave, expiry                   ▼ image shows it: SyncGroup responses
//!                               └───────────────────────────────────── Stable
//! ```
//!
//! The agreed state lives in the metadata image; this state machine only leads to the next agreement. A
//! rebalance consists of two compare-and-set steps. `PutGeneration` agrees on the members, without
//! assignments, **before** any of them learns the generation. `PutAssignment` agrees on the assignments, of
//! which the first wins, before any member learns its own. Hence, however many brokers believe that they are
//! the coordinator (hazard 29), and wherever one of them dies:
//! * a generation that any client has learnt is agreed, and always has the same set of members;
//! * a generation has one assignment, so a partition has at most one owner in it (I15);
//! * generations increase (compare-and-set, checked in `apply`).
//!
//! The image is the only evidence of success. An accepted proposal is recognised there; a failed or lost one
//! is repeated until the image shows its effect or that of another proposal. If the image shows a generation
//! that was not proposed here, another coordinator is at work: all waiting requests are refused with
//! `NotCoordinator` (retriable), and the agreed state is adopted.
//!
//! Adopting it (after failover, or in that case) gives each agreed member a full session time-out and
//! continues from the agreed state: an assigned generation is Stable, an unassigned one Completing. So
//! failover alone causes no rebalance. The old generation stays current while members rejoin, so that they
//! can commit what they have processed before they give up partitions.
//!
//! Differences from Kafka, each of which refuses less or later:
//! * `apply` decides about commits of members; [`GroupState::commit_check`] only avoids proposals that cannot
//!   succeed;
//! * a static member whose subscribed topics changed while it was absent causes a rebalance (Kafka misses the
//!   change until the next one).

mod join;
mod liveness;
mod proposals;
mod state;
mod sync;
mod types;

pub use state::GroupState;
pub use types::*;
