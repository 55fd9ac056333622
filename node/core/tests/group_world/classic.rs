//! Members of the classic protocol.

pub use super::GROUP;
use super::{Coordinator, Effects};
use std::sync::Arc;
use strandline_core::group::classic::*;
use strandline_core::group::*;
use strandline_metadata::command::tp;
use strandline_metadata::{CommitMember, Group, Image, Rejection, Response};
use strandline_record::{Generation, TopicId};
use uuid::Uuid;

pub type World = super::World<GroupState>;

pub const TOPIC: TopicId = TopicId(Uuid::from_u128(7));

impl Coordinator for GroupState {
    type Response = ClassicResponse;
    type Group = Group;
    type Limits = GroupLimits;

    fn agreed(image: &Image) -> Option<&Arc<Group>> {
        image.groups.get(GROUP)
    }

    fn start(agreed: Option<Arc<Group>>, limits: GroupLimits, now: Now) -> Self {
        Self::adopt(GROUP.into(), agreed, limits, now)
    }

    fn on_image(&mut self, group: Option<&Arc<Group>>, _: &Image, now: Now) -> Effects<Self> {
        self.image(group, now)
    }

    fn on_failure(&mut self, id: ProposalId, failure: ProposalFailure, now: Now) -> Effects<Self> {
        self.proposal_failed(id, failure, now)
    }

    fn on_tick(&mut self, _: &Image, now: Now) -> Effects<Self> {
        self.tick(now)
    }

    fn deadline(&self) -> Option<u64> {
        self.next_deadline()
    }
}

impl World {
    pub fn new_member_id(&mut self) -> Arc<str> {
        self.next_member += 1;
        format!("m{}", self.next_member).into()
    }

    pub fn join(&mut self, at: usize, mut request: JoinRequest) -> ReplyId {
        let reply = self.reply_id();
        if request.member_id.is_empty() {
            request.new_member_id = self.new_member_id();
        }
        let now = self.now();
        let effects = self.coordinators[at].join(request, reply, now);
        self.carry_out(at, effects);
        reply
    }

    pub fn sync(
        &mut self,
        at: usize,
        member: &str,
        generation: i32,
        assignments: &[(&str, &[u8])],
    ) -> ReplyId {
        let assignments = assignments.iter().map(|(id, bytes)| ((*id).into(), (*bytes).into())).collect();
        self.sync_as(at, member, None, generation, assignments)
    }

    pub fn sync_as(
        &mut self,
        at: usize,
        member: &str,
        instance: Option<&str>,
        generation: i32,
        assignments: Vec<(Arc<str>, Arc<[u8]>)>,
    ) -> ReplyId {
        let reply = self.reply_id();
        let request = SyncRequest {
            member_id: member.into(),
            instance_id: instance.map(Into::into),
            generation: Generation(generation),
            protocol_type: None,
            protocol: None,
            assignments,
        };
        let now = self.now();
        let effects = self.coordinators[at].sync(request, reply, now);
        self.carry_out(at, effects);
        reply
    }

    pub fn heartbeat(&mut self, at: usize, member: &str, generation: i32) -> Result<(), GroupError> {
        let now = self.now();
        self.coordinators[at].heartbeat(member, None, Generation(generation), now)
    }

    pub fn leave(&mut self, at: usize, member: &str) -> Result<(), GroupError> {
        let now = self.now();
        let (result, effects) = self.coordinators[at].leave(&member.into(), None, now);
        self.carry_out(at, effects);
        result
    }

    /// Applies a commit, whether or not a coordinator would have accepted it, and returns the response.
    pub fn commit(&mut self, member: Option<(&str, i32)>) -> Response {
        let member = member.map(|(member_id, generation)| CommitMember {
            generation: Generation(generation),
            member_id: member_id.into(),
        });
        self.commit_as(member, tp(TOPIC, 0))
    }

    pub fn describe(&self, at: usize) -> GroupDescription {
        self.coordinators[at].describe()
    }

    /// Phase, generation and members, for example `Stable 3: m1 m2`.
    pub fn summary(&self, at: usize) -> String {
        let d = self.describe(at);
        let members: Vec<_> = d.members.iter().map(|m| &*m.member_id).collect();
        format!("{} {}: {}", d.phase.as_str(), d.generation, members.join(" "))
    }

    pub fn joined(&mut self, reply: ReplyId) -> JoinResponse {
        match self.take(reply) {
            Some(Ok(ClassicResponse::Join(response))) => response,
            other => panic!("not a join answer: {other:?}"),
        }
    }

    pub fn synced(&mut self, reply: ReplyId) -> Vec<u8> {
        match self.take(reply) {
            Some(Ok(ClassicResponse::Sync(response))) => response.assignment.to_vec(),
            other => panic!("not a sync answer: {other:?}"),
        }
    }

    pub fn refused(&mut self, reply: ReplyId) -> GroupError {
        match self.take(reply) {
            Some(Err(error)) => error,
            other => panic!("not an error: {other:?}"),
        }
    }

    /// Introduces a dynamic member, which has got its id but has not joined yet.
    pub fn introduce(&mut self, at: usize) -> Arc<str> {
        let reply = self.join(at, dynamic(""));
        match self.refused(reply) {
            GroupError::MemberIdRequired { member_id } => member_id,
            other => panic!("{other:?}"),
        }
    }

    /// A stable group with this number of dynamic members. The first one leads, and the assignment of `m1` is
    /// `m1`.
    pub fn stable(members: usize) -> (Self, Vec<Arc<str>>) {
        let mut world = Self::new();
        let ids: Vec<_> = (0..members).map(|_| world.introduce(0)).collect();
        let requests: Vec<_> = ids.iter().map(|id| dynamic(id)).collect();
        world.stabilize(requests);
        (world, ids)
    }

    /// All of `requests` join at the first coordinator, and the leader assigns. Returns the join responses.
    pub fn stabilize(&mut self, requests: Vec<JoinRequest>) -> Vec<JoinResponse> {
        let joins: Vec<_> = requests.into_iter().map(|request| self.join(0, request)).collect();
        self.advance(1_000);
        self.settle();
        let responses: Vec<_> = joins.into_iter().map(|reply| self.joined(reply)).collect();
        self.assign(&responses);
        responses
    }

    /// Everyone syncs; each member is assigned its own name.
    pub fn assign(&mut self, responses: &[JoinResponse]) {
        let leader = responses.iter().find(|a| a.leader == a.member_id).expect("the leader is among them");
        let assignments: Vec<(Arc<str>, Arc<[u8]>)> =
            leader.members.iter().map(|m| (m.member_id.clone(), m.member_id.as_bytes().into())).collect();
        let syncs: Vec<_> = responses
            .iter()
            .map(|a| {
                let brought = if a.member_id == a.leader { assignments.clone() } else { Vec::new() };
                self.sync_as(0, &a.member_id, None, a.generation.get(), brought)
            })
            .collect();
        self.settle();
        for (response, sync) in responses.iter().zip(syncs) {
            assert_eq!(self.synced(sync), response.member_id.as_bytes());
        }
        assert_eq!(self.describe(0).phase, GroupPhase::Stable);
    }
}

pub fn dynamic(member_id: &str) -> JoinRequest {
    JoinRequest {
        member_id: member_id.into(),
        instance_id: None,
        client_id: "client".into(),
        client_host: "/10.0.0.1".into(),
        session_timeout_ms: 10_000,
        rebalance_timeout_ms: 30_000,
        protocol_type: "consumer".into(),
        protocols: vec![("range".into(), subscription("topic", b""))],
        require_known_member_id: true,
        can_skip_assignment: false,
        new_member_id: "".into(),
    }
}

pub fn static_member(instance: &str, member_id: &str) -> JoinRequest {
    JoinRequest { instance_id: Some(instance.into()), ..dynamic(member_id) }
}

/// Bytes that begin like a ConsumerProtocolSubscription for one topic, followed by `rest`.
pub fn subscription(topic: &str, rest: &[u8]) -> Arc<[u8]> {
    let mut bytes = vec![0, 3, 0, 0, 0, 1, 0, topic.len() as u8];
    bytes.extend(topic.as_bytes());
    bytes.extend(rest);
    bytes.into()
}

pub fn rejected(rejection: Rejection) -> Response {
    Response::Rejected(rejection)
}
