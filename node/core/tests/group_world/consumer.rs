//! Members of the consumer protocol.

pub use super::GROUP;
use super::{Coordinator, Effects};
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline_core::group::consumer::*;
use strandline_core::group::*;
use strandline_metadata::command::tp;
use strandline_metadata::{CommitMember, ConsumerGroup, Image, Partitions, Response, Topic};
use strandline_record::{Generation, TopicId};
use uuid::Uuid;

pub type World = super::World<ConsumerGroupState>;

impl Coordinator for ConsumerGroupState {
    type Response = HeartbeatResponse;
    type Group = ConsumerGroup;
    type Limits = ConsumerGroupLimits;

    fn agreed(image: &Image) -> Option<&Arc<ConsumerGroup>> {
        image.consumer_groups.get(GROUP)
    }

    fn start(agreed: Option<Arc<ConsumerGroup>>, limits: ConsumerGroupLimits, now: Now) -> Self {
        Self::adopt(GROUP.into(), agreed, limits, now)
    }

    fn on_image(&mut self, group: Option<&Arc<ConsumerGroup>>, image: &Image, now: Now) -> Effects<Self> {
        self.image(group, image, now)
    }

    fn on_failure(&mut self, id: ProposalId, failure: ProposalFailure, now: Now) -> Effects<Self> {
        self.proposal_failed(id, failure, now)
    }

    fn on_tick(&mut self, image: &Image, now: Now) -> Effects<Self> {
        self.tick(image, now)
    }

    fn deadline(&self) -> Option<u64> {
        self.next_deadline()
    }
}

/// Derives a topic's id from its name, of up to 16 bytes.
pub fn topic(name: &str) -> TopicId {
    let mut bytes = [0; 16];
    bytes[..name.len()].copy_from_slice(name.as_bytes());
    TopicId(Uuid::from_bytes(bytes))
}

fn name_of(topic: TopicId) -> String {
    topic.0.as_bytes().iter().take_while(|b| **b != 0).map(|b| char::from(*b)).collect()
}

/// `set("a", &[0, 2])`: partitions 0 and 2 of topic `a`.
pub fn set(name: &str, numbers: &[i32]) -> Partitions {
    numbers.iter().map(|n| tp(topic(name), *n)).collect()
}

/// The first request of a member.
pub fn join(member: &str, topics: &[&str]) -> HeartbeatRequest {
    HeartbeatRequest {
        member_id: member.into(),
        epoch: JOIN_EPOCH,
        instance_id: None,
        rack: None,
        client_id: "client".into(),
        client_host: "/10.0.0.1".into(),
        rebalance_timeout_ms: Some(20_000),
        topics: Some(topics.iter().map(|name| Arc::from(*name)).collect()),
        regex: None,
        assignor: None,
        is_classic: false,
        owned: Some(Partitions::default()),
    }
}

pub fn join_static(member: &str, instance: &str, topics: &[&str]) -> HeartbeatRequest {
    HeartbeatRequest { instance_id: Some(instance.into()), ..join(member, topics) }
}

/// A heartbeat without changes.
pub fn plain(member: &str, epoch: i32) -> HeartbeatRequest {
    HeartbeatRequest { epoch, rebalance_timeout_ms: None, topics: None, owned: None, ..join(member, &[]) }
}

/// A heartbeat that reports the member's partitions.
pub fn owning(member: &str, epoch: i32, owned: Partitions) -> HeartbeatRequest {
    HeartbeatRequest { owned: Some(owned), ..plain(member, epoch) }
}

impl World {
    /// Creates a world with these topics and partition counts.
    pub fn with_topics(topics: &[(&str, i32)]) -> Self {
        let mut world = Self::new();
        for (name, partitions) in topics {
            world.set_topic(name, *partitions);
        }
        world
    }

    /// Creates a topic, grows it, or deletes it (0 partitions). The coordinators are not informed.
    pub fn set_topic(&mut self, name: &str, partitions: i32) {
        let id = topic(name);
        if partitions == 0 {
            self.image.topics.remove_mut(&id);
            self.image.topic_ids.remove_mut(name);
            return;
        }
        let topic = Topic { id, name: name.into(), partitions, configs: BTreeMap::new(), created_at_ms: 0 };
        self.image.topic_ids.insert_mut(name.into(), id);
        self.image.topics.insert_mut(id, Arc::new(topic));
    }

    pub fn tell_topics(&mut self, to: usize) {
        let now = self.now();
        let effects = self.coordinators[to].topics_changed(&self.image, now);
        self.carry_out(to, effects);
    }

    /// Sends a request to a coordinator.
    pub fn beat(&mut self, at: usize, request: HeartbeatRequest) -> ReplyId {
        let reply = self.reply_id();
        let now = self.now();
        let effects = self.coordinators[at].heartbeat(request, reply, &self.image, now);
        self.carry_out(at, effects);
        reply
    }

    /// Sends a request to the first coordinator and lets Raft agree on its proposals.
    pub fn ask(&mut self, request: HeartbeatRequest) -> HeartbeatResult {
        let reply = self.beat(0, request);
        self.settle();
        self.responses.remove(&reply).expect("answered once Raft has done its part")
    }

    /// Like [`World::ask`], but returns the member's epoch and assignment.
    pub fn exchange(&mut self, request: HeartbeatRequest) -> (i32, Option<Partitions>) {
        let response = self.ask(request).unwrap();
        (response.epoch, response.assignment)
    }

    pub fn refused(&mut self, request: HeartbeatRequest) -> GroupError {
        self.ask(request).unwrap_err()
    }

    /// Applies a commit and returns the response.
    pub fn commit(&mut self, member: &str, epoch: i32) -> Response {
        let member = CommitMember { generation: Generation(epoch), member_id: member.into() };
        self.commit_as(Some(member), tp(topic("a"), 0))
    }

    /// `7/7 Stable: m1@7 a[0,1]; m2@7 a[2] -a[3]`: epochs of group and target, then for each member its
    /// epoch, its assigned partitions, and the partitions that it must give up.
    pub fn summary(&self) -> String {
        let d = self.coordinators[0].describe();
        let list = |partitions: &Partitions, sign: &str| -> String {
            partitions
                .by_topic()
                .map(|(id, of)| {
                    let name = name_of(id);
                    let numbers: Vec<_> = of.iter().map(|p| p.0.to_string()).collect();
                    format!(" {sign}{name}[{}]", numbers.join(","))
                })
                .collect()
        };
        let members: Vec<_> = d
            .members
            .iter()
            .map(|(id, m)| {
                let away = if m.away { " away" } else { "" };
                format!("{id}@{}{}{}{away}", m.epoch, list(&m.assigned, ""), list(&m.revoking, "-"))
            })
            .collect();
        format!("{}/{} {}: {}", d.epoch, d.target_epoch, d.phase.as_str(), members.join("; "))
    }

    /// Lets every member send heartbeats until nothing changes, each reporting its last assignment.
    pub fn converge(&mut self) {
        for _ in 0..10 {
            let group = self.agreed().cloned().expect("a group with members");
            for (id, member) in &group.members {
                if !member.away {
                    let _ = self.ask(owning(id, member.epoch.0, member.assigned.clone()));
                }
            }
            if self.agreed().is_some_and(|group| group.is_stable()) {
                return;
            }
        }
        panic!("the group does not come to rest: {}", self.summary());
    }

    /// A stable group of members with these names, subscribed to these topics.
    pub fn stable(topics: &[(&str, i32)], members: &[&str]) -> Self {
        let mut world = Self::with_topics(topics);
        let names: Vec<_> = topics.iter().map(|(name, _)| *name).collect();
        for member in members {
            world.ask(join(member, &names)).unwrap();
        }
        world.converge();
        world
    }

    pub fn epoch_of(&self, member: &str) -> i32 {
        self.agreed().unwrap().members[member].epoch.0
    }

    pub fn assigned(&self, member: &str) -> Partitions {
        self.agreed().unwrap().members[member].assigned.clone()
    }
}
