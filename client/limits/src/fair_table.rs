//! The rule by which clients share a table of limited size.
//!
//! An owner gets more only if it leaves as much free as it already holds, or a tenth of the table. So the owner that
//! holds most is refused first, and nobody is refused while a tenth stays free. For example, one owner can take 900 of
//! 1 000 entries. A second owner can then take 50, and a third 25.

use crate::{ClientName, Owner};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The amount of a table that each owner holds. The unit is the caller's: entries or bytes.
///
/// [`FairTable::has_room`] and [`FairTable::hold`] are separate steps. A caller that needs an exact limit runs both
/// under its own lock, or in one task.
#[derive(Debug)]
pub struct FairTable {
    limit: usize,
    amounts: Arc<Mutex<Amounts>>,
}

#[derive(Debug, Default)]
struct Amounts {
    total: usize,
    /// No amount is 0.
    by_owner: BTreeMap<Arc<ClientName>, usize>,
}

/// An amount that counts for its owner until this is dropped.
#[derive(Debug)]
pub struct Holding {
    amounts: Arc<Mutex<Amounts>>,
    owner: Arc<ClientName>,
    amount: usize,
}

impl FairTable {
    /// Creates an empty table with room for `limit`.
    pub fn new(limit: usize) -> Self {
        FairTable { limit, amounts: Arc::default() }
    }

    /// Whether `owner` may take `more`.
    pub fn has_room(&self, owner: &ClientName, more: usize) -> bool {
        self.has_room_at(self.total(), owner, more)
    }

    /// Like [`FairTable::has_room`], for a table of which `used` is taken, including entries without a known owner.
    pub fn has_room_at(&self, used: usize, owner: &ClientName, more: usize) -> bool {
        let left_free = self.held_by(owner).min(self.limit / 10);
        used + more + left_free <= self.limit
    }

    /// Counts `amount` for `owner`, whether or not there is room.
    pub fn hold(&self, owner: &Arc<ClientName>, amount: usize) -> Holding {
        let mut holding = Holding { amounts: self.amounts.clone(), owner: owner.clone(), amount: 0 };
        holding.resize(amount);
        holding
    }

    /// Returns the sum of all holdings.
    pub fn total(&self) -> usize {
        self.amounts.lock().total
    }

    /// Returns the sum of one owner's holdings.
    pub fn held_by(&self, owner: &ClientName) -> usize {
        self.amounts.lock().by_owner.get(owner).copied().unwrap_or(0)
    }

    /// Returns the owner that holds most, for the report of a refusal.
    pub fn largest_owner(&self) -> Owner {
        let amounts = self.amounts.lock();
        let largest = amounts.by_owner.iter().max_by_key(|(_, amount)| **amount);
        largest.map_or(Owner::Unknown, |(owner, _)| Owner::Client(ClientName::clone(owner)))
    }
}

impl Holding {
    /// Returns the owner for which the amount counts.
    pub fn owner(&self) -> &ClientName {
        &self.owner
    }

    /// Returns the amount that is held.
    pub fn amount(&self) -> usize {
        self.amount
    }

    /// Changes the amount, whether or not there is room.
    pub fn resize(&mut self, amount: usize) {
        if amount == self.amount {
            return;
        }
        let mut amounts = self.amounts.lock();
        amounts.total = amounts.total - self.amount + amount;
        let held = amounts.by_owner.entry(self.owner.clone()).or_default();
        *held = *held - self.amount + amount;
        if *held == 0 {
            amounts.by_owner.remove(&self.owner);
        }
        self.amount = amount;
    }
}

impl Drop for Holding {
    fn drop(&mut self) {
        self.resize(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn owner(address: &str) -> Arc<ClientName> {
        Arc::new(ClientName::of_address(address.into()))
    }

    /// Takes one entry after the other until the owner is refused.
    fn fill(table: &FairTable, owner: &Arc<ClientName>) -> Holding {
        let mut holding = table.hold(owner, 0);
        while table.has_room(owner, 1) {
            holding.resize(holding.amount() + 1);
        }
        holding
    }

    #[test]
    fn the_owner_that_holds_most_is_refused_first_and_is_named() {
        let table = FairTable::new(1000);
        let holdings = ["a", "b", "c"].map(|address| fill(&table, &owner(address)));
        assert_eq!(holdings.each_ref().map(Holding::amount), [900, 50, 25]);
        assert_eq!(table.largest_owner(), Owner::Client(ClientName::of_address("a".into())));
        drop(holdings);
        assert_eq!((table.total(), table.largest_owner()), (0, Owner::Unknown));
    }

    #[test]
    fn entries_without_an_owner_take_room_too() {
        let table = FairTable::new(1000);
        let _holding = table.hold(&owner("a"), 10);
        assert!(table.has_room_at(989, &owner("a"), 1));
        assert!(!table.has_room_at(990, &owner("a"), 1));
        assert!(table.has_room_at(999, &owner("b"), 1));
        assert!(!table.has_room_at(1000, &owner("b"), 1));
    }
}
