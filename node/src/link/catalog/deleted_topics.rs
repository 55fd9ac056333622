//! Open topics that were deleted in one cluster and still exist in the other one. The deletion leaves a note, so that
//! the topic is not taken for a new one.

use super::walk::Walk;
use super::{Failure, Round, topics};
use crate::link::remote::Metadata;
use kafka_protocol::error::ResponseError::UnknownTopicOrPartition;
use strandline_metadata::links::{Link, LinkNote, LinkRole, LinkState, LinkedTopic, TopicMark};
use strandline_metadata::{Command, Image};

/// Most notes that one round removes.
const NOTES_PER_ROUND: usize = 500;

/// Removes the notes of topics that are gone on the remote cluster too. A mirror keeps none, because it follows its
/// primary.
pub(super) async fn forget(round: &Round<'_>, remote_metadata: &Metadata) -> Result<(), Failure> {
    let link = &round.link.name;
    let is_mirror = round.image.links.role(link) == Some(LinkRole::Mirror);
    let mut remove = Vec::new();
    let mut missing = Vec::new();
    for note in round.image.links.notes_of(link) {
        let LinkNote::DeletedHere { topic, id_there: remote_id } = note else { continue };
        let found = remote_metadata.topics.get(&**topic);
        if is_mirror
            || found.and_then(|found| found.id.zip(*remote_id)).is_some_and(|(id, known)| id != known)
        {
            remove.push(note.clone());
        } else if found.is_none() && missing.len() < NOTES_PER_ROUND {
            missing.push((&**topic, note));
        }
    }
    let names: Vec<&str> = missing.iter().map(|(name, _)| *name).collect();
    let witnesses = topics::ask_witnesses(round, remote_metadata, &names).await;
    for (name, note) in missing {
        let agrees = |witness: &Metadata| witness.failed.get(name) == Some(&UnknownTopicOrPartition);
        remove.extend((!witnesses.is_empty() && witnesses.iter().all(agrees)).then(|| note.clone()));
    }
    remove.truncate(NOTES_PER_ROUND);
    if !remove.is_empty() {
        round.propose(Command::AlterLinkNotes { link: link.clone(), add: Vec::new(), remove }).await?;
    }
    Ok(())
}

/// Returns the command after which these topics are copied again, if all of them were deleted locally.
pub fn revive(image: &Image, link: &Link, names: &[String]) -> Option<Command> {
    let note_of = |name: &String| {
        let is_own =
            |note: &&LinkNote| matches!(note, LinkNote::DeletedHere { topic, .. } if **topic == **name);
        let notes: Vec<_> = image.links.notes_of(&link.name).filter(is_own).cloned().collect();
        (!notes.is_empty() && image.topic_by_name(name).is_none()).then_some(notes)
    };
    let remove = names.iter().map(note_of).collect::<Option<Vec<_>>>()?.concat();
    Some(Command::AlterLinkNotes { link: link.name.clone(), add: Vec::new(), remove })
}

/// Closes the topics of a former primary that were deleted in the promoted cluster. They end like any copy of a deleted
/// topic. That takes two rounds, because their transactions must end first.
pub(super) async fn close(walk: &Walk<'_>, remote_metadata: &Metadata) -> Result<(), Failure> {
    let Some(side) = walk.remote.as_ref().filter(|_| walk.follows()) else { return Ok(()) };
    let round = &walk.round;
    let wall_ms = walk.round.context.env.wall_clock_ms();
    let all: Vec<_> = round.topics().collect();
    for (topic, linked) in all {
        let note = LinkNote::DeletedHere { topic: topic.name.clone(), id_there: Some(topic.id.0) };
        if linked.state.pulls()
            || !side.notes.contains(&note)
            || remote_metadata.topics.contains_key(&*topic.name)
        {
            continue;
        }
        let state = if linked.state == LinkState::Open { LinkState::Returning } else { LinkState::Copying };
        let next = LinkedTopic { mark: Some(TopicMark::Deleted), ..linked.in_state(state, wall_ms) };
        round.set_topic(topic.id, next).await?;
        tracing::warn!(link = %round.link.name, topic = %topic.name, "the topic was deleted in the primary, and is {state} now");
    }
    Ok(())
}
