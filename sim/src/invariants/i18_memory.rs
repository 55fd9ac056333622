//! I18: a node's memory does not grow with the work that it has finished. Source: heap profiles of the soak.
//!
//! The cache of the newest batches stays within `tail.cache.bytes`. Each transaction and each rebalance changes the
//! metadata, and a node keeps such a change only until its tasks have seen it. A task may lag during faults, so the changes
//! are counted only at the end.

use super::{Check, Invariant, Observation, named};
use crate::observe::MemoryView;

named!("I18-memory");

/// Changes that may still be on their way to a task when the run ends.
const KEPT_CHANGES_MAX: usize = 32;

pub struct Memory;

impl Invariant for Memory {
    fn name(&self) -> &'static str {
        NAME
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Check {
        for (node, view) in seen.nodes {
            check_tail_cache(*node, view.memory())?;
        }
        Ok(())
    }

    fn finish(&mut self, seen: &Observation<'_>) -> Check {
        for (node, view) in seen.nodes {
            check_kept_changes(*node, view.memory())?;
        }
        Ok(())
    }
}

fn check_tail_cache(node: u64, memory: MemoryView) -> Check {
    let MemoryView { tail_cache_bytes, tail_cache_bytes_max, .. } = memory;
    if tail_cache_bytes > tail_cache_bytes_max {
        return violated(format!(
            "node {node} has {tail_cache_bytes} bytes in a tail cache of {tail_cache_bytes_max}"
        ));
    }
    Ok(())
}

fn check_kept_changes(node: u64, memory: MemoryView) -> Check {
    if memory.kept_changes > KEPT_CHANGES_MAX {
        return violated(format!("node {node} still keeps {} changes of the metadata", memory.kept_changes));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::testkit::assert_violation;
    use super::*;

    #[test]
    fn a_tail_cache_beyond_its_size_is_a_violation() {
        let full = MemoryView { tail_cache_bytes: 100, tail_cache_bytes_max: 100, kept_changes: 0 };
        check_tail_cache(1, full).unwrap();
        assert_violation(
            check_tail_cache(1, MemoryView { tail_cache_bytes: 101, ..full }),
            "node 1 has 101 bytes",
        );
    }

    #[test]
    fn changes_that_are_kept_until_the_end_are_a_violation() {
        let keeping = |kept_changes| MemoryView { kept_changes, ..MemoryView::default() };
        check_kept_changes(1, keeping(KEPT_CHANGES_MAX)).unwrap();
        assert_violation(check_kept_changes(1, keeping(100)), "node 1 still keeps 100 changes");
    }
}
