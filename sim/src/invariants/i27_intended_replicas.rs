//! I27: a partition's intended number of replicas is one that a command asked for, and its effective
//! `min.insync.replicas` does not fall unless a command asked for less. Source: hazards 14 and 21 in hazards.md;
//! Kafka's `StripedReplicaPlacer`, for which brokers that are away count.
//!
//! Checks the newest metadata of the topics that the operator's client creates. Every command counts from its start,
//! unless it is refused. [`super::i19_liveness::restored`] checks that the replicas exist in the end.
//!
//! Exceptions that correct clusters need:
//! * A cluster with fewer nodes than replicas intends one on each node, until more join.
//! * The default minimum follows the number of replicas, so only a topic's own minimum is checked.
//!
//! Known limitations of the product, in which the minimum does fall:
//! * A copy is abandoned for lack of space while the replica that it was to replace is being drained.
//! * `replace-node` gives up a replica whose node has just come back, or was being drained already.

use super::ledger::SharedLedger;
use super::{Check, Invariant, Observation, named};
use crate::history::commands::{Command, Invocation};
use crate::history::{Event, EventKind, Outcome, Tp};
use crate::observe::{ImageView, PartitionView};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

named!("I27-intended-replicas");

/// `default.replication.factor` of the simulated nodes.
const DEFAULT_REPLICAS: usize = 3;

/// The numbers that commands have asked for, by call.
#[derive(Debug, Default)]
struct RequestedCounts {
    replicas: BTreeMap<u64, usize>,
    /// 0 for a topic that is created without a minimum of its own.
    minimums: BTreeMap<u64, usize>,
}

pub struct IntendedReplicas {
    ledger: SharedLedger,
    image: Arc<ImageView>,
    topics: BTreeMap<Arc<str>, RequestedCounts>,
    /// Fewest registered nodes since the first topic was asked for.
    fewest_nodes: usize,
    /// Calls that may have replaced a node that has lost its disk.
    replacements: BTreeSet<u64>,
}

impl IntendedReplicas {
    pub fn new(ledger: SharedLedger) -> Self {
        let (image, topics, replacements) = Default::default();
        IntendedReplicas { ledger, image, topics, fewest_nodes: usize::MAX, replacements }
    }

    fn begin(&mut self, call: u64, command: &Command) {
        let (topic, replicas, minimum) = match command {
            Command::CreateTopic(spec) => {
                self.topics.entry(spec.topic.clone()).or_default();
                (&spec.topic, spec.replicas.or(Some(DEFAULT_REPLICAS)), spec.min_insync.or(Some(0)))
            }
            Command::SetReplication { topic, replicas } => (topic, Some(*replicas), None),
            Command::Reassign { topic, to, .. } => (topic, Some(to.len()), None),
            Command::AlterTopic { topic, key: "min.insync.replicas", value } => {
                (topic, None, Some(*value as usize))
            }
            Command::Replace { node, with } => {
                self.replacements.extend(with.is_none_or(|with| with == *node).then_some(call));
                return;
            }
            _ => return,
        };
        if let Some(requests) = self.topics.get_mut(topic) {
            requests.replicas.extend(replicas.map(|count| (call, count)));
            requests.minimums.extend(minimum.map(|count| (call, count)));
        }
    }

    /// Partitions of the operator's topics, each with its intended number of replicas.
    fn partitions(&self) -> impl Iterator<Item = (&Tp, usize, &RequestedCounts)> {
        self.image
            .intended
            .iter()
            .filter_map(|(tp, intended)| Some((tp, *intended, self.topics.get(&tp.topic)?)))
    }

    fn all_asked_for(&self) -> Check {
        for (tp, intended, requests) in self.partitions() {
            let explains = |asked: &usize| (self.fewest_nodes.min(*asked)..=*asked).contains(&intended);
            if !requests.replicas.values().any(explains) {
                let asked: Vec<_> = requests.replicas.values().collect();
                return violated(format!(
                    "{tp} is to have {intended} replicas, but commands asked for {asked:?}"
                ));
            }
        }
        Ok(())
    }

    fn no_minimum_lowered(&self, earlier: &ImageView) -> Check {
        for (tp, _, requests) in self.partitions() {
            let (Some(before), Some(now)) = (earlier.partitions.get(tp), self.image.partitions.get(tp))
            else {
                continue;
            };
            let asked = requests.replicas.values().chain(requests.minimums.values());
            let least = asked.copied().min().unwrap_or(0).min(self.fewest_nodes);
            if now.counted < before.counted.min(least) && !self.is_known_limitation(earlier, before, now) {
                return violated(format!(
                    "{tp}: min.insync.replicas has fallen to {}, and no command asked for less than {least}; before \
                     {before:?}, now {now:?}",
                    now.counted
                ));
            }
        }
        Ok(())
    }

    fn is_known_limitation(&self, earlier: &ImageView, before: &PartitionView, now: &PartitionView) -> bool {
        let target = |of: &PartitionView| of.moving_to.clone().unwrap_or_else(|| of.replicas.clone());
        let mut dropped = target(before);
        let kept = target(now);
        dropped.retain(|node| !kept.contains(node));
        let is_away = |image: &ImageView, node| image.brokers.get(node).is_some_and(|broker| broker.fenced);
        let is_lost =
            |node| is_away(earlier, node) && is_away(&self.image, node) && !earlier.draining.contains(node);
        let abandons = before.moving_to.is_some() && dropped.iter().any(|node| !before.isr.contains(node));
        abandons || !self.replacements.is_empty() && !dropped.iter().any(is_lost)
    }
}

impl Invariant for IntendedReplicas {
    fn name(&self) -> &'static str {
        NAME
    }

    fn event(&mut self, event: &Event) -> Check {
        match &event.kind {
            EventKind::Command {
                call,
                invocation: Invocation { command, dry_run: false, is_wrong: false },
                ..
            } => {
                self.begin(*call, command);
                Ok(())
            }
            EventKind::CommandEnded { call, outcome: Outcome::Failed(_), .. } => {
                self.replacements.remove(call);
                for requests in self.topics.values_mut() {
                    requests.replicas.remove(call);
                    requests.minimums.remove(call);
                }
                self.all_asked_for()
            }
            _ => Ok(()),
        }
    }

    fn observe(&mut self, _: &Observation<'_>) -> Check {
        let ledger = self.ledger.borrow();
        if !ledger.newer {
            return Ok(());
        }
        let earlier = std::mem::replace(&mut self.image, ledger.newest.clone());
        if self.topics.is_empty() {
            return Ok(());
        }
        self.fewest_nodes = self.fewest_nodes.min(earlier.brokers.len()).min(self.image.brokers.len());
        self.all_asked_for()?;
        self.no_minimum_lowered(&earlier)
    }

    /// Checks that topics have grown with the cluster.
    fn finish(&mut self, _: &Observation<'_>) -> Check {
        for (tp, intended, requests) in self.partitions() {
            let least = requests.replicas.values().copied().min().unwrap_or(0).min(self.image.brokers.len());
            if intended < least {
                return violated(format!(
                    "{tp} is to have {intended} replicas, and there are nodes for {least}"
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testkit::{TestBench, assert_violation, tp};
    use super::*;
    use crate::history::Session;
    use crate::history::commands::TopicSpec;
    use crate::observe::BrokerView;

    fn begin(bench: &mut TestBench, call: u64, command: Command) {
        bench.record(EventKind::Command { session: Session(1), call, invocation: command.into() }).unwrap();
    }

    fn created(replicas: Option<usize>, min_insync: Option<usize>) -> TestBench {
        let mut bench = TestBench::new(|ledger| Box::new(IntendedReplicas::new(ledger)));
        let spec = TopicSpec { topic: "t".into(), partitions: 1, replicas, may_grow: true, min_insync };
        begin(&mut bench, 1, Command::CreateTopic(spec));
        bench
    }

    fn intend(bench: &mut TestBench, replicas: usize) -> Check {
        bench.image.intended.insert(tp(), replicas);
        bench.publish();
        bench.step()
    }

    #[test]
    fn only_a_command_that_is_not_refused_explains_the_intended_number() {
        assert_violation(intend(&mut created(None, None), 2), "2 replicas, but commands asked for [3]");
        let mut bench = created(None, None);
        intend(&mut bench, 3).unwrap();
        begin(&mut bench, 2, Command::SetReplication { topic: "t".into(), replicas: 2 });
        intend(&mut bench, 2).unwrap();
        let outcome = Outcome::Failed("too few nodes".to_owned());
        let refused = bench.record(EventKind::CommandEnded { session: Session(1), call: 2, outcome });
        assert_violation(refused, "is to have 2 replicas");
    }

    #[test]
    fn a_topic_has_fewer_replicas_only_while_the_cluster_has_too_few_nodes() {
        let mut bench = created(Some(4), None);
        intend(&mut bench, 3).unwrap();
        bench.finish().unwrap();
        bench.image.brokers.insert(4, BrokerView { epoch: 1, fenced: false });
        intend(&mut bench, 3).unwrap();
        assert_violation(bench.finish(), "there are nodes for 4");
    }

    #[test]
    fn replacing_a_lost_node_does_not_lower_a_minimum_of_the_topic() {
        for minimum in [None, Some(1), Some(2)] {
            let mut bench = created(None, minimum);
            bench.image.brokers.get_mut(&3).unwrap().fenced = true;
            intend(&mut bench, 3).unwrap();
            begin(&mut bench, 2, Command::Replace { node: 3, with: None });
            bench.agree(|agreed| (agreed.replicas, agreed.counted) = (vec![1], 1));
            match minimum {
                Some(2) => assert_violation(bench.step(), "min.insync.replicas has fallen to 1"),
                _ => bench.step().unwrap(),
            }
        }
    }
}
