//! Offset commits: by the application, in the background for `commit_async`, and automatic.
//!
//! Invariants
//! - Commits are sent one after the other, each by a task. A caller that is not polled delays no other commit.
//! - A commit by the application marks the records before it as processed, so no later automatic commit goes
//!   back past it. If it succeeds, it also replaces commits for the same partitions that wait in the
//!   background.
//! - Commits that wait in the background are sent before their partitions are released.
//! - An offset is committed to the topic that was read, identified by its id, and never to another topic of
//!   the same name.

use super::group_state::{GroupState, Member, Mode};
use super::handle::ConsumerHandle;
use super::losses::{LossContext, left_behind};
use super::progress::{Commit, Commits};
use super::shared::{SharedState, State};
use crate::deadline;
use crate::error::{Error, ErrorCode, ErrorKind, Result};
use crate::inner::run_in_task;
use crate::types::{OffsetAndMetadata, TopicPartition};
use futures::future::BoxFuture;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// Partitions whose offsets were refused, each with the reason. All others were committed.
type RefusedCommits = Vec<(TopicPartition, Error)>;

impl ConsumerHandle {
    /// Commits the positions of all partitions. All records handed out so far count as processed then. Topics
    /// that were deleted are skipped. Retried until the client's operation time-out. After a seek, this waits for the
    /// lookup of the new position. While the group forms a new generation, it waits for that.
    ///
    /// # Errors
    /// * [`ErrorKind::Rebalanced`]: the group removed this member or assigned its partitions anew; they may
    ///   belong to others.
    /// * `REBALANCE_IN_PROGRESS`: the group is rebalancing. Ask for a record, which lets the rebalance
    ///   continue, and commit again.
    /// * [`ErrorKind::Invalid`]: the consumer has no group.
    /// * [`ErrorKind::TimedOut`]: the position after a seek is not known. The other partitions are committed.
    /// * [`ErrorKind::Unacknowledged`]: a [seek](Self::seek) has left a record behind that an earlier seek had asked
    ///   for again. Its partition is committed up to that record, and the other partitions are committed.
    pub async fn commit(&self) -> Result<()> {
        self.group_name()?;
        // Records that are handed out while this commit waits for its turn are not processed yet.
        self.mark_all_processed(&mut self.shared.state.lock());
        let handle = self.for_task();
        let steps = self.shared.client.inner.operation(async move { handle.commit_processed().await });
        commit_in_task(Box::pin(steps)).await.inspect_err(|error| self.note_reported(error))
    }

    /// Returns a handle that does not keep a dropped consumer in its group.
    fn for_task(&self) -> ConsumerHandle {
        ConsumerHandle { shared: self.shared.clone(), leave_on_drop: None }
    }

    /// Keeps the stream from repeating what a commit has told the application.
    fn note_reported(&self, error: &Error) {
        if *error.kind() == ErrorKind::Rebalanced {
            self.shared.state.lock().losses.is_reported = true;
        }
    }

    /// Gives the lookups of seeks half of the operation timeout, which leaves time for a commit.
    pub(super) async fn await_seeks(&self) {
        let found =
            self.shared.until(|state| state.closed || state.session_expired || !state.positions.is_seeking());
        let _ = tokio::time::timeout(self.shared.client.inner.options.operation_timeout / 2, found).await;
    }

    async fn commit_processed(&self) -> Result<()> {
        self.await_seeks().await;
        let _in_order = self.shared.group.committing.lock().await;
        let member = self.shared.group.member();
        let (commits, replaced, omission) = {
            let state = self.shared.state.lock();
            let commits = state.positions.offsets(true, &|_| true);
            let replaced = self.shared.group.take_deferred(&member, |tp| commits.contains_key(tp));
            (commits, replaced, omission(&state))
        };
        let result = self.commit_as(&member, &commits).await.and_then(without_deleted);
        replaced.settle(&result);
        result?;
        self.shared.state.lock().note_obstacle(&self.shared.options);
        let Some(error) = omission else { return Ok(()) };
        Err(if commits.is_empty() { error } else { error.with_possible_effect() })
    }

    /// Commits these offsets. Each is the next offset to read, which is one past the last processed record.
    ///
    /// # Errors
    /// In addition to the errors of [`commit`](Self::commit), returns one for a partition that does not
    /// exist. The offsets of the other partitions are committed nevertheless.
    pub async fn commit_offsets(&self, offsets: &BTreeMap<TopicPartition, OffsetAndMetadata>) -> Result<()> {
        if let Some((tp, offset)) = offsets.iter().find(|(_, offset)| offset.offset < 0) {
            return Err(Error::invalid(format!("cannot commit offset {} of {tp}", offset.offset)));
        }
        let end = self.shared.client.inner.deadline();
        let handle = self.for_task();
        let offsets = offsets.clone();
        let steps = async move { handle.commit_chosen(&offsets, end).await };
        commit_in_task(Box::pin(steps)).await.inspect_err(|error| self.note_reported(error))
    }

    async fn commit_chosen(
        &self,
        offsets: &BTreeMap<TopicPartition, OffsetAndMetadata>,
        end: Instant,
    ) -> Result<()> {
        let _in_order = self.shared.group.committing.lock().await;
        let member = self.shared.group.member();
        let (commits, replaced) = {
            let mut state = self.shared.state.lock();
            offsets.iter().for_each(|(tp, next)| state.positions.consume_to(tp, next));
            let commits = state.positions.chosen(offsets);
            commits.values().for_each(|commit| commit.chosen());
            let replaced = self.shared.group.take_deferred(&member, |tp| commits.contains_key(tp));
            (commits, replaced)
        };
        let result = deadline::until(end, self.commit_as(&member, &commits)).await;
        replaced.settle(&result);
        match result?.into_iter().next() {
            None => Ok(()),
            Some((_, error)) => Err(error),
        }
    }

    /// Commits the positions of all partitions in the background, before the partitions are released at the
    /// latest. After a failure, the next commit includes the same offsets. If there is none,
    /// [`take_lost_progress`](Self::take_lost_progress) and `close` report them. A partition whose seek is still being
    /// looked up is left out.
    ///
    /// # Errors
    /// Returns [`ErrorKind::Invalid`] if the consumer has no group.
    pub fn commit_async(&self) -> Result<()> {
        self.group_name()?;
        {
            let mut state = self.shared.state.lock();
            let commits = self.mark_all_processed(&mut state);
            commits.values().for_each(|commit| commit.requested());
            self.shared.group.deferred.lock().extend(commits);
        }
        self.shared.group.commit_wanted.notify_one();
        Ok(())
    }

    /// Returns the positions of all partitions and marks them as processed.
    fn mark_all_processed(&self, state: &mut State) -> Commits {
        let commits = state.positions.offsets(false, &|_| true);
        commits.iter().for_each(|(tp, commit)| state.positions.consume_to(tp, &commit.position));
        commits
    }

    /// Sends the commits that wait in the background and, with automatic commits, the processed positions of
    /// partitions that match `of`.
    pub(super) async fn commit_due(&self, of: impl Fn(&TopicPartition) -> bool) -> Result<()> {
        self.commit_and_renew(false, of).await
    }

    /// Like [`commit_due`](Self::commit_due). With `renew`, automatic commits include unchanged offsets, so
    /// that these do not expire.
    pub(super) async fn commit_and_renew(
        &self,
        renew: bool,
        of: impl Fn(&TopicPartition) -> bool,
    ) -> Result<()> {
        let _in_order = self.shared.group.committing.lock().await;
        let member = self.shared.group.member();
        let (commits, waited) = {
            let state = self.shared.state.lock();
            let waited = self.shared.group.take_deferred(&member, |_| true);
            let mut commits = waited.commits.clone();
            if self.shared.options.auto_commit.is_some() {
                // These are never older than the waiting commits, because those count as processed, too.
                commits.extend(state.positions.uncommitted(renew, &of));
            }
            (commits, waited)
        };
        if commits.is_empty() {
            return Ok(());
        }
        let result = self.commit_as(&member, &commits).await.and_then(without_deleted);
        waited.settle(&result);
        result
    }

    /// Commits as `member`, which the caller must read before it reads the offsets. If the group has moved on
    /// since, the old generation is refused. A newer generation would be accepted and could overwrite what
    /// the new owners of the partitions have committed (hazard 28).
    fn commit_as<'a>(
        &'a self,
        member: &'a Member,
        commits: &'a Commits,
    ) -> BoxFuture<'a, Result<RefusedCommits>> {
        Box::pin(async move {
            let group = self.group_name()?;
            let instance = self.shared.options.instance_id.as_deref().unwrap_or("");
            let inner = &self.shared.client.inner;
            if member.generation < 0 && self.shared.group.is_subscribed() && !commits.is_empty() {
                // A commit without a generation is accepted as soon as the group is empty. It could overwrite the
                // commits of members that were in the group in the meantime.
                return Err(Error::new(
                    ErrorKind::Rebalanced,
                    format!(
                        "the offsets were not committed: this consumer is no member of group {group} at the moment, so \
                         that its partitions may be someone else's; it joins again when it is asked for a record"
                    ),
                ));
            }
            let end = inner.deadline();
            let mut member = member.clone();
            let mut is_in_doubt = false;
            let mut joining = self.shared.group.joining.subscribe();
            loop {
                let offsets = commits.iter().map(|(tp, commit)| (tp, commit.topic, &commit.position));
                let attempt = inner.commit_offsets(group, member.generation, &member.id, instance, offsets);
                let error = match deadline::until(end, attempt).await {
                    Ok(refused) => {
                        let is_refused =
                            |tp: &TopicPartition| refused.iter().any(|(refused, _)| refused == tp);
                        commits.iter().filter(|(tp, _)| !is_refused(tp)).for_each(|(_, c)| c.acknowledged());
                        return Ok(refused);
                    }
                    Err(error) if is_in_doubt => error.with_possible_effect(),
                    Err(error) => error,
                };
                if error.may_have_happened() {
                    is_in_doubt = true;
                    commits.values().for_each(|commit| commit.in_doubt());
                }
                let is_between_generations = match error.code() {
                    Some(ErrorCode::RebalanceInProgress) => true,
                    Some(ErrorCode::IllegalGeneration) => self.shared.group.is_joining(&member),
                    _ => false,
                };
                if is_between_generations
                    && let Some(next) = self.after_join(&mut joining, commits, end).await
                {
                    member = next;
                    continue;
                }
                return Err(self.refused(&member, group, error));
            }
        })
    }

    /// Waits until the running join has ended, and returns the member that may send the commits again. Returns `None`
    /// if no join has run since the last look at `joining`, or if a partition may have had another owner.
    ///
    /// The caller holds [`GroupState::committing`]. A rebalance needs that lock before it releases partitions, so even
    /// those that the new assignment takes away have no other owner yet (KIP-429).
    async fn after_join(
        &self,
        joining: &mut watch::Receiver<bool>,
        commits: &Commits,
        end: Instant,
    ) -> Option<Member> {
        let is_running = *joining.borrow();
        if !is_running && !joining.has_changed().ok()? || !commits.values().all(Commit::is_owned) {
            return None;
        }
        tokio::time::timeout_at(end, joining.changed()).await.ok()?.ok()?;
        // Read before the ownership: a member that was removed gives up its partitions before it joins again.
        let member = self.shared.group.member();
        let is_member = member.generation >= 0 && !self.shared.group.is_lost();
        let is_owner = commits.values().all(Commit::is_owned);
        (is_member && is_owner).then_some(member)
    }

    /// Updates the membership after a refused commit. Returns the error for the application.
    pub(super) fn refused(&self, member: &Member, group: &str, error: Error) -> Error {
        if self.shared.group.is_assigned() {
            return error.explain_non_member(group);
        }
        match error.code() {
            Some(ErrorCode::IllegalGeneration | ErrorCode::UnknownMemberId) if member.generation < 0 => {
                // The group has members, and this consumer is none of them.
                error
            }
            Some(ErrorCode::IllegalGeneration) if self.shared.group.is_joining(member) => {
                // The next generation has formed, but this member has not received the response that names it.
                let rebalancing = Error::new(
                    ErrorKind::Broker(ErrorCode::RebalanceInProgress),
                    format!(
                        "the offsets were not committed: group {group} is rebalancing; ask for a record, then commit again"
                    ),
                );
                if error.may_have_happened() { rebalancing.with_possible_effect() } else { rebalancing }
            }
            Some(ErrorCode::IllegalGeneration | ErrorCode::UnknownMemberId) => {
                let forgotten = error.code() == Some(ErrorCode::UnknownMemberId);
                self.shared.group.lost(&member.id, member.generation, forgotten);
                let why = match forgotten {
                    true => {
                        "the group removed this member, because it asked for no record within max_poll_interval \
                         or its heartbeats did not arrive"
                    }
                    false => "the group has assigned its partitions anew in the meantime",
                };
                let rebalanced = |what: &str| {
                    Error::new(ErrorKind::Rebalanced, format!("the offsets {what}: {why} ({error})"))
                };
                // An earlier attempt of the same call may have been accepted although its response was lost.
                match error.may_have_happened() {
                    true => rebalanced("may or may not be committed").with_possible_effect(),
                    false => rebalanced("were not committed"),
                }
            }
            Some(ErrorCode::RebalanceInProgress) => {
                self.shared.group.rebalancing(member);
                error
            }
            _ => error,
        }
    }

    pub(super) fn group_name(&self) -> Result<&str> {
        self.shared.options.group.as_deref().ok_or_else(|| {
            Error::invalid("the consumer has no group to commit for; set one with ConsumerBuilder::group")
        })
    }
}

/// Runs a commit in a task, so that it releases [`GroupState::committing`] even if its caller is not polled. Dropping
/// the future ends the task.
async fn commit_in_task(mut commit: BoxFuture<'static, Result<()>>) -> Result<()> {
    // The first poll queues for the lock, so commits keep the order of their calls. Tasks may start in any order.
    if let Poll::Ready(result) = std::future::poll_fn(|cx| Poll::Ready(commit.as_mut().poll(cx))).await {
        return result;
    }
    let result = run_in_task(commit).await;
    result.unwrap_or_else(|| Err(Error::indeterminate("the task of the commit ended without a result")))
}

/// Commits that waited in the background and are part of a commit in progress. If that fails or its future is
/// dropped, they wait again.
struct TakenCommits<'a> {
    group: &'a GroupState,
    /// The member that was to commit them.
    member: Member,
    commits: Commits,
}

impl GroupState {
    /// Takes the commits of partitions that match `of` out of those that wait.
    fn take_deferred(&self, member: &Member, of: impl Fn(&TopicPartition) -> bool) -> TakenCommits<'_> {
        let mut deferred = self.deferred.lock();
        let (commits, others) = std::mem::take(&mut *deferred).into_iter().partition(|(tp, _)| of(tp));
        *deferred = others;
        TakenCommits { group: self, member: member.clone(), commits }
    }
}

impl TakenCommits<'_> {
    /// Ends the wait, unless another attempt can still commit them.
    fn settle<T>(mut self, result: &Result<T>) {
        let again = |error: &Error| {
            *error.kind() != ErrorKind::Rebalanced && (error.is_retriable() || error.may_have_happened())
        };
        if !result.as_ref().is_err_and(again) {
            self.commits.clear();
        }
    }
}

impl Drop for TakenCommits<'_> {
    fn drop(&mut self) {
        let now = self.group.member();
        if self.commits.is_empty() || (&now.id, now.generation) != (&self.member.id, self.member.generation) {
            // In another generation, the partitions may have had another owner, whose commits are newer.
            return;
        }
        let mut deferred = self.group.deferred.lock();
        for (tp, commit) in std::mem::take(&mut self.commits) {
            deferred.entry(tp).or_insert(commit);
        }
    }
}

/// Returns the reason why a commit of all positions leaves records out.
fn omission(state: &State) -> Option<Error> {
    if let Some(tp) = state.positions.unresolved_seek() {
        return Some(Error::timed_out(format!(
            "{tp} was not committed: the offset of its seek is not known"
        )));
    }
    let (tp, offset) = state.positions.abandoned()?;
    Some(left_behind(&tp, offset))
}

/// Ignores refusals for deleted topics. The stream reports a deleted topic when the consumer reads it.
fn without_deleted(refused: RefusedCommits) -> Result<()> {
    for (partition, error) in refused {
        if error.code() != Some(ErrorCode::UnknownTopicOrPartition) {
            return Err(error);
        }
        tracing::debug!(%partition, %error, "offset of a deleted topic not committed");
    }
    Ok(())
}

/// Interval at which a consumer with [`assign`](ConsumerHandle::assign) commits unchanged offsets again. Its
/// group has no members, so its offsets expire (`offsets.retention.minutes`) unless they are committed again.
const RENEWAL: Duration = Duration::from_secs(3600);

/// The task that commits at an interval, and when [`ConsumerHandle::commit_async`] asks for it.
pub(super) async fn commit_periodically(shared: Arc<SharedState>) {
    let handle = ConsumerHandle { shared: shared.clone(), leave_on_drop: None };
    let period = shared.options.auto_commit;
    let mut next = period.map(|period| Instant::now() + period);
    let mut renewed = Instant::now();
    loop {
        let due = async {
            match next {
                Some(next) => tokio::time::sleep_until(next).await,
                None => std::future::pending().await,
            }
        };
        let automatic = tokio::select! {
            biased;
            () = shared.group.commit_wanted.notified() => false,
            () = due => true,
        };
        if automatic {
            next = period.map(|period| Instant::now() + period);
            let state = shared.group.state.lock();
            if matches!(state.mode, Mode::Subscribed(_)) && state.member.generation < 0 {
                // A consumer that is not a member owns no partitions. During a rebalance, the old generation
                // may still commit.
                continue;
            }
        }
        let renew = automatic && renewed.elapsed() >= RENEWAL && shared.group.is_assigned();
        match handle.commit_and_renew(renew, |_| automatic).await {
            Ok(()) if renew => renewed = Instant::now(),
            Ok(()) => shared.state.lock().note_obstacle(&shared.options),
            Err(error) if automatic && (error.is_retriable() || error.kind() == &ErrorKind::Rebalanced) => {
                tracing::debug!(%error, "automatic commit failed; the next one will include these offsets");
            }
            Err(error) => {
                tracing::warn!(%error, "commit in the background failed");
                // A transient failure is tried again, and the loss of the membership is noted with the partitions.
                if !error.is_retriable() && *error.kind() != ErrorKind::Rebalanced {
                    shared.state.lock().note_losses(
                        &shared.options,
                        &LossContext::CommitFailed(error),
                        &|_| true,
                    );
                }
            }
        }
    }
}
