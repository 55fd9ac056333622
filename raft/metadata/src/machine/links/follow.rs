//! FollowLink, and the rules that change a link's role.

use super::{alter_notes, check_seen, groups, schemas, set_note};
use crate::command::Response;
use crate::image::{Delta, Image};
use crate::links::{Link, LinkChange, LinkNote, LinkRole, LinkState, LinkTopicChange, Links};
use crate::machine::store::CommandResult;
use crate::machine::{access, quotas, roles, share};
use std::sync::Arc;

pub(in crate::machine) fn follow(
    image: &mut Image,
    link: &Arc<str>,
    change: &LinkChange,
    seen: u64,
    delta: &mut Delta,
) -> CommandResult {
    let turned = image.links.topics_of(link).filter(|(_, topic)| topic.state != LinkState::Copying);
    check_seen(turned.map(|(_, topic)| topic.changed).fold(image.links.find(link)?.changed, u64::max), seen)?;
    match change {
        LinkChange::Role(role) => {
            set_role(image, link, *role, delta);
            Ok(Response::Done)
        }
        LinkChange::Notes { add, remove } => alter_notes(image, link, (add, remove), delta),
        LinkChange::Rules { add, remove } => access::alter_acls(image, add, remove, None, delta),
        LinkChange::Users(changes) => access::alter_credentials(image, changes, None, delta),
        LinkChange::AccessRoles(changes) => roles::alter(image, changes, None, delta),
        LinkChange::Quota { entity, changes } => quotas::alter(image, entity, changes, delta),
        LinkChange::GroupConfigs { group, configs } => {
            let present = image.group_configs.get(group).into_iter().flat_map(|present| present.keys());
            let unset = present.filter(|key| !configs.contains_key(*key)).cloned().collect();
            share::alter_configs(image, group, configs, &unset, delta)
        }
        LinkChange::ShareProgress { group, changes, now_ms } => {
            groups::copy_progress(image, (link, group), changes, seen, *now_ms, delta)
        }
        LinkChange::Schemas { steps, max_bytes } => {
            schemas::copy(image, link, steps, seen, *max_bytes, delta)
        }
    }
}

/// Changes the role if `changes`, which were applied to `before`, have turned the last topic.
pub(super) fn turn_role(
    image: &mut Image,
    before: &Links,
    link: &Arc<str>,
    changes: &[LinkTopicChange],
    delta: &mut Delta,
) {
    let turned = changes.iter().filter_map(|change| {
        let pulled = before.state(change.topic)?.pulls();
        change.next.as_ref().filter(|next| next.state.pulls() != pulled)
    });
    let (closed, opened): (Vec<_>, Vec<_>) = turned.partition(|next| next.state.pulls());
    if !opened.is_empty() && image.links.count_copies(link) == 0 {
        if before.role(link) == Some(LinkRole::Mirror) && opened.iter().any(|next| next.is_promoted) {
            schemas::skip_ids(image, link, delta);
        }
        set_role(image, link, LinkRole::Primary, delta);
    } else if !closed.is_empty() && image.links.count_origins(link) == 0 {
        set_role(image, link, LinkRole::Mirror, delta);
    }
}

/// Completes a promotion of some topics after the last copy was deleted.
pub(super) fn complete_promotion(image: &mut Image, link: &Arc<str>, delta: &mut Delta) {
    if image.links.stored_role(link) == Some(LinkRole::Mirror)
        && image.links.count_copies(link) == 0
        && image.links.topics_of(link).any(|(_, topic)| topic.is_promoted)
    {
        schemas::skip_ids(image, link, delta);
        set_role(image, link, LinkRole::Primary, delta);
    }
}

fn set_role(image: &mut Image, name: &Arc<str>, role: LinkRole, delta: &mut Delta) {
    let Some(link) = image.links.get(name).filter(|_| image.links.stored_role(name) != Some(role)) else {
        return;
    };
    // Commands that were decided in the other role are outdated now.
    let link = Arc::new(Link { changed: image.index, ..Link::clone(link) });
    image.links.by_name.insert_mut(name.clone(), link);
    delta.links.links.insert(name.clone());
    for one in [LinkRole::Primary, LinkRole::Mirror] {
        set_note(image, name, LinkNote::Role(one), one == role, delta);
    }
}
