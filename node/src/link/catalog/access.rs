//! Copies and compares access rules and quotas, and the users and roles of another Strandline cluster.
//!
//! An item and its note change in one Raft entry, so there is no copy that the link would not remove again. The notes of
//! both clusters of a mirror count: they tell a former primary which of its items the other one has taken over.

use super::peer::{ClusterState, RoleName};
use super::walk::{DifferingNames, Walk, WalkMode};
use super::{Failure, describe, some_of};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use strandline_core::link::catalog::access::{compare, has_moved, is_copied, is_limited_by};
use strandline_core::link::catalog::follows_access;
use strandline_metadata::access::UserCredentials;
use strandline_metadata::inventory::StateKind;
use strandline_metadata::links::{LinkChange, LinkKind, LinkNote};
use strandline_metadata::quotas::{self, QuotaEntity, QuotaName, QuotaValues};
use strandline_metadata::roles::{RoleChange, RoleEdit, RoleMembers};
use strandline_metadata::version::ROLES_SINCE;
use strandline_metadata::{Acl, CredentialChange, ScramMechanism};

/// Most items in one command.
const ITEMS_PER_COMMAND: usize = 500;

/// A kind of item that a link copies, by its key.
trait Item: Ord + Clone {
    type Value: PartialEq + Clone;
    const KIND: StateKind;

    fn note(self) -> LinkNote;
    fn of_note(note: &LinkNote) -> Option<Self>;
    fn name(&self) -> String;
    fn all(side: &ClusterState) -> &BTreeMap<Self, Self::Value>;
    /// Returns the changes that set (`Some`) and remove items.
    fn changes(changes: Vec<(Self, Option<Self::Value>)>) -> Vec<LinkChange>;
}

pub(super) async fn visit_rules(walk: &Walk<'_>) -> DifferingNames {
    let round = &walk.round;
    if let Some(mut rules) = of_primary::<Acl>(walk).cloned() {
        let is_noted_remotely =
            |rule: &Acl| walk.remote.iter().any(|side| side.notes.contains(&rule.clone().note()));
        rules.retain(|rule, ()| is_copied(&round.image, &round.link, rule) || is_noted_remotely(rule));
        if round.image.metadata_version < ROLES_SINCE {
            // `visit_roles` reports them.
            rules.retain(|rule, ()| rule.role().is_none());
        }
        return reconcile(walk, &rules).await;
    }
    if !walk.follows() {
        return Ok(Vec::new());
    }
    let Some(mut rules) = describe::rules(&round.remote).await? else { return Ok(Vec::new()) };
    // A fence may have been set up or removed while the rules were read.
    let after = round.context.image();
    rules
        .usable
        .retain(|rule| is_copied(&round.image, &round.link, rule) && is_copied(&after, &round.link, rule));
    // In a Strandline cluster, such a rule is left from an earlier release and matches nothing.
    let is_move = round.link.kind == LinkKind::Kafka;
    rules.denials.retain(|denial| is_move && is_copied(&after, &round.link, denial));
    // With this setting, a resource that loses its last rule is open to everybody.
    let withholds = !round.context.config.allow_everyone_if_no_acl_found;
    if withholds {
        rules.usable.retain(|rule| !rules.denials.iter().any(|denial| is_limited_by(rule, denial)));
    }
    rules.usable.extend(
        walk.local.rules.keys().filter(|rule| is_move && has_moved(&after, &round.link, rule)).cloned(),
    );
    let wanted: BTreeMap<Acl, ()> = rules.usable.into_iter().map(|rule| (rule, ())).collect();
    let differing = reconcile(walk, &wanted).await?;
    if rules.denials.is_empty() {
        return Ok(differing);
    }
    let shown: Vec<String> = rules.denials.iter().map(|denial| format!("{:?}", denial.to_string())).collect();
    let effect = match withholds {
        true => "the rules that allow the same are not copied either",
        false => "their clients may have access here",
    };
    Err(Failure::Lasting(format!(
        "rules that deny cannot be copied ({}), so {effect}; replace them there with rules for User: principals and \
         single IP addresses, or add rules here",
        some_of(&shown)
    )))
}

pub(super) async fn visit_quotas(walk: &Walk<'_>) -> DifferingNames {
    if let Some(quotas) = of_primary::<QuotaEntity>(walk) {
        return reconcile(walk, quotas).await;
    }
    if !walk.follows() {
        return Ok(Vec::new());
    }
    match describe::quotas(&walk.round.remote).await {
        Ok(Some(quotas)) => reconcile(walk, &quotas.byte_rates).await,
        // `check` says so, and a move does not depend on quotas.
        Err(error) if !error.is_denied() => Err(error.into()),
        _ => Ok(Vec::new()),
    }
}

pub(super) async fn visit_users(walk: &Walk<'_>) -> DifferingNames {
    if let Some(users) = of_primary::<Arc<str>>(walk) {
        return reconcile(walk, users).await;
    }
    // Kafka gives out no keys; `migrate users` adds its users.
    if !walk.follows() || walk.round.link.kind == LinkKind::Kafka {
        return Ok(Vec::new());
    }
    let users = describe::users(&walk.round.remote, true).await?;
    if users.values().any(UserCredentials::is_empty) {
        return Err(Failure::Lasting(
            "users are not copied: the other cluster does not give out their keys".to_owned(),
        ));
    }
    reconcile(walk, &users).await
}

pub(super) async fn visit_roles(walk: &Walk<'_>) -> DifferingNames {
    let Some(roles) = of_primary::<RoleName>(walk) else { return Ok(Vec::new()) };
    let can_store = walk.round.image.metadata_version >= ROLES_SINCE;
    if walk.mode != WalkMode::Compare {
        return if can_store { reconcile(walk, roles).await } else { Ok(Vec::new()) };
    }
    let copies = &walk.mirror().unwrap_or(&walk.local).roles;
    if copies.is_empty() && !roles.is_empty() {
        let names: Vec<String> = roles.keys().map(|role| format!("{:?}", role.name())).collect();
        return Err(Failure::Lasting(format!(
            "roles are not copied ({}); the mirror copies them and their ACLs only from metadata version \
             {ROLES_SINCE} on, which `strandline cluster upgrade` sets",
            some_of(&names)
        )));
    }
    let mut differing = BTreeSet::from_iter(reconcile(walk, roles).await?);
    // A role that the mirror had before keeps its own members, who get the permissions of the copied rules.
    for (role, members) in roles {
        if copies.get(role) != Some(members) {
            differing.insert(format!("{:?}", role.name()));
        }
    }
    Ok(Vec::from_iter(differing))
}

/// The items of a mirror's primary, if the walk has them and needs them.
fn of_primary<'a, K: Item>(walk: &'a Walk<'_>) -> Option<&'a BTreeMap<K, K::Value>> {
    match walk.mirror() {
        Some(_) => (walk.mode == WalkMode::Compare).then(|| K::all(&walk.local)),
        None => walk.remote.as_ref().filter(|_| walk.follows()).map(K::all),
    }
}

/// Compares the copying side with the items that it should have, and changes it if that is the task.
async fn reconcile<K: Item>(walk: &Walk<'_>, wanted: &BTreeMap<K, K::Value>) -> DifferingNames {
    let round = &walk.round;
    let (differing, entries) = plan(walk, wanted);
    if walk.mode == WalkMode::Compare {
        return Ok(differing);
    }
    for changes in entries {
        // The commands of metadata version 7 do not check this.
        if !follows_access(&round.context.image(), &round.link) {
            return Ok(differing);
        }
        round.follow(changes).await?;
    }
    if !differing.is_empty() {
        tracing::info!(link = %round.link.name, changes = differing.len(), "copied {} from the other cluster", K::KIND.name());
    }
    Ok(differing)
}

/// Returns the names of the items that differ, and the changes for each Raft entry.
fn plan<K: Item>(walk: &Walk<'_>, wanted: &BTreeMap<K, K::Value>) -> (Vec<String>, Vec<Vec<LinkChange>>) {
    let copy = walk.mirror().unwrap_or(&walk.local);
    let present = K::all(copy);
    let mut noted: BTreeSet<K> = copy.notes.iter().filter_map(K::of_note).collect();
    let of_both = walk.remote.iter().chain([&walk.local]).flat_map(|side| &side.notes).filter_map(K::of_note);
    noted.extend(of_both.filter(|key| present.get(key).is_some_and(|own| wanted.get(key) != Some(own))));
    let changes = compare(
        wanted,
        |key| present.get(key).cloned(),
        &noted,
        walk.round.link.kind == LinkKind::Strandline,
    );

    let equal = changes.note.iter().filter(|key| present.contains_key(key));
    let keys: Vec<&K> = equal.chain(changes.put.iter().map(|(key, _)| key)).chain(&changes.remove).collect();
    let mut differing = Vec::new();
    let mut entries = Vec::new();
    for keys in keys.chunks(ITEMS_PER_COMMAND) {
        let mut add = Vec::new();
        let mut remove = Vec::new();
        let mut items = Vec::new();
        for &key in keys {
            let value = wanted.get(key);
            if value.is_some() {
                add.push(key.clone().note())
            } else {
                remove.push(key.clone().note())
            }
            if value != present.get(key) {
                differing.push(format!("{:?}", key.name()));
                items.push((key.clone(), value.cloned()));
            }
        }
        // Removals go by themselves, so that a rejected addition cannot leave an item without its note.
        let (set, removed): (Vec<_>, Vec<_>) = items.into_iter().partition(|(_, value)| value.is_some());
        let items = [removed, set].into_iter().filter(|items| !items.is_empty()).flat_map(K::changes);
        entries.push(items.chain([LinkChange::Notes { add, remove }]).collect());
    }
    (differing, entries)
}

impl Item for Acl {
    type Value = ();
    const KIND: StateKind = StateKind::AccessRules;

    fn note(self) -> LinkNote {
        LinkNote::Rule(self)
    }

    fn of_note(note: &LinkNote) -> Option<Self> {
        if let LinkNote::Rule(rule) = note { Some(rule.clone()) } else { None }
    }

    fn name(&self) -> String {
        self.to_string()
    }

    fn all(side: &ClusterState) -> &BTreeMap<Self, ()> {
        &side.rules
    }

    fn changes(changes: Vec<(Self, Option<()>)>) -> Vec<LinkChange> {
        let mut add = Vec::new();
        let mut remove = Vec::new();
        for (rule, value) in changes {
            if value.is_some() { add.push(rule) } else { remove.push(rule) }
        }
        vec![LinkChange::Rules { add, remove }]
    }
}

impl Item for QuotaEntity {
    type Value = QuotaValues;
    const KIND: StateKind = StateKind::Quotas;

    fn note(self) -> LinkNote {
        LinkNote::Quota(self)
    }

    fn of_note(note: &LinkNote) -> Option<Self> {
        if let LinkNote::Quota(entity) = note { Some(entity.clone()) } else { None }
    }

    fn name(&self) -> String {
        let part = |(kind, name): (&str, &Option<QuotaName>)| match name.as_ref()? {
            QuotaName::Default => Some(format!("default {kind}")),
            QuotaName::Named(name) => Some(format!("{kind} {name}")),
        };
        [("user", &self.user), ("client id", &self.client_id)]
            .into_iter()
            .filter_map(part)
            .collect::<Vec<_>>()
            .join(", ")
    }

    fn all(side: &ClusterState) -> &BTreeMap<Self, QuotaValues> {
        &side.quotas
    }

    fn changes(changes: Vec<(Self, Option<QuotaValues>)>) -> Vec<LinkChange> {
        let command = |(entity, values): (Self, Option<QuotaValues>)| {
            let rate = |key: &str| values.as_ref().and_then(|values| values.get(key).copied());
            LinkChange::Quota { entity, changes: quotas::KEYS.map(|key| (key.into(), rate(key))).into() }
        };
        changes.into_iter().map(command).collect()
    }
}

/// The name of a user.
impl Item for Arc<str> {
    type Value = UserCredentials;
    const KIND: StateKind = StateKind::Users;

    fn note(self) -> LinkNote {
        LinkNote::User(self)
    }

    fn of_note(note: &LinkNote) -> Option<Self> {
        if let LinkNote::User(name) = note { Some(name.clone()) } else { None }
    }

    fn name(&self) -> String {
        self.to_string()
    }

    fn all(side: &ClusterState) -> &BTreeMap<Self, UserCredentials> {
        &side.users
    }

    fn changes(changes: Vec<(Self, Option<UserCredentials>)>) -> Vec<LinkChange> {
        let changes = changes.into_iter().flat_map(|(user, credentials)| {
            ScramMechanism::ALL.map(|mechanism| {
                let credential =
                    credentials.as_ref().and_then(|credentials| credentials.get(&mechanism).cloned());
                CredentialChange { user: user.clone(), mechanism, credential }
            })
        });
        vec![LinkChange::Users(changes.collect())]
    }
}

impl Item for RoleName {
    type Value = RoleMembers;
    const KIND: StateKind = StateKind::Roles;

    fn note(self) -> LinkNote {
        LinkNote::AccessRole(self.0)
    }

    fn of_note(note: &LinkNote) -> Option<Self> {
        if let LinkNote::AccessRole(name) = note { Some(RoleName(name.clone())) } else { None }
    }

    fn name(&self) -> String {
        self.0.to_string()
    }

    fn all(side: &ClusterState) -> &BTreeMap<Self, RoleMembers> {
        &side.roles
    }

    fn changes(changes: Vec<(Self, Option<RoleMembers>)>) -> Vec<LinkChange> {
        let changes = changes.into_iter().map(|(RoleName(role), members)| RoleChange {
            role,
            edit: members.map_or(RoleEdit::Delete, RoleEdit::Replace),
        });
        vec![LinkChange::AccessRoles(changes.collect())]
    }
}
