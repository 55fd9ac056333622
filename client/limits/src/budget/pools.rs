//! The pools of a budget: their use, and the reads that wait for them.

use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::oneshot;

/// A part of the budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pool {
    Common,
    Prompt,
    Tail,
}

impl Pool {
    pub const ALL: [Pool; 3] = [Pool::Common, Pool::Prompt, Pool::Tail];
}

#[derive(Debug)]
struct Account {
    size: usize,
    used: usize,
    /// Tickets of the reads that may use this pool. Empty unless it is full.
    queue: BTreeSet<u64>,
}

#[derive(Debug)]
pub struct Pools {
    bytes: usize,
    accounts: [Account; 3],
    /// By ticket: the bytes that a read waits for, and the channel for the pool that has granted them.
    waiting: BTreeMap<u64, (usize, oneshot::Sender<Pool>)>,
    next_ticket: u64,
}

impl Pools {
    pub fn new(bytes: usize) -> Self {
        let account = |size: usize| Account { size: size.max(1), used: 0, queue: BTreeSet::new() };
        let accounts = [bytes / 4 * 3, bytes / 8, bytes / 8].map(account);
        Pools { bytes, accounts, waiting: BTreeMap::new(), next_ticket: 0 }
    }

    pub fn used(&self) -> usize {
        self.accounts.iter().map(|account| account.used).sum()
    }

    pub fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Size limit of a response that holds `own` bytes of the common pool: a third of an unused budget, and never
    /// less than 1/256. It falls with the square of the free memory, so that the first few readers leave room for
    /// many more.
    pub fn share(&self, own: usize) -> usize {
        let common = &self.accounts[Pool::Common as usize];
        let free = common.size.saturating_sub(common.used - own) as u128;
        let scaled = |bytes: u128| bytes * free / common.size as u128;
        (scaled(scaled(self.bytes as u128 / 3)) as usize).max(self.bytes / 256)
    }

    /// Takes the bytes from the common pool or else from `fallback`, unless both are full.
    pub fn try_take(&mut self, bytes: usize, fallback: Pool) -> Option<Pool> {
        [Pool::Common, fallback].into_iter().find(|pool| self.try_resize(*pool, 0, bytes))
    }

    /// Changes the size of a part. It can grow unless the other parts fill the pool.
    pub fn try_resize(&mut self, pool: Pool, from: usize, to: usize) -> bool {
        let account = &mut self.accounts[pool as usize];
        if to <= from {
            self.release(pool, from - to);
        } else if account.used - from < account.size {
            account.used += to - from;
        } else {
            return false;
        }
        true
    }

    /// Queues a read for which [`Pools::try_take`] has failed. Returns its ticket, and the channel for its grant.
    pub fn enqueue(&mut self, bytes: usize, fallback: Pool) -> (u64, oneshot::Receiver<Pool>) {
        let ticket = self.next_ticket;
        let (grant, granted) = oneshot::channel();
        self.next_ticket += 1;
        self.waiting.insert(ticket, (bytes, grant));
        for pool in [Pool::Common, fallback] {
            self.accounts[pool as usize].queue.insert(ticket);
        }
        (ticket, granted)
    }

    /// Removes a read from the queues, if it still waits.
    pub fn dequeue(&mut self, ticket: u64) -> Option<(usize, oneshot::Sender<Pool>)> {
        for account in &mut self.accounts {
            account.queue.remove(&ticket);
        }
        self.waiting.remove(&ticket)
    }

    /// Returns bytes to a pool, and grants them to the reads that have waited longest.
    pub fn release(&mut self, pool: Pool, bytes: usize) {
        self.accounts[pool as usize].used -= bytes;
        loop {
            let account = &self.accounts[pool as usize];
            let next = account.queue.first().copied().filter(|_| account.used < account.size);
            let Some((bytes, grant)) = next.and_then(|ticket| self.dequeue(ticket)) else { return };
            if grant.send(pool).is_ok() {
                self.accounts[pool as usize].used += bytes;
            }
        }
    }
}
