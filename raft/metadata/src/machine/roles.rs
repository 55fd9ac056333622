//! AlterRoles.

use super::access::check_count;
use super::access_order::{self, AccessItem};
use super::store::CommandResult;
use crate::access::invalid;
use crate::command::{ProposalOrder, Rejection, Response};
use crate::image::{Delta, Image};
use crate::roles::{MAX_ROLE_MEMBER_BYTES, MAX_ROLE_MEMBERS, MAX_ROLES, RoleChange, RoleEdit, RoleMembers};
use rpds::RedBlackTreeMapSync as Map;
use std::sync::Arc;

type Roles = Map<Arc<str>, Arc<RoleMembers>>;

/// Creates, changes and removes roles. Either all changes apply or none.
pub(super) fn alter(
    image: &mut Image,
    changes: &[RoleChange],
    order: Option<&ProposalOrder>,
    delta: &mut Delta,
) -> CommandResult {
    check_count(changes.len())?;
    changes.iter().try_for_each(RoleChange::check)?;
    let mut roles = image.roles.clone();
    for change in changes {
        apply_change(&mut roles, change);
    }
    check_limits(&roles)?;
    image.roles = roles;
    image.access_changed_at = image.index;
    let mut items = Vec::new();
    for change in changes {
        items.push(AccessItem::Role(&change.role));
        if change.edit == RoleEdit::Delete {
            items.push(AccessItem::RoleRemoval(&change.role));
        }
        delta.roles.insert(change.role.clone());
    }
    access_order::record(image, order, items.into_iter());
    Ok(Response::Done)
}

fn apply_change(roles: &mut Roles, RoleChange { role, edit }: &RoleChange) {
    match edit {
        RoleEdit::Add(added) => {
            let mut members = roles.get(role).map(|members| (**members).clone()).unwrap_or_default();
            members.users.extend(added.users.iter().cloned());
            members.provider_groups.extend(added.provider_groups.iter().cloned());
            roles.insert_mut(role.clone(), Arc::new(members));
        }
        RoleEdit::Remove(removed) => {
            if let Some(members) = roles.get_mut(role).map(Arc::make_mut) {
                members.users.retain(|user| !removed.users.contains(user));
                members.provider_groups.retain(|group| !removed.provider_groups.contains(group));
            }
        }
        RoleEdit::Replace(members) => roles.insert_mut(role.clone(), Arc::new(members.clone())),
        RoleEdit::Delete => {
            roles.remove_mut(role);
        }
    }
}

fn check_limits(roles: &Roles) -> Result<(), Rejection> {
    if roles.size() > MAX_ROLES {
        return invalid(format!("a cluster has at most {MAX_ROLES} roles"));
    }
    let mut count = 0;
    let mut bytes = 0;
    for name in roles.values().flat_map(|members| members.names()) {
        count += 1;
        bytes += name.len();
    }
    if count > MAX_ROLE_MEMBERS || bytes > MAX_ROLE_MEMBER_BYTES {
        return invalid(format!(
            "all roles together have at most {MAX_ROLE_MEMBERS} members, with {MAX_ROLE_MEMBER_BYTES} bytes in their \
             names; name a provider's groups in place of single users"
        ));
    }
    Ok(())
}
