//! JoinGroup: admission of members, and when a join requires a rebalance.

use super::state::{GroupState, InitialDelay, JoinWait, Member, Phase, Replacement, metadata_for};
use super::types::*;
use crate::group::*;
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline_metadata::{Command, Group, GroupMember};

impl GroupState {
    /// Handles JoinGroup. The response may come with a later event, once the next generation is agreed.
    pub fn join(&mut self, request: JoinRequest, reply: ReplyId, now: Now) -> Vec<Effect<ClassicResponse>> {
        if let Err(error) = self.try_join(request, reply, now) {
            self.outbox.refuse(reply, error);
        }
        self.finish()
    }

    fn try_join(&mut self, request: JoinRequest, reply: ReplyId, now: Now) -> Result<(), GroupError> {
        self.check_join(&request)?;
        let wait = JoinWait { reply, can_skip_assignment: request.can_skip_assignment };
        let info = self.member_info(&request);
        if request.member_id.is_empty() {
            if let Some(instance) = &request.instance_id {
                if let Some(old) = self.instances.get(instance).cloned() {
                    self.check_space(Some(&old), &info)?;
                    self.replace_static(old, request.new_member_id, info, wait, now);
                    return Ok(());
                }
            } else if request.require_known_member_id {
                self.check_space(None, &info)?;
                self.pending_ids.insert(
                    request.new_member_id.clone(),
                    now.mono_ms + u64::from(request.session_timeout_ms),
                );
                return Err(GroupError::MemberIdRequired { member_id: request.new_member_id });
            }
            self.check_space(None, &info)?;
            self.join_new(request.new_member_id, info, request.protocol_type, false, wait, now);
            return Ok(());
        }
        if request.instance_id.is_none() && self.pending_ids.contains_key(&request.member_id) {
            self.check_space(Some(&request.member_id), &info)?;
            self.pending_ids.remove(&request.member_id);
            self.join_new(request.member_id, info, request.protocol_type, true, wait, now);
            return Ok(());
        }
        self.check_member(&request.member_id, request.instance_id.as_deref())?;
        self.check_space(Some(&request.member_id), &info)?;
        self.rejoin(request.member_id, info, wait, now);
        Ok(())
    }

    fn check_join(&self, request: &JoinRequest) -> Result<(), GroupError> {
        let limits = &self.limits;
        let sessions = limits.session_timeout_min_ms..=limits.session_timeout_max_ms;
        if !sessions.contains(&request.session_timeout_ms) {
            let (min_ms, max_ms) = sessions.into_inner();
            return Err(GroupError::InvalidSessionTimeout { min_ms, max_ms });
        }
        if request.protocols.len() > limits.max_protocols {
            return Err(GroupError::InvalidRequest("too many protocols"));
        }
        if request.instance_id.as_ref().is_some_and(|i| i.is_empty()) {
            return Err(GroupError::InvalidRequest("group.instance.id is empty"));
        }
        if request.protocol_type.is_empty() || request.protocols.is_empty() {
            return Err(GroupError::InconsistentGroupProtocol);
        }
        if !self.members.is_empty() {
            // As in Kafka, the member's own earlier protocols count as well: a member cannot drop a protocol
            // on which the others rely.
            let shared = self.shared_protocols();
            let fits = request.protocols.iter().any(|(name, _)| shared.contains_key(name));
            if request.protocol_type != self.protocol_type || !fits {
                return Err(GroupError::InconsistentGroupProtocol);
            }
        }
        Ok(())
    }

    /// Checks the limits for one more member, or for member `replaced` with new data.
    fn check_space(&self, replaced: Option<&Arc<str>>, info: &GroupMember) -> Result<(), GroupError> {
        let limits = &self.limits;
        let size = member_bytes(info);
        if size > limits.max_member_bytes {
            return Err(GroupError::InvalidRequest("the member's metadata is too large"));
        }
        let others = self.members.iter().filter(|(id, _)| replaced != Some(id));
        let bytes: usize = others.map(|(_, m)| member_bytes(&m.info)).sum();
        if bytes + size > limits.max_group_bytes {
            return Err(GroupError::GroupMaxSizeReached);
        }
        let known =
            replaced.is_some_and(|id| self.members.contains_key(id) || self.pending_ids.contains_key(id));
        if !known && self.members.len() + self.pending_ids.len() >= limits.max_members {
            return Err(GroupError::GroupMaxSizeReached);
        }
        Ok(())
    }

    fn member_info(&self, request: &JoinRequest) -> GroupMember {
        GroupMember {
            instance_id: request.instance_id.clone(),
            client_id: request.client_id.clone(),
            client_host: request.client_host.clone(),
            session_timeout_ms: request.session_timeout_ms,
            // 0 means that the field is missing (JoinGroup 0 has none); the session time-out is used, as in
            // Kafka.
            rebalance_timeout_ms: match request.rebalance_timeout_ms {
                0 => request.session_timeout_ms,
                given => given.min(self.limits.rebalance_timeout_max_ms),
            },
            protocols: request.protocols.clone(),
            assignment: Arc::default(),
        }
    }

    fn join_new(
        &mut self,
        id: Arc<str>,
        info: GroupMember,
        protocol_type: Arc<str>,
        knows_id: bool,
        wait: JoinWait,
        now: Now,
    ) {
        if self.members.is_empty() {
            self.protocol_type = protocol_type;
        }
        self.add_member(id.clone(), info, knows_id, now);
        self.wait_for_join(&id, wait);
        if let Phase::Preparing { initial: Some(initial), .. } = &mut self.phase {
            initial.joined_since = true;
        }
        self.rebalance(now);
    }

    /// A known member joins again.
    fn rejoin(&mut self, id: Arc<str>, info: GroupMember, wait: JoinWait, now: Now) {
        let is_leader = self.agreed.as_ref().is_some_and(|g| g.leader.as_ref() == Some(&id));
        let member = self.members.get_mut(&id).expect("checked above");
        let same = member.info.protocols == info.protocols;
        // The agreed state of this member stays until the next generation; the new time-outs count at once.
        // As in Kafka, a static member remains one if it joins again without its instance id.
        member.info = GroupMember { instance_id: member.info.instance_id.take(), ..info };
        member.knows_id = true;
        member.extend_session(now);
        let rebalance = match &self.phase {
            Phase::Empty => unreachable!("an empty group has no members"),
            Phase::Preparing { .. } | Phase::Agreeing { .. } => true,
            // The response was lost, or the coordinator changed.
            Phase::Completing { .. } => !same,
            // A leader joins again when it wants another assignment, for example because topics changed.
            Phase::Stable { .. } => !same || is_leader,
        };
        if rebalance {
            self.wait_for_join(&id, wait);
            self.rebalance(now);
        } else {
            let member = self.members.get_mut(&id).expect("checked above");
            member.synced = false;
            if let Phase::Stable { sync_deadline } = &mut self.phase {
                let own = now.mono_ms + u64::from(member.info.rebalance_timeout_ms);
                *sync_deadline = Some(sync_deadline.map_or(own, |d| d.max(own)));
            }
            let response = self.join_response(&id, wait, None);
            self.outbox.reply(wait.reply, response);
        }
    }

    /// A static member comes back without its member id, for example after a restart (KIP-345).
    fn replace_static(&mut self, old: Arc<str>, to: Arc<str>, info: GroupMember, wait: JoinWait, now: Now) {
        if let Some(Replacement { wait: Some(earlier), .. }) = self.replacing.remove(&old) {
            self.outbox.refuse(earlier.reply, GroupError::FencedInstanceId);
        }
        let quiet = match (&self.phase, &self.agreed) {
            (Phase::Stable { .. }, Some(agreed)) => {
                let before = &self.members[&old].info;
                let same_topics = topics_of(before, &agreed.protocol) == topics_of(&info, &agreed.protocol);
                same_topics && self.select_protocol(Some((&old, &info))) == Some(agreed.protocol.clone())
            }
            _ => false,
        };
        if !quiet {
            self.rename_member(&old, &to, info, now);
            self.wait_for_join(&to, wait);
            self.rebalance(now);
            return;
        }
        self.propose_replacement(old, to, info, Some(wait), now);
    }

    pub(super) fn propose_replacement(
        &mut self,
        from: Arc<str>,
        to: Arc<str>,
        info: GroupMember,
        wait: Option<JoinWait>,
        now: Now,
    ) {
        let proposal = self.outbox.propose(Command::ReplaceMember {
            group: self.name.clone(),
            generation: self.generation(),
            from: from.clone(),
            to: to.clone(),
            member: info.clone(),
        });
        let retry_at = self.retry_at(now);
        self.replacing.insert(from, Replacement { to, info, wait, proposal, retry_at });
    }

    /// Makes the member wait for the next generation. An earlier JoinGroup of the same member is refused.
    fn wait_for_join(&mut self, id: &Arc<str>, wait: JoinWait) {
        let member = self.members.get_mut(id).expect("only members wait");
        member.joined = true;
        let earlier = member.join.replace(wait);
        if let Some(earlier) = earlier {
            self.outbox.refuse(earlier.reply, GroupError::RebalanceInProgress);
        }
    }

    /// Starts a rebalance, or lets the one in progress continue.
    pub(super) fn rebalance(&mut self, now: Now) {
        match &self.phase {
            // A proposal cannot be withdrawn; the members are compared once its outcome is known.
            Phase::Agreeing { .. } => return,
            Phase::Preparing { .. } => {}
            Phase::Empty | Phase::Completing { .. } | Phase::Stable { .. } => self.prepare(now),
        }
        self.try_complete_join(now);
    }

    fn prepare(&mut self, now: Now) {
        for (from, replacement) in std::mem::take(&mut self.replacing) {
            // The command may still be applied or not; the new member takes part in the next generation in
            // either case.
            self.rename_member(&from, &replacement.to, replacement.info, now);
            self.members.get_mut(&replacement.to).expect("just renamed").join = replacement.wait;
        }
        self.pending_assignment = None;
        let mut refused = Vec::new();
        for member in self.members.values_mut() {
            member.joined = member.join.is_some();
            if let Some(reply) = member.sync.take() {
                refused.push(reply);
                // The member counted as alive while it was waiting.
                member.extend_session(now);
            }
        }
        for reply in refused {
            self.outbox.refuse(reply, GroupError::RebalanceInProgress);
        }
        let whole = now.mono_ms + self.rebalance_timeout_ms();
        let delay = u64::from(self.limits.initial_rebalance_delay_ms);
        self.phase = if matches!(self.phase, Phase::Empty) && delay > 0 {
            let initial = InitialDelay { hard_deadline: whole, joined_since: false };
            Phase::Preparing { deadline: whole.min(now.mono_ms + delay), initial: Some(initial) }
        } else {
            Phase::Preparing { deadline: whole, initial: None }
        };
    }

    /// Completes the join phase if no member is missing.
    pub(super) fn try_complete_join(&mut self, now: Now) {
        let Phase::Preparing { initial, .. } = &self.phase else { return };
        if self.members.is_empty() {
            self.become_empty(now);
        } else if initial.is_none() && self.pending_ids.is_empty() && self.members.values().all(|m| m.joined)
        {
            self.complete_join(now);
        }
    }

    /// The deadline of the Preparing phase has passed.
    pub(super) fn join_deadline(&mut self, now: Now) {
        let delay = u64::from(self.limits.initial_rebalance_delay_ms);
        if let Phase::Preparing { deadline, initial: Some(initial) } = &mut self.phase
            && initial.joined_since
            && *deadline < initial.hard_deadline
        {
            initial.joined_since = false;
            *deadline = initial.hard_deadline.min(now.mono_ms + delay);
            return;
        }
        self.complete_join(now);
    }

    fn complete_join(&mut self, now: Now) {
        // Static members may stay absent until their session ends.
        let missing: Vec<_> = self
            .members
            .iter()
            .filter(|(_, m)| !m.joined && !m.is_static())
            .map(|(id, _)| id.clone())
            .collect();
        for id in missing {
            self.remove_member(&id, GroupError::UnknownMemberId);
        }
        if self.members.is_empty() {
            return self.become_empty(now);
        }
        let Some(leader) = self.elect_leader() else {
            // No member is there to compute assignments: wait until one joins, or until all sessions end.
            let deadline = now.mono_ms + self.rebalance_timeout_ms().max(1);
            self.phase = Phase::Preparing { deadline, initial: None };
            return;
        };
        let Some(protocol) = self.select_protocol(None) else {
            // Each join is checked against the other members, so this requires a member that joined through
            // another coordinator. Members that join again are checked against it.
            let agreed = self.agreed.clone();
            return self.refuse_and_adopt(agreed.as_ref(), GroupError::RebalanceInProgress, now);
        };
        let members = self.members.iter().map(|(id, m)| (id.clone(), m.info.clone())).collect();
        self.propose_generation(protocol, Some(leader), members, now);
    }

    /// The last member is gone. That is a generation too, so that offsets may be set without a member.
    fn become_empty(&mut self, now: Now) {
        assert!(self.members.is_empty());
        if self.agreed.as_ref().is_some_and(|g| !g.members.is_empty()) {
            self.propose_generation(Arc::from(""), None, BTreeMap::new(), now);
        } else {
            self.phase = Phase::Empty;
        }
    }

    fn elect_leader(&self) -> Option<Arc<str>> {
        let before = self.agreed.as_ref().and_then(|g| g.leader.as_ref());
        let joined = || self.members.iter().filter(|(_, m)| m.joined);
        joined()
            .find(|(id, _)| Some(*id) == before)
            .or_else(|| joined().min_by_key(|(_, m)| m.seq))
            .map(|(id, _)| id.clone())
    }

    /// Protocols supported by every member, including members that are about to replace one.
    fn shared_protocols(&self) -> BTreeMap<Arc<str>, u32> {
        let coming = self.replacing.values().map(|r| &r.info);
        shared(self.members.values().map(|m| &m.info).chain(coming))
    }

    /// Each member votes for the first of its protocols that all support. Ties go to the name that sorts
    /// first. `instead` replaces the data of a member that comes back with other protocols.
    fn select_protocol(&self, instead: Option<(&Arc<str>, &GroupMember)>) -> Option<Arc<str>> {
        let infos: Vec<&GroupMember> = self
            .members
            .iter()
            .map(|(id, m)| match instead {
                Some((replaced, info)) if replaced == id => info,
                _ => &m.info,
            })
            .collect();
        let mut votes = shared(infos.iter().copied());
        for info in &infos {
            if let Some((name, _)) = info.protocols.iter().find(|(name, _)| votes.contains_key(name)) {
                *votes.get_mut(name).expect("found above") += 1;
            }
        }
        votes
            .into_iter()
            .max_by_key(|(name, count)| (*count, std::cmp::Reverse(name.clone())))
            .map(|(n, _)| n)
    }

    /// The JoinGroup response for a member of the agreed generation. `was` is the id of the member that it
    /// replaced.
    pub(super) fn join_response(
        &self,
        id: &Arc<str>,
        wait: JoinWait,
        was: Option<&Arc<str>>,
    ) -> ClassicResponse {
        let agreed = self.agreed.as_ref().expect("only agreed generations are sent to members");
        let leads = agreed.leader.as_ref() == Some(id);
        let leader = agreed.leader.clone().unwrap_or_default();
        // A leader that came back without a rebalance must not assign. Protocol versions that cannot express
        // that (before KIP-814) are told that the replaced member leads.
        let (leader, skip_assignment) = match was {
            Some(was) if leads && !wait.can_skip_assignment => (was.clone(), false),
            Some(_) => (leader, leads),
            None => (leader, false),
        };
        let members = if leader == *id { joined_members(agreed) } else { Vec::new() };
        ClassicResponse::Join(JoinResponse {
            generation: agreed.generation,
            protocol_type: agreed.protocol_type.clone(),
            protocol: agreed.protocol.clone(),
            leader,
            member_id: id.clone(),
            members,
            skip_assignment,
        })
    }
}

fn joined_members(group: &Group) -> Vec<JoinedMember> {
    group
        .members
        .iter()
        .map(|(id, member)| JoinedMember {
            member_id: id.clone(),
            instance_id: member.instance_id.clone(),
            metadata: metadata_for(member, &group.protocol).unwrap_or_default(),
        })
        .collect()
}

/// Protocols that all of `members` support, each with zero votes.
fn shared<'a>(members: impl Iterator<Item = &'a GroupMember>) -> BTreeMap<Arc<str>, u32> {
    let mut shared: Option<BTreeMap<Arc<str>, u32>> = None;
    for member in members {
        match &mut shared {
            None => shared = Some(member.protocols.iter().map(|(name, _)| (name.clone(), 0)).collect()),
            Some(shared) => shared.retain(|name, _| member.protocols.iter().any(|(n, _)| n == name)),
        }
    }
    shared.unwrap_or_default()
}

fn member_bytes(info: &GroupMember) -> usize {
    let protocols: usize = info.protocols.iter().map(|(name, metadata)| name.len() + metadata.len()).sum();
    protocols
        + info.client_id.len()
        + info.client_host.len()
        + info.instance_id.as_ref().map_or(0, |i| i.len())
}

/// The part of a ConsumerProtocolSubscription that names the topics: version (2 bytes), count (4), then a
/// length (2) and the name for each topic. If the metadata does not have this format, all of it is returned.
/// The rest (owned partitions, generation) changes at each restart and must not cause a rebalance.
fn topics_of<'a>(info: &'a GroupMember, protocol: &str) -> Option<&'a [u8]> {
    let metadata: &[u8] = info.protocols.iter().find(|(name, _)| **name == *protocol).map(|(_, m)| &**m)?;
    let topics = || {
        let count = u32::from_be_bytes(metadata.get(2..6)?.try_into().ok()?);
        let mut end = 6;
        for _ in 0..count {
            let len = u16::from_be_bytes(metadata.get(end..end + 2)?.try_into().ok()?);
            end += 2 + usize::from(len);
        }
        metadata.get(2..end)
    };
    Some(topics().unwrap_or(metadata))
}

impl Member {
    /// Whether the generation contains the member with the protocols of its last join.
    pub(super) fn is_covered_by(&self, group: &Group, id: &Arc<str>) -> bool {
        group.members.get(id).is_some_and(|m| m.protocols == self.info.protocols)
    }
}
