//! I49: every acknowledged offset from the log start on is in an agreed object or on every in-sync replica,
//! and both tiers hold the same log. Source: hazard 66 in hazards.md, KIP-405.
//!
//! I8 checks the ends of the replicas. This checks that:
//! * the agreed objects have all offsets from the log start to the remote end, and only committed ones;
//! * no object has uncommitted offsets, even if it is never agreed, because a restore may choose it;
//! * no replica starts above the remote end, or above an offset whose object is lost;
//! * the leader's log reaches the remote end, also after an unclean election;
//! * at the end, a batch that is in both tiers has the same bytes there.
//!
//! The records that were remote when tiering was disabled may be missing. A link's rewind lowers the remote
//! end before the replicas cut their logs. They must do so before they lead, or follow in sync.

use super::ledger::SharedLedger;
use super::{Check, Invariant, Observation, named};
use crate::observe::Role;
use std::collections::BTreeMap;

named!("I49-two-tiers");

pub struct TwoTiers(pub SharedLedger);

impl Invariant for TwoTiers {
    fn name(&self) -> &'static str {
        NAME
    }

    fn observe(&mut self, _: &Observation<'_>) -> Check {
        let ledger = self.0.borrow();
        for tp in &ledger.touched {
            let Some(tiered) = ledger.tiers.partitions.get(tp) else { continue };
            let partition = &ledger.partitions[tp];
            let end = tiered.view.end();
            if ledger.tiers.changed.contains(tp) {
                let intact = tiered.batches().map(|(batch, _)| batch).filter(|batch| batch.is_intact());
                let next = intact
                    .fold(tiered.kept_from, |next, it| if it.base <= next { it.last + 1 } else { next });
                if next < end {
                    return violated(format!(
                        "{tp} has the remote end {end}, but no agreed object has offset {next}"
                    ));
                }
            }
            if end > partition.ceiling {
                return violated(format!(
                    "{tp} has the remote end {end}, but its high watermark was never above {}",
                    partition.ceiling
                ));
            }
            // The winner of an unclean election may have begun again at the remote end.
            let lacking =
                ledger.tiers.first_lacking(tiered).filter(|offset| !partition.may_precede_election(*offset));
            let leading = partition.agreed.as_ref().map(|agreed| Role::Leader { epoch: agreed.leader_epoch });
            for (node, seen) in partition.live().filter(|(_, seen)| !seen.view.damaged) {
                let local = seen.view.log_start..seen.view.log_end;
                let is_in_sync = partition.agreed.as_ref().is_some_and(|agreed| match agreed.leader {
                    Some(leader) if leader == node => Some(seen.view.role) == leading,
                    _ => agreed.isr.contains(&node),
                });
                let awaits_cut = !is_in_sync && ledger.tiers.rewound_from.get(tp) >= Some(&local.start);
                if local.start > end.max(tiered.kept_from) && !awaits_cut {
                    return violated(format!(
                        "{tp} on node {node} has {local:?}, above the remote end {end}"
                    ));
                }
                if let Some(offset) = lacking.filter(|offset| local.start > *offset) {
                    return violated(format!(
                        "{tp} on node {node} has {local:?}, and the bucket has lost offset {offset}"
                    ));
                }
                if Some(seen.view.role) == leading && local.end < end {
                    return violated(format!(
                        "node {node} leads {tp} with {local:?}, below the remote end {end}"
                    ));
                }
            }
        }
        for object in ledger.tiers.writes.iter().filter_map(|write| ledger.tiers.objects.get(&write.path)) {
            let path = &object.path;
            let dir = object.path.rsplitn(3, '/').last();
            let owner = ledger.tiers.partitions.iter().find(|(_, it)| Some(it.view.dir.as_str()) == dir);
            // After an unclean election, the ceiling does not bind an older leader.
            if let Some(partition) = owner.and_then(|(tp, _)| ledger.partition(tp))
                && !partition.is_doubtful(object.offsets.end)
                && object.offsets.end > partition.ceiling
            {
                return violated(format!(
                    "{path} was uploaded, but the high watermark was never above {}",
                    partition.ceiling
                ));
            }
        }
        Ok(())
    }

    fn finish(&mut self, _: &Observation<'_>) -> Check {
        let ledger = self.0.borrow();
        for (tp, tiered) in &ledger.tiers.partitions {
            for (node, log) in ledger.final_logs.get(tp).into_iter().flatten() {
                let Ok((bytes, batches)) = log else { continue };
                let stored: BTreeMap<i64, &[u8]> =
                    batches.iter().map(|batch| (batch.base, &bytes[batch.bytes.clone()])).collect();
                let complete_below = ledger.complete_below(tp, *node, batches);
                let mut due = tiered.batches().filter(|(batch, _)| batch.base < complete_below);
                if let Some((batch, _)) = due.find(|(it, bytes)| stored.get(&it.base) != Some(bytes)) {
                    return violated(format!(
                        "{tp} on node {node} differs from the bucket at offset {}",
                        batch.base
                    ));
                }
            }
        }
        Ok(())
    }
}
