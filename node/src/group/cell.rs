//! State of one group, of either protocol, and the requests that wait for it.

use super::Groups;
use crate::env::metadata::PROPOSE_DEADLINE;
use crate::error::ServeError;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use strandline_core::group::classic::{ClassicResponse, GroupLimits, GroupState};
use strandline_core::group::consumer::{
    ConsumerGroupLimits, ConsumerGroupState, HeartbeatResponse, HeartbeatResult,
};
use strandline_core::group::{Effect, GroupError, Now, ProposalFailure, ProposalId, ReplyId};
use strandline_metadata::{Command, Image, Rejection};
use tokio::sync::oneshot;

pub(super) struct Cell {
    name: Arc<str>,
    pub state: Mutex<CellState>,
}

impl std::fmt::Debug for Cell {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Cell")
    }
}

pub(super) struct CellState {
    /// `None` once emptied. That happens only to a cell that can no longer be found, so a task that holds it
    /// looks the group up again.
    pub group: Option<ProtocolState>,
    pub waiting: BTreeMap<ReplyId, Waiter>,
    /// Monotonic time of the group's last commit of offsets through this cell.
    pub last_commit_ms: Option<u64>,
    /// Number of states that the cell has held. Failures of one state's proposals do not concern the next.
    incarnation: u64,
    proposals: PendingProposals,
}

/// The commands that wait for Raft, each with its incarnation and its latest id. A group repeats a command whose effect
/// is late. On a slow cluster the copy would take a commit of its own, for which the group's next command waits.
#[derive(Default)]
struct PendingProposals(Vec<(u64, Command, ProposalId)>);

impl PendingProposals {
    fn position(&self, incarnation: u64, command: &Command) -> Option<usize> {
        self.0.iter().position(|(of, known, _)| *of == incarnation && known == command)
    }

    /// Returns whether the command must be proposed. Otherwise it takes the outcome of its running copy.
    fn begin(&mut self, incarnation: u64, command: &Command, id: ProposalId) -> bool {
        let running = self.position(incarnation, command);
        match running {
            Some(at) => self.0[at].2 = id,
            None => self.0.push((incarnation, command.clone(), id)),
        }
        running.is_none()
    }

    /// Returns the id under which the group expects the outcome.
    fn end(&mut self, incarnation: u64, command: &Command) -> Option<ProposalId> {
        let at = self.position(incarnation, command)?;
        Some(self.0.swap_remove(at).2)
    }
}

/// State of a group. A group has the protocol of its members; an empty one takes that of the next member.
pub(super) enum ProtocolState {
    Classic(GroupState),
    Consumer(ConsumerGroupState),
}

pub(super) enum Waiter {
    Classic(oneshot::Sender<Result<ClassicResponse, GroupError>>),
    Consumer(oneshot::Sender<HeartbeatResult>),
}

pub(super) enum Effects {
    Classic(Vec<Effect<ClassicResponse>>),
    Consumer(Vec<Effect<HeartbeatResponse>>),
}

#[derive(Clone, Debug)]
pub(super) struct Limits {
    pub classic: GroupLimits,
    pub consumer: ConsumerGroupLimits,
}

impl Cell {
    pub fn adopt(name: &Arc<str>, image: &Image, limits: &Limits, now: Now) -> Arc<Cell> {
        let group = Some(ProtocolState::adopt(name, image, limits, now));
        let state = CellState {
            group,
            waiting: BTreeMap::new(),
            last_commit_ms: None,
            incarnation: 0,
            proposals: PendingProposals::default(),
        };
        Arc::new(Cell { name: name.clone(), state: Mutex::new(state) })
    }
}

impl CellState {
    /// Runs `work`, and returns `None` if it panicked. That is a bug, which must not end the node: the group
    /// continues from its committed state, which `adopt` returns, and waiting members are told to ask again.
    fn contain<T>(
        &mut self,
        work: impl FnOnce(&mut Self) -> T,
        adopt: impl FnOnce() -> ProtocolState,
    ) -> Option<T> {
        let result = catch_unwind(AssertUnwindSafe(|| work(self)));
        if result.is_err() {
            // An emptied cell stays empty.
            self.group = self.group.take().map(|_| adopt());
            self.incarnation += 1;
            self.waiting.clear();
        }
        result.ok()
    }
}

impl ProtocolState {
    fn adopt(name: &Arc<str>, image: &Image, limits: &Limits, now: Now) -> Self {
        match image.consumer_groups.get(name) {
            Some(_) => Self::consumer(name, image, limits, now),
            None => Self::classic(name, image, limits, now),
        }
    }

    pub fn classic(name: &Arc<str>, image: &Image, limits: &Limits, now: Now) -> Self {
        let agreed = image.groups.get(name).cloned();
        Self::Classic(GroupState::adopt(name.clone(), agreed, limits.classic, now))
    }

    pub fn consumer(name: &Arc<str>, image: &Image, limits: &Limits, now: Now) -> Self {
        let agreed = image.consumer_groups.get(name).cloned();
        Self::Consumer(
            ConsumerGroupState::adopt(name.clone(), agreed, limits.consumer.clone(), now)
                .with_settings(image, now),
        )
    }

    pub fn is_idle(&self) -> bool {
        match self {
            Self::Classic(state) => state.is_idle(),
            Self::Consumer(state) => state.is_idle(),
        }
    }

    pub fn tick(&mut self, image: &Image, now: Now) -> Effects {
        match self {
            Self::Classic(state) => Effects::Classic(match state.next_deadline() {
                Some(deadline) if deadline <= now.mono_ms => state.tick(now),
                _ => Vec::new(),
            }),
            Self::Consumer(state) => Effects::Consumer(state.tick(image, now)),
        }
    }

    /// Whether the image has committed members of the other protocol, which replaces this state.
    pub fn is_superseded(&self, name: &Arc<str>, image: &Image) -> bool {
        match self {
            Self::Classic(_) => image.consumer_groups.get(name).is_some_and(|g| !g.members.is_empty()),
            Self::Consumer(_) => image.groups.get(name).is_some_and(|g| !g.members.is_empty()),
        }
    }

    pub fn follow(&mut self, name: &Arc<str>, image: &Image, now: Now) -> Effects {
        match self {
            Self::Classic(state) => Effects::Classic(state.image(image.groups.get(name), now)),
            Self::Consumer(state) => {
                Effects::Consumer(state.image(image.consumer_groups.get(name), image, now))
            }
        }
    }

    pub fn unload(self) -> Effects {
        match self {
            Self::Classic(state) => Effects::Classic(state.unload()),
            Self::Consumer(state) => Effects::Consumer(state.unload()),
        }
    }

    fn proposal_failed(&mut self, id: ProposalId, failure: ProposalFailure, now: Now) -> Effects {
        match self {
            Self::Classic(state) => Effects::Classic(state.proposal_failed(id, failure, now)),
            Self::Consumer(state) => Effects::Consumer(state.proposal_failed(id, failure, now)),
        }
    }
}

impl Groups {
    /// Runs `work` on a locked cell. All work on a group goes through here, so that a panic in it concerns
    /// that group only.
    pub(super) fn contain<T>(
        &self,
        cell: &Cell,
        state: &mut CellState,
        work: impl FnOnce(&mut CellState) -> T,
    ) -> Option<T> {
        state.contain(work, || {
            tracing::error!(
                group = &*cell.name,
                "the group's coordinator panicked, which is a bug; the group continues from its committed state"
            );
            let image = self.shared.lock().image.clone().unwrap_or_default();
            ProtocolState::adopt(&cell.name, &image, &self.limits, self.now())
        })
    }

    pub(super) fn carry_out(self: &Arc<Self>, cell: &Arc<Cell>, state: &mut CellState, effects: Effects) {
        match effects {
            Effects::Classic(effects) => self.carry_out_each(cell, state, effects, |waiter| match waiter {
                Waiter::Classic(sender) => Some(sender),
                Waiter::Consumer(_) => None,
            }),
            Effects::Consumer(effects) => self.carry_out_each(cell, state, effects, |waiter| match waiter {
                Waiter::Consumer(sender) => Some(sender),
                Waiter::Classic(_) => None,
            }),
        }
    }

    fn carry_out_each<A>(
        self: &Arc<Self>,
        cell: &Arc<Cell>,
        state: &mut CellState,
        effects: Vec<Effect<A>>,
        sender: impl Fn(Waiter) -> Option<oneshot::Sender<Result<A, GroupError>>>,
    ) {
        for effect in effects {
            match effect {
                Effect::Reply { id, response } => {
                    // A waiting client may be gone.
                    if let Some(waiting) = state.waiting.remove(&id).and_then(&sender) {
                        let _ = waiting.send(response);
                    }
                }
                Effect::Propose { id, command } => self.propose(cell, state, id, command),
            }
        }
    }

    /// Proposes a command. Success shows in the image; a failure is reported to the group.
    fn propose(self: &Arc<Self>, cell: &Arc<Cell>, state: &mut CellState, id: ProposalId, command: Command) {
        if !state.proposals.begin(state.incarnation, &command, id) {
            return;
        }
        let image = self.applied_image().unwrap_or_default();
        let decision = image.coordinated(self.context.id, &cell.name, command.clone());
        let groups = self.clone();
        let cell = cell.clone();
        let incarnation = state.incarnation;
        crate::env::spawn(async move {
            let outcome = groups.context.metadata.propose(decision, PROPOSE_DEADLINE).await;
            groups.report_if_full(&cell.name, &outcome);
            let mut state = cell.state.lock();
            let id = state.proposals.end(incarnation, &command).unwrap_or(id);
            let failure = match outcome {
                Ok(_) => return,
                // The group has moved, as the image will show.
                Err(ServeError::Rejected(Rejection::Outdated { .. })) => ProposalFailure::Unknown,
                Err(ServeError::Rejected(rejection)) => ProposalFailure::Rejected(rejection),
                Err(_) => ProposalFailure::Unknown,
            };
            if state.incarnation != incarnation {
                return;
            }
            groups.contain(&cell, &mut state, |state| {
                let Some(group) = state.group.as_mut() else { return };
                let effects = group.proposal_failed(id, failure, groups.now());
                groups.carry_out(&cell, state, effects);
            });
        });
    }

    /// Replaces the group's state by one of the other protocol. Waiting members are told to ask again.
    pub(super) fn replace(self: &Arc<Self>, cell: &Arc<Cell>, state: &mut CellState, next: ProtocolState) {
        if let Some(before) = state.group.replace(next) {
            self.carry_out(cell, state, before.unload());
        }
        state.incarnation += 1;
        state.waiting.clear();
    }

    /// Applies the image to one group, in image order.
    pub(super) fn follow(self: &Arc<Self>, name: &Arc<str>, cell: &Arc<Cell>, image: &Image) {
        self.contain(cell, &mut cell.state.lock(), |state| {
            let Some(group) = state.group.as_mut() else { return };
            let now = self.now();
            if group.is_superseded(name, image) {
                let next = match group {
                    ProtocolState::Classic(_) => ProtocolState::consumer(name, image, &self.limits, now),
                    ProtocolState::Consumer(_) => ProtocolState::classic(name, image, &self.limits, now),
                };
                return self.replace(cell, state, next);
            }
            let effects = group.follow(name, image, now);
            self.carry_out(cell, state, effects);
        });
    }
}

/// Lists the groups of both protocols that have members.
pub(super) fn with_members(image: &Image) -> impl Iterator<Item = &Arc<str>> {
    let classic = image.groups.iter().filter(|(_, group)| !group.members.is_empty()).map(|(name, _)| name);
    let consumer =
        image.consumer_groups.iter().filter(|(_, group)| !group.members.is_empty()).map(|(name, _)| name);
    classic.chain(consumer)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_command_takes_the_outcome_of_its_running_copy() {
        let [one, other] = [1, 2].map(|count| Command::AllocateProducerIds { count });
        let mut proposals = PendingProposals::default();
        assert!(proposals.begin(0, &one, ProposalId(1)));
        assert!(!proposals.begin(0, &one, ProposalId(2)));
        assert!(proposals.begin(0, &other, ProposalId(3)));
        assert!(proposals.begin(1, &one, ProposalId(4)));
        assert_eq!(proposals.end(0, &one), Some(ProposalId(2)));
        assert!(proposals.begin(0, &one, ProposalId(5)));
    }

    #[test]
    fn after_a_panic_the_group_continues_from_its_committed_state() {
        let limits = Limits { classic: GroupLimits::default(), consumer: ConsumerGroupLimits::default() };
        let name = "g".into();
        let image = Image::default();
        let now = Now { mono_ms: 0, wall_ms: 0 };
        let cell = Cell::adopt(&name, &image, &limits, now);
        let mut state = cell.state.lock();
        let (tx, mut waiting) = oneshot::channel();
        state.waiting.insert(ReplyId(1), Waiter::Classic(tx));
        let adopt = || ProtocolState::consumer(&name, &image, &limits, now);
        let outcome = state.contain(|_| panic!("a bug in the coordinator of one group"), adopt);
        assert_eq!(outcome, None::<()>);
        assert!(matches!(state.group, Some(ProtocolState::Consumer(_))));
        assert_eq!(waiting.try_recv(), Err(oneshot::error::TryRecvError::Closed), "the member asks again");
        assert_eq!(state.contain(|state| state.incarnation, adopt), Some(1));
    }
}
