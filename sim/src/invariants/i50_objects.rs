//! I50: no name gets two contents, the objects of a run do not overlap, and no delete hits an agreed object
//! that ends above the log start. Source: hazard 67 in hazards.md.
//!
//! Only the replacement of a lost or damaged object may do the first two. It must have the same batches.
//!
//! A write counts when it takes effect, which may be long after its node has died.

use super::ledger::SharedLedger;
use super::{Check, Invariant, Observation, named};
use strandline_testbed::bucket::Write;

named!("I50-objects");

pub struct Objects(pub SharedLedger);

impl Invariant for Objects {
    fn name(&self) -> &'static str {
        NAME
    }

    fn observe(&mut self, _: &Observation<'_>) -> Check {
        let tiers = &self.0.borrow().tiers;
        for Write { path, content } in &tiers.writes {
            if let Some(new) = tiers.replacements.get(path).filter(|_| content.is_some()) {
                let owner =
                    tiers.partitions.values().find(|it| path.starts_with(&format!("{}/", it.view.dir)));
                let mut agreed = owner.into_iter().flat_map(|tiered| tiered.batches());
                let is_kept = |bytes: &[u8]| new.batches().any(|(_, other)| other == bytes);
                if let Some((batch, _)) =
                    agreed.find(|(it, bytes)| new.offsets.contains(&it.last) && !is_kept(bytes))
                {
                    return violated(format!(
                        "{path} was written again with other bytes at offset {}",
                        batch.base
                    ));
                }
                continue;
            }
            let (Some(object), Some(content)) = (tiers.objects.get(path), content) else { continue };
            if object.content != *content {
                return violated(format!("{path} was written again with other bytes"));
            }
            let (run, _) = path.rsplit_once('/').expect("an object is in a run");
            let mut others = tiers.below(run).filter(|it| it.path != *path);
            let own = &object.offsets;
            if let Some(other) = others.find(|it| it.offsets.start < own.end && own.start < it.offsets.end) {
                return violated(format!("{path} overlaps {}", other.path));
            }
        }
        for (tp, tiered) in tiers.touched() {
            if let Some(object) =
                tiered.objects.iter().find(|object| !tiers.exists(object) && !tiers.is_lost(object))
            {
                let start = tiered.view.log_start;
                let path = &object.path;
                return violated(format!("{tp} starts at {start}, but its agreed object {path} was deleted"));
            }
        }
        Ok(())
    }
}
