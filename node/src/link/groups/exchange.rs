//! One pass of copying groups' offsets here, or of sending them there.

use super::there;
use crate::context::Context;
use crate::controller::log_ends::ask_sizes;
use crate::error::ServeError;
use crate::link::Links;
use crate::link::remote::{Isolation, LATEST, Remote, RemoteError};
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use strandline_core::link::groups::{OffsetCopy, Positions, offsets_to_send};
use strandline_metadata::links::{Link, LinkRejection};
use strandline_metadata::{Command, Image, Rejection};
use strandline_record::{BrokerId, Offset, TopicPartition};

/// Time limit for one step of one group, so that a coordinator that is down delays the others little.
const STEP_DEADLINE: Duration = Duration::from_secs(3);
/// Most offsets in one proposal or commit.
const OFFSETS_PER_STEP: usize = 1000;

/// Reason why a group's offsets are not the same on both sides.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unequal {
    #[error("the copy of its topics has not reached its offsets")]
    Behind,
    #[error(
        "one of its offsets cannot be copied yet: the partition has no leader here, or a transaction is open there"
    )]
    Missing,
    #[error("it has members on both clusters, so each side keeps its own offsets; stop it on one of them")]
    MembersOnBoth,
    #[error("it has moved here, but has members on the other cluster, so each side keeps its own offsets")]
    MembersThere,
    #[error("the other cluster did not answer in time")]
    NoAnswer,
    #[error(transparent)]
    Remote(#[from] RemoteError),
    #[error(transparent)]
    Here(#[from] ServeError),
}

/// A link, as one image shows it.
pub struct Exchange<'a> {
    context: &'a Context,
    pub remote: Arc<Remote>,
    /// Taken before anything is read there, so that `apply` can refuse offsets that are older than those it has.
    pub image: Arc<Image>,
    pub link: Arc<Link>,
}

impl<'a> Exchange<'a> {
    pub fn new(links: &'a Links, link: &str) -> Result<Self, LinkRejection> {
        let image = links.context.image();
        let link = image.links.find(link)?.clone();
        Ok(Exchange { context: &links.context, remote: links.remotes.get(&link), image, link })
    }

    /// Copies the offsets of groups that run there. `stable` as in [`there::offsets`].
    pub async fn copy(&self, groups: &[Arc<str>], stable: bool) -> Vec<Result<(), Unequal>> {
        let plans: Vec<_> = groups.iter().map(|group| self.plan(group, stable)).collect();
        let plans = join_all(plans).await;
        let advancing: BTreeSet<_> = plans.iter().flatten().flat_map(OffsetCopy::advancing).collect();
        let ends = self.ends_here(advancing).await;
        let stores: Vec<_> =
            groups.iter().zip(plans).map(|(group, plan)| self.store(group, plan, &ends)).collect();
        join_all(stores).await
    }

    async fn plan(&self, group: &Arc<str>, stable: bool) -> Result<OffsetCopy, Unequal> {
        let there = in_time(there::offsets(&self.remote, group, stable)).await?;
        Ok(OffsetCopy::plan(&self.image, &self.link, group, &there))
    }

    /// Asks the leaders for their high watermarks.
    async fn ends_here(&self, partitions: BTreeSet<TopicPartition>) -> BTreeMap<TopicPartition, Offset> {
        let mut by_leader: BTreeMap<BrokerId, Vec<TopicPartition>> = BTreeMap::new();
        for tp in partitions {
            if let Some(leader) = self.image.partition(tp).and_then(|partition| partition.leader) {
                by_leader.entry(leader).or_default().push(tp);
            }
        }
        let sizes = ask_sizes(self.context, &self.image, &by_leader).await;
        // A leader that has yet to cut its log reports the old end.
        let cut = |tp| self.image.links.rewind(tp).map_or(Offset(i64::MAX), |rewind| rewind.offset);
        sizes.into_iter().map(|((tp, _), size)| (tp, size.high_watermark.min(cut(tp)))).collect()
    }

    async fn store(
        &self,
        group: &Arc<str>,
        plan: Result<OffsetCopy, Unequal>,
        ends: &BTreeMap<TopicPartition, Offset>,
    ) -> Result<(), Unequal> {
        let mut copy = plan?;
        copy.limit(|tp| ends.get(&tp).copied());
        let offsets = copy.offsets(self.context.clock.wall_ms());
        for part in offsets.chunks(OFFSETS_PER_STEP) {
            let (link, group, seen) = (self.link.name.clone(), group.clone(), self.image.index);
            let command = Command::CopyOffsets { link, group, offsets: part.to_vec(), seen };
            match self.context.metadata.propose(command, STEP_DEADLINE).await {
                Err(ServeError::Rejected(Rejection::Outdated { .. })) => {
                    copy.is_complete = false;
                    break;
                }
                proposed => proposed?,
            };
        }
        if copy.lacks_offset {
            return Err(Unequal::Missing);
        }
        if copy.is_complete { Ok(()) } else { Err(Unequal::Behind) }
    }

    /// Sends the offsets of a group that runs here, as far as they differ from `sent`, and adds them to it.
    pub async fn send(&self, group: &Arc<str>, sent: &mut Positions) -> Result<(), Unequal> {
        let own = offsets_to_send(&self.image, &self.link, group);
        sent.retain(|tp, _| own.contains_key(tp));
        let mut changed = Vec::new();
        for (tp, position) in own.into_iter().filter(|(tp, position)| sent.get(tp) != Some(position)) {
            changed.extend(self.image.topics.get(&tp.topic).map(|topic| (&*topic.name, tp, position)));
        }
        let mut outcome = Ok(());
        for part in changed.chunks(OFFSETS_PER_STEP) {
            let names: Vec<_> = part.iter().map(|(name, tp, _)| (*name, tp.partition.0)).collect();
            let ends = self.remote.list_offsets(&names, LATEST, Isolation::Uncommitted);
            let ends = tokio::time::timeout(STEP_DEADLINE, ends).await.map_err(|_| Unequal::NoAnswer)?;
            let (mut partitions, mut offsets) = (Vec::new(), Vec::new());
            for ((name, tp, position), end) in part.iter().zip(ends) {
                // A consumer that starts above the end there resets its position, and may skip records.
                let Ok(end) = end.map_err(|error| outcome = Err(error.into())) else { continue };
                let reachable = position.clone().at_most(Offset(end.offset));
                if reachable != *position {
                    outcome = outcome.and(Err(Unequal::Behind));
                }
                if sent.get(tp) != Some(&reachable) {
                    partitions.push(*tp);
                    offsets.push((*name, tp.partition.0, reachable));
                }
            }
            if offsets.is_empty() {
                continue;
            }
            let results = in_time(there::commit(&self.remote, group, &offsets)).await?;
            for ((tp, (.., position)), result) in partitions.into_iter().zip(offsets).zip(results) {
                match result {
                    Ok(()) => drop(sent.insert(tp, position)),
                    Err(error) if there::has_members(&error) => return Err(self.members_there(group)),
                    Err(error) => outcome = Err(error.into()),
                }
            }
        }
        outcome
    }

    /// The problem of a group that runs here and has members there.
    pub fn members_there(&self, group: &Arc<str>) -> Unequal {
        if self.image.is_group_in_use(group) { Unequal::MembersOnBoth } else { Unequal::MembersThere }
    }

    /// Agrees on the side on which a group runs.
    pub async fn move_group(&self, group: &Arc<str>, is_here: bool) -> Result<(), ServeError> {
        let (link, moved) = (self.link.name.clone(), vec![group.clone()]);
        let (here, there) = if is_here { (moved, Vec::new()) } else { (Vec::new(), moved) };
        self.context
            .metadata
            .propose(Command::SetLinkGroups { link, here, there }, STEP_DEADLINE)
            .await
            .map(drop)
    }
}

/// Limits a request to the other cluster to [`STEP_DEADLINE`].
pub async fn in_time<T>(call: impl Future<Output = Result<T, RemoteError>>) -> Result<T, Unequal> {
    Ok(tokio::time::timeout(STEP_DEADLINE, call).await.map_err(|_| Unequal::NoAnswer)??)
}
