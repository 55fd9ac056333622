//! The controller's task. On the node that leads Raft it connects broker sessions, probes and proposals with
//! the deciding `core::controller`. On other nodes it only refuses session streams.

mod admin;
pub mod bucket;
pub mod deleted_tiers;
mod empty_election;
mod leadership;
pub mod log_ends;
mod operations;
mod pending_topics;
mod replace;
pub mod settings;
mod space;
pub(crate) mod switching;
mod waits;
mod wording;

pub(crate) use admin::removal_cancelled;
pub use admin::{CreatedTopic, NewTopic};
pub use leadership::preferred_leader;
pub use operations::Move;

use crate::context::Context;
use crate::env::clock::every;
use crate::partition::repair::without_risky_removals;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use strandline_core::clock::ClusterClock;
use strandline_core::controller::{
    Controller as Core, ControllerConfig, Effect, HandOverReason, Heartbeat, HeartbeatVerdict, LogEndReport,
    ProbeOutcome,
};
use strandline_metadata::BrokerState;
use strandline_raft::Leadership;
use strandline_record::{BrokerEpoch, BrokerId, TopicPartition};
use strandline_wire::peer::{SessionBeat, SessionReply};
use tokio::sync::{mpsc, watch};
use tonic::Status;

/// Maximum queued events. A heartbeat lost beyond that is followed by the next one.
const QUEUE: usize = 4096;
const TICK: Duration = Duration::from_millis(50);
const PROBE_DEADLINE: Duration = Duration::from_millis(300);
const PROPOSE_DEADLINE: Duration = Duration::from_secs(5);
const MEMBERSHIP_DEADLINE: Duration = Duration::from_secs(10);

type Replies = mpsc::Sender<Result<SessionReply, Status>>;

/// Events on session streams.
pub enum SessionEvent {
    Beat { broker: BrokerId, session: u64, beat: SessionBeat },
    Closed { broker: BrokerId, session: u64 },
}

enum Event {
    Opened { broker: BrokerId, session: u64, replies: Replies },
    Session(SessionEvent),
    Probed { broker: BrokerId, outcome: ProbeOutcome },
    LogEnds { broker: BrokerId, reports: Vec<(TopicPartition, LogEndReport)> },
    LogSizes { broker: BrokerId, sizes: Vec<(TopicPartition, log_ends::LogSize)> },
    Dismissed { broker: BrokerId },
    Admitted { broker: BrokerId },
}

#[derive(Debug)]
pub struct Controller {
    context: Arc<Context>,
    events: mpsc::Sender<Event>,
    queue: parking_lot::Mutex<Option<mpsc::Receiver<Event>>>,
    next_session: AtomicU64,
    /// When this node last handed the metadata over because it was unfit to lead it ([`Context::now_ms`]).
    handed_over_ms: parking_lot::Mutex<Option<u64>>,
    clocks: parking_lot::Mutex<ClusterClock>,
    latest_conditions: space::LatestConditions,
    pending_topics: pending_topics::PendingTopics,
}

impl std::fmt::Debug for Event {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Event")
    }
}

impl Controller {
    pub fn new(context: Arc<Context>) -> Arc<Self> {
        let (events, queue) = mpsc::channel(QUEUE);
        let queue = parking_lot::Mutex::new(Some(queue));
        Arc::new(Controller {
            context,
            events,
            queue,
            next_session: AtomicU64::new(1),
            handed_over_ms: parking_lot::Mutex::default(),
            clocks: parking_lot::Mutex::default(),
            latest_conditions: space::LatestConditions::default(),
            pending_topics: pending_topics::PendingTopics::default(),
        })
    }

    /// Registers a new session stream, and returns the number that identifies it in later events.
    pub fn open_session(&self, broker: BrokerId, replies: Replies) -> u64 {
        let session = self.next_session.fetch_add(1, Ordering::Relaxed);
        self.push(Event::Opened { broker, session, replies });
        session
    }

    /// Removes a member without a registered broker, on behalf of an administrator. It takes effect only on
    /// the Raft leader, and only once, so the caller repeats it until the member is gone.
    pub fn remove_member(&self, broker: BrokerId) {
        if self.context.raft.is_leader() {
            self.push(Event::Dismissed { broker });
        }
    }

    /// Notes that a node joins, perhaps under the id of one that was removed a moment ago.
    pub fn admit_member(&self, broker: BrokerId) {
        self.push(Event::Admitted { broker });
    }

    pub fn send(&self, event: SessionEvent) {
        self.push(Event::Session(event));
    }

    fn push(&self, event: Event) {
        // The queue is closed when the node stops.
        if let Err(mpsc::error::TrySendError::Full(_)) = self.events.try_send(event) {
            tracing::warn!("the controller's queue is full; dropped a session event");
        }
    }

    /// Runs until the node stops.
    pub async fn run(self: Arc<Self>) {
        let Some(mut queue) = self.queue.lock().take() else { return };
        let mut leadership = self.context.raft.leadership();
        let mut first = None;
        let mut predecessor = None;
        while !self.context.stopping.is_cancelled() {
            if self.context.raft.is_leader() {
                self.lead(&mut queue, &mut leadership, first.take(), predecessor.take()).await;
            }
            if let Some((leader, _)) = self.context.raft.leader()
                && leader != self.context.id.0
            {
                predecessor = Some(BrokerId(leader));
            }
            tokio::select! {
                biased;
                () = self.context.stopping.cancelled() => return,
                // Raft has stopped, so this node no longer leads anything.
                changed = leadership.changed() => if changed.is_err() { return },
                event = queue.recv() => match event {
                    // This node has just become the leader, so the stream must not be lost.
                    Some(event) if self.context.raft.is_leader() => first = Some(event),
                    Some(Event::Opened { replies, .. }) => refuse_session(&replies),
                    // Other events need no handling: a new controller gives every broker a full session
                    // timeout.
                    Some(_) => {}
                    None => return,
                },
            }
        }
    }

    /// Runs the controller while this node leads Raft.
    async fn lead(
        self: &Arc<Self>,
        queue: &mut mpsc::Receiver<Event>,
        leadership: &mut watch::Receiver<Leadership>,
        first: Option<Event>,
        predecessor: Option<BrokerId>,
    ) {
        tracing::info!(node = %self.context.id, "this node is the controller");
        let mut images = self.context.raft.images();
        let mut image = self.context.image();
        let config = ControllerConfig {
            session_timeout_ms: self.context.config.broker_session_timeout.as_millis() as u64,
            // Leadership on a draining broker moves in any case.
            balance_after_ms: match self.context.config.auto_leader_rebalance_enable {
                true => self.context.config.leader_imbalance_check_interval.as_millis() as u64,
                false => u64::MAX,
            },
            balances: self.context.config.auto_balance_enable,
            balance_delay_ms: self.context.config.auto_balance_delay.as_millis() as u64,
            replace_after_ms: self.context.config.replica_replace_after.as_millis() as u64,
            crash_wait_ms: self.context.config.crash_election_wait.as_millis() as u64,
            slow_ms: self.context.config.node_slow.as_millis() as u64,
            slow_disk_ms: self.context.config.disk_slow.as_millis() as u64,
            ..ControllerConfig::default()
        };
        let mut core = Core::new(self.context.id, config, &image, self.context.now_ms());
        core.set_replace_after(settings::replace_after_ms(&self.context.config, &image));
        if let Some(at_ms) = *self.handed_over_ms.lock() {
            core.remember_hand_over(at_ms);
        }
        for (id, contact) in &self.context.contacts.measured.lock().others {
            core.remember_silence(*id, contact.overdue_ms(self.context.now_ms()).unwrap_or(0));
        }
        if let Some(id) = predecessor {
            core.remember_predecessor(id);
        }
        let mut streams: BTreeMap<u64, Replies> = BTreeMap::new();
        let mut tick = every(TICK);
        let mut paused_ms = self.context.clock.paused_ms();
        if let Some(event) = first {
            for effect in self.event(&mut core, &image, &mut streams, event) {
                self.carry_out(effect);
            }
        }
        loop {
            let effects = tokio::select! {
                biased;
                () = self.context.stopping.cancelled() => return,
                changed = leadership.changed() => {
                    if changed.is_err() || !self.context.raft.is_leader() {
                        // Dropping the streams informs the brokers at once.
                        tracing::info!(node = %self.context.id, "this node is no longer the controller");
                        while let Ok(event) = queue.try_recv() {
                            if let Event::Opened { replies, .. } = event {
                                refuse_session(&replies);
                            }
                        }
                        return;
                    }
                    Vec::new()
                }
                event = queue.recv() => match event {
                    Some(event) => self.event(&mut core, &image, &mut streams, event),
                    None => return,
                },
                (newer, delta) = images.changed() => {
                    image = newer;
                    if delta.full || delta.node_configs || !delta.brokers.is_empty() {
                        core.set_replace_after(settings::replace_after_ms(&self.context.config, &image));
                    }
                    core.image(&image, &delta, self.context.now_ms())
                }
                _ = tick.tick() => {
                    // Offsets and transactions move the index, by which a broker that lags is recognised.
                    if let Some(newer) = images.image_if_unchanged() {
                        image = newer;
                    }
                    core.set_round_trip(self.context.raft.round_trip().as_millis() as u64);
                    let membership = self.membership();
                    // The time is read first, so that a pause between these lines is known to the tick that sees it.
                    let now_ms = self.context.now_ms();
                    let earlier_ms = std::mem::replace(&mut paused_ms, self.context.clock.paused_ms());
                    core.skip_pause(paused_ms - earlier_ms, self.context.now_ms());
                    if !self.hears_majority() {
                        core.restart_sessions(now_ms);
                    }
                    let effects = core.tick(&image, &membership, now_ms);
                    self.context.set_metadata_successor(core.successor(&image, &membership));
                    effects
                }
            };
            for effect in effects {
                self.carry_out(effect);
            }
        }
    }

    fn event(
        &self,
        core: &mut Core,
        image: &strandline_metadata::Image,
        streams: &mut BTreeMap<u64, Replies>,
        event: Event,
    ) -> Vec<Effect> {
        let now_ms = self.context.now_ms();
        match event {
            Event::Opened { broker, session, replies } => {
                streams.insert(session, replies);
                core.stream_opened(broker, session);
                Vec::new()
            }
            Event::Session(SessionEvent::Beat { broker, session, beat }) => {
                let cluster_time_ms = {
                    let mut clocks = self.clocks.lock();
                    clocks.record(broker, beat.wall_clock_ms, now_ms);
                    let is_counted = |id| image.broker_state(id) != BrokerState::Replaced;
                    clocks.time_ms(is_counted, image.counted_brokers().count(), now_ms)
                };
                core.report_disk(broker, crate::context::disk::reported(&beat));
                if let Some(delays) = &beat.delays {
                    core.report_delays(broker, crate::context::contacts::reported(delays), now_ms);
                }
                core.report_room(broker, beat.disk_room_bytes);
                core.report_lacking_records(broker, crate::partition::repair::reported_replicas(&beat));
                let beat = Heartbeat {
                    id: broker,
                    epoch: BrokerEpoch(beat.broker_epoch),
                    metadata_index: beat.metadata_index,
                    wants_unfenced: beat.wants_unfenced,
                    shutting_down: beat.shutting_down,
                    disk_full: beat.disk_full,
                };
                let (reply, effects) = core.heartbeat(&beat, image, now_ms);
                if let Some(replies) = streams.get(&session) {
                    let wire = SessionReply {
                        accepted: reply.verdict != HeartbeatVerdict::Stale,
                        message: match reply.verdict {
                            HeartbeatVerdict::Stale => "this broker has registered again since".to_owned(),
                            _ => String::new(),
                        },
                        metadata_index: image.index,
                        may_shut_down: reply.may_shut_down,
                        cluster_time_ms,
                        log_ends: self.context.log_ends.all(&self.context.raft),
                    };
                    let _ = replies.try_send(Ok(wire)); // If the queue is full, the next heartbeat gets a response.
                }
                effects
            }
            Event::Session(SessionEvent::Closed { broker, session }) => {
                streams.remove(&session);
                core.stream_closed(broker, session, image, now_ms)
            }
            Event::Probed { broker, outcome } => core.probe_finished(broker, outcome, image, now_ms),
            Event::LogEnds { broker, reports } => {
                core.log_ends(broker, reports);
                Vec::new()
            }
            Event::LogSizes { broker, sizes } => {
                let bytes: Vec<_> = sizes.iter().map(|(tp, size)| (*tp, size.bytes)).collect();
                core.log_sizes(broker, &bytes, now_ms);
                let positions: Vec<_> = sizes.iter().map(|(tp, size)| (*tp, size.high_watermark)).collect();
                core.log_positions(broker, &positions);
                Vec::new()
            }
            Event::Dismissed { broker } => {
                core.remove_member(broker);
                Vec::new()
            }
            Event::Admitted { broker } => {
                core.admit_member(broker);
                Vec::new()
            }
        }
    }

    /// Whether a majority of the voters responds to pings. This is known well before a session ends.
    fn hears_majority(&self) -> bool {
        let measured = self.context.contacts.measured.lock();
        let reach = strandline_core::contact::Reachability {
            me: self.context.id,
            contacts: &measured.others,
            voters: &measured.voters,
            session_timeout_ms: self.context.config.broker_session_timeout.as_millis() as u64 / 3,
        };
        reach.has_majority()
    }

    fn membership(&self) -> strandline_core::controller::Membership {
        let membership = self.context.raft.membership();
        let ids = |set: BTreeSet<u64>| set.into_iter().map(BrokerId).collect();
        strandline_core::controller::Membership {
            voters: ids(membership.voters),
            learners: ids(membership.learners),
            caught_up: ids(membership.caught_up),
            reached: ids(membership.reached),
            changing: membership.changing,
            joint: membership.joint,
            addresses: membership
                .addresses
                .into_iter()
                .map(|(id, address)| (BrokerId(id), address.into()))
                .collect(),
        }
    }

    /// Runs an effect in its own task. The image or the Raft membership shows its result.
    fn carry_out(self: &Arc<Self>, effect: Effect) {
        let this = self.clone();
        crate::env::spawn(async move {
            let context = &this.context;
            let done = match effect {
                Effect::Propose(command) => {
                    let Some(command) = without_risky_removals(context, command).await else { return };
                    tracing::debug!(?command, "the controller proposes");
                    let proposed = context.metadata.propose_as_leader(command, PROPOSE_DEADLINE).await;
                    proposed.map(|_| ()).map_err(|error| error.to_string())
                }
                Effect::Probe { id, endpoint } => {
                    let outcome = this.probe(id, &endpoint).await;
                    this.push(Event::Probed { broker: id, outcome });
                    Ok(())
                }
                Effect::AskLogEnds { id, endpoint, partitions } => {
                    let response = log_ends::ask(context, id, &endpoint, &partitions).await;
                    response.map(|reports| this.push(Event::LogEnds { broker: id, reports }))
                }
                Effect::AskLogSizes { id, endpoint, partitions } => {
                    let response = log_ends::ask_sizes_of(context, id, &endpoint, &partitions).await;
                    response.map(|sizes| this.push(Event::LogSizes { broker: id, sizes }))
                }
                Effect::AddLearner { id, endpoint } | Effect::MoveMember { id, endpoint } => {
                    bounded(context.raft.add_learner(id.0, endpoint.to_string())).await
                }
                Effect::ChangeVoters(voters) => {
                    tracing::info!(?voters, "changing the voters of the metadata");
                    bounded(context.raft.change_voters(voters.into_iter().map(|id| id.0).collect())).await
                }
                Effect::RemoveLearner(id) => {
                    tracing::info!(node = %id, "removing a node from the members of the metadata");
                    bounded(context.raft.remove(id.0)).await
                }
                Effect::TransferLeadership { to } => bounded(context.raft.transfer_leader(to.0)).await,
                Effect::HandOver { to, reason } => this.hand_over(to, reason).await,
            };
            if let Err(error) = done {
                tracing::debug!(%error, "a change requested by the controller failed");
            }
        });
    }

    /// Hands the metadata to a node that can lead it better, and says why.
    async fn hand_over(&self, to: BrokerId, reason: HandOverReason) -> Result<(), String> {
        *self.handed_over_ms.lock() = Some(self.context.now_ms());
        match reason {
            HandOverReason::Deaf => tracing::error!(
                %to,
                "the other nodes acknowledge the metadata, but their heartbeats do not arrive at {}; handing the metadata \
                 leadership over. Check whether a firewall or port mapping drops connections to that address",
                self.context.advertised_peer()
            ),
            HandOverReason::Slow => {
                tracing::warn!(%to, "handing the metadata leadership over because this node is slow")
            }
            HandOverReason::Disk => {
                tracing::warn!(%to, "handing the metadata leadership over because of this node's disk")
            }
        }
        bounded(self.context.raft.transfer_leader(to.0)).await
    }

    async fn probe(&self, id: BrokerId, endpoint: &str) -> ProbeOutcome {
        use crate::net::peers::ProbeError;
        match self.context.peers.probe(endpoint, self.context.id.0, PROBE_DEADLINE).await {
            // Nodes that register in one log entry have the same epoch.
            Ok(reply) if reply.broker_id != id.0 => ProbeOutcome::Alive { epoch: None },
            Ok(reply) => ProbeOutcome::Alive {
                epoch: (reply.broker_epoch != 0).then_some(BrokerEpoch(reply.broker_epoch)),
            },
            Err(ProbeError::NoProcess) => ProbeOutcome::Refused,
            Err(ProbeError::NoResponse(_) | ProbeError::Failed(_)) => ProbeOutcome::Unreachable,
        }
    }
}

async fn bounded<E: std::fmt::Display>(
    change: impl std::future::Future<Output = Result<(), E>>,
) -> Result<(), String> {
    match tokio::time::timeout(MEMBERSHIP_DEADLINE, change).await {
        Ok(done) => done.map_err(|error| error.to_string()),
        Err(_) => Err("it took too long".to_owned()),
    }
}

fn refuse_session(replies: &Replies) {
    let message = "this node is not the controller".to_owned();
    let _ = replies.try_send(Ok(SessionReply { accepted: false, message, ..Default::default() }));
}
