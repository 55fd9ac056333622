//! The controller and the metadata machine among modelled nodes.
//!
//! The nodes do what the controller sees of real ones: they register, send heartbeats, respond to requests and report
//! replicas that are in sync. Raft is its membership, and commits at once while a majority of the voters runs. Producers
//! write to every partition all the time, so a replica that cannot write leaves the ISR.
//!
//! A replica that returns is in sync at once. The operator's commands use the planning code of the nodes.

mod disks;
mod operator;

pub(crate) use disks::Traffic;
pub(crate) use operator::target_replicas;

use disks::Disks;
use operator::Orders;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use strandline_core::controller::{
    Controller, ControllerConfig, Effect, Heartbeat, LogEndReport, Membership, ProbeOutcome, ReportedDisk,
    StreamId,
};
use strandline_core::disk::{DiskHealth, DiskLimits, DiskMonitor, DiskSample};
use strandline_metadata::{BrokerEndpoints, Command, Delta, Image, MetadataVersion, Response, machine};
use strandline_record::{BrokerEpoch, BrokerId, Offset, TopicPartition};
use uuid::Uuid;

pub(crate) const SECOND_MS: u64 = 1_000;
pub(crate) const MINUTE_MS: u64 = 60 * SECOND_MS;
pub(crate) const HOUR_MS: u64 = 60 * MINUTE_MS;

const CLUSTER_ID: Uuid = Uuid::from_u128(1);
/// The defaults of `disk.reserved.bytes`, `disk.leader.headroom.bytes` and `disk.stall.ms`.
const RESERVED_BYTES: u64 = 256 << 20;
const DISK_LIMITS: DiskLimits = DiskLimits { headroom_bytes: 768 << 20, stall_ms: 3_000 };
/// Most images that follow each other within one step. A controller that needs more reacts to its own commands without
/// end.
const IMAGES_PER_STEP_MAX: usize = 10_000;
/// Most characters of a command in a message.
const COMMAND_CHARS_MAX: usize = 200;

/// The state of a node's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Process {
    /// It runs, and has not registered yet.
    Starting,
    Running,
    /// It has announced its shutdown.
    Stopping,
    /// It has ended, and its machine refuses connections.
    Ended,
    /// Its machine does not respond.
    Silent,
}

#[derive(Clone, Debug)]
pub(crate) struct Node {
    /// `None` if its configuration names none.
    pub rack: Option<usize>,
    pub disk_bytes: u64,
    /// Whether files of another program take all free space.
    pub has_foreign_files: bool,
    /// Whether its data is gone. It starts again, empty, once it has been removed.
    pub has_lost_disk: bool,
    pub process: Process,
    /// Whether an operator has ordered its removal.
    pub is_leaving: bool,
    epoch: BrokerEpoch,
    clean_epoch: Option<BrokerEpoch>,
    /// Index of the metadata when the process last ended; 0 if it never has.
    pub stopped_at: u64,
    /// The session stream to the present controller.
    stream: Option<StreamId>,
    monitor: DiskMonitor,
}

impl Node {
    fn new(rack: Option<usize>, disk_bytes: u64, now_ms: u64) -> Self {
        Node {
            rack,
            disk_bytes,
            has_foreign_files: false,
            has_lost_disk: false,
            process: Process::Starting,
            is_leaving: false,
            epoch: BrokerEpoch(0),
            clean_epoch: None,
            stopped_at: 0,
            stream: None,
            monitor: DiskMonitor::new(DISK_LIMITS, disk_sample(disk_bytes, 0), now_ms),
        }
    }

    pub fn is_up(&self) -> bool {
        !matches!(self.process, Process::Ended | Process::Silent)
    }

    /// Whether the node is up, and is meant to stay.
    pub fn is_fit(&self) -> bool {
        self.is_up() && !self.is_leaving
    }

    pub fn has_healthy_disk(&self) -> bool {
        self.monitor.health() == DiskHealth::Healthy
    }

    fn sample(&self, log_bytes: u64) -> DiskSample {
        disk_sample(self.disk_bytes, if self.has_foreign_files { self.disk_bytes } else { log_bytes })
    }
}

#[derive(Clone)]
pub(crate) struct Cluster {
    pub nodes: BTreeMap<BrokerId, Node>,
    pub disks: Disks,
    pub orders: Orders,
    now_ms: u64,
    image: Image,
    /// The changes that the disks and the controller have not seen yet.
    delta: Delta,
    membership: Membership,
    /// `None` while Raft has no leader.
    controller: Option<Controller>,
    /// The voter that wins the next election, if it is up.
    candidate: Option<BrokerId>,
    effects: VecDeque<Effect>,
    last_proposal: Option<Command>,
    last_id: u64,
    last_stream: StreamId,
    /// Whether the metadata or Raft's membership or leader has changed in this step.
    has_changed: bool,
    /// Whether the controller has got a response in this step, which it uses within a second.
    has_response: bool,
}

impl Cluster {
    pub fn new() -> Self {
        let mut cluster = Cluster {
            nodes: BTreeMap::new(),
            disks: Disks::default(),
            orders: Orders::default(),
            now_ms: 0,
            image: Image::default(),
            delta: Delta::default(),
            membership: Membership::default(),
            controller: None,
            candidate: None,
            effects: VecDeque::new(),
            last_proposal: None,
            last_id: 0,
            last_stream: 0,
            has_changed: false,
            has_response: false,
        };
        let metadata_version = MetadataVersion::LATEST;
        cluster.apply(&Command::FormCluster { cluster_id: CLUSTER_ID, now_ms: 0, metadata_version });
        cluster
    }

    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    pub fn image(&self) -> &Image {
        &self.image
    }

    pub fn membership(&self) -> &Membership {
        &self.membership
    }

    /// The node that runs the controller; `None` while Raft has no leader.
    pub fn controller_id(&self) -> Option<BrokerId> {
        self.controller.as_ref().map(Controller::me)
    }

    /// Commands that were applied since the last event.
    pub fn commands(&self) -> u64 {
        self.disks.traffic.commands
    }

    /// The beginning of the controller's latest proposal.
    pub fn last_command(&self) -> String {
        let Some(command) = &self.last_proposal else { return "no proposal".to_owned() };
        format!("{command:?}").chars().take(COMMAND_CHARS_MAX).collect()
    }

    /// Returns the work since the last call.
    pub fn take_traffic(&mut self) -> Traffic {
        Traffic { last_command: self.last_command(), ..std::mem::take(&mut self.disks.traffic) }
    }

    /// See [`Disks::copying_ms`].
    pub fn copying_ms(&self) -> Option<u64> {
        self.disks.copying_ms(&self.image)
    }

    /// Starts a new node. The first three are Raft's first voters, whatever their racks are.
    pub fn join(&mut self, rack: Option<usize>, disk_bytes: u64) -> BrokerId {
        self.last_id += 1;
        let id = BrokerId(self.last_id);
        self.nodes.insert(id, Node::new(rack, disk_bytes, self.now_ms));
        if self.last_id <= 3 {
            self.membership.voters.insert(id);
        } else {
            self.membership.learners.insert(id);
        }
        id
    }

    /// Starts a node again, unless it runs or has been removed or has lost its disk. A shutdown that has not ended is cut short.
    pub fn start(&mut self, id: BrokerId) {
        let Some(node) = self.nodes.get_mut(&id) else { return };
        if node.process != Process::Running && !node.has_lost_disk {
            node.process = Process::Starting;
        }
    }

    /// Lets another program fill the disk of a node, or deletes its files.
    pub fn set_foreign_files(&mut self, id: BrokerId, are_there: bool) {
        if let Some(node) = self.nodes.get_mut(&id) {
            node.has_foreign_files = are_there;
            self.orders.forget_leader(id);
        }
    }

    /// Ends a node and its data. An operator then runs `cluster replace-node`, and starts it again.
    pub fn lose_disk(&mut self, id: BrokerId) {
        self.stop(id, Process::Ended);
        if let Some(node) = self.nodes.get_mut(&id) {
            node.has_lost_disk = true;
        }
    }

    /// Lets a replica fail on a node that is well, as if its log could not be opened.
    pub fn break_replica(&mut self, tp: TopicPartition, id: BrokerId) {
        self.disks.break_replica(tp, id);
        self.orders.forget_leader(id);
    }

    /// Begins a controlled shutdown (`Stopping`), or ends the process at once.
    pub fn stop(&mut self, id: BrokerId, process: Process) {
        let Some(node) = self.nodes.get_mut(&id) else { return };
        node.process = process;
        if process == Process::Stopping {
            return;
        }
        node.stopped_at = self.image.index;
        self.orders.forget_leader(id);
        let stream = node.stream.take();
        if self.controller_id() == Some(id) {
            self.depose(None);
        }
        if let Some(controller) = &mut self.controller
            && let Some(stream) = stream.filter(|_| process == Process::Ended)
        {
            self.effects.extend(controller.stream_closed(id, stream, &self.image, self.now_ms));
        }
    }

    /// Ends the term of Raft's leader. The controller's state is lost.
    pub fn depose(&mut self, candidate: Option<BrokerId>) {
        self.controller = None;
        self.candidate = candidate;
        self.effects.clear();
        self.has_changed = true;
    }

    /// Commits a user's command, and returns whether it was accepted.
    pub fn order(&mut self, command: &Command) -> bool {
        if !self.has_majority() {
            return false;
        }
        let response = self.apply(command);
        self.publish();
        !matches!(response, Response::Rejected(_))
    }

    /// Lets time pass, in which only copies proceed.
    pub fn advance(&mut self, elapsed_ms: u64) {
        self.now_ms += elapsed_ms;
        self.disks.advance(&self.image, elapsed_ms);
    }

    /// Whether the controller has just got a response, so that the clock must not jump.
    pub fn has_response(&self) -> bool {
        self.has_response
    }

    /// Gives each node and the controller one turn, and carries out all that follows at once. Returns whether the
    /// metadata or Raft's membership or leader has changed.
    pub fn step(&mut self) -> bool {
        self.has_response = false;
        if !self.has_majority() {
            self.depose(None);
            self.has_changed = false;
            return false;
        }
        self.refresh_membership();
        if self.controller.is_none() {
            self.elect();
        }
        let ids: Vec<BrokerId> = self.nodes.keys().copied().collect();
        for &id in &ids {
            self.send_heartbeat(id);
        }
        for &id in &ids {
            self.start_or_leave(id);
        }
        self.publish();
        let changes = self.disks.isr_changes(&self.image);
        if !changes.is_empty() {
            self.apply(&Command::Batch(changes));
        }
        self.carry_out_effects();
        if let Some(controller) = &mut self.controller {
            self.effects.extend(controller.tick(&self.image, &self.membership, self.now_ms));
        }
        self.carry_out_effects();
        std::mem::take(&mut self.has_changed)
    }

    fn is_up(&self, id: BrokerId) -> bool {
        self.nodes.get(&id).is_some_and(Node::is_up)
    }

    pub fn has_majority(&self) -> bool {
        self.has_majority_without(&[])
    }

    /// Whether a majority of the voters would be up if these nodes stopped.
    pub fn has_majority_without(&self, stopped: &[BrokerId]) -> bool {
        let voters = &self.membership.voters;
        voters.iter().filter(|id| self.is_up(**id) && !stopped.contains(id)).count() > voters.len() / 2
    }

    /// Whether a node is up, and its disk takes records.
    pub fn works(&self, id: BrokerId) -> bool {
        self.is_up(id) && !self.disks.is_full(id)
    }

    /// Whether a person has ordered that the node gives all its replicas away.
    pub fn is_drained(&self, id: BrokerId) -> bool {
        self.image.broker(id).is_some_and(|broker| broker.draining)
    }

    fn refresh_membership(&mut self) {
        let members = self.membership.voters.iter().chain(&self.membership.learners);
        self.membership.reached = members.copied().filter(|id| self.is_up(*id)).collect();
        self.membership.caught_up = self.membership.reached.clone();
    }

    fn elect(&mut self) {
        let voters = &self.membership.voters;
        let wanted = self.candidate.iter().filter(|id| voters.contains(id));
        let me = wanted.chain(voters).copied().find(|id| self.is_up(*id)).expect("a majority is up");
        self.controller = Some(Controller::new(me, ControllerConfig::default(), &self.image, self.now_ms));
        for node in self.nodes.values_mut() {
            node.stream = None;
        }
        // The metadata does not tell the new controller which replicas have just moved.
        self.disks.excuse_moves();
        self.disks.traffic.has_new_controller = true;
        self.has_changed = true;
    }

    fn send_heartbeat(&mut self, id: BrokerId) {
        let Some(controller) = &mut self.controller else { return };
        let Some(node) = self.nodes.get_mut(&id) else { return };
        if !matches!(node.process, Process::Running | Process::Stopping) {
            return;
        }
        if node.stream.is_none() {
            self.last_stream += 1;
            node.stream = Some(self.last_stream);
            controller.stream_opened(id, self.last_stream);
        }
        let sample = node.sample(self.disks.used_bytes(id));
        self.disks.set_full(id, sample.free_bytes <= sample.reserved_bytes, &self.image);
        let was_full = !node.monitor.health().accepts_records();
        let health = node.monitor.sample(&sample, self.now_ms);
        if !health.accepts_records() {
            self.orders.forget_leader(id);
        } else if was_full {
            // Like the return of a node, this is a further cause for moves.
            self.disks.excuse_moves();
        }
        controller.report_disk(id, ReportedDisk { health, ..ReportedDisk::default() });
        controller.report_room(id, Some(node.monitor.room_bytes(&sample)));
        controller.report_lacking_records(id, self.disks.broken_on(id));
        let beat = Heartbeat {
            id,
            epoch: node.epoch,
            metadata_index: self.image.index,
            wants_unfenced: true,
            shutting_down: node.process == Process::Stopping,
            disk_full: !health.accepts_records(),
        };
        let (reply, effects) = controller.heartbeat(&beat, &self.image, self.now_ms);
        self.effects.extend(effects);
        if reply.may_shut_down {
            node.clean_epoch = Some(node.epoch);
            self.stop(id, Process::Ended);
        }
    }

    /// Takes the next step of a node's start or of its removal, if one is due.
    fn start_or_leave(&mut self, id: BrokerId) {
        let node = &self.nodes[&id];
        if node.process == Process::Starting {
            return self.register(id);
        }
        if node.has_lost_disk && self.image.broker(id).is_some_and(|broker| broker.fenced) {
            self.give_up_replicas(id);
        }
        let node = &self.nodes[&id];
        if !node.is_leaving || !self.disks.is_empty(id) || self.membership.voters.contains(&id) {
            return;
        }
        if node.process == Process::Running {
            self.stop(id, Process::Stopping);
        } else if !node.is_up() && self.apply(&Command::UnregisterBroker { id }) == Response::Done {
            let removed = self.nodes.remove(&id).expect("the node exists");
            self.disks.set_full(id, false, &self.image);
            if removed.has_lost_disk {
                self.disks.note_empty_return(id);
                self.nodes.insert(id, Node::new(removed.rack, removed.disk_bytes, self.now_ms));
            }
        }
    }

    fn register(&mut self, id: BrokerId) {
        let node = &self.nodes[&id];
        let address: Arc<str> = format!("node-{id}:7170").into();
        let command = Command::RegisterBroker {
            id,
            directory: Uuid::from_u128(id.0.into()),
            cluster_id: CLUSTER_ID,
            endpoints: BrokerEndpoints { peer: address.clone(), grpc: address, ..BrokerEndpoints::default() },
            rack: node.rack.map(|rack| rack_name(Some(rack)).into()),
            clean_epoch: node.clean_epoch,
            process: Default::default(),
        };
        let Response::Registered { epoch } = self.apply(&command) else {
            panic!("node {id} cannot register")
        };
        let node = self.nodes.get_mut(&id).expect("the node exists");
        node.epoch = epoch;
        node.process = Process::Running;
        self.disks.note_restart(id);
    }

    fn apply(&mut self, command: &Command) -> Response {
        let index = self.image.index + 1;
        let mut delta = Delta::default();
        let response = machine::apply(&mut self.image, index, command, &mut delta);
        self.disks.traffic.commands += match command {
            Command::Batch(parts) => parts.len() as u64,
            _ => 1,
        };
        // The controller also records that an absence lasts, which is no reason to look closely.
        let is_only_time = matches!(command, Command::SetBrokerState { .. }) && response == Response::Done;
        self.has_changed |= !(is_only_time && delta.is_empty());
        self.delta.merge(delta);
        response
    }

    /// Shows the latest changes of the metadata to the disks and to the controller.
    fn publish(&mut self) {
        let delta = std::mem::take(&mut self.delta);
        if delta.is_empty() {
            return;
        }
        self.disks.follow(&self.image, &delta);
        if let Some(controller) = &mut self.controller {
            self.effects.extend(controller.image(&self.image, &delta, self.now_ms));
        }
    }

    fn carry_out_effects(&mut self) {
        for _ in 0..IMAGES_PER_STEP_MAX {
            self.publish();
            if self.effects.is_empty() {
                return;
            }
            while let Some(effect) = self.effects.pop_front() {
                self.carry_out(effect);
            }
        }
        panic!("the controller answers each image with a command, lately {}", self.last_command());
    }

    fn carry_out(&mut self, effect: Effect) {
        match effect {
            Effect::Propose(command) => {
                if let Command::UnfenceBroker { id, .. } = &command {
                    self.disks.excuse_moves_since(self.nodes[id].stopped_at);
                }
                self.apply(&command);
                self.last_proposal = Some(command);
            }
            Effect::Probe { id, .. } => self.respond_to_probe(id),
            Effect::AskLogEnds { id, partitions, .. } => self.report_log_ends(id, &partitions),
            Effect::AskLogSizes { id, partitions, .. } => self.report_log_sizes(id, &partitions),
            Effect::AddLearner { id, .. } => {
                self.membership.learners.insert(id);
                self.has_changed = true;
            }
            Effect::MoveMember { .. } => unreachable!("no node changes its address"),
            Effect::ChangeVoters(voters) => {
                let former = std::mem::replace(&mut self.membership.voters, voters);
                self.membership.learners.extend(former);
                self.membership.learners.retain(|id| !self.membership.voters.contains(id));
                self.has_changed = true;
            }
            Effect::RemoveLearner(id) => {
                self.membership.learners.remove(&id);
                self.has_changed = true;
            }
            Effect::TransferLeadership { to } | Effect::HandOver { to, .. } => self.depose(Some(to)),
        }
    }

    fn respond_to_probe(&mut self, id: BrokerId) {
        let Some(controller) = &mut self.controller else { return };
        let Some(node) = self.nodes.get(&id) else { return };
        let outcome = match node.process {
            Process::Starting => ProbeOutcome::Alive { epoch: None },
            Process::Running | Process::Stopping => ProbeOutcome::Alive { epoch: Some(node.epoch) },
            Process::Ended => ProbeOutcome::Refused,
            Process::Silent => ProbeOutcome::Unreachable,
        };
        self.effects.extend(controller.probe_finished(id, outcome, &self.image, self.now_ms));
    }

    /// Nobody writes records, so all complete logs end at the same place.
    fn report_log_ends(&mut self, id: BrokerId, partitions: &[TopicPartition]) {
        let Some(controller) = &mut self.controller else { return };
        let Some(node) = self.nodes.get(&id).filter(|node| node.is_up()) else { return };
        let mut reports = Vec::new();
        for &tp in partitions {
            let Some(partition) = self.image.partition(tp) else { continue };
            let report = LogEndReport {
                broker_epoch: node.epoch,
                leader_epoch: partition.leader_epoch,
                received_ms: self.now_ms,
                ..LogEndReport::default()
            };
            reports.push((tp, report));
        }
        controller.log_ends(id, reports);
    }

    fn report_log_sizes(&mut self, id: BrokerId, partitions: &[TopicPartition]) {
        if !self.is_up(id) {
            return;
        }
        let Some(controller) = &mut self.controller else { return };
        let sizes = partitions.iter().filter_map(|tp| Some((*tp, self.disks.log_bytes(*tp, id)?)));
        let sizes: Vec<(TopicPartition, u64)> = sizes.collect();
        controller.log_sizes(id, &sizes, self.now_ms);
        // Each byte stands for a record.
        let positions: Vec<_> = sizes.iter().map(|(tp, bytes)| (*tp, Offset(*bytes as i64))).collect();
        controller.log_positions(id, &positions);
        self.has_response = true;
    }
}

/// A real node would refuse records before its disk overflows. A modelled one only has no free space then.
fn disk_sample(total_bytes: u64, used_bytes: u64) -> DiskSample {
    let free_bytes = total_bytes.saturating_sub(used_bytes);
    DiskSample { total_bytes, free_bytes, reserved_bytes: RESERVED_BYTES, ..DiskSample::default() }
}

pub(crate) fn rack_name(rack: Option<usize>) -> String {
    match rack {
        Some(rack) => format!("zone-{}", rack + 1),
        None => "no zone".to_owned(),
    }
}

pub(crate) fn partition_name(image: &Image, tp: TopicPartition) -> String {
    let topic = image.topics.get(&tp.topic).map_or("a deleted topic", |topic| &topic.name);
    format!("{topic}/{}", tp.partition.0)
}
