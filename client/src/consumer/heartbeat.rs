//! Heartbeats, and leaving the group.

use super::group_state::Member;
use super::shared::SharedState;
use crate::backoff::Backoff;
use crate::call::{Effect, Via};
use crate::error::{ErrorCode, Result};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use strandline_wire::v1;
use tokio::runtime::Handle;
use tokio::time::Instant;

/// Time for which a member that could not leave tries again, as while its coordinator moves. Otherwise the next
/// coordinator would hold up the group's rebalance until the member's session times out.
const LEAVE_RETRY: Duration = Duration::from_secs(2);

/// Leaves the group when a consumer that was not closed and all its handles have been dropped, so that the other
/// members need not wait for the end of the session. Until then, a handle can still commit.
pub(super) struct LeaveOnDrop {
    shared: Arc<SharedState>,
    runtime: Handle,
    /// Whether the consumer was dropped without being closed.
    pub(super) is_abandoned: AtomicBool,
}

impl LeaveOnDrop {
    pub(super) fn new(shared: Arc<SharedState>, runtime: Handle) -> Arc<Self> {
        Arc::new(LeaveOnDrop { shared, runtime, is_abandoned: AtomicBool::new(false) })
    }
}

impl Drop for LeaveOnDrop {
    fn drop(&mut self) {
        if *self.is_abandoned.get_mut() && self.shared.group.member().generation >= 0 {
            let shared = self.shared.clone();
            self.runtime.spawn(async move { leave(&shared, "the consumer was dropped").await });
        }
    }
}

/// Leaves the group. A static member does not: the group keeps it until its session times out.
pub(super) async fn leave(shared: &Arc<SharedState>, why: &str) {
    let inner = &shared.client.inner;
    let options = &shared.options;
    let Some(group) = &options.group else { return };
    let member = shared.group.member();
    if member.id.is_empty() || options.instance_id.is_some() {
        return;
    }
    let request =
        v1::LeaveGroupRequest { group: group.clone(), member_id: member.id, instance_id: String::new() };
    let mut left = match inner.coordinator(group).await {
        Ok(address) => {
            inner
                .call_once(&address, inner.options.request_timeout, |mut wire| {
                    wire.leave_group(request.clone())
                })
                .await
        }
        Err(error) => Err(error),
    };
    if let Some(error) = left.as_ref().err().filter(|error| error.is_retriable()) {
        inner.coordinator_failed(group, error);
        let end = Instant::now() + LEAVE_RETRY;
        left = inner
            .call_until(end, Via::Coordinator(group), Effect::Idempotent, |mut wire, _| {
                wire.leave_group(request.clone())
            })
            .await;
    }
    match left {
        Ok(_) => tracing::info!(group, why, "left the group"),
        Err(error) => tracing::warn!(group, %error, "could not leave the group; its session will time out"),
    }
}

/// The task that sends heartbeats.
pub(super) async fn heartbeat(shared: Arc<SharedState>) {
    let inner = shared.client.inner.clone();
    let options = shared.options.clone();
    let group = options.group.clone().expect("started only with a group");
    let mut polls = 0;
    let mut last_poll = Instant::now();
    let mut backoff = Backoff::new(inner.options.retry);
    let mut pause = options.heartbeat_interval;
    loop {
        let next = Instant::now() + pause;
        let member = shared.group.member();
        let end = session_end(&shared).filter(|_| member.stable && member.generation >= 0);
        tokio::time::sleep_until(end.map_or(next, |end| end.min(next))).await;
        pause = options.heartbeat_interval;
        let member = shared.group.member();
        let now_polls = shared.polls.load(Ordering::Relaxed);
        let is_waiting = shared.state.lock().waiting.is_some() || *shared.group.closing.borrow();
        if now_polls != polls || is_waiting || member.generation < 0 {
            (polls, last_poll) = (now_polls, Instant::now());
        }
        if member.generation < 0 {
            continue;
        }
        if last_poll.elapsed() >= options.max_poll_interval {
            tracing::warn!(
                group,
                "the application asked for no record within max_poll_interval; leaving the group"
            );
            // It joins again when the application asks for a record.
            {
                let mut state = shared.state.lock();
                state.idle = false;
                state.losses.is_too_slow = true;
            }
            leave(&shared, "the application asked for no record within max_poll_interval").await;
            shared.group.lost(&member.id, member.generation, options.instance_id.is_none());
            continue;
        }
        // The coordinator keeps a member that is joining. If the join fails, it checks the session itself.
        if !member.stable || expire_session(&shared, &member) {
            continue;
        }
        let Some(end) = session_end(&shared) else { continue };
        let Ok(result) = tokio::time::timeout_at(end, beat(&shared, &group, &member)).await else {
            inner.coordinators.lock().remove(&group);
            continue;
        };
        match result {
            Ok(()) => backoff.reset(),
            Err(error) => match error.code() {
                Some(ErrorCode::RebalanceInProgress) => shared.group.rebalancing(&member),
                Some(ErrorCode::IllegalGeneration) => shared.group.lost(&member.id, member.generation, false),
                Some(ErrorCode::UnknownMemberId) => shared.group.lost(&member.id, member.generation, true),
                _ if error.is_retriable() || error.may_have_happened() => {
                    inner.coordinator_failed(&group, &error);
                    shared.report(error.context(format_args!("heartbeat of group {group}")));
                    pause = inner.delay(&mut backoff).min(options.heartbeat_interval);
                }
                _ => {
                    let error = error.context(format_args!("membership in group {group} ended"));
                    shared.group.refuse(&member, error);
                }
            },
        }
    }
}

/// Returns the earliest time at which the coordinator may give this member's partitions to others.
fn session_end(shared: &SharedState) -> Option<Instant> {
    shared.group.state.lock().renewed.map(|at| at + shared.options.session_timeout)
}

/// Stops handing out records and gives up the partitions, if the session of `member` has timed out. A member that is
/// cut off would never hear of that from its coordinator. Returns whether it has timed out.
pub(super) fn expire_session(shared: &SharedState, member: &Member) -> bool {
    if member.generation < 0 || session_end(shared).is_none_or(|end| Instant::now() < end) {
        return false;
    }
    tracing::warn!(group = ?shared.options.group, "the coordinator has not responded for session_timeout");
    shared.change(|state| {
        shared.group.lost(&member.id, member.generation, false);
        state.session_expired |= shared.group.is_lost();
    });
    true
}

async fn beat(shared: &Arc<SharedState>, group: &str, member: &Member) -> Result<()> {
    let inner = &shared.client.inner;
    let address = inner.coordinator(group).await?;
    let request = v1::HeartbeatRequest {
        group: group.to_owned(),
        generation: member.generation,
        member_id: member.id.clone(),
        instance_id: shared.options.instance_id.clone().unwrap_or_default(),
    };
    // If a heartbeat is lost, there must be time for another one within the session.
    let timeout =
        inner.options.request_timeout.min(shared.options.session_timeout / 3).max(Duration::from_millis(1));
    let sent = Instant::now();
    let result = inner.call_once(&address, timeout, |mut wire| wire.heartbeat(request)).await.map(drop);
    if result.as_ref().err().is_none_or(|error| error.code() == Some(ErrorCode::RebalanceInProgress)) {
        shared.group.renew(sent);
    }
    result
}
