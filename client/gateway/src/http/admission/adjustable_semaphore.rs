//! A semaphore whose limit can change while permits are held.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Grants up to `limit` permits. After the limit was lowered, more may be held; then none is granted until
/// enough have been released.
#[derive(Debug)]
pub(super) struct AdjustableSemaphore {
    limit: AtomicUsize,
    taken: AtomicUsize,
}

/// A permit, released when dropped.
#[derive(Debug)]
pub(super) struct AdjustablePermit(Arc<AdjustableSemaphore>);

impl Drop for AdjustablePermit {
    fn drop(&mut self) {
        self.0.taken.fetch_sub(1, Ordering::Release);
    }
}

impl AdjustableSemaphore {
    pub(super) fn new(limit: usize) -> Arc<AdjustableSemaphore> {
        Arc::new(AdjustableSemaphore { limit: AtomicUsize::new(limit), taken: AtomicUsize::new(0) })
    }

    pub(super) fn take(self: &Arc<Self>) -> Option<AdjustablePermit> {
        let limit = self.limit();
        let taken = self
            .taken
            .try_update(Ordering::Acquire, Ordering::Relaxed, |taken| (taken < limit).then_some(taken + 1));
        taken.is_ok().then(|| AdjustablePermit(self.clone()))
    }

    /// Maximum number of permits.
    pub(super) fn limit(&self) -> usize {
        self.limit.load(Ordering::Relaxed)
    }

    pub(super) fn set_limit(&self, limit: usize) {
        self.limit.store(limit, Ordering::Relaxed);
    }

    /// Number of permits held.
    pub(super) fn taken(&self) -> usize {
        self.taken.load(Ordering::Relaxed)
    }

    /// Number of permits that can be acquired now.
    pub(super) fn left(&self) -> usize {
        self.limit().saturating_sub(self.taken())
    }
}
