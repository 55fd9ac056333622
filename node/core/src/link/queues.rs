//! Decides on which side of a link the progress and the settings of a share group count.
//!
//! Workers with receipts are no members, so no event moves a share group from one side to the other. Each
//! partition is judged by its progress alone: a copy follows the other side, and progress that workers have made
//! locally gives way only to progress that is further, or to a reset in a mirror's primary. Either way records may come
//! again, but none is skipped.
//!
//! | Local progress | Action of the link |
//! |---|---|
//! | none, or a copy | copies it, capped at the local high watermark; resets too, and deletions until the topic opens |
//! | in a mirror, with another time of creation or reset than the primary's, or without some of its results | copies it with that time, or reports the members that keep it out |
//! | made locally, and behind the remote progress | copies it while the topic is a copy; in an open topic it may be a reset, and stays |
//! | made locally, with a higher start offset | raises the start offset in Kafka; a mirror sends nothing |
//! | begun locally above the remote start offset | reports it: neither side has finished the records in between |
//!
//! Nothing is copied to a topic to which a local member subscribes. A primary's progress waits for records as offsets
//! do. The first member, and a worker in a partition without progress, fetch the group first. They are refused while
//! the group is known to have remote progress that has not been copied.
//!
//! Settings come from a mirror's primary. They come from Kafka until the group runs on this cluster; then the keys that
//! are set locally are copied to Kafka, if it supports them. `cutover` and every comparison first make the pending
//! changes, so a switch takes the last acknowledgements along.

use super::catalog::settings::RemoteSettings;
use super::groups::common_end;
use strandline_metadata::Image;
use strandline_metadata::links::{LinkKind, LinkState};
use strandline_metadata::share::{GROUP_CONFIGS, GroupConfigs, ShareCopy, SharePosition};
use strandline_record::{Offset, TopicPartition};

/// The step that one group needs in one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Store this progress locally.
    Copy(ShareCopy),
    /// Local members keep out the primary's progress, which has begun anew or has finished other records.
    AwaitMembers,
    /// Remove the local copy of the progress.
    Remove,
    /// Raise the start offset in Kafka.
    Send { start: Offset, remote: Option<Offset> },
    /// The group began locally at `first`, so neither side has finished the records from `remote` up to it.
    /// Only an operator knows whether that was intended.
    Report { first: Offset, remote: Offset },
}

/// Compares a group's progress with the `remote` one, which was read after `image`. Kafka's is a start offset.
pub fn step(image: &Image, group: &str, tp: TopicPartition, remote: Option<&ShareCopy>) -> Option<Step> {
    let (link, topic) = image.links.of_topic(tp.topic)?;
    let end = common_end(image, tp);
    let remote = remote.map(|remote| remote.clone().cut(end));
    let Some(progress) = image.share_progress(group, tp) else { return remote.map(Step::Copy) };
    let local = progress.position();
    let is_mirror = link.kind == LinkKind::Strandline;
    let start = local.start_offset().min(end);
    let first = local.cursor.first.min(end);
    let sends = !is_mirror && link.way_back && topic.way_back && !progress.is_copied;
    // Local members hold locks on the progress that they have found.
    let name = &image.topics.get(&tp.topic)?.name;
    let is_free = image.share_group(group).is_none_or(|group| !group.subscribes_to(name));
    let Some(remote) = remote else {
        // Clearing out the old cluster after a cutover changes nothing locally.
        let removes = progress.is_copied && is_free && topic.state.pulls();
        return if removes {
            Some(Step::Remove)
        } else {
            sends.then_some(Step::Send { start, remote: None })
        };
    };
    let lacks_results = is_mirror && topic.state.pulls() && would_repeat(&local, &remote.position);
    if lacks_results || remote.is_unrelated_to(progress) {
        return Some(if is_free { Step::Copy(remote) } else { Step::AwaitMembers });
    }
    if progress.is_copied {
        return (is_free && remote.position != local).then_some(Step::Copy(remote));
    }
    // Progress from before a switch or the way back becomes a copy, so that it follows resets too.
    let remote_start = remote.position.start_offset();
    let is_former = topic.state == LinkState::Copying && progress.changed <= topic.changed;
    let adopts =
        if is_mirror { is_former || remote.position == local } else { is_former && remote_start == start };
    // In an open topic, a lower local progress may be a reset, which must last.
    if is_free && topic.state.pulls() && (adopts || is_further(&remote.position, &local)) {
        return Some(Step::Copy(remote));
    }
    if remote_start < first {
        return Some(Step::Report { first, remote: remote_start });
    }
    (sends && start > remote_start).then_some(Step::Send { start, remote: Some(remote_start) })
}

/// Whether workers at `local` could get a record that `remote` has finished.
fn would_repeat(local: &SharePosition, remote: &SharePosition) -> bool {
    if remote.cursor.next > local.cursor.next || remote.cursor.due > local.cursor.due {
        return true;
    }
    // A dead record is not delivered again, and in a mirror it stays open until the switch.
    let mut deliverable = local.open.iter().filter(|(_, state)| state.dead.is_none());
    deliverable.any(|(range, _)| first_not_open(remote, range.start) < range.end.min(remote.cursor.next))
}

/// The first offset from `from` on that is in none of the open ranges.
fn first_not_open(position: &SharePosition, from: Offset) -> Offset {
    let skipped = position.open.partition_point(|(open, _)| open.end <= from);
    let mut first = from;
    for (open, _) in &position.open[skipped..] {
        if open.start > first {
            break;
        }
        first = open.end;
    }
    first
}

fn is_further(one: &SharePosition, other: &SharePosition) -> bool {
    let open =
        |position: &SharePosition| position.open.iter().map(|(at, _)| at.end.0 - at.start.0).sum::<i64>();
    one.start_offset() > other.start_offset()
        || one.cursor.next > other.cursor.next
        || one.cursor.due > other.cursor.due
        || one.cursor == other.cursor && open(one) < open(other)
}

/// Returns the settings that make a group behave as in Kafka, whose brokers may have other defaults. Keys
/// that Kafka lacks keep their values.
pub fn settings_from_kafka(local: &GroupConfigs, remote: &RemoteSettings) -> GroupConfigs {
    let mut wanted = local.clone();
    for key in GROUP_CONFIGS.iter().filter(|key| key.is_kafka) {
        let Some(value) = remote.get(key.name) else { continue };
        if remote.own.contains(key.name) || value != key.default {
            wanted.insert(key.name.into(), value.into());
        } else {
            wanted.remove(key.name);
        }
    }
    wanted
}

/// Returns the keys that are set locally, and that Kafka has with another value.
pub fn settings_for_kafka(local: &GroupConfigs, remote: &RemoteSettings) -> GroupConfigs {
    let set = GROUP_CONFIGS.iter().filter(|key| key.is_kafka).filter_map(|key| local.get_key_value(key.name));
    let differing = set.filter(|(key, value)| remote.get(key).is_some_and(|remote| *remote != ***value));
    differing.map(|(key, value)| (key.clone(), value.clone())).collect()
}
