//! Memory for requests that are being received, which all connections to a listener share. Each request may hold
//! [`FREE`] bytes without it, so that small requests are served while large ones wait.
//!
//! A large request waits until there is room for all of it: if each took room as its bytes arrive, many at once could
//! use up the memory and none would ever be whole. While others wait, a request must arrive faster than usual to keep
//! its room.
//!
//! An eighth of the memory is a reserve for clients that use little. One client can take only a quarter of it, however
//! many connections it has. So a client that fills the rest, for however long, does not stop the others.

use crate::context::Context;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use strandline_limits::{AffectedClients, Bottleneck, Bottlenecks, ClientName, Limit, Owner};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

/// Bytes of a request that do not count.
const FREE: usize = 64 << 10;
/// No request up to this size builds enough to exceed a limit, or to hold up others.
pub const SMALL_REQUEST_BYTES: usize = 4 << 10;
/// The memory is counted in units of this many bytes, so that it fits a semaphore.
const UNIT: usize = 4 << 10;
/// Time for a request to arrive once it has begun. Every [`BYTES_PER_SECOND`] received extend it by one second.
pub const RECEIVE_TIMEOUT: Duration = Duration::from_secs(30);
const BYTES_PER_SECOND: usize = 256 << 10;
/// The timeout for a request that holds memory for which others wait.
const CONTENDED_TIMEOUT: Duration = Duration::from_secs(3);
const CONTENDED_BYTES_PER_SECOND: usize = 1 << 20;

fn extended(time: Duration, received: usize, bytes_per_second: usize) -> Duration {
    time + Duration::from_secs((received / bytes_per_second) as u64)
}

/// The memory of a listener.
#[derive(Clone, Debug)]
pub struct Budget(Arc<BudgetInner>);

#[derive(Debug)]
struct BudgetInner {
    common: Arc<Semaphore>,
    /// Units of `common` that are free when nothing is being received.
    common_units: usize,
    reserve: Arc<Semaphore>,
    /// Most units that a client may hold and wait for, if it is to use the reserve.
    modest_units: usize,
    /// The clients that hold room or wait for it.
    clients: Mutex<BTreeMap<Arc<ClientName>, ClientUsage>>,
    /// Number of requests that wait for room.
    waiting: watch::Sender<usize>,
    bottlenecks: Bottlenecks,
}

/// The units of all requests of one client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct ClientUsage {
    held: usize,
    awaited: usize,
}

impl Budget {
    /// Creates a budget of so many bytes, which records long waits in `bottlenecks`.
    pub fn new(bytes: usize, bottlenecks: Bottlenecks) -> Self {
        let units = (bytes / UNIT).clamp(1, u32::MAX as usize / 2);
        let reserve_units = units / 8;
        let common_units = units - reserve_units;
        Budget(Arc::new(BudgetInner {
            common: Arc::new(Semaphore::new(common_units)),
            common_units,
            reserve: Arc::new(Semaphore::new(reserve_units)),
            modest_units: reserve_units / 4,
            clients: Mutex::default(),
            waiting: watch::Sender::default(),
            bottlenecks,
        }))
    }

    /// Creates a budget of `queued.max.request.bytes`.
    pub fn of_node(context: &Context) -> Self {
        Budget::new(context.config.queued_max_request_bytes as usize, context.bottlenecks.clone())
    }

    /// Waits until a request waits for room.
    pub async fn wanted(&self) {
        let mut waiting = self.0.waiting.subscribe();
        drop(waiting.wait_for(|waiting| *waiting > 0).await);
    }

    /// The part of a client's request of which nothing has arrived.
    pub fn part(&self, client: Arc<ClientName>) -> BudgetPart {
        BudgetPart { budget: self.clone(), client, permits: Vec::new() }
    }

    /// Changes the usage of a client, and returns the result.
    fn change_usage(&self, client: &Arc<ClientName>, change: impl FnOnce(&mut ClientUsage)) -> ClientUsage {
        let mut clients = self.0.clients.lock();
        let usage = clients.entry(client.clone()).or_default();
        change(usage);
        let usage = *usage;
        if usage == ClientUsage::default() {
            clients.remove(client);
        }
        usage
    }

    /// Waits for units of the common memory, or for those of the reserve if the client uses little memory.
    async fn acquire(&self, units: u32, is_modest: bool) -> OwnedSemaphorePermit {
        let BudgetInner { common, reserve, waiting, bottlenecks, .. } = &*self.0;
        if let Ok(permit) = common.clone().try_acquire_many_owned(units) {
            return permit;
        }
        if is_modest && let Ok(permit) = reserve.clone().try_acquire_many_owned(units) {
            return permit;
        }
        let _waiting = WaitGuard::begin(waiting);
        let either = async {
            tokio::select! {
                biased;
                permit = common.clone().acquire_many_owned(units) => permit,
                permit = reserve.clone().acquire_many_owned(units), if is_modest => permit,
            }
        };
        // Boxed, so that an idle connection needs no memory for this wait.
        let permit = Box::pin(bottlenecks.during(|| self.bottleneck(), either)).await;
        permit.expect("the budget is never closed")
    }

    /// Names the client that holds most.
    fn bottleneck(&self) -> Bottleneck {
        let clients = self.0.clients.lock();
        let largest = clients.iter().max_by_key(|(_, usage)| usage.held);
        let owner = largest.map_or(Owner::Unknown, |(client, _)| Owner::Client(ClientName::clone(client)));
        Bottleneck { limit: Limit::RequestMemory, owner, affected: AffectedClients::Node }
    }
}

/// A request that waits for room.
struct WaitGuard<'a>(&'a watch::Sender<usize>);

impl<'a> WaitGuard<'a> {
    fn begin(all: &'a watch::Sender<usize>) -> Self {
        all.send_modify(|waiting| *waiting += 1);
        WaitGuard(all)
    }
}

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        self.0.send_modify(|waiting| *waiting -= 1);
    }
}

/// Units that count as awaited in the usage of a client, until this is dropped.
struct AwaitedUnits<'a> {
    part: &'a BudgetPart,
    units: usize,
}

impl Drop for AwaitedUnits<'_> {
    fn drop(&mut self) {
        self.part.budget.change_usage(&self.part.client, |usage| usage.awaited -= self.units);
    }
}

/// A part of the budget, returned when it is dropped.
#[derive(Debug)]
pub struct BudgetPart {
    budget: Budget,
    client: Arc<ClientName>,
    permits: Vec<OwnedSemaphorePermit>,
}

impl Drop for BudgetPart {
    fn drop(&mut self) {
        self.shrink(0);
    }
}

impl BudgetPart {
    /// Units for so many bytes. A request larger than the common memory gets all of that.
    fn units(&self, bytes: usize) -> usize {
        bytes.saturating_sub(FREE).div_ceil(UNIT).min(self.budget.0.common_units)
    }

    /// The client for which the part counts.
    pub fn client(&self) -> &Arc<ClientName> {
        &self.client
    }

    /// Whether this request is still small and has no part.
    pub fn is_empty(&self) -> bool {
        self.held() == 0
    }

    /// Waits until another request waits for room. Never completes if this request holds none.
    pub async fn wanted(&self) {
        if self.is_empty() {
            std::future::pending::<()>().await;
        }
        self.budget.wanted().await;
    }

    /// Whether this part is enough for a request of so many bytes.
    pub fn covers(&self, bytes: usize) -> bool {
        self.units(bytes) <= self.held()
    }

    fn held(&self) -> usize {
        self.permits.iter().map(OwnedSemaphorePermit::num_permits).sum()
    }

    /// Waits until there is room for this request, of which `received` bytes have arrived or are about to. `whole` is its
    /// size. Cancel safe.
    pub async fn grow(&mut self, received: usize, whole: usize) {
        let more = self.units(whole).saturating_sub(self.held());
        if more == 0 || received <= FREE {
            return;
        }
        let usage = self.budget.change_usage(&self.client, |usage| usage.awaited += more);
        let awaited = AwaitedUnits { part: self, units: more };
        let is_modest = usage.held + usage.awaited <= self.budget.0.modest_units;
        let permit = self.budget.acquire(more as u32, is_modest).await;
        self.budget.change_usage(&self.client, |usage| usage.held += more);
        drop(awaited);
        self.permits.push(permit);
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
        let contended = extended(CONTENDED_TIMEOUT, received, CONTENDED_BYTES_PER_SECOND)
            .saturating_sub(waited)
            .min(last);
        let waiting = (!self.is_empty()).then(|| self.budget.0.waiting.subscribe());
        async move {
            tokio::time::sleep(contended).await;
            let wanted = async {
                match waiting {
                    Some(mut waiting) => drop(waiting.wait_for(|waiting| *waiting > 0).await),
                    None => std::future::pending().await,
                }
            };
            // The end of the time, or of the wait for somebody who needs the room.
            let _ = tokio::time::timeout(last - contended, wanted).await;
        }
    }

    /// Releases the memory that is not needed for `bytes`.
    pub fn shrink(&mut self, bytes: usize) {
        let mut spare = self.held().saturating_sub(self.units(bytes));
        if spare > 0 {
            self.budget.change_usage(&self.client, |usage| usage.held -= spare);
        }
        for permit in &mut self.permits {
            let returned = spare.min(permit.num_permits());
            drop(permit.split(returned));
            spare -= returned;
        }
        self.permits.retain(|permit| permit.num_permits() > 0);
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
        let budget = Budget::new(MIB, Default::default());
        let mut first = budget.part(Arc::default());
        let small = budget.part(Arc::default());
        first.grow(FREE + 1, MIB).await;
        let began = Instant::now();
        first.overdue(Duration::ZERO, RECEIVE_TIMEOUT, 2 * MIB).await;
        assert_eq!(began.elapsed(), RECEIVE_TIMEOUT + 8 * SECOND, "nobody waits");

        let mut second = budget.part(Arc::default());
        let waits = tokio::time::timeout(10 * SECOND, second.grow(FREE + 1, MIB));
        let began = Instant::now();
        let overdue = async |held: &BudgetPart, waited, received| {
            held.overdue(waited, RECEIVE_TIMEOUT, received).await;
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
        assert_eq!(
            [new, old, fast, small],
            [CONTENDED_TIMEOUT, SECOND, CONTENDED_TIMEOUT + 5 * SECOND, RECEIVE_TIMEOUT]
        );

        // Somebody comes who needs the room at once.
        let began = Instant::now();
        let waits = async {
            tokio::time::sleep(7 * SECOND).await;
            second.grow(FREE + 1, MIB).await;
        };
        let gives_up = async {
            first.overdue(Duration::ZERO, RECEIVE_TIMEOUT, 0).await;
            drop(first);
        };
        tokio::join!(waits, gives_up);
        assert_eq!(began.elapsed(), 7 * SECOND);
    }

    fn part_of(budget: &Budget, client_id: &str) -> BudgetPart {
        budget.part(Arc::new(ClientName { client_id: client_id.into(), ..ClientName::default() }))
    }

    async fn gets_room(part: &mut BudgetPart, bytes: usize) -> bool {
        tokio::time::timeout(2 * SECOND, part.grow(bytes, bytes)).await.is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_with_many_requests_leaves_room_to_a_modest_one_and_is_named() {
        let bottlenecks = Bottlenecks::default();
        let budget = Budget::new(32 * MIB, bottlenecks.clone());
        let mut parts = Vec::new();
        loop {
            let mut part = part_of(&budget, "greedy");
            if !gets_room(&mut part, MIB).await {
                break;
            }
            parts.push(part);
        }
        let mut modest = part_of(&budget, "modest");
        assert!(gets_room(&mut modest, MIB).await);
        assert!(
            !gets_room(&mut part_of(&budget, "modest"), MIB).await,
            "it has used its share of the reserve"
        );
        let owners: Vec<Owner> = bottlenecks.recent().into_iter().map(|it| it.bottleneck.owner).collect();
        assert_eq!(owners, [Owner::Client(ClientName::clone(parts[0].client()))]);

        drop((parts, modest));
        assert!(budget.0.clients.lock().is_empty());
        assert_eq!(
            budget.0.common.available_permits() + budget.0.reserve.available_permits(),
            32 * MIB / UNIT
        );
    }

    #[tokio::test]
    async fn the_first_bytes_of_a_request_need_no_room() {
        let budget = Budget::new(MIB, Default::default());
        let mut held = budget.part(Arc::default());
        held.grow(FREE, 100 * MIB).await;
        assert_eq!((held.held(), budget.0.common.available_permits()), (0, budget.0.common_units));
        held.grow(FREE + 1, 100 * MIB).await;
        assert_eq!((held.held(), budget.0.common.available_permits()), (budget.0.common_units, 0));
        held.shrink(0);
        assert_eq!(budget.0.common.available_permits(), budget.0.common_units);
    }
}
