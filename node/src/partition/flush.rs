//! Reaction to journal flushes, as leader and as follower.

use super::{DeferredActions, Partition, RoleState, State};
use strandline_core::partition::Effects;

impl Partition {
    /// The log's flush listener: called when more records are durable.
    pub(super) fn flushed(&self) {
        let mut deferred = DeferredActions::default();
        self.note_flushed(&mut self.state.lock(), &mut deferred);
        if let Some(fetcher) = deferred.acknowledge.take() {
            fetcher.mark_flushed(self.tp);
        }
        self.carry_out(deferred);
    }

    /// Tells the role the log's own flushed end, because the log ignores flushes that a truncation has overtaken.
    pub(super) fn note_flushed(&self, state: &mut State, deferred: &mut DeferredActions) {
        let end = self.log.flushed_end();
        let effects = match &mut state.role {
            RoleState::Leader(leading) => leading.core.flushed(leading.core.flush_token(), end),
            RoleState::Follower(following) => {
                deferred.acknowledge = following.flushed(end);
                Effects::default()
            }
            RoleState::Idle => Effects::default(),
        };
        self.follow_up(state, effects, deferred);
    }
}
