//! I57: `can-stop` agrees if and only if the stop of a node or a rack is harmless, and writes go on after that stop.
//! Source: hazards 74, 77 and 78 in hazards.md.
//!
//! Not a [`super::Invariant`]: a response promises nothing about later faults, so conditions ask in their opening
//! phase, which has no other faults. The cluster may change during the call, so [`StopRequest`] refutes a response only
//! if the opposite held all the time.

use super::i56_served::{AwaitedService, ClientWaits};
use super::{Check, named};
use crate::history::Tp;
use crate::observe::{ImageView, NodeView};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

named!("I57-safe-stop");

/// Longest wait of an SDK producer after the stop.
const SDK_WAIT_MAX: Duration = Duration::from_secs(10);
/// The same for Kafka and HTTP producers, which notice a machine without power only by their own timeouts.
const OTHER_WAIT_MAX: Duration = Duration::from_secs(20);

/// A part of the cluster that the loss of some nodes would make unavailable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outage {
    Majority,
    /// Fewer than `min.insync.replicas` undamaged replicas would be left in sync.
    Partition(Tp),
}

impl fmt::Display for Outage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Outage::Majority => f.write_str("no majority of the voters would be left"),
            Outage::Partition(tp) => write!(f, "too few whole replicas of {tp} would be left in sync"),
        }
    }
}

/// Everything that the loss of the nodes in `lost` would stop, the majority first.
pub fn outages(views: &BTreeMap<u64, NodeView>, lost: &BTreeSet<u64>) -> Vec<Outage> {
    let Some(newest) = views.values().max_by_key(|view| view.image.index) else { return Vec::new() };
    let image = &newest.image;
    let stays = |id: &u64| views.contains_key(id) && !lost.contains(id);
    let mut outages = Vec::new();
    let voters = Vec::from_iter((0..64).filter(|id: &u64| newest.raft.voters & (1 << id) != 0));
    let votes = voters.iter().filter(|id| stays(id)).count();
    if voters.iter().any(|id| lost.contains(id)) && votes <= voters.len() / 2 {
        outages.push(Outage::Majority);
    }
    for (tp, partition) in &image.partitions {
        let left = partition.isr.iter().filter(|id| stays(id) && is_whole(&views[*id], tp)).count();
        if !partition.isr.is_disjoint(lost) && left < minimum(image, tp) {
            outages.push(Outage::Partition(tp.clone()));
        }
    }
    outages
}

fn is_whole(view: &NodeView, tp: &Tp) -> bool {
    view.replicas.get(tp).is_some_and(|replica| !replica.reports_damage())
}

/// The number of in-sync replicas that a write to a partition of `image` needs.
pub fn minimum(image: &ImageView, tp: &Tp) -> usize {
    let configured = image.min_insync.get(&tp.topic).copied().unwrap_or(2);
    configured.min(image.partitions[tp].counted).max(1)
}

/// The running nodes of each rack.
pub fn racks(views: &BTreeMap<u64, NodeView>) -> BTreeMap<Arc<str>, BTreeSet<u64>> {
    let mut racks: BTreeMap<Arc<str>, BTreeSet<u64>> = BTreeMap::new();
    for view in views.values() {
        if let Some(rack) = &view.setup.rack {
            racks.entry(rack.clone()).or_default().insert(view.node);
        }
    }
    racks
}

/// Whether this view ignores a node: it is recorded as replaced, and really has no replica and no vote.
pub fn is_replaced(view: &NodeView, id: u64) -> bool {
    view.image.replaced.contains(&id)
        && view.raft.voters & (1 << id) == 0
        && view.image.partitions.values().all(|partition| !partition.replicas.contains(&id))
}

/// A call of `can-stop` that is under way.
#[derive(Debug)]
pub struct StopRequest {
    nodes: BTreeSet<u64>,
    was_harmless: bool,
    outage: Option<Outage>,
}

impl StopRequest {
    pub fn new(nodes: BTreeSet<u64>) -> StopRequest {
        StopRequest { nodes, was_harmless: false, outage: None }
    }

    /// Follows the cluster after a step.
    pub fn observe(&mut self, views: &BTreeMap<u64, NodeView>) {
        match outages(views, &self.nodes).into_iter().next() {
            Some(outage) => self.outage = Some(outage),
            None => self.was_harmless = true,
        }
    }

    /// Judges a "yes".
    ///
    /// # Errors
    /// The stop was harmful during the whole call.
    pub fn check_consent(&self) -> Check {
        match &self.outage {
            Some(outage) if !self.was_harmless => {
                violated(format!("can-stop agrees for the nodes {:?}, but {outage}", self.nodes))
            }
            _ => Ok(()),
        }
    }

    /// Judges a "no" of a cluster without any fault.
    ///
    /// # Errors
    /// The stop was harmless during the whole call.
    pub fn check_refusal(&self, reason: &str) -> Check {
        if self.outage.is_some() {
            return Ok(());
        }
        violated(format!("the nodes {:?} can stop without harm, but can-stop refuses: {reason}", self.nodes))
    }
}

/// Checks the producers after a stop at `stopped_us` to which `can-stop` has agreed.
///
/// # Errors
/// Names a producer that has waited too long.
pub fn check_writes(client_waits: &ClientWaits, stopped_us: u64, now_us: u64) -> Check {
    for (awaited, wait_us) in client_waits.waits(now_us) {
        let AwaitedService::Write { client, .. } = awaited else { continue };
        let allowed = if client.starts_with("producer-") { SDK_WAIT_MAX } else { OTHER_WAIT_MAX };
        if Duration::from_micros(wait_us.end.saturating_sub(wait_us.start.max(stopped_us))) > allowed {
            return violated(format!("can-stop has agreed, but since the stop {awaited} for {allowed:?}"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::ledger::LedgerKeeper;
    use super::super::testkit::{TestBench, WRITER, assert_violation, tp};
    use super::*;
    use crate::history::{Acks, Attempt, Event, EventKind};

    fn bench() -> TestBench {
        TestBench::new(|ledger| Box::new(LedgerKeeper(ledger)))
    }

    fn request(bench: &TestBench, nodes: &[u64]) -> StopRequest {
        let mut request = StopRequest::new(nodes.iter().copied().collect());
        request.observe(&bench.nodes);
        request
    }

    #[test]
    fn one_of_three_nodes_may_stop_and_two_may_not() {
        let bench = bench();
        request(&bench, &[3]).check_consent().unwrap();
        assert_violation(request(&bench, &[3]).check_refusal("no"), "without harm");
        assert_violation(request(&bench, &[2, 3]).check_consent(), "no majority");
        request(&bench, &[2, 3]).check_refusal("no").unwrap();
    }

    #[test]
    fn a_replica_that_is_behind_damaged_or_dead_is_no_spare() {
        let changes: [fn(&mut TestBench); 3] = [
            |bench| bench.agree(|agreed| agreed.isr = [1, 3].into()),
            |bench| bench.replica(2).damaged_ranges.push(0..5),
            |bench| drop(bench.nodes.remove(&2)),
        ];
        for change in changes {
            let mut bench = bench();
            change(&mut bench);
            assert!(outages(&bench.nodes, &[3].into()).contains(&Outage::Partition(tp())));
            request(&bench, &[2]).check_consent().unwrap();
        }
    }

    #[test]
    fn a_change_during_the_call_allows_both_responses() {
        let mut bench = bench();
        let mut request = request(&bench, &[3]);
        bench.replica(2).damaged = true;
        request.observe(&bench.nodes);
        request.check_consent().unwrap();
        request.check_refusal("no").unwrap();
    }

    #[test]
    fn a_producer_must_be_served_soon_after_the_stop() {
        let mut client_waits = ClientWaits::default();
        let kind = EventKind::Send {
            session: WRITER,
            attempt: Attempt(1),
            tp: tp(),
            acks: Acks::All,
            idempotent: true,
            once: true,
            key: None,
        };
        client_waits.follow(&Event { at_us: 0, kind }, &"producer-0".into());
        check_writes(&client_waits, 5_000_000, 15_000_000).unwrap();
        assert_violation(
            check_writes(&client_waits, 5_000_000, 16_000_000),
            "producer-0 cannot write to t-0",
        );
    }
}
