//! The order in which writes get room in the journal. It knows neither the store nor the time.
//!
//! Three lanes share the bytes equally, by fair queueing: the next write is the one whose lane has had the fewest bytes
//! after it. Within a lane the owners take turns, however many connections each of them has.
//!
//! Invariant: a write that is next is never passed because it does not fit. So no size starves.

use std::collections::{BTreeMap, VecDeque};
use strandline_limits::Owner;
use strandline_storage::LARGE_WRITE_BYTES;

/// A kind of write that gets an equal share of the journal while it waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    /// Requests below [`LARGE_WRITE_BYTES`].
    Small,
    /// All other requests.
    Large,
    /// Batches from leaders and from other clusters.
    Replication,
}

impl Lane {
    /// Returns the lane of a client's request.
    pub fn of_request(bytes: usize) -> Lane {
        if bytes < LARGE_WRITE_BYTES { Lane::Small } else { Lane::Large }
    }
}

/// The waiting writes, each with a value of its caller.
#[derive(Debug)]
pub(super) struct Queue<T> {
    lanes: [LaneQueue<T>; 3],
    /// The position at which the latest turn began. A lane that was idle continues here, and so saves up no turns.
    position: u64,
}

#[derive(Debug)]
struct LaneQueue<T> {
    /// The position at which the lane's next turn begins. Each turn adds its bytes.
    position: u64,
    /// The keys of `waiting`, in the order of their turns.
    owners: VecDeque<Owner>,
    /// No list is empty.
    waiting: BTreeMap<Owner, VecDeque<Write<T>>>,
}

/// A write that waits for its turn.
#[derive(Debug)]
pub(super) struct Write<T> {
    pub bytes: usize,
    pub value: T,
}

impl<T> Queue<T> {
    pub fn new() -> Self {
        let lane = |_| LaneQueue { position: 0, owners: VecDeque::new(), waiting: BTreeMap::new() };
        Queue { lanes: std::array::from_fn(lane), position: 0 }
    }

    pub fn is_empty(&self) -> bool {
        self.lanes.iter().all(|lane| lane.owners.is_empty())
    }

    /// Adds a write behind the others of its owner.
    pub fn push(&mut self, lane: Lane, owner: &Owner, write: Write<T>) {
        let lane = &mut self.lanes[lane as usize];
        if lane.owners.is_empty() {
            lane.position = lane.position.max(self.position);
        }
        let writes = lane.waiting.entry(owner.clone()).or_default();
        if writes.is_empty() {
            lane.owners.push_back(owner.clone());
        }
        writes.push_back(write);
    }

    /// Removes the write whose turn it is, if it `fits`.
    pub fn pop_if(&mut self, fits: impl FnOnce(usize) -> bool) -> Option<(Owner, Write<T>)> {
        let waiting = self.lanes.iter_mut().filter_map(|lane| Some((lane.next_bytes()?, lane)));
        let (bytes, lane) = waiting.min_by_key(|(bytes, lane)| lane.position + *bytes as u64)?;
        if !fits(bytes) {
            return None;
        }
        self.position = self.position.max(lane.position);
        lane.position += bytes as u64;
        lane.pop()
    }

    /// Removes a write that no longer waits. Returns whether it was there.
    pub fn remove(&mut self, lane: Lane, owner: &Owner, is_meant: impl Fn(&T) -> bool) -> bool {
        let lane = &mut self.lanes[lane as usize];
        let Some(writes) = lane.waiting.get_mut(owner) else { return false };
        let Some(index) = writes.iter().position(|write| is_meant(&write.value)) else { return false };
        writes.remove(index);
        if writes.is_empty() {
            lane.waiting.remove(owner);
            lane.owners.retain(|other| other != owner);
        }
        true
    }
}

impl<T> LaneQueue<T> {
    fn next_bytes(&self) -> Option<usize> {
        let writes = self.waiting.get(self.owners.front()?)?;
        Some(writes.front()?.bytes)
    }

    fn pop(&mut self) -> Option<(Owner, Write<T>)> {
        let owner = self.owners.pop_front()?;
        let writes = self.waiting.get_mut(&owner)?;
        let write = writes.pop_front()?;
        if writes.is_empty() {
            self.waiting.remove(&owner);
        } else {
            self.owners.push_back(owner.clone());
        }
        Some((owner, write))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    fn push(queue: &mut Queue<Lane>, lane: Lane, owner: u64, bytes: usize) {
        queue.push(lane, &Owner::Node(owner), Write { bytes, value: lane });
    }

    #[test]
    fn busy_lanes_get_equal_bytes_whatever_the_size_of_their_writes() {
        let mut queue = Queue::new();
        for (lane, bytes) in [(Lane::Small, 1000), (Lane::Large, 5 * MIB), (Lane::Replication, MIB)] {
            push(&mut queue, lane, 1, bytes);
            push(&mut queue, lane, 1, bytes);
        }
        let mut served = [0; 3];
        while served.iter().sum::<usize>() < 150 * MIB {
            let (_, write) = queue.pop_if(|_| true).unwrap();
            served[write.value as usize] += write.bytes;
            push(&mut queue, write.value, 1, write.bytes);
        }
        assert!(served.iter().all(|bytes| bytes.abs_diff(50 * MIB) <= 5 * MIB), "{served:?}");
    }

    #[test]
    fn a_lane_saves_up_no_turns_while_it_is_idle() {
        let mut queue = Queue::new();
        for _ in 0..100 {
            push(&mut queue, Lane::Large, 1, MIB);
            queue.pop_if(|_| true).unwrap();
        }
        push(&mut queue, Lane::Large, 1, MIB);
        for _ in 0..100 {
            push(&mut queue, Lane::Replication, 2, MIB);
        }
        let next = [(); 3].map(|()| queue.pop_if(|_| true).unwrap().1.value);
        assert!(next.contains(&Lane::Large), "{next:?}");
    }

    #[test]
    fn an_owner_with_many_connections_delays_another_by_one_write() {
        let mut queue = Queue::new();
        for _ in 0..100 {
            push(&mut queue, Lane::Large, 1, MIB);
        }
        push(&mut queue, Lane::Large, 2, MIB);
        let owners = [(); 3].map(|()| queue.pop_if(|_| true).unwrap().0);
        assert_eq!(owners, [1, 2, 1].map(Owner::Node));
    }

    #[test]
    fn small_writes_pass_a_large_one_only_until_they_have_had_its_bytes() {
        let mut queue = Queue::new();
        push(&mut queue, Lane::Large, 1, 100_500);
        let mut passed = 0;
        loop {
            push(&mut queue, Lane::Small, passed, 1000);
            if queue.pop_if(|bytes| bytes == 1000).is_none() {
                break;
            }
            passed += 1;
        }
        assert_eq!(passed, 100);
    }
}
