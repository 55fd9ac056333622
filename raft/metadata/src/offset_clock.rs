//! Age of committed offsets, measured without any node's wall clock: a clock that is days ahead would make
//! all offsets expire.
//!
//! Raft's leader proposes periodically how much time has passed since the last proposal
//! (`Command::ExpireOffsets`). The sum is the time for which the cluster has been running. The Raft index is
//! recorded at some of these times, so that the age of a change follows from its index. Transactional ids
//! expire by a second clock of this kind (`Command::ExpireTransactionalIds`).

use crate::rejection::Rejection;
use serde::{Deserialize, Serialize};

/// Number of times recorded within a retention time, which determines the precision of an age.
const TICKS: u64 = 64;
/// Most time that one proposal adds.
const MAX_STEP_MS: u64 = 3_600_000;

/// The time for which the cluster has been running, with the Raft index at some of these times.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OffsetClock {
    now_ms: u64,
    /// Recorded times with their Raft index, oldest first.
    ticks: Vec<(u64, u64)>,
}

impl OffsetClock {
    /// Milliseconds for which the cluster has been running since the clock started.
    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// Adds the time for which a proposer has seen the value `clock_ms`. Returns the Raft index up to which changes are
    /// older than the retention time.
    pub(crate) fn count(
        &mut self,
        clock_ms: u64,
        elapsed_ms: u64,
        index: u64,
        retention_ms: u64,
    ) -> Result<Option<u64>, Rejection> {
        if self.now_ms != clock_ms {
            return Err(Rejection::Invalid("this time has already been counted".to_owned()));
        }
        self.advance(elapsed_ms, index, retention_ms);
        Ok(self.expired_until(retention_ms))
    }

    fn advance(&mut self, elapsed_ms: u64, index: u64, retention_ms: u64) {
        self.now_ms = self.now_ms.saturating_add(elapsed_ms.min(MAX_STEP_MS));
        let last = self.ticks.last().map(|(at, _)| *at);
        if last.is_none_or(|at| self.now_ms.saturating_sub(at) >= retention_ms / TICKS) {
            self.ticks.push((self.now_ms, index));
        }
        // Only the newest record older than the retention time is needed.
        while self.ticks.get(1).is_some_and(|(at, _)| self.is_past(*at, retention_ms)) {
            self.ticks.remove(0);
        }
    }

    fn expired_until(&self, retention_ms: u64) -> Option<u64> {
        let past = self.ticks.iter().rev().find(|(at, _)| self.is_past(*at, retention_ms));
        past.map(|(_, index)| *index)
    }

    fn is_past(&self, at: u64, retention_ms: u64) -> bool {
        at.saturating_add(retention_ms) <= self.now_ms
    }
}
