//! Progress of each follower, as its leader knows it.
//!
//! "Caught up" has the meaning of Kafka's `lastCaughtUpTime`, adapted to a stream that is silent while there
//! is nothing to send. A follower is caught up while its acknowledged end is the log end. Otherwise it was
//! last caught up at the latest known moment whose log end it has reached since. One such moment is kept as a
//! mark; when the follower reaches it, the mark moves to the present.
//!
//! The time from one mark to the next is a *round*. The rounds of a follower that gains on its leader get shorter.
//!
//! Under steady writes, a follower whose syncs take 80 ms is always 80 ms behind a high watermark that two faster
//! replicas move, although it would keep up as a member. So the leader holds the high watermark until that follower has
//! reached it, which is always safe. The pause is about as long as every write waits once the follower is a member. A
//! follower that still gains causes none, because it arrives by itself. Neither does one that is marked as slow and not
//! needed. After a wait in vain, the next one begins only when the follower has completed another round, so a follower
//! that hangs delays writes once.

use super::Durability;
use std::collections::BTreeMap;
use strandline_record::{BrokerEpoch, BrokerId, Offset};

/// Progress of one follower.
#[derive(Clone, Debug)]
pub(super) struct Progress {
    /// The follower's acknowledgement in this leader epoch; `None` if there is none yet.
    ack: Option<Ack>,
    /// Last time at which the follower is known to have been caught up; `None` if never.
    caught_up_ms: Option<u64>,
    /// The log end at `mark_ms`: a follower that acknowledges this end was caught up at that time.
    mark_end: Offset,
    mark_ms: u64,
    /// Length of the last round.
    round_ms: Option<u64>,
    /// The follower cannot append what follows this offset, its log end. It is not caught up until it has got
    /// further or has everything, whatever its lag.
    stuck_at: Option<Offset>,
}

/// Ends acknowledged by a follower whose fetch matched the leader's log in this epoch.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ack {
    pub broker_epoch: BrokerEpoch,
    /// Number of the first fetch that matched: from then on the follower's log is a prefix of the leader's.
    pub matched: u64,
    /// The follower's flushed end.
    pub flushed: Offset,
    /// The follower's log end at its last request.
    pub next: Offset,
}

impl Ack {
    /// The acknowledged end, which counts for the high watermark.
    pub fn end(&self, durability: Durability) -> Offset {
        match durability {
            Durability::Flushed => self.flushed,
            Durability::Appended => self.next,
        }
    }
}

impl Progress {
    /// Progress at the start of an epoch. Members of the ISR count as caught up at that time, but as having
    /// acknowledged nothing.
    pub fn new(in_isr: bool, log_end: Offset, now_ms: u64) -> Self {
        let caught_up_ms = in_isr.then_some(now_ms);
        Progress {
            ack: None,
            caught_up_ms,
            mark_end: log_end,
            mark_ms: now_ms,
            round_ms: None,
            stuck_at: None,
        }
    }

    pub fn ack(&self) -> Option<Ack> {
        self.ack
    }

    /// The acknowledged end, if it was acknowledged under `current`, the broker epoch in the image.
    pub fn end_under(&self, current: Option<BrokerEpoch>, durability: Durability) -> Option<Offset> {
        self.ack.filter(|ack| Some(ack.broker_epoch) == current).map(|ack| ack.end(durability))
    }

    /// Records a fetch or acknowledgement that passed every check. Within a broker epoch the ends never go
    /// back: a follower does not truncate in a leader epoch what it has acknowledged in it, so a smaller end
    /// comes from an older message.
    ///
    /// Returns the length of the round that this ends, in ms, if the follower has not gained on the leader in it.
    pub fn record(&mut self, new: Ack, durability: Durability, log_end: Offset, now_ms: u64) -> Option<u64> {
        let ack = match self.ack {
            Some(old) if old.broker_epoch == new.broker_epoch => {
                Ack { flushed: old.flushed.max(new.flushed), next: old.next.max(new.next), ..old }
            }
            Some(_) => {
                // The broker registered anew: what it had before its restart says nothing about what it has
                // now.
                (self.caught_up_ms, self.mark_end, self.mark_ms) = (None, log_end, now_ms);
                self.round_ms = None;
                self.stuck_at = None;
                new
            }
            None => new,
        };
        self.ack = Some(ack);
        self.stuck_at = self.stuck_at.filter(|stuck_at| ack.next <= *stuck_at && new.next < log_end);
        let end = ack.end(durability);
        if end >= log_end {
            self.caught_up_ms = Some(now_ms);
            (self.mark_end, self.mark_ms) = (log_end, now_ms);
        } else if end >= self.mark_end {
            self.caught_up_ms = self.caught_up_ms.max(Some(self.mark_ms));
            let round_ms = now_ms.saturating_sub(self.mark_ms);
            (self.mark_end, self.mark_ms) = (log_end, now_ms);
            let before_ms = self.round_ms.replace(round_ms)?;
            return (round_ms >= before_ms).then_some(round_ms);
        }
        None
    }

    /// The log is about to grow from `old_end` to `new_end`.
    pub fn log_grows(&mut self, durability: Durability, old_end: Offset, new_end: Offset, now_ms: u64) {
        if self.ack.is_some_and(|ack| ack.end(durability) >= old_end) {
            self.caught_up_ms = Some(now_ms);
            (self.mark_end, self.mark_ms) = (new_end, now_ms);
        }
    }

    /// The follower says that it cannot append what it was sent.
    pub fn cannot_append(&mut self) {
        self.stuck_at = Some(self.ack.map_or(Offset::ZERO, |ack| ack.next));
    }

    /// Whether the follower has acknowledged the whole log. It then stays caught up without a message.
    pub fn is_caught_up(&self, durability: Durability, log_end: Offset) -> bool {
        self.stuck_at.is_none() && self.ack.is_some_and(|ack| ack.end(durability) >= log_end)
    }

    /// A lower bound of the time for which a record has waited for the follower; `None` if that does not copy now.
    pub fn waiting_ms(&self, durability: Durability, log_end: Offset, now_ms: u64) -> Option<u64> {
        let ack = self.ack.filter(|_| self.stuck_at.is_none())?;
        Some(if ack.end(durability) >= log_end { 0 } else { now_ms.saturating_sub(self.mark_ms) })
    }

    /// Milliseconds since the follower was last caught up; `None` if it never was, or cannot append.
    pub fn lag_ms(&self, durability: Durability, log_end: Offset, now_ms: u64) -> Option<u64> {
        if self.stuck_at.is_some() {
            return None;
        }
        if self.is_caught_up(durability, log_end) {
            return Some(0);
        }
        self.caught_up_ms.map(|at| now_ms.saturating_sub(at))
    }
}

/// One replica as its leader sees it, for `topic describe` and metrics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaState {
    pub broker: BrokerId,
    pub is_leader: bool,
    pub in_isr: bool,
    /// Whether the replica is in the maximal ISR only, because its addition is not committed yet.
    pub joining: bool,
    /// The replica's log end in its last request; `None` before its first fetch in this epoch.
    pub log_end: Option<Offset>,
    /// The replica's acknowledged end; `None` before its first fetch in this epoch.
    pub acknowledged_end: Option<Offset>,
    /// Number of records between the acknowledged end and the leader's log end.
    pub lag: Option<i64>,
    /// Milliseconds since the replica was last caught up; `None` if it never was in this epoch.
    pub lag_ms: Option<u64>,
}

/// Progress of all followers of a partition.
pub(super) type Followers = BTreeMap<BrokerId, Progress>;

#[cfg(test)]
mod tests {
    use super::*;
    use Durability::Flushed;

    fn ack(end: i64) -> Ack {
        Ack { broker_epoch: BrokerEpoch(1), matched: 1, flushed: Offset(end), next: Offset(end) }
    }

    fn lag(p: &Progress, log_end: i64, now_ms: u64) -> Option<u64> {
        p.lag_ms(Flushed, Offset(log_end), now_ms)
    }

    #[test]
    fn a_silent_follower_at_the_log_end_is_caught_up_for_ever() {
        let mut p = Progress::new(true, Offset(0), 0);
        p.record(ack(10), Flushed, Offset(10), 5);
        assert_eq!(lag(&p, 10, 1_000_000), Some(0));
        p.log_grows(Flushed, Offset(10), Offset(11), 1_000_000);
        assert_eq!(lag(&p, 11, 1_000_100), Some(100));
    }

    #[test]
    fn a_follower_that_keeps_reaching_where_the_log_ended_is_not_lagging() {
        let mut p = Progress::new(false, Offset(0), 0);
        assert_eq!(lag(&p, 10, 50), None);
        p.record(ack(3), Flushed, Offset(10), 100);
        assert_eq!(lag(&p, 10, 100), Some(100), "it reached the first mark, set at 0");
        p.record(ack(9), Flushed, Offset(20), 200);
        assert_eq!(lag(&p, 20, 200), Some(200), "it has not reached 10, the end at 100");
        p.record(ack(10), Flushed, Offset(30), 300);
        assert_eq!(lag(&p, 30, 300), Some(200), "it holds what was the end at 100");
        p.record(ack(30), Flushed, Offset(40), 400);
        assert_eq!(lag(&p, 40, 450), Some(150), "it holds what was the end at 300");
    }

    #[test]
    fn an_older_message_moves_nothing_back_and_a_new_registration_starts_again() {
        let mut p = Progress::new(true, Offset(0), 0);
        p.record(ack(8), Flushed, Offset(10), 1);
        p.record(ack(5), Flushed, Offset(10), 2);
        assert_eq!(p.end_under(Some(BrokerEpoch(1)), Flushed), Some(Offset(8)));
        p.record(Ack { broker_epoch: BrokerEpoch(2), ..ack(5) }, Flushed, Offset(10), 3);
        assert_eq!(p.end_under(Some(BrokerEpoch(2)), Flushed), Some(Offset(5)));
        assert_eq!(p.end_under(Some(BrokerEpoch(1)), Flushed), None);
    }

    #[test]
    fn a_follower_that_cannot_append_lags_until_it_has_got_further() {
        let mut p = Progress::new(true, Offset(0), 0);
        p.record(ack(10), Flushed, Offset(10), 5);
        p.log_grows(Flushed, Offset(10), Offset(12), 5);
        p.cannot_append();
        assert_eq!(lag(&p, 12, 6), None);
        p.record(ack(10), Flushed, Offset(12), 7);
        assert_eq!(lag(&p, 12, 7), None, "it has asked again");
        p.record(ack(12), Flushed, Offset(12), 8);
        assert_eq!(lag(&p, 12, 8), Some(0));
        p.cannot_append();
        p.record(ack(12), Flushed, Offset(12), 9);
        assert_eq!(lag(&p, 12, 9), Some(0), "nothing is missing");
    }

    #[test]
    fn with_appended_durability_the_requested_offset_is_the_acknowledgement() {
        let mut p = Progress::new(true, Offset(0), 0);
        p.record(Ack { flushed: Offset(2), ..ack(8) }, Durability::Appended, Offset(8), 1);
        assert_eq!(p.end_under(Some(BrokerEpoch(1)), Durability::Appended), Some(Offset(8)));
        assert_eq!(p.end_under(Some(BrokerEpoch(1)), Flushed), Some(Offset(2)));
    }
}
