//! Rules of rewinds (`node/core/src/partition/rewind.rs`): a link cuts acknowledged records that the other cluster has lost.

use crate::log::Log;
use crate::metadata::{BROKERS, Metadata};
use crate::model::Replication;
use crate::replica::Replica;
use crate::state::{Action, State};

impl Replication {
    /// Lists the commands that the current leader may propose.
    pub(crate) fn rewind_commands(&self, s: &State, out: &mut Vec<Action>) {
        let agreed = s.agreed();
        let leads = |b: &usize| s.replicas[*b].leader().is_some_and(|l| l.epoch == agreed.leader_epoch);
        let Some(replica) = (0..BROKERS).find(leads).map(|b| &s.replicas[b]) else { return };
        if s.used.rewinds < self.bounds.rewinds && agreed.leader_epoch < self.bounds.leader_epochs {
            out.extend((0..replica.log.end()).map(Action::RewindPartition));
        }
        if let Some(rewind) = agreed.rewind.filter(|rewind| rewind.is_pending)
            && (replica.log.start_of_epochs_from(rewind.leader_epoch) < replica.high_watermark
                || !self.rules.rewind_ends_once_acknowledged)
        {
            out.push(Action::EndRewind);
        }
    }

    /// Cuts the log of a replica that is about to lead. The cut reaches the disk with the next flush.
    pub(crate) fn cut_for_rewind(&self, replica: &mut Replica, image: &Metadata) {
        let Some(rewind) = image.rewind.filter(|rewind| rewind.is_pending) else { return };
        let rules = &self.rules;
        let is_first = image.leader_epoch == rewind.leader_epoch;
        let may_be_uncut = match replica.log.last_epoch() {
            0 => is_first || !rules.rewind_spares_empty_logs,
            last => last < rewind.leader_epoch || !rules.rewind_spares_new_records,
        };
        if !may_be_uncut
            || replica.log.end() <= rewind.offset
            || !(is_first || rules.rewind_binds_later_leaders)
        {
            return;
        }
        if rewind.offset > replica.log.start() {
            return replica.truncate(rewind.offset);
        }
        replica.cut(Log::starting_at(rewind.offset), rewind.offset);
        replica.flushed = 0;
    }
}
