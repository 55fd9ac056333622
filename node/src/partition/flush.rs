//! Handles journal flushes, as leader and as follower.

use super::{DeferredActions, Partition, RoleState, State};
use strandline_core::partition::Effects;

impl Partition {
    /// The log's flush listener: called when more records are durable.
    pub(super) fn flushed(&self) {
        self.event(|state, deferred| {
            self.note_flushed(state, deferred);
            deferred.acknowledge_with_flush = deferred.acknowledge.take();
        });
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
