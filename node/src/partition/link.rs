//! A replica's state for its topic's link to another cluster. The types decide and do not act:
//! [`super::fence`], [`super::copy`] and [`super::rewind`] do.

use strandline_metadata::Image;
use strandline_metadata::links::{LinkState, Rewind};
use strandline_record::{LeaderEpoch, Offset, TopicId};
use strandline_storage::PartitionLog;

/// The bound with which retention and compaction may remove any record.
pub(super) const NOTHING_UNCOPIED: Offset = Offset(i64::MAX);
/// Pause before `EndRewind` is proposed again.
const END_RETRY_MS: u64 = 5_000;

/// The topic's place in a link, as this replica has applied it.
#[derive(Debug, Default)]
pub(super) struct AppliedLink {
    state: Option<LinkState>,
    /// `Some` while records go back to the other cluster: retention and compaction stay below this offset.
    uncopied: Option<Offset>,
}

impl AppliedLink {
    /// Takes the topic's place in a link from a new image, before the role changes.
    pub fn apply(&mut self, image: &Image, topic: TopicId, log: &PartitionLog) {
        self.state = image.links.state(topic);
        if self.set_pushes(image.links.pushes(topic)) {
            log.set_uncopied(self.uncopied);
        }
    }

    /// `None` if the topic belongs to no link.
    pub fn state(&self) -> Option<LinkState> {
        self.state
    }

    /// The topic's state, if it refuses clients' writes.
    pub fn closed_state(&self) -> Option<LinkState> {
        self.state.filter(|state| *state != LinkState::Open)
    }

    /// Whether records come from the other cluster.
    pub fn pulls(&self) -> bool {
        self.state.is_some_and(LinkState::pulls)
    }

    /// The offset from which reverse replication may still need the records.
    pub fn uncopied(&self) -> Offset {
        self.uncopied.unwrap_or(NOTHING_UNCOPIED)
    }

    /// Moves the offset that retention and compaction wait for. Does nothing unless the topic has reverse replication.
    pub fn set_uncopied(&mut self, log: &PartitionLog, first: Offset) {
        if self.move_uncopied(first) {
            log.set_uncopied(self.uncopied);
        }
    }

    /// Returns whether the log's bound has changed. Reverse replication begins by keeping everything.
    fn set_pushes(&mut self, pushes: bool) -> bool {
        let has_changed = pushes != self.uncopied.is_some();
        if has_changed {
            self.uncopied = pushes.then_some(Offset::ZERO);
        }
        has_changed
    }

    /// Returns whether the log's bound has changed.
    fn move_uncopied(&mut self, first: Offset) -> bool {
        let has_changed = self.uncopied.is_some_and(|known| known != first);
        if has_changed {
            self.uncopied = Some(first);
        }
        has_changed
    }
}

/// A replica's progress with the rewind of its partition.
#[derive(Debug, Default)]
pub(super) struct RewindState {
    agreed: Option<Rewind>,
    /// The newest rewind that this process has carried out.
    done: Option<LeaderEpoch>,
    /// Earliest time for proposing `EndRewind`.
    end_at_ms: u64,
}

impl RewindState {
    /// Takes the rewind from a new image. Returns whether one has ended with no new history since, so that the log has
    /// all its spare records back.
    pub fn apply(&mut self, agreed: Option<Rewind>, unclean_epoch: LeaderEpoch) -> bool {
        let before = std::mem::replace(&mut self.agreed, agreed);
        agreed.is_none() && before.is_some_and(|before| before.leader_epoch == unclean_epoch)
    }

    /// The rewind in the applied image.
    pub fn agreed(&self) -> Option<Rewind> {
        self.agreed
    }

    /// The agreed rewind, unless this process has carried it out.
    pub fn pending(&self) -> Option<Rewind> {
        self.agreed.filter(|rewind| Some(rewind.leader_epoch) != self.done)
    }

    pub fn note_done(&mut self, rewind: Rewind) {
        self.done = Some(rewind.leader_epoch);
    }

    /// The agreed rewind, if the log ends below its offset and the topic no longer copies the records in between.
    pub fn out_of_reach(&self, pulls: bool, log_end: Offset) -> Option<Rewind> {
        self.agreed.filter(|rewind| !pulls && log_end < rewind.offset)
    }

    /// Returns whether the leader must propose `EndRewind` now. `first_after_cut` is the log's first offset of the
    /// rewind's epoch or a later one.
    ///
    /// That record must be acknowledged: every replica that may be elected then has it, so none of them would cut. The
    /// records up to the rewind's offset must be acknowledged too.
    pub fn take_due_end(
        &mut self,
        first_after_cut: Option<Offset>,
        high_watermark: Offset,
        now_ms: u64,
    ) -> bool {
        let (Some(rewind), Some(first)) = (self.agreed, first_after_cut) else { return false };
        let is_acknowledged = first < high_watermark && rewind.offset <= high_watermark;
        if !is_acknowledged || now_ms < self.end_at_ms {
            return false;
        }
        self.end_at_ms = now_ms + END_RETRY_MS;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REWIND: Rewind = Rewind { leader_epoch: LeaderEpoch(5), offset: Offset(100) };

    fn rewinding() -> RewindState {
        let mut state = RewindState::default();
        assert!(!state.apply(Some(REWIND), REWIND.leader_epoch));
        state
    }

    #[test]
    fn only_an_open_topic_or_one_without_a_link_takes_writes() {
        assert_eq!(AppliedLink::default().closed_state(), None);
        for state in LinkState::ALL {
            let link = AppliedLink { state: Some(state), uncopied: None };
            assert_eq!(link.closed_state().is_none(), state == LinkState::Open, "{state:?}");
        }
    }

    #[test]
    fn reverse_replication_keeps_all_records_until_they_are_released() {
        let mut link = AppliedLink::default();
        assert!(!link.move_uncopied(Offset(7)));
        assert_eq!(link.uncopied(), NOTHING_UNCOPIED);

        assert!(link.set_pushes(true));
        assert_eq!(link.uncopied(), Offset::ZERO);
        assert!(link.move_uncopied(Offset(7)));
        assert!(!link.set_pushes(true), "a later image keeps the progress");
        assert_eq!(link.uncopied(), Offset(7));

        assert!(link.set_pushes(false));
        assert_eq!(link.uncopied(), NOTHING_UNCOPIED);
    }

    #[test]
    fn a_process_carries_out_each_rewind_once() {
        let mut state = rewinding();
        assert_eq!(state.pending(), Some(REWIND));
        state.note_done(REWIND);
        assert_eq!(state.pending(), None);

        let next = Rewind { leader_epoch: LeaderEpoch(6), ..REWIND };
        state.apply(Some(next), next.leader_epoch);
        assert_eq!(state.pending(), Some(next));
    }

    #[test]
    fn spare_records_are_back_only_if_no_new_history_has_begun() {
        assert!(rewinding().apply(None, REWIND.leader_epoch));
        assert!(!rewinding().apply(None, LeaderEpoch(6)));
        assert!(!rewinding().apply(Some(REWIND), REWIND.leader_epoch));
    }

    #[test]
    fn a_short_log_cannot_reach_the_offset_once_the_topic_stops_copying() {
        let state = rewinding();
        assert_eq!(state.out_of_reach(false, Offset(99)), Some(REWIND));
        assert_eq!(state.out_of_reach(true, Offset(99)), None);
        assert_eq!(state.out_of_reach(false, Offset(100)), None);
    }

    #[test]
    fn the_end_is_proposed_when_a_record_after_the_cut_is_acknowledged_and_again_after_a_pause() {
        let mut state = rewinding();
        assert!(!state.take_due_end(None, Offset(101), 0));
        assert!(!state.take_due_end(Some(Offset(100)), Offset(100), 0));
        assert!(!state.take_due_end(Some(Offset(50)), Offset(99), 0), "spare records are missing");
        assert!(state.take_due_end(Some(Offset(100)), Offset(101), 0));
        assert!(!state.take_due_end(Some(Offset(100)), Offset(101), END_RETRY_MS - 1));
        assert!(state.take_due_end(Some(Offset(100)), Offset(101), END_RETRY_MS));
    }
}
