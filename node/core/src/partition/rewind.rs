//! The cut that a replica makes before it leads, when the metadata has a rewind for its partition.
//!
//! To the other replicas a rewind is an unclean election, and they follow by its rules. The leader's own cut is not
//! durable at once, and it may be made by a later leader, so every replica asks here whenever it is about to lead. A log
//! that has been cut needs no second cut, and neither does one that has followed it.
//!
//! `sim/model/src/rewind.rs` shows that each of the first five rules is needed:
//! 1. `RewindPartition` leaves the leader alone in the ISR, as an unclean election does.
//! 2. Every replica that is about to lead cuts its log, not only the first: a power loss may undo a cut.
//! 3. A log with a record of the rewind's epoch or a later one is not cut.
//! 4. An empty log without an epoch is cut only in the rewind's own epoch. A later one may have begun at the leader's
//!    log start, after the cut.
//! 5. The leader proposes `EndRewind` when a record after the cut is acknowledged, and so are all records below the
//!    rewind's offset.
//! 6. Before the cut, the records from its offset on are copied to `orphaned/` and synced, without markers and aborted
//!    records. The partition has no leader meanwhile, and stays without one if the disk has no space for them.
//! 7. A compacted partition begins again at 0, because a record that is cut may have superseded an earlier one.
//! 8. If the cut takes a transaction's marker, the log is cut again at that transaction's first offset: a copy has no
//!    offset for a new marker. After four such cuts it begins again at 0. So a former primary whose transactions
//!    overlapped without a pause copies the whole partition again.
//!
//! Rules 7 and 8 apply only while the topic copies from the other cluster. `RewindPartition` also lowers committed
//! offsets, and those in open transactions, to the cut, because the offsets above it will hold records that no group
//! has read.

use super::LogState;
use strandline_metadata::links::Rewind;
use strandline_record::{LeaderEpoch, Offset};

/// Number of cuts for open transactions after which the log begins again. Each costs a scan of a segment, and
/// transactions that overlap without a pause would lead back to the log start anyway.
const TRANSACTION_CUTS_MAX: u32 = 4;

/// One replica's work for a [`Rewind`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PendingRewind {
    rewind: Rewind,
    topic: RewoundTopic,
    transaction_cuts: u32,
}

/// Properties of the topic that decide how far a log is cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RewoundTopic {
    /// The topic still copies from the other cluster, so records below the rewind's offset can be fetched again.
    pub pulls: bool,
    /// `cleanup.policy` includes `compact`.
    pub is_compacted: bool,
}

impl PendingRewind {
    /// Returns the work that is due before this log leads in `epoch`. `None`: the log may lead as it is.
    pub fn due(
        rewind: Rewind,
        epoch: LeaderEpoch,
        topic: RewoundTopic,
        log: LogState,
        has_transactions: bool,
    ) -> Option<Self> {
        let may_be_uncut = match log.last_epoch {
            Some(last) => last < rewind.leader_epoch,
            // The log of a later leader may have begun at its predecessor's log start, after the cut.
            None => epoch == rewind.leader_epoch,
        };
        let may_need_cut = log.end > rewind.offset || has_transactions && topic.pulls;
        (may_be_uncut && may_need_cut).then_some(PendingRewind { rewind, topic, transaction_cuts: 0 })
    }

    /// The agreed cut. The records from its offset on must be kept elsewhere before the first step.
    pub fn rewind(&self) -> Rewind {
        self.rewind
    }

    /// Returns the offset to which the log must be truncated next; `None` when the work is done. `oldest_open` is the
    /// first offset of the log's oldest open transaction.
    pub fn next_cut(&mut self, log_end: Offset, oldest_open: Option<Offset>) -> Option<Offset> {
        let RewoundTopic { pulls, is_compacted } = self.topic;
        if log_end > self.rewind.offset {
            // On some replica, a record that is cut may have superseded an earlier one.
            return Some(if pulls && is_compacted { Offset::ZERO } else { self.rewind.offset });
        }
        // The cut has taken the transaction's marker, and a copy has no offset to spare for a new one.
        let first = oldest_open.filter(|first| pulls && *first < log_end)?;
        self.transaction_cuts += 1;
        Some(if self.transaction_cuts > TRANSACTION_CUTS_MAX { Offset::ZERO } else { first })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REWIND: Rewind = Rewind { leader_epoch: LeaderEpoch(5), offset: Offset(100) };
    const COPIED: RewoundTopic = RewoundTopic { pulls: true, is_compacted: false };

    fn due(
        epoch: i32,
        topic: RewoundTopic,
        end: i64,
        last: Option<i32>,
        transactions: bool,
    ) -> Option<PendingRewind> {
        let end = Offset(end);
        let last_epoch = last.map(LeaderEpoch);
        let log = LogState { start: Offset::ZERO, end, flushed: end, last_epoch };
        PendingRewind::due(REWIND, LeaderEpoch(epoch), topic, log, transactions)
    }

    #[test]
    fn every_leader_cuts_until_its_log_has_a_record_of_the_new_history() {
        for epoch in [5, 9] {
            let mut work = due(epoch, COPIED, 120, Some(4), false).unwrap();
            assert_eq!(work.next_cut(Offset(120), None), Some(Offset(100)));
            assert_eq!(work.next_cut(Offset(97), None), None);
            assert_eq!(due(epoch, COPIED, 100, Some(4), false), None);
            assert_eq!(due(epoch, COPIED, 120, Some(5), true), None);
        }
    }

    #[test]
    fn an_empty_log_is_cut_only_by_the_leader_that_asked_for_it() {
        assert!(due(5, COPIED, 120, None, false).is_some());
        assert_eq!(due(6, COPIED, 120, None, false), None);
    }

    #[test]
    fn a_compacted_log_begins_again_only_while_it_can_be_copied() {
        for (pulls, to) in [(true, 0), (false, 100)] {
            let mut work = due(5, RewoundTopic { pulls, is_compacted: true }, 120, Some(4), false).unwrap();
            assert_eq!(work.next_cut(Offset(120), None), Some(Offset(to)));
        }
    }

    #[test]
    fn no_transaction_stays_open_in_a_copy() {
        // A restart came between two cuts.
        let mut work = due(6, COPIED, 100, Some(4), true).unwrap();
        let cuts = [100, 90, 80, 70, 60].map(|end| work.next_cut(Offset(end), Some(Offset(end - 10))));
        assert_eq!(cuts, [90, 80, 70, 60, 0].map(|to| Some(Offset(to))));
        assert_eq!(work.next_cut(Offset(0), None), None);
        let open = RewoundTopic { pulls: false, ..COPIED };
        assert_eq!(due(5, open, 120, Some(4), true).unwrap().next_cut(Offset(100), Some(Offset(90))), None);
    }
}
