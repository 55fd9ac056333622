//! Placement of the replicas of new partitions.
//!
//! Replicas are placed one at a time, greedily, on registered brokers that are neither draining nor cordoned. Those
//! that are down come last, and never first in a list: they join the ISR when they return. So a topic that is created
//! while a node restarts has as many replicas as any other. The first
//! replica (the preferred leader) goes to the broker that leads the fewest partitions of the topic. Each
//! further one goes to a rack that the partition uses least, then to the broker with the fewest replicas of
//! the topic. This spreads the load evenly within a topic even when one broker is new and empty. Ties are
//! broken by the load of the whole cluster, then by the seed.

use super::restoration::Fitness;
use super::space::Space;
use std::cell::OnceCell;
use std::collections::BTreeMap;
use strandline_metadata::{Image, Partition};
use strandline_record::{BrokerId, TopicId, TopicPartition};

/// Reason why replicas cannot be placed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlacementError {
    #[error("{wanted} replicas need {wanted} nodes, and the cluster has {available} that take replicas")]
    NotEnoughBrokers { wanted: usize, available: usize },
    #[error("no node that takes replicas is up")]
    NoLiveBroker,
    #[error("partitions and replicas must each be at least 1")]
    Empty,
}

/// Partitions and replicas that a broker holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Load {
    /// Partitions whose preferred leader is this broker.
    pub leads: usize,
    pub replicas: usize,
}

/// Load of each registered broker, counting the replicas that partitions have after their reassignment.
pub fn cluster_load(image: &Image) -> BTreeMap<BrokerId, Load> {
    let mut loads = image.brokers.keys().map(|&id| (id, Load::default())).collect();
    image.partitions.values().for_each(|partition| add_load(&mut loads, target_replicas(partition)));
    loads
}

/// The replicas that a partition has once its reassignment is complete.
pub(super) fn target_replicas(partition: &Partition) -> &[BrokerId] {
    partition.reassignment.as_deref().unwrap_or(&partition.replicas)
}

pub(super) fn add_load(loads: &mut BTreeMap<BrokerId, Load>, replicas: &[BrokerId]) {
    for (i, &id) in replicas.iter().enumerate() {
        let load = loads.entry(id).or_default();
        load.replicas += 1;
        load.leads += usize::from(i == 0);
    }
}

/// Returns replica lists for `partitions` new partitions. `topic` is the topic to which they are added, if it
/// exists; its partitions count as the topic's load. The lists are shorter than `replication` if there are fewer
/// brokers. Equal inputs give equal lists; `seed` only breaks ties.
pub fn place(
    image: &Image,
    topic: Option<TopicId>,
    partitions: usize,
    replication: usize,
    seed: u64,
) -> Result<Vec<Vec<BrokerId>>, PlacementError> {
    if partitions == 0 || replication == 0 {
        return Err(PlacementError::Empty);
    }
    let takes = |id: &BrokerId| {
        image.broker(*id).is_some_and(|broker| !broker.draining) && !image.cordoned.contains(id)
    };
    let candidates: Vec<BrokerId> = image.brokers.keys().copied().filter(takes).collect();
    if !candidates.iter().any(|id| image.takes_replicas(*id)) {
        return Err(PlacementError::NoLiveBroker);
    }
    let mut in_topic = BTreeMap::new();
    let of_topic = image.partitions.iter().filter(|(tp, _)| Some(tp.topic) == topic);
    of_topic.for_each(|(_, partition)| add_load(&mut in_topic, target_replicas(partition)));
    let mut chooser = Chooser { image, candidates, overall: cluster_load(image), in_topic, seed };
    let mut lists = Vec::with_capacity(partitions);
    for number in 0..partitions as u64 {
        let mut replicas = Vec::with_capacity(replication);
        while replicas.len() < replication
            && let Some(next) = chooser.next(&replicas, number)
        {
            replicas.push(next);
        }
        add_load(&mut chooser.in_topic, &replicas);
        add_load(&mut chooser.overall, &replicas);
        lists.push(replicas);
    }
    Ok(lists)
}

/// Like [`place`], but refuses if there are fewer brokers than replicas.
pub fn place_all(
    image: &Image,
    topic: Option<TopicId>,
    partitions: usize,
    replication: usize,
    seed: u64,
) -> Result<Vec<Vec<BrokerId>>, PlacementError> {
    let lists = place(image, topic, partitions, replication, seed)?;
    match lists[0].len() {
        available if available < replication => {
            Err(PlacementError::NotEnoughBrokers { wanted: replication, available })
        }
        _ => Ok(lists),
    }
}

struct Chooser<'a> {
    image: &'a Image,
    candidates: Vec<BrokerId>,
    overall: BTreeMap<BrokerId, Load>,
    in_topic: BTreeMap<BrokerId, Load>,
    seed: u64,
}

impl Chooser<'_> {
    /// The best broker to add to `replicas` of partition `number`.
    fn next(&self, replicas: &[BrokerId], number: u64) -> Option<BrokerId> {
        let first = replicas.is_empty();
        let load = |loads: &BTreeMap<BrokerId, Load>, id: &BrokerId| {
            let load = loads.get(id).copied().unwrap_or_default();
            match first {
                true => (load.leads, load.replicas),
                false => (load.replicas, 0),
            }
        };
        let cost = |id: &BrokerId| {
            let is_away = !self.image.takes_replicas(*id);
            let tie = mix(self.seed ^ mix(number) ^ mix(id.get()));
            let rack = on_same_rack(self.image, *id, replicas);
            (is_away, rack, load(&self.in_topic, id), load(&self.overall, id), tie)
        };
        self.candidates.iter().copied().filter(|id| !replicas.contains(id)).min_by_key(cost)
    }
}

/// Number of `replicas` that are on the same rack as this broker.
pub(super) fn on_same_rack(image: &Image, id: BrokerId, replicas: &[BrokerId]) -> usize {
    let rack = |id: BrokerId| image.broker(id).and_then(|broker| broker.rack.as_deref());
    let Some(own) = rack(id) else { return 0 };
    replicas.iter().filter(|other| **other != id && rack(**other) == Some(own)).count()
}

/// Finds brokers that take over single replicas.
pub struct Placer<'a> {
    pub(super) image: &'a Image,
    pub(super) fitness: &'a Fitness,
    candidates: Vec<BrokerId>,
    /// Space left after the planned changes.
    space: Space,
    /// Computed when it is first needed: often no broker can take a replica.
    loads: OnceCell<BTreeMap<BrokerId, Load>>,
}

impl<'a> Placer<'a> {
    pub fn new(image: &'a Image, fitness: &'a Fitness) -> Self {
        let fits = |id: &BrokerId| image.takes_replicas(*id) && !fitness.unfit.contains(id);
        let candidates = image.brokers.keys().copied().filter(fits).collect();
        Placer { image, fitness, candidates, space: fitness.space.clone(), loads: OnceCell::new() }
    }

    /// The broker that should get a replica of a partition whose other replicas are `staying`: on a rack that
    /// they use least, with the least load. `None` if no broker can take one.
    pub(super) fn next(&self, tp: TopicPartition, staying: &[BrokerId]) -> Option<BrokerId> {
        let fits = |id: &BrokerId| !staying.contains(id) && self.space.fits(tp, *id);
        let mut free = self.candidates.iter().copied().filter(fits).peekable();
        free.peek()?;
        free.min_by_key(|id| (on_same_rack(self.image, *id, staying), self.load(*id).replicas, mix(id.get())))
    }

    /// Whether a broker could take another replica of this partition if its disk had room.
    pub(super) fn lacks_room(&self, tp: TopicPartition, holders: &[BrokerId]) -> bool {
        let is_full = |id: BrokerId| self.fitness.full.contains(&id) || !self.space.fits(tp, id);
        let takes = |id: BrokerId| self.image.takes_replicas(id) && !holders.contains(&id);
        self.next(tp, holders).is_none() && self.image.brokers.keys().any(|id| takes(*id) && is_full(*id))
    }

    pub(super) fn load(&self, id: BrokerId) -> Load {
        self.loads.get_or_init(|| cluster_load(self.image)).get(&id).copied().unwrap_or_default()
    }

    /// Counts a planned change from `held` to `target`.
    pub(super) fn add_load(&mut self, tp: TopicPartition, held: &[BrokerId], target: &[BrokerId]) {
        target.iter().filter(|id| !held.contains(id)).for_each(|id| self.space.take(tp, *id));
        let Some(loads) = self.loads.get_mut() else { return };
        for id in target.iter().filter(|id| !held.contains(id)) {
            loads.entry(*id).or_default().replicas += 1;
        }
        for id in held.iter().filter(|id| !target.contains(id)) {
            let load = loads.entry(*id).or_default();
            load.replicas = load.replicas.saturating_sub(1);
        }
    }
}

/// splitmix64, to spread ties.
fn mix(x: u64) -> u64 {
    let x = x.wrapping_add(0x9E37_79B9_7F4A_7C15);
    let x = (x ^ (x >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    let x = (x ^ (x >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    x ^ (x >> 31)
}
