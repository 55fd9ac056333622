//! A group with its coordinators and its agreed state, for the tests of `core::group`. It uses the real
//! `machine::apply`; a coordinator sees new images when the test says so.

pub mod chaos;
pub mod classic;
pub mod consumer;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use strandline_core::group::{Effect, GroupError, Now, ProposalFailure, ProposalId, ReplyId};
use strandline_metadata::{Command, CommitMember, CommittedOffset, Delta, Image, Response, machine};
use strandline_record::{Offset, TopicPartition};
use uuid::Uuid;

pub const GROUP: &str = "g";

/// The events that the coordinators of both protocols have in common.
pub trait Coordinator: Sized {
    type Response: Clone;
    type Group: PartialEq;
    type Limits: Clone + Default;

    fn agreed(image: &Image) -> Option<&Arc<Self::Group>>;
    fn start(agreed: Option<Arc<Self::Group>>, limits: Self::Limits, now: Now) -> Self;
    fn on_image(&mut self, group: Option<&Arc<Self::Group>>, image: &Image, now: Now) -> Effects<Self>;
    fn on_failure(&mut self, id: ProposalId, failure: ProposalFailure, now: Now) -> Effects<Self>;
    fn on_tick(&mut self, image: &Image, now: Now) -> Effects<Self>;
    fn deadline(&self) -> Option<u64>;
}

pub type Effects<C> = Vec<Effect<<C as Coordinator>::Response>>;

pub struct Proposal {
    /// Coordinator that made the proposal.
    pub from: usize,
    pub id: ProposalId,
    pub command: Command,
}

pub struct World<C: Coordinator> {
    pub image: Image,
    pub now_ms: u64,
    pub limits: C::Limits,
    pub coordinators: Vec<C>,
    /// Proposals on their way to Raft.
    pub proposals: Vec<Proposal>,
    /// Number of proposals ever made.
    pub proposed: usize,
    /// Responses that the test has not read yet.
    pub responses: BTreeMap<ReplyId, Result<C::Response, GroupError>>,
    /// Every response ever given, in order.
    pub log: Vec<(ReplyId, Result<C::Response, GroupError>)>,
    responded: BTreeSet<ReplyId>,
    next_reply: u64,
    next_member: u64,
}

impl<C: Coordinator> World<C> {
    pub fn new() -> Self {
        let mut image = Image::default();
        let form = Command::FormCluster {
            cluster_id: Uuid::from_u128(1),
            now_ms: 0,
            metadata_version: Default::default(),
        };
        assert_eq!(machine::apply(&mut image, 1, &form, &mut Delta::default()), Response::Done);
        let mut world = Self {
            image,
            now_ms: 1_000,
            limits: C::Limits::default(),
            coordinators: Vec::new(),
            proposals: Vec::new(),
            proposed: 0,
            responses: BTreeMap::new(),
            log: Vec::new(),
            responded: BTreeSet::new(),
            next_reply: 0,
            next_member: 0,
        };
        world.adopt();
        world
    }

    pub fn now(&self) -> Now {
        Now { mono_ms: self.now_ms, wall_ms: 1_700_000_000_000 + self.now_ms as i64 }
    }

    pub fn agreed(&self) -> Option<&Arc<C::Group>> {
        C::agreed(&self.image)
    }

    /// Adds a coordinator that starts from the present image. Returns its index.
    pub fn adopt(&mut self) -> usize {
        let state = C::start(self.agreed().cloned(), self.limits.clone(), self.now());
        self.coordinators.push(state);
        self.coordinators.len() - 1
    }

    pub fn carry_out(&mut self, from: usize, effects: Effects<C>) {
        for effect in effects {
            match effect {
                Effect::Reply { id, response } => {
                    assert!(self.responded.insert(id), "a request is answered once");
                    self.log.push((id, response.clone()));
                    self.responses.insert(id, response);
                }
                Effect::Propose { id, command } => {
                    self.proposed += 1;
                    self.proposals.push(Proposal { from, id, command });
                }
            }
        }
    }

    pub fn apply(&mut self, command: &Command) -> Response {
        let encoded = Command::decode(&command.encode()).expect("a command reads back");
        let index = self.image.index + 1;
        machine::apply(&mut self.image, index, &encoded, &mut Delta::default())
    }

    /// Shows the present image to a coordinator.
    pub fn show(&mut self, to: usize) {
        let group = self.agreed().cloned();
        let now = self.now();
        let effects = self.coordinators[to].on_image(group.as_ref(), &self.image, now);
        self.carry_out(to, effects);
    }

    /// Applies the oldest proposal; the coordinators do not learn of it yet.
    pub fn agree_one(&mut self) -> Response {
        let proposal = self.proposals.remove(0);
        self.apply(&proposal.command)
    }

    /// Applies all proposals and shows the images to all coordinators, until nothing is left to do.
    pub fn settle(&mut self) {
        while !self.proposals.is_empty() {
            let proposal = self.proposals.remove(0);
            let response = self.apply(&proposal.command);
            for coordinator in 0..self.coordinators.len() {
                self.show(coordinator);
            }
            if let Response::Rejected(rejection) = response {
                self.fail(proposal.from, proposal.id, ProposalFailure::Rejected(rejection));
            }
        }
    }

    pub fn fail(&mut self, coordinator: usize, id: ProposalId, failure: ProposalFailure) {
        let now = self.now();
        let effects = self.coordinators[coordinator].on_failure(id, failure, now);
        self.carry_out(coordinator, effects);
    }

    /// Advances the time of all coordinators.
    pub fn advance(&mut self, ms: u64) {
        let end = self.now_ms + ms;
        loop {
            let due = self.coordinators.iter().filter_map(C::deadline).min();
            let Some(due) = due.filter(|due| *due <= end) else { break };
            self.now_ms = self.now_ms.max(due);
            let now = self.now();
            for at in 0..self.coordinators.len() {
                let effects = self.coordinators[at].on_tick(&self.image, now);
                self.carry_out(at, effects);
                let next = self.coordinators[at].deadline();
                assert!(next.is_none_or(|next| next > self.now_ms), "a tick leaves nothing due");
            }
        }
        self.now_ms = end;
    }

    pub fn take(&mut self, reply: ReplyId) -> Option<Result<C::Response, GroupError>> {
        self.responses.remove(&reply)
    }

    pub fn waits(&self, reply: ReplyId) -> bool {
        !self.responses.contains_key(&reply)
    }

    pub fn reply_id(&mut self) -> ReplyId {
        self.next_reply += 1;
        ReplyId(self.next_reply)
    }

    /// Applies a commit, whether or not a coordinator would have accepted it, and returns the response.
    pub fn commit_as(&mut self, member: Option<CommitMember>, tp: TopicPartition) -> Response {
        let offset = CommittedOffset {
            offset: Offset(1),
            leader_epoch: None,
            metadata: None,
            commit_time_ms: 0,
            origin: Default::default(),
        };
        self.apply(&Command::CommitOffsets { group: GROUP.into(), member, offsets: vec![(tp, offset)] })
    }
}
