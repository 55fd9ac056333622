//! The state of one group at its coordinator, and the path of its changes through Raft.
//!
//! Invariants:
//! * `sessions` has an entry for each agreed member, and no other;
//! * requests are queued only while a proposal is in progress.
//!
//! The version that `AlterConsumerGroup` compares is the Raft index of the group's last change. A counter would return
//! when a group is deleted and created again, and an old proposal would then apply to the new group. Changes that
//! arrive during a proposal share the next one: six members that join at once cost two log entries.

mod classic;

pub use classic::{ClassicJoin, ClassicMember, migration};

use super::draft::{self, Draft};
use super::subscription::preferred_assignor;
use super::types::*;
use crate::group::*;
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline_metadata::share::ConsumerTimeouts;
use strandline_metadata::{
    Command, CommitMember, ConsumerGroup, ConsumerMember, GroupEpoch, Image, Rejection,
};
use strandline_record::Generation;

/// The coordinator's state of one group of the consumer protocol.
pub struct ConsumerGroupState {
    name: Arc<str>,
    /// Has the times that are in force for this group.
    limits: ConsumerGroupLimits,
    /// The times for a group without settings.
    defaults: ConsumerTimeouts,
    /// The group in the last image.
    agreed: Option<Arc<ConsumerGroup>>,
    sessions: BTreeMap<Arc<str>, Session>,
    /// Requests that arrived while a proposal was in progress, in order.
    queue: Vec<WaitingHeartbeat>,
    proposed: Option<PendingProposal>,
    /// Whether topics may have changed since the target was computed.
    needs_topic_check: bool,
    outbox: Outbox<HeartbeatResponse>,
    /// Time of the next deadline, or earlier.
    deadline: Option<u64>,
}

/// Deadlines of a member, and what it knows.
#[derive(Default)]
struct Session {
    expires_ms: u64,
    /// Deadline for confirming a revocation.
    revoke_by: Option<u64>,
    /// The member's state in the last response to it.
    last_sent: Option<Arc<ConsumerMember>>,
    /// Whether the member speaks the classic protocol.
    classic: bool,
    /// Deadline by which a classic member that was told to join again must do so.
    rejoin_by: Option<u64>,
}

/// A request whose response depends on a proposal.
struct WaitingHeartbeat {
    reply: ReplyId,
    request: HeartbeatRequest,
    /// The agreed state of the member when the request came.
    seen: Option<Arc<ConsumerMember>>,
}

/// The proposal in progress.
struct PendingProposal {
    next: ConsumerGroup,
    command: Command,
    id: ProposalId,
    retry_at: u64,
    /// Requests that get their responses when the proposal is agreed.
    waiting: Vec<WaitingHeartbeat>,
}

impl ConsumerGroupState {
    /// Creates the coordinator's state for a group from the image.
    pub fn adopt(
        name: Arc<str>,
        agreed: Option<Arc<ConsumerGroup>>,
        limits: ConsumerGroupLimits,
        now: Now,
    ) -> Self {
        let mut state = Self {
            name,
            defaults: ConsumerTimeouts {
                session_ms: limits.session_timeout_ms,
                heartbeat_ms: limits.heartbeat_interval_ms,
            },
            limits,
            agreed: None,
            sessions: BTreeMap::new(),
            queue: Vec::new(),
            proposed: None,
            needs_topic_check: false,
            outbox: Outbox::new(),
            deadline: None,
        };
        state.adopt_agreed(agreed, now);
        state.recompute_deadline();
        state
    }

    /// Gives the members of a group that was just adopted the session timeout of the group's settings.
    pub fn with_settings(mut self, image: &Image, now: Now) -> Self {
        self.read_settings(image);
        self.adopt_agreed(self.agreed.clone(), now);
        self.recompute_deadline();
        self
    }

    /// A running session keeps its deadline, because its member learns the new interval only with its next heartbeat.
    fn read_settings(&mut self, image: &Image) {
        let ConsumerTimeouts { session_ms, heartbeat_ms } = self.defaults.of_group(image, &self.name);
        (self.limits.session_timeout_ms, self.limits.heartbeat_interval_ms) = (session_ms, heartbeat_ms);
    }

    /// Time (`Now::mono_ms`) at which [`Self::tick`] is due. It may be early, never late.
    pub fn next_deadline(&self) -> Option<u64> {
        self.deadline
    }

    /// Whether the image contains everything that is known here, so that the state may be dropped and created
    /// again when the group is next needed.
    pub fn is_idle(&self) -> bool {
        self.sessions.is_empty() && self.proposed.is_none()
    }

    /// This broker is no longer the coordinator: refuses all waiting requests, so that the clients look for
    /// the new one.
    pub fn unload(mut self) -> Vec<Effect<HeartbeatResponse>> {
        self.refuse_all(&GroupError::NotCoordinator);
        self.outbox.take()
    }

    /// Handles ConsumerGroupHeartbeat. The response may come with a later event, once the state on which it
    /// depends is agreed. Only the topics of `image` are used, here and in the other functions.
    pub fn heartbeat(
        &mut self,
        request: HeartbeatRequest,
        reply: ReplyId,
        image: &Image,
        now: Now,
    ) -> Vec<Effect<HeartbeatResponse>> {
        self.read_settings(image);
        if let Err(error) = self.try_heartbeat(request, reply, image, now) {
            self.outbox.refuse(reply, error);
        }
        self.finish()
    }

    fn try_heartbeat(
        &mut self,
        request: HeartbeatRequest,
        reply: ReplyId,
        image: &Image,
        now: Now,
    ) -> Result<(), GroupError> {
        draft::check(&request, &self.limits)?;
        let seen = self.member(&request.member_id).cloned();
        let waiting = WaitingHeartbeat { reply, request, seen };
        if self.is_unchanged(&waiting.request) {
            self.respond(waiting, now);
            return Ok(());
        }
        let request = &waiting.request;
        if let Some(at) = self.queue.iter().position(|w| w.request.member_id == request.member_id) {
            // The client gave up its earlier request and sent another.
            let earlier = self.queue.remove(at);
            self.outbox.refuse(earlier.reply, GroupError::NotCoordinator);
        }
        if self.queue.len() >= self.limits.max_members {
            return Err(GroupError::GroupMaxSizeReached);
        }
        self.queue.push(waiting);
        self.propose_next(image, now);
        Ok(())
    }

    /// Whether the member has reached its target and reports nothing new.
    fn is_unchanged(&self, request: &HeartbeatRequest) -> bool {
        let Some(group) = &self.agreed else { return false };
        if request.epoch <= JOIN_EPOCH || self.needs_topic_check {
            return false;
        }
        let Ok(member) = draft::check_epoch(group, request) else { return false };
        let same = draft::updated(member, request, &self.limits).is_ok_and(|m| Arc::ptr_eq(&m, member));
        same && member.is_at(group.target_epoch)
    }

    /// Handles the group's state in a new image (`None`: it does not exist). Must be called in image order,
    /// whenever the delta names the group; intermediate images may be skipped.
    pub fn image(
        &mut self,
        group: Option<&Arc<ConsumerGroup>>,
        image: &Image,
        now: Now,
    ) -> Vec<Effect<HeartbeatResponse>> {
        if self.agreed.as_ref() == group {
            return Vec::new();
        }
        let ours = |p: &mut PendingProposal| group.is_some_and(|group| draft::same_content(group, &p.next));
        if let Some(proposed) = self.proposed.take_if(ours) {
            self.set_agreed(group.cloned(), now);
            for waiting in proposed.waiting {
                self.respond(waiting, now);
            }
        } else {
            // Another coordinator made a change. The partitions that members reported here belong to another
            // state of the group.
            self.refuse_all(&GroupError::NotCoordinator);
            self.adopt_agreed(group.cloned(), now);
        }
        self.propose_next(image, now);
        self.finish()
    }

    /// Topics were created or deleted, or got more partitions.
    pub fn topics_changed(&mut self, image: &Image, now: Now) -> Vec<Effect<HeartbeatResponse>> {
        self.needs_topic_check = !self.sessions.is_empty() || self.proposed.is_some();
        self.propose_next(image, now);
        self.finish()
    }

    /// A proposal failed, or its outcome is unknown. It is sent again after a pause, unless the image shows
    /// the outcome by then.
    pub fn proposal_failed(
        &mut self,
        id: ProposalId,
        failure: ProposalFailure,
        now: Now,
    ) -> Vec<Effect<HeartbeatResponse>> {
        let retry_at = self.retry_at(now);
        let Some(proposed) = self.proposed.as_mut().filter(|p| p.id == id) else { return Vec::new() };
        proposed.retry_at = retry_at;
        let error = match failure {
            ProposalFailure::Rejected(Rejection::OtherGroupProtocol) => GroupError::OtherProtocol,
            // The agreed state has changed: the image will show how.
            ProposalFailure::Rejected(Rejection::StaleGroupVersion(_)) | ProposalFailure::Unknown => {
                return self.finish();
            }
            ProposalFailure::Rejected(rejection) => GroupError::Refused(rejection),
        };
        self.refuse_all(&error);
        self.needs_topic_check = !self.sessions.is_empty();
        // Changes caused by deadlines are proposed again after a pause.
        for session in self.sessions.values_mut() {
            session.expires_ms = session.expires_ms.max(retry_at);
            session.revoke_by = session.revoke_by.map(|by| by.max(retry_at));
            session.rejoin_by = session.rejoin_by.map(|by| by.max(retry_at));
        }
        self.finish()
    }

    /// Handles deadlines. Due at [`Self::next_deadline`]; an earlier or later call does no harm.
    pub fn tick(&mut self, image: &Image, now: Now) -> Vec<Effect<HeartbeatResponse>> {
        if self.deadline.is_none_or(|deadline| deadline > now.mono_ms) {
            return Vec::new();
        }
        self.read_settings(image);
        let retry_at = self.retry_at(now);
        match &mut self.proposed {
            Some(proposed) if proposed.retry_at <= now.mono_ms => {
                proposed.id = self.outbox.propose(proposed.command.clone());
                proposed.retry_at = retry_at;
            }
            Some(_) => {}
            None => self.propose_next(image, now),
        }
        self.finish()
    }

    /// Checks whether a commit can succeed, and returns the member with which to propose it; `apply` decides.
    /// `epoch` is `None` for a commit without a member (Kafka's −1), which is accepted only if the group has
    /// no members.
    pub fn commit_check(
        &self,
        member_id: &Arc<str>,
        epoch: Option<GroupEpoch>,
    ) -> Result<Option<CommitMember>, GroupError> {
        let Some(epoch) = epoch else {
            let is_empty = self.sessions.is_empty();
            return if is_empty { Ok(None) } else { Err(GroupError::UnknownMemberId) };
        };
        match self.member(member_id) {
            None => Err(GroupError::UnknownMemberId),
            Some(member) if member.epoch != epoch || member.away => Err(GroupError::StaleMemberEpoch),
            Some(_) => {
                Ok(Some(CommitMember { generation: Generation(epoch.0), member_id: member_id.clone() }))
            }
        }
    }

    pub fn describe(&self) -> ConsumerGroupDescription {
        let empty = ConsumerGroup::empty();
        let group = self.agreed.as_deref().unwrap_or(&empty);
        ConsumerGroupDescription {
            phase: self.agreed.as_deref().map_or(GroupPhase::Dead, phase_of),
            epoch: group.epoch,
            target_epoch: group.target_epoch,
            assignor: preferred_assignor(group, &self.limits.assignors),
            members: group.members.iter().map(|(id, member)| (id.clone(), member.clone())).collect(),
        }
    }

    /// Builds a draft with everything that is due, and proposes it. If it equals the agreed state, its
    /// requests get their responses at once.
    fn propose_next(&mut self, image: &Image, now: Now) {
        if self.proposed.is_some() {
            return;
        }
        let mut draft = Draft::from_agreed(self.agreed.as_deref());
        for id in self.expired(now) {
            draft.remove(&id);
        }
        let mut waiting = Vec::new();
        let mut asked = BTreeMap::new();
        for w in std::mem::take(&mut self.queue) {
            // If the member has got a response since, that belonged to another request. Then this one is old,
            // and so are the partitions that it reports.
            let current = same_assignment_state(w.seen.as_ref(), self.member(&w.request.member_id));
            let taken = match current || w.request.epoch < JOIN_EPOCH {
                true => draft.add_request(&w.request, &self.limits),
                false => Err(GroupError::NotCoordinator),
            };
            match taken {
                Ok(()) => {
                    asked.insert(w.request.member_id.clone(), w.request.owned.clone());
                    waiting.push(w);
                }
                Err(error) => self.outbox.refuse(w.reply, error),
            }
        }
        if draft.retarget || std::mem::take(&mut self.needs_topic_check) {
            draft.retarget(image, &self.limits);
        }
        draft.reconcile(&asked);
        let Some(change) = draft.change_from(self.agreed.as_deref(), now.wall_ms) else {
            for w in waiting {
                self.respond(w, now);
            }
            return;
        };
        let expected = self.agreed.as_ref().map(|group| group.version);
        let command = Command::AlterConsumerGroup { group: self.name.clone(), expected, change };
        let id = self.outbox.propose(command.clone());
        let retry_at = self.retry_at(now);
        self.proposed = Some(PendingProposal { next: draft.group, command, id, retry_at, waiting });
    }

    /// Members with an expired deadline that have no waiting request.
    fn expired(&self, now: Now) -> Vec<Arc<str>> {
        let due = |session: &Session| {
            let limits = [Some(session.expires_ms), session.revoke_by, session.rejoin_by];
            limits.into_iter().flatten().any(|by| by <= now.mono_ms)
        };
        let asks = |id: &Arc<str>| self.queue.iter().any(|w| w.request.member_id == *id);
        self.sessions.iter().filter(|(id, s)| due(s) && !asks(id)).map(|(id, _)| id.clone()).collect()
    }

    /// Responds to a request from the agreed state.
    fn respond(&mut self, waiting: WaitingHeartbeat, now: Now) {
        let WaitingHeartbeat { reply, request, .. } = waiting;
        if let Some(session) = self.sessions.get_mut(&request.member_id) {
            session.expires_ms = now.mono_ms + u64::from(self.limits.session_timeout_ms);
        }
        let heartbeat_interval_ms = self.limits.heartbeat_interval_ms;
        let member_id = request.member_id.clone();
        if request.epoch < JOIN_EPOCH {
            let epoch = request.epoch;
            return self.outbox.reply(
                reply,
                HeartbeatResponse { member_id, epoch, heartbeat_interval_ms, assignment: None },
            );
        }
        let Some(member) = self.member(&member_id).cloned() else {
            return self.outbox.refuse(reply, GroupError::UnknownMemberId);
        };
        let session = self.sessions.get_mut(&member_id).expect("agreed members have sessions");
        let last_sent = session.last_sent.replace(member.clone());
        // The member was sent this epoch but uses the one before, so that response was lost.
        let repeat = last_sent.as_ref().is_some_and(|last_sent| last_sent.epoch == member.epoch)
            && request.epoch != member.epoch.0;
        let news = last_sent.is_none_or(|last_sent| last_sent.assigned != member.assigned);
        let assignment = (request.is_full() || news || repeat).then(|| member.assigned.clone());
        self.outbox.reply(
            reply,
            HeartbeatResponse { member_id, epoch: member.epoch.0, heartbeat_interval_ms, assignment },
        );
    }

    fn member(&self, id: &str) -> Option<&Arc<ConsumerMember>> {
        self.agreed.as_ref()?.members.get(id)
    }

    fn adopt_agreed(&mut self, agreed: Option<Arc<ConsumerGroup>>, now: Now) {
        self.sessions.clear();
        self.set_agreed(agreed, now);
        self.needs_topic_check = !self.sessions.is_empty();
    }

    /// Stores the agreed state and updates the sessions to match its members.
    fn set_agreed(&mut self, agreed: Option<Arc<ConsumerGroup>>, now: Now) {
        let mut before = std::mem::take(&mut self.sessions);
        for (id, member) in agreed.iter().flat_map(|group| &group.members) {
            let mut session = before.remove(id).unwrap_or_else(|| Session {
                expires_ms: now.mono_ms + u64::from(self.limits.session_timeout_ms),
                ..Session::default()
            });
            let same = self.member(id).is_some_and(|before| before.revoking == member.revoking);
            let by = now.mono_ms + u64::from(member.rebalance_timeout_ms);
            session.revoke_by = match member.revoking.is_empty() {
                true => None,
                false => Some(session.revoke_by.filter(|_| same).unwrap_or(by)),
            };
            if self.member(id).is_none_or(|before| before.epoch != member.epoch) {
                session.rejoin_by = None;
            }
            self.sessions.insert(id.clone(), session);
        }
        self.agreed = agreed;
    }

    fn refuse_all(&mut self, error: &GroupError) {
        let proposed = self.proposed.take().map(|p| p.waiting).unwrap_or_default();
        for waiting in proposed.into_iter().chain(std::mem::take(&mut self.queue)) {
            self.outbox.refuse(waiting.reply, error.clone());
        }
    }

    fn retry_at(&self, now: Now) -> u64 {
        now.mono_ms + u64::from(self.limits.propose_retry_ms.max(1))
    }

    /// Completes the handling of an event and returns its effects.
    fn finish(&mut self) -> Vec<Effect<HeartbeatResponse>> {
        self.recompute_deadline();
        assert!(self.queue.is_empty() || self.proposed.is_some(), "requests wait only for a proposal");
        let members = self.agreed.as_ref().map_or(0, |group| group.members.len());
        assert_eq!(self.sessions.len(), members, "agreed members have sessions");
        self.outbox.take()
    }

    fn recompute_deadline(&mut self) {
        self.deadline = match &self.proposed {
            Some(proposed) => Some(proposed.retry_at),
            None if self.needs_topic_check => Some(0),
            None => {
                let limits =
                    self.sessions.values().flat_map(|s| [Some(s.expires_ms), s.revoke_by, s.rejoin_by]);
                limits.flatten().min()
            }
        };
    }
}

/// The phase of an agreed group.
pub fn phase_of(group: &ConsumerGroup) -> GroupPhase {
    match (group.members.is_empty(), group.is_stable()) {
        (true, _) => GroupPhase::Empty,
        (false, true) => GroupPhase::Stable,
        (false, false) => GroupPhase::Reconciling,
    }
}

/// Whether everything that a response tells the member is the same in `a` and `b`.
fn same_assignment_state(a: Option<&Arc<ConsumerMember>>, b: Option<&Arc<ConsumerMember>>) -> bool {
    match (a, b) {
        (None, None) => true,
        (Some(a), Some(b)) => {
            Arc::ptr_eq(a, b)
                || (a.epoch == b.epoch
                    && a.assigned == b.assigned
                    && a.revoking == b.revoking
                    && a.away == b.away)
        }
        _ => false,
    }
}
