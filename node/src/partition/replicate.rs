//! The leader's side of replication: requests of followers and the data sent to them.

use super::feed::{ColdRead, Feed, OutstandingFetch};
use super::leading::LeaderState;
use super::{Partition, RoleState, State};
use crate::partition::replica::{self, ReplicaSession};
use bytes::Bytes;
use std::sync::Arc;
use strandline_core::partition::{Effects, FetchDecision, FollowerAck, FollowerFetch, Refusal};
use strandline_metadata::Image;
use strandline_record::{LeaderEpoch, Offset};
use strandline_storage::ReadError;
use strandline_wire::peer::replica_data_partition::Outcome;
use strandline_wire::peer::{ReplicaDataPartition, ReplicaFetchPartition};

/// Maximum bytes read from disk at once for one partition of a follower.
const MAX_COLD_BYTES: usize = 1 << 20;

impl Partition {
    /// Processes a follower's fetch request or acknowledgement.
    pub fn replica_fetch(&self, session: &Arc<ReplicaSession>, fetch: &ReplicaFetchPartition) {
        self.event(|state, deferred| {
            let now_ms = self.context.now_ms();
            let epoch = LeaderEpoch(fetch.leader_epoch);
            let effects = match &mut state.role {
                RoleState::Leader(leading) if fetch.stop => {
                    if leading.feed_mut(session).is_some() {
                        leading.feeds.remove(&session.broker);
                    }
                    if fetch.cannot_append {
                        let broker = session.broker;
                        let broker_epoch = session.broker_epoch;
                        leading.core.follower_cannot_append(broker, broker_epoch, epoch, now_ms)
                    } else {
                        Effects::default()
                    }
                }
                RoleState::Leader(leading) if fetch.ack_only => {
                    let ack = FollowerAck {
                        broker: session.broker,
                        broker_epoch: session.broker_epoch,
                        leader_epoch: epoch,
                        number: fetch.number,
                        flushed_end: Offset(fetch.flushed_end),
                    };
                    leading.core.follower_ack(&ack, now_ms).1
                }
                RoleState::Leader(leading) => {
                    let request = FollowerFetch {
                        broker: session.broker,
                        broker_epoch: session.broker_epoch,
                        leader_epoch: epoch,
                        number: fetch.number,
                        next_offset: Offset(fetch.next_offset),
                        last_epoch: (fetch.last_fetched_epoch >= 0)
                            .then_some(LeaderEpoch(fetch.last_fetched_epoch)),
                        flushed_end: Offset(fetch.flushed_end),
                    };
                    let (decision, effects) =
                        leading.core.follower_fetch(&request, |asked| self.log.end_of_epoch(asked), now_ms);
                    self.respond_to_follower(leading, session, fetch, decision);
                    effects
                }
                RoleState::Follower(_) | RoleState::Idle => {
                    if !fetch.ack_only && !fetch.stop {
                        session.respond(refusal(fetch, Outcome::NotLeader));
                    }
                    Effects::default()
                }
            };
            self.follow_up(state, effects, deferred);
        });
    }

    fn respond_to_follower(
        &self,
        leading: &mut LeaderState,
        session: &Arc<ReplicaSession>,
        fetch: &ReplicaFetchPartition,
        decision: FetchDecision,
    ) {
        let refused = |outcome| refusal(fetch, outcome);
        match decision {
            FetchDecision::Send { from } => {
                let Some(feed) = Feed::on(&mut leading.feeds, session) else { return };
                feed.requested(
                    OutstandingFetch { number: fetch.number, from },
                    leading.core.high_watermark(),
                );
                if leading.core.log_end() > from {
                    session.mark_ready(self.tp);
                }
            }
            FetchDecision::Diverging { epoch, end } => session.respond(ReplicaDataPartition {
                diverging_epoch: epoch.map_or(-1, |epoch| epoch.0),
                diverging_end: end.0,
                ..refused(Outcome::Diverging)
            }),
            FetchDecision::BelowLogStart { log_start } => {
                session.respond(ReplicaDataPartition {
                    log_start_offset: log_start.0,
                    ..refused(Outcome::BelowLogStart)
                });
            }
            FetchDecision::Refused(why) => session.respond(refused(match why {
                Refusal::FencedEpoch { .. } => Outcome::RefusedEpoch,
                Refusal::NotLeader { .. } | Refusal::NotReplica(_) | Refusal::NoFetch => Outcome::NotLeader,
                Refusal::StaleBroker => Outcome::StaleBroker,
            })),
        }
    }

    /// Returns what to send to a follower now, with its batches: data for the outstanding request, changed
    /// offsets, or nothing. Never waits for the disk. Data that is not in memory is read in the background,
    /// and the partition becomes ready again afterwards, so that one lagging partition does not delay the
    /// others on the stream.
    pub fn take_replica_data(
        &self,
        session: &Arc<ReplicaSession>,
        max_bytes: usize,
    ) -> Option<(ReplicaDataPartition, Vec<Bytes>)> {
        let (epoch, outstanding, end, fetched) = self.event(|state, deferred| {
            deferred.skips_tick = true;
            let leading = self.leading_mut(state).ok()?;
            let epoch = leading.core.epoch();
            let end = leading.core.log_end();
            let feed = leading.feed_mut(session)?;
            let outstanding = feed.outstanding?;
            Some((epoch, outstanding, end, feed.take_cold(outstanding)))
        })?;
        // Within an epoch a leader's log only grows, so it may be read without the lock. The epoch is checked
        // again below.
        let read = match fetched {
            Some(ColdRead::Done(read, _place)) => read,
            Some(ColdRead::UnderWay) => Ok(Vec::new()),
            None if outstanding.from >= end => Ok(Vec::new()),
            None => match self.log.read_cached_slices(outstanding.from, max_bytes, end) {
                Ok(Some(batches)) => Ok(batches),
                Ok(None) => {
                    self.read_cold(session, outstanding, end);
                    Ok(Vec::new())
                }
                Err(error) => Err(error),
            },
        };
        let ages = match &read {
            Ok(batches) if !batches.is_empty() => {
                self.log.key_ages(outstanding.from, end, self.context.clock.wall_ms())
            }
            _ => Vec::new(),
        };
        let response = self.event(|state, deferred| {
            deferred.skips_tick = true;
            self.begin_response(state, session, epoch, outstanding, &read)
        })?;
        match read {
            Ok(batches) => {
                let batch_bytes = batches.iter().map(Bytes::len).sum::<usize>();
                let batch_bytes = u32::try_from(batch_bytes).expect("a read is bounded");
                let (key_ends, key_ages_ms) = ages.into_iter().unzip();
                Some((ReplicaDataPartition { batch_bytes, key_ends, key_ages_ms, ..response }, batches))
            }
            Err(ReadError::DamagedRange { .. }) => Some((response, Vec::new())),
            Err(ReadError::OutOfRange { log_start, .. }) if outstanding.from < log_start => {
                let outcome = Outcome::BelowLogStart as i32;
                let log_start_offset = log_start.0;
                Some((ReplicaDataPartition { outcome, log_start_offset, ..response }, Vec::new()))
            }
            Err(error) => {
                let error = self.read_error(error);
                tracing::warn!(partition = %self.tp, follower = %session.broker, %error, "cannot send data to a follower");
                Some((ReplicaDataPartition { outcome: Outcome::Error as i32, ..response }, Vec::new()))
            }
        }
    }

    /// Notes that the follower gets the result of `read`, and returns a response with the leader's offsets. `None` if
    /// the leader epoch or the request has changed during the read, or if there is nothing new to send.
    fn begin_response(
        &self,
        state: &mut State,
        session: &Arc<ReplicaSession>,
        epoch: LeaderEpoch,
        outstanding: OutstandingFetch,
        read: &Result<Vec<Bytes>, ReadError>,
    ) -> Option<ReplicaDataPartition> {
        if matches!(read, Err(ReadError::DamagedRange { .. })) {
            // The repair makes the partition ready again.
            self.begin_repair(&mut state.repair);
        }
        let uncopied = state.link.uncopied();
        let leading = self.leading_mut(state).ok()?;
        if leading.core.epoch() != epoch {
            return None;
        }
        let high_watermark = leading.core.high_watermark();
        let log_start = leading.core.log_start();
        // Followers may lead next, so they keep the records that have yet to be copied to another cluster.
        let held_by_all = leading.core.min_flushed_end().unwrap_or(Offset::ZERO).min(uncopied);
        let feed = leading.feed_mut(session)?;
        if feed.outstanding != Some(outstanding) {
            return None;
        }
        match read {
            Ok(batches) if !batches.is_empty() => {
                feed.outstanding = None;
                (feed.sent_high_watermark, feed.sent_log_start) = (high_watermark, log_start);
            }
            // Offsets without data leave the request outstanding.
            Ok(_) | Err(ReadError::DamagedRange { .. }) => {
                if feed.sent_high_watermark == high_watermark && feed.sent_log_start == log_start {
                    return None;
                }
                (feed.sent_high_watermark, feed.sent_log_start) = (high_watermark, log_start);
            }
            Err(_) => feed.outstanding = None,
        }
        Some(ReplicaDataPartition {
            topic_id: self.wire_topic_id.clone(),
            partition: self.tp.partition.0,
            leader_epoch: epoch.0,
            number: outstanding.number,
            outcome: Outcome::Data as i32,
            base_offset: outstanding.from.0,
            high_watermark: high_watermark.0,
            log_start_offset: log_start.0,
            held_by_all: held_by_all.0,
            ..Default::default()
        })
    }

    /// Whether the limit on copying applies to the follower: it is a new replica, and it lags. One that keeps
    /// up may be about to join the ISR. From the proposal on the high watermark waits for it, although the
    /// image still shows it as new.
    pub fn may_delay_copy(&self, image: &Image, session: &ReplicaSession) -> bool {
        if !replica::copies(image, self.tp, session.broker) {
            return false;
        }
        let state = self.state.view();
        let RoleState::Leader(leading) = &state.role else { return false };
        leading.feeds.get(&session.broker).is_some_and(|feed| feed.lags)
    }

    /// Reads data for a follower's request from disk, in the background.
    fn read_cold(&self, session: &Arc<ReplicaSession>, outstanding: OutstandingFetch, end: Offset) {
        let Some(partition) = self.this.upgrade() else { return };
        let is_new = partition.with_feed(session, |feed| feed.begin_cold(outstanding));
        if is_new != Some(true) {
            return;
        }
        let for_copy = self.may_delay_copy(&self.context.image(), session);
        let session = session.clone();
        crate::env::spawn(async move {
            // Held until the batches have been sent, which limits the memory used for a slow follower.
            let Ok(place) = session.cold_reads(for_copy).clone().acquire_owned().await else { return };
            if !partition.is_outstanding(&session, outstanding) {
                return;
            }
            let from = outstanding.from;
            let read = partition.on_reader(move |log| log.read_slices(from, MAX_COLD_BYTES, end)).await;
            partition.with_feed(&session, |feed| feed.end_cold(outstanding, read, place));
            session.mark_ready(partition.tp);
        });
    }

    /// Whether the follower still waits on this stream for the response to `request`.
    fn is_outstanding(&self, session: &Arc<ReplicaSession>, request: OutstandingFetch) -> bool {
        let state = self.state.view();
        let RoleState::Leader(leading) = &state.role else { return false };
        let Some(feed) = leading.feeds.get(&session.broker) else { return false };
        Arc::ptr_eq(&feed.session, session) && feed.outstanding == Some(request)
    }

    /// Applies `update` to the follower's state on this stream, if there is any.
    fn with_feed<T>(&self, session: &Arc<ReplicaSession>, update: impl FnOnce(&mut Feed) -> T) -> Option<T> {
        self.event(|state, deferred| {
            deferred.skips_tick = true;
            let RoleState::Leader(leading) = &mut state.role else { return None };
            leading.feed_mut(session).map(update)
        })
    }

    /// Forgets a follower whose stream has ended.
    pub fn forget_follower(&self, session: &Arc<ReplicaSession>) {
        self.event(|state, deferred| {
            deferred.skips_tick = true;
            if let RoleState::Leader(leading) = &mut state.role {
                leading.feeds.retain(|_, feed| !Arc::ptr_eq(&feed.session, session));
            }
        });
    }
}

fn refusal(fetch: &ReplicaFetchPartition, outcome: Outcome) -> ReplicaDataPartition {
    ReplicaDataPartition {
        topic_id: fetch.topic_id.clone(),
        partition: fetch.partition,
        leader_epoch: fetch.leader_epoch,
        number: fetch.number,
        outcome: outcome as i32,
        ..Default::default()
    }
}
