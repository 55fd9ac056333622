//! I52: at any moment, a restore from the bucket alone has every record between the log start and the remote
//! end. Source: hazard 69 in hazards.md.
//!
//! After each change, the restore's own [`BucketLog`] chooses objects from the listing, and their batches are
//! compared with the agreed ones. It may choose more: records below the log start that are not deleted yet,
//! and uploads that are not agreed. A lost object counts until it is replaced, and may come back afterwards, so the
//! choice must be right with and without it.

use super::ledger::SharedLedger;
use super::tier_ledger::{TierLedger, TieredPartition};
use super::{Check, Invariant, Observation, named};
use crate::history::Tp;
use strandline_bucket::{BucketLog, ListedObject, PartitionDir};

named!("I52-restorable");

pub struct Restorable(pub SharedLedger);

impl Invariant for Restorable {
    fn name(&self) -> &'static str {
        NAME
    }

    fn observe(&mut self, _: &Observation<'_>) -> Check {
        let tiers = &self.0.borrow().tiers;
        let Some(bucket) = &tiers.bucket else { return Ok(()) };
        for (tp, tiered) in tiers.touched() {
            let listing = bucket.listing(&tiered.view.dir);
            let mut lost = bucket.lost();
            check_choice(tiers, tp, tiered, &[&listing[..], &lost].concat())?;
            let all = lost.len();
            lost.retain(|lost| {
                let object = tiers.objects.get(&lost.path);
                object.is_none_or(|object| tiers.first_unreplaced(object, tiered.kept_from).is_some())
            });
            if lost.len() < all {
                check_choice(tiers, tp, tiered, &[listing, lost].concat())?;
            }
        }
        Ok(())
    }
}

fn check_choice(tiers: &TierLedger, tp: &Tp, tiered: &TieredPartition, listing: &[ListedObject]) -> Check {
    let dir = PartitionDir::of(&tiered.view.dir).expect("it is the path of a partition");
    let BucketLog { start, spans } = BucketLog::of(&dir, listing);
    if let Some((_, start)) = start.filter(|(_, start)| start.0 > tiered.kept_from) {
        let agreed = tiered.view.log_start;
        return violated(format!("{tp} starts at {agreed}, but a restore would begin at {start}"));
    }
    let chosen = spans.iter().flat_map(|span| {
        let path = dir.object(span.run, &span.name);
        let object = tiers.replacements.get(&path).unwrap_or_else(|| &tiers.objects[&path]);
        object.batches().filter(|(batch, _)| (tiered.kept_from..span.end.0).contains(&batch.last))
    });
    let mut chosen = chosen.map(|(_, bytes)| bytes);
    match tiered.batches().find(|(_, bytes)| chosen.next() != Some(*bytes)) {
        Some((batch, _)) => {
            violated(format!("a restore of {tp} would lack the batch at offset {}", batch.base))
        }
        None => Ok(()),
    }
}
