//! Continuous balancing: when the controller makes a plan (`plan`), and how it carries the plan out.
//!
//! ```text
//!   nodes, replicas or the room on disks change
//!     ─▶ wait `balance_delay_ms` ─▶ ask the leaders for all sizes ─▶ plan ─▶ a few moves at a time ─▶ (replicas changed)
//! ```
//!
//! A plan looks at every partition, so it is made only after a change, and kept. It is dropped when a node changes, and
//! when restoration or a person moves replicas. No plan is made while a node is away and not yet replaced: the node
//! probably only restarts, and the cluster is as even as before when it is back. So no plan follows its return either,
//! unless something else has changed.
//!
//! The plan exists only in this controller's memory. The next controller makes its own from what the image shows. A
//! queue of orders in the metadata would delay restoration.
//!
//! Further decisions:
//! * `Rebalance` names a partition epoch, so that a late proposal cannot replace a person's order.
//! * Balancing uses only half of the places for copies, so that a lost replica does not wait for a large move.
//! * Pins are explicit state, because a list of replicas does not show who chose it.
//! * Old clusters begin with balancing off, because their partitions that were placed by hand have no pins.
//!
//! Restoration places one replica at a time, and the plan that follows it would often move one of them on. So the
//! controller remembers which replicas have moved, and takes others for leaders and load. It forgets them when a plan
//! is empty, when a node joins or returns, or when a topic is deleted. The next controller does not know them, and may
//! move a few once more.
//!
//! The plan is computed on the controller's own task, so heartbeats wait meanwhile.

use super::plan::{PlannedMove, Scope, plan_moves_after};
use super::ranking::{NodeState, usual_bytes};
use super::reassignment::{self, has_begun};
use super::restoration::BrokerConditions;
use super::space::Space;
use super::{Controller, Effect, ProposalKey};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use strandline_metadata::balancing::Balancing;
use strandline_metadata::{Command, Image};
use strandline_record::{BrokerEpoch, BrokerId, TopicPartition};

/// Time that leaders have to report their sizes. Without all of them, the plan is postponed.
const SIZES_TIMEOUT_MS: u64 = 5_000;
/// Shortest time between two requests for sizes if only the room on disks has changed.
const SIZES_PAUSE_MS: u64 = 300_000;
/// Sizes are requested again when the room on a disk has changed by this fraction of a node's usual bytes.
const DRIFT_SHARE: u64 = 20;
/// Most planned moves that one tick looks at.
const LOOK_AHEAD: usize = 500;

/// The state of balancing.
#[derive(Clone, Debug, Default)]
pub(super) struct Balancer {
    next_plan: NextPlan,
    /// [`Index::changes`](super::index::Index::changes) as last seen.
    seen_changes: u64,
    last_measurement: Option<Measurement>,
    /// Moves of the last plan that the image does not show yet.
    moves: VecDeque<PlannedMove>,
    /// A node is down or shutting down, and is expected back. Balancing rests meanwhile.
    awaits_node: bool,
    /// The nodes that have been up since they joined, or since they were last leaving or cordoned.
    admitted: BTreeSet<BrokerId>,
    /// The nodes of the last plan, if it was empty and neither partitions nor disks have changed since.
    balanced_nodes: Option<Vec<NodeState>>,
}

/// The way to the next plan. A plan leads back to `NotNeeded`, and [`Balancer::start_over`] to `Scheduled`.
#[derive(Clone, Debug, Default)]
enum NextPlan {
    /// Nothing has changed since the last plan.
    #[default]
    NotNeeded,
    /// Something has changed, and the cluster has time to settle until `due_ms`.
    Scheduled { due_ms: u64 },
    /// The leaders have been asked for the sizes of their partitions, and those in `awaited` have not responded yet.
    CollectingSizes { awaited: BTreeSet<BrokerId>, until_ms: u64 },
}

/// The moment at which the sizes of all partitions were last collected.
#[derive(Clone, Debug)]
struct Measurement {
    at_ms: u64,
    /// The room on each disk then.
    room: BTreeMap<BrokerId, u64>,
}

impl Balancer {
    /// Drops the plan, and makes the next one no earlier than `due_ms`.
    pub fn start_over(&mut self, due_ms: u64) {
        self.moves.clear();
        self.next_plan = NextPlan::Scheduled { due_ms };
    }

    /// Schedules a plan for `due_ms`, unless one is on its way.
    fn schedule(&mut self, due_ms: u64) {
        if matches!(self.next_plan, NextPlan::NotNeeded) {
            self.next_plan = NextPlan::Scheduled { due_ms };
        }
    }

    /// Notes the nodes that may hold replicas. Returns whether one has joined, has returned after it was lost, or takes
    /// replicas again by an operator's order.
    pub fn admit_nodes(&mut self, nodes: &[NodeState]) -> bool {
        let earlier = std::mem::take(&mut self.admitted);
        for node in nodes.iter().filter(|node| !node.is_leaving && !node.is_cordoned) {
            // A node that is down stops being lost when its replacement is suspended. That is no return.
            if node.is_up || earlier.contains(&node.id) {
                self.admitted.insert(node.id);
            }
        }
        !self.admitted.is_subset(&earlier)
    }

    pub fn sizes_reported(&mut self, id: BrokerId) {
        if let NextPlan::CollectingSizes { awaited, .. } = &mut self.next_plan {
            awaited.remove(&id);
        }
    }

    /// Whether it has nothing to do until something changes.
    pub fn is_settled(&self) -> bool {
        let waits = matches!(self.next_plan, NextPlan::NotNeeded) || self.awaits_node;
        waits && self.moves.is_empty()
    }
}

impl Controller {
    /// Takes the next step of balancing. `copying` partitions copy data at the moment.
    pub(super) fn balance_replicas(
        &mut self,
        image: &Image,
        conditions: &BrokerConditions,
        copying: usize,
        now_ms: u64,
        commands: &mut Vec<Command>,
        effects: &mut Vec<Effect>,
    ) {
        if self.plan_inputs.balancing != Balancing::On {
            self.balancer = Balancer::default();
            self.index.moved_from.clear();
            if self.plan_inputs.balancing == Balancing::Paused {
                self.cancel_balancing(image, now_ms, commands);
            }
            return;
        }
        let later_ms = now_ms.saturating_add(self.config.balance_delay_ms);
        if self.balancer.seen_changes != self.index.changes || self.has_room_drifted(now_ms) {
            self.balancer.balanced_nodes = None;
            self.balancer.seen_changes = self.index.changes;
            self.balancer.schedule(later_ms);
        }
        self.balancer.awaits_node = self
            .plan_inputs
            .nodes
            .iter()
            .any(|node| !node.is_leaving && (!node.is_up || self.sessions.is_shutting_down(node.id)));
        let is_ordered = self.running_moves(image).any(|tp| image.is_ordered(tp));
        if is_ordered || !self.index.awaiting_restoration.is_empty() {
            if self.balancer.last_measurement.is_none() {
                // Restoration ranks nodes by their bytes too, which a new controller does not know.
                self.ask_all_sizes(image, effects);
                self.balancer.last_measurement = Some(Measurement { at_ms: now_ms, room: self.room.clone() });
            }
            self.balancer.start_over(later_ms);
            return;
        }
        let has_proposed = !self.balancer.awaits_node && self.propose_moves(image, copying, now_ms, commands);
        if has_proposed || copying > 0 {
            // The delay also lets disks report the space that the last moves have freed.
            self.balancer.next_plan = NextPlan::Scheduled { due_ms: later_ms };
            return;
        }
        if self.balancer.awaits_node {
            return;
        }
        match &self.balancer.next_plan {
            NextPlan::NotNeeded => {}
            NextPlan::Scheduled { due_ms } if now_ms < *due_ms => {}
            NextPlan::Scheduled { .. } => {
                if self.balancer.balanced_nodes == Some(lasting_states(&self.plan_inputs.nodes)) {
                    self.balancer.next_plan = NextPlan::NotNeeded;
                } else {
                    let awaited = self.ask_all_sizes(image, effects);
                    let until_ms = now_ms + SIZES_TIMEOUT_MS;
                    self.balancer.next_plan = NextPlan::CollectingSizes { awaited, until_ms };
                }
            }
            NextPlan::CollectingSizes { awaited, until_ms } => {
                if awaited.is_empty() {
                    self.make_plan(image, conditions, now_ms);
                } else if now_ms >= *until_ms {
                    self.balancer.start_over(later_ms);
                }
            }
        }
    }

    /// The reassignments that copy, or wait for their turn. Others may wait for ever, for a replica or for a leader.
    fn running_moves<'a>(&'a self, image: &'a Image) -> impl Iterator<Item = TopicPartition> + 'a {
        self.index.reassigning.iter().copied().filter(move |tp| {
            self.stalls.is_copying(image, *tp)
                || image
                    .partition(*tp)
                    .is_some_and(|it| !has_begun(it) && reassignment::could_copy(image, it))
        })
    }

    /// Whether partitions have grown or shrunk enough for another look at their sizes.
    fn has_room_drifted(&self, now_ms: u64) -> bool {
        let Some(Measurement { at_ms, room: before }) = &self.balancer.last_measurement else { return false };
        let lasting = self.plan_inputs.nodes.iter().filter(|node| !node.is_leaving).count();
        let limit = usual_bytes(self.index.loads.values().copied(), lasting) / DRIFT_SHARE;
        now_ms >= at_ms + SIZES_PAUSE_MS
            && self.room.iter().any(|(id, room)| before.get(id).is_none_or(|old| old.abs_diff(*room) > limit))
    }

    /// Asks all leaders for the sizes of their partitions, and returns the brokers that it has asked.
    fn ask_all_sizes(&mut self, image: &Image, effects: &mut Vec<Effect>) -> BTreeSet<BrokerId> {
        self.balancer.balanced_nodes = None;
        let mut asked = BTreeSet::new();
        for broker in image.brokers.values() {
            let partitions: Vec<TopicPartition> = self.index.led_by(broker.id).collect();
            if !partitions.is_empty() {
                asked.insert(broker.id);
                let endpoint = broker.endpoints.peer.clone();
                effects.push(Effect::AskLogSizes { id: broker.id, endpoint, partitions });
            }
        }
        asked
    }

    fn make_plan(&mut self, image: &Image, conditions: &BrokerConditions, now_ms: u64) {
        assert!(!self.balancer.awaits_node, "no plan is made while a node is expected back");
        self.balancer.next_plan = NextPlan::NotNeeded;
        self.balancer.last_measurement = Some(Measurement { at_ms: now_ms, room: self.room.clone() });
        let space = Space::with_sizes(self.room.clone(), self.index.sizes().collect());
        let scope = Scope { moves_pinned: false, evens_leaders: self.config.balance_after_ms != u64::MAX };
        let conditions = BrokerConditions { space, ..conditions.clone() };
        self.balancer.moves = plan_moves_after(image, &conditions, scope, &self.index.moved_from).into();
        if !self.balancer.moves.is_empty() {
            return;
        }
        self.index.moved_from.clear();
        // A plan leaves out partitions that have no leader or are moving. Those that wait for a lost node change only
        // with that node.
        let left_out = self.index.leaderless.keys().chain(image.new_replicas.keys());
        let mut left_out = left_out.filter_map(|tp| image.partition(*tp));
        if left_out.all(|partition| partition.replicas.iter().any(|id| conditions.lost.contains(id))) {
            self.balancer.balanced_nodes = Some(lasting_states(&self.plan_inputs.nodes));
        }
    }

    /// Proposes the next moves of the plan, and returns whether any is ready. A move stays in the plan until the image
    /// shows it, so a lost proposal is repeated.
    fn propose_moves(
        &mut self,
        image: &Image,
        copying: usize,
        now_ms: u64,
        commands: &mut Vec<Command>,
    ) -> bool {
        let under_way = self.running_moves(image).filter(|tp| image.move_rule(*tp).is_some()).count();
        // The other half is for restoration, which is more urgent.
        let mut slots = self.config.max_moves.div_ceil(2).saturating_sub(copying.max(under_way));
        let mut ready = Vec::new();
        for _ in 0..self.balancer.moves.len().min(LOOK_AHEAD) {
            let Some(change) = self.balancer.moves.pop_front() else { break };
            let tp = change.tp;
            let Some(partition) = image.partition(tp) else { continue };
            if partition.replicas != change.from || partition.reassignment.is_some() || image.is_pinned(tp) {
                continue;
            }
            let copies = change.added().next().is_some();
            if copies && slots == 0 || ready.len() == self.config.balance_batch {
                self.balancer.moves.push_front(change);
                break;
            }
            let mut staying = change.from.iter().filter(|id| change.to.contains(id));
            if copies && !staying.all(|id| partition.isr.contains(id)) {
                self.balancer.moves.push_back(change);
                continue;
            }
            let bytes = self.index.size(tp);
            if change.added().any(|id| self.room.get(&id).is_some_and(|room| *room < bytes)) {
                self.balancer.schedule(now_ms.saturating_add(self.config.balance_delay_ms));
                continue;
            }
            if self.proposals.is_due(ProposalKey::Reassignment(tp), now_ms) {
                let partition_epoch = partition.partition_epoch;
                let target = change.to.clone();
                commands.push(if copies {
                    Command::Rebalance { tp, partition_epoch, target, rule: change.rule }
                } else {
                    Command::SetReplicas { tp, partition_epoch, replicas: target }
                });
            }
            slots -= usize::from(copies);
            ready.push(change);
        }
        let is_any_ready = !ready.is_empty();
        for change in ready.into_iter().rev() {
            self.balancer.moves.push_front(change);
        }
        is_any_ready
    }

    /// Cancels the moves of balancing whose copies are not complete.
    fn cancel_balancing(&mut self, image: &Image, now_ms: u64, commands: &mut Vec<Command>) {
        for &tp in &self.index.reassigning {
            let Some(partition) = image.partition(tp) else { continue };
            let is_own = image.move_rule(tp).is_some() && !image.is_ordered(tp);
            let is_copied = has_begun(partition) && !image.new_replicas.contains_key(&tp);
            if is_own && !is_copied && self.proposals.is_due(ProposalKey::Reassignment(tp), now_ms) {
                commands.push(reassignment::cancel(image, tp, partition));
            }
        }
    }
}

/// The states of nodes, as far as a restart or the removal of a replaced node leaves them the same.
fn lasting_states(nodes: &[NodeState]) -> Vec<NodeState> {
    let lasting = nodes.iter().filter(|node| node.is_up || !node.is_leaving);
    lasting.map(|node| NodeState { epoch: BrokerEpoch(0), ..node.clone() }).collect()
}
