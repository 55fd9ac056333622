//! The rule by which the high watermark advances.
//!
//! HW := max(HW, min over the maximal ISR of the acknowledged ends, the leader's own included), and only
//! while the committed ISR has at least `min.insync.replicas` members, the ELR has none, and no former members are
//! on record. A member that has acknowledged nothing in this leader epoch under its current broker epoch keeps the high
//! watermark where it is.
//!
//! # Why the ELR holds it back
//!
//! After a power cut, the metadata learns of the crashes one by one. The first replica to be fenced leaves an ISR that
//! looks sufficient, although its other members are dead too. If that removed it from the candidates, the order of the
//! commands would decide which disk is trusted, and one late node with one bad sector could keep a complete log from
//! leading.
//!
//! So with `flush=ack`, from metadata version 14 on, a fenced replica always joins the ELR, and only a leader that runs
//! can empty it. Every candidate then has every acknowledged record:
//! 1. A leader that has not seen the fence still waits for the replica's acknowledgements, as for any member.
//! 2. A leader that has seen it, or was elected later, sees the ELR under the same partition epoch, and holds its high
//!    watermark.
//! 3. It goes on when it sees a higher partition epoch with an empty ELR. By then the replica is no candidate in the
//!    agreed metadata either.
//!
//! The leader asks only when a sufficient ISR has records above the high watermark. So a failure costs a busy partition
//! one Raft commit, and an idle partition nothing until its next write, which needs a majority of the voters. Until
//! then `topic describe` shows the fenced replica in the ELR. The leader also asks when a replica outside the ISR
//! fetches below the high watermark: it may be a candidate that has returned with an older copy of its disk.
//!
//! The high watermark cannot move first and be reported afterwards: if all replicas crashed before the report was
//! agreed, a candidate would lack acknowledged records. Deciding by the uptimes of the processes who was in sync would
//! make a clock part of the decision.
//!
//! # Why former members hold it back
//!
//! A crashed replica that reports a lost end leaves the ELR at once, perhaps before any other member is fenced. From
//! metadata version 15 on it stays a former member, so the election after a power cut counts it as a witness in every
//! order of the commands. That is right only if it had every acknowledged record before its damage:
//! 1. It had them when it reported, because it was in the ELR.
//! 2. The report begins a leader epoch. A leader of an earlier epoch still waits for the replica, or for the ELR.
//! 3. A leader of this epoch or a later one sees the former member, and holds its high watermark as for the ELR. The same
//!    proposal ends both records.

use strandline_record::Offset;

/// Everything that the high watermark depends on, taken at one moment.
pub(super) struct Inputs<I> {
    pub current: Offset,
    /// The leader's own acknowledged end: its flushed end, or the log end with
    /// [`super::Durability::Appended`].
    pub own: Offset,
    /// Acknowledged ends of every *other* member of the maximal ISR; `None` for a member without a valid one.
    pub others: I,
    pub committed_isr: usize,
    pub min_insync: usize,
    /// Whether the ELR has members. They may be elected, and need not have anything above the current value.
    pub has_elr: bool,
    /// Whether former members are on record. An election takes them for witnesses of every acknowledged record.
    pub has_former_members: bool,
}

/// Returns the new high watermark, which is never below the current one.
pub(super) fn advance(inputs: Inputs<impl Iterator<Item = Option<Offset>>>) -> Offset {
    let Inputs { current, own, others, committed_isr, min_insync, has_elr, has_former_members } = inputs;
    if committed_isr < min_insync || has_elr {
        return current;
    }
    if has_former_members {
        return current;
    }
    let mut end = own;
    for acknowledged in others {
        match acknowledged {
            Some(acknowledged) => end = end.min(acknowledged),
            None => return current,
        }
    }
    end.max(current)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(current: i64, own: i64, others: &[Option<i64>], committed_isr: usize, min_insync: usize) -> i64 {
        let others = others.iter().map(|end| end.map(Offset));
        let inputs = Inputs {
            current: Offset(current),
            own: Offset(own),
            others,
            committed_isr,
            min_insync,
            has_elr: false,
            has_former_members: false,
        };
        advance(inputs).get()
    }

    #[test]
    fn it_is_the_smallest_acknowledged_end() {
        assert_eq!(at(0, 9, &[Some(7), Some(8)], 3, 2), 7);
        assert_eq!(at(0, 5, &[Some(7), Some(8)], 3, 2), 5);
        assert_eq!(at(0, 5, &[], 1, 1), 5);
    }

    #[test]
    fn it_never_decreases() {
        assert_eq!(at(6, 9, &[Some(4)], 2, 2), 6);
    }

    #[test]
    fn a_member_without_an_acknowledgement_holds_it() {
        assert_eq!(at(3, 9, &[Some(7), None], 3, 2), 3);
    }

    #[test]
    fn too_few_in_sync_replicas_hold_it() {
        assert_eq!(at(3, 9, &[Some(9)], 1, 2), 3);
    }
}
