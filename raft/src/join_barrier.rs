//! Protection against votes and leaders from the past while a node joins with an empty log, under an id that
//! another node may have had before.
//!
//! A member that has missed the removal of the previous node still counts on what that node had promised, and
//! this node knows nothing of those promises. With enough such nodes, a former leader could have a majority
//! without its successor's majority: as a leader that has not learnt of its end, or as a candidate for the
//! next term. So a joining node refuses leaders of terms before the one in which it was allowed to join. It
//! also grants no vote before its log contains everything that was committed at that time, the removal
//! included. From then on, Raft's own comparison of logs prevents nodes without those entries from leading.
//! The node can only become a voter once its own log says so, which is later.
//!
//! The same holds after a cluster was recovered from one node's copy of the metadata (`recover`): members of
//! the old cluster may return, enough to elect a leader for the old log. A node that has the recovered log
//! refuses such leaders and candidates without a response that Raft understands. It would contain the new
//! term, with which they could campaign again and win.

use crate::recover::{Position, first_term, recovered_times};
use crate::types::{LogId, Vote};
use std::sync::atomic::{AtomicU64, Ordering};
use strandline_metadata::Image;
use tokio::sync::watch;

/// The lowest term and the log end that a joining node requires. By default nothing is refused.
#[derive(Debug, Default)]
pub struct JoinBarrier {
    min_term: AtomicU64,
    /// The lowest term while this node merges damaged logs, otherwise 0.
    merge_min_term: AtomicU64,
    /// Index after the last entry that was committed when the node was allowed to join.
    min_log_end: AtomicU64,
    /// Own position and that of the recovered copy, once recovered metadata was refused.
    refused: watch::Sender<Option<(Position, Position)>>,
    /// A leader, and a committed entry of this node that it lacks.
    contradicted: watch::Sender<Option<(u64, Position)>>,
}

impl JoinBarrier {
    /// Sets the barrier: a leader of `term`, which has committed the entries up to `committed`, allows this
    /// node to join.
    pub fn set(&self, term: u64, committed: u64) {
        self.min_term.fetch_max(term, Ordering::AcqRel);
        self.min_log_end.fetch_max(committed.saturating_add(1), Ordering::AcqRel);
    }

    /// Refuses leaders and candidates of terms before `next_term`, until [`JoinBarrier::end_merge`].
    pub fn begin_merge(&self, next_term: u64) {
        self.merge_min_term.store(next_term, Ordering::Release);
    }

    /// Leaves earlier terms to Raft again. The other voters may have elected a leader in one of them, and only Raft's
    /// refusal makes that leader step down.
    pub fn end_merge(&self) {
        self.merge_min_term.store(0, Ordering::Release);
    }

    /// Notes the last entry of this node's log. Leaders from before the latest recovery in it are refused.
    pub fn note_log(&self, last: Option<LogId>) {
        let term = last.map_or(0, |id| **id.committed_leader_id());
        self.min_term.fetch_max(first_term(recovered_times(term)), Ordering::AcqRel);
    }

    /// Checks whether a node whose log ends with `last` may replace its metadata by `image`, from a leader
    /// with this vote. If the cluster was recovered from an older copy than this node's, it may not. It also
    /// stops serving older leaders then, so that the old cluster does not continue alongside the recovered
    /// one.
    ///
    /// # Errors
    /// The reason for refusing the image.
    pub fn check_recovered(&self, vote: &Vote, last: Option<LogId>, image: &Image) -> Result<(), String> {
        let own = Position::of(last);
        let Some(from) = missed_recovery(own, vote, image).filter(|from| own > *from) else { return Ok(()) };
        self.min_term.fetch_max(vote.leader_id.term, Ordering::AcqRel);
        self.refused.send_replace(Some((own, from)));
        Err(format!("the cluster was recovered from metadata up to {from}, but this node has {own}"))
    }

    /// Completes when recovered metadata was refused: with this node's position, and that of the recovered
    /// copy.
    pub async fn refused_recovery(&self) -> (Position, Position) {
        let mut refused = self.refused.subscribe();
        let positions = *refused.wait_for(Option::is_some).await.expect("the sender is in `self`");
        positions.expect("waited for")
    }

    /// Notes that a leader lacks an entry that this node knows to be committed, and returns the reason for refusing it.
    /// From now on this node follows nobody and grants no vote, so that its copy stays as it is.
    pub fn contradict(&self, leader: &Vote, committed: LogId) -> String {
        let committed = Position::of(Some(committed));
        self.min_term.store(u64::MAX, Ordering::Release);
        self.contradicted.send_replace(Some((leader.leader_id.voted_for, committed)));
        format!("this node has the committed entry {committed}, which the leader lacks")
    }

    /// Completes after [`JoinBarrier::contradict`], with the leader and the entry.
    pub async fn contradicted(&self) -> (u64, Position) {
        let mut contradicted = self.contradicted.subscribe();
        let found = *contradicted.wait_for(Option::is_some).await.expect("the sender is in `self`");
        found.expect("waited for")
    }

    /// Checks whether requests of a leader with this vote may be accepted.
    ///
    /// # Errors
    /// The reason for refusing them.
    pub fn check_leader(&self, vote: &Vote) -> Result<(), String> {
        let term = vote.leader_id.term;
        let min_term = self.min_term.load(Ordering::Acquire);
        if term < self.merge_min_term.load(Ordering::Acquire) {
            return Err(format!("this node refuses term {term} while it merges damaged logs"));
        }
        match term < min_term {
            true => Err(format!("term {term} was over when this node joined, in term {min_term}")),
            false => Ok(()),
        }
    }

    /// Checks whether a candidate with this vote, whose log ends with `last`, may get a response.
    ///
    /// # Errors
    /// The reason for refusing one.
    pub fn check_candidates_log(&self, vote: &Vote, last: Option<LogId>) -> Result<(), String> {
        self.check_leader(vote)?;
        let log_term = last.map_or(0, |id| **id.committed_leader_id());
        match recovered_times(log_term) < recovered_times(vote.leader_id.term) {
            true => Err("the candidate's log is from before the recovery of this cluster".to_owned()),
            false => Ok(()),
        }
    }

    /// Checks whether a vote may be granted while this node's log ends before index `end`.
    ///
    /// # Errors
    /// The reason for refusing it.
    pub fn check_candidate(&self, end: u64) -> Result<(), String> {
        match end < self.min_log_end.load(Ordering::Acquire) {
            true => Err("this node is joining and has no vote yet".to_owned()),
            false => Ok(()),
        }
    }
}

/// Returns the copy from which the cluster of `image` was recovered after the metadata that a node with the
/// position `own` has. `None` if the node has followed every recovery.
fn missed_recovery(own: Position, leader: &Vote, image: &Image) -> Option<Position> {
    let times = recovered_times(own.term);
    if times >= recovered_times(leader.leader_id.term) || own == Position::default() {
        return None;
    }
    let copies = || image.recoveries.iter().map(|(term, index)| Position { term: *term, index: *index });
    let next = copies().find(|copy| recovered_times(copy.term) == times);
    // Without it, the node has followed a recovery that was given up: the cluster was recovered again from a copy
    // that is older than that.
    next.or_else(|| copies().rfind(|copy| recovered_times(copy.term) < times))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_joining_node_refuses_earlier_leaders_and_grants_no_vote_until_its_log_is_complete() {
        let node = JoinBarrier::default();
        assert_eq!((node.check_leader(&Vote::new(0, 1)), node.check_candidate(0)), (Ok(()), Ok(())));
        node.set(7, 40);
        assert!(node.check_leader(&Vote::new(6, 1)).is_err_and(|why| why.contains("in term 7")));
        assert!(node.check_leader(&Vote::new(7, 2)).is_ok());
        // A late response of a leader that has been replaced since.
        node.set(5, 30);
        assert!(node.check_leader(&Vote::new(6, 1)).is_err());
        assert!(node.check_candidate(40).is_err() && node.check_candidate(41).is_ok());
    }

    #[test]
    fn candidates_and_leaders_from_before_a_recovery_get_no_response() {
        let node = JoinBarrier::default();
        let last = |term: u64| Some(LogId::new(term.into(), 9));
        assert!(node.check_candidates_log(&Vote::new(8, 1), last(7)).is_ok());
        assert!(node.check_candidates_log(&Vote::new(1, 1), None).is_ok(), "the first election of a cluster");
        let recovered = first_term(1);
        assert!(node.check_candidates_log(&Vote::new(recovered + 1, 3), last(recovered)).is_ok());
        assert!(node.check_candidates_log(&Vote::new(recovered + 2, 1), last(7)).is_err(), "an old log");
        node.note_log(last(recovered));
        assert!(node.check_candidates_log(&Vote::new(8, 1), last(7)).is_err());
        assert!(node.check_leader(&Vote::new(8, 1)).is_err());
        assert!(node.check_leader(&Vote::new(recovered + 1, 3)).is_ok());
    }

    #[test]
    fn metadata_recovered_from_an_older_copy_is_refused() {
        let last = |term: u64, index| Some(LogId::new(term.into(), index));
        let vote = Vote::new(first_term(1) + 1, 3);
        let image = Image { recoveries: vec![(4, 9)], ..Image::default() };
        let check = |last| JoinBarrier::default().check_recovered(&vote, last, &image);
        assert!([None, last(4, 8), last(4, 9), last(3, 20)].into_iter().all(|last| check(last).is_ok()));
        assert!(check(last(first_term(1), first_term(1))).is_ok(), "it has followed the recovery already");
        let node = JoinBarrier::default();
        assert!(node.check_recovered(&vote, last(4, 10), &Image::default()).is_ok());
        assert!(node.check_leader(&Vote::new(5, 1)).is_ok());
        let refused = node.check_recovered(&vote, last(4, 10), &image);
        assert!(refused.is_err_and(|why| why.contains("up to 4/9") && why.contains("has 4/10")));
        assert!(node.check_leader(&Vote::new(5, 1)).is_err(), "the old cluster ends");
    }

    #[test]
    fn a_node_that_missed_several_recoveries_is_compared_with_the_copy_of_the_first_one_it_missed() {
        let term = |times, number| first_term(times) + number;
        // The third recovery used a copy that knew of a term after the second one, but had not followed it.
        let recoveries = vec![(4, 9), (term(1, 2), 50), (term(2, 1), 70)];
        let image = Image { recoveries, ..Image::default() };
        let vote = Vote::new(term(4, 1), 3);
        let follows = |term: u64, index| {
            let last = Some(LogId::new(term.into(), index));
            JoinBarrier::default().check_recovered(&vote, last, &image).is_ok()
        };
        assert!(follows(4, 9) && !follows(4, 10), "it has missed all three");
        assert!(follows(term(1, 2), 50) && !follows(term(1, 2), 51) && !follows(term(1, 3), 40));
        assert!(follows(term(2, 1), 70) && !follows(term(2, 1), 71));
        assert!(!follows(term(3, 1), 1), "it has followed a recovery that was given up");
        assert!(follows(term(4, 0), 90) && follows(term(4, 1), 1), "it has followed all of them");
        assert!(JoinBarrier::default().check_recovered(&vote, None, &image).is_ok(), "a new node");
    }
}
