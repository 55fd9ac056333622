//! Faults for a group of either protocol, under two brokers that both always believe that they are the
//! coordinator: lost, repeated and reordered proposals, lagging images, time-outs and failovers.

use super::{Coordinator, Proposal, World};
use std::collections::BTreeSet;
use std::sync::Arc;
use strandline_core::group::{ProposalFailure, ReplyId};
use strandline_metadata::{CommitMember, Rejection, Response};
use strandline_record::TopicPartition;

/// A group with clients of type `K`. `R` holds what the protocol's own checks have to remember.
pub struct Chaos<C: Coordinator, K, R> {
    pub world: World<C>,
    pub clients: Vec<K>,
    pub record: R,
    /// Every state of the group that Raft has agreed on, in order.
    pub views: Vec<Option<Arc<C::Group>>>,
    /// Number of these states that each coordinator has seen.
    seen: [usize; 2],
    /// Replies that a lost coordinator did not send.
    pub orphaned: BTreeSet<ReplyId>,
    /// Commits on their way to Raft.
    pub commits: Vec<(CommitMember, TopicPartition)>,
    pub accepted_commits: usize,
}

/// The clients and checks of one protocol, whose agreed state is a `G`.
pub trait Protocol<G> {
    /// Lets the client take its next step.
    fn act(&mut self, i: usize, n: usize);
    /// Causes a fault of this protocol; `kind` is 50, or 59 to 62.
    fn disturb(&mut self, kind: u8, client: usize, n: usize);
    /// The client's outstanding request and the coordinator to which it went.
    fn outstanding(&self, i: usize) -> Option<(ReplyId, usize)>;
    /// Runs after every step.
    fn check(&mut self);
    /// Checks a change of the agreed state.
    fn check_agreed(&mut self, before: Option<&G>, group: &G);
    /// Checks a commit that Raft has accepted.
    fn check_commit(group: &G, member: &CommitMember, tp: TopicPartition);
    fn check_rejection(_: &Rejection) {}
}

impl<C: Coordinator, K, R: Default> Chaos<C, K, R>
where
    Self: Protocol<C::Group>,
{
    /// Replaces the world's coordinators by two with its present limits.
    pub fn new(mut world: World<C>, clients: impl Iterator<Item = K>) -> Self {
        world.coordinators.clear();
        world.adopt();
        world.adopt();
        Self {
            world,
            clients: clients.collect(),
            record: R::default(),
            views: vec![None],
            seen: [0; 2],
            orphaned: BTreeSet::new(),
            commits: Vec::new(),
            accepted_commits: 0,
        }
    }

    /// Takes a fixed sequence of steps, long enough to prove that groups do form under random ones.
    pub fn take_fixed_steps(&mut self) {
        let mut x = 0x2545_f491_4f6c_dd1d_u64;
        for _ in 0..20_000 {
            x ^= x << 13;
            x ^= x >> 7;
            x ^= x << 17;
            self.step((x >> 32) as u8, (x >> 40) as usize % 256);
        }
    }

    pub fn step(&mut self, kind: u8, n: usize) {
        let client = n % self.clients.len();
        let coordinator = n % 2;
        match kind % 64 {
            0..=25 => self.act(client, n / self.clients.len()),
            26..=27 => self.calm(n),
            28..=39 => self.apply_proposal(n, false),
            40..=49 => self.show(coordinator, 1 + n / 2 % 4),
            51 => self.apply_proposal(n, true),
            52 => self.lose_proposal(n),
            53 if n.is_multiple_of(4) => self.world.advance(n as u64 * 40),
            53..=55 => self.world.advance(n as u64 * 4),
            56..=58 => self.apply_commit(n),
            kind @ (50 | 59..=62) => self.disturb(kind, client, n),
            _ => self.lose_coordinator(coordinator, n / 2 % 4),
        }
        self.check();
    }

    /// Delivers everything for a moment.
    fn calm(&mut self, n: usize) {
        for i in 0..self.clients.len() {
            self.act(i, n + i);
        }
        for _ in 0..50 {
            if self.world.proposals.is_empty() {
                break;
            }
            self.apply_proposal(n, false);
            self.show(0, usize::MAX / 2);
            self.show(1, usize::MAX / 2);
        }
    }

    pub fn apply_proposal(&mut self, n: usize, keep_a_copy: bool) {
        if self.world.proposals.is_empty() {
            return;
        }
        let proposal = self.world.proposals.remove(n % self.world.proposals.len());
        let response = self.world.apply(&proposal.command);
        let before = self.views.last().expect("never empty").clone();
        let now = self.world.agreed().cloned();
        if now != before {
            self.check_agreed(before.as_deref(), now.as_deref().expect("no group is deleted here"));
            self.views.push(now);
        }
        if keep_a_copy {
            let copy = Proposal { from: usize::MAX, id: proposal.id, command: proposal.command };
            self.world.proposals.push(copy);
        }
        if let Response::Rejected(rejection) = response {
            Self::check_rejection(&rejection);
            if proposal.from < 2 && !n.is_multiple_of(3) {
                self.world.fail(proposal.from, proposal.id, ProposalFailure::Rejected(rejection));
            }
        }
    }

    fn lose_proposal(&mut self, n: usize) {
        if self.world.proposals.is_empty() {
            return;
        }
        let proposal = self.world.proposals.remove(n % self.world.proposals.len());
        if proposal.from < 2 && !n.is_multiple_of(3) {
            self.world.fail(proposal.from, proposal.id, ProposalFailure::Unknown);
        }
    }

    pub fn show(&mut self, coordinator: usize, views: usize) {
        self.seen[coordinator] = (self.seen[coordinator] + views).min(self.views.len() - 1);
        let view = self.views[self.seen[coordinator]].clone();
        let now = self.world.now();
        let effects = self.world.coordinators[coordinator].on_image(view.as_ref(), &self.world.image, now);
        self.world.carry_out(coordinator, effects);
    }

    /// The coordinator's process dies and comes back with an image that it has had, or a later one.
    fn lose_coordinator(&mut self, coordinator: usize, views: usize) {
        self.seen[coordinator] = (self.seen[coordinator] + views).min(self.views.len() - 1);
        let view = self.views[self.seen[coordinator]].clone();
        let limits = self.world.limits.clone();
        let now = self.world.now();
        self.world.coordinators[coordinator] = C::start(view, limits, now);
        for proposal in &mut self.world.proposals {
            if proposal.from == coordinator {
                proposal.from = usize::MAX;
            }
        }
        for i in 0..self.clients.len() {
            if let Some((reply, sent_to)) = self.outstanding(i)
                && sent_to == coordinator
                && self.world.waits(reply)
            {
                self.orphaned.insert(reply);
            }
        }
    }

    fn apply_commit(&mut self, n: usize) {
        if self.commits.is_empty() {
            return;
        }
        let (member, tp) = self.commits.remove(n % self.commits.len());
        if self.world.commit_as(Some(member.clone()), tp) == Response::Done {
            Self::check_commit(self.world.agreed().expect("a group with members"), &member, tp);
            self.accepted_commits += 1;
        }
    }
}
