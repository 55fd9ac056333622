//! A semaphore whose waiters take turns by owner, such as a client or a topic.
//!
//! An owner may hold all permits while no other needs one. Once others wait, each returned permit goes to the next
//! owner in rotation. So an owner with a thousand waiting jobs delays another owner by one job.
//!
//! Invariants: no permit is free while a job waits; the jobs of one owner get their permits in the order of arrival.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::oneshot;

/// A few permits, such as one for each thread, that are shared by owners with keys of type `K`.
#[derive(Debug)]
pub struct FairSemaphore<K>(Arc<Mutex<State<K>>>);

/// One permit of a [`FairSemaphore`]. Dropping it passes it on.
#[derive(Debug)]
#[must_use]
pub struct FairPermit<K: Ord + Clone> {
    state: Arc<Mutex<State<K>>>,
    slot: Slot,
}

/// The refusal of a job because too many jobs wait, and no other owner has more of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QueueFull;

/// The index of a permit in [`State::holders`].
type Slot = usize;
/// A number that rises with time, and so gives an order.
type Ticket = u64;

#[derive(Debug)]
struct State<K> {
    /// The owner that holds each permit.
    holders: Vec<Option<K>>,
    free: Vec<Slot>,
    /// No queue is empty.
    queues: BTreeMap<K, Queue>,
    /// The keys of `queues`, in the order of their turns.
    rotation: BTreeMap<Ticket, K>,
    /// Number of jobs in all queues.
    waiting: usize,
    next_ticket: Ticket,
}

/// The waiting jobs of one owner.
#[derive(Debug)]
struct Queue {
    /// The owner's key in [`State::rotation`].
    turn: Ticket,
    /// Dropping a sender refuses its job.
    jobs: BTreeMap<Ticket, oneshot::Sender<Slot>>,
}

impl<K: Ord + Clone> FairSemaphore<K> {
    /// Creates a semaphore with so many permits.
    pub fn new(permits: usize) -> Self {
        FairSemaphore(Arc::new(Mutex::new(State {
            holders: vec![None; permits],
            free: (0..permits).collect(),
            queues: BTreeMap::new(),
            rotation: BTreeMap::new(),
            waiting: 0,
            next_ticket: 0,
        })))
    }

    /// Takes a permit if one is free. It never passes a job that waits.
    pub fn try_acquire(&self, owner: &K) -> Option<FairPermit<K>> {
        let slot = self.0.lock().take_free(owner)?;
        Some(self.permit(slot))
    }

    /// Waits for a permit. The caller must bound the number of waiting jobs. Cancel safe.
    ///
    /// # Panics
    /// If [`FairSemaphore::acquire_bounded`] displaces the job. A semaphore is used with only one of the two.
    pub async fn acquire(&self, owner: &K) -> FairPermit<K> {
        self.acquire_bounded(owner, usize::MAX).await.expect("a queue without a bound refuses no job")
    }

    /// Waits for a permit, as one of at most `waiting_max` jobs. Cancel safe.
    ///
    /// # Errors
    /// A full queue refuses the newest job of the owner with most waiting jobs. So a job may be refused after it has
    /// begun to wait.
    pub async fn acquire_bounded(&self, owner: &K, waiting_max: usize) -> Result<FairPermit<K>, QueueFull> {
        let mut job = {
            let mut state = self.0.lock();
            if let Some(slot) = state.take_free(owner) {
                return Ok(self.permit(slot));
            }
            if state.waiting >= waiting_max {
                state.displace_for(owner)?;
            }
            let (ticket, granted) = state.enqueue(owner);
            WaitingJob { state: &self.0, owner, ticket, granted }
        };
        let slot = (&mut job.granted).await.map_err(|_| QueueFull)?;
        Ok(self.permit(slot))
    }

    /// Whether a job would get a permit without waiting.
    pub fn has_free_permit(&self) -> bool {
        !self.0.lock().free.is_empty()
    }

    /// Returns the owner with most jobs that hold a permit or wait for one. Among equals, it returns the owner that
    /// holds most.
    pub fn largest_owner(&self) -> Option<K> {
        let state = self.0.lock();
        let mut held = BTreeMap::<&K, usize>::new();
        for holder in state.holders.iter().flatten() {
            *held.entry(holder).or_default() += 1;
        }
        let owners = held.keys().copied().chain(state.queues.keys());
        let largest = owners.max_by_key(|owner| {
            let permits = held.get(*owner).copied().unwrap_or(0);
            (permits + state.waiting_of(owner), permits)
        });
        largest.cloned()
    }

    fn permit(&self, slot: Slot) -> FairPermit<K> {
        FairPermit { state: self.0.clone(), slot }
    }
}

impl<K: Ord + Clone> Drop for FairPermit<K> {
    fn drop(&mut self) {
        self.state.lock().release(self.slot);
    }
}

/// A job in a queue, which it leaves when this is dropped.
struct WaitingJob<'a, K: Ord + Clone> {
    state: &'a Mutex<State<K>>,
    owner: &'a K,
    ticket: Ticket,
    granted: oneshot::Receiver<Slot>,
}

impl<K: Ord + Clone> Drop for WaitingJob<'_, K> {
    fn drop(&mut self) {
        let mut state = self.state.lock();
        state.remove(self.owner, self.ticket);
        // The job was cancelled after its grant.
        if let Ok(slot) = self.granted.try_recv() {
            state.release(slot);
        }
    }
}

impl<K: Ord + Clone> State<K> {
    fn take_free(&mut self, owner: &K) -> Option<Slot> {
        let slot = self.free.pop()?;
        self.holders[slot] = Some(owner.clone());
        Some(slot)
    }

    /// Gives a permit to the oldest job of the next owner, or frees it.
    fn release(&mut self, slot: Slot) {
        self.holders[slot] = None;
        while let Some((owner, job)) = self.pop_next() {
            if job.send(slot).is_ok() {
                self.holders[slot] = Some(owner);
                return;
            }
        }
        self.free.push(slot);
    }

    /// Adds a job behind the others of its owner. A new owner is the last in the rotation.
    fn enqueue(&mut self, owner: &K) -> (Ticket, oneshot::Receiver<Slot>) {
        let ticket = self.new_ticket();
        let queue = self.queues.entry(owner.clone()).or_insert(Queue { turn: ticket, jobs: BTreeMap::new() });
        if queue.jobs.is_empty() {
            self.rotation.insert(ticket, owner.clone());
        }
        let (grant, granted) = oneshot::channel();
        queue.jobs.insert(ticket, grant);
        self.waiting += 1;
        (ticket, granted)
    }

    /// Removes the job whose turn it is, and moves its owner to the end of the rotation.
    fn pop_next(&mut self) -> Option<(K, oneshot::Sender<Slot>)> {
        let (_, owner) = self.rotation.pop_first()?;
        let next_turn = self.new_ticket();
        let queue = self.queues.get_mut(&owner).expect("an owner in the rotation has a queue");
        let (_, job) = queue.jobs.pop_first().expect("no queue is empty");
        self.waiting -= 1;
        if queue.jobs.is_empty() {
            self.queues.remove(&owner);
        } else {
            queue.turn = next_turn;
            self.rotation.insert(next_turn, owner.clone());
        }
        Some((owner, job))
    }

    /// Refuses the newest job of the longest queue, unless that of `owner` would be as long with one more job.
    fn displace_for(&mut self, owner: &K) -> Result<(), QueueFull> {
        let (largest, queue) =
            self.queues.iter().max_by_key(|(_, queue)| queue.jobs.len()).ok_or(QueueFull)?;
        if queue.jobs.len() <= self.waiting_of(owner) + 1 {
            return Err(QueueFull);
        }
        let largest = largest.clone();
        let (&newest, _) = queue.jobs.last_key_value().expect("no queue is empty");
        self.remove(&largest, newest);
        Ok(())
    }

    /// Removes a job if it still waits.
    fn remove(&mut self, owner: &K, ticket: Ticket) {
        let Some(queue) = self.queues.get_mut(owner) else { return };
        if queue.jobs.remove(&ticket).is_none() {
            return;
        }
        self.waiting -= 1;
        if queue.jobs.is_empty() {
            self.rotation.remove(&queue.turn);
            self.queues.remove(owner);
        }
    }

    fn waiting_of(&self, owner: &K) -> usize {
        self.queues.get(owner).map_or(0, |queue| queue.jobs.len())
    }

    fn new_ticket(&mut self) -> Ticket {
        self.next_ticket += 1;
        self.next_ticket
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use futures::future::BoxFuture;

    type Job<'a> = BoxFuture<'a, Result<FairPermit<char>, QueueFull>>;

    /// Returns a job that has begun to wait.
    fn waiting(semaphore: &FairSemaphore<char>, owner: char, waiting_max: usize) -> Job<'_> {
        let mut job = async move { semaphore.acquire_bounded(&owner, waiting_max).await }.boxed();
        assert!(job.as_mut().now_or_never().is_none());
        job
    }

    fn assert_unused(semaphore: &FairSemaphore<char>) {
        let state = semaphore.0.lock();
        assert_eq!(state.free.len(), state.holders.len());
        assert!(state.holders.iter().all(Option::is_none));
        assert!(state.queues.is_empty());
        assert!(state.rotation.is_empty());
        assert_eq!(state.waiting, 0);
    }

    #[test]
    fn owners_take_turns_and_the_jobs_of_each_keep_their_order() {
        let semaphore = FairSemaphore::new(1);
        let mut permit = semaphore.try_acquire(&'a');
        let mut jobs = Vec::new();
        for (number, owner) in "aaaabbc".chars().enumerate() {
            jobs.push((number, waiting(&semaphore, owner, usize::MAX)));
        }
        let mut served = Vec::new();
        while !jobs.is_empty() {
            drop(permit.take());
            assert!(semaphore.try_acquire(&'d').is_none(), "a new job passes no waiting one");
            jobs.retain_mut(|(number, job)| {
                let Some(granted) = job.as_mut().now_or_never() else { return true };
                permit = granted.ok();
                served.push(*number);
                false
            });
        }
        assert_eq!(served, [0, 4, 6, 1, 5, 2, 3]);
        drop(permit);
        assert_unused(&semaphore);
    }

    #[test]
    fn a_job_that_is_cancelled_before_or_after_its_grant_loses_no_permit() {
        let semaphore = FairSemaphore::new(1);
        let permit = semaphore.try_acquire(&'a');
        let [before, after, last] = ['a', 'b', 'c'].map(|owner| waiting(&semaphore, owner, usize::MAX));
        drop(before);
        drop(permit);
        drop(after);
        assert!(matches!(last.now_or_never(), Some(Ok(_))));
        assert_unused(&semaphore);
    }

    #[test]
    fn a_full_queue_refuses_the_newest_job_of_the_owner_with_most() {
        let semaphore = FairSemaphore::new(1);
        let permit = semaphore.try_acquire(&'a');
        let is_refused = |owner| matches!(semaphore.acquire_bounded(&owner, 3).now_or_never(), Some(Err(_)));
        let [oldest, middle, newest] = ['a'; 3].map(|owner| waiting(&semaphore, owner, 3));
        assert!(is_refused('a'));

        let other = waiting(&semaphore, 'b', 3);
        assert!(matches!(newest.now_or_never(), Some(Err(QueueFull))));
        assert!(is_refused('a'));
        assert!(is_refused('b'), "it would have as many as the other owner has now");

        drop(permit);
        for job in [oldest, other, middle] {
            assert!(matches!(job.now_or_never(), Some(Ok(_))));
        }
        assert_unused(&semaphore);
    }

    #[test]
    fn the_largest_owner_is_found_among_holders_and_waiters() {
        let semaphore = FairSemaphore::new(1);
        assert_eq!(semaphore.largest_owner(), None);
        let _permit = semaphore.try_acquire(&'a');
        let _first = waiting(&semaphore, 'b', usize::MAX);
        assert_eq!(semaphore.largest_owner(), Some('a'));
        let _second = waiting(&semaphore, 'b', usize::MAX);
        assert_eq!(semaphore.largest_owner(), Some('b'));
    }
}
