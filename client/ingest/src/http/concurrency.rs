//! Limits the number of costly requests that run at once, so that one tenant cannot keep the others out.

use super::scope::Scope;
use crate::tenant::Tenant;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

/// The permits for one kind of request. The users of one tenant get at most half of them; operators may take all.
pub(super) struct ConcurrencyLimit {
    all: Semaphore,
    share: usize,
    /// The shares of the tenants that have a permit or wait for one.
    shares: Mutex<BTreeMap<Tenant, Weak<Semaphore>>>,
}

/// The permit for one request, which is released when it is dropped.
pub(super) struct Permit {
    _of_all: SemaphorePermit<'static>,
    _of_share: Option<OwnedSemaphorePermit>,
}

impl ConcurrencyLimit {
    pub(super) const fn new(count: usize) -> ConcurrencyLimit {
        ConcurrencyLimit {
            all: Semaphore::const_new(count),
            share: count.div_ceil(2),
            shares: Mutex::new(BTreeMap::new()),
        }
    }

    /// Waits for a permit, without a deadline. Requests beyond a tenant's share wait behind its own only.
    pub(super) async fn acquire(&'static self, scope: &Scope) -> Permit {
        let of_share = match scope.is_operator {
            true => None,
            false => self.share_of(&scope.tenant).acquire_owned().await.ok(),
        };
        let of_all = self.all.acquire().await.expect("the semaphore is never closed");
        Permit { _of_all: of_all, _of_share: of_share }
    }

    fn share_of(&self, tenant: &Tenant) -> Arc<Semaphore> {
        let mut shares = self.shares.lock();
        shares.retain(|_, share| share.strong_count() > 0);
        let share = shares.get(tenant).and_then(Weak::upgrade);
        let share = share.unwrap_or_else(|| Arc::new(Semaphore::new(self.share)));
        shares.insert(tenant.clone(), Arc::downgrade(&share));
        share
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    static CONCURRENCY: ConcurrencyLimit = ConcurrencyLimit::new(2);

    async fn permit(tenant: &str, is_operator: bool) -> Option<Permit> {
        let scope = Scope { tenant: tenant.parse().unwrap(), is_operator };
        tokio::time::timeout(Duration::from_secs(1), CONCURRENCY.acquire(&scope)).await.ok()
    }

    #[tokio::test(start_paused = true)]
    async fn one_tenant_cannot_take_all_permits() {
        let first = permit("a", false).await;
        assert!(first.is_some() && permit("a", false).await.is_none());
        let second = permit("b", false).await;
        assert!(second.is_some() && permit("c", false).await.is_none());
        drop((first, second));
        assert!(permit("a", false).await.is_some());
        assert_eq!(CONCURRENCY.shares.lock().len(), 1);
        assert!([permit("a", true).await, permit("a", true).await].iter().all(Option::is_some));
    }
}
