//! Token buckets, one per client. Pure: the time is passed to each call.
//!
//! A bucket is stored as the time at which it will be full again (the generic cell rate algorithm), so a
//! bucket is one number and a full one needs no storage. When there are more clients than `max_clients`, the
//! fullest bucket is dropped: its client regains the few tokens that it had used, and no client is refused
//! because of others.

use super::ClientKey;
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

/// Buckets with a capacity of `burst` tokens that refill at `rate` tokens per second.
#[derive(Debug)]
pub(super) struct Buckets {
    /// Time between two tokens.
    interval: Duration,
    /// Time that an empty bucket needs to fill up.
    depth: Duration,
    max_clients: usize,
    clients: Mutex<Clients>,
}

/// Buckets that are not full.
#[derive(Debug, Default)]
struct Clients {
    full_at: HashMap<ClientKey, Duration>,
    /// The same entries, ordered by time.
    order: BTreeSet<(Duration, ClientKey)>,
}

impl Clients {
    fn forget_first(&mut self) {
        if let Some((_, client)) = self.order.pop_first() {
            self.full_at.remove(&client);
        }
    }

    fn set(&mut self, client: ClientKey, full_at: Duration) {
        if let Some(before) = self.full_at.insert(client.clone(), full_at) {
            self.order.remove(&(before, client.clone()));
        }
        self.order.insert((full_at, client));
    }
}

impl Buckets {
    pub(super) fn new(rate: u32, burst: u32, max_clients: usize) -> Buckets {
        let interval = Duration::from_secs(1) / rate.max(1);
        let depth = interval * burst.max(1);
        Buckets { interval, depth, max_clients, clients: Mutex::default() }
    }

    /// Takes a token at time `now`, or returns how long to wait for one.
    pub(super) fn take(&self, client: ClientKey, now: Duration) -> Result<(), Duration> {
        let mut clients = self.clients.lock();
        while clients.order.first().is_some_and(|(full_at, _)| *full_at <= now) {
            clients.forget_first();
        }
        let full_at = clients.full_at.get(&client).copied();
        let next = full_at.unwrap_or(now) + self.interval;
        match next.checked_sub(now + self.depth) {
            None | Some(Duration::ZERO) => {
                if full_at.is_none() && clients.full_at.len() >= self.max_clients {
                    clients.forget_first();
                }
                clients.set(client, next);
                Ok(())
            }
            Some(wait) => Err(wait),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(n: u8) -> ClientKey {
        ClientKey::Named([n].into())
    }

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn a_client_may_send_a_burst_and_then_its_rate() {
        let buckets = Buckets::new(10, 3, 100);
        for _ in 0..3 {
            assert_eq!(buckets.take(client(1), ms(0)), Ok(()));
        }
        assert_eq!(buckets.take(client(1), ms(0)), Err(ms(100)));
        assert_eq!(buckets.take(client(1), ms(40)), Err(ms(60)), "a refusal costs nothing");
        assert_eq!(buckets.take(client(2), ms(40)), Ok(()), "another client has its own");
        assert_eq!(buckets.take(client(1), ms(100)), Ok(()));
        assert_eq!(buckets.take(client(1), ms(100)), Err(ms(100)));
        for _ in 0..3 {
            assert_eq!(buckets.take(client(1), ms(10_000)), Ok(()), "saved tokens are limited to the burst");
        }
        assert!(buckets.take(client(1), ms(10_000)).is_err());
    }

    #[test]
    fn clients_within_their_rate_are_served_however_many_there_are() {
        let buckets = Buckets::new(10, 10, 100);
        for at in 0..2000u64 {
            for n in 0..2u64 {
                let client = ClientKey::Named((n * 1000 + at % 1000).to_le_bytes().into());
                assert_eq!(buckets.take(client, ms(at)), Ok(()), "2000 clients, each once a second");
            }
            assert!(buckets.clients.lock().full_at.len() <= 100);
        }
    }

    #[test]
    fn the_fullest_bucket_is_dropped_first() {
        let buckets = Buckets::new(1, 2, 2);
        assert_eq!(buckets.take(client(1), ms(5000)), Ok(()));
        assert_eq!(buckets.take(client(1), ms(5000)), Ok(()));
        for n in 2..10 {
            assert_eq!(buckets.take(client(n), ms(5000)), Ok(()));
        }
        assert_eq!(buckets.take(client(1), ms(5500)), Err(ms(500)));
        let clients = buckets.clients.lock();
        assert_eq!((clients.full_at.len(), clients.order.len()), (2, 2));
    }
}
