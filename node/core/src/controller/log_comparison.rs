//! The election after a crash: the logs are compared, because one disk may have lost synced records without a sign.
//!
//! ```text
//!   two witnesses, or all replicas, have responded ── the most complete log leads
//!   only one has ──────────────────────────────────── the same after `crash.election.wait.ms`, unless it is an older copy
//!   the best log is known to be short ─────────────── all replicas must respond; then an unclean election
//! ```
//!
//! A *witness* is a member of the ELR, or has left it through damage: it had every acknowledged record at the crash. Of
//! two witnesses, one bad disk leaves one complete.
//!
//! Invariant: the leader of a clean election has all acknowledged records that the best member of the ELR has. So
//! while disks keep what they have synced, no choice loses a record, and times decide only how long to wait.

use super::ControllerConfig;
use super::unclean_election::LogEndReport;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use strandline_metadata::{Image, Partition};
use strandline_record::{BrokerId, TopicPartition};

/// Time for further running replicas to respond when the election could do without them, in ms.
const GRACE_MS: u64 = 500;

/// The result of a comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Winner {
    /// Nothing shows that this replica lacks an acknowledged record.
    Complete(BrokerId),
    /// This replica may lack some, and no other has them.
    Incomplete(BrokerId),
}

/// The logs of a partition that has no leader, and no running member that could lead without a comparison.
pub(super) struct Comparison<'a> {
    pub image: &'a Image,
    pub tp: TopicPartition,
    pub partition: &'a Partition,
    /// The reports that are still valid.
    pub reports: BTreeMap<BrokerId, &'a LogEndReport>,
}

impl Comparison<'_> {
    /// Returns the replica to elect now; `None`: wait for further reports. With `accepts_loss`, the topic allows
    /// unclean elections.
    pub fn winner(&self, accepts_loss: bool, config: &ControllerConfig, now_ms: u64) -> Option<Winner> {
        let Partition { elr, unclean_epoch, leader_epoch, .. } = self.partition;
        let have_all_responded = self.silent().next().is_none();
        let Some(member) = self.best(|id, report| elr.contains(&id) && !report.has_lost_end) else {
            if !have_all_responded {
                return None;
            }
            let former = self.best(|id, _| self.was_member(id)).or_else(|| self.best(|_, _| true))?;
            return Some(Winner::Incomplete(self.longest_extension(former)));
        };
        let best = self.longest_extension(member);
        let best_end = self.reports[&best].log.end;
        assert!(
            best_end >= self.reports[&member].log.end,
            "{}: broker {best} wins with a shorter log than broker {member} of the ELR",
            self.tp
        );
        let waited_ms = now_ms.saturating_sub(self.reports[&member].received_ms);
        let limit_ms = if accepts_loss { config.unclean_after_ms } else { u64::MAX };
        let has_waited = waited_ms >= config.crash_wait_ms.min(limit_ms);

        let visible = self.reports.values().filter_map(|report| report.visible_end(*unclean_epoch)).max();
        if visible.is_some_and(|visible| best_end < visible) {
            if have_all_responded || accepts_loss && has_waited {
                return Some(Winner::Incomplete(best));
            }
            return None;
        }

        // `cluster recover` gives up the nodes that are down. A drain does not: its node may have the only good copy.
        let are_given_up =
            unclean_epoch == leader_epoch || self.silent().all(|id| self.image.broker(id).is_none());
        let witnesses = self.reports.keys().filter(|id| self.was_member(**id)).count();
        let may_lead_alone = has_waited && (accepts_loss || !self.reports[&member].is_older_copy);
        let awaits_running = waited_ms < GRACE_MS && self.silent().any(|id| self.image.is_alive(id));
        let suffices = (witnesses >= 2 || are_given_up) && !awaits_running;
        if have_all_responded || suffices || may_lead_alone {
            return Some(Winner::Complete(best));
        }
        None
    }

    /// The replicas that have been in sync at some time, in assignment order.
    fn replicas(&self) -> impl Iterator<Item = BrokerId> {
        self.partition.replicas.iter().copied().filter(move |id| !self.image.is_new_replica(self.tp, *id))
    }

    /// Those of them that have not responded.
    fn silent(&self) -> impl Iterator<Item = BrokerId> {
        self.replicas().filter(move |id| !self.reports.contains_key(id))
    }

    /// The most complete of these logs; of equal ones, the first whose broker may lead.
    fn best(&self, among: impl Fn(BrokerId, &LogEndReport) -> bool) -> Option<BrokerId> {
        let responded = self.replicas().filter(|id| self.reports.contains_key(id));
        responded.filter(|id| among(*id, self.reports[id])).min_by_key(|id| {
            let report = self.reports[id];
            (Reverse(report.log), report.has_lost_end, self.image.gives_up_leadership(*id))
        })
    }

    /// Returns the replica whose log continues that of `base` furthest, or `base`. A later epoch alone proves nothing
    /// for a replica outside the ELR: the next leader may have acknowledged older records that it lacks.
    fn longest_extension(&self, base: BrokerId) -> BrokerId {
        let epoch = self.partition.unclean_epoch;
        // Two logs may continue a short one differently, and that of a witness has the acknowledged records.
        let log = self.reports[&base].log;
        let witness =
            self.best(|id, report| self.was_member(id) && report.extends(log, epoch)).unwrap_or(base);
        let log = self.reports[&witness].log;
        self.best(|_, report| report.extends(log, epoch)).unwrap_or(witness)
    }

    /// Whether the replica was in the ISR or the ELR when the high watermark could last move.
    fn was_member(&self, id: BrokerId) -> bool {
        let former = self.image.former_members.get(&self.tp);
        self.partition.elr.contains(&id) || former.is_some_and(|former| former.contains(&id))
    }
}
