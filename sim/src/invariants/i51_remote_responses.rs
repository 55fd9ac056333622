//! I51: fetches and lookups get the same response as from an untiered log, or a retriable error. Source: hazard 68 in
//! hazards.md, KIP-405.
//!
//! I1 to I4, I17 and I29 to I32 check the records that readers get from either tier. This checks that:
//! * no client is told of a log start that is not agreed, because a failover could undo it;
//! * no reader gets a final error, or is told that an offset that it has seen in the log is out of range;
//! * a lookup by time skips no matching record, and a lookup of the largest timestamp skips no larger timestamp;
//! * the agreed leader epochs are those of the remote batches.
//!
//! An unclean election excuses the lookups of the records that it may have lost, and final errors that name such an
//! offset. A lookup may skip a record that may have been deleted.

use super::ledger::{Ledger, SharedLedger};
use super::{Check, Invariant, Observation, named};
use crate::history::tiers::{Probe, Stamp};
use crate::history::{Event, EventKind, Outcome, Tp};

named!("I51-remote-answers");

pub struct RemoteResponses(pub SharedLedger);

fn check_start(ledger: &Ledger, tp: &Tp, reported_start: i64) -> Check {
    match ledger.tiers.partitions.get(tp).filter(|tiered| reported_start > tiered.kept_from) {
        Some(tiered) => violated(format!(
            "a client was told that {tp} starts at {reported_start}, but the agreed log start is {}",
            tiered.view.log_start
        )),
        None => Ok(()),
    }
}

fn is_excused(ledger: &Ledger, tp: &Tp, probe: &Probe) -> bool {
    match probe {
        Probe::ByTime { read, .. } | Probe::Largest { read, .. } => ledger.is_doubtful(tp, read.offset),
        Probe::Refused { position, .. } => position.is_some_and(|offset| ledger.is_doubtful(tp, offset)),
    }
}

fn check_probe(ledger: &Ledger, tp: &Tp, probe: &Probe) -> Check {
    let kept_from = ledger.partition(tp).map_or(0, |partition| partition.deletable_below);
    // The records up to one that the client has read were visible when it asked. A batch counts as one record
    // at its last offset.
    let up_to = |read: Stamp| {
        let batches = ledger.tiers.partitions.get(tp).into_iter().flat_map(|tiered| tiered.batches());
        let earlier = batches.filter(move |(it, _)| it.base >= kept_from && it.last < read.offset);
        let earlier = earlier.map(|(it, _)| Stamp { offset: it.last, timestamp_ms: it.max_timestamp_ms });
        earlier.chain((read.offset >= kept_from).then_some(read))
    };
    let passed = match *probe {
        Probe::Refused { .. } => return violated(format!("{tp}: a reader got a final error: {probe:?}")),
        Probe::ByTime { read, found: Some(found) } if found.timestamp_ms < read.timestamp_ms => {
            return violated(format!("{tp}: {probe:?} has found an earlier time"));
        }
        Probe::ByTime { read, found } => up_to(read).find(|it| {
            it.timestamp_ms >= read.timestamp_ms && found.is_none_or(|found| it.offset < found.offset)
        }),
        // An untiered log finds nothing either while its largest timestamp is above the high watermark.
        Probe::Largest { read, found } => {
            up_to(read).find(|it| found.is_some_and(|found| it.timestamp_ms > found.timestamp_ms))
        }
    };
    passed.map_or(Ok(()), |passed| violated(format!("{tp}: {probe:?} has passed {passed:?}")))
}

impl Invariant for RemoteResponses {
    fn name(&self) -> &'static str {
        NAME
    }

    fn event(&mut self, event: &Event) -> Check {
        let ledger = self.0.borrow();
        match &event.kind {
            EventKind::OutOfRange { tp, log_start: start, .. }
            | EventKind::EndRead { tp, latest: false, offset: start, .. } => check_start(&ledger, tp, *start),
            EventKind::DeletedRecords { delete, outcome: Outcome::Acknowledged(start), .. } => {
                ledger.deletes.get(delete).map_or(Ok(()), |tp| check_start(&ledger, tp, *start))
            }
            EventKind::Probed { tp, probe, .. } if !is_excused(&ledger, tp, probe) => {
                check_probe(&ledger, tp, probe)
            }
            _ => Ok(()),
        }
    }

    fn observe(&mut self, _: &Observation<'_>) -> Check {
        let ledger = self.0.borrow();
        for (tp, tiered) in ledger.tiers.touched() {
            let epochs = &tiered.view.epochs;
            let agreed = |offset| epochs.iter().rfind(|(_, first)| *first <= offset).map(|(epoch, _)| *epoch);
            if let Some((batch, _)) =
                tiered.batches().find(|(it, _)| agreed(it.last) != Some(it.leader_epoch))
            {
                return violated(format!(
                    "{tp} offset {} is of leader epoch {}, but the agreed epochs are {epochs:?}",
                    batch.last, batch.leader_epoch
                ));
            }
        }
        Ok(())
    }
}
