//! The order in which writes get room in the journal. It knows neither the store nor the time.
//!
//! Three lanes share the bytes equally, by fair queueing: the next write is the one whose lane has had the fewest bytes
//! after it. The owners within a lane share its bytes in the same way, however many connections each of them has. So a
//! tiny write goes ahead of a flood's next one.
//!
//! Invariant: a write that does not fit is passed only by those whose turn ends earlier. So no size starves.

use std::collections::BTreeMap;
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
    /// The writes in the order of their turns.
    waiting: BTreeMap<Turn, (Owner, Write<T>)>,
    /// The owners of the waiting writes.
    owners: BTreeMap<Owner, OwnerWrites>,
    /// The end of the latest turn. An owner that was idle continues here.
    served_bytes: u64,
    arrivals: u64,
}

/// The rank of a write within its lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Turn {
    /// The bytes that its owner has had after this write, on the scale of [`LaneQueue::served_bytes`].
    end_bytes: u64,
    arrival: u64,
}

/// The waiting writes of one owner in one lane.
#[derive(Debug, Default)]
struct OwnerWrites {
    count: usize,
    /// The end of the last one's turn.
    end_bytes: u64,
}

/// A write that waits for its turn.
#[derive(Debug)]
pub(super) struct Write<T> {
    pub bytes: usize,
    pub value: T,
}

impl<T> Queue<T> {
    pub fn new() -> Self {
        Queue { lanes: std::array::from_fn(|_| LaneQueue::new()), position: 0 }
    }

    pub fn is_empty(&self) -> bool {
        self.lanes.iter().all(|lane| lane.waiting.is_empty())
    }

    /// Adds a write behind the others of its owner.
    pub fn push(&mut self, lane: Lane, owner: Owner, write: Write<T>) -> Turn {
        let lane = &mut self.lanes[lane as usize];
        if lane.waiting.is_empty() {
            lane.position = lane.position.max(self.position);
        }
        lane.push(owner, write)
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
    pub fn remove(&mut self, lane: Lane, turn: Turn) -> bool {
        self.lanes[lane as usize].remove(turn).is_some()
    }
}

impl<T> LaneQueue<T> {
    fn new() -> Self {
        LaneQueue {
            position: 0,
            waiting: BTreeMap::new(),
            owners: BTreeMap::new(),
            served_bytes: 0,
            arrivals: 0,
        }
    }

    fn push(&mut self, owner: Owner, write: Write<T>) -> Turn {
        let own = self.owners.entry(owner.clone()).or_default();
        own.count += 1;
        own.end_bytes = own.end_bytes.max(self.served_bytes) + write.bytes as u64;
        self.arrivals += 1;
        let turn = Turn { end_bytes: own.end_bytes, arrival: self.arrivals };
        self.waiting.insert(turn, (owner, write));
        turn
    }

    fn next_bytes(&self) -> Option<usize> {
        let (_, (_, write)) = self.waiting.first_key_value()?;
        Some(write.bytes)
    }

    fn pop(&mut self) -> Option<(Owner, Write<T>)> {
        let turn = *self.waiting.first_key_value()?.0;
        self.served_bytes = turn.end_bytes;
        self.remove(turn)
    }

    fn remove(&mut self, turn: Turn) -> Option<(Owner, Write<T>)> {
        let (owner, write) = self.waiting.remove(&turn)?;
        let own = self.owners.get_mut(&owner).expect("the owner of a waiting write is listed");
        own.count -= 1;
        if own.count == 0 {
            self.owners.remove(&owner);
        }
        Some((owner, write))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    fn push(queue: &mut Queue<Lane>, lane: Lane, owner: u64, bytes: usize) {
        queue.push(lane, Owner::Node(owner), Write { bytes, value: lane });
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
    fn tiny_writes_pass_the_next_of_a_flood_in_their_lane_only_until_they_have_had_its_bytes() {
        let mut queue = Queue::new();
        push(&mut queue, Lane::Small, 1, 50_050);
        let mut passed = 0;
        loop {
            push(&mut queue, Lane::Small, 2, 100);
            if queue.pop_if(|bytes| bytes == 100).is_none() {
                break;
            }
            passed += 1;
        }
        assert_eq!(passed, 500);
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
