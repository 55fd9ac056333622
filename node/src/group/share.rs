//! Members of share groups (KIP-932): heartbeats and session time-outs.
//!
//! Every member gets all partitions of its topics in which the group has progress. So the assignment follows
//! from the image, each response repeats it, and a member keeps the epoch of its join. The coordinator
//! remembers only each member's last heartbeat, and a new one grants everybody a whole session.
//!
//! Locks divide the work, so an assignor would add only state. A lock names its member, and a node takes
//! acknowledgements without a share session, because sessions end with their node.

use super::consumer::HEARTBEAT_WAIT;
use super::{coordinates, coordinator};
use crate::context::Context;
use crate::env::metadata::PROPOSE_DEADLINE;
use crate::error::ServeError;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use strandline_core::group::GroupError;
use strandline_core::group::consumer::{JOIN_EPOCH, LEAVE_EPOCH};
use strandline_metadata::machine::check_group_id;
use strandline_metadata::share::{ShareGroupChange, ShareMember};
use strandline_metadata::{Command, Delta, GroupEpoch, Image, Partitions, Rejection};
use strandline_record::{PartitionId, TopicPartition};

/// Kafka's default of `group.share.max.size`.
const MAX_MEMBERS: usize = 200;
const MAX_MEMBER_ID_BYTES: usize = 255;
/// Maximum bytes of all names of a group's members.
const MAX_GROUP_BYTES: usize = 4 << 20;
/// Time for which a subscription waits until the leaders have saved its first progress.
const PROGRESS_WAIT: Duration = Duration::from_secs(1);
/// Heartbeat interval of a member that still lacks some of its partitions.
const INCOMPLETE_INTERVAL_MS: u32 = 500;
/// Time after which a member is sent for metadata once more. franz-go does not ask twice within 5 s.
const REMINDER_MS: u64 = 6_000;

/// A ShareGroupHeartbeat request. Fields that are `None` have not changed.
#[derive(Debug)]
pub struct ShareHeartbeat {
    pub group: Arc<str>,
    pub member: Arc<str>,
    /// The member's epoch, [`JOIN_EPOCH`] or [`LEAVE_EPOCH`].
    pub epoch: i32,
    pub client_id: Arc<str>,
    pub client_host: Arc<str>,
    pub rack: Option<Arc<str>>,
    pub topics: Option<BTreeSet<Arc<str>>>,
}

/// The response to a member that stays in its group.
#[derive(Debug)]
pub struct Membership {
    pub epoch: GroupEpoch,
    pub heartbeat_interval_ms: u32,
    pub assignment: Partitions,
    /// Whether its client should ask for metadata, see [`ShareMembers::needs_metadata`].
    pub needs_metadata: bool,
}

/// The new state of each changed member; `None` removes it.
type Changes = BTreeMap<Arc<str>, Option<Arc<ShareMember>>>;

/// The share groups that this node coordinates, as far as they have members or requests.
#[derive(Debug)]
pub struct ShareMembers {
    context: Arc<Context>,
    groups: Mutex<BTreeMap<Arc<str>, Sessions>>,
}

#[derive(Debug, Default)]
struct Sessions {
    /// Time of each member's last heartbeat, without this node's pauses.
    heard_ms: BTreeMap<Arc<str>, u64>,
    leaders: BTreeMap<Arc<str>, LastSeenLeaders>,
    /// Held during a change, because all but one of several concurrent proposals would be rejected.
    changing: Arc<tokio::sync::Mutex<()>>,
}

/// The leaders of a member's partitions at its last heartbeat.
#[derive(Debug, Default)]
struct LastSeenLeaders {
    /// The sum of their epochs.
    epochs: i64,
    reminder_ms: Option<u64>,
    /// Whether that heartbeat got a response. franz-go reports a connection that ends before its first one.
    got_response: bool,
}

impl ShareMembers {
    pub(super) fn new(context: Arc<Context>) -> Self {
        ShareMembers { context, groups: Mutex::default() }
    }

    /// Handles a heartbeat, after its change is committed. Returns `None` if the member has left.
    pub async fn heartbeat(&self, beat: &ShareHeartbeat) -> Result<Option<Membership>, ServeError> {
        check_share_ids(&beat.group, &beat.member)?;
        let mut image = self.context.image();
        self.check_coordinator(&image, &beat.group)?;
        let changing = {
            let mut groups = self.groups.lock();
            let sessions = groups.entry(beat.group.clone()).or_default();
            if let Some(heard_ms) = sessions.heard_ms.get_mut(&beat.member) {
                *heard_ms = self.context.clock.running_ms();
            }
            sessions.changing.clone()
        };
        // A refusal too needs the newest image: the member may have joined at the previous coordinator.
        if beat.epoch <= JOIN_EPOCH || !decide(&image, beat).is_ok_and(|changes| changes.is_empty()) {
            let late = || ServeError::ClusterNotReady("the group's change is not committed yet".to_owned());
            let committed = tokio::time::timeout(HEARTBEAT_WAIT, self.commit(beat, &changing)).await;
            image = committed.map_err(|_| late())??;
        }
        let Some(member) = member_of(&image, beat).cloned() else { return Ok(None) };
        let is_complete = |image: &Image| {
            subscribed(image, &member).all(|tp| image.share_progress(&beat.group, tp).is_some())
        };
        if beat.topics.is_some() {
            let mut images = self.context.metadata.images();
            let complete = async { while !is_complete(&images.changed().await.0) {} };
            // A later heartbeat brings the other partitions.
            let _ = tokio::time::timeout(PROGRESS_WAIT, complete).await;
            image = self.context.image();
        }
        let longest_ms = if is_complete(&image) { u32::MAX } else { INCOMPLETE_INTERVAL_MS };
        Ok(Some(Membership {
            epoch: member.epoch,
            heartbeat_interval_ms: image.share_settings(&beat.group).heartbeat_interval_ms.min(longest_ms),
            assignment: share_assignment(&image, &beat.group, &member),
            needs_metadata: beat.epoch > JOIN_EPOCH && self.needs_metadata(&image, beat, &member),
        }))
    }

    /// Whether a partition has just returned to the node from which the member holds records. A client that
    /// works on a job fetches nothing, and would drop the acknowledgement because of the leader in between.
    fn needs_metadata(&self, image: &Image, beat: &ShareHeartbeat, member: &ShareMember) -> bool {
        let partitions = subscribed(image, member).filter_map(|tp| image.partition(tp));
        let epochs: i64 = partitions.map(|agreed| i64::from(agreed.leader_epoch.0)).sum();
        let mut groups = self.groups.lock();
        let now_ms = self.context.now_ms();
        let Some(sessions) = groups.get_mut(&beat.group) else { return false };
        let seen = sessions.leaders.entry(beat.member.clone()).or_default();
        if !std::mem::replace(&mut seen.got_response, true) {
            return false;
        }
        if std::mem::replace(&mut seen.epochs, epochs) != epochs {
            seen.reminder_ms = Some(now_ms + REMINDER_MS);
        } else if seen.reminder_ms.take_if(|at_ms| *at_ms <= now_ms).is_none() {
            return false;
        }
        let mut held = image.inherited_locks(&beat.group, &beat.member).into_iter();
        let has_returned =
            held.any(|(tp, node)| image.partition(tp).is_some_and(|it| it.leader == Some(node)));
        seen.got_response = !has_returned;
        has_returned
    }

    /// Proposes the heartbeat's change until the newest image has it, and returns that image.
    async fn commit(
        &self,
        beat: &ShareHeartbeat,
        changing: &tokio::sync::Mutex<()>,
    ) -> Result<Arc<Image>, ServeError> {
        let _changing = changing.lock().await;
        loop {
            self.context.metadata.linearize().await?;
            let image = self.context.image();
            self.check_coordinator(&image, &beat.group)?;
            let changes = decide(&image, beat)?;
            if changes.is_empty() {
                return Ok(image);
            }
            let command = self.command(&image, &beat.group, changes);
            match self.context.metadata.propose(command, PROPOSE_DEADLINE).await {
                Ok(_)
                | Err(ServeError::Rejected(
                    Rejection::StaleGroupVersion(_) | Rejection::UnknownGroup | Rejection::Outdated { .. },
                )) => {}
                Err(error) => return Err(error),
            }
        }
    }

    fn check_coordinator(&self, image: &Image, group: &str) -> Result<(), ServeError> {
        let found = coordinator(&self.context, image, group);
        if found == Some(self.context.id) { Ok(()) } else { Err(ServeError::NotCoordinator(found)) }
    }

    fn command(&self, image: &Image, group: &Arc<str>, members: Changes) -> Command {
        let epoch = next_epoch(image, group);
        let changed_at_ms = self.context.clock.wall_ms();
        let change = ShareGroupChange { epoch, members, changed_at_ms, ..ShareGroupChange::default() };
        let expected = image.share_group(group).map(|group| group.version);
        let command = Command::AlterShareGroup { group: group.clone(), expected, change };
        image.coordinated(self.context.id, group, command)
    }

    /// Adopts groups before any request, so that members expire that died under the previous coordinator.
    pub(super) fn apply(&self, image: &Image, delta: &Delta) {
        if delta.full || !delta.brokers.is_empty() {
            self.adopt_all(image);
        } else {
            delta.groups.iter().for_each(|name| self.adopt(image, name));
        }
    }

    pub(super) fn adopt_all(&self, image: &Image) {
        image.share_groups.keys().for_each(|name| self.adopt(image, name));
    }

    fn adopt(&self, image: &Image, name: &Arc<str>) {
        let has_members = image.share_group(name).is_some_and(|group| !group.members.is_empty());
        if has_members && coordinates(&self.context, image, name) {
            self.groups.lock().entry(name.clone()).or_default();
        }
    }

    /// Removes members whose session has ended, and forgets groups that are empty or have moved.
    pub(super) fn tick(&self) {
        let mut groups = self.groups.lock();
        // Read under the lock, so that it is no older than the image from which a group was adopted.
        let image = self.context.image();
        let now_ms = self.context.clock.running_ms();
        groups.retain(|name, sessions| {
            let group = image.share_group(name).filter(|_| coordinates(&self.context, &image, name));
            let Some(group) = group.filter(|group| !group.members.is_empty()) else {
                sessions.heard_ms.clear();
                return Arc::strong_count(&sessions.changing) > 1;
            };
            sessions.heard_ms.retain(|id, _| group.members.contains_key(id));
            sessions.leaders.retain(|id, _| group.members.contains_key(id));
            let timeout_ms = u64::from(image.share_settings(name).session_timeout_ms);
            let mut is_silent =
                |id: &Arc<str>| *sessions.heard_ms.entry(id.clone()).or_insert(now_ms) + timeout_ms < now_ms;
            let silent: Changes =
                group.members.keys().filter(|id| is_silent(id)).map(|id| (id.clone(), None)).collect();
            if !silent.is_empty()
                && let Ok(changing) = sessions.changing.clone().try_lock_owned()
            {
                let command = self.command(&image, name, silent);
                let metadata = self.context.metadata.clone();
                crate::env::spawn(async move {
                    // After a failure, a later tick finds these members again.
                    let _ = metadata.propose(command, PROPOSE_DEADLINE).await;
                    drop(changing);
                });
            }
            true
        });
    }
}

/// Refuses a group id or a member id that is empty or too long.
pub fn check_share_ids(group: &str, member: &str) -> Result<(), ServeError> {
    check_group_id(group).map_err(ServeError::InvalidRequest)?;
    if member.is_empty() || member.len() > MAX_MEMBER_ID_BYTES {
        let why = format!("the member id has {} bytes; it needs 1 to {MAX_MEMBER_ID_BYTES}", member.len());
        return Err(ServeError::InvalidRequest(why));
    }
    Ok(())
}

/// Returns the partitions of a member.
pub fn share_assignment(image: &Image, group: &str, member: &ShareMember) -> Partitions {
    subscribed(image, member).filter(|tp| image.share_progress(group, *tp).is_some()).collect()
}

fn subscribed(image: &Image, member: &ShareMember) -> impl Iterator<Item = TopicPartition> {
    member.topics.iter().filter_map(|name| image.topic_by_name(name)).flat_map(|topic| {
        (0..topic.partitions).map(|number| TopicPartition { topic: topic.id, partition: PartitionId(number) })
    })
}

fn member_of<'a>(image: &'a Image, beat: &ShareHeartbeat) -> Option<&'a Arc<ShareMember>> {
    image.share_group(&beat.group)?.members.get(&beat.member)
}

fn next_epoch(image: &Image, group: &str) -> GroupEpoch {
    GroupEpoch(image.share_group(group).map_or(1, |group| group.epoch.0.saturating_add(1)))
}

/// Returns the changes that the image lacks for a heartbeat. A repeated heartbeat needs none.
fn decide(image: &Image, beat: &ShareHeartbeat) -> Result<Changes, ServeError> {
    image.check_not_consumer_group(&beat.group).map_err(ServeError::Rejected)?;
    let known = member_of(image, beat).map(|member| &**member);
    let refused = |error| Err(ServeError::Group(error));
    let invalid = |why| refused(GroupError::InvalidRequest(why));
    let mut member = match (beat.epoch, known) {
        (LEAVE_EPOCH, _) => return Ok(known.map(|_| (beat.member.clone(), None)).into_iter().collect()),
        (..LEAVE_EPOCH, _) => return invalid("the member epoch is below -1"),
        (JOIN_EPOCH, _) if beat.topics.as_ref().is_none_or(BTreeSet::is_empty) => {
            return invalid("a member that joins must subscribe to a topic");
        }
        (JOIN_EPOCH, _) => ShareMember {
            client_id: beat.client_id.clone(),
            client_host: beat.client_host.clone(),
            epoch: known.map_or_else(|| next_epoch(image, &beat.group), |known| known.epoch),
            ..ShareMember::default()
        },
        (_, None) => return refused(GroupError::UnknownMemberId),
        (epoch, Some(known)) if epoch != known.epoch.0 => return refused(GroupError::FencedMemberEpoch),
        (_, Some(known)) => known.clone(),
    };
    member.rack = beat.rack.clone().or(member.rack);
    member.topics = beat.topics.clone().unwrap_or(member.topics);
    if known == Some(&member) {
        return Ok(Changes::new());
    }
    let all = image.share_group(&beat.group).into_iter().flat_map(|group| &group.members);
    let others = all.filter(|(id, _)| **id != beat.member).map(|(_, other)| name_bytes(other));
    if others.clone().count() >= MAX_MEMBERS || others.sum::<usize>() + name_bytes(&member) > MAX_GROUP_BYTES
    {
        return refused(GroupError::GroupMaxSizeReached);
    }
    Ok([(beat.member.clone(), Some(Arc::new(member)))].into())
}

fn name_bytes(member: &ShareMember) -> usize {
    let names = member.topics.iter().chain(&member.rack).chain([&member.client_id, &member.client_host]);
    names.map(|name| name.len() + size_of::<Arc<str>>()).sum()
}
