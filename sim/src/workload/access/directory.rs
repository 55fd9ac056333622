//! The administrator's record of the guests, which visitors share without the network.

use super::GUEST;
use crate::history::{AccessRule, AccessSetting, Outcome, Permission};
use crate::world::Login;
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Number of newest guests as which visitors act.
const RECENT: usize = 4;
const RULES: [AccessRule; 4] = [
    AccessRule { right: Permission::Read, allows: true },
    AccessRule { right: Permission::Write, allows: true },
    AccessRule { right: Permission::Read, allows: false },
    AccessRule { right: Permission::Write, allows: false },
];

/// Clones share the same directory.
#[derive(Clone, Debug, Default)]
pub struct Directory(Arc<Mutex<Vec<Guest>>>);

#[derive(Clone, Debug)]
struct Guest {
    name: Arc<str>,
    /// Number of its newest password, from 1.
    password: u32,
    rules: BTreeSet<AccessRule>,
    /// The administrator continues with another guest: this one was removed or left as it is, or the outcome
    /// of its last change is unknown, so that it may still take effect.
    finished: bool,
}

impl Guest {
    /// Adds or removes a rule. Most of the time a guest has its permissions, so that requests are served.
    fn next_rule(&self, rng: &mut StdRng) -> AccessSetting {
        let denying = self.rules.iter().find(|rule| !rule.allows);
        let missing = RULES.iter().find(|rule| rule.allows && !self.rules.contains(rule));
        match (denying, missing) {
            (Some(rule), _) if rng.random_bool(0.5) => AccessSetting::Rule(*rule, false),
            (_, Some(rule)) if rng.random_bool(0.7) => AccessSetting::Rule(*rule, true),
            _ => {
                let rule = *RULES.choose(rng).expect("it is not empty");
                AccessSetting::Rule(rule, !self.rules.contains(&rule))
            }
        }
    }
}

/// A change of one guest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GuestChange {
    pub user: Arc<str>,
    pub settings: Vec<AccessSetting>,
}

/// Text of a guest's password.
pub fn password(user: &str, number: u32) -> Arc<str> {
    format!("{user}-secret-{number}").into()
}

impl Directory {
    /// Draws the next change. Until [`Directory::changed`] reports its outcome, the guest counts as finished:
    /// if the administrator dies meanwhile, the outcome stays unknown.
    pub fn next_change(&self, rng: &mut StdRng) -> GuestChange {
        let mut guests = self.0.lock();
        let left_as_it_is = rng.random_bool(0.08);
        if guests.last().is_none_or(|guest| guest.finished || left_as_it_is) {
            let name: Arc<str> = format!("{GUEST}{}", guests.len() + 1).into();
            guests.push(Guest { name, password: 0, rules: BTreeSet::new(), finished: true });
        }
        let guest = guests.last_mut().expect("there is one now");
        guest.finished = true;
        let settings = match rng.random_range(0..10) {
            _ if guest.password == 0 => vec![AccessSetting::Password(Some(1))],
            0 if !guest.rules.is_empty() => {
                let allowing = guest.rules.iter().filter(|rule| rule.allows);
                let removed = allowing.map(|rule| AccessSetting::Rule(*rule, false));
                std::iter::once(AccessSetting::Password(None)).chain(removed).collect()
            }
            1 => vec![AccessSetting::Password(Some(guest.password + 1))],
            _ => vec![guest.next_rule(rng)],
        };
        GuestChange { user: guest.name.clone(), settings }
    }

    pub fn changed(&self, change: &GuestChange, outcome: &Outcome<()>) {
        let mut guests = self.0.lock();
        let guest = guests.iter_mut().find(|guest| guest.name == change.user).expect("it was listed");
        guest.finished = matches!(outcome, Outcome::Unknown(_));
        if *outcome != Outcome::Acknowledged(()) {
            // Visitors may try a password that was perhaps set.
            return;
        }
        for setting in &change.settings {
            match setting {
                AccessSetting::Password(Some(number)) => guest.password = *number,
                AccessSetting::Password(None) => guest.finished = true,
                AccessSetting::Rule(rule, true) => drop(guest.rules.insert(*rule)),
                AccessSetting::Rule(rule, false) => drop(guest.rules.remove(rule)),
            }
        }
    }

    /// Draws a guest that had a password, mostly one that may read or write, and the number of its password,
    /// which is sometimes an old one.
    pub fn pick(&self, rng: &mut StdRng) -> Option<(Login, u32)> {
        let guests = self.0.lock();
        let recent = guests.iter().rev().filter(|guest| guest.password > 0).take(RECENT).collect::<Vec<_>>();
        let has_permission = |guest: &&&Guest| guest.rules.iter().any(|rule| rule.allows);
        let served = recent.iter().find(has_permission).filter(|_| rng.random_bool(0.6));
        let guest = served.or_else(|| recent.choose(rng))?;
        let number = if rng.random_bool(0.9) { guest.password } else { rng.random_range(1..=guest.password) };
        Some((Login { user: guest.name.clone(), password: password(&guest.name, number) }, number))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::SeedableRng;

    #[test]
    fn a_guest_with_an_unknown_outcome_is_not_changed_again() {
        let directory = Directory::default();
        let mut rng = StdRng::seed_from_u64(1);
        assert_eq!(directory.pick(&mut rng), None);
        let first = directory.next_change(&mut rng);
        assert_eq!(first.settings, [AccessSetting::Password(Some(1))]);
        directory.changed(&first, &Outcome::Acknowledged(()));
        let (login, number) = directory.pick(&mut rng).unwrap();
        assert_eq!((&*login.user, &*login.password, number), ("guest-1", "guest-1-secret-1", 1));
        let second = loop {
            let change = directory.next_change(&mut rng);
            directory.changed(&change, &Outcome::Unknown("timed out".to_owned()));
            if change.user != first.user {
                break change;
            }
        };
        assert_eq!(second.settings, [AccessSetting::Password(Some(1))]);
        assert_ne!(directory.next_change(&mut rng).user, second.user);
    }
}
