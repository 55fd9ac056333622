//! Each user's part of a limit, and each destination's part of that.
//!
//! A user gets more only while it holds less than [`FACTOR`] times what is free. So the first user can take four fifths
//! of the limit, the next one four fifths of the rest, and some room stays for others. The same rule divides a user's
//! part among the destinations of its writes, so that writes to a topic that does not respond leave room for the others.
//!
//! With 4096 slots and no other users, the writes to one topic can take 2622, or 3277 without authentication.
//! Writes that name no topic count by their path. A write that names its topics only in its body can be refused
//! after the body has been read, and counts in full for each topic until that topic has responded.

use crate::reporter;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use strandline_limits::Owner;
use tokio::time::Instant;

const FACTOR: usize = 4;
/// Time without a response after which the requests of a holder count as stalled.
const STALLED: Duration = Duration::from_secs(1);

/// Whether a user that holds `held` of a limit may have more, of which `free` is left.
pub(crate) fn is_fair(held: usize, free: usize) -> bool {
    held == 0 || held < free.saturating_mul(FACTOR)
}

/// The party for which a request is counted.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Holder {
    pub(super) user: User,
    /// The topics of a write in ascending order, or else its path. Reads have none.
    pub(super) destinations: Arc<[Arc<str>]>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct User {
    /// Empty where callers have no names.
    pub(super) principal: Arc<str>,
    /// Requests that wait for records count apart, so that idle workers leave room for their user's other requests too.
    pub(super) waits: bool,
}

/// The holders of one limit. It has entries only for the requests in flight.
#[derive(Clone, Debug)]
pub(super) struct Shares(Arc<Mutex<ShareTable>>);

#[derive(Debug)]
struct ShareTable {
    users: BTreeMap<User, usize>,
    /// A write counts in full for each of its destinations that has not responded.
    destinations: BTreeMap<(User, Arc<str>), usize>,
    holders: BTreeMap<Holder, Holding>,
    request_timeout: Duration,
}

#[derive(Debug)]
struct Holding {
    amount: usize,
    /// The address of its latest request.
    address: Option<IpAddr>,
    /// Time of its last response that was no timeout, or of its first request.
    responded: Instant,
}

/// A part of a limit, released when dropped.
#[derive(Debug)]
pub(super) struct Share {
    shares: Shares,
    holder: Holder,
    address: Option<IpAddr>,
    amount: usize,
    taken: Instant,
    /// The holder's destinations for which it no longer counts.
    finished: BTreeSet<Arc<str>>,
}

impl Shares {
    pub(super) fn new(request_timeout: Duration) -> Self {
        let table = ShareTable {
            users: BTreeMap::new(),
            destinations: BTreeMap::new(),
            holders: BTreeMap::new(),
            request_timeout,
        };
        Shares(Arc::new(Mutex::new(table)))
    }

    /// Notes that `holder` takes `amount` out of `free`. Returns `None` if it has its part already.
    pub(super) fn take(
        &self,
        holder: &Holder,
        address: Option<IpAddr>,
        amount: usize,
        free: usize,
    ) -> Option<Share> {
        let taken = Instant::now();
        if amount > 0 {
            let mut table = self.0.lock();
            if !table.allows(holder, amount, free) {
                return None;
            }
            table.add(holder, address, amount, taken);
        }
        Some(Share {
            shares: self.clone(),
            holder: holder.clone(),
            address,
            amount,
            taken,
            finished: BTreeSet::new(),
        })
    }

    /// Names the caller that holds most.
    pub(super) fn largest(&self) -> Owner {
        let table = self.0.lock();
        let Some((user, _)) = table.users.iter().max_by_key(|(_, amount)| **amount) else {
            return Owner::Unknown;
        };
        let of_user = table.holders.iter().filter(|(holder, _)| holder.user == *user);
        let largest = of_user.max_by_key(|(_, holding)| holding.amount);
        reporter::caller(&user.principal, largest.and_then(|(_, holding)| holding.address))
    }

    /// Returns the amount of the holders that get no responses.
    pub(super) fn stalled(&self) -> usize {
        let table = self.0.lock();
        let stalled = table.holders.values().filter(|holding| holding.responded.elapsed() > STALLED);
        stalled.map(|holding| holding.amount).sum()
    }
}

impl ShareTable {
    fn allows(&self, holder: &Holder, amount: usize, free: usize) -> bool {
        let mut left = (free + 1).saturating_sub(amount);
        // All callers without names together are no user.
        if !holder.user.principal.is_empty() || holder.user.waits {
            let of_user = self.users.get(&holder.user).copied().unwrap_or(0);
            if !is_fair(of_user, left) {
                return false;
            }
            // The further amount after which the user would hold FACTOR times what is free.
            left = left.saturating_mul(FACTOR).saturating_sub(of_user).div_ceil(FACTOR + 1);
        }
        holder.by_destination().all(|key| is_fair(self.destinations.get(&key).copied().unwrap_or(0), left))
    }

    fn add(&mut self, holder: &Holder, address: Option<IpAddr>, amount: usize, now: Instant) {
        if amount == 0 {
            return;
        }
        *self.users.entry(holder.user.clone()).or_default() += amount;
        for key in holder.by_destination() {
            *self.destinations.entry(key).or_default() += amount;
        }
        let new = Holding { amount: 0, address, responded: now };
        let holding = self.holders.entry(holder.clone()).or_insert(new);
        holding.amount += amount;
        holding.address = address;
    }

    fn remove(&mut self, share: &Share, amount: usize) {
        let holder = &share.holder;
        subtract(&mut self.users, &holder.user, amount);
        for key in holder.by_destination().filter(|(_, destination)| !share.finished.contains(destination)) {
            subtract(&mut self.destinations, &key, amount);
        }
        if let Some(holding) = self.holders.get_mut(holder) {
            holding.amount -= amount;
            if holding.amount == 0 {
                self.holders.remove(holder);
            }
        }
    }
}

/// Lowers an amount, and removes it at zero.
fn subtract<K: Ord>(amounts: &mut BTreeMap<K, usize>, key: &K, amount: usize) {
    let Some(held) = amounts.get_mut(key) else { return };
    *held -= amount;
    if *held == 0 {
        amounts.remove(key);
    }
}

impl Holder {
    fn by_destination(&self) -> impl Iterator<Item = (User, Arc<str>)> {
        self.destinations.iter().map(|destination| (self.user.clone(), destination.clone()))
    }
}

impl Share {
    pub(super) fn holder(&self) -> &Holder {
        &self.holder
    }

    pub(super) fn amount(&self) -> usize {
        self.amount
    }

    /// Replaces this share as if its request arrived now. `free` is what is left beside this share. Returns `false`, and
    /// changes nothing, if `holder` has its part already.
    pub(super) fn replace(&mut self, holder: Holder, amount: usize, free: usize) -> bool {
        let mut table = self.shares.0.lock();
        table.remove(self, self.amount);
        self.finished.clear();
        let is_allowed = amount == 0 || table.allows(&holder, amount, free + self.amount);
        if is_allowed {
            self.holder = holder;
            self.amount = amount;
        }
        table.add(&self.holder, self.address, self.amount, self.taken);
        is_allowed
    }

    /// Stops counting this share for one of its destinations, which has responded while others have not.
    pub(super) fn finish(&mut self, destination: &Arc<str>) {
        if self.holder.destinations.binary_search(destination).is_ok()
            && self.finished.insert(destination.clone())
        {
            let key = (self.holder.user.clone(), destination.clone());
            subtract(&mut self.shares.0.lock().destinations, &key, self.amount);
        }
    }

    /// Releases a part of this share.
    pub(super) fn release(&mut self, amount: usize) {
        self.shares.0.lock().remove(self, amount);
        self.amount -= amount;
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        if self.amount == 0 {
            return;
        }
        let now = Instant::now();
        let mut table = self.shares.0.lock();
        table.remove(self, self.amount);
        let is_timeout = now - self.taken >= table.request_timeout / 2;
        if !is_timeout && let Some(holding) = table.holders.get_mut(&self.holder) {
            holding.responded = now;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::advance;

    const TIMEOUT: Duration = Duration::from_secs(15);

    fn writer(principal: &str, topic: &str) -> Holder {
        Holder {
            user: User { principal: principal.into(), waits: false },
            destinations: [topic.into()].into(),
        }
    }

    /// Takes slots of a limit of 256 until `holder` is refused. Returns their number.
    fn fill(shares: &Shares, holder: &Holder, taken: &mut Vec<Share>) -> usize {
        let before = taken.len();
        while let Some(share) = shares.take(holder, None, 1, 256 - taken.len()) {
            taken.push(share);
        }
        taken.len() - before
    }

    #[test]
    fn each_user_leaves_room_for_the_next() {
        let shares = Shares::new(TIMEOUT);
        let mut taken = Vec::new();
        for (user, total) in [("a", 205), ("b", 246), ("c", 254)] {
            let reader =
                Holder { user: User { principal: user.into(), waits: true }, destinations: Arc::default() };
            fill(&shares, &reader, &mut taken);
            assert_eq!(taken.len(), total, "{user}");
        }
        assert_eq!(shares.largest(), reporter::caller(&"a".into(), None));
        drop(taken);
        let table = shares.0.lock();
        assert!(table.users.is_empty() && table.holders.is_empty());
    }

    #[test]
    fn each_destination_leaves_room_for_the_next_of_its_user() {
        let shares = Shares::new(TIMEOUT);
        let mut taken = Vec::new();
        let counts = ["t", "u", "v"].map(|topic| fill(&shares, &writer("a", topic), &mut taken));
        assert_eq!(counts, [164, 33, 7]);
        assert!(fill(&shares, &writer("b", "t"), &mut taken) > 30);

        taken.clear();
        let counts = ["t", "u", "v"].map(|topic| fill(&shares, &writer("", topic), &mut taken));
        assert_eq!(counts, [205, 41, 8], "callers without names");
    }

    #[test]
    fn a_destination_has_one_share_whatever_else_its_writes_name() {
        let shares = Shares::new(TIMEOUT);
        let mut taken = Vec::new();
        for other in 0..256 {
            let destinations = [other.to_string().into(), "stuck".into()].into();
            let mixed = Holder { destinations, ..writer("", "stuck") };
            taken.extend(shares.take(&mixed, None, 1, 256 - taken.len()));
        }
        assert_eq!(taken.len(), 205);
        assert_eq!(fill(&shares, &writer("", "healthy"), &mut taken), 41);
        drop(taken);
        assert!(shares.0.lock().destinations.is_empty());
    }

    #[test]
    fn a_destination_that_has_responded_does_not_pay_for_a_stalled_one_in_the_same_requests() {
        let shares = Shares::new(TIMEOUT);
        let mut taken = Vec::new();
        let mixed = Holder { destinations: ["audit".into(), "stuck".into()].into(), ..writer("", "stuck") };
        fill(&shares, &mixed, &mut taken);
        for share in &mut taken {
            share.finish(&"audit".into());
        }
        assert_eq!(fill(&shares, &writer("", "audit"), &mut taken), 41);
        taken.drain(..205);
        assert_eq!(Vec::from_iter(shares.0.lock().destinations.values()), [&41]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_destination_is_stalled_while_its_requests_end_only_by_timeout() {
        let shares = Shares::new(TIMEOUT);
        let take = |topic| shares.take(&writer("a", topic), None, 1, 100).unwrap();
        let mut stuck = vec![take("stuck"), take("stuck"), take("stuck")];
        let mut slow = vec![take("slow"), take("slow")];
        advance(2 * STALLED).await;
        slow.pop();
        assert_eq!(shares.stalled(), 3);
        slow.pop();
        advance(TIMEOUT).await;
        stuck.pop();
        assert_eq!(shares.stalled(), 2);
    }
}
