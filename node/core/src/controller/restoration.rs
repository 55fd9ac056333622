//! The replicas that each partition should have: as many as intended, on brokers that can hold them.
//!
//! ```text
//!   a replica is on a draining broker ───────────▶ another broker takes it over; if there is none, the list
//!                                                  becomes shorter, unless min.insync.replicas forbids it
//!   … on a broker that has been down too long ───▶ another broker takes it over; if there is none, it stays
//!   there are fewer replicas than intended ──────▶ one is added where a broker can take it
//!   there are more than intended ────────────────▶ the least useful one is removed
//!   a new replica copies to a disk without room ─▶ the copy is given up, even if no other broker can take it
//! ```
//!
//! A replica is placed only where it fits ([`Space`]). An order of a person is carried out as it stands: if the disk of
//! its target has no room, the order is cancelled.
//!
//! The result is the target of a reassignment, which removes no replica before its replacement is in sync. So a
//! partition never has less than before. Where nothing can be done, nothing is proposed; the partition stays
//! under-replicated and shows as such.

use super::ranking::{NewReplica, NodeIndex, NodeState, Ranking, target_replicas};
use super::reassignment::has_begun;
use super::space::Space;
use super::{Controller, Effect, Subject};
use std::collections::{BTreeMap, BTreeSet};
use strandline_metadata::balancing::Balancing;
use strandline_metadata::configs::MIN_INSYNC_REPLICAS;
use strandline_metadata::version::INTENDED_REPLICAS_SINCE;
use strandline_metadata::{Command, Image, MetadataVersion, Partition, TopicSettings};
use strandline_record::{BrokerId, TopicPartition};

/// Partitions for which no disk had room are tried again when the room on one has grown by this fraction.
const ROOM_GROWTH_SHARE: u64 = 16;
/// They are also tried again after this time, if any room has grown: the partitions may have shrunk.
const ROOM_RETRY_MS: u64 = 60_000;
/// Most partitions whose sizes are asked for before their turn. The sizes of more would be old by then.
const SIZES_AHEAD: usize = 64;

/// The state of brokers, as far as it decides about their replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Fitness {
    /// Brokers that have been down for so long that their replicas are replaced.
    pub lost: BTreeSet<BrokerId>,
    /// Brokers that are no place for a new replica at the moment.
    pub unfit: BTreeSet<BrokerId>,
    /// Brokers that have been down for so long that copies to them are begun again elsewhere.
    pub silent: BTreeSet<BrokerId>,
    /// Brokers whose disks have no room for copies that have begun. A slow disk does not belong here: often the copying
    /// itself makes it slow.
    pub full: BTreeSet<BrokerId>,
    pub space: Space,
}

/// The facts, other than partitions and sizes, on which plans depend. When they change, plans are made again.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Conditions {
    pub nodes: Vec<NodeState>,
    pub balancing: Balancing,
    /// Without the space.
    fitness: Fitness,
    metadata_version: MetadataVersion,
}

/// Some replica is missing because no disk had room for it.
#[derive(Debug)]
pub(super) struct Shortage {
    since_ms: u64,
    /// The least room that each disk has had since.
    room: BTreeMap<BrokerId, u64>,
}

impl Shortage {
    fn may_have_ended(&mut self, space: &Space, now_ms: u64) -> bool {
        let is_old = now_ms >= self.since_ms + ROOM_RETRY_MS;
        self.room.iter_mut().any(|(id, least)| {
            let room = space.room(*id).unwrap_or(u64::MAX);
            *least = room.min(*least);
            room - *least > if is_old { 0 } else { *least / ROOM_GROWTH_SHARE }
        })
    }
}

/// When each fenced broker was first seen fenced. A new controller counts from its own beginning.
#[derive(Debug, Default)]
pub(super) struct Absences(BTreeMap<BrokerId, u64>);

impl Absences {
    pub fn update(&mut self, image: &Image, now_ms: u64) {
        self.0.retain(|id, _| image.broker(*id).is_some_and(|broker| broker.fenced));
        for broker in image.brokers.values().filter(|broker| broker.fenced) {
            self.0.entry(broker.id).or_insert(now_ms);
        }
    }

    fn longer_than(&self, ms: impl Fn(BrokerId) -> u64, now_ms: u64) -> BTreeSet<BrokerId> {
        let is_long = |id: BrokerId, since: u64| now_ms.saturating_sub(since) >= ms(id);
        self.0.iter().filter(|(id, since)| is_long(**id, **since)).map(|(id, _)| *id).collect()
    }

    /// Brokers whose replicas should be replaced. If half of all brokers or more are down, the cause is probably a
    /// network or a power supply, and copying everything to the others would make it worse.
    fn lost(&self, after_ms: impl Fn(BrokerId) -> u64, brokers: usize, now_ms: u64) -> BTreeSet<BrokerId> {
        match self.0.len() * 2 < brokers {
            true => self.longer_than(after_ms, now_ms),
            false => BTreeSet::new(),
        }
    }
}

impl Controller {
    /// Brokers that have been down for so long that others take their replicas and their votes.
    pub(super) fn lost_brokers(&self, image: &Image, now_ms: u64) -> BTreeSet<BrokerId> {
        let after_ms =
            |id: BrokerId| self.replace_after_ms.get(&id).copied().unwrap_or(self.config.replace_after_ms);
        self.absences.lost(after_ms, image.brokers.size(), now_ms)
    }

    fn fitness(&self, image: &Image, now_ms: u64) -> Fitness {
        let lost = self.lost_brokers(image, now_ms);
        let silent = self.absences.longer_than(|_| self.config.abandon_copy_after_ms, now_ms);
        let poor = self.sessions.with_poor_disk();
        // Of two troubles, a disk reports the worse one.
        let has_no_room =
            |id: &BrokerId| self.sessions.disk(*id).ends_copies() || self.room.get(id) == Some(&0);
        let full = poor.iter().copied().filter(has_no_room).collect();
        let slow = image.slow.keys().copied().filter(|id| image.is_relieved(*id));
        let unfit = silent.iter().copied().chain(poor).chain(slow).collect();
        let moving = self.index.reassigning.iter().chain(image.new_replicas.keys()).copied();
        let moving: BTreeSet<TopicPartition> = moving.collect();
        let space = Space::new(image, self.room.clone(), self.sizes.logs(), moving);
        Fitness { lost, unfit, silent, full, space }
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
        let fitness = self.fitness(image, now_ms);
        let conditions = Conditions {
            nodes: NodeState::of_all(image, &fitness),
            balancing: image.balancing(self.config.balances),
            fitness: Fitness { space: Space::default(), ..fitness.clone() },
            metadata_version: image.metadata_version,
        };
        let has_changed = conditions != self.conditions;
        if has_changed {
            if self.balancer.admit_nodes(&conditions.nodes) {
                // A new cause, for which each replica may move again.
                self.index.moved_from.clear();
            }
            self.conditions = conditions;
            self.balancer.start_over(now_ms.saturating_add(self.config.balance_delay_ms));
        }
        if has_changed || self.shortage.as_mut().is_some_and(|it| it.may_have_ended(&fitness.space, now_ms)) {
            self.shortage = None;
            self.index.retry_restorations();
        }
        self.restore(image, &fitness, self.config.max_moves.saturating_sub(copying), now_ms, commands);
        self.ask_sizes(image, now_ms, effects);
        self.follow_ranking(image, &fitness, copying, now_ms, commands, effects);
    }

    /// Asks for the sizes of partitions that will be copied.
    fn ask_sizes(&mut self, image: &Image, now_ms: u64, effects: &mut Vec<Effect>) {
        let awaiting = &self.index.awaiting_restoration;
        let reassigning = &self.index.reassigning;
        self.sizes.keep(|tp| {
            awaiting.contains(tp) || reassigning.contains(tp) || image.new_replicas.contains_key(tp)
        });
        for (id, partitions) in self.sizes.questions(image, now_ms) {
            let Some(broker) = image.broker(id).filter(|broker| !broker.fenced) else { continue };
            if self.proposals.is_due(Subject::LogSizes(id), now_ms) {
                effects.push(Effect::AskLogSizes { id, endpoint: broker.endpoints.peer.clone(), partitions });
            }
        }
    }

    /// Gives up to `slots` partitions the replicas that they should have as a target. A partition for which nothing can be
    /// done is not looked at again until it or the [`Conditions`] change.
    fn restore(
        &mut self,
        image: &Image,
        fitness: &Fitness,
        slots: usize,
        now_ms: u64,
        commands: &mut Vec<Command>,
    ) {
        let awaiting = &self.index.awaiting_restoration;
        if awaiting.is_empty() {
            return;
        }
        let nodes = all_leading(self.conditions.nodes.clone());
        let ranking = Ranking::with_loads(image, nodes, &fitness.space, &self.index.loads);
        let mut placer = Placer::with_ranking(image, fitness, ranking);
        let mut settled = Vec::new();
        let mut planned = 0;
        let mut unknown = 0;
        // A new controller learns the room on each disk from its first heartbeat.
        let mut is_counted = !self.sessions.awaits_first_heartbeat(image, now_ms);
        // Space that copies still need is not free for others, so it must be known first.
        for &tp in image.new_replicas.keys() {
            is_counted &= self.sizes.is_known(tp, now_ms);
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
            if image.is_ordered(tp) && image.new_replicas(tp).any(|id| fitness.full.contains(&id)) {
                if self.proposals.is_due(Subject::Reassignment(tp), now_ms) {
                    commands.push(Command::OrderReassignment { tp, target: None });
                }
                continue;
            }
            let Some(target) = placer.target(tp, partition) else {
                settled.push(tp);
                continue;
            };
            let copies = target.iter().any(|id| !partition.replicas.contains(id));
            if copies && !(self.sizes.is_known(tp, now_ms) && is_counted) {
                unknown += 1;
                if unknown == SIZES_AHEAD {
                    break;
                }
                continue;
            }
            if self.proposals.is_due(Subject::Reassignment(tp), now_ms) {
                placer.add_load(tp, target_replicas(partition), &target);
                commands.push(Command::SetReassignment { tp, target: Some(target) });
            }
            planned += usize::from(!begun);
        }
        if placer.has_lacked_room && self.shortage.is_none() {
            let room = self.room.keys().filter_map(|id| Some((*id, fitness.space.room(*id)?))).collect();
            self.shortage = Some(Shortage { since_ms: now_ms, room });
        }
        for tp in settled {
            self.index.awaiting_restoration.remove(&tp);
        }
    }
}

/// Lets each first replica count as the leader: the broker that replaces it will lead, and not the second replica.
fn all_leading(mut nodes: Vec<NodeState>) -> Vec<NodeState> {
    nodes.iter_mut().for_each(|node| node.may_lead = true);
    nodes
}

/// Finds brokers that take over single replicas.
pub struct Placer<'a> {
    image: &'a Image,
    fitness: &'a Fitness,
    ranking: Ranking<'a>,
    candidates: Vec<NodeIndex>,
    /// Space left after the planned changes.
    space: Space,
    /// A replica has found no broker, and one was left out because of its disk's room.
    has_lacked_room: bool,
}

impl<'a> Placer<'a> {
    pub fn new(image: &'a Image, fitness: &'a Fitness) -> Self {
        let ranking = Ranking::new(image, all_leading(NodeState::of_all(image, fitness)), &fitness.space);
        Placer::with_ranking(image, fitness, ranking)
    }

    fn with_ranking(image: &'a Image, fitness: &'a Fitness, ranking: Ranking<'a>) -> Self {
        let fit = image.brokers.keys().filter(|id| image.takes_replicas(**id) && !fitness.unfit.contains(id));
        let candidates = fit.filter_map(|id| ranking.index(*id)).collect();
        Placer { image, fitness, ranking, candidates, space: fitness.space.clone(), has_lacked_room: false }
    }

    /// The broker that should get a replica of a partition whose other replicas are `staying`; `None` if no broker can
    /// take one. The replica `leads` if it will be the first in the list.
    fn next(&mut self, tp: TopicPartition, staying: &[BrokerId], leads: bool) -> Option<BrokerId> {
        let others = self.ranking.indexes(staying);
        let nodes = self.ranking.nodes();
        let mut free: Vec<NodeIndex> =
            self.candidates.iter().copied().filter(|it| !others.contains(it)).collect();
        let able = free.len();
        free.retain(|index| self.space.fits(tp, nodes[*index].state.id));
        let Some(rarest) = free.iter().map(|index| self.ranking.in_rack(nodes[*index].rack, &others)).min()
        else {
            self.has_lacked_room |= able > 0;
            return None;
        };
        // When a move is given up, the replica that was to leave needs no copy.
        let partition = self.image.partition(tp)?;
        let present = free.iter().map(|index| &nodes[*index]).find(|node| {
            partition.isr.contains(&node.state.id) && self.ranking.in_rack(node.rack, &others) == rarest
        });
        if let Some(node) = present {
            return Some(node.state.id);
        }
        let replica =
            NewReplica { topic: tp.topic, bytes: self.space.size(tp), others: &others, leads, seed: 0 };
        let best = self.ranking.best(replica, free.into_iter())?;
        Some(self.ranking.nodes()[best].state.id)
    }

    /// Whether a broker could take another replica of this partition if its disk had room.
    pub(super) fn lacks_room(&mut self, tp: TopicPartition, holders: &[BrokerId]) -> bool {
        let mut takers =
            self.image.brokers.keys().filter(|id| self.image.takes_replicas(**id) && !holders.contains(id));
        let is_any_full = takers.any(|id| self.fitness.full.contains(id) || !self.space.fits(tp, *id));
        is_any_full && self.next(tp, holders, false).is_none()
    }

    /// Counts a planned change from `held` to `target`.
    fn add_load(&mut self, tp: TopicPartition, held: &[BrokerId], target: &[BrokerId]) {
        target.iter().filter(|id| !held.contains(id)).for_each(|id| self.space.take(tp, *id));
        let before = self.ranking.indexes(held);
        let after = self.ranking.indexes(target);
        self.ranking.change(tp.topic, self.space.size(tp), &before, &after);
    }

    /// Returns the replicas that this partition should have; `None` if it should keep what it has or is getting,
    /// or if nothing can be done now.
    pub fn target(&mut self, tp: TopicPartition, partition: &Partition) -> Option<Vec<BrokerId>> {
        let image = self.image;
        let fitness = self.fitness;
        let held = target_replicas(partition);
        let restores = image.metadata_version >= INTENDED_REPLICAS_SINCE && partition.leader.is_some();
        let wanted = if restores { image.intended_replicas(tp) } else { held.len() };

        let leaves = |id: &BrokerId| image.broker(*id).is_none_or(|broker| broker.draining);
        let is_new =
            |id: &BrokerId| !partition.replicas.contains(id) || image.new_replicas(tp).any(|new| new == *id);
        // A replica that has copied nothing worth keeping is given up earlier than others.
        let has_no_room = |id: &BrokerId| restores && is_new(id) && fitness.full.contains(id);
        let is_given_up = |id: &BrokerId| is_new(id) && fitness.silent.contains(id) && !image.is_ordered(tp);
        let is_lost =
            |id: &BrokerId| restores && (fitness.lost.contains(id) || is_given_up(id)) || has_no_room(id);
        let mut staying: Vec<BrokerId> =
            held.iter().copied().filter(|id| !leaves(id) && !is_lost(id)).collect();
        if staying.len() == held.len() && held.len() == wanted {
            return None;
        }
        while staying.len() > wanted {
            let least = self.least_useful(tp, partition, &staying);
            staying.retain(|id| *id != least);
        }

        let mut target = Vec::with_capacity(wanted);
        let mut missing = wanted - staying.len();
        for id in held {
            if staying.contains(id) {
                target.push(*id);
            } else if missing > 0 && (leaves(id) || is_lost(id)) {
                // Without another place, what is there stays; in the place of a copy without room, what it was to
                // replace, even on a draining broker.
                let present =
                    |&&id: &&BrokerId| !is_new(&id) && !staying.contains(&id) && !held.contains(&id);
                let new = self.next(tp, &staying, target.is_empty()).or_else(|| match has_no_room(id) {
                    true => partition.replicas.iter().find(present).copied(),
                    // Giving up one copy must not cost the replica that has taken the place of another.
                    false => (!leaves(id) || !is_new(id) && held.iter().any(has_no_room)).then_some(*id),
                });
                let Some(new) = new else { continue };
                staying.push(new);
                target.push(new);
                missing -= 1;
            }
        }
        while missing > 0 {
            let Some(new) = self.next(tp, &staying, false) else { break };
            staying.push(new);
            target.push(new);
            missing -= 1;
        }
        let kept = held.iter().filter(|&id| !has_no_room(id)).count();
        if target.len() < kept.min(wanted) && !self.may_shorten(tp, held, &target) {
            // If a broker is down, it gets the only free place, and a replica in sync waits on its draining broker.
            let is_any_down = held.iter().any(|id| image.broker(*id).is_some_and(|broker| broker.fenced));
            let adds = target.iter().any(|id| !held.contains(id));
            for id in held.iter().filter(|id| leaves(id) && partition.isr.contains(id)) {
                if target.len() < kept.min(wanted) && !target.contains(id) {
                    target.push(*id);
                }
            }
            if !is_any_down || !adds || target.len() < kept.min(wanted) {
                return None;
            }
        }
        (target != held && !target.is_empty()).then_some(target)
    }

    /// Whether a partition may have fewer replicas than before, because no broker can take over from one that
    /// leaves.
    fn may_shorten(&self, tp: TopicPartition, held: &[BrokerId], target: &[BrokerId]) -> bool {
        // A fenced broker may come back and take the replica, so there is no reason to give up a copy.
        let takes_none = |id| self.image.cordoned.contains(&id) || target.contains(&id);
        let all_taken = self.image.brokers.values().all(|b| b.draining || takes_none(b.id));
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
            let is_fit = self.candidates.contains(&index);
            values.push(((partition.isr.contains(&id), partition.leader == Some(id), is_fit), index));
        }
        let least = values.iter().map(|(value, _)| *value).min();
        let candidates = values.iter().filter(|(value, _)| Some(*value) == least).map(|(_, index)| *index);
        let worst = self.ranking.worst(&replicas, self.space.size(tp), candidates);
        self.ranking.nodes()[worst.expect("the list is longer than a number")].state.id
    }
}

/// Returns the replicas that partitions should get, as the controller would plan them now.
pub fn plan(
    image: &Image,
    fitness: &Fitness,
    partitions: impl IntoIterator<Item = TopicPartition>,
) -> Vec<(TopicPartition, Vec<BrokerId>)> {
    let mut placer = Placer::new(image, fitness);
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

/// Plans the moves off broker `id`, as the controller would make them now.
pub fn plan_drain(image: &Image, fitness: &Fitness, id: BrokerId) -> DrainPlan {
    let mut placer = Placer::new(image, fitness);
    let mut plan = DrainPlan::default();
    for (&tp, partition) in image.partitions.iter() {
        let held = target_replicas(partition);
        if !held.contains(&id) && !partition.replicas.contains(&id) {
            continue;
        }
        match placer.target(tp, partition) {
            Some(target) => {
                placer.add_load(tp, held, &target);
                plan.moves.push((tp, target));
            }
            None => {
                let others: Vec<BrokerId> = held.iter().copied().filter(|other| *other != id).collect();
                plan.without_room += usize::from(held.contains(&id) && placer.lacks_room(tp, &others));
            }
        }
    }
    plan
}

/// Whether a partition that gets these replicas has fewer than now, and fewer than it should have. While
/// replicas move, it has more than it should have.
pub fn loses_replicas(image: &Image, tp: TopicPartition, target: &[BrokerId]) -> bool {
    let held = image.partition(tp).map_or(0, |partition| partition.replicas.len());
    target.len() < held.min(image.intended_replicas(tp))
}
