//! Limits the searches that run at once. A user's searches first wait for each other, so that they neither take every
//! slot nor fill the queue in front of another user's.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

pub(crate) struct SearchSlots {
    most: usize,
    all: Arc<Semaphore>,
    by_user: Mutex<BTreeMap<Arc<str>, Arc<Semaphore>>>,
}

impl SearchSlots {
    pub(super) fn new(most: usize) -> SearchSlots {
        SearchSlots { most, all: Arc::new(Semaphore::new(most)), by_user: Mutex::default() }
    }

    /// Waits for a slot. `principal` is empty where callers have no names.
    pub(super) async fn take(&self, principal: Arc<str>) -> [OwnedSemaphorePermit; 2] {
        let own = {
            let most = self.most - usize::from(!principal.is_empty());
            let mut users = self.by_user.lock();
            users.retain(|_, slots| Arc::strong_count(slots) > 1);
            users.entry(principal).or_insert_with(|| Arc::new(Semaphore::new(most))).clone()
        };
        let own = own.acquire_owned().await.expect("the semaphore is never closed");
        [own, self.all.clone().acquire_owned().await.expect("the semaphore is never closed")]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn one_user_leaves_a_slot_to_others() {
        let slots = SearchSlots::new(2);
        let taken = ["a", "a", "b", "c"].map(|user| slots.take(user.into()).now_or_never());
        assert_eq!(taken.map(|slot| slot.is_some()), [true, false, true, false]);
    }
}
