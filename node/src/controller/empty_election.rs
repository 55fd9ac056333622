//! The election of a new, empty replica, after a person has given up all records of a partition.
//!
//! ```text
//!   one entry    SetReplicas [3 1]     node 3 is lost, and node 1 gets a replica
//!                RecoverPartition 1    a new history, which aborts the partition's open transactions
//!                CommitOffsets …       groups return to the first offset that will be written again
//!   then         SetReplicas [1]       the controller restores the intended number of replicas
//! ```
//!
//! The new leader does the rest as after any unclean election: it continues a tiered log at the end of the bucket's
//! records, cuts the progress of queues, and copies a mirrored topic again. A lost node that returns after all moves its
//! log to `orphaned/`.

use super::leadership::{leaderless, require_log_end_reports};
use super::waits::{has_running_replica, target};
use super::wording::name;
use super::{Controller, operations, replace};
use crate::error::ServeError;
use std::collections::BTreeSet;
use std::sync::Arc;
use strandline_core::controller::placement;
use strandline_metadata::command::{CommitMember, ProposalOrder};
use strandline_metadata::{Command, CommittedOffset, Image, Partition, Rejection, Response};
use strandline_record::{BrokerId, Offset, TopicPartition};

/// Attempts to change the offset of a group that commits or rebalances at the same moment.
const COMMIT_ATTEMPTS: usize = 5;

/// New committed offsets in one partition, each with its group.
type GroupOffsets = Vec<(Arc<str>, CommittedOffset)>;

impl Controller {
    /// Begins a partition again, empty, of which no replica is running: on node `to`, or on a node that the cluster
    /// chooses. All records that are not in a bucket are lost.
    pub async fn elect_empty(&self, tp: TopicPartition, to: Option<BrokerId>) -> Result<(), ServeError> {
        self.context.metadata.linearize().await?;
        let image = self.context.image();
        require_log_end_reports(&image)?;
        let partition = leaderless(&image, tp)?;
        if has_running_replica(&image, partition) {
            return Err(refused(format!(
                "a replica of {} is running and may have records, so nothing was given up; run the command again",
                name(&image, tp)
            )));
        }
        let leader = self.choose_node(&image, tp, partition, to).await?;
        let mut commands = election(&image, tp, partition, leader)?;
        let election_parts = commands.len();
        let lowered = lowered_offsets(&image, tp, self.context.env.wall_clock_ms());
        for (group, offset) in &lowered {
            let commit = self.commit(&image, group, tp, offset);
            operations::try_out(&image, &commit).map_err(|error| {
                ServeError::ClusterNotReady(format!(
                    "the offset of group {group} cannot be lowered now ({error}); if this lasts, stop its members"
                ))
            })?;
            commands.push(commit);
        }

        let mut responses = self.propose_batch(commands).await?;
        let commits = responses.split_off(election_parts.min(responses.len()));
        let mut applied = GroupOffsets::new();
        let mut rejected = GroupOffsets::new();
        for (offset, response) in lowered.into_iter().zip(commits) {
            match response {
                Response::Rejected(_) => rejected.push(offset),
                _ => applied.push(offset),
            }
        }
        if let Some(Response::Rejected(rejection)) = responses.pop() {
            // A replica has just returned. The parts of a batch are independent, so the offsets must be put back.
            let earlier = applied.into_iter().filter_map(|(group, _)| {
                let offset = image.committed_offset(&group, tp)?.clone();
                Some((group, offset))
            });
            self.set_offsets(tp, earlier.collect()).await?;
            return Err(refused(format!(
                "{} has just changed ({rejection}), so nothing was given up; run the command again",
                name(&image, tp)
            )));
        }
        tracing::warn!(partition = %name(&image, tp), %leader, "the partition begins again, empty, as a person ordered");
        self.set_offsets(tp, rejected).await?;
        self.drop_lost_replicas(tp, &partition.replicas, leader).await;
        Ok(())
    }

    /// Chooses the node of the empty replica. It prefers one to which the partition was about to move.
    async fn choose_node(
        &self,
        image: &Image,
        tp: TopicPartition,
        partition: &Partition,
        to: Option<BrokerId>,
    ) -> Result<BrokerId, ServeError> {
        if let Some(to) = to {
            replace::check_successor(&*replace::known(image, to)?, image)?;
            self.check_room(image, vec![(tp, to)]).await?;
            return Ok(to);
        }
        let placed =
            placement::place(image, Some(tp.topic), 1, 1, self.context.random_u64()).unwrap_or_default();
        let mut candidates = target(partition).iter().chain(placed.iter().flatten());
        candidates.find(|id| image.takes_replicas(**id)).copied().ok_or_else(|| {
            refused(format!(
                "no running node can take a replica of {}; add a node, or end the cordon or the drain of one",
                name(image, tp)
            ))
        })
    }

    /// Returns a command that sets a group's offset, whether or not the group has members. It is rejected if the group has
    /// committed since `image`, so a late copy undoes nothing.
    fn commit(
        &self,
        image: &Image,
        group: &Arc<str>,
        tp: TopicPartition,
        offset: &CommittedOffset,
    ) -> Command {
        let member = any_member(image, group);
        let commit =
            Command::CommitOffsets { group: group.clone(), member, offsets: vec![(tp, offset.clone())] };
        let order = ProposalOrder { proposer: self.context.random_u64(), sequence: 0, seen: image.index };
        Command::Ordered { order, command: Box::new(commit) }
    }

    async fn set_offsets(&self, tp: TopicPartition, mut left: GroupOffsets) -> Result<(), ServeError> {
        for _ in 0..COMMIT_ATTEMPTS {
            if left.is_empty() {
                break;
            }
            let image = self.context.image();
            let commits = left.iter().map(|(group, offset)| self.commit(&image, group, tp, offset)).collect();
            let mut responses = self.propose_batch(commits).await?.into_iter();
            left.retain(|_| matches!(responses.next(), Some(Response::Rejected(_))));
        }
        let Some((group, offset)) = left.first() else { return Ok(()) };
        Err(ServeError::ProposalUnknown(format!(
            "the offset of group {group} in {} could not be set to {}; stop its members, and reset it",
            name(&self.context.image(), tp),
            offset.offset
        )))
    }

    /// Gives up the lost replicas, so that the controller does not wait for their nodes before it restores them.
    async fn drop_lost_replicas(&self, tp: TopicPartition, lost: &[BrokerId], leader: BrokerId) {
        let image = self.context.image();
        let Some(partition) = image.partition(tp) else { return };
        let mut staying = target(partition).to_vec();
        staying.retain(|id| !lost.contains(id));
        if staying == target(partition) {
            return;
        }
        if !staying.contains(&leader) {
            staying.insert(0, leader);
        }
        if let Err(error) = self.propose_batch(replace::give_up_replicas(&image, tp, staying)).await {
            tracing::warn!(%error, "the lost replicas of {} stay until their nodes are replaced", name(&image, tp));
        }
    }
}

/// Returns the commands that add a replica and elect it. The last one is the election.
fn election(
    image: &Image,
    tp: TopicPartition,
    partition: &Partition,
    leader: BrokerId,
) -> Result<Vec<Command>, ServeError> {
    let replicas = partition.replicas.iter().copied().chain([leader]).collect();
    let add = Command::SetReplicas { tp, partition_epoch: partition.partition_epoch, replicas };
    let added = operations::try_out(image, &add)?;
    let partition_epoch = added.partition(tp).ok_or(ServeError::UnknownPartition)?.partition_epoch;
    let broker_epoch = replace::known(image, leader)?.epoch;
    Ok(vec![add, Command::RecoverPartition { tp, partition_epoch, leader, broker_epoch, ordered: true }])
}

/// Returns the offsets that keep groups from skipping the new records, which get the offsets of the lost ones. A commit
/// also replaces the offsets that open transactions hold for its group.
fn lowered_offsets(image: &Image, tp: TopicPartition, wall_ms: i64) -> GroupOffsets {
    // The link copies the same records to the same offsets again.
    if image.links.pulls(tp.topic) {
        return GroupOffsets::new();
    }
    let end = image.tiers.logs.get(&tp).map_or(Offset::ZERO, |remote| remote.end());
    let mut groups = BTreeSet::new();
    for group in image.groups_with_offsets() {
        if image.committed_offset(group, tp).is_some_and(|committed| committed.offset > end) {
            groups.insert(group.clone());
        }
    }
    for (_, _, open) in image.transactions.open() {
        for ((group, of), pending) in &open.offsets {
            if *of == tp && pending.offset.offset > end {
                groups.insert(group.clone());
            }
        }
    }
    let mut lowered = GroupOffsets::new();
    for group in groups {
        let committed = image.position(&group, tp);
        let offset = CommittedOffset {
            offset: committed.map_or(end, |committed| committed.offset.min(end)),
            leader_epoch: None,
            metadata: committed.and_then(|committed| committed.metadata.clone()),
            commit_time_ms: wall_ms,
            origin: Default::default(),
        };
        lowered.push((group, offset));
    }
    lowered
}

/// Returns a member in whose name the group can commit; `None` if it has no members.
fn any_member(image: &Image, group: &Arc<str>) -> Option<CommitMember> {
    if let Some(consumers) = image.consumer_groups.get(group) {
        let (id, member) = consumers.members.iter().find(|(_, member)| !member.away)?;
        return Some(CommitMember {
            generation: strandline_record::Generation(member.epoch.0),
            member_id: id.clone(),
        });
    }
    let classic = image.groups.get(group)?;
    let member_id = classic.members.keys().next()?.clone();
    Some(CommitMember { generation: classic.generation, member_id })
}

fn refused(why: String) -> ServeError {
    ServeError::Rejected(Rejection::Invalid(why))
}
