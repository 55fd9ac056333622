//! One step of a member towards its target assignment, taken while a request of the member is waiting (the
//! reconciliation of KIP-848).
//!
//! ```text
//!   at its target ──new target takes nothing away──► next epoch, with the free partitions of the new target
//!        │                                              │  ▲ others give up more of them: same epoch
//!        │ new target takes partitions away             ▼  │
//!        ▼                                           waits for others
//!   revoking, same epoch ──confirmed──► next epoch
//! ```
//!
//! A confirmed revocation always changes the member's epoch, even if a newer target takes more partitions and
//! the member has not reached it yet. So a commit of this member that is still on its way cannot overwrite
//! the next owner's.

use std::sync::Arc;
use strandline_metadata::{ConsumerMember, GroupEpoch, Partitions};
use strandline_record::TopicPartition;

/// Returns `member` after one step. `owned` are the partitions that the member reports (`None`: unchanged
/// since its last report). `taken` tells whether another member owns a partition, or has not confirmed yet
/// that it gave it up.
pub fn step(
    member: &Arc<ConsumerMember>,
    target_epoch: GroupEpoch,
    owned: Option<&Partitions>,
    taken: impl Fn(&TopicPartition) -> bool,
) -> Arc<ConsumerMember> {
    if member.is_at(target_epoch) {
        return member.clone();
    }
    let still_has = |partitions: &Partitions| {
        !partitions.is_empty() && owned.is_none_or(|owned| owned.intersects(partitions))
    };
    if still_has(&member.revoking) {
        return member.clone();
    }
    let (kept, lost) = member.assigned.split(|tp| member.target.contains(tp));
    let mut next = ConsumerMember::clone(member);
    if still_has(&lost) {
        if !member.revoking.is_empty() {
            // The member gave up what an earlier target took, and this target takes more. The earlier target
            // was at least two epochs ago, so there is an epoch between the member's own and the target's.
            assert!(member.epoch.0 < target_epoch.0 - 1, "a target takes from a member once");
            advance(&mut next, GroupEpoch(target_epoch.0 - 1));
        }
        next.assigned = kept;
        next.revoking = lost;
        return Arc::new(next);
    }
    let (new, _) = member.target.split(|tp| kept.contains(tp) || !taken(tp));
    next.assigned = new;
    next.revoking = Partitions::default();
    advance(&mut next, target_epoch);
    if next == **member { member.clone() } else { Arc::new(next) }
}

fn advance(member: &mut ConsumerMember, epoch: GroupEpoch) {
    if member.epoch != epoch {
        member.previous_epoch = member.epoch;
        member.epoch = epoch;
    }
}

/// Returns a member that is absent after its step. It has stopped consuming, so the partitions that its
/// target takes are free at once.
pub fn step_while_away(member: &Arc<ConsumerMember>) -> Arc<ConsumerMember> {
    let (kept, lost) = member.assigned.split(|tp| member.target.contains(tp));
    if lost.is_empty() && member.revoking.is_empty() {
        return member.clone();
    }
    Arc::new(ConsumerMember {
        assigned: kept,
        revoking: Partitions::default(),
        ..ConsumerMember::clone(member)
    })
}
