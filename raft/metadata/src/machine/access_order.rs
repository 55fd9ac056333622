//! Recognition of late copies of changes of users, roles and rules. A change is late if the same item was changed
//! after its proposer had seen the metadata: somebody may have done that on purpose. Changes of different items do not
//! concern each other.

use super::order::is_newer;
use crate::access::{AccessChanges, Acl, CredentialChange};
use crate::command::{Command, ProposalOrder, Rejection};
use crate::image::{CommitOrigin, Image};
use crate::roles::RoleChange;
use std::collections::BTreeSet;

/// Changes that are kept at least. One command has at most as many.
const CHANGES_KEPT: usize = crate::access::MAX_ACCESS_CHANGES;

/// An item that is changed as a whole.
#[derive(Clone, Copy, Debug)]
pub(super) enum AccessItem<'a> {
    Credentials(&'a str),
    /// The removal of a user's last credential. A rule or a membership for the user that was ordered before must
    /// not appear after it.
    Removal(&'a str),
    Rule(&'a Acl),
    Role(&'a str),
    /// The removal of a role. A rule for the role that was ordered before must not appear after it.
    RoleRemoval(&'a str),
}

impl AccessItem<'_> {
    /// Two items with one checksum only cause a rejection that was not necessary.
    fn checksum(self) -> u64 {
        let (kind, bytes) = match self {
            AccessItem::Credentials(user) => (0, user.as_bytes().to_vec()),
            AccessItem::Removal(user) => (1, user.as_bytes().to_vec()),
            AccessItem::Rule(acl) => (2, postcard::to_vec(acl).expect("a rule can be encoded")),
            AccessItem::Role(role) => (3, role.as_bytes().to_vec()),
            AccessItem::RoleRemoval(role) => (4, role.as_bytes().to_vec()),
        };
        strandline_record::crc64_of_parts(&[&[kind], &bytes])
    }
}

impl std::fmt::Display for AccessItem<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            AccessItem::Credentials(user) | AccessItem::Removal(user) => write!(f, "user {user}"),
            AccessItem::Rule(acl) => write!(f, "a rule of {} for {}", acl.principal, acl.name),
            AccessItem::Role(role) | AccessItem::RoleRemoval(role) => write!(f, "role {role}"),
        }
    }
}

/// Rejects a command that could undo a newer change.
pub(super) fn check(image: &Image, order: &ProposalOrder, command: &Command) -> Result<(), Rejection> {
    let items: Vec<AccessItem<'_>> = match command {
        Command::AlterCredentials { changes } => {
            changes.iter().map(|change| AccessItem::Credentials(&change.user)).collect()
        }
        Command::AlterAcls { add, remove } => {
            let users = add.iter().filter_map(|acl| acl.principal.strip_prefix("User:"));
            let users: BTreeSet<&str> = users.collect();
            let rules = add.iter().chain(remove).map(AccessItem::Rule);
            let roles = add.iter().filter_map(Acl::role).map(AccessItem::RoleRemoval);
            rules.chain(users.into_iter().map(AccessItem::Removal)).chain(roles).collect()
        }
        Command::AlterRoles { changes } => {
            let roles = changes.iter().map(|change| AccessItem::Role(&change.role));
            let users = changes.iter().filter_map(RoleChange::new_members).flat_map(|members| &members.users);
            roles.chain(users.map(|user| AccessItem::Removal(user))).collect()
        }
        _ => return Ok(()),
    };
    let AccessChanges { latest, forgotten } = &image.access_changes;
    let is_late =
        |item: &&AccessItem<'_>| latest.get(&item.checksum()).is_some_and(|origin| is_newer(origin, order));
    let changed = match items.iter().find(is_late) {
        Some(item) => item.to_string(),
        None if *forgotten > order.seen => "users or rules".to_owned(),
        None => return Ok(()),
    };
    Err(Rejection::Invalid(format!(
        "{changed} changed while this request was on its way, so it had no effect; look at the present state, then \
         repeat the request if it is still needed"
    )))
}

/// Records changes.
pub(super) fn record<'a>(
    image: &mut Image,
    order: Option<&ProposalOrder>,
    items: impl Iterator<Item = AccessItem<'a>>,
) {
    let (proposer, sequence) = order.map_or((0, 0), |order| (order.proposer, order.sequence));
    let origin = CommitOrigin { proposer, sequence, index: image.index };
    let AccessChanges { latest, forgotten } = &mut image.access_changes;
    items.for_each(|item| latest.insert_mut(item.checksum(), origin));
    if latest.size() <= 2 * CHANGES_KEPT {
        return;
    }
    let mut indices: Vec<u64> = latest.values().map(|origin| origin.index).collect();
    indices.sort_unstable();
    let first_kept = indices[indices.len() - CHANGES_KEPT];
    *forgotten = indices.into_iter().rfind(|index| *index < first_kept).unwrap_or(*forgotten);
    let kept = latest.iter().filter(|(_, origin)| origin.index >= first_kept);
    *latest = kept.map(|(item, origin)| (*item, *origin)).collect();
}

/// The items of a change of credentials, after it has been applied.
pub(super) fn changed<'a>(image: &Image, changes: &'a [CredentialChange]) -> Vec<AccessItem<'a>> {
    let removed = changes.iter().filter(|change| image.users.get(&change.user).is_none());
    let removed = removed.map(|change| AccessItem::Removal(&change.user));
    changes.iter().map(|change| AccessItem::Credentials(&change.user)).chain(removed).collect()
}
