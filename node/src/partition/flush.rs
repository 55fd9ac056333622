//! Reaction to journal flushes, as leader and as follower.

use super::{DeferredActions, Partition, RoleState};
use strandline_core::partition::Effects;

impl Partition {
    /// Called when the journal has made more records durable. Uses the log's own flushed end, because the log
    /// ignores flushes that a truncation has overtaken.
    pub(super) fn flushed(&self) {
        let mut deferred = DeferredActions::default();
        {
            let mut state = self.state.lock();
            let end = self.log.flushed_end();
            let effects = match &mut state.role {
                RoleState::Leader(leading) => leading.core.flushed(leading.core.flush_token(), end),
                RoleState::Follower(following) => {
                    deferred.acknowledge = following.flushed(end);
                    Effects::default()
                }
                RoleState::Idle => Effects::default(),
            };
            self.follow_up(&mut state, effects, &mut deferred);
        }
        self.carry_out(deferred);
    }
}
