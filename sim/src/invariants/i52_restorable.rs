//! I52: at any moment, a restore from the bucket alone has every record between the log start and the remote
//! end. Source: hazard 69 in hazards.md.
//!
//! After each change, the restore's own [`Survey`] chooses objects from the listing, and their batches are
//! compared with the agreed ones. It may choose more: records below the log start that are not deleted yet,
//! and uploads that are not agreed. A lost object counts in place of its replacements, which I49 and I50 judge.

use super::ledger::Shared;
use super::{Check, Invariant, Observation, named};
use strandline_bucket::{PartitionDir, Survey};

named!("I52-restorable");

pub struct Restorable(pub Shared);

impl Invariant for Restorable {
    fn name(&self) -> &'static str {
        NAME
    }

    fn observe(&mut self, _: &Observation<'_>) -> Check {
        let tiers = &self.0.borrow().tiers;
        let Some(bucket) = &tiers.bucket else { return Ok(()) };
        for (tp, tiered) in tiers.touched() {
            let dir = PartitionDir::of(&tiered.view.dir).expect("it is the path of a partition");
            let mut listing = [bucket.listing(&tiered.view.dir), bucket.lost()].concat();
            listing.retain(|it| {
                tiers.objects.contains_key(&it.path) || !tiers.replacements.contains_key(&it.path)
            });
            let Survey { start, pieces } = Survey::of(&dir, &listing);
            if let Some((_, start)) = start.filter(|(_, start)| start.0 > tiered.kept_from) {
                let agreed = tiered.view.log_start;
                return violated(format!("{tp} starts at {agreed}, but a restore would begin at {start}"));
            }
            let chosen = pieces.iter().flat_map(|piece| {
                let batches = tiers.objects[&dir.object(piece.run, &piece.name)].batches();
                batches.filter(|(batch, _)| (tiered.kept_from..piece.end.0).contains(&batch.last))
            });
            let mut chosen = chosen.map(|(_, bytes)| bytes);
            if let Some((batch, _)) = tiered.batches().find(|(_, bytes)| chosen.next() != Some(*bytes)) {
                return violated(format!("a restore of {tp} would lack the batch at offset {}", batch.base));
            }
        }
        Ok(())
    }
}
