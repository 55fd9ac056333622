//! The coordinator of a group of the consumer protocol (KIP-848): [`ConsumerGroupState`].
//!
//! ```text
//!   heartbeat ──► changes nothing: response at once, nothing proposed
//!       │
//!       └──► queue ──► draft of the next agreed state ──► AlterConsumerGroup (compare-and-set)
//!   time: sessions, ──►  │  requests, removals, a new          │
//!   revocations          │  target if needed, one step         ▼
//!   topics ─────────────►┘  for each member that asks    image shows it: its requests get responses, and
//!                                                        the next draft is built from later requests
//! ```
//!
//! There is no leader and no barrier. Each change of membership, subscription or topics raises the group
//! epoch, and a target assignment is computed here. Every member moves to its target on its own, one agreed
//! step ([`reconcile`]) per heartbeat.
//!
//! Invariants:
//! * only agreed state is sent to members: a response is taken from the image, after the image shows the state
//!   on which the response depends;
//! * a partition has at most one owner, counting members that still have to confirm that they gave it up.
//!   `apply` checks this again;
//! * there is one proposal at a time, a compare-and-set on the version from which it was made. So if several
//!   brokers believe that they are the coordinator, one makes the next change and the proposals of the others
//!   fail. If the image shows another state than the proposed one, it is adopted, and all waiting requests
//!   are refused with `NotCoordinator`;
//! * the partitions that a member reports count only if the member's agreed state is still the same as when
//!   the request came. So a request that its client gave up and repeated, here or elsewhere, never counts as
//!   giving up partitions assigned in between;
//! * a member's epoch changes only while a request of the member is waiting, so the member learns of it at
//!   once, and its commits (checked against the epoch in `apply`) are refused for one round trip at most.
//!
//! Adopting another state (after failover, or after another coordinator's change) gives members full session
//! and rebalance time-outs.
//!
//! Differences from Kafka:
//! * a member may join (epoch 0) whatever epoch it had before (Kafka refuses it until its session ends);
//! * the partitions that a new target takes from a static member that is absent are free at once;
//! * a member that confirms a revocation gets another epoch even if it has more partitions to give up;
//! * a member that knows a higher epoch than this coordinator is told to look for the coordinator, and is not
//!   fenced;
//! * a coordinator's first response to a member contains its assignment, so that no failover can leave it with
//!   an old one.

pub mod assignor;
mod draft;
mod reconcile;
mod state;
mod subscription;
mod types;

pub use state::{ClassicJoin, ClassicMember, ConsumerGroupState, migration, phase_of};
pub use subscription::{compile as compile_pattern, matching};
pub use types::*;
