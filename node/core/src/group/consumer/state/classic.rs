//! Members that speak the classic protocol in a group of the consumer protocol (the migration of KIP-848).
//!
//! The group treats them like any other members; their generation is their member epoch. They take a step
//! towards their target when they join, because only then can they give up partitions, and a heartbeat tells
//! them when there is a step to take. The agreed group contains everything that is needed, so any coordinator
//! can continue.

use super::*;
use std::collections::BTreeSet;
use strandline_metadata::consumer_group::CLASSIC;
use strandline_metadata::{ConsumerGroupChange, Group, Partitions};

/// Reply id for requests whose response is discarded.
const NO_REPLY: ReplyId = ReplyId(0);

/// The parts of JoinGroup that matter here.
#[derive(Clone, Debug)]
pub struct ClassicJoin {
    pub member_id: Arc<str>,
    /// Whether the client has no member id, so that the broker chose this one.
    pub is_new: bool,
    pub instance_id: Option<Arc<str>>,
    pub rack: Option<Arc<str>>,
    pub client_id: Arc<str>,
    pub client_host: Arc<str>,
    pub rebalance_timeout_ms: u32,
    pub topics: BTreeSet<Arc<str>>,
    /// Partitions that the member keeps while it joins: none, except for cooperative members.
    pub owned: Partitions,
}

/// Subscription and assignment of a member of a classic group, decoded from the clients' own format.
#[derive(Clone, Debug)]
pub struct ClassicMember {
    pub rack: Option<Arc<str>>,
    pub topics: BTreeSet<Arc<str>>,
    pub assigned: Partitions,
}

/// Returns the commands that move an assigned classic group to the consumer protocol. Its members stay, with
/// their partitions, and its generation becomes the group epoch. The commands form one batch: the first
/// empties the classic group, which the second requires. `None` if the assignment gives a partition to two
/// members.
pub fn migration(
    name: &Arc<str>,
    classic: &Group,
    mut members: BTreeMap<Arc<str>, ClassicMember>,
    wall_ms: i64,
) -> Option<Command> {
    let epoch = GroupEpoch(classic.generation.0);
    let mut member = |id: &Arc<str>| {
        let known = classic.members.get(id)?;
        let ClassicMember { rack, topics, assigned } = members.remove(id)?;
        Some(Arc::new(ConsumerMember {
            instance_id: known.instance_id.clone(),
            rack,
            client_id: known.client_id.clone(),
            client_host: known.client_host.clone(),
            topics,
            regex: None,
            assignor: Some(CLASSIC.into()),
            rebalance_timeout_ms: known.rebalance_timeout_ms,
            away: false,
            epoch,
            previous_epoch: epoch,
            target: assigned.clone(),
            assigned,
            revoking: Partitions::default(),
        }))
    };
    let all: Option<BTreeMap<_, _>> =
        classic.members.keys().map(|id| Some((id.clone(), Some(member(id)?)))).collect();
    // Without a hash of the topics, the coordinator computes a target as soon as it sees the group.
    let change = ConsumerGroupChange {
        epoch,
        target_epoch: epoch,
        topics_hash: 0,
        members: all?,
        changed_at_ms: wall_ms,
    };
    ConsumerGroup::empty().changed(0, &change).check().ok()?;
    let empty = Group {
        generation: Generation(classic.generation.0.checked_add(1)?),
        protocol: "".into(),
        leader: None,
        members: BTreeMap::new(),
        changed_at_ms: wall_ms,
        assigned: true,
        ..classic.clone()
    };
    Some(Command::Batch(vec![
        Command::PutGeneration { group: name.clone(), expected: Some(classic.generation), next: empty },
        Command::AlterConsumerGroup { group: name.clone(), expected: None, change },
    ]))
}

impl ConsumerGroupState {
    /// Handles JoinGroup, which is processed like a heartbeat; [`Self::classic_sync`] returns the member's
    /// partitions.
    pub fn classic_join(
        &mut self,
        join: ClassicJoin,
        reply: ReplyId,
        image: &Image,
        now: Now,
    ) -> Vec<Effect<HeartbeatResponse>> {
        let holder = join.instance_id.as_deref().and_then(|instance| self.member_of_instance(instance));
        let other = holder.filter(|(id, _)| *id != join.member_id);
        if other.is_some() && !join.is_new {
            // The member was replaced, and must not replace its successor.
            self.outbox.refuse(reply, GroupError::FencedInstanceId);
            return self.finish();
        }
        // A restarted static member has not left the group before it joins again.
        if let Some((before, false)) = other {
            let gone = HeartbeatRequest {
                member_id: before,
                epoch: LEAVE_TEMPORARILY_EPOCH,
                ..empty_request(join.instance_id.clone())
            };
            if let Err(error) = self.try_heartbeat(gone, NO_REPLY, image, now) {
                self.outbox.refuse(reply, error);
                return self.finish();
            }
        }
        let known = self.member(&join.member_id).filter(|member| !member.away);
        let (epoch, owned) = match known {
            Some(member) => (member.epoch.0, join.owned),
            None => (JOIN_EPOCH, Partitions::default()),
        };
        let request = HeartbeatRequest {
            member_id: join.member_id,
            epoch,
            rack: join.rack,
            client_id: join.client_id,
            client_host: join.client_host,
            rebalance_timeout_ms: Some(join.rebalance_timeout_ms),
            topics: Some(join.topics),
            owned: Some(owned),
            is_classic: true,
            ..empty_request(join.instance_id)
        };
        self.heartbeat(request, reply, image, now)
    }

    /// Handles SyncGroup: returns the partitions that the member may consume in its generation.
    pub fn classic_sync(
        &mut self,
        member_id: &str,
        instance: Option<&str>,
        generation: Generation,
        now: Now,
    ) -> Result<Partitions, GroupError> {
        let member = self.classic_member(member_id, instance, generation, now)?;
        let group_epoch = self.agreed.as_ref().map_or(member.epoch, |group| group.epoch);
        // A member that has partitions to give up gets those that it may keep, and joins again automatically.
        if member.epoch < group_epoch && member.revoking.is_empty() {
            return Err(GroupError::RebalanceInProgress);
        }
        Ok(member.assigned.clone())
    }

    /// Handles Heartbeat. `RebalanceInProgress` tells the member to join again.
    pub fn classic_heartbeat(
        &mut self,
        member_id: &str,
        instance: Option<&str>,
        generation: Generation,
        now: Now,
    ) -> Result<(), GroupError> {
        let member = self.classic_member(member_id, instance, generation, now)?;
        let must_join = self.can_advance(member_id, &member);
        let session = self.sessions.get_mut(member_id).expect("agreed members have sessions");
        session.rejoin_by = match must_join {
            true => session.rejoin_by.or(Some(now.mono_ms + u64::from(member.rebalance_timeout_ms))),
            false => None,
        };
        self.recompute_deadline();
        if must_join { Err(GroupError::RebalanceInProgress) } else { Ok(()) }
    }

    /// Handles LeaveGroup; an administrator names a static member by its instance id alone.
    pub fn classic_leave(
        &mut self,
        member_id: &Arc<str>,
        instance: Option<&str>,
        image: &Image,
        now: Now,
    ) -> Result<Vec<Effect<HeartbeatResponse>>, GroupError> {
        let member_id = match instance.filter(|_| member_id.is_empty()) {
            Some(instance) => self.member_of_instance(instance).ok_or(GroupError::UnknownMemberId)?.0,
            None => member_id.clone(),
        };
        let instance_id = self.member(&member_id).ok_or(GroupError::UnknownMemberId)?.instance_id.clone();
        if instance.is_some() && instance != instance_id.as_deref() {
            return Err(GroupError::FencedInstanceId);
        }
        let request = HeartbeatRequest { member_id, epoch: LEAVE_EPOCH, ..empty_request(instance_id) };
        Ok(self.heartbeat(request, NO_REPLY, image, now))
    }

    /// Whether the member speaks the classic protocol, whose clients know other error codes. The session tells it
    /// for members that an earlier release has agreed on.
    pub fn is_classic(&self, member_id: &str) -> bool {
        self.member(member_id).is_some_and(|member| member.is_classic())
            || self.sessions.get(member_id).is_some_and(|session| session.classic)
    }

    /// Returns the member if its generation is current, and extends its session.
    fn classic_member(
        &mut self,
        member_id: &str,
        instance: Option<&str>,
        generation: Generation,
        now: Now,
    ) -> Result<Arc<ConsumerMember>, GroupError> {
        if let Some(instance) = instance {
            match self.member_of_instance(instance) {
                None => return Err(GroupError::UnknownMemberId),
                Some((id, _)) if *id != *member_id => return Err(GroupError::FencedInstanceId),
                Some(_) => {}
            }
        }
        let member = self.member(member_id).filter(|member| !member.away).cloned();
        let member = member.ok_or(GroupError::UnknownMemberId)?;
        let session = self.sessions.get_mut(member_id).expect("agreed members have sessions");
        session.classic = true;
        match generation.0.cmp(&member.epoch.0) {
            std::cmp::Ordering::Less => Err(GroupError::IllegalGeneration),
            // The member knows a later epoch: this broker's image is behind.
            std::cmp::Ordering::Greater => Err(GroupError::NotCoordinator),
            std::cmp::Ordering::Equal => {
                session.expires_ms = now.mono_ms + u64::from(self.limits.session_timeout_ms);
                Ok(member)
            }
        }
    }

    /// Returns the member with this instance id, and whether it is absent.
    fn member_of_instance(&self, instance: &str) -> Option<(Arc<str>, bool)> {
        let mut members = self.agreed.iter().flat_map(|group| &group.members);
        let found = members.find(|(_, member)| member.instance_id.as_deref() == Some(instance));
        found.map(|(id, member)| (id.clone(), member.away))
    }

    /// Whether joining would bring the member closer to its target: there is a newer target, it has
    /// partitions to give up, or partitions that it waits for are free.
    fn can_advance(&self, id: &str, member: &ConsumerMember) -> bool {
        let Some(group) = &self.agreed else { return false };
        let others = || group.members.iter().filter(|(other, _)| ***other != *id).map(|(_, other)| other);
        let is_free =
            |tp| !others().any(|other| other.assigned.contains(&tp) || other.revoking.contains(&tp));
        member.epoch < group.target_epoch
            || !member.revoking.is_empty()
            || member.target.iter().any(|tp| !member.assigned.contains(&tp) && is_free(tp))
    }
}

fn empty_request(instance_id: Option<Arc<str>>) -> HeartbeatRequest {
    HeartbeatRequest {
        member_id: "".into(),
        epoch: JOIN_EPOCH,
        instance_id,
        rack: None,
        client_id: "".into(),
        client_host: "".into(),
        rebalance_timeout_ms: None,
        topics: None,
        regex: None,
        assignor: None,
        is_classic: false,
        owned: None,
    }
}
