//! State of a replica while it leads: the deciding [`Leader`], the produce requests that wait for
//! acknowledgement, and the followers' streams.

use super::feed::Feed;
use super::late_writes::ObservedWait;
use super::replica::ReplicaSession;
use super::tier::TierTask;
use super::transactions::LeaderTransactions;
use super::{Acks, Completion, DeferredActions, Partition, Produced, RoleState, ServeError, State};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use strandline_core::partition::transactions::Confirmation;
use strandline_core::partition::{Effects, Leader};
use strandline_record::{BrokerId, LeaderEpoch, Offset, TopicPartition};

pub struct LeaderState {
    pub core: Leader,
    /// Ordered by `end`. A duplicate batch waits for the end of its first copy.
    pub waiting_all: VecDeque<PendingProduce>,
    pub waiting_leader: VecDeque<PendingProduce>,
    pub feeds: BTreeMap<BrokerId, Feed>,
    pub(super) transactions: LeaderTransactions,
    pub(super) tier: Option<TierTask>,
}

/// An appended batch that is not acknowledged yet.
pub struct PendingProduce {
    /// Last offset + 1.
    pub end: Offset,
    pub produced: Produced,
    pub deadline_ms: u64,
    pub completion: Completion,
    pub observed: ObservedWait,
}

impl PendingProduce {
    pub fn new(end: Offset, produced: Produced, deadline_ms: u64, completion: Completion) -> Self {
        PendingProduce { end, produced, deadline_ms, completion, observed: ObservedWait::default() }
    }
}

impl LeaderState {
    pub fn new(core: Leader) -> Self {
        LeaderState {
            core,
            waiting_all: VecDeque::new(),
            waiting_leader: VecDeque::new(),
            feeds: BTreeMap::new(),
            transactions: LeaderTransactions::default(),
            tier: None,
        }
    }

    /// Returns the follower's state, unless it belongs to another stream than `session`.
    pub fn feed_mut(&mut self, session: &Arc<ReplicaSession>) -> Option<&mut Feed> {
        self.feeds.get_mut(&session.broker).filter(|feed| Arc::ptr_eq(&feed.session, session))
    }

    pub fn wait(&mut self, acks: Acks, waiting: PendingProduce) {
        let queue = match acks {
            Acks::All => &mut self.waiting_all,
            Acks::Leader | Acks::None => &mut self.waiting_leader,
        };
        // Nearly always at the back: only a duplicate batch ends earlier.
        let place = queue.partition_point(|other| other.end <= waiting.end);
        queue.insert(place, waiting);
    }

    /// Moves the batches that are now acknowledged to `done`.
    pub fn take_acknowledged(&mut self, done: &mut Vec<(Completion, Result<Produced, ServeError>)>) {
        take_front(&mut self.waiting_all, |end| self.core.is_acknowledged(Acks::All, end), done);
        take_front(&mut self.waiting_leader, |end| self.core.is_acknowledged(Acks::Leader, end), done);
    }

    /// Moves the markers that the high watermark has passed to `confirm`.
    pub fn take_confirmations(&mut self, confirm: &mut Vec<Confirmation>) {
        self.transactions.take_confirmations(self.core.high_watermark(), confirm);
    }

    /// Moves the batches past their deadline to `done`. They were appended and perhaps replicated, but are
    /// not known to be durable.
    pub fn take_expired(&mut self, now_ms: u64, done: &mut Vec<(Completion, Result<Produced, ServeError>)>) {
        for queue in [&mut self.waiting_all, &mut self.waiting_leader] {
            if queue.iter().any(|waiting| waiting.deadline_ms <= now_ms) {
                let (expired, kept) =
                    std::mem::take(queue).into_iter().partition(|w| w.deadline_ms <= now_ms);
                *queue = kept;
                let expired: VecDeque<PendingProduce> = expired;
                done.extend(expired.into_iter().map(|w| (w.completion, Err(ServeError::TimedOut))));
            }
        }
    }

    /// Ends the leadership.
    pub fn abandon(mut self, done: &mut Vec<(Completion, Result<Produced, ServeError>)>) {
        self.take_all(done);
    }

    /// Moves all waiting batches to `done` with an unknown outcome.
    pub fn take_all(&mut self, done: &mut Vec<(Completion, Result<Produced, ServeError>)>) {
        let waiting = self.waiting_all.drain(..).chain(self.waiting_leader.drain(..));
        done.extend(waiting.map(|waiting| (waiting.completion, Err(ServeError::Deposed))));
    }
}

fn take_front(
    queue: &mut VecDeque<PendingProduce>,
    acknowledged: impl Fn(Offset) -> bool,
    done: &mut Vec<(Completion, Result<Produced, ServeError>)>,
) {
    let count = queue.iter().take_while(|waiting| acknowledged(waiting.end)).count();
    done.extend(queue.drain(..count).map(|waiting| (waiting.completion, Ok(waiting.produced))));
}

/// The operations on the leader that transactions may use during one event. Each fails or does nothing unless the
/// replica leads at that moment.
pub(super) struct Leadership<'a> {
    partition: &'a Partition,
    state: &'a mut State,
    deferred: &'a mut DeferredActions,
}

impl<'a> Leadership<'a> {
    pub fn new(partition: &'a Partition, state: &'a mut State, deferred: &'a mut DeferredActions) -> Self {
        Leadership { partition, state, deferred }
    }

    pub fn epoch(&mut self) -> Result<LeaderEpoch, ServeError> {
        Ok(self.leading()?.core.epoch())
    }

    pub fn transactions(&mut self) -> Result<&mut LeaderTransactions, ServeError> {
        Ok(&mut self.leading()?.transactions)
    }

    /// See [`Partition::log_grew`].
    pub fn log_grew(&mut self, end: Offset) {
        self.partition.log_grew(self.state, end, self.deferred);
    }

    /// Completes the batches and confirms the markers that are below the high watermark.
    pub fn take_acknowledged(&mut self) {
        self.partition.follow_up(self.state, Effects::default(), self.deferred);
    }

    fn leading(&mut self) -> Result<&mut LeaderState, ServeError> {
        self.partition.leading_mut(self.state)
    }
}

impl State {
    /// Wakes the followers' streams and the consumers that wait for this replica. For rare events.
    pub(super) fn wake_readers(&mut self, tp: TopicPartition) {
        if let RoleState::Leader(leading) = &self.role {
            for feed in leading.feeds.values() {
                feed.session.mark_ready(tp);
            }
        }
        self.waiters.wake_all();
    }
}

impl Partition {
    /// Returns the leader state, if this node leads in the leader epoch that the client named.
    pub(super) fn leading<'a>(
        &self,
        state: &'a State,
        asked: Option<LeaderEpoch>,
    ) -> Result<&'a LeaderState, ServeError> {
        if state.stopped {
            return Err(ServeError::ShuttingDown);
        }
        match &state.role {
            RoleState::Leader(leading) => {
                let current = leading.core.epoch();
                match asked {
                    Some(asked) if asked < current => Err(ServeError::FencedLeaderEpoch { asked, current }),
                    Some(asked) if asked > current => Err(ServeError::UnknownLeaderEpoch { asked, current }),
                    _ => Ok(leading),
                }
            }
            RoleState::Follower(following) => {
                Err(ServeError::NotLeader { leader: Some(following.leader), epoch: following.core.epoch() })
            }
            RoleState::Idle => {
                if state.replica.is_damaged()
                    && let Some(from) = self.log.lost_end_mark()
                {
                    return Err(ServeError::Damaged(from));
                }
                let image = self.context.image();
                let agreed = image.partition(self.tp);
                // The image may name this node before it has taken up the role (again).
                let leader = agreed.and_then(|p| p.leader).filter(|leader| *leader != self.context.id);
                Err(ServeError::NotLeader {
                    leader,
                    epoch: agreed.map_or(LeaderEpoch(0), |p| p.leader_epoch),
                })
            }
        }
    }

    /// Like [`Partition::leading`] in any leader epoch, for an event that changes the leader state.
    pub(super) fn leading_mut<'a>(&self, state: &'a mut State) -> Result<&'a mut LeaderState, ServeError> {
        self.leading(state, None)?;
        let RoleState::Leader(leading) = &mut state.role else { unreachable!("the replica leads") };
        Ok(leading)
    }

    /// Whether another replica may lead by now, without this node learning of it.
    pub(super) fn is_cut_off(&self) -> bool {
        let Some(cut_off) = self.context.contacts.cut_off() else { return false };
        self.context.image().partition(self.tp).is_some_and(|agreed| cut_off.successor(agreed).is_some())
    }

    /// Tells the core and the waiting followers that this leader has appended up to `end`.
    pub(super) fn log_grew(&self, state: &mut State, end: Offset, deferred: &mut DeferredActions) {
        let RoleState::Leader(leading) = &mut state.role else { return };
        let effects = leading.core.appended(end, self.context.now_ms());
        for feed in leading.feeds.values() {
            if feed.outstanding.is_some() {
                feed.session.mark_ready(self.tp);
            }
        }
        self.follow_up(state, effects, deferred);
    }

    /// Checks that this node leads in the leader epoch that the client named. Locks the state.
    pub(super) fn check_leads(&self, asked: Option<LeaderEpoch>) -> Result<(), ServeError> {
        self.leading(&self.state.view(), asked).map(|_| ())
    }

    /// Checks that `epoch`, in which something was read without the lock, has not ended.
    pub(super) fn still_leads(&self, epoch: LeaderEpoch) -> Result<(), ServeError> {
        self.check_leads(Some(epoch))
    }
}
