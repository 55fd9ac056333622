//! The cluster: brokers, agreed history, and everything in flight between them.

use crate::committed::CommittedRecords;
use crate::log::{Log, Record};
use crate::profile::Profile;
use std::collections::{BTreeMap, BTreeSet};
use strandline_core::partition::{
    Effects, FetchResponse, FlushToken, Follower, FollowerAck, FollowerRequest, IdleReason, Leader,
    LeaderConfig, LogState, Replica, Role, RoleChange,
};
use strandline_metadata::version::KEPT_CANDIDATES_SINCE;
use strandline_metadata::{BrokerEndpoints, Command, Delta, Image, Partition, Rejection, Response, machine};
use strandline_record::{BrokerEpoch, BrokerId, LeaderEpoch, Offset, PartitionId, TopicId, TopicPartition};
use uuid::Uuid;

pub const BROKERS: u64 = 4;
pub const TP: TopicPartition =
    TopicPartition { topic: TopicId(Uuid::from_u128(7)), partition: PartitionId(0) };

pub struct World {
    pub profile: &'static Profile,
    pub now_ms: u64,
    /// Agreed history; the last image is the current one.
    pub history: Vec<Image>,
    pub nodes: BTreeMap<BrokerId, Node>,
    pub net: Vec<Message>,
    pub proposals: Vec<Command>,
    pub responses: Vec<(BrokerId, Result<Partition, Rejection>)>,
    pub committed: CommittedRecords,
    /// Set if a high watermark passed an offset that already had another value.
    pub broken: Option<String>,
    pub next_value: u64,
    pub high_watermarks: BTreeMap<(BrokerId, LeaderEpoch), Offset>,
    /// The values of the records that each replica has ever had on disk; only for checks.
    pub ever_flushed: BTreeSet<(BrokerId, u64)>,
    pub damage_happened: bool,
    pub stats: Stats,
    pub trace: Vec<String>,
    /// Whether steps are described.
    pub describes: bool,
}

pub struct Node {
    pub id: BrokerId,
    pub up: bool,
    /// Number of processes that the node has had.
    pub life: u64,
    pub log: Log,
    pub image: usize,
    pub registered: Option<BrokerEpoch>,
    /// Written to disk by a clean stop and erased by the next start.
    pub clean_epoch: Option<BrokerEpoch>,
    pub position: Position,
    pub replica: Replica,
    /// Flushed end with which the next role begins.
    pub flushed: i64,
    /// Last epoch in which any process of the node led; only for checks.
    pub last_led: LeaderEpoch,
    /// Requests that wait at this leader for records, with their numbers and positions.
    pub waiting: BTreeMap<BrokerId, (u64, Offset)>,
}

#[derive(Debug)]
pub enum Position {
    Idle,
    Leader(Leader),
    Follower(Follower),
}

#[derive(Clone, Debug)]
pub enum Message {
    /// The response goes to the process that sent the request, or is lost.
    Fetch {
        from: BrokerId,
        life: u64,
        to: BrokerId,
        request: FollowerRequest,
    },
    Ack {
        to: BrokerId,
        ack: FollowerAck,
    },
    Answer {
        to: BrokerId,
        answer: FetchResponse,
        records: Vec<Record>,
    },
}

impl Node {
    fn new(id: BrokerId) -> Self {
        Node {
            id,
            up: true,
            life: 0,
            log: Log::default(),
            image: 0,
            registered: None,
            clean_epoch: None,
            position: Position::Idle,
            replica: Replica::new(id, TP, Offset::ZERO, None, false),
            flushed: 0,
            last_led: LeaderEpoch(0),
            waiting: BTreeMap::new(),
        }
    }

    pub fn leader(&self) -> Option<&Leader> {
        match &self.position {
            Position::Leader(leader) if leader.deposed().is_none() => Some(leader),
            _ => None,
        }
    }

    pub fn high_watermark(&self) -> Offset {
        match &self.position {
            // The replica learns of a cut with the repair.
            Position::Idle => self.replica.high_watermark().min(Offset(self.log.end())),
            Position::Leader(leader) => leader.high_watermark(),
            Position::Follower(follower) => follower.high_watermark(),
        }
    }

    /// The token for a flush that begins now; `None` without a role.
    pub fn flush_token(&self) -> Option<FlushToken> {
        match &self.position {
            Position::Idle => None,
            Position::Leader(leader) => Some(leader.flush_token()),
            Position::Follower(follower) => Some(follower.flush_token()),
        }
    }

    pub fn leave_role(&mut self) {
        match std::mem::replace(&mut self.position, Position::Idle) {
            Position::Idle => {}
            Position::Leader(leader) => self.replica.stop_leading(&leader),
            Position::Follower(follower) => self.replica.stop_following(&follower),
        }
        self.waiting.clear();
    }

    /// Ends the process. Everything that is not on disk is lost.
    pub fn stop(&mut self) {
        self.leave_role();
        self.up = false;
        self.life += 1;
        self.log.flushes.clear();
        self.registered = None;
        self.flushed = self.log.durable;
        self.reopen(self.replica.is_damaged());
    }

    /// Replaces the replica's state by that of a new process.
    pub fn reopen(&mut self, is_damaged: bool) {
        self.replica = Replica::new(self.id, TP, Offset(self.log.start), None, is_damaged);
    }

    /// Removes damaged records at once, because nothing can read them until the repair.
    pub fn cut(&mut self, end: i64) {
        self.log.truncate(end);
        self.flushed = self.flushed.min(end);
    }

    fn lost_end_truncated(&mut self) {
        self.replica.lost_end_truncated(Offset(self.log.start), Offset(self.log.end()));
    }

    fn log_state(&self) -> LogState {
        let start = Offset(self.log.start);
        let end = Offset(self.log.end());
        LogState { start, end, flushed: Offset(self.flushed), last_epoch: self.log.last_epoch() }
    }
}

impl World {
    pub fn new(profile: &'static Profile, stats: Stats, describes: bool) -> Self {
        let mut world = World {
            profile,
            now_ms: 1_000,
            history: vec![Image::default()],
            nodes: BTreeMap::new(),
            net: vec![],
            proposals: vec![],
            responses: vec![],
            committed: CommittedRecords::default(),
            broken: None,
            next_value: 0,
            high_watermarks: BTreeMap::new(),
            ever_flushed: BTreeSet::new(),
            damage_happened: false,
            stats,
            trace: vec![],
            describes,
        };
        world.apply(&Command::FormCluster {
            cluster_id: Uuid::nil(),
            now_ms: 0,
            metadata_version: profile.version,
        });
        for id in (1..=BROKERS).map(BrokerId) {
            world.nodes.insert(id, Node::new(id));
            world.register(id, None);
            let epoch = world.nodes[&id].registered.expect("registered");
            world.apply(&Command::UnfenceBroker { id, epoch });
        }
        let mut configs = BTreeMap::new();
        configs.insert("flush".into(), profile.flush.into());
        configs.insert("min.insync.replicas".into(), "2".into());
        if profile.unclean {
            configs.insert("unclean.leader.election.enable".into(), "true".into());
        }
        world.apply(&Command::CreateTopic {
            id: TP.topic,
            name: "t".into(),
            assignments: vec![(1..=3).map(BrokerId).collect()],
            configs,
            now_ms: 0,
        });
        if profile.joins {
            let id = BrokerId(3);
            let epoch = world.nodes[&BrokerId(3)].registered.expect("registered");
            world.apply(&Command::FenceBroker { id, epoch });
            world.apply(&Command::UnfenceBroker { id, epoch });
        }
        for id in (1..=BROKERS).map(BrokerId) {
            world.see_image(id, world.history.len() - 1);
        }
        world
    }

    pub fn agreed(&self) -> &Image {
        self.history.last().expect("there always is one")
    }

    pub fn partition(&self) -> &Partition {
        self.agreed().partition(TP).expect("never deleted")
    }

    pub fn image(&self, id: BrokerId) -> &Image {
        &self.history[self.nodes[&id].image]
    }

    pub fn node(&mut self, id: BrokerId) -> &mut Node {
        self.nodes.get_mut(&id).expect("a broker")
    }

    /// Agrees on a command through Raft.
    pub fn apply(&mut self, command: &Command) -> Response {
        let mut next = self.agreed().clone();
        let index = next.index + 1;
        let before = next.partition(TP).cloned();
        let response = machine::apply(&mut next, index, command, &mut Delta::default());
        if let (Some(before), Some(after)) = (before, next.partition(TP)) {
            self.stats.see_partition(&before, after, command);
            let keeps = self.profile.version >= KEPT_CANDIDATES_SINCE && self.profile.flush == "ack";
            let is_crash = matches!(command, Command::FenceBroker { .. } | Command::RegisterBroker { .. });
            if keeps && is_crash && &before.isr | &before.elr != &after.isr | &after.elr {
                self.broken = Some(format!("I8: {command:?} has changed the candidates of {before:?}"));
            }
        }
        self.history.push(next);
        response
    }

    pub fn register(&mut self, id: BrokerId, clean_epoch: Option<BrokerEpoch>) {
        let response = self.apply(&Command::RegisterBroker {
            id,
            directory: Uuid::from_u64_pair(1, id.get()),
            cluster_id: Uuid::nil(),
            endpoints: BrokerEndpoints::default(),
            rack: None,
            clean_epoch,
            process: Default::default(),
        });
        let Response::Registered { epoch } = response else { panic!("refused: {response:?}") };
        self.node(id).registered = Some(epoch);
    }

    /// Gives the broker a newer image and lets it react.
    pub fn see_image(&mut self, id: BrokerId, to: usize) {
        self.node(id).image = to;
        self.take_role(id);
    }

    pub fn take_role(&mut self, id: BrokerId) {
        let now_ms = self.now_ms;
        let node = self.nodes.get_mut(&id).expect("a broker");
        if !node.up {
            return;
        }
        // Until now, a deposed leader has refused everything itself.
        if node.leader().is_none() && matches!(node.position, Position::Leader(_)) {
            node.leave_role();
        }
        let image = &self.history[node.image];
        let role = loop {
            let start_above = |epoch| (node.log.last_epoch() > Some(epoch)).then_some(Offset(node.log.start));
            match node.replica.image(image, node.registered, start_above) {
                RoleChange::Take(role) => break role,
                RoleChange::Keep => {
                    let Position::Leader(leader) = &mut node.position else { return };
                    let effects = leader.image(image, now_ms);
                    return self.carry_out(id, effects);
                }
                RoleChange::MarkDamaged { .. } => panic!("{id} has records of a later epoch"),
                RoleChange::TruncateLostEnd { .. } => node.lost_end_truncated(),
            }
        };
        node.leave_role();
        match role {
            Role::Idle(IdleReason::NotReplica) => {
                node.log.reset(0);
                node.flushed = 0;
                node.lost_end_truncated();
            }
            Role::Idle(_) => {}
            Role::Leader { epoch } => {
                assert!(epoch > node.last_led, "{id} would lead epoch {epoch} again");
                node.last_led = epoch;
                let config = LeaderConfig { lag_max_ms: 1_000, resend_ms: 100 };
                let leader = node.replica.lead(image, config, node.log_state(), now_ms);
                let high_watermark = leader.high_watermark();
                self.stats.leaders += 1;
                self.stats.restarted_leaders += u64::from(node.registered > Some(BrokerEpoch(9)));
                node.position = Position::Leader(leader);
                self.passed(id, high_watermark);
            }
            Role::Follower { leader, .. } => {
                let agreed = image.partition(TP).expect("it has a role in it");
                let registered = node.registered.expect("it has a role");
                let mut start = node.replica.follower_start(leader, agreed, registered, node.log_state());
                if start.must_restart_at_zero() {
                    node.log.reset(0);
                    node.flushed = 0;
                    start = start.restarted_at_zero();
                }
                node.position = Position::Follower(node.replica.follow(start));
            }
        }
    }

    /// Carries out the decisions of a leader.
    pub fn carry_out(&mut self, id: BrokerId, effects: Effects) {
        if let Some(command) = effects.alter {
            if self.nodes[&id].leader().is_some_and(|leader| leader.maximal_isr() != *leader.committed_isr())
            {
                self.stats.proposals_again += 1;
            }
            self.proposals.push(command);
        }
        if let Some(high_watermark) = effects.high_watermark {
            self.passed(id, high_watermark);
        }
    }

    /// A leader raised its high watermark: everything below is visible and acknowledged from now on.
    fn passed(&mut self, id: BrokerId, high_watermark: Offset) {
        let node = &self.nodes[&id];
        let leader = node.leader().expect("only a leader's high watermark advances");
        let seen = self.high_watermarks.insert((id, leader.epoch()), high_watermark);
        if seen.is_some_and(|seen| seen > high_watermark) {
            self.broken = Some(format!("high watermark went back: {id} in epoch {}", leader.epoch()));
        }
        let unclean_epoch = self.partition().unclean_epoch;
        if leader.epoch() < unclean_epoch {
            return;
        }
        self.committed.show(&node.log, unclean_epoch);
        for offset in node.log.start.max(self.committed.start)..high_watermark.get() {
            let record = node.log.get(offset).expect("below the high watermark");
            match self.committed.get(offset) {
                Some(known) if known == record => {}
                Some(known) => {
                    self.broken = Some(format!("two values: {known:?} and {record:?} at {offset} on {id}"));
                }
                None if offset == self.committed.end() => {
                    self.stats.commits += 1;
                    self.stats.committed_later += u64::from(leader.epoch() > LeaderEpoch(1));
                    self.committed.records.push(record);
                }
                None => {
                    self.broken = Some(format!("a gap: {offset} committed after {}", self.committed.end()));
                    return;
                }
            }
        }
    }
}

/// Counts of the events that the walks have reached.
#[derive(Debug, Default)]
pub struct Stats {
    pub commits: u64,
    /// Commits in a later epoch than the first.
    pub committed_later: u64,
    pub truncations: u64,
    pub resets: u64,
    pub leaders: u64,
    pub restarted_leaders: u64,
    pub two_leaders: u64,
    pub isr_shrinks: u64,
    pub isr_grows: u64,
    pub elr_elections: u64,
    /// Proposals that emptied the ELR, and left the ISR as it was.
    pub elr_releases: u64,
    pub rejected_alters: u64,
    /// Proposals made while others were pending.
    pub proposals_again: u64,
    /// Power losses with unflushed records.
    pub lost_tails: u64,
    /// Flushes that completed after a truncation.
    pub late_flushes: u64,
    pub not_enough_replicas: u64,
    /// Stale responses that a follower ignored.
    pub ignored: u64,
    /// Acknowledgements between two fetches.
    pub acks: u64,
    pub damages: u64,
    /// Damaged replicas that came back into the ISR.
    pub repaired: u64,
    pub replicas_added: u64,
    pub replicas_removed: u64,
    pub deletions: u64,
    pub unclean: u64,
}

impl Stats {
    fn see_partition(&mut self, before: &Partition, after: &Partition, command: &Command) {
        if let Command::AlterPartition { .. } = command {
            self.rejected_alters += u64::from(before.partition_epoch == after.partition_epoch);
            self.isr_grows += u64::from(after.isr.len() > before.isr.len());
            self.isr_shrinks += u64::from(after.isr.len() < before.isr.len());
            self.elr_releases += u64::from(after.isr == before.isr && after.elr.len() < before.elr.len());
            let back = |id: &BrokerId| before.damage_reports.contains_key(id);
            self.repaired += after.isr.difference(&before.isr).filter(|id| back(id)).count() as u64;
        }
        let elected = after.leader.filter(|_| after.leader_epoch > before.leader_epoch);
        self.elr_elections += u64::from(elected.is_some_and(|leader| before.elr.contains(&leader)));
        self.unclean += u64::from(after.unclean_epoch > before.unclean_epoch);
        self.replicas_added += u64::from(after.replicas.len() > before.replicas.len());
        self.replicas_removed += u64::from(after.replicas.len() < before.replicas.len());
    }
}

/// splitmix64.
pub fn mix(x: u64) -> u64 {
    let x = x.wrapping_add(0x9E37_79B9_7F4A_7C15);
    let x = (x ^ (x >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    let x = (x ^ (x >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    x ^ (x >> 31)
}
