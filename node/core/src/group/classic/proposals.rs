//! A rebalance's path through Raft: proposing commands, recognising their effect in the image, and yielding
//! to another coordinator.
//!
//! JoinGroup must tell members the next generation before the group's leader can assign. With a single command at the
//! end of a rebalance, the successor of a coordinator that dies in between would announce the same generation to other
//! members. A commit of the first set would then carry a generation that becomes current without it.
//!
//! The two steps cost two Raft round trips instead of one, and one command for each static member that restarts. A
//! coordinator recognises a generation by its content, not by its number alone.

use super::state::{GroupState, PendingAssignment, Phase, Replacement};
use super::types::*;
use crate::group::*;
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline_metadata::{Command, Group, GroupMember, Rejection};
use strandline_record::Generation;

impl GroupState {
    /// Handles the group's state in a new image (`None`: it does not exist). Must be called in image order,
    /// whenever the delta names the group; intermediate images may be skipped.
    pub fn image(&mut self, group: Option<&Arc<Group>>, now: Now) -> Vec<Effect<ClassicResponse>> {
        if self.agreed.as_ref() == group {
            return Vec::new();
        }
        match (self.agreed.clone(), group) {
            (Some(before), Some(group)) if is_update(&before, group) => {
                self.same_generation(&before, group, now)
            }
            (_, Some(group)) if matches!(&self.phase, Phase::Agreeing { next, .. } if next == group) => {
                self.generation_agreed(group, now)
            }
            (Some(before), None) if before.members.is_empty() => self.deleted(now),
            _ => self.refuse_and_adopt(group, GroupError::NotCoordinator, now),
        }
        self.finish()
    }

    /// A proposal failed, or its outcome is unknown. It is sent again after a pause, unless the image shows
    /// the outcome by then.
    pub fn proposal_failed(
        &mut self,
        id: ProposalId,
        failure: ProposalFailure,
        now: Now,
    ) -> Vec<Effect<ClassicResponse>> {
        let retry = self.retry_at(now);
        let mut final_rejection = match failure {
            ProposalFailure::Rejected(rejection) if !is_shown_by_image(&rejection) => Some(rejection),
            _ => None,
        };
        let current = if let Phase::Agreeing { proposal, retry_at, .. } = &mut self.phase
            && *proposal == id
        {
            *retry_at = retry;
            true
        } else if let Some(pending_assignment) = self.pending_assignment.as_mut().filter(|a| a.proposal == id)
        {
            pending_assignment.retry_at = retry;
            true
        } else if let Some(replacement) = self.replacing.values_mut().find(|r| r.proposal == id) {
            replacement.retry_at = retry;
            if matches!(final_rejection, Some(Rejection::Invalid(_))) {
                // The new id is a member already: an earlier copy was applied, as the image will show.
                final_rejection = None;
            }
            true
        } else {
            false
        };
        if let Some(rejection) = final_rejection.filter(|_| current) {
            let agreed = self.agreed.clone();
            self.refuse_and_adopt(agreed.as_ref(), GroupError::Refused(rejection), now);
        }
        self.finish()
    }

    pub(super) fn propose_generation(
        &mut self,
        protocol: Arc<str>,
        leader: Option<Arc<str>>,
        members: BTreeMap<Arc<str>, GroupMember>,
        now: Now,
    ) {
        let above = self.highest.max(self.generation()).get();
        let generation = Generation(above.checked_add(1).expect("a group has fewer than 2^31 rebalances"));
        let next = Arc::new(Group {
            generation,
            protocol_type: self.protocol_type.clone(),
            protocol,
            leader,
            assigned: members.is_empty(),
            members,
            changed_at_ms: now.wall_ms,
        });
        self.send_generation(next, now);
    }

    fn send_generation(&mut self, next: Arc<Group>, now: Now) {
        let proposal = self.outbox.propose(Command::PutGeneration {
            group: self.name.clone(),
            expected: self.agreed.as_ref().map(|g| g.generation),
            next: (*next).clone(),
        });
        self.phase = Phase::Agreeing { next, proposal, retry_at: self.retry_at(now) };
    }

    pub(super) fn propose_assignment(&mut self, assignments: BTreeMap<Arc<str>, Arc<[u8]>>, now: Now) {
        let proposal = self.outbox.propose(Command::PutAssignment {
            group: self.name.clone(),
            generation: self.generation(),
            assignments: assignments.clone(),
        });
        self.pending_assignment =
            Some(PendingAssignment { assignments, proposal, retry_at: self.retry_at(now) });
    }

    /// Repeats proposals whose effect has not shown for too long.
    pub(super) fn retry_proposals(&mut self, now: Now) {
        if let Phase::Agreeing { next, retry_at, .. } = &self.phase
            && *retry_at <= now.mono_ms
        {
            let next = next.clone();
            self.send_generation(next, now);
        }
        if let Some(pending_assignment) = self.pending_assignment.take_if(|a| a.retry_at <= now.mono_ms) {
            self.propose_assignment(pending_assignment.assignments, now);
        }
        let due: Vec<_> = self
            .replacing
            .iter()
            .filter(|(_, r)| r.retry_at <= now.mono_ms)
            .map(|(from, _)| from.clone())
            .collect();
        for from in due {
            let Replacement { to, info, wait, .. } = self.replacing.remove(&from).expect("listed above");
            self.propose_replacement(from, to, info, wait, now);
        }
    }

    /// The proposed generation is agreed: responds to its members.
    fn generation_agreed(&mut self, group: &Arc<Group>, now: Now) {
        self.set_agreed(Some(group.clone()));
        let mut responses = Vec::new();
        for (id, member) in &mut self.members {
            member.synced = false;
            if member.joined {
                member.extend_session(now);
            }
            if member.is_covered_by(group, id) {
                member.joined = false;
                responses.extend(member.join.take().map(|wait| (id.clone(), wait)));
            }
        }
        for (id, wait) in responses {
            let response = self.join_response(&id, wait, None);
            self.outbox.reply(wait.reply, response);
        }
        // Members have joined or left since the proposal.
        let changed = !self.members.keys().eq(group.members.keys())
            || self.members.values().any(|m| m.join.is_some() || m.joined);
        self.phase = if group.members.is_empty() {
            Phase::Empty
        } else {
            Phase::Completing { sync_deadline: now.mono_ms + self.rebalance_timeout_ms() }
        };
        if changed {
            self.rebalance(now);
        }
    }

    /// The agreed generation got its assignments, or a static member got another id, through this coordinator
    /// or another.
    fn same_generation(&mut self, before: &Arc<Group>, group: &Arc<Group>, now: Now) {
        self.set_agreed(Some(group.clone()));
        let gone: Vec<_> =
            before.members.keys().filter(|id| !group.members.contains_key(*id)).cloned().collect();
        for from in gone {
            self.replaced_in_image(&from, before, group, now);
        }
        if let Phase::Completing { sync_deadline } = self.phase
            && group.assigned
        {
            self.pending_assignment = None;
            self.phase = Phase::Stable { sync_deadline: Some(sync_deadline) };
            let waiting: Vec<_> =
                self.members.iter_mut().filter_map(|(id, m)| Some((id.clone(), m.sync.take()?))).collect();
            for (id, reply) in waiting {
                self.members.get_mut(&id).expect("listed above").extend_session(now);
                let response = self.sync_response(&id);
                self.outbox.reply(reply, response);
            }
        }
    }

    fn replaced_in_image(&mut self, from: &Arc<str>, before: &Group, group: &Group, now: Now) {
        let (successor, info) =
            successor_of(from, before, group).expect("within a generation members are only replaced");
        let replacement = self.replacing.remove(from);
        if !self.members.contains_key(from) {
            // The member has left or was renamed here already; the next generation will show that.
            assert!(replacement.is_none(), "only members are replaced");
            return;
        }
        self.rename_member(from, successor, info.clone(), now);
        let Some(Replacement { to, info, wait, .. }) = replacement else { return };
        if to != *successor {
            // Another incarnation of the member came first, through another coordinator or an earlier
            // request.
            self.propose_replacement(successor.clone(), to, info, wait, now);
        } else if let Some(wait) = wait {
            let response = self.join_response(&to, wait, Some(from));
            self.outbox.reply(wait.reply, response);
        }
    }

    /// An empty group was deleted. Members that are joining already start a new one.
    fn deleted(&mut self, now: Now) {
        self.set_agreed(None);
        match &self.phase {
            Phase::Agreeing { next, .. } => {
                // The proposal will be rejected, because it expected the deleted group's generation.
                let next = next.clone();
                self.send_generation(next, now);
            }
            Phase::Empty | Phase::Preparing { .. } => {}
            Phase::Completing { .. } | Phase::Stable { .. } => unreachable!("the group had no members"),
        }
    }

    /// The agreed state is not the expected one: refuses all waiting requests with `error`, so that the
    /// clients ask the current coordinator again, and adopts the agreed state.
    pub(super) fn refuse_and_adopt(&mut self, group: Option<&Arc<Group>>, error: GroupError, now: Now) {
        self.refuse_all(&error);
        self.adopt_agreed(group.cloned(), now);
    }
}

/// Whether `after` is the same generation as `before`, with assignments added or static members replaced. (It
/// is not if the group was deleted and reached the same generation number again.)
fn is_update(before: &Group, after: &Group) -> bool {
    before.generation == after.generation
        && before.protocol_type == after.protocol_type
        && before.protocol == after.protocol
        && before.members.len() == after.members.len()
        && (after.assigned || !before.assigned)
        && before
            .members
            .keys()
            .all(|id| after.members.contains_key(id) || successor_of(id, before, after).is_some())
}

/// Returns the member of `after` that has replaced the static member `id` of `before`.
fn successor_of<'a>(id: &str, before: &Group, after: &'a Group) -> Option<(&'a Arc<str>, &'a GroupMember)> {
    let instance = before.members.get(id)?.instance_id.as_ref()?;
    after.members.iter().find(|(_, m)| m.instance_id.as_ref() == Some(instance))
}

/// Whether a rejection only says that the agreed state has changed, which the image will show.
fn is_shown_by_image(rejection: &Rejection) -> bool {
    matches!(
        rejection,
        Rejection::StaleGeneration(_)
            | Rejection::AlreadyAssigned
            | Rejection::UnknownGroup
            | Rejection::UnknownMember
            | Rejection::RebalanceInProgress
    )
}
