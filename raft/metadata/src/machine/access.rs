//! AlterCredentials, AlterAcls.

use super::access_order::{self, AccessItem};
use super::store::CommandResult;
use crate::access::{Acl, CredentialChange, MAX_ACCESS_CHANGES, MAX_ACLS, MAX_USERS, is_reserved};
use crate::command::{ProposalOrder, Rejection, Response};
use crate::image::{Delta, Image};
use std::sync::Arc;

/// Sets and removes credentials of users. Either all changes apply or none. A user without credentials is
/// removed. The cluster's secret is set once and never changes, so that every node may propose one.
pub(super) fn alter_credentials(
    image: &mut Image,
    changes: &[CredentialChange],
    order: Option<&ProposalOrder>,
    delta: &mut Delta,
) -> CommandResult {
    check_count(changes.len())?;
    changes.iter().try_for_each(CredentialChange::check)?;
    let mut users = image.users.clone();
    for CredentialChange { user, mechanism, credential } in changes {
        if is_reserved(user) && (credential.is_none() || users.contains_key(user)) {
            return Err(Rejection::Invalid(format!("the name {user} is reserved")));
        }
        let mut credentials = users.get(user).map(|known| (**known).clone()).unwrap_or_default();
        match credential {
            Some(credential) => credentials.insert(*mechanism, credential.clone()),
            None => credentials.remove(mechanism),
        };
        match credentials.is_empty() {
            true => drop(users.remove_mut(user)),
            false => users.insert_mut(user.clone(), Arc::new(credentials)),
        }
    }
    if users.size() > MAX_USERS {
        return Err(Rejection::Invalid(format!("a cluster has at most {MAX_USERS} users")));
    }
    image.users = users;
    // The name now belongs to whoever has the password.
    for change in changes.iter().filter(|change| change.credential.is_some()) {
        super::sessions::end_of_user(image, &change.user, delta);
    }
    image.access_changed_at = image.index;
    let changed = access_order::changed(image, changes);
    access_order::record(image, order, changed.into_iter());
    delta.users.extend(changes.iter().map(|change| change.user.clone()));
    Ok(Response::Done)
}

/// Adds and removes access rules. Adding a present rule or removing a missing one has no effect.
pub(super) fn alter_acls(
    image: &mut Image,
    add: &[Acl],
    remove: &[Acl],
    order: Option<&ProposalOrder>,
    delta: &mut Delta,
) -> CommandResult {
    check_count(add.len() + remove.len())?;
    add.iter().try_for_each(|acl| acl.check_in(image.metadata_version))?;
    let mut acls = image.acls.clone();
    for acl in remove {
        acls.remove_mut(acl);
    }
    for acl in add {
        acls.insert_mut(acl.clone());
    }
    if acls.size() > MAX_ACLS {
        return Err(Rejection::Invalid(format!("a cluster has at most {MAX_ACLS} ACLs")));
    }
    image.acls = acls;
    image.access_changed_at = image.index;
    access_order::record(image, order, add.iter().chain(remove).map(AccessItem::Rule));
    delta.acls = true;
    Ok(Response::Done)
}

pub(super) fn check_count(changes: usize) -> Result<(), Rejection> {
    if changes > MAX_ACCESS_CHANGES {
        return Err(Rejection::Invalid(format!("at most {MAX_ACCESS_CHANGES} changes at once")));
    }
    Ok(())
}
