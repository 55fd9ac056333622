//! Consumer reads from a follower in the same rack (KIP-392).
//!
//! A follower serves records below the high watermark that its current leader has sent it: up to there all replicas
//! agree. It never reports that an offset is out of range, because only the leader knows that (hazard 12). An offset
//! that it lacks may still arrive, or the leader has it. It computes the stable end from its own log, which has every
//! marker below that high watermark.

use super::{Fetched, Partition, ReadRequest, RoleState, ServeError};
use strandline_limits::Reservation;
use strandline_record::{BrokerId, LeaderEpoch, Offset};

/// Position of this replica under one leader.
#[derive(Clone, Copy, PartialEq, Eq)]
struct FollowerPosition {
    leader: BrokerId,
    epoch: LeaderEpoch,
    truncations: u64,
    high_watermark: Offset,
}

impl Partition {
    /// Reads visible records, as far as this follower knows them.
    pub async fn read_following(
        &self,
        request: &ReadRequest,
        memory: &Reservation,
    ) -> Result<Fetched, ServeError> {
        let following = self.following(request.leader_epoch)?;
        let FollowerPosition { leader, epoch, high_watermark, .. } = following;
        let log_start = self.clients_start();
        let ask_leader = || ServeError::NotLeader { leader: Some(leader), epoch };
        // Only the leader reads the bucket.
        if request.from < log_start.max(self.log.log_start()) {
            return Err(ask_leader());
        }
        if request.from > high_watermark {
            return Err(ServeError::OffsetNotAvailable);
        }
        // Only the leader can tell where the client's log diverges.
        let diverges = request.last_fetched_epoch.is_some_and(|last| match self.log.end_of_epoch(last) {
            Some((known, end)) => known != last || end < request.from,
            None => request.from > log_start,
        });
        if diverges {
            return Err(ask_leader());
        }
        let stable_end =
            self.stable_end_for(request.isolation, high_watermark).await.map_err(|_| ask_leader())?;
        let mut fetched =
            Fetched { stable_end, ..Fetched::empty(request.from, log_start, high_watermark, epoch) };
        let upto = request.end(high_watermark, stable_end);
        if request.from >= upto || request.max_bytes == 0 && !request.min_one_batch {
            return Ok(fetched);
        }
        let read = self.read_within(request, upto, &mut fetched, memory).await;
        // The result is valid only if the log was not truncated during the read.
        let now = self.following(request.leader_epoch)?;
        if (now.epoch, now.truncations) != (epoch, following.truncations) {
            return Err(ServeError::OffsetNotAvailable);
        }
        match read {
            Ok(()) => Ok(fetched),
            Err(strandline_storage::ReadError::Damaged { .. }) => {
                self.check_for_damage();
                Err(ask_leader())
            }
            Err(_) => Err(ask_leader()),
        }
    }

    /// Returns the position of this follower, if the current leader has sent it a high watermark.
    fn following(&self, asked: Option<LeaderEpoch>) -> Result<FollowerPosition, ServeError> {
        let state = self.state.view();
        if state.stopped {
            return Err(ServeError::ShuttingDown);
        }
        let RoleState::Follower(following) = &state.role else {
            let image = self.context.image();
            let agreed = image.partition(self.tp);
            let epoch = agreed.map_or(LeaderEpoch(0), |agreed| agreed.leader_epoch);
            let leader = agreed.and_then(|agreed| agreed.leader).filter(|leader| *leader != self.context.id);
            return Err(ServeError::NotLeader { leader, epoch });
        };
        let core = &following.core;
        let leader = following.leader;
        let current = core.epoch();
        match asked {
            Some(asked) if asked < current => return Err(ServeError::FencedLeaderEpoch { asked, current }),
            Some(asked) if asked > current => return Err(ServeError::UnknownLeaderEpoch { asked, current }),
            _ => {}
        }
        if core.high_watermark_epoch() != current {
            return Err(ServeError::OffsetNotAvailable);
        }
        let high_watermark = core.high_watermark().min(self.log.log_end());
        Ok(FollowerPosition { leader, epoch: current, truncations: self.log.truncations(), high_watermark })
    }
}
