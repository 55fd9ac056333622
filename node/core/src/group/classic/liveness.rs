//! Liveness of members: heartbeats, leaving, time-outs, and the check of commits.

use super::state::{GroupState, Phase};
use super::types::*;
use crate::group::*;
use std::sync::Arc;
use strandline_metadata::CommitMember;
use strandline_record::Generation;

impl GroupState {
    /// Handles Heartbeat. `RebalanceInProgress` tells the member to join again.
    pub fn heartbeat(
        &mut self,
        member_id: &str,
        instance_id: Option<&str>,
        generation: Generation,
        now: Now,
    ) -> Result<(), GroupError> {
        self.check_member(member_id, instance_id)?;
        if generation != self.generation() {
            return Err(GroupError::IllegalGeneration);
        }
        // Sessions only get longer here, so the cached deadline remains a lower bound.
        self.members.get_mut(member_id).expect("checked above").extend_session(now);
        match self.phase {
            Phase::Empty => Err(GroupError::UnknownMemberId),
            Phase::Preparing { .. } | Phase::Agreeing { .. } => Err(GroupError::RebalanceInProgress),
            Phase::Completing { .. } | Phase::Stable { .. } => Ok(()),
        }
    }

    /// Handles LeaveGroup for one member, named by its id or (by an administrator) by its instance id alone.
    pub fn leave(
        &mut self,
        member_id: &Arc<str>,
        instance_id: Option<&str>,
        now: Now,
    ) -> (Result<(), GroupError>, Vec<Effect<ClassicResponse>>) {
        let result = self.try_leave(member_id, instance_id, now);
        (result, self.finish())
    }

    fn try_leave(
        &mut self,
        member_id: &Arc<str>,
        instance_id: Option<&str>,
        now: Now,
    ) -> Result<(), GroupError> {
        let id = match instance_id {
            Some(instance) if member_id.is_empty() => {
                self.instances.get(instance).cloned().ok_or(GroupError::UnknownMemberId)?
            }
            _ if self.pending_ids.remove(member_id).is_some() => {
                self.try_complete_join(now);
                return Ok(());
            }
            _ => {
                self.check_member(member_id, instance_id)?;
                member_id.clone()
            }
        };
        self.remove_member(&id, GroupError::UnknownMemberId);
        self.rebalance(now);
        Ok(())
    }

    /// Checks whether a commit can succeed, and returns the member with which to propose it; `apply` decides.
    /// `generation` is `None` for a commit without a member (Kafka's −1), which is accepted only if the group
    /// has no members, whatever member id it names, as in Kafka. The commit extends the member's session.
    pub fn commit_check(
        &mut self,
        member_id: &Arc<str>,
        instance_id: Option<&str>,
        generation: Option<Generation>,
        now: Now,
    ) -> Result<Option<CommitMember>, GroupError> {
        let Some(generation) = generation else {
            if self.members.is_empty() {
                return Ok(None);
            }
            self.check_member(member_id, instance_id)?;
            return Err(GroupError::IllegalGeneration);
        };
        self.check_member(member_id, instance_id)?;
        if generation != self.generation() {
            return Err(GroupError::IllegalGeneration);
        }
        let member = self.members.get_mut(member_id).expect("checked above");
        member.extend_session(now);
        // A member that commits has its assignment, perhaps from another coordinator.
        member.synced |= matches!(self.phase, Phase::Stable { .. });
        match self.phase {
            Phase::Empty => Err(GroupError::UnknownMemberId),
            // No partitions are assigned in this generation yet.
            Phase::Completing { .. } => Err(GroupError::RebalanceInProgress),
            // Allowed during a rebalance too: members commit before they give up partitions.
            Phase::Preparing { .. } | Phase::Agreeing { .. } | Phase::Stable { .. } => {
                Ok(Some(CommitMember { generation, member_id: member_id.clone() }))
            }
        }
    }

    /// The client that waited for this response has disconnected. Its session time-out starts now.
    pub fn abandon(&mut self, reply: ReplyId, now: Now) -> Vec<Effect<ClassicResponse>> {
        for replacement in self.replacing.values_mut() {
            replacement.wait = replacement.wait.filter(|w| w.reply != reply);
        }
        let found = self
            .members
            .iter_mut()
            .find(|(_, m)| m.sync == Some(reply) || m.join.is_some_and(|w| w.reply == reply));
        if let Some((id, member)) = found {
            member.sync = member.sync.filter(|r| *r != reply);
            member.join = member.join.filter(|w| w.reply != reply);
            member.extend_session(now);
            if !member.knows_id && !member.is_static() {
                let id = id.clone();
                self.remove_member(&id, GroupError::UnknownMemberId);
                self.rebalance(now);
            }
        }
        self.finish()
    }

    /// Handles deadlines. Due at [`Self::next_deadline`]; an earlier or later call does no harm.
    pub fn tick(&mut self, now: Now) -> Vec<Effect<ClassicResponse>> {
        if self.next_deadline().is_none_or(|deadline| deadline > now.mono_ms) {
            return Vec::new();
        }
        self.pending_ids.retain(|_, lapses| *lapses > now.mono_ms);
        let expired: Vec<_> = self
            .members
            .iter()
            .filter(|(id, m)| m.session_deadline <= now.mono_ms && self.can_expire(id, m))
            .map(|(id, _)| id.clone())
            .collect();
        self.expel(expired, now);
        match &mut self.phase {
            Phase::Preparing { deadline, .. } if *deadline <= now.mono_ms => self.join_deadline(now),
            Phase::Completing { sync_deadline: deadline } if *deadline <= now.mono_ms => {
                self.expel_unsynced(now)
            }
            Phase::Stable { sync_deadline } if sync_deadline.is_some_and(|d| d <= now.mono_ms) => {
                *sync_deadline = None;
                self.expel_unsynced(now);
            }
            _ => {}
        }
        self.try_complete_join(now);
        self.retry_proposals(now);
        self.finish()
    }

    fn expel_unsynced(&mut self, now: Now) {
        let late: Vec<_> = self.members.iter().filter(|(_, m)| !m.synced).map(|(id, _)| id.clone()).collect();
        if late.is_empty()
            && let Phase::Completing { sync_deadline } = &mut self.phase
        {
            // All members have synced, but the assignment is not agreed yet: wait for Raft.
            *sync_deadline = now.mono_ms + u64::from(self.limits.propose_retry_ms.max(1));
        }
        self.expel(late, now);
    }

    fn expel(&mut self, members: Vec<Arc<str>>, now: Now) {
        if members.is_empty() {
            return;
        }
        for id in &members {
            self.remove_member(id, GroupError::UnknownMemberId);
        }
        self.rebalance(now);
    }
}
