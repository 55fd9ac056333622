//! I25: no node receives metadata that its release does not know. The cluster uses a metadata version only when every
//! node supports it, and the metadata holds nothing of a later version. Source: hazard 48 in hazards.md; KIP-584.
//!
//! Checks the image of each node after each step, against the release that each node ran when it was last seen. A node
//! must run to be asked for its release, so none is upgraded unseen. I13 checks that all nodes decide alike.
//!
//! Holds only if no node is removed or added while releases differ, and none returns to an earlier release once all have
//! run a later one.

use super::{Check, Invariant, Observation, Violation};
use std::collections::BTreeMap;

/// Name in reported violations.
pub const NAME: &str = "I25-versions";

#[derive(Debug, Default)]
pub struct Versions {
    /// Newest metadata version that each node supports.
    releases: BTreeMap<u64, u32>,
}

impl Invariant for Versions {
    fn name(&self) -> &'static str {
        NAME
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Check {
        let violated = |what| Err(Violation { invariant: NAME, what });
        self.releases.extend(seen.nodes.iter().map(|(node, view)| (*node, view.release)));
        let Some((oldest, known)) = self.releases.iter().min_by_key(|(_, release)| **release) else {
            return Ok(());
        };
        for (node, view) in seen.nodes {
            let used = view.image.version;
            if used > *known {
                return violated(format!(
                    "node {node} uses metadata version {used}, but node {oldest} knows {known}"
                ));
            }
            if let Some((since, what)) = view.image.newest_feature.filter(|(since, _)| *since > used) {
                return violated(format!(
                    "the metadata of node {node} has version {used}, and holds {what}, which version {since} brings"
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testkit::TestBench;

    #[test]
    fn a_version_waits_for_a_node_that_is_down() {
        let mut bench = TestBench::new(|_| Box::new(Versions::default()));
        bench.nodes.get_mut(&3).unwrap().release = 3;
        bench.image.version = 3;
        bench.publish();
        bench.step().unwrap();
        bench.nodes.remove(&3);
        bench.image.version = 4;
        bench.publish();
        assert!(bench.step().unwrap_err().what.contains("node 3 knows 3"));
    }

    #[test]
    fn a_feature_waits_for_its_version() {
        let mut bench = TestBench::new(|_| Box::new(Versions::default()));
        (bench.image.version, bench.image.newest_feature) = (3, Some((3, "users")));
        bench.publish();
        bench.step().unwrap();
        bench.image.newest_feature = Some((4, "settings of nodes"));
        bench.publish();
        assert!(bench.step().unwrap_err().what.contains("settings of nodes"));
    }
}
