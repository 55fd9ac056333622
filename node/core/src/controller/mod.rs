//! The controller: decisions for the whole cluster, made by the broker that leads Raft.
//!
//! ```text
//!   heartbeats, closed streams, probe results ─▶ sessions ──────▶ FenceBroker / UnfenceBroker, probes
//!   heartbeats that announce a shutdown ───────▶ shutdown ──────▶ ElectLeader::To, FenceBroker, "may shut down"
//!   delays in heartbeats ──────────────────────▶ slow_brokers ──▶ SetSlow
//!   fencing, disks in heartbeats, tick ────────▶ broker_states ─▶ SetBrokerState: up, full, away, lost or replaced
//!   image, tick ─▶ index ─┬─▶ preferred_leaders ─▶ ElectLeader (preferred, or away from a draining broker)
//!                         ├─▶ stalled_replicas ──▶ the replicas that do not work although their brokers run
//!                         ├─▶ restoration ───────▶ SetReassignment, to replace missing and failed replicas
//!                         ├─▶ balancer ──────────▶ Rebalance, SetReplicas: towards the best placement of the `ranking`
//!                         ├─▶ reassignment ──────▶ SetReplicas, ElectLeader::To
//!                         └─▶ unclean_election ──▶ asks for log ends; ElectCompared after a crash, or RecoverPartition
//!   membership, tick ─┬─────▶ voters ────────────▶ learners, voters, Raft leadership
//!                     └─────▶ handover ──────────▶ hands the controller's work to a fitter voter
//! ```
//!
//! The controller has no state that must survive. Each decision is a command that `apply` checks again, so a
//! controller that is wrong, late, or one of two costs time and nothing else. The image is the only evidence
//! that a command took effect: a command whose effect does not show is proposed again after
//! [`ControllerConfig::retry_ms`].
//!
//! The amount of work follows what changed: the index classifies the partitions of a delta, and each decision
//! looks only at its own class, a bounded number at a time.

pub mod admin_commands;
mod balancer;
mod broker_states;
mod handover;
mod index;
mod log_comparison;
pub mod placement;
pub mod plan;
mod preferred_leaders;
mod ranking;
pub mod reassignment;
pub mod restoration;
mod sessions;
pub mod shortfall;
mod shutdown;
mod slow_brokers;
pub mod space;
mod stalled_replicas;
mod table;
mod unclean_election;
mod voters;

pub use handover::HandOverReason;
pub use sessions::{Heartbeat, HeartbeatReply, HeartbeatVerdict, ProbeOutcome, ReportedDisk, StreamId};
pub use table::PartitionTable;
pub use unclean_election::{LogEnd, LogEndReport, most_complete_replica, unclean_election_command};
pub use voters::Membership;

use balancer::Balancer;
use broker_states::BrokerStates;
use index::Index;
use restoration::{PlanInputs, SpaceShortage};
use sessions::Sessions;
use slow_brokers::SlowBrokers;
use space::LogSizes;
use stalled_replicas::StalledReplicas;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use strandline_metadata::{BrokerState, Command, Delta, Image};
use strandline_record::{BrokerId, TopicPartition};
use unclean_election::LogEndReports;
use voters::Voters;

/// Timing and limits of the controller.
#[derive(Clone, Copy, Debug)]
pub struct ControllerConfig {
    /// `broker.session.timeout.ms`: a broker that is silent for this long is fenced.
    pub session_timeout_ms: u64,
    /// Interval between probes of a broker whose session stream is closed.
    pub probe_interval_ms: u64,
    /// Time that a new controller gives a broker to open its session stream before it probes.
    pub first_probe_after_ms: u64,
    /// A command whose effect the image does not show is proposed again after this time.
    pub retry_ms: u64,
    /// Time for which the preferred replica must have been able to lead before leadership moves back to it.
    /// `u64::MAX`: it never does, and balancing leaves preferred leaders alone.
    pub balance_after_ms: u64,
    /// Most partitions whose leadership is balanced in one `balance_interval_ms`.
    pub balance_batch: usize,
    pub balance_interval_ms: u64,
    /// `auto.balance.enable`, if this node's configuration sets it.
    pub balances: Option<bool>,
    /// `auto.balance.delay.ms`: time between a change and the plan that follows it.
    pub balance_delay_ms: u64,
    /// Most partitions whose leadership one command hands over at a shutdown, or assigns after a crash.
    pub hand_over_batch: usize,
    /// Most partitions that copy data for a reassignment at the same time.
    pub max_moves: usize,
    /// `replica.replace.after.ms`: a replica that has not worked for this long is replaced, and so is the vote of a
    /// broker that has been down for this long.
    pub replace_after_ms: u64,
    /// A new replica that has not been in sync yet is given up if its broker is down for this long.
    pub abandon_copy_after_ms: u64,
    /// Interval between plans for missing replicas while the metadata does not change.
    pub plan_interval_ms: u64,
    /// Shortest time between two plans. Each looks at all partitions that lack something.
    pub plan_pause_ms: u64,
    /// Time that a partition stays without a leader before an unclean election, if its topic allows one.
    pub unclean_after_ms: u64,
    /// Additional time that the election waits for live replicas to report their log ends.
    pub log_end_patience_ms: u64,
    /// `crash.election.wait.ms`: time that a replica which has crashed waits for a second one to compare logs with.
    pub crash_wait_ms: u64,
    /// A Raft member without a registered broker is removed after this time.
    pub forget_member_after_ms: u64,
    /// Shortest time between two hand-overs of the metadata by one broker that is unfit to lead it.
    pub hand_over_pause_ms: u64,
    /// `node.slow.ms`: shorter delays never make a broker slow. 0: no delay does.
    pub slow_ms: u64,
    /// `disk.slow.ms`: shorter syncs never make a disk slow.
    pub slow_disk_ms: u64,
}

impl Default for ControllerConfig {
    fn default() -> Self {
        ControllerConfig {
            session_timeout_ms: 3_000,
            probe_interval_ms: 250,
            first_probe_after_ms: 150,
            retry_ms: 1_000,
            balance_after_ms: 10_000,
            balance_batch: 100,
            balance_interval_ms: 1_000,
            balances: None,
            balance_delay_ms: 30_000,
            hand_over_batch: 500,
            max_moves: 16,
            replace_after_ms: 900_000,
            abandon_copy_after_ms: 60_000,
            plan_interval_ms: 1_000,
            plan_pause_ms: 200,
            unclean_after_ms: 3_000,
            log_end_patience_ms: 5_000,
            crash_wait_ms: 30_000,
            forget_member_after_ms: 300_000,
            hand_over_pause_ms: 600_000,
            slow_ms: 100,
            slow_disk_ms: 100,
        }
    }
}

/// A step that the controller's task must take. The order within a list does not matter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Propose to Raft. The response is not needed: the image shows the effect.
    Propose(Command),
    /// Ask the broker's peer listener whether the broker is alive, with a short deadline (a few hundred
    /// milliseconds), and pass the result to [`Controller::probe_finished`].
    Probe { id: BrokerId, endpoint: Arc<str> },
    /// Ask the broker for the ends of its logs of these partitions, and pass the response to
    /// [`Controller::log_ends`].
    AskLogEnds { id: BrokerId, endpoint: Arc<str>, partitions: Vec<TopicPartition> },
    /// Ask the broker for the sizes of its logs of these partitions, and pass the response to
    /// [`Controller::log_sizes`] and [`Controller::log_positions`].
    AskLogSizes { id: BrokerId, endpoint: Arc<str>, partitions: Vec<TopicPartition> },
    /// Add this broker to Raft as a learner, which has no vote.
    AddLearner { id: BrokerId, endpoint: Arc<str> },
    /// Update the address of a Raft member.
    MoveMember { id: BrokerId, endpoint: Arc<str> },
    /// Change Raft's voters to exactly this set. All of them are members already; former voters stay
    /// learners.
    ChangeVoters(BTreeSet<BrokerId>),
    /// Remove a learner from Raft altogether.
    RemoveLearner(BrokerId),
    /// Transfer Raft's leadership to this voter.
    TransferLeadership { to: BrokerId },
    /// The same, because this broker cannot do the controller's work.
    HandOver { to: BrokerId, reason: HandOverReason },
}

/// Whether a change of the metadata touches brokers, topics or partitions.
pub fn concerns_replicas(delta: &Delta) -> bool {
    delta.full || !(delta.partitions.is_empty() && delta.brokers.is_empty() && delta.topics.is_empty())
}

/// The controller's state. See the module's documentation.
#[derive(Clone)]
pub struct Controller {
    me: BrokerId,
    config: ControllerConfig,
    sessions: Sessions,
    slow: SlowBrokers,
    index: Index,
    voters: Voters,
    proposals: Proposals,
    /// Log ends reported for partitions without a leader.
    reports: LogEndReports,
    next_balance_ms: u64,
    states: BrokerStates,
    stalls: StalledReplicas,
    /// See [`Controller::set_replace_after`].
    replace_after_ms: BTreeMap<BrokerId, u64>,
    /// Bytes that new replicas may take up on each broker, as far as it reports them.
    room: BTreeMap<BrokerId, u64>,
    sizes: LogSizes,
    /// The inputs of the last plan.
    plan_inputs: PlanInputs,
    shortage: Option<SpaceShortage>,
    balancer: Balancer,
    planned_ms: u64,
    next_plan_ms: u64,
    /// When this broker last handed Raft's leadership over because it was unfit.
    handed_over_ms: Option<u64>,
    /// Until then, the silence of other brokers counts as this broker's own fault.
    doubts_until_ms: u64,
}

impl Controller {
    /// Creates the controller when this broker has become Raft's leader. Every broker gets a full session.
    pub fn new(me: BrokerId, config: ControllerConfig, image: &Image, now_ms: u64) -> Self {
        let mut controller = Controller {
            me,
            config,
            sessions: Sessions::new(config, image, now_ms),
            slow: SlowBrokers::default(),
            index: Index::default(),
            voters: Voters::new(me, config),
            proposals: Proposals::new(config.retry_ms),
            reports: LogEndReports::new(),
            next_balance_ms: now_ms + config.balance_interval_ms,
            states: BrokerStates::default(),
            stalls: StalledReplicas::default(),
            replace_after_ms: BTreeMap::new(),
            room: BTreeMap::new(),
            sizes: LogSizes::default(),
            plan_inputs: PlanInputs::default(),
            shortage: None,
            balancer: Balancer::default(),
            planned_ms: 0,
            next_plan_ms: 0,
            handed_over_ms: None,
            doubts_until_ms: 0,
        };
        controller.states.update(image, now_ms);
        controller.index.rebuild(image, now_ms);
        controller
    }

    /// Sets how long each of these brokers may be down before its replicas are replaced, in milliseconds; `u64::MAX`:
    /// forever. Others have [`ControllerConfig::replace_after_ms`]. Absences count from their beginning.
    pub fn set_replace_after(&mut self, times_ms: BTreeMap<BrokerId, u64>) {
        self.replace_after_ms = times_ms;
    }

    /// Sets the time that Raft's heartbeats take at present. Brokers get longer for the steps that need round trips.
    pub fn set_round_trip(&mut self, round_trip_ms: u64) {
        self.sessions.grace_ms = 2 * round_trip_ms.min(self.config.session_timeout_ms);
    }

    /// Tells a new controller that a broker had stopped responding to this node `silent_ms` before the election.
    pub fn remember_silence(&mut self, id: BrokerId, silent_ms: u64) {
        self.sessions.backdate(id, silent_ms);
    }

    /// Tells a new controller which broker led Raft before it. The first tick probes that broker.
    pub fn remember_predecessor(&mut self, id: BrokerId) {
        self.sessions.probe_soon(id);
    }

    /// A broker opened a session stream. Its earlier one, if any, no longer matters.
    pub fn stream_opened(&mut self, id: BrokerId, stream: StreamId) {
        self.sessions.stream_opened(id, stream);
    }

    /// Handles a broker's heartbeat and returns the reply.
    pub fn heartbeat(
        &mut self,
        beat: &Heartbeat,
        image: &Image,
        now_ms: u64,
    ) -> (HeartbeatReply, Vec<Effect>) {
        let (verdict, mut effects) = self.sessions.heartbeat(beat, image, &mut self.proposals, now_ms);
        let mut reply = HeartbeatReply { verdict, may_shut_down: false };
        if verdict == HeartbeatVerdict::Accepted && beat.shutting_down {
            reply.may_shut_down = image.broker(beat.id).is_some_and(|broker| broker.fenced);
            if !reply.may_shut_down {
                self.continue_shutdown(beat.id, image, now_ms, &mut effects);
            }
        }
        (reply, effects)
    }

    /// A broker reports the state of its disk with each heartbeat.
    pub fn report_disk(&mut self, id: BrokerId, disk: ReportedDisk) {
        self.sessions.report_disk(id, disk);
    }

    /// A broker reports with each heartbeat which of its replicas have a damaged range that another one may supply.
    pub fn report_lacking_records(&mut self, id: BrokerId, replicas: BTreeSet<TopicPartition>) {
        self.sessions.report_lacking_records(id, replicas);
    }

    /// A broker reports with each heartbeat how many bytes new replicas may take up; `None`: it runs an earlier release.
    pub fn report_room(&mut self, id: BrokerId, bytes: Option<u64>) {
        match bytes {
            Some(bytes) => self.room.insert(id, bytes),
            None => self.room.remove(&id),
        };
    }

    /// Handles the response to [`Effect::AskLogSizes`].
    pub fn log_sizes(&mut self, id: BrokerId, sizes: &[(TopicPartition, u64)], now_ms: u64) {
        self.sizes.reported(id, sizes, now_ms);
        for &(tp, bytes) in sizes {
            self.index.size_reported(id, tp, bytes);
        }
        self.balancer.sizes_reported(id);
        self.next_plan_ms = self.next_plan_ms.min(self.planned_ms + self.config.plan_pause_ms);
    }

    /// A session stream has ended, for whatever reason. Only the broker's latest stream matters.
    pub fn stream_closed(
        &mut self,
        id: BrokerId,
        stream: StreamId,
        image: &Image,
        now_ms: u64,
    ) -> Vec<Effect> {
        self.sessions.stream_closed(id, stream, image, now_ms)
    }

    /// Handles the result of an [`Effect::Probe`].
    pub fn probe_finished(
        &mut self,
        id: BrokerId,
        outcome: ProbeOutcome,
        image: &Image,
        now_ms: u64,
    ) -> Vec<Effect> {
        self.sessions.probe_finished(id, outcome, image, &mut self.proposals, now_ms)
    }

    /// An administrator removes a Raft member that has no registered broker.
    pub fn remove_member(&mut self, id: BrokerId) {
        self.voters.remove_member(id);
    }

    /// A joining node is about to become a Raft member under this id.
    pub fn admit_member(&mut self, id: BrokerId) {
        self.voters.admit_member(id);
    }

    /// Handles a new image that differs from the last one by `delta`.
    pub fn image(&mut self, image: &Image, delta: &Delta, now_ms: u64) -> Vec<Effect> {
        // Most changes are commits of offsets, whose cost must not grow with the number of brokers.
        if delta.full || !delta.brokers.is_empty() {
            self.sessions.image(image, now_ms);
            self.states.update(image, now_ms);
            self.room.retain(|id, _| image.broker(*id).is_some());
        }
        self.index.update(image, delta, now_ms);
        if concerns_replicas(delta) {
            self.next_plan_ms = self.next_plan_ms.min(self.planned_ms + self.config.plan_pause_ms);
        }
        let mut effects = Vec::new();
        self.move_replicas(image, false, now_ms, &mut effects);
        for id in self.sessions.shutting_down() {
            if image.is_alive(id) {
                self.continue_shutdown(id, image, now_ms, &mut effects);
            }
        }
        effects
    }

    /// Must be called several times within `probe_interval_ms`. `membership` is Raft's membership as this
    /// leader knows it.
    pub fn tick(&mut self, image: &Image, membership: &Membership, now_ms: u64) -> Vec<Effect> {
        let mut effects = Vec::new();
        let is_deaf = self.hand_over_metadata(image, membership, now_ms, &mut effects);
        effects.extend(self.sessions.tick(image, is_deaf, &mut self.proposals, now_ms));
        self.decide_states(image, membership, now_ms, &mut effects);
        let plans = now_ms >= self.next_plan_ms;
        if plans {
            self.planned_ms = now_ms;
            self.next_plan_ms = now_ms + self.config.plan_interval_ms;
        }
        self.move_replicas(image, plans, now_ms, &mut effects);
        self.elect_by_logs(image, now_ms, &mut effects);
        self.compare_speeds(image, now_ms, &mut effects);
        self.leave_slow_brokers(image, now_ms, &mut effects);
        self.leave_poor_disks(image, now_ms, &mut effects);
        self.leave_unready(image, now_ms, &mut effects);
        if now_ms >= self.next_balance_ms {
            self.next_balance_ms = now_ms + self.config.balance_interval_ms;
            self.elect_preferred_leaders(image, now_ms, &mut effects);
        }
        let lost = self.states.matching(BrokerState::is_given_up);
        self.voters.tick(image, membership, &self.sessions, &lost, now_ms, &mut effects);
        self.proposals.forget_old(now_ms);
        effects
    }

    /// Whether the last tick has left no replica to restore or to balance until something changes. Moves may still be under
    /// way.
    pub fn is_settled(&self) -> bool {
        self.index.awaiting_restoration.is_empty() && self.balancer.is_settled()
    }

    pub fn me(&self) -> BrokerId {
        self.me
    }

    /// Whether a broker may be given leadership: it is able to lead, and all clients can reach it.
    fn may_lead(&self, id: BrokerId, image: &Image) -> bool {
        self.is_able_to_lead(id, image) && !image.lacking_listener.contains(&id)
    }

    /// Whether a broker is unfenced, neither draining nor on standby nor slow, not shutting down, and has disk space.
    fn is_able_to_lead(&self, id: BrokerId, image: &Image) -> bool {
        let willing = image.is_alive(id) && !image.refuses_leadership(id);
        willing && !self.sessions.is_shutting_down(id) && self.sessions.disk(id).accepts_records()
    }
}

/// Identifies a proposal or request, so that it is not repeated at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ProposalKey {
    Fence(BrokerId),
    Unfence(BrokerId),
    Slow(BrokerId),
    State(BrokerId),
    /// Leadership of a partition.
    Leader(TopicPartition),
    /// The election of a partition without a leader, under one partition epoch.
    Election(TopicPartition, strandline_record::PartitionEpoch),
    /// Replicas of a partition, under one partition epoch.
    Replicas(TopicPartition, strandline_record::PartitionEpoch),
    Reassignment(TopicPartition),
    /// A request for log ends, which is not a proposal.
    LogEnds(BrokerId),
    /// A request for the sizes of logs.
    LogSizes(BrokerId),
}

/// The time of the last proposal for each key.
#[derive(Clone, Debug)]
struct Proposals {
    retry_ms: u64,
    at: BTreeMap<ProposalKey, u64>,
}

impl Proposals {
    fn new(retry_ms: u64) -> Self {
        Proposals { retry_ms, at: BTreeMap::new() }
    }

    /// Returns `true` and records the time, unless the key was proposed less than `retry_ms` ago.
    fn is_due(&mut self, key: ProposalKey, now_ms: u64) -> bool {
        let last = self.at.get(&key);
        if last.is_some_and(|&at| now_ms < at + self.retry_ms) {
            return false;
        }
        self.at.insert(key, now_ms);
        true
    }

    fn forget_old(&mut self, now_ms: u64) {
        let retry_ms = self.retry_ms;
        self.at.retain(|_, at| now_ms < *at + retry_ms);
    }
}

/// Proposes all commands at once: as a `Batch` if there are several, and not at all if there are none.
fn propose_all(mut commands: Vec<Command>, effects: &mut Vec<Effect>) {
    match commands.len() {
        0 => {}
        1 => effects.push(Effect::Propose(commands.remove(0))),
        _ => effects.push(Effect::Propose(Command::Batch(commands))),
    }
}
