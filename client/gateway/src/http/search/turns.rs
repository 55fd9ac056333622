//! The searches that run at once. A user's searches first wait for each other, so that they neither take every turn nor
//! fill the queue in front of another user's.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

pub(crate) struct Turns {
    most: usize,
    all: Arc<Semaphore>,
    by_user: Mutex<BTreeMap<Arc<str>, Arc<Semaphore>>>,
}

impl Turns {
    pub(super) fn new(most: usize) -> Turns {
        Turns { most, all: Arc::new(Semaphore::new(most)), by_user: Mutex::default() }
    }

    /// Waits for a turn. `principal` is empty where callers have no names.
    pub(super) async fn take(&self, principal: Arc<str>) -> [OwnedSemaphorePermit; 2] {
        let own = {
            let most = self.most - usize::from(!principal.is_empty());
            let mut users = self.by_user.lock();
            users.retain(|_, turns| Arc::strong_count(turns) > 1);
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
    fn one_user_leaves_a_turn_to_others() {
        let turns = Turns::new(2);
        let taken = ["a", "a", "b", "c"].map(|user| turns.take(user.into()).now_or_never());
        assert_eq!(taken.map(|turn| turn.is_some()), [true, false, true, false]);
    }
}
