//! The open side of a link between two Strandline clusters. It sends nothing: it adds its topics to the link, and
//! watches the copy, so that its status says what a loss of this cluster would cost.
//!
//! New topics of the primary join the link at once, so that its status counts them. A mirror adds its own only when it
//! becomes the primary.

use super::{orders, partitions_of};
use crate::env::clock::every;
use crate::env::metadata::PROPOSE_DEADLINE;
use crate::error::ServeError;
use crate::link::Links;
use crate::link::catalog::{give_way, hand_over, selects, some_of};
use crate::link::pull::records::compare_response;
use crate::link::remote::{Isolation, LATEST, Remote, RemoteError};
use crate::partition::{CopyEnds, Partition, ReadUpTo};
use futures::future::join_all;
use kafka_protocol::error::ResponseError;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use strandline_core::link::catalog::follows_access;
use strandline_core::link::watch::CopyWatch;
use strandline_metadata::links::{Link, LinkNote, LinkRole, LinkState, LinkTopicChange, LinkedTopic};
use strandline_metadata::version::LINK_ROLES_SINCE;
use strandline_metadata::{Command, Image};
use strandline_record::{LeaderEpoch, Offset, TopicPartition};
use strandline_wire::v1;

/// Interval between two questions for the ends of the copy, and between two looks for new topics.
const INTERVAL: Duration = Duration::from_millis(500);
/// Partitions whose last records are compared at once.
const COMPARED_AT_ONCE: usize = 16;
/// Source of the problem with topics that cannot join the link, in the tracker.
const PROBLEM: &str = "topics of other links";

/// Adds the new topics of a primary to its link; the mirror copies only such topics. Only the metadata leader does.
pub async fn adopt_topics(links: &Links, name: &Arc<str>) {
    let mut interval = every(INTERVAL);
    loop {
        interval.tick().await;
        let image = links.context.image();
        let link = image
            .links
            .get(name)
            .filter(|link| links.context.raft.is_leader() && !follows_access(&image, link));
        links.tracker.set_problem(name, PROBLEM, link.and_then(|link| left_out(&image, link)));
        let Some(link) = link else { continue };
        // Without a role, this may be a new mirror, which must not offer the topics that it had before.
        let is_primary = image.links.role(name) == Some(LinkRole::Primary);
        let created_from_ms = if is_primary { i64::MIN } else { link.created_at_ms };
        for command in adoptions(&image, link, created_from_ms, links.context.clock.wall_ms()) {
            if let Err(error) = links.context.metadata.propose_as_leader(command, PROPOSE_DEADLINE).await {
                tracing::debug!(link = %name, %error, "cannot add new topics to the link yet");
            }
        }
    }
}

/// Returns the commands that give a link without topics its role, and a primary its topics.
pub fn begin(image: &Image, link: &Link, is_primary: bool, wall_ms: i64) -> Vec<Command> {
    let note =
        |is_primary| vec![LinkNote::Role(if is_primary { LinkRole::Primary } else { LinkRole::Mirror })];
    let mut commands = if is_primary { adoptions(image, link, i64::MIN, wall_ms) } else { Vec::new() };
    if image.metadata_version >= LINK_ROLES_SINCE {
        commands.push(Command::AlterLinkNotes {
            link: link.name.clone(),
            add: note(is_primary),
            remove: note(!is_primary),
        });
    }
    commands
}

/// Copies the other cluster's newest changes before a switch opens copies. It also does so before they begin to close,
/// so that an obstacle ends the switch while clients can still write.
pub async fn prepare_steps(links: &Links, request: &v1::StepMirrorRequest) -> Result<(), ServeError> {
    let image = adopt_last_topics(links, request).await?;
    let link = orders::find(&image, &request.link)?;
    let releases = |step: &v1::MirrorStep| {
        let linked = orders::member(&image, link, &step.topic);
        step.state() == v1::LinkTopicState::Copying
            && linked.is_ok_and(|(_, linked)| {
                linked.state == LinkState::Returning && linked.changed == step.version
            })
    };
    if request.steps.iter().any(releases) {
        give_way(links, &link.name, image.index).await;
    }
    let takes_over = |step: &&v1::MirrorStep| {
        matches!(step.state(), v1::LinkTopicState::Closing | v1::LinkTopicState::Open)
            && !step.promoted
            && image.topic_by_name(&step.topic).is_some_and(|topic| image.links.pulls(topic.id))
    };
    let topics: Vec<String> =
        request.steps.iter().filter(takes_over).map(|step| step.topic.clone()).collect();
    if topics.is_empty() {
        return Ok(());
    }
    hand_over(links, link, &topics).await.map_err(ServeError::LinkRefused)
}

/// Adds the newest topics of a primary that is about to become the mirror, which would keep them for itself. Returns the
/// newest image.
async fn adopt_last_topics(links: &Links, request: &v1::StepMirrorRequest) -> Result<Arc<Image>, ServeError> {
    let image = links.newest_image().await?;
    let link = orders::find(&image, &request.link)?;
    let copies = request.steps.iter().any(|step| step.state() == v1::LinkTopicState::Copying);
    if !copies || image.links.role(&link.name) != Some(LinkRole::Primary) {
        return Ok(image);
    }
    for command in adoptions(&image, link, i64::MIN, links.context.clock.wall_ms()) {
        // The step is repeated if `adopt_topics` comes first.
        links.context.metadata.propose(command, PROPOSE_DEADLINE).await?;
    }
    links.newest_image().await
}

/// Names the selected topics that get no copy, because a topic belongs to one link only.
fn left_out(image: &Image, link: &Link) -> Option<String> {
    let others = image.links.iter().filter(|other| other.name != link.name);
    let taken = others.flat_map(|other| image.links.topics_of(&other.name));
    let taken = taken.filter_map(|(id, _)| image.topics.get(&id)).map(|topic| &*topic.name);
    let names: Vec<&str> = taken.filter(|name| selects(link, name)).collect();
    (!names.is_empty()).then(|| {
        format!(
            "topics of another link are not mirrored ({}); finish that link and repeat `strandline mirror start`, or \
             exclude them",
            some_of(&names)
        )
    })
}

/// Returns the commands that add the selected topics without a link to this one, as open topics.
fn adoptions(image: &Image, link: &Link, created_from_ms: i64, wall_ms: i64) -> Vec<Command> {
    let open = LinkedTopic::new(link, None, LinkState::Open, wall_ms);
    let new = image.topics.values().filter(|topic| image.links.topic(topic.id).is_none());
    let new = new.filter(|topic| selects(link, &topic.name) && topic.created_at_ms >= created_from_ms);
    orders::set_topics(
        image,
        link,
        new.map(|topic| LinkTopicChange::new(topic.id, Some(open.clone()))).collect(),
    )
}

/// A partition that this node leads, and whose topic does not pull.
struct WatchedPartition {
    partition: Arc<Partition>,
    epoch: LeaderEpoch,
    state: LinkState,
    copy: CopyWatch,
}

/// Follows the ends of the remote copy.
pub async fn watch_copy(links: &Links, name: &str) {
    let mut interval = every(INTERVAL);
    let mut watched = Vec::new();
    loop {
        interval.tick().await;
        let image = links.context.image();
        watched = renew(links, &image, name, watched);
        let Some(link) = image.links.get(name).filter(|_| !watched.is_empty()) else { continue };
        let remote = links.remotes.get(link);
        drop(image);
        let keys: Vec<_> = watched.iter().map(WatchedPartition::key).collect();
        let listed = remote.list_offsets(&keys, LATEST, Isolation::Uncommitted).await;
        let now_ms = links.context.now_ms();
        for (one, end) in watched.iter_mut().zip(listed) {
            match (end, one.ends()) {
                (Ok(end), Some(ends)) => one.copy.listed(Offset(end.offset), ends.log_end, now_ms),
                (Ok(_), None) => {}
                (Err(RemoteError::Code(ResponseError::UnknownTopicOrPartition)), _) => {
                    one.copy.failed("the other cluster has no copy yet".to_owned());
                }
                (Err(error), _) => one.copy.failed(error.to_string()),
            }
        }
        compare_tails(links, &remote, &mut watched).await;
        watched.iter().for_each(|one| one.report(links));
    }
}

/// Returns the partitions to watch now, with what is known of them, and notes their high watermarks.
fn renew(links: &Links, image: &Image, link: &str, before: Vec<WatchedPartition>) -> Vec<WatchedPartition> {
    let mut known: BTreeMap<(TopicPartition, LeaderEpoch), CopyWatch> =
        before.into_iter().map(|one| ((one.partition.tp(), one.epoch), one.copy)).collect();
    let open = image.links.topics_of(link).filter(|(_, linked)| !linked.state.pulls());
    let watch = |tp| {
        let now_ms = links.context.now_ms();
        let partition = links.broker.partition(tp)?;
        let ends = partition.copy_ends().ok()?;
        let epoch = ends.leader_epoch;
        let state = ends.link_state.filter(|state| !state.pulls())?;
        let mut copy = known.remove(&(tp, epoch)).unwrap_or_default();
        if ends.is_settled {
            copy.acknowledged_locally(ends.high_watermark, now_ms);
        }
        Some(WatchedPartition { partition, epoch, state, copy })
    };
    open.flat_map(|(id, _)| partitions_of(image, id)).filter_map(watch).collect()
}

/// Compares the last records of the copies that are due, those that have waited longest first, for about one interval.
async fn compare_tails(links: &Links, remote: &Remote, watched: &mut [WatchedPartition]) {
    let began_ms = links.context.now_ms();
    let mut due: Vec<_> = watched.iter_mut().filter(|one| one.copy.to_compare(began_ms).is_some()).collect();
    due.sort_by_key(|one| one.copy.compared_at_ms());
    for some in due.chunks_mut(COMPARED_AT_ONCE) {
        let mut comparisons = Vec::new();
        for one in some {
            comparisons.push(one.compare_tail(links, remote));
        }
        join_all(comparisons).await;
        if links.context.now_ms() - began_ms >= INTERVAL.as_millis() as u64 {
            return;
        }
    }
}

impl WatchedPartition {
    fn key(&self) -> (&str, i32) {
        (self.partition.topic(), self.partition.tp().partition.0)
    }

    fn ends(&self) -> Option<CopyEnds> {
        self.partition.copy_ends().ok().filter(|ends| ends.leader_epoch == self.epoch)
    }

    async fn compare_tail(&mut self, links: &Links, remote: &Remote) {
        let now_ms = links.context.now_ms();
        let Some((end, ends)) = self.copy.to_compare(now_ms).zip(self.ends()) else { return };
        let result = match end > ends.log_start {
            true => self.differs_at(links, remote, Offset(end.0 - 1)).await,
            false => Ok(false),
        };
        match result {
            Ok(differs) => self.copy.compared(differs, now_ms),
            Err(why) => self.copy.failed(why),
        }
    }

    async fn differs_at(&self, links: &Links, remote: &Remote, offset: Offset) -> Result<bool, String> {
        let (topic, number) = self.key();
        let data = match remote.fetch(topic, number, offset.0, 1, Isolation::Committed).await {
            // The remote log is empty.
            Err(RemoteError::Code(ResponseError::OffsetOutOfRange)) => return Ok(false),
            fetched => fetched.map_err(|error| error.to_string())?,
        };
        let compared = async {
            let own = self.partition.read_for_copy(self.epoch, offset, 1, ReadUpTo::LogEnd).await?;
            compare_response(&links.context, self.partition.tp().topic, own, data, Vec::new(), None).await
        };
        Ok(compared.await.map_err(|error| error.to_string())?.comparison.difference.is_some())
    }

    fn report(&self, links: &Links) {
        let copy = &self.copy;
        let now_ms = links.context.now_ms();
        links.tracker.update(self.partition.tp(), self.epoch, self.state, |progress| {
            progress.joined = copy.is_joined();
            if copy.safe_end().zip(progress.remote_end).is_some_and(|(end, before)| end < before) {
                progress.complete_at_ms = None;
            }
            progress.remote_end = copy.safe_end().or(progress.remote_end);
            progress.complete_at_ms = progress.complete_at_ms.max(copy.complete_at_ms().map(|ms| ms as i64));
            progress.waiting = copy.failure().map(str::to_owned);
            progress.stopped = copy.has_diverged(now_ms).then(|| {
                "the other cluster has records that this one has not; if both are open, run `strandline mirror rejoin` \
                 on the one that was replaced"
                    .to_owned()
            });
        });
    }
}
