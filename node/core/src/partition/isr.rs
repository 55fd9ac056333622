//! The in-sync replica set as the leader knows it: the committed set, and proposed changes whose outcome is
//! open.
//!
//! * A removal counts only once committed; an addition counts from the moment it is proposed.
//! * Every proposal that names the current partition epoch stays pending until a higher partition epoch is
//!   seen, in the image or in a response. A rejection or a lost response ends nothing: an earlier copy may still
//!   be applied.
//! * Hence the maximal ISR is a superset of what the controller may hold at this leader epoch (I9).

use std::collections::BTreeSet;
use strandline_record::{BrokerId, PartitionEpoch};

/// The ISR of one partition, at its leader.
#[derive(Clone, Debug)]
pub(super) struct Isr {
    committed: BTreeSet<BrokerId>,
    /// Partition epoch of the committed set.
    epoch: PartitionEpoch,
    pending: Option<PendingChange>,
}

#[derive(Clone, Debug)]
struct PendingChange {
    /// Replicas that any of the pending proposals would add.
    additions: BTreeSet<BrokerId>,
    /// Time of the last proposal.
    sent_ms: u64,
}

impl Isr {
    pub fn new(committed: BTreeSet<BrokerId>, epoch: PartitionEpoch) -> Self {
        Isr { committed, epoch, pending: None }
    }

    pub fn committed(&self) -> &BTreeSet<BrokerId> {
        &self.committed
    }

    pub fn epoch(&self) -> PartitionEpoch {
        self.epoch
    }

    /// Whether the outcome of a proposal is open.
    pub fn has_pending(&self) -> bool {
        self.pending.is_some()
    }

    /// Members of the maximal ISR (the committed one and all pending additions), each once.
    pub fn maximal(&self) -> impl Iterator<Item = BrokerId> + '_ {
        let additions = self.pending.iter().flat_map(|p| &p.additions);
        self.committed.iter().chain(additions).copied()
    }

    /// Handles a partition epoch seen in the image or in a response. If it is above the known one, it ends all
    /// pending proposals, and `true` is returned.
    pub fn adopt(&mut self, committed: &BTreeSet<BrokerId>, epoch: PartitionEpoch) -> bool {
        if epoch <= self.epoch {
            return false;
        }
        *self = Isr::new(committed.clone(), epoch);
        true
    }

    /// Whether `wanted` should be proposed now: it differs from the committed ISR and nothing is pending, or
    /// a proposal has been pending for `resend_ms`. In the second case `wanted` may equal the committed ISR:
    /// applying it raises the partition epoch, which ends the pending proposals.
    pub fn should_propose(&self, wanted: &BTreeSet<BrokerId>, resend_ms: u64, now_ms: u64) -> bool {
        match &self.pending {
            None => *wanted != self.committed,
            Some(pending) => now_ms.saturating_sub(pending.sent_ms) >= resend_ms,
        }
    }

    /// Records that `wanted` is being proposed under the current partition epoch.
    pub fn proposed(&mut self, wanted: &BTreeSet<BrokerId>, now_ms: u64) {
        let added = wanted.difference(&self.committed).copied();
        let pending =
            self.pending.get_or_insert(PendingChange { additions: BTreeSet::new(), sent_ms: now_ms });
        pending.additions.extend(added);
        pending.sent_ms = now_ms;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(ids: &[u64]) -> BTreeSet<BrokerId> {
        ids.iter().map(|&id| BrokerId(id)).collect()
    }

    fn maximal(isr: &Isr) -> BTreeSet<BrokerId> {
        isr.maximal().collect()
    }

    #[test]
    fn a_proposed_addition_counts_at_once_and_a_proposed_removal_does_not() {
        let mut isr = Isr::new(set(&[1, 2]), PartitionEpoch(5));
        isr.proposed(&set(&[1, 3]), 0);
        assert_eq!(maximal(&isr), set(&[1, 2, 3]));
        assert_eq!(*isr.committed(), set(&[1, 2]));
    }

    #[test]
    fn every_pending_addition_stays_until_a_higher_partition_epoch() {
        let mut isr = Isr::new(set(&[1]), PartitionEpoch(5));
        isr.proposed(&set(&[1, 2]), 0);
        isr.proposed(&set(&[1, 3]), 1);
        isr.proposed(&set(&[1]), 2);
        assert_eq!(maximal(&isr), set(&[1, 2, 3]));
        assert!(!isr.adopt(&set(&[1]), PartitionEpoch(5)));
        assert_eq!(maximal(&isr), set(&[1, 2, 3]));
        assert!(isr.adopt(&set(&[1, 3]), PartitionEpoch(6)));
        assert_eq!(maximal(&isr), set(&[1, 3]));
        assert!(isr.pending.is_none());
    }

    #[test]
    fn the_committed_isr_is_proposed_only_to_end_pending_proposals() {
        let mut isr = Isr::new(set(&[1]), PartitionEpoch(5));
        assert!(!isr.should_propose(&set(&[1]), 500, 0));
        assert!(isr.should_propose(&set(&[1, 2]), 500, 0));
        isr.proposed(&set(&[1, 2]), 0);
        assert!(!isr.should_propose(&set(&[1]), 500, 499));
        assert!(isr.should_propose(&set(&[1]), 500, 500));
    }

    #[test]
    fn an_older_partition_epoch_changes_nothing() {
        let mut isr = Isr::new(set(&[1, 2]), PartitionEpoch(5));
        assert!(!isr.adopt(&set(&[1]), PartitionEpoch(4)));
        assert_eq!(*isr.committed(), set(&[1, 2]));
    }
}
