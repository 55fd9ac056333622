//! Copies access rules and quotas, and the users of another Strandline cluster.
//!
//! An item is noted before it is added, and its note is removed after it. An interruption thus leaves no copy that the
//! link would not remove again.

use super::{Failure, Round, describe, some_of};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use strandline_core::link::catalog::access::{
    adopt, compare, is_copied, is_limited_by, is_primary, was_primary,
};
use strandline_core::link::catalog::follows_access;
use strandline_metadata::access::UserCredentials;
use strandline_metadata::links::{LinkKind, LinkNote};
use strandline_metadata::quotas::{self, QuotaEntity, QuotaValues};
use strandline_metadata::{Acl, Command, CredentialChange, Image, ScramMechanism};

/// Most items in one command.
const ITEMS_PER_COMMAND: usize = 500;

/// A kind of item that a link copies, by its key.
trait Item: Ord + Clone {
    type Value: PartialEq + Clone;
    /// The name of the kind in the log.
    const KIND: &'static str;

    fn note(self) -> LinkNote;
    fn of_note(note: &LinkNote) -> Option<&Self>;
    fn value_in(&self, image: &Image) -> Option<Self::Value>;
    /// Returns the commands that set (`Some`) and remove items.
    fn commands(changes: Vec<(Self, Option<Self::Value>)>) -> Vec<Command>;
}

pub(super) async fn follow(round: &Round<'_>) {
    let reads = follows_access(&round.image, &round.link) || is_primary(&round.image, &round.link);
    round.report("access rules", if reads { follow_rules(round).await } else { Ok(()) });
    round.report("quotas", if reads { follow_quotas(round).await } else { Ok(()) });
    let has_keys = reads && round.link.kind == LinkKind::Strandline;
    round.report("users", if has_keys { follow_users(round).await } else { Ok(()) });
}

async fn follow_rules(round: &Round<'_>) -> Result<(), Failure> {
    let Some(mut rules) = describe::rules(&round.remote).await? else { return Ok(()) };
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
    copy(round, rules.usable.into_iter().map(|rule| (rule, ())).collect()).await?;
    if rules.denials.is_empty() {
        return Ok(());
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

async fn follow_quotas(round: &Round<'_>) -> Result<(), Failure> {
    match describe::quotas(&round.remote).await {
        Ok(Some(quotas)) => copy(round, quotas.byte_rates).await,
        // `check` says so, and a move does not depend on quotas.
        Err(error) if !error.is_denied() => Err(error.into()),
        _ => Ok(()),
    }
}

async fn follow_users(round: &Round<'_>) -> Result<(), Failure> {
    let users = describe::users(&round.remote, true).await?;
    if users.values().any(UserCredentials::is_empty) {
        return Err(Failure::Lasting(
            "users are not copied: the other cluster does not give out their keys".to_owned(),
        ));
    }
    copy(round, users).await
}

async fn copy<K: Item>(round: &Round<'_>, there: BTreeMap<K, K::Value>) -> Result<(), Failure> {
    let (image, link) = (round.context.image(), &*round.link);
    let noted: BTreeSet<K> = image.links.notes_of(&link.name).filter_map(K::of_note).cloned().collect();
    let changes = if follows_access(&image, link) && follows_access(&round.image, link) {
        compare(&there, |key| key.value_in(&image), &noted, was_primary(&image, link))
    } else if is_primary(&image, link) {
        adopt(&there, |key| key.value_in(&image), &noted)
    } else {
        return Ok(());
    };
    let notes = |add: &[K], remove: &[K]| {
        let notes = |keys: &[K]| keys.iter().cloned().map(K::note).collect();
        Command::AlterLinkNotes { link: link.name.clone(), add: notes(add), remove: notes(remove) }
    };
    let mut commands: Vec<Command> =
        changes.note.chunks(ITEMS_PER_COMMAND).map(|keys| notes(keys, &[])).collect();
    for put in changes.put.chunks(ITEMS_PER_COMMAND) {
        commands.extend(K::commands(put.iter().cloned().map(|(key, value)| (key, Some(value))).collect()));
    }
    for keys in changes.remove.chunks(ITEMS_PER_COMMAND) {
        let existing = keys.iter().filter(|key| key.value_in(&image).is_some());
        let removals: Vec<_> = existing.map(|key| (key.clone(), None)).collect();
        if !removals.is_empty() {
            commands.extend(K::commands(removals));
        }
        commands.push(notes(&[], keys));
    }
    let (set, removed) = (changes.put.len(), changes.remove.len());
    for command in commands {
        round.propose(command).await?;
    }
    if set + removed > 0 {
        tracing::info!(link = %link.name, set, removed, "copied {} from the other cluster", K::KIND);
    }
    Ok(())
}

impl Item for Acl {
    type Value = ();
    const KIND: &'static str = "access rules";

    fn note(self) -> LinkNote {
        LinkNote::Rule(self)
    }

    fn of_note(note: &LinkNote) -> Option<&Self> {
        if let LinkNote::Rule(rule) = note { Some(rule) } else { None }
    }

    fn value_in(&self, image: &Image) -> Option<()> {
        image.acls.contains(self).then_some(())
    }

    fn commands(changes: Vec<(Self, Option<()>)>) -> Vec<Command> {
        let (mut add, mut remove) = (Vec::new(), Vec::new());
        for (rule, value) in changes {
            if value.is_some() { add.push(rule) } else { remove.push(rule) }
        }
        vec![Command::AlterAcls { add, remove }]
    }
}

impl Item for QuotaEntity {
    type Value = QuotaValues;
    const KIND: &'static str = "quotas";

    fn note(self) -> LinkNote {
        LinkNote::Quota(self)
    }

    fn of_note(note: &LinkNote) -> Option<&Self> {
        if let LinkNote::Quota(entity) = note { Some(entity) } else { None }
    }

    fn value_in(&self, image: &Image) -> Option<QuotaValues> {
        image.quotas.get(self).map(|values| (**values).clone())
    }

    fn commands(changes: Vec<(Self, Option<QuotaValues>)>) -> Vec<Command> {
        let command = |(entity, values): (Self, Option<QuotaValues>)| {
            let rate = |key: &str| values.as_ref().and_then(|values| values.get(key).copied());
            Command::AlterQuotas { entity, changes: quotas::KEYS.map(|key| (key.into(), rate(key))).into() }
        };
        changes.into_iter().map(command).collect()
    }
}

/// The name of a user.
impl Item for Arc<str> {
    type Value = UserCredentials;
    const KIND: &'static str = "users";

    fn note(self) -> LinkNote {
        LinkNote::User(self)
    }

    fn of_note(note: &LinkNote) -> Option<&Self> {
        if let LinkNote::User(name) = note { Some(name) } else { None }
    }

    fn value_in(&self, image: &Image) -> Option<UserCredentials> {
        image.users.get(self).map(|credentials| (**credentials).clone())
    }

    fn commands(changes: Vec<(Self, Option<UserCredentials>)>) -> Vec<Command> {
        let changes = changes.into_iter().flat_map(|(user, credentials)| {
            ScramMechanism::ALL.map(|mechanism| {
                let credential =
                    credentials.as_ref().and_then(|credentials| credentials.get(&mechanism).cloned());
                CredentialChange { user: user.clone(), mechanism, credential }
            })
        });
        vec![Command::AlterCredentials { changes: changes.collect() }]
    }
}
