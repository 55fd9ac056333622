//! The replicas that each partition should have: as many as intended, and only ones that work.
//!
//! A replica *must go* if its broker is draining, or if it has not worked for too long, whatever the cause. Then:
//!
//! ```text
//!   1. the others stay ───────────────────▶ if they are too many, the least useful ones are removed
//!   2. the `ranking` adds replicas ───────▶ until there are as many as intended, or no broker can take one
//!   3. replicas that must go fill the rest ▶ except on a draining broker, where the list may become shorter
//! ```
//!
//! A replica is placed only where it fits ([`Space`]). An order of a person is carried out as it stands: if the disk of
//! its target has no room, the order is cancelled.
//!
//! The result is the target of a reassignment, which removes no replica before its replacement is in sync. So a
//! partition never has less than before. Where nothing can be done, nothing is proposed; the partition stays
//! under-replicated and shows as such.
//!
//! Such a partition is set aside until it, a node or the room on a disk changes. The loads come from the index; a new
//! controller first asks for all sizes. The replacement of a preferred leader goes to a node that leads few partitions
//! of the topic, so that the leaders need no further copy.

use super::ranking::{NewReplica, NodeIndex, NodeState, Ranking, target_replicas};
use super::reassignment::has_begun;
use super::space::Space;
use super::{Controller, Effect, ProposalKey, admin_commands};
use std::collections::{BTreeMap, BTreeSet};
use strandline_metadata::balancing::Balancing;
use strandline_metadata::configs::MIN_INSYNC_REPLICAS;
use strandline_metadata::version::INTENDED_REPLICAS_SINCE;
use strandline_metadata::{BrokerState, Command, Image, MetadataVersion, Partition, TopicSettings};
use strandline_record::{BrokerId, TopicPartition};

/// Partitions for which no disk had room are tried again when the room on one has grown by this fraction.
const ROOM_GROWTH_SHARE: u64 = 16;
/// They are also tried again after this time, if any room has grown: the partitions may have shrunk.
const ROOM_RETRY_MS: u64 = 60_000;
/// Most partitions whose sizes are asked for before their turn. The sizes of more would be old by then.
const SIZES_AHEAD: usize = 64;

/// The state of brokers, as far as it decides about their replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BrokerConditions {
    /// Brokers that have been down, or whose disks have taken no records, for so long that their replicas are replaced.
    pub lost: BTreeSet<BrokerId>,
    /// Replicas on other brokers that have not worked for as long.
    pub stalled: BTreeSet<(TopicPartition, BrokerId)>,
    /// The same, and those that were removed for that reason lately. Their brokers do not get these partitions again.
    pub failed: BTreeSet<(TopicPartition, BrokerId)>,
    /// Brokers that cannot take a new replica at the moment.
    pub ineligible: BTreeSet<BrokerId>,
    /// Brokers that have been down for so long that copies to them are begun again elsewhere.
    pub silent: BTreeSet<BrokerId>,
    /// Brokers whose disks have no room for copies that have begun. A slow disk does not belong here: often the copying
    /// itself makes it slow.
    pub full: BTreeSet<BrokerId>,
    /// Those of them whose disks take no records at all.
    pub refusing: BTreeSet<BrokerId>,
    pub space: Space,
}

impl BrokerConditions {
    /// Returns the facts that the metadata has on every node: the recorded states of the brokers.
    pub fn of(image: &Image) -> Self {
        let mut conditions = BrokerConditions::default();
        for (&id, recorded) in &image.broker_states {
            if recorded.state.is_given_up() {
                conditions.lost.insert(id);
            }
            if matches!(recorded.state, BrokerState::NearlyFull | BrokerState::Full) {
                conditions.ineligible.insert(id);
                conditions.full.insert(id);
            }
            if recorded.state == BrokerState::Full {
                conditions.refusing.insert(id);
            }
        }
        conditions.space =
            Space::with_sizes(conditions.full.iter().map(|id| (*id, 0)).collect(), BTreeMap::new());
        conditions
    }
}

/// The facts, other than partitions and sizes, on which plans depend. When they change, plans are made again.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct PlanInputs {
    pub nodes: Vec<NodeState>,
    pub balancing: Balancing,
    /// Without the space.
    conditions: BrokerConditions,
    metadata_version: MetadataVersion,
}

/// Some replica is missing because no disk had room for it.
#[derive(Clone, Debug)]
pub(super) struct SpaceShortage {
    since_ms: u64,
    /// The least room that each disk has had since.
    room: BTreeMap<BrokerId, u64>,
}

impl SpaceShortage {
    /// Records the room on the disks, and returns whether it has grown enough for another attempt.
    fn may_have_ended(&mut self, space: &Space, now_ms: u64) -> bool {
        let is_old = now_ms >= self.since_ms + ROOM_RETRY_MS;
        for (id, least) in &mut self.room {
            let room = space.room(*id).unwrap_or(u64::MAX);
            *least = room.min(*least);
            let needed_growth = if is_old { 0 } else { *least / ROOM_GROWTH_SHARE };
            if room - *least > needed_growth {
                return true;
            }
        }
        false
    }
}

impl Controller {
    fn conditions(&mut self, image: &Image, now_ms: u64) -> BrokerConditions {
        let refusing = self.states.matching(|state| state == BrokerState::Full);
        let mut failed_disks = refusing.clone();
        failed_disks.retain(|id| self.is_overdue(*id, now_ms));
        let lost = &self.states.matching(BrokerState::is_given_up) | &failed_disks;
        self.index.set_failed_disks(failed_disks, image, now_ms);
        self.find_stalls(image, now_ms);
        let stalled = self.stalls.stalled();
        let failed = self.stalls.failed();
        let mut silent = self.states.matching(BrokerState::is_fenced);
        silent.retain(|id| self.states.outage_ms(*id, now_ms) >= self.config.abandon_copy_after_ms);
        let mut ineligible = silent.clone();
        ineligible.extend(image.slow.keys().copied().filter(|id| image.is_slow_or_demoted(*id)));
        let mut full = BTreeSet::new();
        for id in self.sessions.with_poor_disk() {
            ineligible.insert(id);
            // A disk with two faults reports only the worse one.
            if self.sessions.disk(id).ends_copies() || self.room.get(&id) == Some(&0) {
                full.insert(id);
            }
        }
        let moving = self.index.reassigning.iter().chain(image.new_replicas.keys()).copied();
        let moving: BTreeSet<TopicPartition> = moving.collect();
        let space = Space::new(image, self.room.clone(), self.sizes.logs(), moving);
        BrokerConditions { lost, stalled, failed, ineligible, silent, full, refusing, space }
    }

    /// Begins reassignments: those that restore replicas, and then those of balancing. `copying` partitions copy data
    /// already.
    pub(super) fn plan_replicas(
        &mut self,
        image: &Image,
        copying: usize,
        now_ms: u64,
        commands: &mut Vec<Command>,
        effects: &mut Vec<Effect>,
    ) {
        let conditions = self.conditions(image, now_ms);
        let plan_inputs = PlanInputs {
            nodes: NodeState::of_all(image, &conditions),
            balancing: image.balancing(self.config.balances),
            conditions: BrokerConditions { space: Space::default(), ..conditions.clone() },
            metadata_version: image.metadata_version,
        };
        let has_changed = plan_inputs != self.plan_inputs;
        if has_changed {
            if self.balancer.admit_nodes(&plan_inputs.nodes) {
                // A new cause, for which each replica may move again.
                self.index.moved_from.clear();
            }
            self.plan_inputs = plan_inputs;
            self.balancer.start_over(now_ms.saturating_add(self.config.balance_delay_ms));
        }
        let has_more_room = match &mut self.shortage {
            Some(shortage) => shortage.may_have_ended(&conditions.space, now_ms),
            None => false,
        };
        if has_changed || has_more_room {
            self.shortage = None;
            self.index.retry_restorations();
        }
        self.restore(image, &conditions, self.config.max_moves.saturating_sub(copying), now_ms, commands);
        self.ask_sizes(image, now_ms, effects);
        self.balance_replicas(image, &conditions, copying, now_ms, commands, effects);
    }

    /// Asks for the sizes of partitions that will be copied, or have a replica out of sync.
    fn ask_sizes(&mut self, image: &Image, now_ms: u64, effects: &mut Vec<Effect>) {
        let awaiting = &self.index.awaiting_restoration;
        let reassigning = &self.index.reassigning;
        let lagging = &self.index.lagging;
        self.sizes.keep(|tp| {
            let is_moving = reassigning.contains(tp) || image.new_replicas.contains_key(tp);
            is_moving || awaiting.contains(tp) || lagging.contains(tp)
        });
        for (id, partitions) in self.sizes.due_requests(image, now_ms) {
            let Some(broker) = image.broker(id).filter(|broker| !broker.fenced) else { continue };
            if self.proposals.is_due(ProposalKey::LogSizes(id), now_ms) {
                self.stalls.asked(id, &partitions);
                effects.push(Effect::AskLogSizes { id, endpoint: broker.endpoints.peer.clone(), partitions });
            }
        }
    }

    /// Gives up to `slots` partitions the replicas that they should have as a target. A partition for which nothing can be
    /// done is not looked at again until it or the [`PlanInputs`] change.
    fn restore(
        &mut self,
        image: &Image,
        conditions: &BrokerConditions,
        slots: usize,
        now_ms: u64,
        commands: &mut Vec<Command>,
    ) {
        let awaiting = &self.index.awaiting_restoration;
        if awaiting.is_empty() {
            return;
        }
        // The broker that replaces a first replica will lead, and not the second replica.
        let nodes = NodeState::letting_all_lead(self.plan_inputs.nodes.clone());
        let ranking = Ranking::with_loads(image, nodes, &conditions.space, &self.index.loads);
        let mut placer = Placer::with_ranking(image, conditions, ranking);
        let mut settled = Vec::new();
        let mut planned = 0;
        let mut unknown = 0;
        // A new controller learns the room on each disk from its first heartbeat.
        let mut is_room_known = !self.sessions.awaits_first_heartbeat(image, now_ms);
        // Space that copies still need is not free for others, so it must be known first.
        for &tp in image.new_replicas.keys() {
            is_room_known &= self.sizes.is_known(tp, now_ms);
        }
        // A move that has begun has its slot already, and keeps it when it gets another target.
        let begun =
            self.index.reassigning.iter().filter(|tp| image.partition(**tp).is_some_and(|it| has_begun(it)));
        let with_slot: BTreeSet<TopicPartition> =
            begun.chain(image.new_replicas.keys()).filter(|tp| awaiting.contains(tp)).copied().collect();
        for &tp in with_slot.iter().chain(awaiting.iter().filter(|tp| !with_slot.contains(tp))) {
            let Some(partition) = image.partition(tp) else { continue };
            let begun = with_slot.contains(&tp);
            if planned >= slots && !begun {
                break;
            }
            if image.is_ordered(tp) && image.new_replicas(tp).any(|id| conditions.full.contains(&id)) {
                if self.proposals.is_due(ProposalKey::Reassignment(tp), now_ms) {
                    commands.extend(admin_commands::cancel(image, tp, partition));
                }
                continue;
            }
            let Some(target) = placer.target(tp, partition) else {
                settled.push(tp);
                continue;
            };
            let copies = target.iter().any(|id| !partition.replicas.contains(id));
            if copies && !(self.sizes.is_known(tp, now_ms) && is_room_known) {
                unknown += 1;
                if unknown == SIZES_AHEAD {
                    break;
                }
                continue;
            }
            if self.proposals.is_due(ProposalKey::Reassignment(tp), now_ms) {
                placer.add_load(tp, target_replicas(partition), &target);
                commands.push(Command::SetReassignment { tp, target: Some(target) });
            }
            planned += usize::from(!begun);
        }
        if placer.has_lacked_room && self.shortage.is_none() {
            let room = self.room.keys().filter_map(|id| Some((*id, conditions.space.room(*id)?))).collect();
            self.shortage = Some(SpaceShortage { since_ms: now_ms, room });
        }
        for tp in settled {
            self.index.awaiting_restoration.remove(&tp);
        }
    }
}

/// Finds brokers that take over single replicas.
pub struct Placer<'a> {
    image: &'a Image,
    conditions: &'a BrokerConditions,
    ranking: Ranking<'a>,
    candidates: Vec<NodeIndex>,
    /// Space left after the planned changes.
    space: Space,
    /// A replica has found no broker, and one was left out because of its disk's room.
    has_lacked_room: bool,
    /// The plan is for a person, who decides whether to accept fewer replicas.
    is_for_person: bool,
}

impl<'a> Placer<'a> {
    pub fn new(image: &'a Image, conditions: &'a BrokerConditions) -> Self {
        let nodes = NodeState::letting_all_lead(NodeState::of_all(image, conditions));
        let ranking = Ranking::new(image, nodes, &conditions.space);
        Placer::with_ranking(image, conditions, ranking)
    }

    fn with_ranking(image: &'a Image, conditions: &'a BrokerConditions, ranking: Ranking<'a>) -> Self {
        let fit = image
            .brokers
            .keys()
            .filter(|id| image.takes_replicas(**id) && !conditions.ineligible.contains(id));
        let candidates = fit.filter_map(|id| ranking.index(*id)).collect();
        Placer {
            image,
            conditions,
            ranking,
            candidates,
            space: conditions.space.clone(),
            has_lacked_room: false,
            is_for_person: false,
        }
    }

    /// The broker that should get a replica of a partition that has `staying` and should have `wanted`; `None` if no broker
    /// can take one. The replica `leads` if it will be the first in the list.
    fn choose_broker(
        &mut self,
        tp: TopicPartition,
        staying: &[BrokerId],
        wanted: usize,
        leads: bool,
    ) -> Option<BrokerId> {
        let others = self.ranking.indexes(staying);
        let nodes = self.ranking.nodes();
        let mut free = self.candidates.clone();
        free.retain(|index| {
            !others.contains(index) && !self.conditions.failed.contains(&(tp, nodes[*index].state.id))
        });
        let able = free.len();
        free.retain(|index| self.space.fits(tp, nodes[*index].state.id));
        let risks = free.iter().map(|index| self.ranking.rack_risk(nodes[*index].rack, &others, wanted));
        let Some(least_risk) = risks.min() else {
            self.has_lacked_room |= able > 0;
            return None;
        };
        // When a move is given up, the replica that was to leave needs no copy.
        let partition = self.image.partition(tp)?;
        for &index in &free {
            let node = &nodes[index];
            let is_safest = self.ranking.rack_risk(node.rack, &others, wanted) == least_risk;
            if is_safest && partition.isr.contains(&node.state.id) {
                return Some(node.state.id);
            }
        }
        let bytes = self.space.size(tp);
        let replica =
            NewReplica { topic: tp.topic, bytes, others: &others, replicas: wanted, leads, seed: 0 };
        let best = self.ranking.best(replica, free.into_iter())?;
        let id = self.ranking.nodes()[best].state.id;
        assert!(self.space.fits(tp, id), "{tp}: a new replica does not fit on broker {id}");
        Some(id)
    }

    /// Whether a broker could take another replica of this partition if its disk had room.
    pub(super) fn lacks_room(&mut self, tp: TopicPartition, holders: &[BrokerId]) -> bool {
        let mut takers =
            self.image.brokers.keys().filter(|id| self.image.takes_replicas(**id) && !holders.contains(id));
        let is_any_full = takers.any(|id| self.conditions.full.contains(id) || !self.space.fits(tp, *id));
        is_any_full && self.choose_broker(tp, holders, holders.len() + 1, false).is_none()
    }

    /// Counts a planned change from `held` to `target`.
    fn add_load(&mut self, tp: TopicPartition, held: &[BrokerId], target: &[BrokerId]) {
        for &id in target.iter().filter(|id| !held.contains(id)) {
            self.space.take(tp, id);
        }
        let before = self.ranking.indexes(held);
        let after = self.ranking.indexes(target);
        self.ranking.change(tp.topic, self.space.size(tp), &before, &after);
    }

    /// Returns the replicas that this partition should have; `None` if it should keep what it has or is getting,
    /// or if nothing can be done now.
    pub fn target(&mut self, tp: TopicPartition, partition: &Partition) -> Option<Vec<BrokerId>> {
        let held = target_replicas(partition);
        let wanted = if self.restores(partition) { self.image.intended_replicas(tp) } else { held.len() };
        let mut members = held.to_vec();
        members.retain(|id| !self.must_go(tp, partition, *id));
        if members.len() == held.len() && held.len() == wanted {
            return None;
        }
        while members.len() > wanted {
            let least = self.least_useful(tp, partition, &members);
            members.retain(|id| *id != least);
        }

        let mut leads = !members.contains(&held[0]);
        // Without a leader there is nothing to copy from, perhaps for ever.
        while members.len() < wanted
            && partition.leader.is_some()
            && let Some(new) = self.choose_broker(tp, &members, wanted, leads)
        {
            members.push(new);
            leads = false;
        }

        for id in self.fallbacks(tp, partition) {
            if members.len() >= wanted.min(held.len()) {
                break;
            }
            let is_dispensable = self.is_draining(id) && self.may_shorten(tp, partition, id, &members);
            if !members.contains(&id) && !is_dispensable {
                members.push(id);
            }
        }
        assert!(members.len() <= wanted, "{tp}: {members:?} are more than the intended {wanted} replicas");
        let target = in_order_of(held, &members);
        if target == held || target.is_empty() {
            return None;
        }
        Some(target)
    }

    /// Whether replicas can be restored, and not only drained.
    fn restores(&self, partition: &Partition) -> bool {
        self.image.metadata_version >= INTENDED_REPLICAS_SINCE && partition.leader.is_some()
    }

    fn is_draining(&self, id: BrokerId) -> bool {
        self.image.broker(id).is_none_or(|broker| broker.draining)
    }

    fn is_leaving(&self, id: BrokerId) -> bool {
        self.is_draining(id) || self.conditions.lost.contains(&id)
    }

    /// Whether a replica has not been in sync yet, or has not even been added.
    fn is_new(&self, tp: TopicPartition, partition: &Partition, id: BrokerId) -> bool {
        !partition.replicas.contains(&id) || self.image.is_new_replica(tp, id)
    }

    /// Whether another broker should take this replica over.
    fn must_go(&self, tp: TopicPartition, partition: &Partition, id: BrokerId) -> bool {
        let conditions = self.conditions;
        let has_failed = conditions.lost.contains(&id) || conditions.stalled.contains(&(tp, id));
        // A replica that has copied nothing worth keeping is given up earlier than others.
        let is_held_up =
            conditions.full.contains(&id) || conditions.silent.contains(&id) && !self.image.is_ordered(tp);
        let is_given_up = is_held_up && self.is_new(tp, partition, id);
        self.is_draining(id) || self.restores(partition) && (has_failed || is_given_up)
    }

    /// Returns the replicas that are better than none, the most useful first. A copy that cannot end is not among them.
    fn fallbacks(&self, tp: TopicPartition, partition: &Partition) -> Vec<BrokerId> {
        let held = target_replicas(partition);
        let mut fallbacks = held.to_vec();
        fallbacks.extend(partition.replicas.iter().filter(|id| !held.contains(id)));
        fallbacks.retain(|id| {
            let cannot_end = self.is_leaving(*id) || self.conditions.full.contains(id);
            !(cannot_end && self.is_new(tp, partition, *id))
        });
        fallbacks.sort_by_key(|id| {
            let works = partition.isr.contains(id) && !self.conditions.refusing.contains(id);
            let has_stalled = self.conditions.stalled.contains(&(tp, *id));
            (self.is_leaving(*id) || has_stalled, !works, self.is_draining(*id))
        });
        fallbacks
    }

    /// Whether a partition may have fewer replicas than before, because no broker can take over from the one that is
    /// `leaving`.
    fn may_shorten(
        &self,
        tp: TopicPartition,
        partition: &Partition,
        leaving: BrokerId,
        target: &[BrokerId],
    ) -> bool {
        let held = target_replicas(partition);
        // A drain was accepted because a broker could take over. If that one has died since, a good replica must stay.
        let may_pass_lost = self.is_for_person || !partition.isr.contains(&leaving);
        // A broker that is away may come back and take the replica, so there is no reason to give up a copy.
        let all_taken = self.image.brokers.values().all(|broker| {
            let is_lost = may_pass_lost && broker.fenced && self.conditions.lost.contains(&broker.id);
            let is_barred = broker.draining || self.image.cordoned.contains(&broker.id);
            is_lost || is_barred || target.contains(&broker.id)
        });
        let Some(topic) = self.image.topics.get(&tp.topic) else { return false };
        // The default minimum shrinks with the number of replicas; a configured one prevents the list from
        // becoming shorter than it.
        let configs = self.image.agreed_configs(topic);
        let counted = if configs.contains_key(MIN_INSYNC_REPLICAS) { held.len() } else { target.len() };
        let needed = TopicSettings::from_configs(&configs, counted).min_insync_replicas;
        all_taken && !target.is_empty() && target.len() >= needed
    }

    /// The replica to remove first: one that is out of sync, on a broker that is down or better without it, or else the
    /// worst of the ranking; the leader last.
    fn least_useful(&self, tp: TopicPartition, partition: &Partition, staying: &[BrokerId]) -> BrokerId {
        let replicas = self.ranking.indexes(staying);
        let mut values = Vec::new();
        for (&id, &index) in staying.iter().zip(&replicas) {
            let is_in_sync = partition.isr.contains(&id);
            let leads = partition.leader == Some(id);
            let is_fit = self.candidates.contains(&index);
            values.push(((is_in_sync, leads, is_fit), index));
        }
        let least = values.iter().map(|(value, _)| *value).min();
        let candidates = values.iter().filter(|(value, _)| Some(*value) == least).map(|(_, index)| *index);
        let worst = self.ranking.worst(&replicas, self.space.size(tp), candidates);
        self.ranking.nodes()[worst.expect("a list with too many replicas is not empty")].state.id
    }
}

/// Orders `members` like `before`, with each new one in the place of one that has left.
fn in_order_of(before: &[BrokerId], members: &[BrokerId]) -> Vec<BrokerId> {
    let mut new = members.iter().copied().filter(|id| !before.contains(id));
    let mut ordered = Vec::with_capacity(members.len());
    for id in before {
        if members.contains(id) {
            ordered.push(*id);
        } else {
            ordered.extend(new.next());
        }
    }
    ordered.extend(new);
    ordered
}

/// Returns the replicas that partitions should get, as the controller would plan them now.
pub fn plan(
    image: &Image,
    conditions: &BrokerConditions,
    partitions: impl IntoIterator<Item = TopicPartition>,
) -> Vec<(TopicPartition, Vec<BrokerId>)> {
    let mut placer = Placer::new(image, conditions);
    let mut planned = vec![];
    for tp in partitions {
        let Some(partition) = image.partition(tp) else { continue };
        if let Some(target) = placer.target(tp, partition) {
            placer.add_load(tp, target_replicas(partition), &target);
            planned.push((tp, target));
        }
    }
    planned
}

/// The moves that take all replicas off a draining broker.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DrainPlan {
    pub moves: Vec<(TopicPartition, Vec<BrokerId>)>,
    /// Replicas that stay, because no disk has room for them next to the others.
    pub without_room: usize,
}

/// Plans the moves off broker `id`. The controller would make the same, except those that shorten a list only because the
/// other brokers are lost: see [`removal_commands`].
pub fn plan_drain(image: &Image, conditions: &BrokerConditions, id: BrokerId) -> DrainPlan {
    let mut placer = Placer { is_for_person: true, ..Placer::new(image, conditions) };
    let mut plan = DrainPlan::default();
    for (&tp, partition) in image.partitions.iter() {
        let held = target_replicas(partition);
        if !held.contains(&id) && !partition.replicas.contains(&id) {
            continue;
        }
        if let Some(target) = placer.target(tp, partition)
            && !target.contains(&id)
        {
            placer.add_load(tp, held, &target);
            plan.moves.push((tp, target));
        } else if held.contains(&id) {
            let others: Vec<BrokerId> = held.iter().copied().filter(|other| *other != id).collect();
            if placer.lacks_room(tp, &others) {
                plan.without_room += 1;
            }
        }
    }
    plan
}

/// Returns the commands by which the removal of a draining broker gives up the replicas that no other one can take.
pub fn removal_commands(image: &Image, id: BrokerId) -> Vec<Command> {
    let mut commands = Vec::new();
    for (tp, target) in plan_drain(image, &BrokerConditions::of(image), id).moves {
        let is_shorter =
            image.partition(tp).is_some_and(|partition| target.len() < target_replicas(partition).len());
        if is_shorter && loses_replicas(image, tp, &target) {
            commands.push(Command::SetReassignment { tp, target: Some(target) });
        }
    }
    commands
}

/// Whether a partition that gets these replicas has fewer than now, and fewer than it should have. While
/// replicas move, it has more than it should have.
pub fn loses_replicas(image: &Image, tp: TopicPartition, target: &[BrokerId]) -> bool {
    let held = image.partition(tp).map_or(0, |partition| partition.replicas.len());
    target.len() < held.min(image.intended_replicas(tp))
}
