//! Records when faults took effect and when they ended. All counting and reporting of faults happens here.
//!
//! Some faults are only armed: an error in the next fsync, a crash in the fifth write from now. They count
//! when they trigger, and not at all if the run heals first.

use super::links::FaultId;
use super::{FaultCounters, FaultKind};
use crate::world::World;
use std::collections::BTreeMap;
use strandline_storage::disk::sim::FaultHits;

#[derive(Debug, Default)]
pub struct FaultLog {
    counters: FaultCounters,
    /// Faults in effect, with their description.
    open: BTreeMap<FaultId, String>,
    armed: Vec<ArmedFault>,
    news: Vec<FaultEvent>,
}

/// Start or end of a fault, for observers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FaultEvent {
    Began {
        fault: FaultId,
        at_us: u64,
        kind: FaultKind,
        details: String,
    },
    /// End of a fault that lasted.
    Ended {
        fault: FaultId,
        at_us: u64,
    },
}

/// An error that a later disk operation will hit.
#[derive(Debug)]
struct ArmedFault {
    fault: FaultId,
    kind: FaultKind,
    details: String,
    hits: FaultHits,
}

impl FaultLog {
    pub fn counters(&self) -> &FaultCounters {
        &self.counters
    }

    pub fn take_events(&mut self) -> Vec<FaultEvent> {
        std::mem::take(&mut self.news)
    }

    /// Records a fault that takes effect now.
    pub fn record(&mut self, world: &World, fault: FaultId, kind: FaultKind, details: &str) {
        self.record_since(world, world.now_us(), fault, kind, details);
    }

    /// Records a fault that is complete now and began at `at_us`.
    pub fn record_since(
        &mut self,
        world: &World,
        at_us: u64,
        fault: FaultId,
        kind: FaultKind,
        details: &str,
    ) {
        self.counters.count(kind);
        world.trace().note("fault", format_args!("{kind}: {details}"));
        self.news.push(FaultEvent::Began { fault, at_us, kind, details: details.to_owned() });
        if kind.lasts() {
            self.open.insert(fault, format!("{kind}: {details}"));
        }
    }

    pub fn record_end(&mut self, world: &World, fault: FaultId) {
        if let Some(what) = self.open.remove(&fault) {
            world.trace().note("fault", format_args!("ended: {what}"));
            self.news.push(FaultEvent::Ended { fault, at_us: world.now_us() });
        }
    }

    /// Registers an error that was armed on a disk.
    pub fn arm(&mut self, fault: FaultId, kind: FaultKind, details: String, hits: FaultHits) {
        self.armed.push(ArmedFault { fault, kind, details, hits });
    }

    /// Records the armed errors that have triggered since the last call.
    pub fn record_triggered(&mut self, world: &World) {
        let (struck, armed) =
            std::mem::take(&mut self.armed).into_iter().partition(|one| one.hits.count() > 0);
        self.armed = armed;
        for ArmedFault { fault, kind, details, .. } in struck {
            self.record(world, fault, kind, &details);
        }
    }

    /// Forgets the armed errors that have not triggered.
    pub fn disarm(&mut self) {
        self.armed.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::trace::{Detail, Trace};
    use std::path::Path;
    use strandline_storage::disk::sim::{SimFault, SimOp};
    use strandline_storage::disk::{Disk, SimDisk};

    #[test]
    fn armed_errors_count_when_they_trigger_and_lasting_faults_end_once() {
        let world = World::new(1, Trace::new(Detail::Notes), Vec::new());
        let disk = SimDisk::new(1);
        let mut fault_log = FaultLog::default();
        for (fault, skipped) in [(1, 0), (2, 1)] {
            let error = SimFault::eio(SimOp::Create).after(skipped);
            fault_log.arm(fault, FaultKind::WriteError, format!("node-{fault}"), error.hits());
            disk.inject(error);
        }
        fault_log.record_triggered(&world);
        assert_eq!(fault_log.counters().of(FaultKind::WriteError), 0);
        disk.create_dir_all(Path::new("/a")).unwrap_err();
        fault_log.record_triggered(&world);
        fault_log.record_triggered(&world);
        assert_eq!(fault_log.counters().of(FaultKind::WriteError), 1);
        fault_log.disarm();

        fault_log.record(&world, 3, FaultKind::Pause, "node-1");
        fault_log.record_end(&world, 3);
        fault_log.record_end(&world, 3);
        fault_log.record_end(&world, 1);
        let began = |fault, kind, details: &str| FaultEvent::Began {
            fault,
            at_us: 0,
            kind,
            details: details.to_owned(),
        };
        let expected = [
            began(1, FaultKind::WriteError, "node-1"),
            began(3, FaultKind::Pause, "node-1"),
            FaultEvent::Ended { fault: 3, at_us: 0 },
        ];
        assert_eq!(fault_log.take_events(), expected);
    }
}
