//! Broker sessions: which brokers are alive, as far as the controller can tell.
//!
//! ```text
//!             heartbeat                  stream closed
//!   ┌──────────────────────▶ open ──────────────────────▶ suspect ── two probes in a row failed ──▶ fence
//!   │                          │                             │  ▲
//!   │                          │ silent for                  │  └── alive: probed again after an interval
//!   └── stream opened ◀────────┼────── session_timeout_ms ───┘
//!                              ▼
//!                            fence
//! ```
//!
//! A heartbeat shows only that a broker can send. A broker that receives nothing could not do its work: it would lead
//! partitions without followers, and never hear that others lead them. So a broker is also fenced if its metadata has
//! stood still for a session timeout although there is newer, and a fenced broker is unfenced only when it knows of its
//! fencing. `handover` decides whether the silence is the controller's own fault.
//!
//! A probe that finds *another* incarnation (restarted, not registered yet) proves that the old one is dead,
//! so it is fenced. A new controller gives every broker a full session timeout, but probes brokers that do
//! not open a stream: a refused connection proves that there is no process, so a broker that dies together
//! with the old controller does not cost a session timeout. It probes its predecessor at once, whose death is the
//! likely cause of the election. A probe without a response proves less, and does not count during that time.
//! Only a broker that has stopped responding to pings gets less time.

use super::{Controller, ControllerConfig, Effect, ProposalKey, Proposals};
use crate::disk::DiskHealth;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use strandline_metadata::{Broker, Command, Image};
use strandline_record::{BrokerEpoch, BrokerId, TopicPartition};

/// Identifies a session stream; the caller numbers them in ascending order.
pub type StreamId = u64;

/// Number of consecutive failed probes after which a broker is fenced.
const FAILED_PROBES: u32 = 2;
/// A probe without any result, not even a failure, is sent again after this time.
const PROBE_LOST_MS: u64 = 1_000;

/// A broker's message on its session stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Heartbeat {
    pub id: BrokerId,
    pub epoch: BrokerEpoch,
    /// Raft index of the broker's image.
    pub metadata_index: u64,
    pub wants_unfenced: bool,
    pub shutting_down: bool,
    /// The broker accepts no records because its disk is full.
    pub disk_full: bool,
}

/// The controller's reply to a [`Heartbeat`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeartbeatReply {
    pub verdict: HeartbeatVerdict,
    /// Leadership has been handed over as far as possible, and the broker is fenced.
    pub may_shut_down: bool,
}

/// Whether the controller accepts a broker's registration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HeartbeatVerdict {
    Accepted,
    /// This controller has not applied the registration yet: send the next heartbeat as usual.
    NotYet,
    /// Another registration is current: register again.
    Stale,
}

/// Result of asking a broker's peer listener whether the broker is alive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProbeOutcome {
    /// A process responded, with the broker epoch of its registration if it has one.
    Alive { epoch: Option<BrokerEpoch> },
    /// There is no process: the connection was refused or reset.
    Refused,
    /// No response within the deadline.
    Unreachable,
}

#[derive(Clone, Debug)]
struct Session {
    /// Broker epoch of the registration to which the session belongs.
    epoch: BrokerEpoch,
    last_heard_ms: u64,
    /// Raft index of the broker's image.
    metadata_index: u64,
    /// When the broker first reported that index although there was a newer one.
    stuck_since_ms: Option<u64>,
    /// State of the probes while the stream is closed.
    probing: Option<ProbeState>,
    /// This controller has not heard from the broker yet.
    never_heard: bool,
    shutting_down: bool,
    disk_full: bool,
}

#[derive(Clone, Copy, Debug)]
struct ProbeState {
    failed: u32,
    /// Time of the next probe.
    next_ms: u64,
}

impl ProbeState {
    fn send(&mut self, broker: &Broker, now_ms: u64) -> Effect {
        // The result of this probe moves the next one to an earlier time.
        self.next_ms = now_ms + PROBE_LOST_MS;
        Effect::Probe { id: broker.id, endpoint: broker.endpoints.peer.clone() }
    }
}

/// A broker's report about its disk with its last heartbeat.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReportedDisk {
    pub health: DiskHealth,
    /// Number of replicas whose idempotency keys are still being read. As their leader the broker refuses records.
    pub replicas_without_keys: u64,
}

/// The sessions of all brokers.
#[derive(Clone, Debug)]
pub(super) struct Sessions {
    /// Kept while a broker is down, so that it does not lead before it has reported again.
    disks: BTreeMap<BrokerId, ReportedDisk>,
    /// The replicas of each broker that copy damaged records again. Kept like `disks`.
    lacking_records: BTreeMap<BrokerId, BTreeSet<TopicPartition>>,
    config: ControllerConfig,
    sessions: BTreeMap<BrokerId, Session>,
    /// The latest open stream of each broker.
    streams: BTreeMap<BrokerId, StreamId>,
    /// Since when half of the brokers have sent no heartbeat although Raft reaches them (`handover`).
    pub half_missed_since_ms: Option<u64>,
    /// Extra time for finding a new controller and for applying metadata, while the network or the disks are slow.
    pub grace_ms: u64,
}

impl Sessions {
    pub fn new(config: ControllerConfig, image: &Image, now_ms: u64) -> Self {
        let mut sessions = Sessions {
            disks: BTreeMap::new(),
            lacking_records: BTreeMap::new(),
            config,
            sessions: BTreeMap::new(),
            streams: BTreeMap::new(),
            half_missed_since_ms: None,
            grace_ms: 0,
        };
        sessions.image(image, now_ms);
        sessions
    }

    /// Updates sessions from the image. The session of a broker from which this controller has not heard
    /// begins when the broker is seen unfenced; sessions of older registrations and of unregistered brokers
    /// end.
    pub fn image(&mut self, image: &Image, now_ms: u64) {
        self.disks.retain(|&id, _| image.broker(id).is_some());
        self.lacking_records.retain(|&id, _| image.broker(id).is_some());
        self.sessions.retain(|&id, session| image.broker(id).is_some_and(|b| b.epoch <= session.epoch));
        for (&id, broker) in image.brokers.iter().filter(|(_, broker)| !broker.fenced) {
            let Entry::Vacant(vacant) = self.sessions.entry(id) else { continue };
            let next_ms = now_ms + self.config.first_probe_after_ms;
            let has_stream = self.streams.contains_key(&id);
            vacant.insert(Session {
                epoch: broker.epoch,
                last_heard_ms: now_ms,
                metadata_index: image.index,
                stuck_since_ms: None,
                probing: if has_stream { None } else { Some(ProbeState { failed: 0, next_ms }) },
                never_heard: true,
                shutting_down: false,
                disk_full: false,
            });
        }
    }

    /// Counts earlier silence towards a session. Most of it is left in any case, to find the new controller.
    pub fn backdate(&mut self, id: BrokerId, silent_ms: u64) {
        if let Some(session) = self.sessions.get_mut(&id) {
            let counted_ms = silent_ms.min(self.config.session_timeout_ms / 3);
            session.last_heard_ms = session.last_heard_ms.saturating_sub(counted_ms);
        }
    }

    /// Makes the probe of a broker without a stream due at the next tick.
    pub fn probe_soon(&mut self, id: BrokerId) {
        if let Some(probing) = self.sessions.get_mut(&id).and_then(|session| session.probing.as_mut()) {
            probing.next_ms = 0;
        }
    }

    /// Takes a pause of this process out of every broker's silence.
    pub fn skip_pause(&mut self, paused_ms: u64, now_ms: u64) {
        for session in self.sessions.values_mut() {
            session.last_heard_ms = now_ms.min(session.last_heard_ms + paused_ms);
            session.stuck_since_ms = session.stuck_since_ms.map(|since| now_ms.min(since + paused_ms));
        }
    }

    /// Records an open stream. Only the first valid heartbeat proves that the broker is alive.
    pub fn stream_opened(&mut self, id: BrokerId, stream: StreamId) {
        self.streams.insert(id, stream);
    }

    pub fn heartbeat(
        &mut self,
        beat: &Heartbeat,
        image: &Image,
        proposals: &mut Proposals,
        now_ms: u64,
    ) -> (HeartbeatVerdict, Vec<Effect>) {
        let broker = match image.broker(beat.id) {
            Some(broker) if broker.epoch > beat.epoch => return (HeartbeatVerdict::Stale, vec![]),
            Some(broker) if broker.epoch == beat.epoch => broker,
            _ if image.index < beat.epoch.get() => return (HeartbeatVerdict::NotYet, vec![]),
            _ => return (HeartbeatVerdict::Stale, vec![]), // The broker was unregistered.
        };
        let stuck_since_ms = if beat.metadata_index >= image.index {
            None
        } else if let Some(known) = self.sessions.get(&beat.id)
            && known.epoch == beat.epoch
            && beat.metadata_index <= known.metadata_index
        {
            known.stuck_since_ms.or(Some(now_ms))
        } else {
            Some(now_ms)
        };
        self.sessions.insert(
            beat.id,
            Session {
                epoch: beat.epoch,
                last_heard_ms: now_ms,
                metadata_index: beat.metadata_index,
                stuck_since_ms,
                probing: None,
                never_heard: false,
                shutting_down: beat.shutting_down,
                disk_full: beat.disk_full,
            },
        );
        let fenced_at = image.fenced_at.get(&beat.id).copied().unwrap_or_default();
        let has_caught_up = beat.metadata_index >= beat.epoch.get().max(fenced_at);
        let mut effects = vec![];
        if broker.fenced
            && beat.wants_unfenced
            && !beat.shutting_down
            && has_caught_up
            && proposals.is_due(ProposalKey::Unfence(beat.id), now_ms)
        {
            let command = Command::UnfenceBroker { id: beat.id, epoch: beat.epoch };
            effects.push(Effect::Propose(command));
        }
        (HeartbeatVerdict::Accepted, effects)
    }

    /// Probes a broker at once when its session stream closes.
    pub fn stream_closed(
        &mut self,
        id: BrokerId,
        stream: StreamId,
        image: &Image,
        now_ms: u64,
    ) -> Vec<Effect> {
        if self.streams.get(&id) != Some(&stream) {
            return vec![]; // The broker has opened another stream since.
        }
        self.streams.remove(&id);
        let (Some(session), Some(broker)) = (self.sessions.get_mut(&id), image.broker(id)) else {
            return vec![];
        };
        if broker.fenced {
            return vec![];
        }
        let probing = session.probing.insert(ProbeState { failed: 0, next_ms: now_ms });
        vec![probing.send(broker, now_ms)]
    }

    /// Fences a broker if the probe shows that its process is gone, and otherwise schedules the next probe.
    pub fn probe_finished(
        &mut self,
        id: BrokerId,
        outcome: ProbeOutcome,
        image: &Image,
        proposals: &mut Proposals,
        now_ms: u64,
    ) -> Vec<Effect> {
        let (Some(session), Some(broker)) = (self.sessions.get_mut(&id), image.broker(id)) else {
            return vec![];
        };
        let Some(probing) = &mut session.probing else {
            return vec![]; // The broker has come back meanwhile.
        };
        let is_dead = match outcome {
            ProbeOutcome::Alive { epoch } if epoch == Some(session.epoch) => {
                probing.failed = 0;
                false
            }
            // Another process has the address, so the one of this session has ended.
            ProbeOutcome::Alive { .. } => true,
            // During a new controller's first session timeout only a refused connection counts.
            ProbeOutcome::Unreachable if session.never_heard => false,
            ProbeOutcome::Refused | ProbeOutcome::Unreachable => {
                probing.failed += 1;
                probing.failed >= FAILED_PROBES
            }
        };
        probing.next_ms = now_ms + self.config.probe_interval_ms;
        if is_dead {
            return fence(broker, proposals, now_ms);
        }
        if probing.failed > 0 {
            // The second probe follows at once, so that a killed process does not cost a probe interval.
            return vec![probing.send(broker, now_ms)];
        }
        vec![]
    }

    /// If this broker `is_deaf`, nobody is fenced for what was not heard.
    pub fn tick(
        &mut self,
        image: &Image,
        is_deaf: bool,
        proposals: &mut Proposals,
        now_ms: u64,
    ) -> Vec<Effect> {
        self.image(image, now_ms);
        let mut effects = vec![];
        for (&id, session) in &mut self.sessions {
            let Some(broker) = image.broker(id).filter(|b| !b.fenced && b.epoch == session.epoch) else {
                continue;
            };
            let timeout_ms = self.config.session_timeout_ms;
            // A stalled disk has had its time already, and writes wait until the broker is fenced.
            let is_stalled = self.disks.get(&id).is_some_and(|disk| disk.health == DiskHealth::Stalled);
            let patience_ms = if is_stalled { timeout_ms / 10 } else { timeout_ms };
            // Only heartbeats tell: the metadata may have moved since the last one.
            let is_stuck = session
                .stuck_since_ms
                .is_some_and(|since| session.last_heard_ms >= since + patience_ms + self.grace_ms);
            let timeout_ms = timeout_ms + if session.never_heard { self.grace_ms } else { 0 };
            if is_stuck || now_ms.saturating_sub(session.last_heard_ms) >= timeout_ms {
                if !is_deaf {
                    effects.extend(fence(broker, proposals, now_ms));
                }
                continue;
            }
            if let Some(probing) = &mut session.probing
                && now_ms >= probing.next_ms
            {
                effects.push(probing.send(broker, now_ms));
            }
        }
        effects
    }

    /// Time since this controller last heard from a broker, or since it began to wait for it.
    pub fn silent_ms(&self, id: BrokerId, now_ms: u64) -> Option<u64> {
        self.sessions.get(&id).map(|session| now_ms.saturating_sub(session.last_heard_ms))
    }

    /// Whether an unfenced broker has not reported to this controller yet. One that stays silent is fenced after a session
    /// timeout, for which there is as much time again.
    pub fn awaits_first_heartbeat(&self, image: &Image, now_ms: u64) -> bool {
        self.sessions.iter().any(|(id, session)| {
            let has_time = now_ms < session.last_heard_ms + 2 * self.config.session_timeout_ms;
            session.never_heard && has_time && image.unfenced(*id, session.epoch)
        })
    }

    pub fn is_shutting_down(&self, id: BrokerId) -> bool {
        self.sessions.get(&id).is_some_and(|session| session.shutting_down)
    }

    pub fn shutting_down(&self) -> BTreeSet<BrokerId> {
        self.sessions.iter().filter(|(_, session)| session.shutting_down).map(|(&id, _)| id).collect()
    }

    /// Records what a broker reports about its disk.
    pub fn report_disk(&mut self, id: BrokerId, disk: ReportedDisk) {
        self.disks.insert(id, disk);
    }

    /// Health of a broker's disk. Brokers of the first release only report whether it is full.
    pub fn disk(&self, id: BrokerId) -> DiskHealth {
        let health = self.disks.get(&id).map_or(DiskHealth::Healthy, |disk| disk.health);
        let full = self.sessions.get(&id).is_some_and(|session| session.disk_full);
        if full { health.max(DiskHealth::Full) } else { health }
    }

    /// Like [`Sessions::disk`]; `None` if the broker has not reported to this controller yet.
    pub fn reported_disk(&self, id: BrokerId) -> Option<DiskHealth> {
        let has_reported =
            self.disks.contains_key(&id) || self.sessions.get(&id).is_some_and(|it| !it.never_heard);
        if has_reported { Some(self.disk(id)) } else { None }
    }

    /// Whether a broker has reported a disk that is neither failing nor full nor stalled.
    pub fn has_good_disk(&self, id: BrokerId) -> bool {
        self.disks.contains_key(&id) && self.disk(id) < DiskHealth::Failing
    }

    /// Whether a broker is still reading idempotency keys.
    pub fn lacks_keys(&self, id: BrokerId) -> bool {
        self.disks.get(&id).is_some_and(|disk| disk.replicas_without_keys > 0)
    }

    pub fn report_lacking_records(&mut self, id: BrokerId, replicas: BTreeSet<TopicPartition>) {
        self.lacking_records.insert(id, replicas);
    }

    /// Whether a replica has a damaged range that another one may supply.
    pub fn lacks_records(&self, id: BrokerId, tp: TopicPartition) -> bool {
        self.lacking_records.get(&id).is_some_and(|replicas| replicas.contains(&tp))
    }

    /// Whether some replica of a broker lacks idempotency keys or records.
    pub fn has_unready_replicas(&self, id: BrokerId) -> bool {
        self.lacks_keys(id) || self.lacking_records.get(&id).is_some_and(|replicas| !replicas.is_empty())
    }

    /// Brokers in whose place others should lead, because of their disks.
    pub fn with_poor_disk(&self) -> Vec<BrokerId> {
        self.sessions.keys().copied().filter(|id| self.disk(*id) > DiskHealth::Healthy).collect()
    }
}

impl Controller {
    /// Reports that this process did not run for `paused_ms` since the last tick. Nobody is fenced for that time.
    pub fn skip_pause(&mut self, paused_ms: u64, now_ms: u64) {
        self.sessions.skip_pause(paused_ms, now_ms);
    }

    /// Reports that this broker hears no majority of the voters. The silence may be its own fault, and a fence would take
    /// effect only when the network is back. So the sessions begin anew, as those of a new controller.
    pub fn restart_sessions(&mut self, now_ms: u64) {
        for session in self.sessions.sessions.values_mut() {
            session.last_heard_ms = now_ms;
            session.stuck_since_ms = None;
            session.never_heard = true;
        }
    }
}

/// Proposes to fence a broker, unless it is fenced or that was proposed a moment ago.
fn fence(broker: &Broker, proposals: &mut Proposals, now_ms: u64) -> Vec<Effect> {
    if broker.fenced || !proposals.is_due(ProposalKey::Fence(broker.id), now_ms) {
        return vec![];
    }
    vec![Effect::Propose(Command::FenceBroker { id: broker.id, epoch: broker.epoch })]
}
