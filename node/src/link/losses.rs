//! The losses of a link that no later comparison of log ends would show. Each is stored before the copy passes it, and
//! stays until an operator accepts it or the topic is copied anew.

use super::control::orders::set_topics;
use crate::context::Context;
use crate::env::metadata::PROPOSE_DEADLINE;
use crate::error::ServeError;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use strandline_metadata::links::{Link, LinkNote, LinkTopicChange, LinkedTopic, MAX_LINK_CHANGES, TopicMark};
use strandline_metadata::version::LINK_LOSSES_SINCE;
use strandline_metadata::{Command, Image};
use strandline_record::{Offset, TopicId, TopicPartition};

/// Stores that offsets were deleted before they were copied to this cluster, or `back`. A partition has one note for
/// each direction, which spans all such offsets. Before metadata version 8, only the nodes' counters have them.
pub async fn note_missed(
    context: &Context,
    tp: TopicPartition,
    offsets: Range<Offset>,
    back: bool,
) -> Result<(), ServeError> {
    let image = context.image();
    let linked = image.links.topic(tp.topic).filter(|_| image.metadata_version >= LINK_LOSSES_SINCE);
    let Some(link) = linked.map(|linked| linked.link.clone()) else { return Ok(()) };
    let mut span = offsets;
    let mut remove = Vec::new();
    for note in image.links.notes_of(&link) {
        if let LinkNote::Missed { topic, partition, from, to, is_back } = *note
            && (topic, partition, is_back) == (tp.topic, tp.partition, back)
        {
            span = span.start.min(from)..span.end.max(to);
            remove.push(note.clone());
        }
    }
    let TopicPartition { topic, partition } = tp;
    let add = vec![LinkNote::Missed { topic, partition, from: span.start, to: span.end, is_back: back }];
    if add != remove {
        context.metadata.propose(Command::AlterLinkNotes { link, add, remove }, PROPOSE_DEADLINE).await?;
    }
    Ok(())
}

/// Marks a copy that may have missed the deletion of keys.
pub async fn mark_stale_keys(context: &Context, topic: TopicId) -> Result<(), ServeError> {
    let image = context.image();
    let Some((link, linked)) = image.links.of_topic(topic).filter(|(_, linked)| linked.mark.is_none()) else {
        return Ok(());
    };
    let next = LinkedTopic { mark: Some(TopicMark::StaleKeys), ..LinkedTopic::clone(linked) };
    for command in set_topics(&image, link, vec![LinkTopicChange::new(topic, Some(next))]) {
        context.metadata.propose(command, PROPOSE_DEADLINE).await?;
    }
    let name = image.topics.get(&topic).map_or("", |topic| &topic.name);
    tracing::warn!(link = %link.name, topic = name, "{}", TopicMark::StaleKeys);
    Ok(())
}

/// Describes the missed offsets of each topic, each with whether the other cluster lacks them.
pub fn missed(image: &Image, link: &str) -> BTreeMap<TopicId, Vec<(bool, String)>> {
    let mut found: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for note in image.links.notes_of(link) {
        if let LinkNote::Missed { topic, partition, from, to, is_back } = *note {
            let number = partition.0;
            let last = to.0.saturating_sub(1);
            let way = if is_back { " back" } else { "" };
            let text = format!(
                "offsets between {from} and {last} of partition {number} were deleted before they were copied{way}"
            );
            found.entry(topic).or_default().push((is_back, text));
        }
    }
    found
}

/// Returns the commands that forget the losses of these topics.
pub fn accept(image: &Image, link: &Link, topics: &BTreeSet<TopicId>) -> Vec<Command> {
    let unmarked = topics.iter().filter_map(|id| {
        let linked = image.links.topic(*id).filter(|linked| linked.mark == Some(TopicMark::StaleKeys))?;
        Some(LinkTopicChange::new(*id, Some(LinkedTopic { mark: None, ..LinkedTopic::clone(linked) })))
    });
    let is_accepted =
        |note: &&LinkNote| matches!(note, LinkNote::Missed { topic, .. } if topics.contains(topic));
    let notes: Vec<_> = image.links.notes_of(&link.name).filter(is_accepted).cloned().collect();
    let mut commands = set_topics(image, link, unmarked.collect());
    commands.extend(notes.chunks(MAX_LINK_CHANGES).map(|some| Command::AlterLinkNotes {
        link: link.name.clone(),
        add: Vec::new(),
        remove: some.to_vec(),
    }));
    commands
}
