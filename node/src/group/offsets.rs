//! Committed offsets. A commit is checked inside `apply` (generation and member, or an empty group) and gets its
//! response afterwards.
//!
//! A commit may arrive after its client has given up on it and made newer ones, perhaps through another
//! coordinator. If the client numbers its commits, the member takes this node's place as the proposer, so `apply`
//! compares the member's own numbers.
//!
//! The SDK numbers its commits. Kafka's protocol has no such number, so its front ignores commits on an older
//! connection of a member. That rule does not fit the SDK, which has one connection for each Tokio runtime.

use super::Groups;
use super::cell::ProtocolState;
use crate::env::metadata::PROPOSE_DEADLINE;
use crate::error::ServeError;
use aws_lc_rs::digest;
use std::sync::Arc;
use std::time::Duration;
use strandline_core::group::GroupError;
use strandline_metadata::version::ORDERED_PROPOSALS_SINCE;
use strandline_metadata::{
    Command, CommitMember, CommittedOffset, Delta, GroupEpoch, Image, ProposalOrder, Rejection, Response,
    machine,
};
use strandline_record::{Generation, TopicPartition};

/// Maximum partitions in one commit, and bytes of metadata for each (Kafka's `offset.metadata.max.bytes`).
const MAX_OFFSETS: usize = 10_000;
const MAX_METADATA: usize = 4096;
/// Maximum bytes of metadata in one commit, so that its command fits into a Raft proposal of 16 MiB. Raft refuses a
/// larger one with an error that clients retry.
const MAX_TOTAL_METADATA: usize = 15 << 20;
/// Longest wait of a commit for others, as a share of the time since its group's previous commit. A client
/// that waits for each commit loses at most this share of its time for each of its groups.
const LINGER_PERCENT: u64 = 2;

/// The sender of a commit, as its group's coordinator knows it.
struct Committer {
    /// `None` for a simple consumer.
    member: Option<CommitMember>,
    /// Set for a classic client in a group of the consumer protocol, whose errors it does not know.
    is_classic: bool,
    /// Time since the group's previous commit.
    pause_ms: u64,
}

/// Refuses a commit that exceeds the limits.
pub fn check_commit_size(offsets: &[(TopicPartition, CommittedOffset)]) -> Result<(), ServeError> {
    if offsets.len() > MAX_OFFSETS {
        return Err(ServeError::InvalidRequest(format!("one commit names at most {MAX_OFFSETS} partitions")));
    }
    let lengths = || offsets.iter().map(|(_, offset)| offset.metadata.as_deref().map_or(0, str::len));
    if lengths().any(|length| length > MAX_METADATA) {
        return Err(ServeError::InvalidRequest(format!("offset metadata has at most {MAX_METADATA} bytes")));
    }
    if lengths().sum::<usize>() > MAX_TOTAL_METADATA {
        let why = format!("one commit has at most {MAX_TOTAL_METADATA} bytes of offset metadata");
        return Err(ServeError::InvalidRequest(why));
    }
    Ok(())
}

/// Error of a commit with an outdated epoch, in the member's own protocol.
fn stale(error: GroupError, is_classic: bool) -> ServeError {
    ServeError::Group(match error {
        GroupError::StaleMemberEpoch if is_classic => GroupError::IllegalGeneration,
        error => error,
    })
}

/// Translates the state machine's rejection of a commit into the error of the member's protocol.
fn commit_error(error: ServeError, is_classic: bool) -> ServeError {
    match error {
        ServeError::Rejected(Rejection::IllegalGeneration { .. } | Rejection::StaleGeneration(_)) => {
            ServeError::Group(GroupError::IllegalGeneration)
        }
        ServeError::Rejected(Rejection::RebalanceInProgress) => {
            ServeError::Group(GroupError::RebalanceInProgress)
        }
        ServeError::Rejected(Rejection::StaleMemberEpoch { .. }) => {
            stale(GroupError::StaleMemberEpoch, is_classic)
        }
        ServeError::Rejected(Rejection::UnknownMember) => ServeError::Group(GroupError::UnknownMemberId),
        other => other,
    }
}

/// Identifies a member as a proposer. All nodes must compute the same value.
fn proposer_of(member: &CommitMember) -> u64 {
    let mut context = digest::Context::new(&digest::SHA256);
    context.update(&member.generation.0.to_le_bytes());
    context.update(member.member_id.as_bytes());
    u64::from_le_bytes(*context.finish().as_ref().first_chunk().expect("the hash has 32 bytes"))
}

impl Groups {
    /// Commits offsets for a member, or for a simple consumer if neither generation nor member is given. In a
    /// group of the consumer protocol, `generation` is the member epoch.
    pub async fn commit(
        self: &Arc<Self>,
        group: &str,
        member: &Arc<str>,
        instance: Option<&str>,
        generation: Option<Generation>,
        sequence: Option<u64>,
        offsets: Vec<(TopicPartition, CommittedOffset)>,
    ) -> Result<(), ServeError> {
        check_commit_size(&offsets)?;
        let Committer { member, is_classic, pause_ms } =
            self.check_committer(group, member, instance, generation)?;
        if offsets.is_empty() {
            return Ok(());
        }
        // A tool that commits for many groups in turn is no member of them, and would linger each time.
        let pause_ms = if member.is_some() { pause_ms } else { 0 };
        let order = self.order_of(member.as_ref(), sequence);
        let mut command = Command::CommitOffsets { group: group.into(), member, offsets };
        if let Some(order) = order {
            command = Command::Ordered { order, command: Box::new(command) };
        }
        let linger = Duration::from_millis(pause_ms * LINGER_PERCENT / 100)
            .min(self.context.config.group_commit_linger);
        let proposed = self.context.metadata.propose_lingering(command, linger).await;
        match proposed {
            Ok(_) => Ok(()),
            Err(error) => Err(commit_error(error, is_classic)),
        }
    }

    /// Refuses an unknown member or an old generation before anything is proposed, and notes the time of the commit.
    fn check_committer(
        &self,
        group: &str,
        member: &Arc<str>,
        instance: Option<&str>,
        generation: Option<Generation>,
    ) -> Result<Committer, ServeError> {
        self.on_cell(group, |_, state, now| {
            let previous_ms = state.last_commit_ms.replace(now.mono_ms);
            let pause_ms = previous_ms.map_or(0, |previous_ms| now.mono_ms - previous_ms);
            match state.group.as_mut() {
                Some(ProtocolState::Classic(state)) => {
                    let member =
                        state.commit_check(member, instance, generation, now).map_err(ServeError::Group)?;
                    Ok(Committer { member, is_classic: false, pause_ms })
                }
                Some(ProtocolState::Consumer(state)) => {
                    let epoch = generation.map(|generation| GroupEpoch(generation.0));
                    let is_classic = state.is_classic(member);
                    let member =
                        state.commit_check(member, epoch).map_err(|error| stale(error, is_classic))?;
                    Ok(Committer { member, is_classic, pause_ms })
                }
                None => unreachable!("a cell in use has a group"),
            }
        })?
    }

    /// Position of a commit among those of its member. `None`: it is ordered among this node's proposals. A
    /// consumer without membership has no id that would tell its numbers from those of another process.
    fn order_of(&self, member: Option<&CommitMember>, sequence: Option<u64>) -> Option<ProposalOrder> {
        let image = self.context.image();
        let (member, sequence) =
            member.zip(sequence).filter(|_| image.metadata_version >= ORDERED_PROPOSALS_SINCE)?;
        Some(ProposalOrder { proposer: proposer_of(member), sequence, seen: image.index })
    }

    /// Checks whether a member that names itself may use the offsets that were just read for it
    /// (KIP-848). With another epoch, its partitions, and so their offsets, may belong to another
    /// member by now. Classic groups do not ask.
    pub fn fetch_check(&self, group: &str, member: &str, epoch: i32) -> Result<(), ServeError> {
        let image = self.context.image();
        let Some(group) = image.consumer_groups.get(group) else { return Ok(()) };
        match group.members.get(member) {
            None => Err(ServeError::Group(GroupError::UnknownMemberId)),
            Some(member) if member.away || member.epoch.0 != epoch => {
                Err(stale(GroupError::StaleMemberEpoch, member.is_classic()))
            }
            Some(_) => Ok(()),
        }
    }

    /// Deletes a group without members, with its offsets.
    pub async fn delete(self: &Arc<Self>, group: &str) -> Result<(), ServeError> {
        // Makes commits that were acknowledged before this known here, so that none of them counts as newer.
        self.context.metadata.linearize().await?;
        let command = Command::DeleteGroup { group: group.into() };
        if is_about_unknown_group(&self.context.image(), &command) {
            return Err(ServeError::Rejected(Rejection::UnknownGroup));
        }
        self.context.metadata.propose(command, PROPOSE_DEADLINE).await.map(|_| ())
    }

    pub async fn delete_offsets(
        &self,
        group: &str,
        partitions: Vec<TopicPartition>,
    ) -> Result<(), ServeError> {
        self.context.metadata.linearize().await?;
        let command = Command::DeleteOffsets { group: group.into(), partitions };
        self.context.metadata.propose(command, PROPOSE_DEADLINE).await.map(|_| ())
    }
}

/// Tries a command on a copy of the image, so that a long list of unknown names writes nothing to the metadata log.
fn is_about_unknown_group(image: &Image, command: &Command) -> bool {
    let response = machine::apply(&mut image.clone(), image.index, command, &mut Delta::default());
    matches!(response, Response::Rejected(Rejection::UnknownGroup))
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline_record::{Offset, PartitionId, TopicId};

    #[test]
    fn a_commit_that_would_not_fit_into_a_proposal_is_invalid() {
        let tp = TopicPartition { topic: TopicId(uuid::Uuid::nil()), partition: PartitionId(0) };
        let commit = |bytes: usize| {
            let offset = CommittedOffset {
                offset: Offset(i64::MAX),
                leader_epoch: None,
                metadata: Some("m".repeat(bytes).into()),
                commit_time_ms: i64::MAX,
                origin: Default::default(),
            };
            vec![(tp, offset); MAX_OFFSETS]
        };
        assert!(matches!(check_commit_size(&commit(MAX_METADATA)), Err(ServeError::InvalidRequest(_))));
        let offsets = commit(MAX_TOTAL_METADATA / MAX_OFFSETS);
        assert!(check_commit_size(&offsets).is_ok());
        assert!(
            Command::CommitOffsets { group: "g".into(), member: None, offsets }.encode().len() < 16 << 20
        );
    }
}
