//! The controller, driven by a cluster whose metadata is agreed on at once.

mod balancer;
mod comparison;
mod leadership;
mod listeners;
mod placement;
mod plan;
mod reassignment;
mod restoration;
mod shortfall;
mod slowness;
mod space;
mod unclean;
mod voters;

use crate::common::{Cluster, id, ids, tp};
use std::collections::{BTreeMap, BTreeSet};
use strandline_core::controller::{
    Controller, ControllerConfig, Effect, Heartbeat, LogEnd, LogEndReport, Membership,
};
use strandline_metadata::{Command, Delta, Election, Response};
use strandline_record::{BrokerId, LeaderEpoch, Offset, TopicPartition};

struct Fixture {
    cluster: Cluster,
    controller: Controller,
    now_ms: u64,
    /// Commands proposed after an image, and not agreed on yet.
    proposed: Vec<Command>,
    /// Last epoch and end of each broker's logs, as the broker reports them.
    logs: BTreeMap<u64, (Option<i32>, i64)>,
    /// The rest of these reports.
    details: BTreeMap<u64, LogEndReport>,
    /// Size of each partition, as its replicas report it.
    size: u64,
    /// Bytes that each broker's replicas lack.
    behind: BTreeMap<u64, u64>,
    /// Raft's voters; `None`: all brokers.
    voters: Option<BTreeSet<BrokerId>>,
}

fn fixture(cluster: Cluster) -> Fixture {
    let controller = Controller::new(id(1), ControllerConfig::default(), &cluster.image, 0);
    Fixture {
        cluster,
        controller,
        now_ms: 0,
        proposed: vec![],
        logs: BTreeMap::new(),
        details: BTreeMap::new(),
        size: 0,
        behind: BTreeMap::new(),
        voters: None,
    }
}

impl Fixture {
    /// Lets time pass while every unfenced broker sends heartbeats. Returns the controller's proposals.
    fn pass(&mut self, ms: u64) -> Vec<Command> {
        let mut proposed = std::mem::take(&mut self.proposed);
        let all: BTreeSet<BrokerId> = self.cluster.image.brokers.keys().copied().collect();
        let voters = self.voters.clone().unwrap_or_else(|| all.clone());
        let membership = Membership { learners: &all - &voters, voters, ..Membership::default() };
        let until_ms = self.now_ms + ms;
        while self.now_ms < until_ms {
            self.now_ms += 100;
            for broker in self.cluster.image.brokers.values().filter(|broker| !broker.fenced) {
                let id = broker.id;
                let epoch = broker.epoch;
                let metadata_index = self.cluster.image.index;
                let beat = Heartbeat {
                    id,
                    epoch,
                    metadata_index,
                    wants_unfenced: true,
                    shutting_down: false,
                    disk_full: false,
                };
                assert_eq!(self.controller.heartbeat(&beat, &self.cluster.image, self.now_ms).1, []);
            }
            let effects = self.controller.tick(&self.cluster.image, &membership, self.now_ms);
            let is_question =
                |effect: &Effect| matches!(effect, Effect::AskLogEnds { .. } | Effect::AskLogSizes { .. });
            let (questions, effects): (Vec<_>, _) = effects.into_iter().partition(is_question);
            questions.into_iter().for_each(|question| self.respond(question));
            for command in commands(effects) {
                // The states of brokers are agreed on at once, so that tests see only the decisions that follow.
                if matches!(command, Command::SetBrokerState { .. }) {
                    self.agree(command);
                    proposed.append(&mut self.proposed);
                } else {
                    proposed.push(command);
                }
            }
        }
        proposed
    }

    /// Sends a broker's report about its logs, if it has one.
    fn respond(&mut self, question: Effect) {
        if let Effect::AskLogSizes { id, partitions, .. } = question {
            // A new replica has copied nothing.
            let is_new = |tp| self.cluster.image.new_replicas(tp).any(|new| new == id);
            let behind = self.behind.get(&id.get()).copied().unwrap_or(0);
            let size = |tp| (tp, if is_new(tp) { 0 } else { self.size - behind });
            let sizes: Vec<_> = partitions.into_iter().map(size).collect();
            let positions: Vec<_> = sizes.iter().map(|(tp, bytes)| (*tp, Offset(*bytes as i64))).collect();
            self.controller.log_positions(id, &positions);
            return self.controller.log_sizes(id, &sizes, self.now_ms);
        }
        let Effect::AskLogEnds { id, partitions, .. } = question else { panic!("{question:?}") };
        let Some(&(last_epoch, end)) = self.logs.get(&id.get()) else { return };
        let log = LogEnd { last_epoch: last_epoch.map(LeaderEpoch), end: Offset(end) };
        let report = |tp: TopicPartition| {
            let leader_epoch = self.cluster.image.partition(tp).expect("it was asked for").leader_epoch;
            let broker_epoch = self.cluster.epoch(id.get());
            let received_ms = self.now_ms;
            let details = self.details.get(&id.get()).cloned().unwrap_or_default();
            (tp, LogEndReport { broker_epoch, leader_epoch, log, received_ms, ..details })
        };
        let reports = partitions.into_iter().map(report).collect();
        self.controller.log_ends(id, reports);
    }

    /// Like `pass`, but everything proposed is agreed on at once.
    fn carry_on(&mut self, ms: u64) -> Vec<Command> {
        let until_ms = self.now_ms + ms;
        let mut all = vec![];
        while self.now_ms < until_ms {
            for command in self.pass(100) {
                self.agree(command.clone());
                all.push(command);
            }
        }
        all
    }

    fn agree(&mut self, command: Command) {
        let (response, delta) = self.cluster.apply(command.clone());
        assert!(!matches!(response, Response::Rejected(_)), "{command:?}: {response:?}");
        self.sees(&delta);
    }

    fn sees(&mut self, delta: &Delta) {
        self.proposed.extend(commands(self.controller.image(&self.cluster.image, delta, self.now_ms)));
    }

    fn drain(&mut self, broker: u64) {
        let delta = self.cluster.drain(broker);
        self.sees(&delta);
    }

    /// The partition's leader adds all replicas to the ISR.
    fn all_catch_up(&mut self, number: i32) {
        let partition = self.cluster.partition(number);
        let alive = |id: &&BrokerId| self.cluster.image.broker(**id).is_some_and(|b| !b.fenced);
        let isr = partition.replicas.iter().filter(alive).map(|&id| (id, self.cluster.epoch(id.get())));
        let command = Command::AlterPartition {
            tp: tp(number),
            requester: partition.leader.expect("a leader"),
            leader_epoch: partition.leader_epoch,
            partition_epoch: partition.partition_epoch,
            isr: isr.collect(),
        };
        self.agree(command);
    }

    fn move_to(&mut self, number: i32, target: &[u64]) {
        self.agree(Command::SetReassignment { tp: tp(number), target: Some(ids(target)) });
    }
}

/// All proposed commands, without their batches.
fn commands(effects: Vec<Effect>) -> Vec<Command> {
    let commands = |effect| match effect {
        Effect::Propose(Command::Batch(commands)) => commands,
        Effect::Propose(command) => vec![command],
        Effect::ChangeVoters(_) | Effect::TransferLeadership { .. } => vec![],
        other => panic!("{other:?}"),
    };
    effects.into_iter().flat_map(commands).collect()
}

fn to(number: i32, broker: u64) -> Command {
    Command::ElectLeader { tp: tp(number), kind: Election::To(id(broker)) }
}

fn racked(racks: &[Option<&str>]) -> Cluster {
    let mut cluster = Cluster::of(0);
    for (i, rack) in racks.iter().enumerate() {
        cluster.join(i as u64 + 1, *rack);
    }
    cluster
}
