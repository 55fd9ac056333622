//! The election after a crash in which one disk may have lost flushed records without a sign.

use crate::log::Log;
use crate::metadata::{BROKERS, NONE, has};
use crate::model::Replication;
use crate::state::{Action, State};

impl Replication {
    /// Lists the winners that the controller may find once two members of the ELR have responded.
    pub(crate) fn compared_elections(&self, s: &State, out: &mut Vec<Action>) {
        let agreed = s.agreed();
        if agreed.leader != NONE || agreed.crashed == 0 || agreed.leader_epoch >= self.bounds.leader_epochs {
            return;
        }
        let responding = (0..BROKERS).filter(|&b| {
            let replica = &s.replicas[b];
            let is_current = replica.up && replica.broker_epoch == agreed.broker_epoch[b];
            is_current
                && replica.disk == replica.log
                && s.image(b).leader_epoch == agreed.leader_epoch
                && has(agreed.replicas & !agreed.fenced, b)
        });
        let members = responding.clone().filter(|&b| has(agreed.elr, b)).map(|b| s.replicas[b].log);
        let Some(best) = members.clone().max_by_key(|log| (log.last_epoch(), log.end())) else { return };
        let continues = |log: &Log| {
            let found = log.end_of_epoch(best.last_epoch());
            best.end() == 0
                || found.is_some_and(|(epoch, end)| epoch == best.last_epoch() && end >= best.end())
        };
        if members.count() >= 2 {
            out.extend(responding.filter(|&b| continues(&s.replicas[b].log)).map(Action::ElectCompared));
        }
    }
}
