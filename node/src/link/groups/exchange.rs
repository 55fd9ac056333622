//! One pass of copying groups' offsets from the remote cluster, or of sending them to it.

use super::gate::OffsetGate;
use super::{remote_offsets, requests};
use crate::controller::log_ends::ask_sizes;
use crate::error::ServeError;
use crate::link::Links;
use crate::link::remote::{Isolation, LATEST, Remote, RemoteError};
use futures::future::{BoxFuture, join_all};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use strandline_core::link::groups::{Merge, MergeContext, NoteChanges, OffsetCopy, has_run_here};
use strandline_metadata::links::{Link, LinkKind, LinkRejection};
use strandline_metadata::{Command, Image, Rejection};
use strandline_record::{BrokerId, Offset, TopicPartition};

/// Time limit for one step of one group, so that a coordinator that is down delays the others little.
pub const STEP_DEADLINE: Duration = Duration::from_secs(3);
/// Most offsets in one proposal or commit.
const OFFSETS_PER_STEP: usize = 1000;
/// Most groups in one request, and most whose proposals are under way at once.
pub const GROUPS_AT_ONCE: usize = 256;

/// Reason why a group's offsets are not the same on both sides.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SyncError {
    #[error("the copy of its topics has not reached its offsets")]
    Behind,
    #[error(
        "one of its offsets cannot be copied yet: the partition has no leader here, or a transaction is open there"
    )]
    Missing,
    #[error(
        "its offsets wait until the copy of {topic}-{partition} has the records that were written before them"
    )]
    AwaitsRecords { topic: String, partition: usize },
    #[error(
        "it has committed other offsets on the other cluster since it moved here; the link leaves them as they are"
    )]
    RemoteIsNewer,
    #[error(
        "it was set back here; the link does not lower the offsets that it has committed on the other cluster"
    )]
    SetBack,
    #[error("it has members on both clusters, so each side keeps its own offsets; stop it on one of them")]
    MembersOnBoth,
    #[error("it has moved here, but has members on the other cluster, so each side keeps its own offsets")]
    RemoteMembers,
    #[error("the other cluster did not respond in time")]
    NoResponse,
    #[error(transparent)]
    Remote(#[from] RemoteError),
    #[error(transparent)]
    Local(#[from] ServeError),
}

/// The occasion of a comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Remote members are counted only for the groups that have run locally.
    Follow,
    /// Remote members are counted for all groups.
    Count,
    /// The group moves to this cluster, and waits for remote transactions.
    Arrive,
    /// An operator returns the group.
    Return,
}

/// One group on both sides.
pub struct Comparison {
    pub group: Arc<str>,
    pub merge: Merge,
    /// Can be stored only if [`Exchange::may_copy`].
    pub copy: OffsetCopy,
    pub remote_members: Option<u32>,
}

impl Comparison {
    pub fn has_remote_members(&self) -> bool {
        self.remote_members.is_some_and(|members| members > 0)
    }
}

/// A link, as one image shows it.
pub struct Exchange<'a> {
    pub links: &'a Arc<Links>,
    pub remote: Arc<Remote>,
    /// Taken before anything is read remotely, so that `apply` can refuse offsets that are older than those it has.
    pub image: Arc<Image>,
    pub link: Arc<Link>,
}

impl<'a> Exchange<'a> {
    pub fn new(links: &'a Arc<Links>, link: &str) -> Result<Self, LinkRejection> {
        let image = links.context.image();
        let link = image.links.find(link)?.clone();
        Ok(Exchange { links, remote: links.remotes.get(&link), image, link })
    }

    /// Reads at most [`GROUPS_AT_ONCE`] remote groups, and compares them. The results are in their order.
    pub fn compare<'b>(
        &'b self,
        groups: &'b [Arc<str>],
        purpose: Purpose,
    ) -> BoxFuture<'b, Vec<Result<Comparison, SyncError>>> {
        Box::pin(async move {
            let Exchange { remote, image, link, .. } = self;
            let mut counted = groups.to_vec();
            counted.retain(|group| purpose == Purpose::Count || has_run_here(image, link, group));
            let (mut offsets, mut members) = futures::join!(
                remote_offsets::read(self, groups, purpose),
                requests::members(remote, &counted)
            );
            let compare = |group: &Arc<str>| {
                let remote_offsets = offsets.remove(group).ok_or(SyncError::NoResponse)??;
                let remote_members = members.remove(group).and_then(Result::ok);
                let circumstances = MergeContext {
                    has_remote_members: remote_members > Some(0),
                    is_ordered: purpose == Purpose::Return,
                };
                let merge = Merge::plan(image, link, group, &remote_offsets, circumstances);
                let copy = OffsetCopy::plan(image, link, group, &remote_offsets).without_kept(&merge);
                Ok(Comparison { group: group.clone(), merge, copy, remote_members })
            };
            groups.iter().map(compare).collect()
        })
    }

    /// Whether the group takes offsets from the remote cluster, once [`Exchange::record`] has stored the comparison.
    pub fn may_copy(&self, Comparison { group, merge, .. }: &Comparison) -> bool {
        merge.has_left
            || !(self.image.links.runs_here(&self.link.name, group) || self.image.is_group_in_use(group))
    }

    /// Stores a comparison, and the side on which the group runs.
    pub async fn record(&self, Comparison { group, merge, .. }: &Comparison) -> Result<(), ServeError> {
        // First, because the notes protect the offsets that the group has committed locally.
        self.alter_notes(merge.note_changes()).await?;
        if merge.has_left {
            self.move_group(group, false).await?;
            tracing::info!(link = %self.link.name, %group, "the group runs on the other cluster again");
        }
        Ok(())
    }

    pub async fn alter_notes(&self, mut changes: NoteChanges) -> Result<(), ServeError> {
        while changes != NoteChanges::default() {
            let add = changes.add.split_off(changes.add.len().saturating_sub(OFFSETS_PER_STEP));
            let remove = changes.remove.split_off(changes.remove.len().saturating_sub(OFFSETS_PER_STEP));
            let command = Command::AlterLinkNotes { link: self.link.name.clone(), add, remove };
            self.links.context.metadata.propose(command, STEP_DEADLINE).await?;
        }
        Ok(())
    }

    /// Copies offsets from the remote cluster, as far as the local records allow. The results are in the order of
    /// `copies`.
    pub fn copy<'b>(
        &'b self,
        gate: &'b mut OffsetGate,
        copies: &'b mut [(Arc<str>, OffsetCopy)],
    ) -> BoxFuture<'b, Vec<Result<(), SyncError>>> {
        Box::pin(async move {
            let mut waits = Ok(());
            // The topics of a link to Kafka open only when they have every record.
            if self.link.kind == LinkKind::Strandline {
                waits = gate.limit(self, copies).await;
            }
            let advancing: BTreeSet<_> = copies.iter().flat_map(|(_, copy)| copy.advancing()).collect();
            let ends = self.local_ends(advancing).await;
            let mut outcomes = Vec::new();
            for part in copies.chunks_mut(GROUPS_AT_ONCE) {
                let stores: Vec<_> =
                    part.iter_mut().map(|(group, copy)| self.store(group, copy, &ends)).collect();
                outcomes.extend(join_all(stores).await);
            }
            let explain = |outcome| {
                if outcome == Err(SyncError::Behind) { waits.clone().and(outcome) } else { outcome }
            };
            outcomes.into_iter().map(explain).collect()
        })
    }

    /// A partition as the other cluster names it.
    pub fn name_of(&self, tp: TopicPartition) -> (&str, i32) {
        (self.image.topics.get(&tp.topic).map_or("", |topic| &topic.name), tp.partition.0)
    }

    /// The remote high watermarks, in the order of the partitions.
    pub async fn remote_ends(&self, partitions: &[TopicPartition]) -> Vec<Result<Offset, SyncError>> {
        let names: Vec<_> = partitions.iter().map(|tp| self.name_of(*tp)).collect();
        let ends = self.remote.list_offsets(&names, LATEST, Isolation::Uncommitted);
        match tokio::time::timeout(STEP_DEADLINE, ends).await {
            Ok(ends) => ends.into_iter().map(|end| Ok(Offset(end?.offset))).collect(),
            Err(_) => vec![Err(SyncError::NoResponse); partitions.len()],
        }
    }

    /// Asks the leaders for their high watermarks.
    pub async fn local_ends(&self, partitions: BTreeSet<TopicPartition>) -> BTreeMap<TopicPartition, Offset> {
        let mut by_leader: BTreeMap<BrokerId, Vec<TopicPartition>> = BTreeMap::new();
        for tp in partitions {
            if let Some(leader) = self.image.partition(tp).and_then(|partition| partition.leader) {
                by_leader.entry(leader).or_default().push(tp);
            }
        }
        let sizes = ask_sizes(&self.links.context, &self.image, &by_leader).await;
        // A leader that has yet to cut its log reports the old end.
        let cut = |tp| self.image.links.rewind(tp).map_or(Offset(i64::MAX), |rewind| rewind.offset);
        sizes.into_iter().map(|((tp, _), size)| (tp, size.high_watermark.min(cut(tp)))).collect()
    }

    async fn store(
        &self,
        group: &Arc<str>,
        copy: &mut OffsetCopy,
        ends: &BTreeMap<TopicPartition, Offset>,
    ) -> Result<(), SyncError> {
        copy.limit(|tp| ends.get(&tp).copied());
        let offsets = copy.offsets(self.links.context.clock.wall_ms());
        for part in offsets.chunks(OFFSETS_PER_STEP) {
            let link = self.link.name.clone();
            let group = group.clone();
            let seen = copy.seen;
            let command = Command::CopyOffsets { link, group, offsets: part.to_vec(), seen };
            match self.links.context.metadata.propose(command, STEP_DEADLINE).await {
                Err(ServeError::Rejected(Rejection::Outdated { .. })) => {
                    copy.is_complete = false;
                    break;
                }
                proposed => proposed?,
            };
        }
        if copy.lacks_offset {
            return Err(SyncError::Missing);
        }
        if copy.is_complete { Ok(()) } else { Err(SyncError::Behind) }
    }

    /// Sends the offsets whose newest commits were made locally, and notes that in the comparison.
    pub async fn send(&self, compared: &mut Comparison) -> Result<(), SyncError> {
        if compared.has_remote_members() {
            return if self.may_copy(compared) {
                Ok(())
            } else {
                Err(self.remote_members_error(&compared.group))
            };
        }
        let Comparison { group, merge, .. } = compared;
        let changed: Vec<_> = merge.sends.keys().copied().collect();
        let mut outcome = if merge.held.is_empty() { Ok(()) } else { Err(SyncError::SetBack) };
        for part in changed.chunks(OFFSETS_PER_STEP) {
            let mut partitions = Vec::new();
            let mut offsets = Vec::new();
            for (tp, end) in part.iter().zip(self.remote_ends(part).await) {
                // A consumer that starts above the remote end resets its position, and may skip records.
                let Ok(end) = end.map_err(|why| outcome = Err(why)) else { continue };
                let (position, replaced) = &merge.sends[tp];
                if end < position.offset {
                    outcome = outcome.and(Err(SyncError::Behind));
                }
                // An end that is too low, as at a new leader, must not take the group back.
                if end >= position.offset || end > *replaced {
                    let (name, number) = self.name_of(*tp);
                    partitions.push(*tp);
                    offsets.push((name, number, position.clone().at_most(end)));
                }
            }
            if offsets.is_empty() {
                continue;
            }
            let results = in_time(requests::commit(&self.remote, group, &offsets)).await?;
            for ((tp, (.., position)), result) in partitions.into_iter().zip(offsets).zip(results) {
                match result {
                    Ok(()) => merge.sent(tp, position.offset),
                    Err(error) if requests::has_members(&error) => {
                        return Err(self.remote_members_error(group));
                    }
                    Err(error) => outcome = Err(error.into()),
                }
            }
        }
        outcome
    }

    /// The problem of a group that runs locally and has remote members.
    fn remote_members_error(&self, group: &Arc<str>) -> SyncError {
        if self.image.is_group_in_use(group) { SyncError::MembersOnBoth } else { SyncError::RemoteMembers }
    }

    /// Agrees on the side on which a group runs.
    pub async fn move_group(&self, group: &Arc<str>, is_local: bool) -> Result<(), ServeError> {
        let link = self.link.name.clone();
        let moved = vec![group.clone()];
        let (local, remote) = if is_local { (moved, Vec::new()) } else { (Vec::new(), moved) };
        self.links
            .context
            .metadata
            .propose(Command::SetLinkGroups { link, here: local, there: remote }, STEP_DEADLINE)
            .await
            .map(drop)
    }
}

/// Limits a request to the other cluster to [`STEP_DEADLINE`].
pub async fn in_time<T>(call: impl Future<Output = Result<T, RemoteError>>) -> Result<T, SyncError> {
    Ok(tokio::time::timeout(STEP_DEADLINE, call).await.map_err(|_| SyncError::NoResponse)??)
}
