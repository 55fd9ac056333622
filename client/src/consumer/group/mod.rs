//! The task that joins the group and carries out rebalances. [`super::membership`] decides which steps a
//! rebalance takes and in which order.
//!
//! Two more tasks belong to a membership. [`super::heartbeat::heartbeat`] sends heartbeats whether or not the
//! application asks for records, but leaves the group if it has not asked for `max_poll_interval`.
//! [`super::commits::commit_periodically`] commits at an interval. The tasks share
//! [`GroupState`](super::group_state::GroupState).

use super::group_state::Mode;
use super::handle::ConsumerHandle;
use super::heartbeat::leave;
use super::join::{JoinFailure, JoinResult, join_and_sync};
use super::listener::notify_assigned;
use super::losses::{LossContext, check_missed};
use super::membership::{Cause, Membership, Partitions, Step};
use super::positions::LastPositions;
use super::progress::AutoOffsetReset;
use super::shared::{LeaveReason, SharedState};
use crate::backoff::Backoff;
use crate::error::{Error, ErrorCode, Result};
use crate::types::{OffsetAndMetadata, TopicPartition};
use futures::future::BoxFuture;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use strandline_wire::assign::RebalanceProtocol;
use strandline_wire::v1;
use tokio::sync::watch;
use tokio::time::Instant;

/// Time after an assignment at which the leader of a group looks whether its topics have changed: one was created
/// (again), or got more partitions. The time to the next look doubles up to [`LOOK_PERIOD_MAX`].
const LOOK_PERIOD: Duration = Duration::from_secs(1);
const LOOK_PERIOD_MAX: Duration = Duration::from_secs(5);

/// Asks the task to close, and waits until the consumer has left its group.
pub(super) async fn close(shared: &Arc<SharedState>, leaving: LeaveReason) -> Result<()> {
    if shared.options.group.is_none() {
        return Ok(());
    }
    let mut closed = shared.group.closed.subscribe();
    shared.change(|state| {
        if state.leaving.replace(leaving).is_none() && state.ended.is_none() {
            // This would be the result of an earlier `unsubscribe`.
            shared.group.closed.send_replace(None);
        }
        shared.group.closing.send_replace(true);
    });
    // The steps of closing have their own deadlines. This limit is for a rebalance listener that does not
    // return.
    let limit = shared.client.inner.options.operation_timeout * 3;
    let result = match tokio::time::timeout(limit, closed.wait_for(Option::is_some)).await {
        Ok(Ok(result)) => result.clone().expect("waited for"),
        _ => Err(Error::indeterminate(
            "the consumer did not finish closing in time; its last commit may be missing",
        )),
    };
    let missed = shared.state.lock().take_missed();
    result?;
    check_missed(shared, missed).await
}

/// The task's main loop.
pub(super) async fn run(shared: Arc<SharedState>) {
    let cooperative = |a: &super::Assignor| a.rules().protocol() == RebalanceProtocol::Cooperative;
    let protocol = if shared.options.assignors.iter().all(cooperative) {
        RebalanceProtocol::Cooperative
    } else {
        RebalanceProtocol::Eager
    };
    let mut driver = Driver::new(shared.clone(), protocol);
    let mut closing = driver.shared.group.closing.subscribe();
    loop {
        let cause = driver.wait(&mut closing).await;
        match cause {
            Some(cause) => driver.rebalance(cause, &mut closing).await,
            None => {
                let result = driver.close().await;
                let continues = shared.change(|state| {
                    let continues = state.leaving == Some(LeaveReason::Unsubscribe);
                    if continues {
                        shared.forget_subscription(state);
                    }
                    shared.group.closed.send_replace(Some(result));
                    continues
                });
                if !continues {
                    return;
                }
                driver = Driver::new(shared.clone(), protocol);
            }
        }
    }
}

struct Driver {
    shared: Arc<SharedState>,
    membership: Membership,
    backoff: Backoff,
    /// Whether this member leads the group: it makes the assignments, so it watches the topics for changes.
    leads: bool,
    /// Number of partitions of each subscribed topic at the last assignment (0: the topic did not exist).
    known: BTreeMap<String, i32>,
    /// Kept from the loss of the membership until the next assignment.
    last_positions: LastPositions,
    /// The error of the last commit, if it has failed. The partitions that are released next have missed it.
    commit_error: Option<Error>,
    /// The attempt to join that was running when the consumer began to close.
    last_join: Option<BoxFuture<'static, Result<JoinResult, JoinFailure>>>,
}

/// Sets [`GroupState::joining`](super::group_state::GroupState::joining) until it is dropped.
struct RunningJoin(Arc<SharedState>);

impl RunningJoin {
    fn new(shared: Arc<SharedState>) -> Self {
        shared.group.joining.send_replace(true);
        RunningJoin(shared)
    }
}

impl Drop for RunningJoin {
    fn drop(&mut self) {
        self.0.group.joining.send_replace(false);
    }
}

impl Driver {
    fn new(shared: Arc<SharedState>, protocol: RebalanceProtocol) -> Self {
        let backoff = Backoff::new(shared.client.inner.options.retry);
        let membership = Membership::new(protocol);
        Driver {
            shared,
            membership,
            backoff,
            leads: false,
            known: BTreeMap::new(),
            last_positions: LastPositions::default(),
            commit_error: None,
            last_join: None,
        }
    }

    /// Waits for a reason to join. Returns `None` when the consumer closes.
    async fn wait(&mut self, closing: &mut watch::Receiver<bool>) -> Option<Cause> {
        let inner = self.shared.client.inner.clone();
        let mut metadata = inner.metadata_version();
        let longest = LOOK_PERIOD_MAX.min(inner.options.metadata_max_age);
        let mut period = LOOK_PERIOD.min(longest);
        let mut next_look = Instant::now() + period;
        // A change that happened during the last assignment is not part of it.
        let mut look = true;
        loop {
            if *closing.borrow_and_update() {
                return None;
            }
            if let Some(cause) = self.shared.group.take_rejoin() {
                return Some(cause);
            }
            if std::mem::take(&mut look) && self.leads && self.topics_changed() {
                let shared = self.shared.clone();
                tokio::select! {
                    biased;
                    _ = closing.changed() => {}
                    // Another reason to join does not wait for a coordinator that cannot be reached.
                    () = shared.group.changed.notified() => look = true,
                    () = self.begin_new_partitions() => shared.group.rejoin(Cause::Rebalance),
                }
                continue;
            }
            let refreshed = async {
                tokio::time::sleep_until(next_look).await;
                // Only the group's topics: the client may know many more.
                let topics = self.known.keys().cloned().collect();
                let request = v1::MetadataRequest { topics, ..Default::default() };
                if let Err(error) = inner.fetch_metadata(&request).await {
                    self.shared.report(error);
                }
                // Only now: another refresh may cancel this one, and does not ask for missing topics.
                period = (period * 2).min(longest);
                next_look = Instant::now() + period;
            };
            tokio::select! {
                biased;
                _ = closing.changed() => {}
                () = self.shared.group.changed.notified() => {}
                _ = metadata.changed(), if self.leads => look = true,
                () = refreshed, if self.leads => look = true,
            }
        }
    }

    /// Whether a topic was created, deleted or extended since the last assignment.
    fn topics_changed(&self) -> bool {
        let inner = &self.shared.client.inner;
        self.known.iter().any(|(topic, partitions)| inner.partitions_of(topic) != *partitions)
    }

    /// Commits offset 0 for partitions that were created after the group subscribed, so that they are read
    /// from their start. With `Latest`, the consumer would skip the records written before it noticed the
    /// partition. The offset is committed before the partition is assigned to anyone. So it does not matter
    /// who will read it, and no owner's commit can be overwritten.
    async fn begin_new_partitions(&mut self) {
        if self.shared.state.lock().positions.reset_policy() != AutoOffsetReset::Latest {
            return;
        }
        let inner = &self.shared.client.inner;
        let options = &self.shared.options;
        let group = options.group.as_deref().expect("a subscription has a group");
        let member = self.shared.group.member();
        let now: BTreeMap<String, i32> =
            self.known.keys().map(|topic| (topic.clone(), inner.partitions_of(topic))).collect();
        let new_of = |(topic, known): (&String, &i32)| {
            let topic: Arc<str> = topic.as_str().into();
            (*known..now[&*topic]).map(move |partition| TopicPartition::new(topic.clone(), partition))
        };
        let new: Vec<TopicPartition> = self.known.iter().flat_map(new_of).collect();
        let begin = async {
            let committed = inner.fetch_offsets(group, &new).await?;
            let start = OffsetAndMetadata::new(0);
            let offsets = new.iter().filter(|tp| !committed.contains_key(*tp)).map(|tp| (tp, None, &start));
            let instance = options.instance_id.as_deref().unwrap_or("");
            inner.commit_offsets(group, member.generation, &member.id, instance, offsets).await
        };
        match if new.is_empty() { Ok(Vec::new()) } else { begin.await } {
            Err(error)
                if matches!(
                    error.code(),
                    Some(
                        ErrorCode::RebalanceInProgress
                            | ErrorCode::IllegalGeneration
                            | ErrorCode::UnknownMemberId
                    )
                ) =>
            {
                // The next assignment leaves these partitions out again, and then this is retried.
                tracing::debug!(group, %error, "could not commit the start of new partitions; trying again after the rebalance");
                return;
            }
            Err(error) => {
                tracing::warn!(group, ?new, %error, "could not commit the start of new partitions; their first records may be skipped");
            }
            Ok(_) => {}
        }
        self.known = now;
    }

    async fn rebalance(&mut self, mut cause: Cause, closing: &mut watch::Receiver<bool>) {
        loop {
            if cause == Cause::Lost {
                self.shared.group.state.lock().rejoin = None;
                // This waits until the application asks for a record, so a consumer that is no longer polled
                // does not join again.
                self.lose_everything().await;
                if self.end_if_refused() {
                    return;
                }
            } else {
                let subscribed = self.shared.group.subscription();
                let steps = self.membership.prepare(cause, |topic| subscribed.contains(topic));
                self.execute(steps).await;
            }
            // Joining now satisfies every request to rebalance. A removal from the group that was noticed in
            // the meantime still has to be handled.
            if self.shared.group.state.lock().rejoin.take() == Some(Cause::Lost) {
                cause = Cause::Lost;
                continue;
            }
            let failure = match self.join(closing).await {
                Ok(mut assignment) => {
                    // Another member has written the assignment, and may have fewer permissions than this one.
                    let subscribed = self.shared.group.subscription();
                    assignment.retain(|tp| subscribed.contains(&*tp.topic));
                    self.backoff.reset();
                    // If the group removed this member while it joined, its old partitions may have had
                    // another owner since.
                    if !self.shared.group.is_lost() {
                        let steps = self.membership.complete(assignment);
                        self.execute(steps).await;
                    }
                    if !self.shared.group.is_lost() {
                        return;
                    }
                    cause = Cause::Lost;
                    continue;
                }
                Err(failure) => failure,
            };
            match failure {
                JoinFailure::Closing => return,
                JoinFailure::Refused(error) => {
                    self.shared.group.state.lock().refused = Some(error);
                    self.lose_everything().await;
                    leave(&self.shared, "the group refused this member").await;
                    self.end_if_refused();
                    return;
                }
                JoinFailure::Retry { cause: next, at_once } => {
                    cause = next;
                    if !at_once {
                        let delay = self.shared.client.inner.delay(&mut self.backoff);
                        tokio::select! {
                            biased;
                            _ = closing.changed() => return,
                            () = tokio::time::sleep(delay) => {}
                        }
                    }
                }
            }
        }
    }

    /// Ends the stream if the group refuses this consumer for good. Returns whether it does.
    fn end_if_refused(&self) -> bool {
        let refused = self.shared.group.state.lock().refused.clone();
        if let Some(error) = &refused {
            self.shared.group.give_up(error);
            self.shared.end(error.clone());
        }
        refused.is_some()
    }

    /// Carries out steps in order. If the group removes this member in the meantime, the remaining steps are
    /// void, and the caller handles the loss.
    async fn execute(&mut self, steps: Vec<Step>) {
        for step in steps {
            match step {
                Step::Gate => self.shared.close_gate().await,
                Step::Commit(partitions) => {
                    self.commit_error = self.handle().commit_due(|tp| partitions.contains(tp)).await.err();
                }
                Step::Revoked(partitions) => self.revoke(&partitions).await,
                Step::Lost(_) => self.lose_everything().await,
                Step::Assigned(partitions) => {
                    let list: Vec<_> = partitions.iter().cloned().collect();
                    tracing::info!(group = ?self.shared.options.group, new = ?list, "partitions assigned");
                    self.shared.change(|state| {
                        // A commit may have failed after the last loss was handled. That says nothing of the next one.
                        state.losses.is_reported = false;
                        state.positions.assign(partitions, true);
                        state.positions.mark_new(&self.shared.group.state.lock().new_topics);
                        state.positions.fall_back_to(std::mem::take(&mut self.last_positions));
                    });
                    if let Some(listener) = &self.shared.options.listener {
                        notify_assigned(&**listener, &self.handle(), &list).await;
                    }
                }
                Step::Open => self.shared.open_gate(),
                Step::Rejoin => self.shared.group.rejoin(Cause::Rebalance),
            }
            if self.shared.group.is_lost() {
                return;
            }
        }
    }

    async fn revoke(&mut self, partitions: &Partitions) {
        if let Some(listener) = &self.shared.options.listener {
            let list: Vec<_> = partitions.iter().cloned().collect();
            listener.on_revoked(&self.handle(), &list).await;
            // The listener may have called `commit_async`, or waited until more records were acknowledged.
            let singly = self.shared.options.acknowledge_records;
            if let Err(error) = self.handle().commit_due(|tp| singly && partitions.contains(tp)).await {
                self.commit_error = Some(error);
            }
        }
        let loss_context = match self.commit_error.take() {
            Some(error) => {
                tracing::warn!(%error, "commit before releasing partitions failed");
                LossContext::CommitFailed(error)
            }
            None => LossContext::Orderly,
        };
        self.shared
            .state
            .lock()
            .note_losses(&self.shared.options, &loss_context, &|tp| partitions.contains(tp));
        self.stop_reading(partitions);
    }

    fn stop_reading<'a>(&self, partitions: impl IntoIterator<Item = &'a TopicPartition> + Clone) {
        self.shared.change(|state| {
            let mut later = self.shared.group.deferred.lock();
            partitions.clone().into_iter().for_each(|tp| drop(later.remove(tp)));
            state.positions.unassign(partitions);
        });
    }

    /// Gives up all partitions after the group removed this member. They may belong to others already, so
    /// nothing is committed.
    async fn lose_everything(&mut self) {
        self.shared.close_gate().await;
        self.leads = false;
        self.membership.lose();
        // The assignment holds exactly the partitions that the listener knows of, wherever a rebalance was
        // interrupted.
        let lost = self.shared.state.lock().positions.assignment();
        if !lost.is_empty() {
            tracing::warn!(group = ?self.shared.options.group, ?lost, "partitions lost");
            if let Some(listener) = &self.shared.options.listener {
                listener.on_lost(&self.handle(), &lost).await;
            }
            self.last_positions = self.shared.state.lock().positions.last_positions();
        }
        let refused = self.shared.group.state.lock().refused.clone();
        self.shared.change(|state| {
            let cause = refused.unwrap_or_else(|| state.report_removal(&self.shared.options));
            state.note_losses(&self.shared.options, &LossContext::Removed(cause), &|_| true);
        });
        self.commit_error = None;
        self.stop_reading(&lost);
        self.shared.state.lock().session_expired = false;
        self.shared.open_gate();
    }

    fn handle(&self) -> ConsumerHandle {
        ConsumerHandle { shared: self.shared.clone(), leave_on_drop: None }
    }

    /// Joins and syncs once. Returns the assignment.
    async fn join(&mut self, closing: &mut watch::Receiver<bool>) -> Result<Partitions, JoinFailure> {
        if *closing.borrow() {
            return Err(JoinFailure::Closing);
        }
        let topics = {
            let mut state = self.shared.group.state.lock();
            // Stops heartbeats for the old generation while the new one forms.
            state.member.stable = false;
            match &state.mode {
                Mode::Subscribed(topics) => topics.clone(),
                _ => return Err(JoinFailure::Closing),
            }
        };
        let running = RunningJoin::new(self.shared.clone());
        let owned = self.membership.owned().clone();
        let known = self.known.clone();
        let mut joining: BoxFuture<'static, _> = Box::pin(async move {
            let joined = join_and_sync(&running.0, &topics, &owned, &known).await;
            drop(running);
            joined
        });
        let joined = tokio::select! {
            biased;
            _ = closing.wait_for(|closing| *closing) => None,
            joined = &mut joining => Some(joined),
        };
        let Some(joined) = joined else {
            self.last_join = Some(joining);
            return Err(JoinFailure::Closing);
        };
        let JoinResult { assignment, leads, known } = joined?;
        (self.leads, self.known) = (leads, known);
        let mut state = self.shared.group.state.lock();
        state.member.stable = true;
        state.rebalances += 1;
        Ok(assignment)
    }

    async fn close(&mut self) -> Result<()> {
        // Between a join and its sync the coordinator refuses commits, so the join has to go on. Only a commit that was
        // refused waits for it: the join may take as long as the slowest member.
        let last_join = self.last_join.take();
        let joining = async {
            if let Some(join) = last_join {
                let _ = join.await;
            }
            std::future::pending().await
        };
        let result = tokio::select! {
            biased;
            result = self.commit_and_release() => result,
            result = joining => result,
        };
        if self.shared.group.is_subscribed() {
            leave(&self.shared, "the consumer was closed").await;
        }
        result
    }

    async fn commit_and_release(&mut self) -> Result<()> {
        if self.shared.options.auto_commit.is_some() || self.shared.options.acknowledge_records {
            self.handle().await_seeks().await;
        }
        if !self.shared.group.is_subscribed() {
            self.handle().commit_and_renew(true, |_| true).await?;
            self.shared.state.lock().note_losses(&self.shared.options, &LossContext::Orderly, &|_| true);
            return Ok(());
        }
        let mut result = Ok(());
        for step in self.membership.close() {
            self.execute(vec![step]).await;
            if let Some(error) = &self.commit_error {
                result = Err(error.clone());
            }
            if self.shared.group.is_lost() {
                self.lose_everything().await;
                break;
            }
        }
        result
    }
}

/// Carries out steps as a rebalance would.
#[cfg(test)]
pub(super) async fn execute_for_test(shared: &Arc<SharedState>, steps: Vec<Step>) {
    Driver::new(shared.clone(), RebalanceProtocol::Cooperative).execute(steps).await;
}

#[cfg(test)]
mod tests;
