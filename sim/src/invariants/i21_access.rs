//! I21: a request is served if and only if its login is valid and its user has the permission.
//! Acknowledged changes of users and access rules survive. Source: hazard 49 in hazards.md, KIP-11.
//!
//! Checks the requests of guests and the administrator's lists.
//!
//! A node decides by the newest metadata that it has applied, so a change counts at once where it was
//! acknowledged, and later elsewhere. It is certain for requests that begin after every running node has
//! applied it. A list shows everything that was acknowledged before it was asked for.
//!
//! A change without an outcome may take effect at any time, and one that has failed never does.

use super::{Check, Invariant, Observation, named};
use crate::history::{AccessDecision, AccessRule, AccessSetting, Event, EventKind, Outcome, Permission};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

named!("I21-access");

/// For each metadata index, the time since which all running nodes have applied it. Both values ascend.
#[derive(Debug, Default)]
struct MetadataPropagation(Vec<(u64, u64)>);

impl MetadataPropagation {
    /// `lowest`: the lowest index of any running node.
    fn observe(&mut self, now_us: u64, lowest: u64) {
        // A node that restarts, or that is new, may begin with older metadata.
        while self.0.pop_if(|(index, _)| *index > lowest).is_some() {}
        if self.0.last().is_none_or(|(index, _)| *index < lowest) {
            self.0.push((lowest, now_us));
        }
    }

    fn known_since(&self, index: u64) -> Option<u64> {
        let first = self.0.partition_point(|(known, _)| *known < index);
        self.0.get(first).map(|(_, since_us)| *since_us)
    }
}

#[derive(Clone, Copy, Debug)]
struct Change<V> {
    number: u64,
    value: V,
    /// When it was acknowledged, and the newest metadata index at that time, which contains it.
    acknowledged: Option<(u64, u64)>,
}

/// One setting of a user, with all its changes.
#[derive(Debug)]
struct Register<V>(Vec<Change<V>>);

impl<V> Default for Register<V> {
    fn default() -> Self {
        Register(Vec::new())
    }
}

impl<V: Copy + Default> Register<V> {
    /// Values that the setting may have. `is_certain`: whether a change acknowledged at this time and index
    /// had taken effect before.
    fn possible(&self, is_certain: impl Fn((u64, u64)) -> bool) -> impl Iterator<Item = V> {
        let last = self.0.iter().rposition(|change| change.acknowledged.is_some_and(&is_certain));
        let current = last.map_or(V::default(), |last| self.0[last].value);
        let others =
            self.0.iter().enumerate().filter(move |(at, change)| {
                last.is_none_or(|last| *at > last) || change.acknowledged.is_none()
            });
        std::iter::once(current).chain(others.map(|(_, change)| change.value))
    }

    fn ended(&mut self, number: u64, outcome: &Outcome<()>, now: (u64, u64)) {
        match outcome {
            Outcome::Failed(_) => self.0.retain(|change| change.number != number),
            Outcome::Acknowledged(()) => {
                let own = self.0.iter_mut().filter(|change| change.number == number);
                own.for_each(|change| change.acknowledged = Some(now));
            }
            Outcome::Unknown(_) => {}
        }
    }
}

#[derive(Debug, Default)]
struct User {
    password: Register<Option<u32>>,
    rules: BTreeMap<AccessRule, Register<bool>>,
}

#[derive(Clone, Debug)]
struct Request {
    user: Arc<str>,
    password: u32,
    permission: Permission,
    asked_us: u64,
}

#[derive(Debug, Default)]
pub struct Access {
    users: BTreeMap<Arc<str>, User>,
    /// The user of each change without an outcome.
    open: BTreeMap<u64, Arc<str>>,
    requests: BTreeMap<u64, Request>,
    spread: MetadataPropagation,
    newest_index: u64,
}

impl Access {
    fn changes(&mut self, number: u64, user: &Arc<str>, settings: &[AccessSetting]) {
        let known = self.users.entry(user.clone()).or_default();
        for setting in settings {
            match setting {
                AccessSetting::Password(value) => {
                    known.password.0.push(Change { number, value: *value, acknowledged: None });
                }
                AccessSetting::Rule(rule, value) => {
                    let changes = &mut known.rules.entry(*rule).or_default().0;
                    changes.push(Change { number, value: *value, acknowledged: None });
                }
            }
        }
        self.open.insert(number, user.clone());
    }

    fn changed(&mut self, number: u64, outcome: &Outcome<()>, at_us: u64) {
        let Some(user) = self.open.remove(&number).and_then(|user| self.users.get_mut(&user)) else { return };
        let now = (at_us, self.newest_index);
        user.password.ended(number, outcome, now);
        user.rules.values_mut().for_each(|rule| rule.ended(number, outcome, now));
    }

    /// Whether a permission may have been granted and may have been missing during a request.
    fn grants(&self, user: &User, permission: Permission, asked_us: u64) -> (bool, bool) {
        let values = |allows| -> BTreeSet<bool> {
            let rule = user.rules.get(&AccessRule { right: permission, allows });
            rule.map_or([false].into(), |rule| rule.possible(|at| self.is_known(at, asked_us)).collect())
        };
        let allowed = values(true);
        let denied = values(false);
        (
            allowed.contains(&true) && denied.contains(&false),
            allowed.contains(&false) || denied.contains(&true),
        )
    }

    /// Whether all nodes knew a change before `asked_us`.
    fn is_known(&self, (_, index): (u64, u64), asked_us: u64) -> bool {
        self.spread.known_since(index).is_some_and(|since_us| since_us < asked_us)
    }

    fn check_response(&mut self, number: u64, response: &AccessDecision) -> Check {
        let Some(request) = self.requests.remove(&number) else { return Ok(()) };
        let Request { user: name, password, permission, asked_us } = &request;
        let this = &*self;
        let unknown_user = User::default();
        let user = this.users.get(name).unwrap_or(&unknown_user);
        let passwords: BTreeSet<Option<u32>> =
            user.password.possible(|at| this.is_known(at, *asked_us)).collect();
        let (may_be_granted, may_be_missing) = this.grants(user, *permission, *asked_us);
        let wrong = match response {
            AccessDecision::Served if !passwords.contains(&Some(*password)) => {
                "the user was removed or has another password"
            }
            AccessDecision::Served if !may_be_granted => "the user lacks the right",
            AccessDecision::LoginRefused(_) if passwords == [Some(*password)].into() => {
                "the password is valid"
            }
            AccessDecision::Denied(_) if !may_be_missing => "the user has the right",
            _ => return Ok(()),
        };
        violated(format!(
            "request {number} of {name} with password {password}, to {permission:?}, asked at {asked_us} µs, was \
             answered with {response:?}, but every node knew that {wrong}; {user:?}"
        ))
    }

    fn listed(
        &self,
        users: &BTreeSet<Arc<str>>,
        rules: &BTreeSet<(Arc<str>, AccessRule)>,
        asked_us: u64,
    ) -> Check {
        let is_certain = |(at_us, _): (u64, u64)| at_us < asked_us;
        for (name, user) in &self.users {
            let exists = users.contains(name);
            if user.password.possible(is_certain).all(|value| value.is_some() != exists) {
                return violated(format!(
                    "a list asked for at {asked_us} µs {} user {name}: {user:?}",
                    if exists { "still has" } else { "lacks" }
                ));
            }
            for (rule, register) in &user.rules {
                let exists = rules.contains(&(name.clone(), *rule));
                if register.possible(is_certain).all(|value| value != exists) {
                    return violated(format!(
                        "a list asked for at {asked_us} µs {} {rule:?} of user {name}: {user:?}",
                        if exists { "still has" } else { "lacks" }
                    ));
                }
            }
        }
        let unknown = users.iter().chain(rules.iter().map(|(user, _)| user));
        match unknown.into_iter().find(|name| !self.users.contains_key(*name)) {
            Some(name) => violated(format!("a list has user {name}, whom nobody added")),
            None => Ok(()),
        }
    }
}

impl Invariant for Access {
    fn name(&self) -> &'static str {
        NAME
    }

    fn event(&mut self, event: &Event) -> Check {
        match &event.kind {
            EventKind::AccessChange { change, user, settings, .. } => self.changes(*change, user, settings),
            EventKind::AccessChanged { change, outcome, .. } => self.changed(*change, outcome, event.at_us),
            EventKind::AccessListed { users, rules, asked_us, .. } => {
                return self.listed(users, rules, *asked_us);
            }
            EventKind::AccessRequest { request, user, password, right: permission, .. } => {
                let user = user.clone();
                let password = *password;
                let permission = *permission;
                self.requests.insert(*request, Request { user, password, permission, asked_us: event.at_us });
            }
            EventKind::AccessAnswer { request, answer: response, .. } => {
                return self.check_response(*request, response);
            }
            _ => {}
        }
        Ok(())
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Check {
        if self.users.is_empty() {
            return Ok(());
        }
        let indexes = || seen.nodes.values().map(|view| view.image.index);
        self.newest_index = self.newest_index.max(indexes().max().unwrap_or(0));
        if let Some(lowest) = indexes().min() {
            self.spread.observe(seen.now_us, lowest);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testkit::{READER, TestBench, WRITER, assert_violation};
    use super::*;

    const READ: AccessRule = AccessRule { right: Permission::Read, allows: true };
    const NO_READING: AccessRule = AccessRule { right: Permission::Read, allows: false };

    fn bench() -> TestBench {
        TestBench::new(|_| Box::new(Access::default()))
    }

    fn begin(bench: &mut TestBench, change: u64, settings: &[AccessSetting]) {
        let session = WRITER;
        let user = "guest-1".into();
        let settings = settings.to_vec();
        bench.record(EventKind::AccessChange { session, change, user, settings }).unwrap();
        bench.step().unwrap();
    }

    fn end(bench: &mut TestBench, change: u64, outcome: Outcome<()>) {
        bench.record(EventKind::AccessChanged { session: WRITER, change, outcome }).unwrap();
    }

    /// A change that is acknowledged as soon as all nodes but those of `late` have applied it.
    fn set_except(bench: &mut TestBench, change: u64, setting: AccessSetting, late: &[u64]) {
        begin(bench, change, &[setting]);
        let before: Vec<_> = late.iter().map(|node| (*node, bench.nodes[node].image.clone())).collect();
        bench.publish();
        for (node, image) in before {
            bench.nodes.get_mut(&node).unwrap().image = image;
        }
        bench.step().unwrap();
        end(bench, change, Outcome::Acknowledged(()));
        bench.step().unwrap();
    }

    fn set(bench: &mut TestBench, change: u64, setting: AccessSetting) {
        set_except(bench, change, setting, &[]);
    }

    fn ask(bench: &mut TestBench, password: u32, response: AccessDecision) -> Check {
        let session = READER;
        let request = bench.now_us;
        let user = "guest-1".into();
        let permission = Permission::Read;
        bench
            .record(EventKind::AccessRequest { session, request, user, password, right: permission })
            .unwrap();
        bench.step().unwrap();
        bench.record(EventKind::AccessAnswer { session, request, answer: response })
    }

    fn refused() -> AccessDecision {
        AccessDecision::LoginRefused(String::new())
    }

    fn denied() -> AccessDecision {
        AccessDecision::Denied(String::new())
    }

    #[test]
    fn requests_are_served_with_a_valid_password_and_permission_only() {
        let mut bench = bench();
        assert_violation(ask(&mut bench, 1, AccessDecision::Served), "the user was removed or");
        set(&mut bench, 1, AccessSetting::Password(Some(1)));
        ask(&mut bench, 1, denied()).unwrap();
        assert_violation(ask(&mut bench, 1, AccessDecision::Served), "the user lacks the right");
        assert_violation(ask(&mut bench, 1, refused()), "the password is valid");
        set(&mut bench, 2, AccessSetting::Rule(READ, true));
        ask(&mut bench, 1, AccessDecision::Served).unwrap();
        assert_violation(ask(&mut bench, 1, denied()), "the user has the right");
        set(&mut bench, 3, AccessSetting::Password(Some(2)));
        ask(&mut bench, 1, refused()).unwrap();
        assert_violation(ask(&mut bench, 1, AccessDecision::Served), "has another password");
        set(&mut bench, 4, AccessSetting::Rule(NO_READING, true));
        assert_violation(ask(&mut bench, 2, AccessDecision::Served), "the user lacks the right");
    }

    #[test]
    fn a_change_counts_for_certain_once_every_node_has_applied_it() {
        let mut bench = bench();
        set(&mut bench, 1, AccessSetting::Password(Some(1)));
        set_except(&mut bench, 2, AccessSetting::Rule(READ, true), &[3]);
        ask(&mut bench, 1, AccessDecision::Served).unwrap();
        ask(&mut bench, 1, denied()).unwrap();
        bench.publish();
        bench.step().unwrap();
        bench.step().unwrap();
        assert_violation(ask(&mut bench, 1, denied()), "the user has the right");
    }

    #[test]
    fn a_change_with_an_unknown_outcome_may_take_effect_later() {
        let mut bench = bench();
        set(&mut bench, 1, AccessSetting::Password(Some(1)));
        begin(&mut bench, 2, &[AccessSetting::Rule(READ, true)]);
        end(&mut bench, 2, Outcome::Unknown("timed out".to_owned()));
        set(&mut bench, 3, AccessSetting::Rule(READ, false));
        ask(&mut bench, 1, denied()).unwrap();
        ask(&mut bench, 1, AccessDecision::Served).unwrap();
    }

    #[test]
    fn lists_have_what_was_acknowledged() {
        let mut bench = bench();
        let list = |bench: &mut TestBench, rules: &[AccessRule]| {
            let users = [Arc::from("guest-1")].into();
            let asked_us = bench.now_us;
            let rules = rules.iter().map(|rule| (Arc::from("guest-1"), *rule)).collect();
            bench.record(EventKind::AccessListed { session: WRITER, users, rules, asked_us })
        };
        assert_violation(list(&mut bench, &[]), "whom nobody added");
        set(&mut bench, 1, AccessSetting::Password(Some(1)));
        set(&mut bench, 2, AccessSetting::Rule(READ, true));
        list(&mut bench, &[READ]).unwrap();
        assert_violation(list(&mut bench, &[]), "lacks AccessRule");
        begin(&mut bench, 3, &[AccessSetting::Password(None), AccessSetting::Rule(READ, false)]);
        list(&mut bench, &[READ]).unwrap();
        list(&mut bench, &[]).unwrap();
        end(&mut bench, 3, Outcome::Acknowledged(()));
        bench.step().unwrap();
        assert_violation(list(&mut bench, &[]), "still has user guest-1");
    }
}
