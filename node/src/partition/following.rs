//! The partition as a follower: requests to the leader's broker and the handling of its responses.

use super::{DeferredActions, Partition, ROLE_RETRY_MS, RoleState, State};
use crate::partition::replica::Fetcher;
use bytes::Bytes;
use std::sync::Arc;
use strandline_core::partition::{Action, FetchOutcome, FetchResponse, Follower, OffsetChanges};
use strandline_record::{BrokerId, LeaderEpoch, Offset, TopicPartition};
use strandline_storage::{AppendError, FlushMode, LARGE_WRITE_BYTES};
use strandline_wire::peer::replica_data_partition::Outcome as Wire;
use strandline_wire::peer::{ReplicaDataPartition, ReplicaFetchPartition};

/// A request that waited this long at the leader belongs to a quiet partition.
const QUIET_MS: u64 = 5;
/// Largest response after which the next request may wait for the flush, in bytes.
const QUIET_BYTES_MAX: usize = 64 << 10;

pub struct FollowerState {
    pub core: Follower,
    pub leader: BrokerId,
    fetcher: Arc<Fetcher>,
    /// The flushed end, if it has moved beyond the one in the outstanding request. The fetcher sends it.
    unsent_ack: Option<Offset>,
    /// When the last request was sent ([`crate::context::Context::now_ms`]).
    requested_ms: u64,
    /// Whether the next request waits for the flush, see [`NextFetch::AfterFlush`].
    holds_request: bool,
    /// Whether the leader must be told that this replica cannot append its batches.
    must_report_failure: bool,
    /// The disk does not respond, so the leader has been told not to wait for this replica.
    paused: bool,
    /// Key of the problem that was reported when the last append failed.
    problem: Option<String>,
}

/// When the fetcher sends the next request for a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NextFetch {
    /// Immediately.
    Now,
    /// When the batches are durable, so that one message carries the request and their acknowledgement; at the latest
    /// with the next tick, because a full disk shows only at the next append. The partition tells the fetcher.
    AfterFlush,
    /// After a short pause, because the metadata image of this node or of the leader is slightly behind.
    AfterShortPause,
    /// After a long pause, because the disk is full or failing.
    AfterLongPause,
    /// Not now: a request is outstanding, or the replica no longer follows.
    None,
}

impl FollowerState {
    /// Tells the leader when the disk stops responding, so that no acknowledgement waits for this replica, and asks for
    /// data again once it responds.
    pub fn pause(&mut self, tp: TopicPartition, stalled: bool) {
        if stalled == self.paused {
            return;
        }
        (self.paused, self.must_report_failure) = (stalled, stalled);
        if !stalled {
            // The leader has forgotten the outstanding request.
            self.core.disconnected();
        }
        self.fetcher.mark_dirty(tp);
    }

    /// Whether the leader was told that the disk does not respond.
    pub fn is_paused(&self) -> bool {
        self.paused
    }

    /// Notes that the log is durable up to `end`, and returns the fetcher if it has to acknowledge that.
    pub fn flushed(&mut self, end: Offset) -> Option<Arc<Fetcher>> {
        let ends_hold = self.holds_request && end > self.core.flushed_end();
        let ack = self.core.flushed(self.core.flush_token(), end);
        self.unsent_ack = ack.or(self.unsent_ack);
        (ends_hold || ack.is_some()).then(|| self.fetcher.clone())
    }

    /// Sends a request that waits for the flush.
    pub fn release_request(&mut self, tp: TopicPartition) {
        if std::mem::take(&mut self.holds_request) {
            self.fetcher.mark_dirty(tp);
        }
    }

    /// Whether further records are unlikely to arrive during the flush of these: they are few, the leader had none for
    /// a while, and all earlier ones are acknowledged.
    fn is_quiet(&self, data: &ReplicaDataPartition, now_ms: u64) -> bool {
        let waited_ms = self.fetcher.beyond_round_trip(now_ms.saturating_sub(self.requested_ms));
        data.batch_bytes as usize <= QUIET_BYTES_MAX
            && data.high_watermark == data.base_offset
            && waited_ms >= QUIET_MS
    }
}

impl Partition {
    pub(super) fn begin_following(
        &self,
        state: &mut State,
        leader: BrokerId,
        agreed: &strandline_metadata::Partition,
    ) {
        self.context.meters.partitions.followed.inc();
        let Some(broker_epoch) = self.context.broker_epoch() else { return };
        let mut start = state.replica.follower_start(leader, agreed, broker_epoch, self.hold_log());
        if start.must_restart_at_zero() {
            if let Err(error) = self.log.reset_to(Offset::ZERO) {
                tracing::error!(partition = %self.tp, %error, "cannot reset the log");
                state.retry_role_at_ms = Some(self.context.now_ms() + ROLE_RETRY_MS);
                return;
            }
            start = start.restarted_at_zero();
        }
        let Some(this) = self.this.upgrade() else { return };
        let core = state.replica.follow(start);
        self.log.set_retention_bound(core.high_watermark());
        let fetcher = self.fetchers.attach(leader, this);
        state.role = RoleState::Follower(Box::new(FollowerState {
            core,
            leader,
            fetcher,
            unsent_ack: None,
            requested_ms: 0,
            holds_request: false,
            must_report_failure: false,
            paused: false,
            problem: None,
        }));
    }

    pub(super) fn end_following(&self, state: &mut State, following: FollowerState) {
        state.replica.stop_following(&following.core);
        following.fetcher.detach(self.tp);
        if let Some(key) = &following.problem {
            self.context.problems.clear(key);
        }
    }

    /// Whether this replica leads. Only the leader deletes records by age; followers adopt its log start
    /// offset.
    pub fn leads(&self) -> bool {
        matches!(self.state.view().role, RoleState::Leader(_))
    }

    /// Returns the next message about this partition for `leader`, if there is one to send.
    pub fn next_request(&self, leader: BrokerId) -> Option<ReplicaFetchPartition> {
        self.event(|state, deferred| {
            deferred.skips_tick = true;
            let RoleState::Follower(following) = &mut state.role else { return None };
            if following.leader != leader {
                return None;
            }
            following.pause(self.tp, self.context.disk.is_stalled());
            // A stall may begin and end between two ticks, and a tick must end the pause.
            deferred.skips_tick = !following.paused;
            self.take_request(following)
        })
    }

    fn take_request(&self, following: &mut FollowerState) -> Option<ReplicaFetchPartition> {
        let blank = ReplicaFetchPartition {
            topic_id: self.wire_topic_id.clone(),
            partition: self.tp.partition.0,
            leader_epoch: following.core.epoch().0,
            ..Default::default()
        };
        if std::mem::take(&mut following.must_report_failure) {
            // This message may have taken the place of a request that was due.
            following.fetcher.retry_much_later(self.tp);
            return Some(ReplicaFetchPartition { stop: true, cannot_append: true, ..blank });
        }
        if following.paused {
            return None;
        }
        if let Some(request) = following.core.request() {
            following.unsent_ack = None;
            (following.requested_ms, following.holds_request) = (self.context.now_ms(), false);
            return Some(ReplicaFetchPartition {
                number: request.number,
                next_offset: request.next_offset.0,
                last_fetched_epoch: request.last_epoch.map_or(-1, |epoch| epoch.0),
                flushed_end: request.flushed_end.0,
                ..blank
            });
        }
        let flushed_end = following.unsent_ack.take()?;
        let number = following.core.outstanding()?;
        Some(ReplicaFetchPartition { ack_only: true, number, flushed_end: flushed_end.0, ..blank })
    }

    /// Forgets the outstanding request after the stream to `leader` broke.
    pub fn disconnected(&self, leader: BrokerId) {
        self.event(|state, deferred| {
            deferred.skips_tick = true;
            if let RoleState::Follower(following) = &mut state.role
                && following.leader == leader
            {
                following.core.disconnected();
                following.unsent_ack = None;
                // That report may have been lost with the stream.
                following.must_report_failure = following.paused;
            }
        });
    }

    /// Processes a response from `leader` and its batches.
    pub fn replica_data(&self, leader: BrokerId, data: &ReplicaDataPartition, batches: &Bytes) -> NextFetch {
        self.event(|state, deferred| {
            let before = visible_end(state);
            let next_fetch = self.take_data(state, leader, data, batches, deferred);
            if visible_end(state) != before {
                // Consumers may read from this follower.
                deferred.wake.extend(state.waiters.take());
            }
            next_fetch
        })
    }

    fn take_data(
        &self,
        state: &mut State,
        leader: BrokerId,
        data: &ReplicaDataPartition,
        batches: &Bytes,
        deferred: &mut DeferredActions,
    ) -> NextFetch {
        let (visible, _) = state.known_high_watermark();
        let RoleState::Follower(following) = &mut state.role else { return NextFetch::None };
        if following.leader != leader {
            return NextFetch::None;
        }
        let response = FetchResponse {
            number: data.number,
            leader_epoch: LeaderEpoch(data.leader_epoch),
            outcome: outcome(data),
        };
        let core = &mut following.core;
        let own_end = |epoch| match self.log.end_of_epoch(epoch) {
            Some((_, end)) => end,
            None => self.log.log_start(),
        };
        if let Some(from) = core.diverges_at(&response, own_end).map(|at| at.max(self.log.log_start()))
            && from < visible.min(self.log.log_end())
            // The leader keeps the records that a link cuts.
            && !state.link.pulls()
            && state.rewind.agreed().is_none()
        {
            self.keep_tail(state, from, response.leader_epoch, deferred);
            return NextFetch::None;
        }
        match core.handle_response(&response, self.log.log_start(), own_end) {
            Action::Ignore => NextFetch::None,
            Action::Retry => NextFetch::AfterShortPause,
            Action::OffsetsChanged(learned) => {
                self.learned(learned);
                self.log.set_tombstone_bound(Offset(data.held_by_all));
                state.link.set_uncopied(&self.log, Offset(data.held_by_all));
                NextFetch::None
            }
            Action::Append { base } => {
                let wall_ms = self.context.clock.wall_ms();
                let ages =
                    data.key_ends.iter().copied().zip(data.key_ages_ms.iter().copied()).collect::<Vec<_>>();
                let min_insync = state.settings.min_insync_replicas;
                // While too few replicas are in sync, retention waits for these records.
                let frees_space = || {
                    data.log_start_offset == data.high_watermark
                        || self
                            .context
                            .image()
                            .partition(self.tp)
                            .is_some_and(|agreed| !agreed.elr.is_empty() && agreed.isr.len() < min_insync)
                };
                let appended = match self.log.append_as_follower(batches, wall_ms, &ages) {
                    Err(AppendError::StorageFull) if frees_space() && self.log.log_end() == base => {
                        self.log.append_into_reserve(batches, wall_ms, &ages)
                    }
                    appended => appended,
                };
                let problem = appended.as_ref().err().and_then(|error| self.cannot_append(base, error));
                let learned = core.appended(self.log.log_end(), self.log.last_epoch());
                self.learned(learned);
                self.log.set_tombstone_bound(Offset(data.held_by_all));
                state.link.set_uncopied(&self.log, Offset(data.held_by_all));
                if problem != following.problem
                    && let Some(over) = std::mem::replace(&mut following.problem, problem)
                {
                    self.context.problems.clear(&over);
                }
                let awaits_flush = state.settings.log.flush == FlushMode::Ack;
                // Bulk then asks for more only after its flush. So a few partitions do not fill the journal, which
                // would make the whole stream wait.
                let is_ahead_of_disk =
                    batches.len() >= LARGE_WRITE_BYTES && self.context.journal_room.is_filling();
                match appended {
                    Ok(_)
                        if awaits_flush
                            && (is_ahead_of_disk || following.is_quiet(data, self.context.now_ms())) =>
                    {
                        following.holds_request = true;
                        NextFetch::AfterFlush
                    }
                    Ok(_) => NextFetch::Now,
                    Err(error) => {
                        if matches!(error, AppendError::StorageFull) {
                            following.must_report_failure = true;
                            following.fetcher.mark_dirty(self.tp);
                        }
                        NextFetch::AfterLongPause
                    }
                }
            }
            Action::Truncate(truncation) => {
                tracing::info!(partition = %self.tp, topic = %self.topic, to = %truncation.to, from = %self.log.log_end(),
                    "the log diverges from the leader's; truncating");
                self.cut(state, self.log.truncate_to(truncation.to).map(|_| ()), deferred)
            }
            Action::Reset { start } => {
                tracing::info!(partition = %self.tp, topic = %self.topic, %start, "resetting the log");
                self.cut(state, self.log.reset_to(start), deferred)
            }
        }
    }

    /// Reports that batches of the leader cannot be appended, and returns the key of the problem. It is reported
    /// with each attempt, and logged once.
    fn cannot_append(&self, base: Offset, error: &AppendError) -> Option<String> {
        let topic = &self.topic;
        let partition = self.tp.partition;
        if let AppendError::Stopped = error {
            return None; // The node is about to end, for a reason that is logged elsewhere.
        }
        if let AppendError::StorageFull = error {
            // One condition for all partitions; the report about the disk says the rest.
            let key = "replica:full".to_owned();
            let text = format!(
                "replicas on this node are out of sync, because its disk has no space (first topic {topic}, partition \
                 {partition}); they catch up automatically when there is space"
            );
            self.context.problems.set_unlisted(&key, text);
            return Some(key);
        }
        let key = format!("replica:{}", self.tp);
        let text = format!(
            "cannot append the leader's batches from offset {base} on to topic {topic}, partition {partition}: {error}; \
             the replica stays out of sync until that succeeds"
        );
        self.context.problems.set(&key, text);
        Some(key)
    }

    /// Updates the role after a truncation. A failed truncation has changed nothing; the role then ends and
    /// begins again later.
    fn cut(
        &self,
        state: &mut State,
        result: Result<(), strandline_storage::LogError>,
        deferred: &mut DeferredActions,
    ) -> NextFetch {
        let RoleState::Follower(following) = &mut state.role else { return NextFetch::None };
        match result {
            Ok(()) => {
                following.core.truncated(self.log.log_end(), self.log.last_epoch());
                self.log.set_retention_bound(following.core.high_watermark());
                following.unsent_ack = None;
                NextFetch::Now
            }
            Err(error) => {
                tracing::error!(partition = %self.tp, %error, "cannot truncate the log");
                self.give_up_following(state, deferred);
                NextFetch::None
            }
        }
    }

    fn learned(&self, learned: OffsetChanges) {
        if let Some(high_watermark) = learned.high_watermark {
            // A new leader may send a lower high watermark than this replica knew.
            self.log.set_retention_bound(high_watermark);
        }
        if let Some(log_start) = learned.log_start
            && let Err(error) = self.log.advance_log_start(log_start)
        {
            tracing::warn!(partition = %self.tp, %error, "cannot advance the log start offset");
        }
    }
}

/// End of the records that a follower serves to consumers.
fn visible_end(state: &State) -> Option<Offset> {
    match &state.role {
        RoleState::Follower(following) => Some(following.core.high_watermark()),
        RoleState::Leader(_) | RoleState::Idle => None,
    }
}

fn outcome(data: &ReplicaDataPartition) -> FetchOutcome {
    let high_watermark = Offset(data.high_watermark);
    let log_start = Offset(data.log_start_offset);
    match data.outcome() {
        Wire::Data if data.batch_bytes == 0 => FetchOutcome::OffsetsOnly { high_watermark, log_start },
        Wire::Data => FetchOutcome::Data { base: Offset(data.base_offset), high_watermark, log_start },
        Wire::Diverging => FetchOutcome::Diverging {
            epoch: (data.diverging_epoch >= 0).then_some(LeaderEpoch(data.diverging_epoch)),
            end: Offset(data.diverging_end),
        },
        Wire::BelowLogStart => FetchOutcome::BelowLogStart { log_start },
        Wire::RefusedEpoch | Wire::NotLeader | Wire::StaleBroker | Wire::OutOfRange | Wire::Error => {
            FetchOutcome::Refused
        }
    }
}
