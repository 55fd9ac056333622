//! The order in which writes get room in the journal. It knows neither the store nor the time.
//!
//! Three classes of writes share the bytes equally, by fair queueing: the next write is the one whose class will have
//! written the fewest bytes after it. The owners within a class share its bytes in the same way, however many
//! connections each of them has. So a tiny write goes ahead of the next write of a busy owner.
//!
//! Invariant: a write that does not fit is overtaken only by writes whose turn ends earlier. So no size starves.

use std::collections::BTreeMap;
use strandline_limits::Owner;
use strandline_storage::LARGE_WRITE_BYTES;

/// A kind of write that gets an equal share of the journal while it waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteClass {
    /// Requests below [`LARGE_WRITE_BYTES`].
    Small,
    /// All other requests.
    Large,
    /// Batches from leaders and from other clusters.
    Replication,
}

impl WriteClass {
    /// Returns the class of a client's request.
    pub fn of_request(bytes: usize) -> WriteClass {
        if bytes < LARGE_WRITE_BYTES { WriteClass::Small } else { WriteClass::Large }
    }
}

/// The waiting writes, each with a value of its caller.
#[derive(Debug)]
pub(super) struct Queue<T> {
    classes: [ClassQueue<T>; 3],
    /// The position at which the latest turn began. A class that was idle continues here, and so saves up no turns.
    position: u64,
}

#[derive(Debug)]
struct ClassQueue<T> {
    /// The position at which the class's next turn begins. Each turn adds its bytes.
    position: u64,
    /// The writes in the order of their turns.
    waiting: BTreeMap<Rank, (Owner, Write<T>)>,
    /// The owners of the waiting writes.
    owners: BTreeMap<Owner, OwnerWrites>,
    /// The end of the latest turn. An owner that was idle continues here.
    served_bytes: u64,
    arrivals: u64,
}

/// The rank of a write within its class.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    /// The bytes that its owner will have written after this write, on the scale of [`ClassQueue::served_bytes`].
    end_bytes: u64,
    arrival: u64,
}

/// The waiting writes of one owner in one class.
#[derive(Debug, Default)]
struct OwnerWrites {
    count: usize,
    /// The end of the last write's turn.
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
        Queue { classes: std::array::from_fn(|_| ClassQueue::new()), position: 0 }
    }

    pub fn is_empty(&self) -> bool {
        self.classes.iter().all(|class| class.waiting.is_empty())
    }

    /// Adds a write behind the others of its owner.
    pub fn push(&mut self, class: WriteClass, owner: Owner, write: Write<T>) -> Rank {
        let class = &mut self.classes[class as usize];
        if class.waiting.is_empty() {
            class.position = class.position.max(self.position);
        }
        class.push(owner, write)
    }

    /// Removes the write whose turn it is, if it `fits`.
    pub fn pop_if(&mut self, fits: impl FnOnce(usize) -> bool) -> Option<(Owner, Write<T>)> {
        let waiting = self.classes.iter_mut().filter_map(|class| Some((class.next_bytes()?, class)));
        let (bytes, class) = waiting.min_by_key(|(bytes, class)| class.position + *bytes as u64)?;
        if !fits(bytes) {
            return None;
        }
        self.position = self.position.max(class.position);
        class.position += bytes as u64;
        class.pop()
    }

    /// Removes a write that no longer waits. Returns whether it was there.
    pub fn remove(&mut self, class: WriteClass, rank: Rank) -> bool {
        self.classes[class as usize].remove(rank).is_some()
    }
}

impl<T> ClassQueue<T> {
    fn new() -> Self {
        ClassQueue {
            position: 0,
            waiting: BTreeMap::new(),
            owners: BTreeMap::new(),
            served_bytes: 0,
            arrivals: 0,
        }
    }

    fn push(&mut self, owner: Owner, write: Write<T>) -> Rank {
        let own = self.owners.entry(owner.clone()).or_default();
        own.count += 1;
        own.end_bytes = own.end_bytes.max(self.served_bytes) + write.bytes as u64;
        self.arrivals += 1;
        let rank = Rank { end_bytes: own.end_bytes, arrival: self.arrivals };
        self.waiting.insert(rank, (owner, write));
        rank
    }

    fn next_bytes(&self) -> Option<usize> {
        let (_, (_, write)) = self.waiting.first_key_value()?;
        Some(write.bytes)
    }

    fn pop(&mut self) -> Option<(Owner, Write<T>)> {
        let rank = *self.waiting.first_key_value()?.0;
        self.served_bytes = rank.end_bytes;
        self.remove(rank)
    }

    fn remove(&mut self, rank: Rank) -> Option<(Owner, Write<T>)> {
        let (owner, write) = self.waiting.remove(&rank)?;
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

    fn push(queue: &mut Queue<WriteClass>, class: WriteClass, owner: u64, bytes: usize) {
        queue.push(class, Owner::Node(owner), Write { bytes, value: class });
    }

    #[test]
    fn busy_classes_get_equal_bytes_whatever_the_size_of_their_writes() {
        let mut queue = Queue::new();
        for (class, bytes) in
            [(WriteClass::Small, 1000), (WriteClass::Large, 5 * MIB), (WriteClass::Replication, MIB)]
        {
            push(&mut queue, class, 1, bytes);
            push(&mut queue, class, 1, bytes);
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
    fn a_class_saves_up_no_turns_while_it_is_idle() {
        let mut queue = Queue::new();
        for _ in 0..100 {
            push(&mut queue, WriteClass::Large, 1, MIB);
            queue.pop_if(|_| true).unwrap();
        }
        push(&mut queue, WriteClass::Large, 1, MIB);
        for _ in 0..100 {
            push(&mut queue, WriteClass::Replication, 2, MIB);
        }
        let next = [(); 3].map(|()| queue.pop_if(|_| true).unwrap().1.value);
        assert!(next.contains(&WriteClass::Large), "{next:?}");
    }

    #[test]
    fn an_owner_with_many_connections_delays_another_by_one_write() {
        let mut queue = Queue::new();
        for _ in 0..100 {
            push(&mut queue, WriteClass::Large, 1, MIB);
        }
        push(&mut queue, WriteClass::Large, 2, MIB);
        let owners = [(); 3].map(|()| queue.pop_if(|_| true).unwrap().0);
        assert_eq!(owners, [1, 2, 1].map(Owner::Node));
    }

    #[test]
    fn tiny_writes_pass_the_next_of_a_flood_in_their_class_only_until_they_have_had_its_bytes() {
        let mut queue = Queue::new();
        push(&mut queue, WriteClass::Small, 1, 50_050);
        let mut passed = 0;
        loop {
            push(&mut queue, WriteClass::Small, 2, 100);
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
        push(&mut queue, WriteClass::Large, 1, 100_500);
        let mut passed = 0;
        loop {
            push(&mut queue, WriteClass::Small, passed, 1000);
            if queue.pop_if(|bytes| bytes == 1000).is_none() {
                break;
            }
            passed += 1;
        }
        assert_eq!(passed, 100);
    }
}
