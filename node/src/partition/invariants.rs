//! The invariants in the head of this module's parent, as assertions.

use super::{Partition, RoleState, State};

impl Partition {
    /// Checks the state at the end of an event, in builds with assertions.
    pub(super) fn check_invariants(&self, state: &State) {
        // Destructors run events too, and a second panic would abort the process.
        if !cfg!(debug_assertions) || std::thread::panicking() {
            return;
        }
        let tp = self.tp;
        let (epoch, high_watermark, log_end) = match &state.role {
            RoleState::Idle => return,
            RoleState::Leader(leading) => {
                let core = &leading.core;
                assert!(core.deposed().is_none(), "{tp}: a deposed leader has kept its role");
                for queue in [&leading.waiting_all, &leading.waiting_leader] {
                    assert!(queue.iter().is_sorted_by_key(|it| it.end), "{tp}: producers wait out of order");
                }
                (core.epoch(), core.high_watermark(), core.log_end())
            }
            RoleState::Follower(following) => {
                let core = &following.core;
                assert_ne!(following.leader, self.context.id, "{tp}: a replica follows itself");
                (core.epoch(), core.high_watermark(), core.log_end())
            }
        };
        assert!(!state.stopped, "{tp}: a stopped replica has a role");
        assert!(!state.cut.is_running(), "{tp}: a replica has a role while its log is being cut");
        assert!(
            epoch >= state.leader_epoch,
            "{tp}: a role of epoch {epoch} outlives epoch {}",
            state.leader_epoch
        );
        assert!(
            high_watermark <= log_end,
            "{tp}: the high watermark {high_watermark} is above the end {log_end}"
        );
        // After a failed write, the role may not know how much of it the log has taken.
        if self.log.lost_end_mark().is_none() && !self.context.store.is_failed() {
            assert_eq!(self.log.log_end(), log_end, "{tp}: the log was written past its role");
        }
        let bound = self.log.retention_bound();
        assert!(
            bound <= high_watermark.max(self.log.log_start()),
            "{tp}: the retention bound {bound} is above the high watermark {high_watermark}"
        );
    }
}
