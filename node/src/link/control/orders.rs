//! An operator's orders. Each is decided on the newest image, and decided again if that has changed meanwhile.

use super::{mirror, settings};
use crate::env::metadata::PROPOSE_DEADLINE;
use crate::error::ServeError;
use crate::link::catalog::selects;
use crate::link::groups::queues;
use crate::link::remote::{Metadata, Remote};
use crate::link::{Links, compare, losses};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use strandline_metadata::links::{
    Link, LinkKind, LinkNote, LinkRejection, LinkState, LinkTopicChange, LinkedTopic, MAX_LINK_CHANGES,
    TopicMark,
};
use strandline_metadata::version::LINKS_SINCE;
use strandline_metadata::{Command, Image, Rejection, Response, Topic};
use strandline_record::{LeaderEpoch, Offset, PartitionId};
use strandline_wire::v1;
use uuid::Uuid;

/// Attempts of an order whose link or topics keep changing.
const ATTEMPTS: usize = 8;
/// Time for the other cluster to do its part of an order. Below the SDK's time-out for a request.
const REMOTE_DEADLINE: Duration = Duration::from_secs(8);
/// Interval between checks whether that part is done.
const POLL: Duration = Duration::from_millis(100);
/// Longest quiet time of a cutover.
const QUIET_MAX_MS: u64 = 24 * 3_600_000;

/// A topic with its place in a link.
type LinkMember<'a> = (&'a Arc<Topic>, &'a Arc<LinkedTopic>);

impl Links {
    /// Returns the newest image, if it can have links.
    pub async fn newest_image(&self) -> Result<Arc<Image>, ServeError> {
        self.context.metadata.linearize().await?;
        let image = self.context.image();
        if image.metadata_version < LINKS_SINCE {
            return Err(ServeError::LinksUnavailable);
        }
        Ok(image)
    }

    /// Creates a link or replaces its settings, once the other cluster has responded.
    pub async fn start_link(&self, request: v1::StartLinkRequest) -> Result<(), ServeError> {
        let wanted = Link { cluster_id: request.cluster_id.into(), ..settings::parse(request.settings)? };
        self.newest_image().await?;
        let cluster_id = ask_metadata(&self.remotes.unshared(&wanted), &[]).await?.cluster_id;
        let wanted =
            Link { cluster_id: cluster_id.into(), created_at_ms: self.context.clock.wall_ms(), ..wanted };
        self.decide(|image| {
            let link = match image.links.get(&wanted.name).map(Arc::as_ref) {
                None => wanted.clone(),
                Some(&Link { paused, quiet_ms, fence, way_back, producer, created_at_ms, .. }) => {
                    Link { paused, quiet_ms, fence, way_back, producer, created_at_ms, ..wanted.clone() }
                }
            };
            let was_listed = image
                .links
                .get(&link.name)
                .is_some_and(|known| known.is_listed && known.topics == link.topics);
            // A primary's topics are its own.
            let link = Link {
                is_listed: was_listed || request.is_primary && link.kind == LinkKind::Strandline,
                ..link
            };
            let is_empty = image.links.topics_of(&link.name).next().is_none();
            if link.kind == LinkKind::Strandline && is_empty {
                let topics = mirror::begin(image, &link, request.is_primary, wanted.created_at_ms);
                // One entry, so that the primary never looks like a mirror that has no topics yet.
                let commands = put(image, link).into_iter().chain(topics).collect();
                return Ok((vec![Command::Batch(commands)], ()));
            }
            Ok((put(image, link).into_iter().collect(), ()))
        })
        .await
    }

    pub async fn change_link(&self, request: &v1::ChangeLinkRequest) -> Result<(), ServeError> {
        self.decide(|image| {
            let link = find(image, &request.link)?;
            let paused = request.paused.unwrap_or(link.paused);
            let rate = request.bytes_per_second.map_or(link.rate, settings::rate);
            Ok((put(image, Link { paused, rate, ..Link::clone(link) }).into_iter().collect(), ()))
        })
        .await
    }

    /// Returns the topics whose state has changed.
    pub async fn cut_over(self: &Arc<Self>, request: &v1::CutoverRequest) -> Result<Vec<String>, ServeError> {
        if request.quiet_ms.is_some_and(|quiet_ms| quiet_ms > QUIET_MAX_MS) {
            return Err(ServeError::InvalidRequest(
                "the quiet time of a cutover is at most a day".to_owned(),
            ));
        }
        let lacks_topics = |image: &Image| {
            request.topics.is_empty()
                && find_running_move(image, &request.link).is_ok_and(|link| !link.is_listed)
        };
        self.wait_while(lacks_topics).await;
        let closing = about_to_close(&*self.newest_image().await?, request)?;
        if !closing.is_empty() {
            let checked = queues::check_cutover(self, &request.link, &closing).await;
            checked.map_err(|why| refused(format!("the cutover has not begun, because {why}")))?;
        }
        let wall_ms = self.context.clock.wall_ms();
        self.decide(|image| {
            let link = find_running_move(image, &request.link)?;
            if lacks_topics(image) {
                return Err(refused(format!(
                    "link '{}' has not listed the topics of the other cluster yet; try again, or name the topics",
                    link.name
                )));
            }
            let mut changes = Vec::new();
            let mut moved = Vec::new();
            for (topic, linked) in movable(image, link, &request.topics)? {
                // An open topic cannot get its reverse replication again: the records in between may be gone.
                let way_back = !request.no_way_back && (linked.state.pulls() || linked.way_back);
                let next = match linked.state {
                    LinkState::Copying => linked.in_state(LinkState::Closing, wall_ms),
                    LinkState::Returning => linked.in_state(LinkState::Open, wall_ms),
                    LinkState::Closing | LinkState::Open => LinkedTopic::clone(linked),
                };
                if linked.state.pulls() {
                    check_not_stopped(topic, linked)?;
                }
                moved.extend((next.state != linked.state).then(|| topic.name.to_string()));
                let next = LinkedTopic { way_back, ..next };
                changes.extend((next != **linked).then(|| LinkTopicChange::new(topic.id, Some(next))));
            }
            // Until then, a cutover that waits for a fence which cannot be set can go on without.
            let has_opened = image.links.topics_of(&link.name).any(|(_, topic)| !topic.state.pulls());
            let options = Link {
                quiet_ms: request.quiet_ms.unwrap_or(link.quiet_ms),
                fence: !request.no_fence && (request.fence || link.fence && has_opened),
                way_back: !request.no_way_back || link.way_back && !request.topics.is_empty(),
                ..Link::clone(link)
            };
            Ok((put(image, options).into_iter().chain(set_topics(image, link, changes)).collect(), moved))
        })
        .await
    }

    /// Returns the topics whose state has changed.
    pub async fn go_back(&self, request: &v1::GoBackRequest) -> Result<Vec<String>, ServeError> {
        let wall_ms = self.context.clock.wall_ms();
        self.decide(|image| {
            let link = find_running_move(image, &request.link)?;
            let mut changes = Vec::new();
            let mut moved = Vec::new();
            for (topic, linked) in movable(image, link, &request.topics)? {
                let state = match linked.state {
                    LinkState::Copying | LinkState::Returning => continue,
                    LinkState::Closing => LinkState::Copying,
                    LinkState::Open if image.links.pushes(topic.id) => {
                        check_not_stopped(topic, linked).map(|()| LinkState::Returning)?
                    }
                    LinkState::Open => {
                        return Err(refused(format!(
                            "topic '{}' has no reverse replication, so the other cluster lacks its newest records; name the \
                             other topics",
                            topic.name
                        )));
                    }
                };
                moved.push(topic.name.to_string());
                changes.push(LinkTopicChange::new(topic.id, Some(linked.in_state(state, wall_ms))));
            }
            Ok((set_topics(image, link, changes), moved))
        })
        .await
    }

    pub async fn step_mirror(&self, request: &v1::StepMirrorRequest) -> Result<(), ServeError> {
        mirror::prepare_steps(self, request).await?;
        let wall_ms = self.context.clock.wall_ms();
        self.decide(|image| {
            let link = find(image, &request.link)?;
            if link.kind != LinkKind::Strandline {
                return Err(refused(format!("link '{}' is no mirror; use `strandline migrate`", link.name)));
            }
            let changes = request.steps.iter().map(|step| mirror_change(image, link, step, wall_ms));
            Ok((set_topics(image, link, changes.collect::<Result<_, _>>()?), ()))
        })
        .await
    }

    pub async fn skip_batch(&self, request: &v1::SkipBatchRequest) -> Result<(), ServeError> {
        if request.offset < 0 {
            return Err(ServeError::InvalidRequest(format!("the offset {} is negative", request.offset)));
        }
        self.decide(|image| {
            let link = find(image, &request.link)?;
            let (topic, linked) = member(image, link, &request.topic)?;
            check_partition(topic, request.partition)?;
            if !linked.state.pulls() {
                return Err(refused(format!("topic '{}' is {}, not copying", topic.name, linked.state)));
            }
            let mut next = LinkedTopic::clone(linked);
            next.skipped.insert((PartitionId(request.partition), Offset(request.offset)));
            Ok((set_topics(image, link, vec![LinkTopicChange::new(topic.id, Some(next))]), ()))
        })
        .await
    }

    /// Deletes copies, which the catalog then creates anew.
    pub async fn copy_again(&self, request: &v1::CopyAgainRequest) -> Result<(), ServeError> {
        if request.topics.is_empty() {
            return Err(ServeError::InvalidRequest("name the topics to copy again".to_owned()));
        }
        let image = self.newest_image().await?;
        let link = find(&image, &request.link)?;
        if let Some(command) = crate::link::catalog::revive(&image, link, &request.topics) {
            return self.propose_all(vec![command]).await;
        }
        let names: Vec<&str> =
            members(&image, link, &request.topics)?.iter().map(|(t, _)| &*t.name).collect();
        let remote_metadata = ask_metadata(&self.remotes.get(link), &names).await?;
        if let Some(name) = names.iter().find(|name| !remote_metadata.topics.contains_key(**name)) {
            return Err(refused(format!(
                "the other cluster does not show topic '{name}'; the copy here stays"
            )));
        }
        if let Some(name) = names.iter().find(|name| !selects(link, name)) {
            return Err(refused(format!("the link no longer selects topic '{name}'; the copy here stays")));
        }
        self.decide(|image| {
            let link = find(image, &request.link)?;
            let mut topics = BTreeSet::new();
            for (topic, linked) in members(image, link, &request.topics)? {
                if linked.state != LinkState::Copying {
                    return Err(refused(format!("topic '{}' is {}, not copying", topic.name, linked.state)));
                }
                topics.insert(topic.id);
            }
            Ok((vec![Command::DeleteLinkedTopics { topics, seen: image.index }], ()))
        })
        .await
    }

    pub async fn accept_losses(&self, request: &v1::AcceptLossesRequest) -> Result<(), ServeError> {
        self.decide(|image| {
            let link = find(image, &request.link)?;
            let topics = match request.topics.is_empty() {
                true => image.links.topics_of(&link.name).map(|(id, _)| id).collect(),
                false => members(image, link, &request.topics)?.iter().map(|(topic, _)| topic.id).collect(),
            };
            Ok((losses::accept(image, link, &topics), ()))
        })
        .await
    }

    pub async fn finish_link(self: &Arc<Self>, request: &v1::FinishLinkRequest) -> Result<(), ServeError> {
        let finishable = |image: &Image| {
            let link = find(image, &request.link)?.clone();
            let closed = movable(image, &link, &[])?.into_iter().find(|(_, t)| t.state != LinkState::Open);
            match closed.filter(|_| !request.force) {
                None => Ok(link),
                Some((topic, linked)) => Err(refused(format!(
                    "topic '{}' is {}, so it may lack records; open it first, or use --force to keep it as it is",
                    topic.name, linked.state
                ))),
            }
        };
        let image = self.newest_image().await?;
        let link = finishable(&image)?;
        // The old cluster is shut down next. A primary needs nothing from its mirror, which may be gone.
        if link.kind == LinkKind::Kafka && !request.force {
            let reasons = compare::reasons_to_keep_remote(self, &image, &link).await;
            if !reasons.is_empty() {
                let named = crate::link::catalog::some_of(&reasons);
                return Err(refused(format!(
                    "the move is not complete: {named}; --force ends it all the same"
                )));
            }
        }
        // The tasks that made remote changes undo them once the link no longer asks for them.
        let name = self
            .decide(|image| {
                let link = finishable(image)?;
                let plain = Link { fence: false, hold_deletes: false, ..Link::clone(&link) };
                Ok((put(image, plain).into_iter().collect(), link.name.clone()))
            })
            .await?;
        self.wait_while(|image| remote_change(image, &name).is_some()).await;
        self.decide(|image| {
            let link = finishable(image)?;
            if let Some(change) = remote_change(image, &link.name) {
                if !request.force {
                    return Err(refused(format!(
                        "{change} is still in place on the other cluster; try again when that responds, or use --force \
                         to leave it"
                    )));
                }
                tracing::warn!(link = %link.name, "{change} stays in place on the other cluster");
            }
            let leaving = image.links.topics_of(&link.name).map(|(id, _)| LinkTopicChange::new(id, None));
            let mut commands = set_topics(image, &link, leaving.collect());
            commands.push(Command::DeleteLink { name: link.name.clone(), seen: image.index });
            // One entry, so that no task adds a topic in between.
            Ok((vec![Command::Batch(commands)], ()))
        })
        .await
    }

    /// Waits while the image meets a condition, for at most [`REMOTE_DEADLINE`].
    async fn wait_while(&self, holds: impl Fn(&Image) -> bool) {
        let until = tokio::time::Instant::now() + REMOTE_DEADLINE;
        while holds(&self.context.image()) && tokio::time::Instant::now() < until {
            tokio::time::sleep(POLL).await;
        }
    }

    /// Proposes the commands that `decide` returns for the newest image, one after the other.
    async fn decide<T>(
        &self,
        decide: impl Fn(&Image) -> Result<(Vec<Command>, T), ServeError>,
    ) -> Result<T, ServeError> {
        for _ in 0..ATTEMPTS {
            let (commands, result) = decide(&*self.newest_image().await?)?;
            match self.propose_all(commands).await {
                // The second: a topic has joined a link that was to end.
                Err(ServeError::Rejected(
                    Rejection::Outdated { .. } | Rejection::Link(LinkRejection::HasTopics { .. }),
                )) => {}
                done => return done.map(|()| result),
            }
        }
        Err(ServeError::ClusterNotReady("the link keeps changing; try again".to_owned()))
    }

    async fn propose_all(&self, commands: Vec<Command>) -> Result<(), ServeError> {
        for command in commands {
            let response = self.context.metadata.propose(command, PROPOSE_DEADLINE).await?;
            let Response::Batch(parts) = response else { continue };
            for part in parts {
                if let Response::Rejected(rejection) = part {
                    return Err(ServeError::Rejected(rejection));
                }
            }
        }
        if let Err(error) = self.context.metadata.linearize().await {
            tracing::debug!(%error, "this node may not show the change that it has just made yet");
        }
        Ok(())
    }
}

/// The topics that a cutover would close. Empty if it also ends a `back`, which nothing may hold up.
fn about_to_close(image: &Image, request: &v1::CutoverRequest) -> Result<Vec<String>, ServeError> {
    let mut names = Vec::new();
    for (topic, linked) in movable(image, find_running_move(image, &request.link)?, &request.topics)? {
        match linked.state {
            LinkState::Copying => names.push(topic.name.to_string()),
            LinkState::Returning => return Ok(Vec::new()),
            LinkState::Closing | LinkState::Open => {}
        }
    }
    Ok(names)
}

fn mirror_change(
    image: &Image,
    link: &Link,
    step: &v1::MirrorStep,
    wall_ms: i64,
) -> Result<LinkTopicChange, ServeError> {
    let (topic, linked) = member(image, link, &step.topic)?;
    if linked.changed != step.version {
        return Err(refused(format!("topic '{}' has changed meanwhile", topic.name)));
    }
    let state = settings::parse_state(step.state)?;
    let mut next =
        if state == linked.state { LinkedTopic::clone(linked) } else { linked.in_state(state, wall_ms) };
    if state.pulls() != linked.state.pulls() {
        // These were about copying from the other side's earlier history.
        (next.since_ms, next.skipped) = (None, BTreeSet::new());
        next.mark = next.mark.filter(|mark| *mark == TopicMark::StaleKeys);
    }
    if !step.topic_id_there.is_empty() {
        let id = Uuid::from_slice(&step.topic_id_there);
        next.remote_id =
            Some(id.map_err(|_| ServeError::InvalidRequest("a topic id has 16 bytes".to_owned()))?);
    }
    let ends: Vec<Offset> = step.ends.iter().copied().map(Offset).collect();
    match (linked.state, state) {
        (LinkState::Open, LinkState::Open) => next.is_promoted = step.promoted,
        (_, LinkState::Open) => {
            (next.opened_at, next.handed_over_at, next.is_promoted) = (ends, Vec::new(), step.promoted);
        }
        (LinkState::Open | LinkState::Returning, LinkState::Copying) => {
            (next.handed_over_at, next.is_promoted) = (ends, false);
        }
        _ => {}
    }
    let leader_epochs = step.leader_epochs.iter().copied().map(LeaderEpoch).collect();
    Ok(LinkTopicChange { topic: topic.id, next: Some(next), leader_epochs })
}

/// Returns the named link, or the only one for an empty name.
pub fn find<'a>(image: &'a Image, name: &str) -> Result<&'a Arc<Link>, ServeError> {
    if !name.is_empty() {
        return Ok(image.links.find(name)?);
    }
    match image.links.iter().collect::<Vec<_>>()[..] {
        [] => Err(refused("the cluster has no link".to_owned())),
        [only] => Ok(only),
        ref all => {
            let names: Vec<&str> = all.iter().map(|link| &*link.name).collect();
            Err(refused(format!("the cluster has several links; name one of {}", names.join(", "))))
        }
    }
}

/// Like [`find`], for a link to Kafka that is not paused.
fn find_running_move<'a>(image: &'a Image, name: &str) -> Result<&'a Arc<Link>, ServeError> {
    match find(image, name)? {
        link if link.kind != LinkKind::Kafka => {
            Err(refused(format!("link '{}' is a mirror; use `strandline mirror switch`", link.name)))
        }
        link if link.paused => Err(refused(format!("link '{}' is paused; resume it first", link.name))),
        link => Ok(link),
    }
}

/// Returns a topic of the link.
pub fn member<'a>(image: &'a Image, link: &Link, name: &str) -> Result<LinkMember<'a>, ServeError> {
    let found = image.topic_by_name(name).and_then(|topic| Some((topic, image.links.topic(topic.id)?)));
    let found = found.filter(|(_, linked)| linked.link == link.name);
    found.ok_or_else(|| refused(format!("topic '{name}' does not belong to link '{}'", link.name)))
}

fn members<'a>(image: &'a Image, link: &Link, names: &[String]) -> Result<Vec<LinkMember<'a>>, ServeError> {
    names.iter().collect::<BTreeSet<_>>().into_iter().map(|name| member(image, link, name)).collect()
}

/// Returns the named topics, or else all of the link that still exist remotely, in the order of their names.
fn movable<'a>(
    image: &'a Image,
    link: &'a Link,
    names: &[String],
) -> Result<Vec<LinkMember<'a>>, ServeError> {
    if !names.is_empty() {
        return members(image, link, names);
    }
    let alive =
        image.links.topics_of(&link.name).filter(|(_, linked)| linked.mark != Some(TopicMark::Deleted));
    let mut all: Vec<LinkMember> =
        alive.filter_map(|(id, linked)| Some((image.topics.get(&id)?, linked))).collect();
    all.sort_by(|(a, _), (b, _)| a.name.cmp(&b.name));
    Ok(all)
}

pub fn check_partition(topic: &Topic, partition: i32) -> Result<(), ServeError> {
    if (0..topic.partitions).contains(&partition) {
        return Ok(());
    }
    Err(refused(format!("topic '{}' has no partition {partition}", topic.name)))
}

fn check_not_stopped(topic: &Topic, linked: &LinkedTopic) -> Result<(), ServeError> {
    match linked.mark.as_ref().filter(|_| linked.is_stopped()) {
        Some(mark) => Err(refused(format!("topic '{}' has stopped: {mark}", topic.name))),
        None => Ok(()),
    }
}

/// Describes a change on the other cluster that has not been undone.
fn remote_change(image: &Image, link: &str) -> Option<String> {
    image.links.notes_of(link).find_map(|note| match note {
        LinkNote::Fence { topic } => Some(format!("the ACL that denies writes to topic '{topic}'")),
        LinkNote::HeldDeletes { topic, .. } => {
            Some(format!("the raised delete.retention.ms of topic '{topic}'"))
        }
        _ => None,
    })
}

/// Returns the command that stores a link, unless the image has it so.
fn put(image: &Image, link: Link) -> Option<Command> {
    let known = image.links.get(&link.name);
    let link = Link { changed: known.map_or(0, |known| known.changed), ..link };
    known
        .is_none_or(|known| **known != link)
        .then(|| Command::PutLink { link: Box::new(link), seen: image.index })
}

/// Returns the commands for changes that were decided on `image`.
pub fn set_topics(image: &Image, link: &Link, changes: Vec<LinkTopicChange>) -> Vec<Command> {
    let command = |some: &[LinkTopicChange]| Command::SetLinkTopics {
        link: link.name.clone(),
        changes: some.to_vec(),
        seen: image.index,
    };
    changes.chunks(MAX_LINK_CHANGES).map(command).collect()
}

async fn ask_metadata(remote: &Remote, topics: &[&str]) -> Result<Metadata, ServeError> {
    match tokio::time::timeout(REMOTE_DEADLINE, remote.metadata(Some(topics))).await {
        Ok(response) => response.map_err(|error| refused(error.to_string())),
        Err(_) => Err(refused(format!("the other cluster has not responded within {REMOTE_DEADLINE:?}"))),
    }
}

fn refused(why: String) -> ServeError {
    ServeError::LinkRefused(why)
}
