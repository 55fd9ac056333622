//! Plans moves that spread replicas and preferred leaders evenly over the brokers.
//!
//! ```text
//!   1. racks     partitions with two replicas on one rack, while another rack could take one
//!   2. load      replicas from the fullest broker to the emptiest one
//!   3. leaders   another order of the replicas, which copies nothing
//! ```
//!
//! The load of a broker has two parts: its number of replicas, relative to the average, and the used share of its disk,
//! relative to that of all disks together. A move lowers the sum of the squares of all loads. Its gain is that difference for each unit of load that
//! moves. Each move copies data, so moves end when none gains more than [`WORTH`]. A plan for the result of a plan is
//! empty.
//!
//! A broker that is unfit, for example because its disk is nearly full, gives replicas away and takes none. Others take
//! only what fits: a copy is there twice until its move has ended.

use super::placement::{on_same_rack, target_replicas};
use super::reassignment;
use super::restoration::Fitness;
use super::space::Space;
use std::collections::{BTreeMap, BTreeSet};
use strandline_metadata::{Command, Image, Partition};
use strandline_record::{BrokerId, TopicPartition};

/// Gain that is worth copying data for. With 50 replicas on each broker, the numbers end up within 6 of each other.
const WORTH: f64 = 0.1;

/// Room for this many times the bytes that would be its even share is enough for a disk; more does not attract replicas.
/// So nothing is copied between disks that are all nearly empty.
const ENOUGH_ROOM: u64 = 5;

/// Sizes of partitions and disks, as far as they are known.
#[derive(Clone, Debug, Default)]
pub struct Sizes {
    /// Bytes of one replica.
    pub partitions: BTreeMap<TopicPartition, u64>,
    /// Bytes of each broker's disk that are there for replicas.
    pub disks: BTreeMap<BrokerId, u64>,
}

impl Sizes {
    fn of(&self, tp: TopicPartition) -> u64 {
        self.partitions.get(&tp).copied().unwrap_or(0)
    }

    /// Takes the free bytes of disks. Space that other files take up does not count, so a disk that is full of them has
    /// a high load too.
    pub fn with_free(
        image: &Image,
        partitions: BTreeMap<TopicPartition, u64>,
        free: BTreeMap<BrokerId, u64>,
    ) -> Sizes {
        let mut disks = free;
        let mut all: u64 = 0;
        for (tp, partition) in image.partitions.iter() {
            let bytes = partitions.get(tp).copied().unwrap_or(0);
            for id in &partition.replicas {
                if let Some(size) = disks.get_mut(id) {
                    *size = size.saturating_add(bytes);
                    all = all.saturating_add(bytes);
                }
            }
        }
        let enough = (all / disks.len().max(1) as u64).saturating_mul(ENOUGH_ROOM).max(1);
        disks.values_mut().for_each(|size| *size = (*size).clamp(1, enough));
        Sizes { partitions, disks }
    }
}

/// Returns the partitions that should move, each with its new replicas. Partitions that are moving already,
/// have no leader or have a replica on a broker that is down stay where they are.
pub fn plan(image: &Image, fitness: &Fitness, sizes: &Sizes) -> Vec<(TopicPartition, Vec<BrokerId>)> {
    let mut plan = Plan::new(image, fitness, sizes);
    if plan.places.len() < 2 {
        return vec![];
    }
    plan.spread_over_racks();
    plan.spread_load();
    plan.spread_leaders();
    let changed = plan
        .lists
        .iter()
        .filter(|(tp, list)| image.partition(**tp).is_some_and(|partition| partition.replicas != **list));
    changed.map(|(tp, list)| (*tp, list.clone())).collect()
}

/// The command that moves a partition as planned. A partition that lacks a replica at the moment keeps the number that it
/// should have: an order would make the present number the intended one.
pub fn command(image: &Image, tp: TopicPartition, target: Vec<BrokerId>) -> Command {
    match image.intended_replicas(tp) == target.len() {
        true => reassignment::order(image, tp, target),
        false => Command::SetReassignment { tp, target: Some(target) },
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Held {
    replicas: u64,
    bytes: u64,
    leads: i64,
}

/// Load of a broker, relative to the average.
#[derive(Clone, Copy, Debug)]
struct Load {
    replicas: f64,
    disk: f64,
    /// Load of the disk that one byte causes.
    of_byte: f64,
}

impl Load {
    fn total(self) -> f64 {
        self.replicas + self.disk
    }

    /// Whether the load comes closer to the average when it changes in this way.
    fn evens_out(self, replicas: f64, disk: f64) -> bool {
        let distance = |replicas: f64, disk: f64| (replicas - 1.0).powi(2) + (disk - 1.0).powi(2);
        distance(self.replicas + replicas, self.disk + disk) < distance(self.replicas, self.disk)
    }
}

struct Plan<'a> {
    image: &'a Image,
    sizes: &'a Sizes,
    /// Brokers that may give replicas away, with what they hold.
    places: BTreeMap<BrokerId, Held>,
    /// Brokers that take no replicas.
    unfit: &'a BTreeSet<BrokerId>,
    /// Space left after the planned moves. Space that they free does not count.
    space: Space,
    /// Replicas of the partitions that may move.
    lists: BTreeMap<TopicPartition, Vec<BrokerId>>,
    /// These partitions by broker, with their sizes.
    movable: BTreeMap<BrokerId, BTreeMap<TopicPartition, u64>>,
    /// Average number of replicas, and the used share of all disks. Moves do not change them.
    average: (f64, f64),
    /// Size assumed for disks that are not known: the median of the others.
    usual_disk: u64,
}

impl<'a> Plan<'a> {
    fn new(image: &'a Image, fitness: &'a Fitness, sizes: &'a Sizes) -> Self {
        let registered = image.brokers.keys().copied().filter(|id| image.takes_replicas(*id));
        let places = registered.map(|id| (id, Held::default())).collect();
        let mut known: Vec<u64> = sizes.disks.values().copied().filter(|size| *size > 0).collect();
        known.sort_unstable();
        let usual_disk = known.get(known.len() / 2).copied().unwrap_or(1);
        let mut plan = Plan {
            image,
            sizes,
            places,
            unfit: &fitness.unfit,
            space: fitness.space.clone(),
            lists: BTreeMap::new(),
            movable: BTreeMap::new(),
            average: (1.0, 0.0),
            usual_disk,
        };
        for (&tp, partition) in image.partitions.iter() {
            let held = target_replicas(partition);
            held.iter().for_each(|id| plan.count(tp, *id, 1));
            if let Some(place) = plan.places.get_mut(&held[0]) {
                place.leads += 1;
            }
            if may_move(image, tp, partition) {
                plan.lists.insert(tp, held.to_vec());
                for id in held {
                    plan.movable.entry(*id).or_default().insert(tp, plan.sizes.of(tp));
                }
            }
        }
        let number = plan.places.len().max(1) as f64;
        let replicas: u64 = plan.places.values().map(|held| held.replicas).sum();
        let bytes: f64 = plan.places.values().map(|held| held.bytes as f64).sum();
        let disks: f64 = plan.places.keys().map(|id| plan.disk(*id)).sum();
        plan.average = ((replicas as f64 / number).max(1.0), bytes / disks);
        plan
    }

    fn count(&mut self, tp: TopicPartition, id: BrokerId, by: i64) {
        let bytes = self.sizes.of(tp);
        if let Some(held) = self.places.get_mut(&id) {
            held.replicas = held.replicas.saturating_add_signed(by);
            held.bytes = if by > 0 { held.bytes + bytes } else { held.bytes.saturating_sub(bytes) };
        }
    }

    /// Size of a broker's disk.
    fn disk(&self, id: BrokerId) -> f64 {
        self.sizes.disks.get(&id).copied().filter(|size| *size > 0).unwrap_or(self.usual_disk) as f64
    }

    fn load(&self, id: BrokerId) -> Load {
        let held = self.places[&id];
        let (replicas, used) = self.average;
        let of_byte = if used > 0.0 { 1.0 / self.disk(id) / used } else { 0.0 };
        Load { replicas: held.replicas as f64 / replicas, disk: held.bytes as f64 * of_byte, of_byte }
    }

    fn replace(&mut self, tp: TopicPartition, from: BrokerId, to: BrokerId) {
        let list = self.lists.get_mut(&tp).expect("only these partitions move");
        let place = list.iter().position(|id| *id == from).expect("it holds a replica");
        list[place] = to;
        if place == 0 {
            for (id, by) in [(from, -1), (to, 1)] {
                if let Some(held) = self.places.get_mut(&id) {
                    held.leads += by;
                }
            }
        }
        self.count(tp, from, -1);
        self.count(tp, to, 1);
        self.space.take(tp, to);
        if let Some(movable) = self.movable.get_mut(&from) {
            movable.remove(&tp);
        }
        self.movable.entry(to).or_default().insert(tp, self.sizes.of(tp));
    }

    fn spread_over_racks(&mut self) {
        let partitions: Vec<TopicPartition> = self.lists.keys().copied().collect();
        for tp in partitions {
            // Later replicas move first, so that the preferred leader stays.
            for place in (0..self.lists[&tp].len()).rev() {
                let list = &self.lists[&tp];
                let from = list[place];
                if on_same_rack(self.image, from, list) == 0 || !self.places.contains_key(&from) {
                    continue;
                }
                let rest: Vec<BrokerId> = list.iter().copied().filter(|id| *id != from).collect();
                let takes = |id: &BrokerId| {
                    !list.contains(id) && !self.unfit.contains(id) && self.space.fits(tp, *id)
                };
                let free = self.places.keys().copied().filter(takes);
                let on_free_rack = free.filter(|id| on_same_rack(self.image, *id, &rest) == 0);
                let load = |id: &BrokerId| self.load(*id).total();
                if let Some(to) = on_free_rack.min_by(|a, b| load(a).total_cmp(&load(b))) {
                    self.replace(tp, from, to);
                }
            }
        }
    }

    fn spread_load(&mut self) {
        // Pairs between which no move is worth it. One of the two must change before another look, except that moves
        // between others can free a rack. So all pairs are looked at once more in the end.
        let mut settled = BTreeSet::new();
        let mut is_last_look = true;
        // Each move makes the loads more even, so this ends; the limit is a second safeguard.
        for _ in 0..self.lists.len() * 4 {
            match self.move_between_worst(&mut settled) {
                Some((from, to)) => {
                    let changed = [from, to];
                    settled.retain(|(a, b)| !changed.contains(a) && !changed.contains(b));
                    is_last_look = false;
                }
                None if is_last_look => break,
                None => {
                    settled.clear();
                    is_last_look = true;
                }
            }
        }
    }

    /// Moves replicas between the first pair of brokers for which that is worth it, from the fullest to the emptiest
    /// first. Adds the pairs before it to `settled`.
    fn move_between_worst(
        &mut self,
        settled: &mut BTreeSet<(BrokerId, BrokerId)>,
    ) -> Option<(BrokerId, BrokerId)> {
        let mut order: Vec<(f64, BrokerId)> =
            self.places.keys().map(|id| (self.load(*id).total(), *id)).collect();
        order.sort_by(|a, b| a.0.total_cmp(&b.0).then(a.1.cmp(&b.1)));
        for &(_, from) in order.iter().rev() {
            let takes =
                |to: &BrokerId| *to != from && !self.unfit.contains(to) && !settled.contains(&(from, *to));
            let takers: Vec<BrokerId> = order.iter().map(|(_, to)| *to).filter(takes).collect();
            for to in takers {
                if self.move_some(from, to) {
                    return Some((from, to));
                }
                settled.insert((from, to));
            }
        }
        None
    }

    /// Moves replicas from one broker to another, beginning with the one that gains most; of equal ones with the
    /// smallest. Returns `false` if no move is worth it.
    ///
    /// Looking at all replicas of a broker is the expensive part of a plan, so one look serves many moves: until the
    /// gain has halved, or one of the brokers has reached the average and others are the better pair.
    fn move_some(&mut self, from: BrokerId, to: BrokerId) -> bool {
        let full = self.load(from);
        let free = self.load(to);
        if self.most_possible_gain(full, free) <= WORTH {
            return false;
        }
        let Some(movable) = self.movable.get(&from) else { return false };
        let candidate = |(tp, bytes): (&TopicPartition, &u64)| {
            let gain = self.gain(*bytes, full, free);
            let fits = self.space.fits(*tp, to);
            (gain > WORTH && fits && self.may_replace(&self.lists[tp], from, to))
                .then_some((gain, *bytes, *tp))
        };
        let mut candidates: Vec<(f64, u64, TopicPartition)> = movable.iter().filter_map(candidate).collect();
        candidates.sort_by(|a, b| b.0.total_cmp(&a.0).then((a.1, a.2).cmp(&(b.1, b.2))));
        let Some(&(most, _, first)) = candidates.first() else { return false };
        self.replace(first, from, to);
        let one = 1.0 / self.average.0;
        for (_, bytes, tp) in candidates.into_iter().skip(1) {
            let full = self.load(from);
            let free = self.load(to);
            let leaves = bytes as f64 * full.of_byte;
            let arrives = bytes as f64 * free.of_byte;
            let stays_worth = self.gain(bytes, full, free) > WORTH.max(most / 2.0);
            if !self.space.fits(tp, to) {
                continue;
            }
            if !stays_worth || !full.evens_out(-one, -leaves) || !free.evens_out(one, arrives) {
                break;
            }
            self.replace(tp, from, to);
        }
        true
    }

    /// Gain of moving a replica of this size between brokers with these loads.
    fn gain(&self, bytes: u64, from: Load, to: Load) -> f64 {
        let one = 1.0 / self.average.0;
        let leaves = bytes as f64 * from.of_byte;
        let arrives = bytes as f64 * to.of_byte;
        let of_replicas = one * (from.replicas - to.replicas - one);
        let of_disk = leaves * from.disk - arrives * to.disk - (leaves * leaves + arrives * arrives) / 2.0;
        (of_replicas + of_disk) / (one + (leaves + arrives) / 2.0)
    }

    /// A limit of [`Plan::gain`] for replicas of any size: a quotient of sums is at most the greatest of the single
    /// quotients.
    fn most_possible_gain(&self, from: Load, to: Load) -> f64 {
        let of_replicas = from.replicas - to.replicas - 1.0 / self.average.0;
        let of_byte = from.of_byte + to.of_byte;
        match of_byte > 0.0 {
            true => {
                let of_disk = 2.0 * (from.of_byte * from.disk - to.of_byte * to.disk) / of_byte;
                of_replicas.max(of_disk)
            }
            false => of_replicas,
        }
    }

    /// Whether the replica on `from` may go to `to`: a partition has one replica on a broker, and does not get more
    /// on one rack.
    fn may_replace(&self, list: &[BrokerId], from: BrokerId, to: BrokerId) -> bool {
        if list.contains(&to) {
            return false;
        }
        let on_rack_of_to = on_same_rack(self.image, to, list) - on_same_rack(self.image, to, &[from]);
        on_rack_of_to <= on_same_rack(self.image, from, list)
    }

    /// Exchanges the preferred leader for another replica while that evens out the numbers of leaders.
    fn spread_leaders(&mut self) {
        let mut changed = true;
        while changed {
            changed = false;
            for list in self.lists.values_mut() {
                let leads = |id: &BrokerId| self.places.get(id).map(|held| held.leads);
                let Some(most) = leads(&list[0]) else { continue };
                let fit = (1..list.len()).filter(|place| !self.unfit.contains(&list[*place]));
                let others = fit.filter_map(|place| Some((leads(&list[place])?, place)));
                let Some((least, place)) = others.min() else { continue };
                if most - least < 2 {
                    continue;
                }
                for (id, by) in [(list[0], -1), (list[place], 1)] {
                    self.places.get_mut(&id).expect("looked up above").leads += by;
                }
                list.swap(0, place);
                changed = true;
            }
        }
    }
}

fn may_move(image: &Image, tp: TopicPartition, partition: &Partition) -> bool {
    let is_here = |id: &BrokerId| image.broker(*id).is_some_and(|broker| !broker.fenced && !broker.draining);
    partition.leader.is_some()
        && partition.reassignment.is_none()
        && !image.new_replicas.contains_key(&tp)
        && partition.replicas.iter().all(is_here)
}
