//! Number of events per transaction, adapted to the speed of the store.
//!
//! Large transactions take longer. One that misses its deadline was wasted work, and retrying it in full
//! would keep an overloaded store overloaded. So the size is halved after a timeout, and from then on
//! adjusted so that a transaction takes between a quarter and half of the deadline.
//!
//! A transaction that misses its deadline is also cancelled on the server before it is retried. Without both rules, a
//! slow PostgreSQL gets the same transaction again while the abandoned one is still running, which cuts its
//! throughput from about 7 000 events/s to 2 000 or less.

use std::time::Duration;

#[derive(Clone, Copy, Debug)]
pub(super) struct AdaptiveBatchSize {
    most: usize,
    /// Deadline of the store; `None` until a transaction has missed it.
    deadline: Option<Duration>,
}

impl Default for AdaptiveBatchSize {
    fn default() -> Self {
        AdaptiveBatchSize { most: usize::MAX, deadline: None }
    }
}

impl AdaptiveBatchSize {
    pub(super) fn holds(self, events: usize) -> bool {
        events <= self.most
    }

    /// The store wrote `events` events in the time `took`.
    pub(super) fn taken(&mut self, events: usize, took: Duration) {
        let Some(deadline) = self.deadline else { return };
        if took > deadline / 2 {
            self.most = self.most.min(events - events / 4).max(1);
        } else if took < deadline / 4 && events > self.most / 2 {
            // A transaction of less than half the size does not show whether a larger one would be fast
            // enough.
            self.most = self.most.saturating_add(self.most / 4 + 1);
        }
    }

    /// The store did not write `events` events within `deadline`.
    pub(super) fn missed(&mut self, events: usize, deadline: Duration) {
        self.most = self.most.min(events / 2).max(1);
        self.deadline = Some(deadline);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEADLINE: Duration = Duration::from_secs(1);
    const QUICK: Duration = Duration::from_millis(100);

    #[test]
    fn the_size_adapts_to_the_speed_of_the_store() {
        let mut batch_size = AdaptiveBatchSize::default();
        batch_size.taken(5000, DEADLINE);
        assert!(batch_size.holds(usize::MAX), "nothing was missed");
        batch_size.missed(5000, DEADLINE);
        assert!(batch_size.holds(2500) && !batch_size.holds(2501));
        batch_size.taken(100, QUICK);
        batch_size.taken(2500, DEADLINE / 3);
        assert!(batch_size.holds(2500) && !batch_size.holds(2501));
        batch_size.taken(2000, QUICK);
        assert!(batch_size.holds(3126) && !batch_size.holds(3127));
        batch_size.taken(2000, DEADLINE * 3 / 4);
        assert!(batch_size.holds(1500) && !batch_size.holds(1501));
    }

    #[test]
    fn the_size_is_at_least_one_and_recovers_quickly() {
        let mut batch_size = AdaptiveBatchSize::default();
        batch_size.missed(1, DEADLINE);
        batch_size.missed(0, DEADLINE);
        batch_size.taken(0, DEADLINE);
        assert!(batch_size.holds(1) && !batch_size.holds(2));
        let steps = (0..).take_while(|_| {
            let holds = batch_size.holds(5000);
            batch_size.taken(batch_size.most, QUICK);
            !holds
        });
        assert!(steps.count() < 50);
    }
}
