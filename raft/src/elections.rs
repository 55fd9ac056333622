//! Decides when this node campaigns, and whether it supports another candidate.
//!
//! openraft has one fixed time for the election timeout and for the leader's lease, and a leader takes no writes while
//! round trips are longer. So openraft gets a long time, which only serves as a fallback, and this module ends a
//! follower's lease after the configured one. No read relies on leases, so none of this affects safety.
//!
//! A healthy cluster elects within the configured times. A slow one waits as long as it needs:
//!
//! * The timer stands still while the node saves a vote. Then it allows the other side twice as long for its own sync.
//! * The timeout doubles with each further term that has no leader.
//! * Two nodes that grant each other a pre-vote would split the vote, so the higher id lets the lower one go first.
//!
//! The leader, and each voter that hears it, refuse the pre-vote of a paused follower that wakes up. If the target of a
//! transfer does not take over, the leader resigns after twice `raft.election.max.ms` and one heartbeat. An attempt to
//! connect that takes longer than a call may wait continues during later calls, for 8 s.
//!
//! An election needs two round trips and three syncs in a row, and the first commit one more round trip and two more
//! syncs.

use crate::handle::Inner;
use crate::log::crc32c;
use crate::loss::NOBODY;
use crate::types::{TypeConfig, Vote};
use openraft::raft::{TransferLeaderRequest, VoteRequest, VoteResponse};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Most time that slow syncs, failed elections or a rival add to a wait, each.
const EXTENSION_MAX: Duration = Duration::from_secs(5);

/// This node's knowledge of its leader and of other candidates.
pub struct Elections(Mutex<State>);

#[derive(Clone, Copy)]
struct State {
    /// The arrival of the leader's last message, or this node's start.
    leader_heard: Instant,
    /// The vote of a leader that has resigned, or whose process is gone.
    released: Option<Vote>,
    /// The last term for which this node has granted a pre-vote to a lower id.
    rival_term: Option<u64>,
}

impl Elections {
    pub fn new() -> Self {
        Elections(Mutex::new(State { leader_heard: Instant::now(), released: None, rival_term: None }))
    }

    pub fn note_leader(&self) {
        self.0.lock().leader_heard = Instant::now();
    }

    /// Ends the lease of the leader with this vote for good.
    pub fn release(&self, vote: Vote) {
        self.0.lock().released = Some(vote);
    }

    pub fn note_rival(&self, term: u64) {
        self.0.lock().rival_term = Some(term);
    }

    /// Delays a granted pre-vote for `term` until the vote request of a rival can have arrived, which takes it `needs`.
    /// It is only a delay, because the rival may be unable to win.
    pub async fn yield_to_rival(&self, term: u64, needs: Duration) {
        let has_rival = self.0.lock().rival_term == Some(term);
        if has_rival {
            tokio::time::sleep((needs * 2).min(EXTENSION_MAX)).await;
        }
    }
}

/// Starts elections until Raft stops.
pub async fn run(inner: Arc<Inner>) {
    // No event makes an election due sooner than this.
    let look_again = Duration::from_millis(inner.config.election_min_ms);
    let mut asked = Instant::now();
    let mut timeout = inner.draw_timeout();
    let mut led_term = inner.log.term();
    loop {
        if inner.log.vote().is_some_and(|vote| vote.committed) {
            led_term = inner.log.term();
        }
        let wait = backed_off(timeout, inner.log.term().saturating_sub(led_term));
        let now = Instant::now();
        let due = inner.timer_start().map_or(now + timeout, |start| start.max(asked) + wait);
        if now < due {
            tokio::time::sleep_until(due.min(now + look_again)).await;
        } else {
            inner.campaign().await;
            (asked, timeout) = (Instant::now(), inner.draw_timeout());
        }
    }
}

/// The election timeout after this many terms without a leader.
fn backed_off(timeout: Duration, terms: u64) -> Duration {
    let doublings = terms.saturating_sub(1).min(4) as u32;
    (timeout * 2_u32.pow(doublings)).min(timeout + EXTENSION_MAX)
}

impl Inner {
    /// Asks the voters for a pre-vote, and starts an election if a majority grants it.
    pub async fn campaign(&self) {
        self.end_lease().await;
        let pre_vote = self.raft.runtime_config().is_pre_vote_enabled();
        // It fails only if Raft has stopped.
        let _ = self.raft.trigger().elect(pre_vote).await;
    }

    /// Returns the refusal of a vote or pre-vote while this node hears its leader. Otherwise openraft decides.
    pub async fn defend_leader(&self, request: &VoteRequest<TypeConfig>) -> Option<VoteResponse<TypeConfig>> {
        let followed = self.followed()?;
        let has_resigned = request.leadership_transfer_from == Some(followed)
            || request.vote.leader_id.voted_for == followed.leader_id.voted_for;
        if !has_resigned && self.hears_leader() {
            return Some(VoteResponse::new(followed, self.log.last(), false));
        }
        self.end_lease().await;
        None
    }

    pub fn hears_leader(&self) -> bool {
        Instant::now() < self.lease_end()
    }

    /// The vote of the leader, if that is another node.
    fn followed(&self) -> Option<Vote> {
        self.log.vote().filter(|vote| vote.committed && vote.leader_id.voted_for != self.id)
    }

    fn lease_end(&self) -> Instant {
        let state = *self.peers.elections.0.lock();
        let is_leased = self.followed().is_some_and(|vote| Some(vote) != state.released);
        state.leader_heard + Duration::from_millis(if is_leased { self.config.election_max_ms } else { 0 })
    }

    /// Ends openraft's own lease on a follower, for the rest of the term.
    async fn end_lease(&self) {
        if let Some(vote) = self.followed() {
            let _ = self.raft.handle_transfer_leader(TransferLeaderRequest::new(vote, NOBODY, None)).await;
        }
    }

    /// The time from which the election timeout counts. `None` while this node must not campaign.
    fn timer_start(&self) -> Option<Instant> {
        if self.is_leader() || !self.raft.runtime_config().is_elect_enabled() {
            return None;
        }
        let sync = self.log.vote_sync();
        let is_electing = self.followed().is_none();
        let allowance = if is_electing { (sync.took * 2).min(EXTENSION_MAX) } else { Duration::ZERO };
        Some(self.lease_end().max(sync.ended? + allowance))
    }

    fn draw_timeout(&self) -> Duration {
        let span = self.config.election_max_ms.saturating_sub(self.config.election_min_ms).max(1);
        let random = u64::from(crc32c(&[&self.next_seed().to_le_bytes()]));
        Duration::from_millis(self.config.election_min_ms + random % span)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_timeout_doubles_from_the_second_term_without_a_leader_up_to_a_limit() {
        let after = |terms| backed_off(Duration::from_millis(400), terms).as_millis();
        assert_eq!([0, 1, 2, 3, 5, u64::MAX].map(after), [400, 400, 800, 1_600, 5_400, 5_400]);
    }
}
