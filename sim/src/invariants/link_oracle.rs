//! The oracle of a run with two linked clusters.
//!
//! Each cluster has its own instances of the invariants that need no history. The history goes to the [`LinkLedger`]
//! alone, because a record that one cluster serves may have been written to the other.

use super::link_ledger::{LinkLedger, Side};
use super::{
    Check, Invariant, Observation, i36_same_log, i37_one_writer, i38_moved_records, i39_moved_groups,
};
use crate::history::Event;
use crate::observe::NodeView;
use crate::world::Recorder;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use strandline_testbed::bucket::SimBucket;

pub struct LinkOracle {
    ledger: Rc<RefCell<LinkLedger>>,
    recorder: Recorder,
    cuts: i36_same_log::CheckedRewinds,
    clusters: [(Side, Vec<Box<dyn Invariant>>); 2],
}

impl LinkOracle {
    pub fn new(ledger: Rc<RefCell<LinkLedger>>, recorder: Recorder) -> LinkOracle {
        LinkOracle::with_bucket(ledger, recorder, None)
    }

    /// Both clusters use `bucket`, each below its own id.
    pub(crate) fn with_bucket(
        ledger: Rc<RefCell<LinkLedger>>,
        recorder: Recorder,
        bucket: Option<&SimBucket>,
    ) -> LinkOracle {
        let clusters = Side::BOTH.map(|side| (side, super::of_nodes_and_bucket(true, bucket)));
        LinkOracle { ledger, recorder, cuts: i36_same_log::CheckedRewinds::default(), clusters }
    }
}

impl Invariant for LinkOracle {
    fn name(&self) -> &'static str {
        "links"
    }

    fn event(&mut self, event: &Event) -> Check {
        let client = event.kind.session().and_then(|session| self.recorder.client_of(session));
        let Some(side) = client.as_deref().and_then(Side::of_client) else { return Ok(()) };
        let mut ledger = self.ledger.borrow_mut();
        ledger.event(side, event);
        i37_one_writer::check_event(&ledger, event)
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Check {
        let mut ledger = self.ledger.borrow_mut();
        for (side, invariants) in &mut self.clusters {
            let nodes: BTreeMap<u64, NodeView> = side.views(seen.nodes);
            let seen = Observation { now_us: seen.now_us, nodes: &nodes };
            invariants.iter_mut().try_for_each(|invariant| invariant.observe(&seen))?;
            if let Some(before) = ledger.observe(*side, &seen) {
                i37_one_writer::check_change(&ledger, *side, &before)?;
                i38_moved_records::check_change(&ledger, *side, &before)?;
                i39_moved_groups::check_change(&ledger, *side, &before)?;
            }
        }
        self.cuts.observe(seen)?;
        i36_same_log::check_starts(&ledger)
    }

    fn finish(&mut self, seen: &Observation<'_>) -> Check {
        self.clusters.iter_mut().try_for_each(|(side, invariants)| {
            let seen = Observation { now_us: seen.now_us, nodes: &side.views(seen.nodes) };
            invariants.iter_mut().try_for_each(|invariant| invariant.finish(&seen))
        })
    }
}
