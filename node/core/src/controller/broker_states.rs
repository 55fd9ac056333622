//! Decides the [`BrokerState`] of each broker, and records it in the metadata for the other nodes and the next controller.
//!
//! The controller acts on its own decisions at once, and so also in a cluster whose metadata version cannot record them.
//!
//! The record lets a topic that is created on any node avoid the same disks as restoration. An outage is recorded in
//! steps, so a short restart writes nothing.
//!
//! | State | The node | Its replicas and its vote |
//! |---|---|---|
//! | up | is in service, and its disk has room | stay |
//! | nearly full | takes records, but no further replicas | stay; balancing relieves the disk |
//! | full | takes no records | the replicas go to others; the vote stays |
//! | away | is down, and probably only restarts | stay |
//! | awaited | has been down for `replica.replace.after.ms`, but half of the nodes are away together | stay |
//! | lost | has been down for that time | go to others, as far as there are any |
//! | replaced | is down, and has neither | it counts for nothing until it returns |
//!
//! The guard against a mass failure compares the nodes that are away or awaited with those that are up. A lost node
//! stays so, and is not compared again. So single deaths never add up to a mass failure, even if a dead node keeps a
//! partition's only replica. A node that was drained and stopped is replaced at once.

use super::{Controller, Effect, Membership, ProposalKey};
use crate::disk::DiskHealth;
use std::collections::{BTreeMap, BTreeSet};
use strandline_metadata::version::BROKER_STATES_SINCE;
use strandline_metadata::{Broker, BrokerState, Command, Image, RecordedState};
use strandline_record::BrokerId;

/// Times that an outage is recorded before the broker is replaced. A change of the controller loses one such step at most.
const RECORDS_PER_OUTAGE: u64 = 15;
/// Shortest time between two of them.
const RECORD_PAUSE_MS: u64 = 1_000;

/// The state of each registered broker.
#[derive(Clone, Debug, Default)]
pub(super) struct BrokerStates(BTreeMap<BrokerId, Observation>);

#[derive(Clone, Copy, Debug)]
struct Observation {
    state: BrokerState,
    /// When this controller began to count the present outage.
    since_ms: u64,
    /// The part of the outage that earlier controllers have recorded.
    earlier_ms: u64,
    /// Raft index of the broker's last fencing. Another one shows that the broker was back in between.
    fenced_at: Option<u64>,
}

impl Observation {
    /// Time for which the broker has been fenced, or its disk full.
    fn outage_ms(&self, now_ms: u64) -> u64 {
        if self.state < BrokerState::Full {
            return 0;
        }
        self.earlier_ms.saturating_add(now_ms.saturating_sub(self.since_ms))
    }
}

impl BrokerStates {
    /// Takes the recorded state of each broker that is new, or has been fenced or unfenced.
    pub fn update(&mut self, image: &Image, now_ms: u64) {
        self.0.retain(|id, _| image.broker(*id).is_some());
        for broker in image.brokers.values() {
            let fenced_at = image.fenced_at.get(&broker.id).copied();
            let is_current = self.0.get(&broker.id).is_some_and(|known| {
                known.state.is_fenced() == broker.fenced
                    && (fenced_at.is_none() || fenced_at == known.fenced_at)
            });
            if !is_current && let Some(RecordedState { state, outage_ms }) = image.recorded_state(broker.id) {
                self.0.insert(
                    broker.id,
                    Observation { state, since_ms: now_ms, earlier_ms: outage_ms, fenced_at },
                );
            }
        }
    }

    /// Returns the state of a broker; `None` if it is not registered.
    pub fn get(&self, id: BrokerId) -> Option<BrokerState> {
        self.0.get(&id).map(|known| known.state)
    }

    /// Time for which a broker has been fenced, or its disk full.
    pub fn outage_ms(&self, id: BrokerId, now_ms: u64) -> u64 {
        self.0.get(&id).map_or(0, |known| known.outage_ms(now_ms))
    }

    /// Returns the brokers whose states pass a test.
    pub fn matching(&self, test: impl Fn(BrokerState) -> bool) -> BTreeSet<BrokerId> {
        self.0.iter().filter(|(_, known)| test(known.state)).map(|(id, _)| *id).collect()
    }

    fn set(&mut self, id: BrokerId, state: BrokerState, now_ms: u64) {
        let known = self.0.get_mut(&id).expect("each registered broker has a state");
        assert_eq!(known.state.is_fenced(), state.is_fenced(), "only the metadata fences and unfences");
        if known.state < BrokerState::Full {
            known.since_ms = now_ms;
            known.earlier_ms = 0;
        }
        known.state = state;
    }
}

impl Controller {
    /// Decides the state of each broker, and proposes those that the metadata lacks.
    pub(super) fn decide_states(
        &mut self,
        image: &Image,
        membership: &Membership,
        now_ms: u64,
        effects: &mut Vec<Effect>,
    ) {
        self.states.update(image, now_ms);
        let mut up = 0;
        let mut away = 0;
        for broker in image.brokers.values() {
            let state = if broker.fenced {
                self.state_of_absent(broker, image, membership, now_ms)
            } else {
                self.state_of_disk(broker.id)
            };
            self.states.set(broker.id, state, now_ms);
            up += usize::from(!broker.fenced);
            away += usize::from(broker.fenced && !state.is_given_up() && !broker.draining);
        }
        if away < up {
            for id in self.states.matching(|state| state == BrokerState::Awaited) {
                self.states.set(id, BrokerState::Lost, now_ms);
            }
        }
        if image.metadata_version >= BROKER_STATES_SINCE {
            for &id in image.brokers.keys() {
                self.record_state(id, image, now_ms, effects);
            }
        }
    }

    /// Time for which a broker may be away, or a replica on it may fail, before others take over.
    pub(super) fn replace_after_ms(&self, id: BrokerId) -> u64 {
        self.replace_after_ms.get(&id).copied().unwrap_or(self.config.replace_after_ms)
    }

    /// Whether a broker has been fenced, or its disk full, for that time.
    pub(super) fn is_overdue(&self, id: BrokerId, now_ms: u64) -> bool {
        self.states.outage_ms(id, now_ms) >= self.replace_after_ms(id)
    }

    /// The state of a fenced broker by itself. One that is `Awaited` is lost unless half of the brokers are away.
    fn state_of_absent(
        &self,
        broker: &Broker,
        image: &Image,
        membership: &Membership,
        now_ms: u64,
    ) -> BrokerState {
        let before = self.states.get(broker.id).expect("each registered broker has a state");
        let is_overdue = self.is_overdue(broker.id, now_ms);
        let is_expected = !is_overdue && !broker.draining && before != BrokerState::Replaced;
        if !is_expected
            && !membership.voters.contains(&broker.id)
            && !self.index.has_replicas(broker.id, image)
        {
            BrokerState::Replaced
        } else if !is_overdue {
            BrokerState::Away
        } else if before.is_given_up() {
            BrokerState::Lost
        } else {
            BrokerState::Awaited
        }
    }

    /// The state of an unfenced broker. It keeps the recorded one until it has reported to this controller.
    fn state_of_disk(&self, id: BrokerId) -> BrokerState {
        match self.sessions.reported_disk(id) {
            None => self.states.get(id).expect("each registered broker has a state"),
            Some(DiskHealth::Healthy | DiskHealth::Failing) => BrokerState::Up,
            Some(DiskHealth::NearlyFull) => BrokerState::NearlyFull,
            Some(DiskHealth::Full | DiskHealth::Stalled) => BrokerState::Full,
        }
    }

    fn record_state(&mut self, id: BrokerId, image: &Image, now_ms: u64, effects: &mut Vec<Effect>) {
        let (Some(before), Some(state)) = (image.recorded_state(id), self.states.get(id)) else { return };
        let outage_ms = self.states.outage_ms(id, now_ms);
        // The time of a suspension counts too, as far as it will matter when the suspension ends.
        let limit_ms = match self.replace_after_ms(id) {
            u64::MAX => self.config.replace_after_ms,
            after_ms => after_ms,
        };
        let step_ms = (limit_ms / RECORDS_PER_OUTAGE).max(RECORD_PAUSE_MS);
        let next_ms = before.outage_ms.saturating_add(step_ms).min(limit_ms);
        let has_aged = before.outage_ms < limit_ms && outage_ms >= next_ms;
        if (state != before.state || has_aged) && self.proposals.is_due(ProposalKey::State(id), now_ms) {
            let recorded = RecordedState { state, outage_ms };
            effects.push(Effect::Propose(Command::SetBrokerState { id, recorded, seen: image.index }));
        }
    }
}
