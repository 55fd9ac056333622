//! Memory for requests that are being received, which all connections to a listener share. Each request may hold
//! [`FREE`] bytes without it, so that small requests are served while large ones wait.
//!
//! A large request waits until there is room for all of it: if each took room as its bytes arrive, many at once could
//! use up the memory and none would ever be whole. While others wait, a request must arrive faster than usual to keep
//! its room.

use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

/// Bytes of a request that do not count.
const FREE: usize = 64 << 10;
/// No request up to this size builds enough to exceed a limit, or to hold up others.
pub const SMALL_REQUEST_BYTES: usize = 4 << 10;
/// The memory is counted in units of this many bytes, so that it fits a semaphore.
const UNIT: usize = 4 << 10;
/// Time for a request to arrive once it has begun. Every [`BYTES_PER_SECOND`] received extend it by one second.
pub const PATIENCE: Duration = Duration::from_secs(30);
const BYTES_PER_SECOND: usize = 256 << 10;
/// The same for a request with room that others wait for.
const HURRY: Duration = Duration::from_secs(3);
const HURRIED_BYTES_PER_SECOND: usize = 1 << 20;

fn extended(time: Duration, received: usize, bytes_per_second: usize) -> Duration {
    time + Duration::from_secs((received / bytes_per_second) as u64)
}

/// The memory of a listener.
#[derive(Clone, Debug)]
pub struct Budget {
    free: Arc<Semaphore>,
    /// Units that are free when nothing is being received.
    units: usize,
    /// Number of requests that wait for room.
    waiting: watch::Sender<usize>,
}

impl Budget {
    pub fn new(bytes: usize) -> Self {
        let units = (bytes / UNIT).clamp(1, u32::MAX as usize / 2);
        Budget { free: Arc::new(Semaphore::new(units)), units, waiting: watch::Sender::default() }
    }

    /// Waits until a request waits for room.
    pub async fn wanted(&self) {
        let mut waiting = self.waiting.subscribe();
        drop(waiting.wait_for(|waiting| *waiting > 0).await);
    }

    /// The part of a request of which nothing has arrived.
    pub fn part(&self) -> Held {
        Held { budget: self.clone(), permits: None }
    }
}

/// A request that waits for room.
struct Waiting<'a>(&'a watch::Sender<usize>);

impl<'a> Waiting<'a> {
    fn begin(all: &'a watch::Sender<usize>) -> Self {
        all.send_modify(|waiting| *waiting += 1);
        Waiting(all)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.send_modify(|waiting| *waiting -= 1);
    }
}

/// A part of the budget, returned when it is dropped.
#[derive(Debug)]
pub struct Held {
    budget: Budget,
    permits: Option<OwnedSemaphorePermit>,
}

impl Held {
    /// Units for so many bytes. A request larger than the whole budget gets all of it.
    fn units(&self, bytes: usize) -> usize {
        bytes.saturating_sub(FREE).div_ceil(UNIT).min(self.budget.units)
    }

    /// Whether this request is still small and has no part.
    pub fn is_empty(&self) -> bool {
        self.held() == 0
    }

    /// Whether this part is enough for a request of so many bytes.
    pub fn covers(&self, bytes: usize) -> bool {
        self.units(bytes) <= self.held()
    }

    fn held(&self) -> usize {
        self.permits.as_ref().map_or(0, OwnedSemaphorePermit::num_permits)
    }

    /// Waits until there is room for this request, of which `received` bytes have arrived or are about to. `whole` is its
    /// size. Cancel safe.
    pub async fn grow(&mut self, received: usize, whole: usize) {
        let more = self.units(whole).saturating_sub(self.held());
        if more == 0 || received <= FREE {
            return;
        }
        let free = &self.budget.free;
        let more = match free.clone().try_acquire_many_owned(more as u32) {
            Ok(more) => more,
            Err(_) => {
                let _waiting = Waiting::begin(&self.budget.waiting);
                free.clone().acquire_many_owned(more as u32).await.expect("the budget is never closed")
            }
        };
        match &mut self.permits {
            Some(permits) => permits.merge(more),
            None => self.permits = Some(more),
        }
    }

    /// Waits until this request has taken too long: more than `patience` and the time for the bytes that have arrived, or
    /// less if others wait for its room. `waited`: time that it has taken so far.
    pub fn overdue(
        &self,
        waited: Duration,
        patience: Duration,
        received: usize,
    ) -> impl Future<Output = ()> + use<> {
        let last = extended(patience, received, BYTES_PER_SECOND).saturating_sub(waited);
        let hurried = extended(HURRY, received, HURRIED_BYTES_PER_SECOND).saturating_sub(waited).min(last);
        let waiting = (!self.is_empty()).then(|| self.budget.waiting.subscribe());
        async move {
            tokio::time::sleep(hurried).await;
            let wanted = async {
                match waiting {
                    Some(mut waiting) => drop(waiting.wait_for(|waiting| *waiting > 0).await),
                    None => std::future::pending().await,
                }
            };
            // The end of the time, or of the wait for somebody who needs the room.
            let _ = tokio::time::timeout(last - hurried, wanted).await;
        }
    }

    /// Returns what is not needed for `bytes`.
    pub fn shrink(&mut self, bytes: usize) {
        let spare = self.held().saturating_sub(self.units(bytes));
        if spare > 0 {
            drop(self.permits.as_mut().and_then(|permits| permits.split(spare)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::Instant;

    const MIB: usize = 1 << 20;
    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn a_request_with_room_has_less_time_while_others_wait_for_some() {
        let budget = Budget::new(MIB);
        let mut first = budget.part();
        let small = budget.part();
        first.grow(FREE + 1, MIB).await;
        let began = Instant::now();
        first.overdue(Duration::ZERO, PATIENCE, 2 * MIB).await;
        assert_eq!(began.elapsed(), PATIENCE + 8 * SECOND, "nobody waits");

        let mut second = budget.part();
        let waits = tokio::time::timeout(10 * SECOND, second.grow(FREE + 1, MIB));
        let began = Instant::now();
        let overdue = async |held: &Held, waited, received| {
            held.overdue(waited, PATIENCE, received).await;
            began.elapsed()
        };
        let (waited, new, old, fast, small) = tokio::join!(
            waits,
            overdue(&first, Duration::ZERO, 0),
            overdue(&first, 2 * SECOND, 0),
            overdue(&first, Duration::ZERO, 5 * MIB),
            overdue(&small, Duration::ZERO, 0),
        );
        assert!(waited.is_err());
        assert_eq!([new, old, fast, small], [HURRY, SECOND, HURRY + 5 * SECOND, PATIENCE]);

        // Somebody comes who needs the room at once.
        let began = Instant::now();
        let waits = async {
            tokio::time::sleep(7 * SECOND).await;
            second.grow(FREE + 1, MIB).await;
        };
        let gives_up = async {
            first.overdue(Duration::ZERO, PATIENCE, 0).await;
            drop(first);
        };
        tokio::join!(waits, gives_up);
        assert_eq!(began.elapsed(), 7 * SECOND);
    }

    #[tokio::test]
    async fn the_first_bytes_of_a_request_need_no_room() {
        let budget = Budget::new(MIB);
        let mut held = budget.part();
        held.grow(FREE, 100 * MIB).await;
        assert_eq!((held.held(), budget.free.available_permits()), (0, budget.units));
        held.grow(FREE + 1, 100 * MIB).await;
        assert_eq!((held.held(), budget.free.available_permits()), (budget.units, 0));
        held.shrink(0);
        assert_eq!(budget.free.available_permits(), budget.units);
    }
}
