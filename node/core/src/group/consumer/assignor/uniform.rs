//! `uniform`: an assignment as balanced as the subscriptions allow, that moves as few partitions as that
//! allows.
//!
//! 1. Every member keeps the partitions that it had, if it still subscribes to their topics.
//! 2. Each unassigned partition goes to the subscriber with the fewest partitions, topics with few
//!    subscribers first.
//! 3. While some member has at least two partitions more than another one that could take them, directly or
//!    through members that pass on others in turn, partitions move along the shortest such path.
//!
//! Step 3 ends when no such pair is left. The loads are then as even as the subscriptions allow (an
//! assignment without cost-reducing paths is optimal: Harvey, Ladner, Lovász, Tamir, "Semi-matchings for
//! bipartite graphs and load balancing", 2006). With equal subscriptions every member can take every
//! partition, so the loads differ by at most one.

use super::AssignmentInput;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};
use std::sync::Arc;
use strandline_metadata::Partitions;
use strandline_record::{PartitionId, TopicId, TopicPartition};

pub fn assign(input: &AssignmentInput) -> BTreeMap<Arc<str>, Partitions> {
    let mut balancer = Balancer::keep_previous(input);
    balancer.assign_free();
    balancer.balance();
    let ids = input.members.keys().cloned();
    ids.zip(balancer.owned.iter().map(|owned| balancer.partitions(owned))).collect()
}

/// Partition numbers by topic (its index in `topics`).
type OwnedPartitions = BTreeMap<usize, BTreeSet<i32>>;

struct Balancer<'a> {
    input: &'a AssignmentInput,
    topics: Vec<(TopicId, i32)>,
    /// Subscribers (member indices) of each topic.
    subscribers: Vec<Vec<usize>>,
    /// Unassigned partitions of each topic.
    free: Vec<BTreeSet<i32>>,
    /// Partitions of each member.
    owned: Vec<OwnedPartitions>,
    load: Vec<usize>,
    previous: Vec<&'a Partitions>,
}

/// How the search reached a member: from which member, and by passing on a partition of which topic.
type PathStep = Option<(usize, usize)>;

impl<'a> Balancer<'a> {
    fn keep_previous(input: &'a AssignmentInput) -> Self {
        let topics: Vec<(TopicId, i32)> = input.topics.iter().map(|(id, count)| (*id, *count)).collect();
        let place: BTreeMap<TopicId, usize> =
            topics.iter().enumerate().map(|(n, (id, _))| (*id, n)).collect();
        let mut subscribers = vec![Vec::new(); topics.len()];
        let mut free: Vec<BTreeSet<i32>> = topics.iter().map(|(_, count)| (0..*count).collect()).collect();
        let mut owned = vec![OwnedPartitions::new(); input.members.len()];
        for (member, assignee) in input.members.values().enumerate() {
            for topic in assignee.subscribed.iter().filter_map(|id| place.get(id)) {
                subscribers[*topic].push(member);
            }
            for (id, partitions) in assignee.previous.by_topic() {
                let Some(topic) = place.get(&id).filter(|_| assignee.subscribed.contains(&id)) else {
                    continue;
                };
                let kept: BTreeSet<i32> =
                    partitions.iter().map(|p| p.0).filter(|p| free[*topic].remove(p)).collect();
                if !kept.is_empty() {
                    owned[member].insert(*topic, kept);
                }
            }
        }
        let load = owned.iter().map(|owned| owned.values().map(BTreeSet::len).sum()).collect();
        let previous = input.members.values().map(|m| &m.previous).collect();
        Balancer { input, topics, subscribers, free, owned, load, previous }
    }

    fn assign_free(&mut self) {
        let mut order: Vec<usize> =
            (0..self.topics.len()).filter(|t| !self.subscribers[*t].is_empty()).collect();
        order.sort_by_key(|topic| self.subscribers[*topic].len());
        for topic in order {
            let waiting = std::mem::take(&mut self.free[topic]);
            let mut least: BinaryHeap<Reverse<(usize, usize)>> =
                self.subscribers[topic].iter().map(|member| Reverse((self.load[*member], *member))).collect();
            for partition in waiting {
                let Reverse((load, member)) = least.pop().expect("the topic has a subscriber");
                self.owned[member].entry(topic).or_default().insert(partition);
                self.load[member] = load + 1;
                least.push(Reverse((load + 1, member)));
            }
        }
    }

    fn balance(&mut self) {
        let members = self.input.members.len();
        let even = self.load.iter().sum::<usize>().div_ceil(members.max(1));
        let mut open: BTreeSet<usize> = (0..members).collect();
        while let Some(from) = open.iter().copied().max_by_key(|m| (self.load[*m], Reverse(*m))) {
            let reached = self.reachable(from);
            let to =
                reached.keys().copied().min_by_key(|m| (self.load[*m], *m)).expect("a member reaches itself");
            let high = self.load[from];
            let low = self.load[to];
            if high < low + 2 {
                // The members reached from here cannot pass anything on to a member with two fewer either:
                // they have at most as many partitions as this one, and reach no other members.
                open.retain(|member| !reached.contains_key(member));
                continue;
            }
            let wanted = high.saturating_sub(even).min(even.saturating_sub(low));
            self.move_along_path(&reached, to, wanted.clamp(1, (high - low) / 2));
        }
    }

    /// Finds, breadth first, the members that a partition can reach from `from` if each step passes on one
    /// partition.
    fn reachable(&self, from: usize) -> BTreeMap<usize, PathStep> {
        let mut reached: BTreeMap<usize, PathStep> = BTreeMap::from([(from, None)]);
        let mut seen = vec![false; self.topics.len()];
        let mut queue = VecDeque::from([from]);
        while let Some(member) = queue.pop_front() {
            for topic in self.owned[member].keys() {
                if std::mem::replace(&mut seen[*topic], true) {
                    continue;
                }
                for next in &self.subscribers[*topic] {
                    reached.entry(*next).or_insert_with(|| {
                        queue.push_back(*next);
                        Some((member, *topic))
                    });
                }
            }
        }
        reached
    }

    /// Moves up to `wanted` partitions, at least one, along the path to `to`.
    fn move_along_path(&mut self, reached: &BTreeMap<usize, PathStep>, to: usize, wanted: usize) {
        let mut steps = Vec::new();
        let mut at = to;
        while let Some((giver, topic)) = reached[&at] {
            steps.push((giver, topic, at));
            at = giver;
        }
        let available = steps.iter().map(|(giver, topic, _)| self.owned[*giver][topic].len()).min();
        let count = wanted.min(available.expect("the path has a step"));
        for (giver, topic, taker) in steps {
            for _ in 0..count {
                self.move_partition(giver, topic, taker);
            }
        }
        self.load[at] -= count;
        self.load[to] += count;
    }

    fn move_partition(&mut self, giver: usize, topic: usize, taker: usize) {
        let id = self.topics[topic].0;
        let had = |member: usize, partition: i32| {
            self.previous[member].contains(&TopicPartition { topic: id, partition: PartitionId(partition) })
        };
        // Prefer a partition that the taker had before, then one that the giver has only just got, then the
        // giver's own.
        let rank = |partition: &i32| (!had(taker, *partition), had(giver, *partition), Reverse(*partition));
        let partitions = &self.owned[giver][&topic];
        let partition =
            *partitions.iter().min_by_key(|p| rank(p)).expect("the path leads over a partition of the giver");
        let of_giver = self.owned[giver].get_mut(&topic).expect("the giver has the partition");
        of_giver.remove(&partition);
        if of_giver.is_empty() {
            self.owned[giver].remove(&topic);
        }
        self.owned[taker].entry(topic).or_default().insert(partition);
    }

    fn partitions(&self, owned: &OwnedPartitions) -> Partitions {
        let all = owned.iter().flat_map(|(topic, partitions)| partitions.iter().map(move |p| (*topic, *p)));
        all.map(|(topic, partition)| TopicPartition {
            topic: self.topics[topic].0,
            partition: PartitionId(partition),
        })
        .collect()
    }
}
