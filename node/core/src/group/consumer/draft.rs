//! The group's next state, as it is built for one proposal.

use super::reconcile;
use super::subscription::{compile, preferred_assignor, resolve};
use super::types::*;
use crate::group::GroupError;
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline_metadata::consumer_group::CLASSIC;
use strandline_metadata::{
    ConsumerGroup, ConsumerGroupChange, ConsumerMember, GroupEpoch, Image, Partitions,
};
use strandline_record::TopicPartition;

/// The next state of a group.
pub struct Draft {
    pub group: ConsumerGroup,
    /// Whether something that assignments depend on has changed, so that a new target is needed.
    pub retarget: bool,
}

impl Draft {
    pub fn from_agreed(agreed: Option<&ConsumerGroup>) -> Self {
        Draft { group: agreed.cloned().unwrap_or_else(ConsumerGroup::empty), retarget: false }
    }

    pub fn remove(&mut self, id: &Arc<str>) {
        self.retarget |= self.group.members.remove(id).is_some();
    }

    /// Adds a request. The partitions that the member reports count in [`Draft::reconcile`].
    pub fn add_request(
        &mut self,
        request: &HeartbeatRequest,
        limits: &ConsumerGroupLimits,
    ) -> Result<(), GroupError> {
        match request.epoch {
            JOIN_EPOCH => self.join(request, limits),
            LEAVE_EPOCH => {
                let id = find_member(&self.group, request)?.0.clone();
                self.remove(&id);
                Ok(())
            }
            LEAVE_TEMPORARILY_EPOCH => self.leave_temporarily(request),
            _ => {
                let member = check_epoch(&self.group, request)?;
                let next = updated(member, request, limits)?;
                self.put(request.member_id.clone(), next, limits)
            }
        }
    }

    fn join(&mut self, request: &HeartbeatRequest, limits: &ConsumerGroupLimits) -> Result<(), GroupError> {
        let before = match &request.instance_id {
            Some(instance) => member_of_instance(&self.group, instance),
            None => self.group.members.get_key_value(&request.member_id),
        };
        let same_id = self.group.members.get(&request.member_id);
        if let Some((id, member)) = before
            && **id != *request.member_id
            && !member.away
        {
            return Err(GroupError::UnreleasedInstanceId);
        }
        if request.instance_id.is_some() && same_id.is_some_and(|m| m.instance_id != request.instance_id) {
            return Err(GroupError::InvalidRequest(
                "the member is known with another group.instance.id, or without one",
            ));
        }
        if before.is_none() && self.group.members.len() >= limits.max_members {
            return Err(GroupError::GroupMaxSizeReached);
        }
        let was = before.map(|(id, _)| id.clone());
        // A joining member has given up all its partitions.
        let fresh = match before {
            Some((_, member)) => ConsumerMember {
                assigned: Partitions::default(),
                revoking: Partitions::default(),
                away: false,
                client_id: request.client_id.clone(),
                client_host: request.client_host.clone(),
                ..ConsumerMember::clone(member)
            },
            None => new_member(request),
        };
        let next = updated(&Arc::new(fresh), request, limits)?;
        let same = before.is_some_and(|(_, member)| same_subscription(member, &next));
        self.put(request.member_id.clone(), next, limits)?;
        // The new incarnation of a static member takes over its place and its target.
        if let Some(was) = was.filter(|was| **was != *request.member_id) {
            self.group.members.remove(&was);
        }
        self.retarget |= !same;
        Ok(())
    }

    fn leave_temporarily(&mut self, request: &HeartbeatRequest) -> Result<(), GroupError> {
        let (id, member) = find_member(&self.group, request)?;
        if member.instance_id.is_none() {
            return Err(GroupError::InvalidRequest(
                "leaving temporarily (member epoch -2) requires a group.instance.id",
            ));
        }
        let id = id.clone();
        let away = ConsumerMember { away: true, ..ConsumerMember::clone(member) };
        self.group.members.insert(id, Arc::new(away));
        Ok(())
    }

    fn put(
        &mut self,
        id: Arc<str>,
        next: Arc<ConsumerMember>,
        limits: &ConsumerGroupLimits,
    ) -> Result<(), GroupError> {
        let before = self.group.members.get(&id);
        if before.is_some_and(|before| Arc::ptr_eq(before, &next)) {
            return Ok(());
        }
        let size = bytes_of(&id, &next);
        if size > limits.max_member_bytes {
            return Err(GroupError::InvalidRequest("the member's subscription is too large"));
        }
        let others: usize =
            self.group.members.iter().filter(|(other, _)| **other != id).map(|(id, m)| bytes_of(id, m)).sum();
        if others + size > limits.max_group_bytes {
            return Err(GroupError::GroupMaxSizeReached);
        }
        self.retarget |= before.is_some_and(|before| !same_subscription(before, &next));
        self.group.members.insert(id, next);
        Ok(())
    }

    /// Computes a new target assignment if one is needed, and raises the group epoch with it.
    pub fn retarget(&mut self, image: &Image, limits: &ConsumerGroupLimits) {
        if self.group.members.is_empty() && !self.retarget {
            return;
        }
        let (input, hash) = resolve(&self.group, image);
        if !self.retarget && hash == self.group.topics_hash {
            return;
        }
        let epoch = self.group.epoch.0.checked_add(1).expect("a group changes fewer than 2^31 times");
        self.group.epoch = GroupEpoch(epoch);
        self.group.target_epoch = GroupEpoch(epoch);
        self.group.topics_hash = hash;
        let mut targets = preferred_assignor(&self.group, &limits.assignors).assign(&input);
        for (id, member) in &mut self.group.members {
            let target = targets.remove(id).expect("an assignor returns an entry for every member");
            if member.target != target {
                Arc::make_mut(member).target = target;
            }
        }
    }

    /// Moves each member in `asked` one step towards its target, given the partitions that it reports, and
    /// also each member that is absent.
    pub fn reconcile(&mut self, asked: &BTreeMap<Arc<str>, Option<Partitions>>) {
        let target_epoch = self.group.target_epoch;
        let behind = |id: &Arc<str>, m: &ConsumerMember| {
            if m.away {
                !m.assigned.is_subset(&m.target) || !m.revoking.is_empty()
            } else {
                asked.contains_key(id) && !m.is_at(target_epoch)
            }
        };
        let todo: Vec<Arc<str>> =
            self.group.members.iter().filter(|(id, m)| behind(id, m)).map(|(id, _)| id.clone()).collect();
        if todo.is_empty() {
            return;
        }
        let mut owners: BTreeMap<TopicPartition, Arc<str>> = BTreeMap::new();
        for (id, member) in &self.group.members {
            owners.extend(member.owned().map(|tp| (tp, id.clone())));
        }
        for id in todo {
            let member = &self.group.members[&id];
            let next = match asked.get(&id).filter(|_| !member.away) {
                Some(owned) => {
                    let taken = |tp: &TopicPartition| owners.get(tp).is_some_and(|owner| *owner != id);
                    reconcile::step(member, target_epoch, owned.as_ref(), taken)
                }
                None => reconcile::step_while_away(member),
            };
            for tp in member.owned() {
                owners.remove(&tp);
            }
            owners.extend(next.owned().map(|tp| (tp, id.clone())));
            self.group.members.insert(id, next);
        }
    }

    /// Returns the change to propose, or `None` if the draft equals the agreed state.
    pub fn change_from(&self, agreed: Option<&ConsumerGroup>, wall_ms: i64) -> Option<ConsumerGroupChange> {
        let empty = ConsumerGroup::empty();
        let before = agreed.unwrap_or(&empty);
        if same_content(before, &self.group) {
            return None;
        }
        let gone = before.members.keys().filter(|id| !self.group.members.contains_key(*id));
        let changed =
            self.group.members.iter().filter(|(id, member)| before.members.get(*id) != Some(member));
        Some(ConsumerGroupChange {
            epoch: self.group.epoch,
            target_epoch: self.group.target_epoch,
            topics_hash: self.group.topics_hash,
            members: gone
                .map(|id| (id.clone(), None))
                .chain(changed.map(|(id, member)| (id.clone(), Some(member.clone()))))
                .collect(),
            changed_at_ms: wall_ms,
        })
    }
}

/// Whether two groups are equal except for version and time.
pub fn same_content(a: &ConsumerGroup, b: &ConsumerGroup) -> bool {
    a.epoch == b.epoch
        && a.target_epoch == b.target_epoch
        && a.topics_hash == b.topics_hash
        && a.members == b.members
}

/// Checks that do not depend on the group.
pub fn check(request: &HeartbeatRequest, limits: &ConsumerGroupLimits) -> Result<(), GroupError> {
    let invalid = |why| Err(GroupError::InvalidRequest(why));
    if request.member_id.is_empty() {
        return invalid("the member id is empty");
    }
    if request.instance_id.as_ref().is_some_and(|i| i.is_empty()) {
        return invalid("group.instance.id is empty");
    }
    if request.rack.as_ref().is_some_and(|rack| rack.is_empty()) {
        return invalid("the rack is empty");
    }
    match request.epoch {
        JOIN_EPOCH => {
            if request.rebalance_timeout_ms.is_none() {
                return invalid("a joining member must give its rebalance timeout");
            }
            if request.owned.as_ref().is_none_or(|owned| !owned.is_empty()) {
                return invalid("a joining member must not own partitions");
            }
            if request.topics.is_none() && request.regex.is_none() {
                return invalid("a joining member must give its subscription");
            }
        }
        LEAVE_TEMPORARILY_EPOCH if request.instance_id.is_none() => {
            return invalid("leaving temporarily (member epoch -2) requires a group.instance.id");
        }
        epoch if epoch < LEAVE_TEMPORARILY_EPOCH => return invalid("invalid member epoch"),
        _ => {}
    }
    if let Some(name) = &request.assignor
        && !limits.assignors.iter().any(|assignor| assignor.name() == &**name)
    {
        let offered: Vec<_> = limits.assignors.iter().map(|a| a.name()).collect();
        return Err(GroupError::UnsupportedAssignor(offered.join(", ")));
    }
    match &request.regex {
        Some(pattern) if pattern.len() > limits.max_regex_bytes => {
            Err(GroupError::InvalidRegularExpression("the pattern is too long".to_owned()))
        }
        _ => Ok(()),
    }
}

/// Returns the member that sent a request with a member epoch, if that epoch is valid.
pub fn check_epoch<'a>(
    group: &'a ConsumerGroup,
    request: &HeartbeatRequest,
) -> Result<&'a Arc<ConsumerMember>, GroupError> {
    let (_, member) = find_member(group, request)?;
    if request.epoch > member.epoch.0 && !member.away {
        // The member knows a later epoch: this broker's image is behind.
        return Err(GroupError::NotCoordinator);
    }
    let current = request.epoch == member.epoch.0;
    // The response with the current epoch may have been lost. Then the member's partitions must be among its
    // assigned ones.
    let previous = request.epoch == member.previous_epoch.0
        && request.owned.as_ref().is_some_and(|owned| owned.is_subset(&member.assigned));
    if member.away || !(current || previous) {
        return Err(GroupError::FencedMemberEpoch);
    }
    Ok(member)
}

fn find_member<'a>(
    group: &'a ConsumerGroup,
    request: &HeartbeatRequest,
) -> Result<(&'a Arc<str>, &'a Arc<ConsumerMember>), GroupError> {
    if let Some(instance) = &request.instance_id {
        let (id, member) = member_of_instance(group, instance).ok_or(GroupError::UnknownMemberId)?;
        return if **id == *request.member_id { Ok((id, member)) } else { Err(GroupError::FencedInstanceId) };
    }
    group.members.get_key_value(&request.member_id).ok_or(GroupError::UnknownMemberId)
}

fn member_of_instance<'a>(
    group: &'a ConsumerGroup,
    instance: &str,
) -> Option<(&'a Arc<str>, &'a Arc<ConsumerMember>)> {
    group.members.iter().find(|(_, m)| m.instance_id.as_deref() == Some(instance))
}

fn new_member(request: &HeartbeatRequest) -> ConsumerMember {
    ConsumerMember {
        instance_id: request.instance_id.clone(),
        rack: None,
        client_id: request.client_id.clone(),
        client_host: request.client_host.clone(),
        topics: Default::default(),
        regex: None,
        assignor: None,
        rebalance_timeout_ms: 0,
        away: false,
        epoch: GroupEpoch(0),
        previous_epoch: GroupEpoch(0),
        assigned: Partitions::default(),
        revoking: Partitions::default(),
        target: Partitions::default(),
    }
}

/// Returns the member updated with the request's data, or the same `Arc` if nothing changed.
pub fn updated(
    member: &Arc<ConsumerMember>,
    request: &HeartbeatRequest,
    limits: &ConsumerGroupLimits,
) -> Result<Arc<ConsumerMember>, GroupError> {
    let mut next = ConsumerMember::clone(member);
    if let Some(rack) = &request.rack {
        next.rack = Some(rack.clone());
    }
    if let Some(timeout) = request.rebalance_timeout_ms {
        next.rebalance_timeout_ms = timeout.min(limits.rebalance_timeout_max_ms);
    }
    if let Some(topics) = &request.topics {
        next.topics = topics.clone();
    }
    if let Some(regex) = &request.regex {
        next.regex = (!regex.is_empty()).then(|| regex.clone());
    }
    match &request.assignor {
        _ if request.is_classic => next.assignor = Some(CLASSIC.into()),
        Some(assignor) => next.assignor = Some(assignor.clone()),
        // The member has changed to the consumer protocol.
        None if member.is_classic() => next.assignor = None,
        None => {}
    }
    if let Some(pattern) = next.regex.as_ref().filter(|_| next.regex != member.regex) {
        compile(pattern)?;
    }
    Ok(if next == **member { member.clone() } else { Arc::new(next) })
}

fn same_subscription(a: &ConsumerMember, b: &ConsumerMember) -> bool {
    let assignor = |member: &ConsumerMember| member.assignor.clone().filter(|_| !member.is_classic());
    a.topics == b.topics && a.regex == b.regex && assignor(a) == assignor(b) && a.rack == b.rack
}

fn bytes_of(id: &str, member: &ConsumerMember) -> usize {
    let text = |text: &Option<Arc<str>>| text.as_ref().map_or(0, |text| text.len());
    id.len()
        + member.client_id.len()
        + member.client_host.len()
        + text(&member.instance_id)
        + text(&member.rack)
        + text(&member.regex)
        + text(&member.assignor)
        + member.topics.iter().map(|topic| topic.len()).sum::<usize>()
}
