//! The commands about links. [`Command`](crate::Command) documents their preconditions.
//!
//! PutLink, DeleteLink and AlterLinkNotes are here.

mod follow;
mod groups;
mod rewinds;
mod schemas;
mod topics;

pub(super) use follow::follow;
pub(super) use groups::{copy_offsets, expire_groups, set_groups};
pub(super) use rewinds::{end_rewind, rewind};
pub(super) use schemas::check_own_registry;
pub(super) use topics::{check_pulls, check_same_copy, create_topic, refuse_copy, remove_topic, set_topics};

use super::store::CommandResult;
use crate::command::{Rejection, Response};
use crate::image::{Delta, Image};
use crate::links::{Link, LinkNote, LinkRejection, LinkRole, MAX_LINK_CHANGES, MAX_LINKS, MAX_NOTES};
use std::sync::Arc;

pub(super) fn put(image: &mut Image, link: &Link, seen: u64, delta: &mut Delta) -> CommandResult {
    link.check()?;
    if let Some(before) = image.links.get(&link.name) {
        check_seen(before.changed, seen)?;
        if (before.kind, &before.cluster_id) != (link.kind, &link.cluster_id) {
            return Err(LinkRejection::OtherCluster(link.name.clone()).into());
        }
    } else {
        check_seen(image.links.removed_at, seen)?;
        if let Some(other) = image.links.iter().find(|other| other.cluster_id == link.cluster_id) {
            return Err(LinkRejection::ClusterLinked(other.name.clone()).into());
        }
        if image.links.by_name.size() >= MAX_LINKS {
            return Err(Rejection::Invalid(format!("a cluster has at most {MAX_LINKS} links")));
        }
    }
    let next = Link { changed: image.index, ..link.clone() };
    image.links.by_name.insert_mut(link.name.clone(), Arc::new(next));
    delta.links.links.insert(link.name.clone());
    Ok(Response::Done)
}

pub(super) fn delete(image: &mut Image, name: &Arc<str>, seen: u64, delta: &mut Delta) -> CommandResult {
    check_seen(image.links.find(name)?.changed, seen)?;
    let topics = image.links.topics_of(name).count() as u64;
    if topics > 0 {
        return Err(LinkRejection::HasTopics { link: name.clone(), topics }.into());
    }
    if image.links.stored_role(name) == Some(LinkRole::Mirror) {
        schemas::skip_ids(image, name, delta);
    }
    groups::remove_all(image, name, delta);
    delta.links.notes.extend(image.links.notes_of(name).map(|note| (name.clone(), note.clone())));
    image.links.notes.remove_mut(name);
    image.links.by_name.remove_mut(name);
    image.links.removed_at = image.index;
    delta.links.links.insert(name.clone());
    Ok(Response::Done)
}

pub(super) fn alter_notes(
    image: &mut Image,
    link: &Arc<str>,
    (add, remove): (&[LinkNote], &[LinkNote]),
    delta: &mut Delta,
) -> CommandResult {
    image.links.find(link)?;
    check_count(add.len() + remove.len())?;
    add.iter().try_for_each(LinkNote::check)?;
    let mut next = image.links.clone();
    remove.iter().for_each(|note| next.set_note(link, note, false));
    add.iter().for_each(|note| next.set_note(link, note, true));
    if next.notes.get(link).is_some_and(|notes| notes.size() > MAX_NOTES) {
        return Err(Rejection::Invalid(format!("a link keeps track of at most {MAX_NOTES} changes")));
    }
    let is_changed = |note: &&LinkNote| next.has_note(link, note) != image.links.has_note(link, note);
    let changed = add.iter().chain(remove).filter(is_changed);
    delta.links.notes.extend(changed.map(|note| (link.clone(), note.clone())));
    image.links = next;
    Ok(Response::Done)
}

fn set_note(image: &mut Image, link: &Arc<str>, note: LinkNote, is_present: bool, delta: &mut Delta) {
    if image.links.has_note(link, &note) != is_present {
        image.links.set_note(link, &note, is_present);
        delta.links.notes.insert((link.clone(), note));
    }
}

/// Pauses every link, for a cluster that continues from an old copy of its metadata. A topic may have opened since, and
/// copying would cut the records that clients have written.
pub fn pause_all_links(image: &mut Image) {
    for link in image.links.clone().iter() {
        let paused = Link { paused: true, changed: image.index, ..Link::clone(link) };
        image.links.by_name.insert_mut(link.name.clone(), Arc::new(paused));
    }
}

/// Rejects a command whose proposer had not seen the change at index `changed`.
fn check_seen(changed: u64, seen: u64) -> Result<(), Rejection> {
    if changed > seen { Err(Rejection::Outdated { seen, changed }) } else { Ok(()) }
}

fn check_count(changes: usize) -> Result<(), Rejection> {
    if changes > MAX_LINK_CHANGES {
        return Err(Rejection::Invalid(format!("at most {MAX_LINK_CHANGES} changes of a link at once")));
    }
    Ok(())
}
