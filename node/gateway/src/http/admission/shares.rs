//! Each user's part of a limit. A user gets more only while it holds less than [`FACTOR`] times what is free. So the
//! first user can take four fifths of the limit, the next one four fifths of the rest, and some room stays for others.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

const FACTOR: usize = 4;

/// Whether a user that holds `held` of a limit may have more, of which `free` is left.
pub(crate) fn is_fair(held: usize, free: usize) -> bool {
    held == 0 || held < free.saturating_mul(FACTOR)
}

/// A principal, and whether its requests wait for records. Those count apart, so that idle workers leave room for
/// their own user's other requests too.
pub(super) type Holder = (Arc<str>, bool);

/// The holders of one limit. It has no more entries than there are requests in flight.
#[derive(Clone, Debug, Default)]
pub(super) struct Shares(Arc<Mutex<BTreeMap<Holder, usize>>>);

/// A part of a limit, released when dropped.
#[derive(Debug)]
pub(super) struct Share {
    shares: Shares,
    holder: Holder,
    amount: usize,
}

impl Shares {
    /// Notes that `holder` takes `amount`, which is not zero, out of `free`. Returns `None` if it has its part already.
    pub(super) fn take(&self, holder: &Holder, amount: usize, free: usize) -> Option<Share> {
        let mut all = self.0.lock();
        let held = all.entry(holder.clone()).or_default();
        if !is_fair(*held, (free + 1).saturating_sub(amount)) {
            return None;
        }
        *held += amount;
        Some(Share { shares: self.clone(), holder: holder.clone(), amount })
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut all = self.shares.0.lock();
        if let Some(held) = all.get_mut(&self.holder) {
            *held -= self.amount;
            if *held == 0 {
                all.remove(&self.holder);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_user_leaves_room_for_the_next() {
        let shares = Shares::default();
        let mut taken = Vec::new();
        for (user, total) in [("a", 205), ("b", 246), ("c", 254)] {
            while let Some(share) = shares.take(&(user.into(), true), 1, 256 - taken.len()) {
                taken.push(share);
            }
            assert_eq!(taken.len(), total, "{user}");
        }
        drop(taken);
        assert!(shares.0.lock().is_empty());
    }
}
