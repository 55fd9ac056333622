//! I18: memory, file descriptors, tasks and queues stay within their configured bounds. Source: hazards 45–47
//! in hazards.md.
//!
//! Checks what is visible from outside a process: open files, the length of the Raft log since the last
//! purge, and at the end the replicas that each node keeps (exactly those agreed) and the committed offsets
//! (only those that a client committed). Memory, sockets and tasks of several nodes in one process cannot be
//! told apart; unit tests cover the node's own limits, and soak tests cover real processes.
//!
//! A node may keep a removed replica until it learns of the removal, so replicas are checked only at the end.

use super::ledger::SharedLedger;
use super::{Check, Invariant, Observation, named};
use crate::history::{Event, EventKind, Tp};
use std::collections::BTreeSet;
use std::sync::Arc;

named!("I18-resources");

/// Most entries in a Raft log: twice the 5 000 after which a snapshot is taken, and as much again for a
/// snapshot in progress and the entries kept behind it.
const RAFT_LOG_MAX: u64 = 20_000;

/// 512 segments, as the storage is configured, plus a margin for other files.
const OPEN_FILES_MAX: u64 = 600;

pub struct Resources {
    ledger: SharedLedger,
    committed: BTreeSet<(Arc<str>, Tp)>,
}

impl Resources {
    pub fn new(ledger: SharedLedger) -> Self {
        Resources { ledger, committed: BTreeSet::new() }
    }
}

impl Invariant for Resources {
    fn name(&self) -> &'static str {
        NAME
    }

    fn event(&mut self, event: &Event) -> Check {
        if let EventKind::Commit { group, offsets, .. } = &event.kind {
            self.committed.extend(offsets.keys().map(|tp| (group.clone(), tp.clone())));
        }
        Ok(())
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Check {
        for (node, view) in seen.nodes {
            if view.open_files > OPEN_FILES_MAX {
                return violated(format!("node {node} has {} files open", view.open_files));
            }
            let entries = view.raft.last.saturating_sub(view.raft.purged);
            if entries > RAFT_LOG_MAX {
                return violated(format!(
                    "node {node} keeps {entries} entries in its Raft log: {:?}",
                    view.raft
                ));
            }
        }
        Ok(())
    }

    fn finish(&mut self, seen: &Observation<'_>) -> Check {
        let ledger = self.ledger.borrow();
        for (node, view) in seen.nodes {
            let agreed = ledger.newest.partitions.iter().filter(|(_, agreed)| agreed.replicas.contains(node));
            let agreed: BTreeSet<&Tp> = agreed.map(|(tp, _)| tp).collect();
            if let Some(tp) = view.replicas.keys().find(|tp| !agreed.contains(tp)) {
                return violated(format!(
                    "node {node} keeps a replica of {tp}, but only these are assigned to it: {agreed:?}"
                ));
            }
        }
        match ledger.newest.offsets.keys().find(|key| !self.committed.contains(key)) {
            Some((group, tp)) => {
                violated(format!("group {group} has an offset for {tp} that nobody committed"))
            }
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::testkit::{TestBench, assert_violation, tp};
    use super::*;

    fn bench() -> TestBench {
        TestBench::new(|ledger| Box::new(Resources::new(ledger)))
    }

    #[test]
    fn too_many_open_files_are_a_violation() {
        let mut bench = bench();
        bench.nodes.get_mut(&1).unwrap().open_files = OPEN_FILES_MAX;
        bench.step().unwrap();
        bench.nodes.get_mut(&1).unwrap().open_files += 1;
        assert_violation(bench.step(), "node 1 has 601 files open");
    }

    #[test]
    fn an_unpurged_raft_log_is_a_violation() {
        let mut bench = bench();
        let raft = &mut bench.nodes.get_mut(&1).unwrap().raft;
        (raft.last, raft.purged) = (30_000, 15_000);
        bench.step().unwrap();
        bench.nodes.get_mut(&1).unwrap().raft.last = 40_000;
        assert_violation(bench.step(), "node 1 keeps 25000 entries");
    }

    #[test]
    fn replicas_that_moved_away_must_be_deleted_at_the_end() {
        let mut bench = bench();
        bench.finish().unwrap();
        bench.agree(|agreed| (agreed.replicas, agreed.isr) = (vec![1, 2], [1, 2].into()));
        bench.step().unwrap();
        assert_violation(bench.finish(), "node 3 keeps a replica of t-0");
        bench.nodes.get_mut(&3).unwrap().replicas = std::sync::Arc::default();
        bench.step().unwrap();
        bench.finish().unwrap();
    }

    #[test]
    fn offsets_that_nobody_committed_are_a_violation() {
        let mut bench = bench();
        bench.image.offsets.insert(("g".into(), tp()), 3);
        bench.publish();
        bench.step().unwrap();
        assert_violation(bench.finish(), "group g has an offset for t-0");
        let kind = EventKind::Commit {
            session: super::super::testkit::WRITER,
            commit: 1,
            group: "g".into(),
            generation: None,
            offsets: [(tp(), 3)].into(),
        };
        bench.record(kind).unwrap();
        bench.finish().unwrap();
    }
}
