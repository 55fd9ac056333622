//! Fetch sessions (KIP-227). A session stores what a consumer requests and what it was last sent, so that
//! both sides transmit only changes. Ids and times are passed in by the caller.
//!
//! ```text
//!   id, epoch     meaning of the request                         response
//!   0, 0          a full request that asks for a session         all partitions, a session id if there is room
//!   any, -1       a full request without a session               all partitions
//!   n, e > 0      the session's partitions with these changes,   partitions with changes
//!                 without the forgotten ones
//! ```
//!
//! Invariants: a session's epoch is the one that its next request must name; the numbers of sessions and of
//! their partitions are bounded; a session in use is never dropped for another one.

use super::api::Code;
use kafka_protocol::error::ResponseError::{
    FetchSessionIdNotFound, FetchSessionTopicIdError, InvalidFetchSessionEpoch,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use uuid::Uuid;

/// `session_epoch` of a request that ends its session.
pub const FINAL_EPOCH: i32 = -1;
/// `session_epoch` of a request that begins a session.
pub const INITIAL_EPOCH: i32 = 0;
/// `session_id` of requests and responses without a session.
pub const NO_SESSION: i32 = 0;

#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Kafka's `max.incremental.fetch.session.cache.slots`.
    pub sessions: usize,
    /// Maximum partitions of all sessions together.
    pub partitions: usize,
    /// Time without use after which a session may be dropped for another one.
    pub idle_ms: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Limits { sessions: 1_000, partitions: 1_000_000, idle_ms: 120_000 }
    }
}

/// A topic as the client names it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TopicKey {
    Name(Arc<str>),
    Id(Uuid),
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    pub topic: TopicKey,
    pub partition: i32,
}

/// A client's latest request for a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchPosition {
    pub offset: i64,
    pub leader_epoch: i32,
    pub last_fetched_epoch: i32,
    pub max_bytes: i32,
}

/// Offsets of a partition that the client was last sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SentOffsets {
    pub high_watermark: i64,
    pub stable_end: i64,
    pub log_start: i64,
}

/// The fetch to be answered, after the session has been applied to the request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionFetch {
    /// [`NO_SESSION`] if there is none.
    pub session: i32,
    /// Whether the response contains only partitions with changes.
    pub incremental: bool,
    /// In the order in which they are read. Partitions that returned records last time come last.
    pub partitions: Vec<(Key, FetchPosition, Option<SentOffsets>)>,
}

/// Result of one partition in a session's response.
#[derive(Clone, Debug)]
pub struct Outcome {
    pub key: Key,
    /// `None` after an error, so that the next response contains the partition again.
    pub sent: Option<SentOffsets>,
    pub had_records: bool,
}

#[derive(Debug)]
struct Entry {
    wanted: FetchPosition,
    sent: Option<SentOffsets>,
    turn: u64,
}

#[derive(Debug)]
struct Session {
    epoch: i32,
    by_id: bool,
    entries: BTreeMap<Key, Entry>,
    next_turn: u64,
    used_ms: u64,
}

impl Session {
    fn set_position(&mut self, key: Key, wanted: FetchPosition) {
        let turn = self.next_turn;
        self.next_turn += 1;
        match self.entries.get_mut(&key) {
            Some(entry) => entry.wanted = wanted,
            None => {
                self.entries.insert(key, Entry { wanted, sent: None, turn });
            }
        }
    }

    fn in_order(&self) -> Vec<(Key, FetchPosition, Option<SentOffsets>)> {
        let mut ordered: Vec<_> = self.entries.iter().collect();
        ordered.sort_unstable_by_key(|(_, entry)| entry.turn);
        ordered.into_iter().map(|(key, entry)| (key.clone(), entry.wanted, entry.sent)).collect()
    }
}

/// The sessions of this node.
#[derive(Debug)]
pub struct Sessions {
    limits: Limits,
    sessions: BTreeMap<i32, Session>,
    partitions: usize,
}

/// The part of a request that concerns its session.
#[derive(Clone, Copy, Debug)]
pub struct Ask {
    pub session: i32,
    pub epoch: i32,
    /// Whether topics are named by id.
    pub by_id: bool,
    /// Id for a new session: positive and random, so that a client cannot hit the session of another.
    pub fresh_id: i32,
    pub now_ms: u64,
}

impl Sessions {
    pub fn new(limits: Limits) -> Self {
        Sessions { limits, sessions: BTreeMap::new(), partitions: 0 }
    }

    /// Applies a request to its session, and returns the partitions to read.
    pub fn begin(
        &mut self,
        ask: Ask,
        wanted: Vec<(Key, FetchPosition)>,
        forgotten: &[Key],
    ) -> Result<SessionFetch, Code> {
        if matches!(ask.epoch, FINAL_EPOCH | INITIAL_EPOCH) {
            if ask.session != NO_SESSION {
                self.remove(ask.session);
            }
            return Ok(self.begin_full(ask, wanted));
        }
        let Some(session) = self.sessions.get_mut(&ask.session) else {
            return Err(FetchSessionIdNotFound.code());
        };
        if session.by_id != ask.by_id {
            return Err(FetchSessionTopicIdError.code());
        }
        if session.epoch != ask.epoch {
            return Err(InvalidFetchSessionEpoch.code());
        }
        let before = session.entries.len();
        for (key, wanted) in wanted {
            session.set_position(key, wanted);
        }
        for key in forgotten {
            session.entries.remove(key);
        }
        session.used_ms = ask.now_ms;
        session.epoch = if session.epoch == i32::MAX { 1 } else { session.epoch + 1 };
        let partitions = session.in_order();
        self.partitions = self.partitions + session.entries.len() - before;
        if partitions.is_empty() || self.partitions > self.limits.partitions {
            self.remove(ask.session);
            return Ok(SessionFetch { session: NO_SESSION, incremental: false, partitions });
        }
        Ok(SessionFetch { session: ask.session, incremental: true, partitions })
    }

    fn begin_full(&mut self, ask: Ask, wanted: Vec<(Key, FetchPosition)>) -> SessionFetch {
        let distinct = wanted.iter().map(|(key, _)| key).collect::<BTreeSet<_>>().len();
        let keeps = ask.epoch == INITIAL_EPOCH
            && distinct > 0
            && distinct == wanted.len()
            && !self.sessions.contains_key(&ask.fresh_id)
            && self.has_room(distinct, ask.now_ms);
        let partitions = wanted.iter().map(|(key, wanted)| (key.clone(), *wanted, None)).collect();
        if !keeps {
            return SessionFetch { session: NO_SESSION, incremental: false, partitions };
        }
        let mut session = Session {
            epoch: 1,
            by_id: ask.by_id,
            entries: BTreeMap::new(),
            next_turn: 0,
            used_ms: ask.now_ms,
        };
        for (key, wanted) in wanted {
            session.set_position(key, wanted);
        }
        self.partitions += session.entries.len();
        self.sessions.insert(ask.fresh_id, session);
        SessionFetch { session: ask.fresh_id, incremental: false, partitions }
    }

    /// Makes room for a session, if necessary by dropping the one that has been idle longest.
    fn has_room(&mut self, partitions: usize, now_ms: u64) -> bool {
        while self.sessions.len() >= self.limits.sessions
            || self.partitions + partitions > self.limits.partitions
        {
            let oldest = self.sessions.iter().min_by_key(|(_, session)| session.used_ms);
            match oldest {
                Some((id, session)) if now_ms.saturating_sub(session.used_ms) >= self.limits.idle_ms => {
                    let id = *id;
                    self.remove(id);
                }
                _ => return false,
            }
        }
        true
    }

    fn remove(&mut self, id: i32) {
        if let Some(session) = self.sessions.remove(&id) {
            self.partitions -= session.entries.len();
        }
    }

    /// Stores what the client is sent now.
    pub fn finish(&mut self, id: i32, outcomes: &[Outcome]) {
        let Some(session) = self.sessions.get_mut(&id) else { return };
        for outcome in outcomes {
            let turn = session.next_turn;
            if let Some(entry) = session.entries.get_mut(&outcome.key) {
                entry.sent = outcome.sent;
                if outcome.had_records {
                    entry.turn = turn;
                    session.next_turn += 1;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(partition: i32) -> Key {
        Key { topic: TopicKey::Name("t".into()), partition }
    }

    fn at(offset: i64) -> FetchPosition {
        FetchPosition { offset, leader_epoch: 1, last_fetched_epoch: -1, max_bytes: 100 }
    }

    fn ask(session: i32, epoch: i32, now_ms: u64) -> Ask {
        Ask { session, epoch, by_id: false, fresh_id: 100 + now_ms as i32, now_ms }
    }

    fn numbers(begun: &SessionFetch) -> Vec<i32> {
        begun.partitions.iter().map(|(key, ..)| key.partition).collect()
    }

    #[test]
    fn a_session_keeps_unchanged_partitions_and_drops_forgotten_ones() {
        let mut sessions = Sessions::new(Limits::default());
        let full = sessions.begin(ask(0, 0, 1), vec![(key(0), at(0)), (key(1), at(0))], &[]).unwrap();
        assert_eq!((full.session, full.incremental, numbers(&full)), (101, false, vec![0, 1]));
        let sent = SentOffsets { high_watermark: 5, stable_end: 5, log_start: 0 };
        sessions.finish(101, &[Outcome { key: key(0), sent: Some(sent), had_records: true }]);

        let next = sessions.begin(ask(101, 1, 2), vec![(key(0), at(5)), (key(2), at(0))], &[key(1)]).unwrap();
        assert!(next.incremental);
        // The partition that returned records comes after the others.
        assert_eq!(
            next.partitions,
            vec![(key(0), at(5), Some(sent)), (key(2), at(0), None)],
            "a new partition comes last"
        );
        let next = sessions.begin(ask(101, 2, 3), vec![], &[]).unwrap();
        assert_eq!(numbers(&next), vec![0, 2]);
        assert_eq!(sessions.partitions, 2);
    }

    #[test]
    fn partitions_that_returned_records_are_read_last_next_time() {
        let mut sessions = Sessions::new(Limits::default());
        let wanted = (0..3).map(|n| (key(n), at(0))).collect();
        sessions.begin(ask(0, 0, 1), wanted, &[]).unwrap();
        sessions.finish(101, &[Outcome { key: key(0), sent: None, had_records: true }]);
        assert_eq!(numbers(&sessions.begin(ask(101, 1, 2), vec![], &[]).unwrap()), vec![1, 2, 0]);
    }

    #[test]
    fn unknown_sessions_and_wrong_epochs_are_refused_with_their_own_codes() {
        let mut sessions = Sessions::new(Limits::default());
        sessions.begin(ask(0, 0, 1), vec![(key(0), at(0))], &[]).unwrap();
        assert_eq!(sessions.begin(ask(7, 1, 2), vec![], &[]), Err(FetchSessionIdNotFound.code()));
        assert_eq!(sessions.begin(ask(101, 2, 2), vec![], &[]), Err(InvalidFetchSessionEpoch.code()));
        let by_id = Ask { by_id: true, ..ask(101, 1, 2) };
        assert_eq!(sessions.begin(by_id, vec![], &[]), Err(FetchSessionTopicIdError.code()));
        assert!(sessions.begin(ask(101, 1, 2), vec![], &[]).unwrap().incremental);
        assert_eq!(sessions.begin(ask(101, 1, 2), vec![], &[]), Err(InvalidFetchSessionEpoch.code()));
    }

    #[test]
    fn a_final_epoch_ends_a_session_and_an_initial_epoch_begins_one() {
        let mut sessions = Sessions::new(Limits::default());
        sessions.begin(ask(0, 0, 1), vec![(key(0), at(0))], &[]).unwrap();
        let again = sessions.begin(ask(101, 0, 2), vec![(key(0), at(0))], &[]).unwrap();
        assert_eq!(again.session, 102);
        let last = sessions.begin(ask(102, -1, 3), vec![(key(0), at(0))], &[]).unwrap();
        assert_eq!((last.session, last.incremental), (NO_SESSION, false));
        assert_eq!((sessions.sessions.len(), sessions.partitions), (0, 0));
    }

    #[test]
    fn a_full_cache_drops_only_idle_sessions() {
        let limits = Limits { sessions: 1, partitions: 10, idle_ms: 100 };
        let mut sessions = Sessions::new(limits);
        let one = || vec![(key(0), at(0))];
        assert_eq!(sessions.begin(ask(0, 0, 1), one(), &[]).unwrap().session, 101);
        assert_eq!(sessions.begin(ask(0, 0, 50), one(), &[]).unwrap().session, NO_SESSION);
        assert_eq!(sessions.begin(ask(0, 0, 101), one(), &[]).unwrap().session, 201);
        assert_eq!(sessions.begin(ask(101, 1, 102), vec![], &[]), Err(FetchSessionIdNotFound.code()));
        let many: Vec<_> = (0..11).map(|n| (key(n), at(0))).collect();
        assert_eq!(sessions.begin(ask(0, 0, 900), many, &[]).unwrap().session, NO_SESSION);
    }

    #[test]
    fn epochs_wrap_to_one() {
        let mut sessions = Sessions::new(Limits::default());
        sessions.begin(ask(0, 0, 1), vec![(key(0), at(0))], &[]).unwrap();
        sessions.sessions.get_mut(&101).unwrap().epoch = i32::MAX;
        sessions.begin(ask(101, i32::MAX, 2), vec![], &[]).unwrap();
        assert!(sessions.begin(ask(101, 1, 3), vec![], &[]).unwrap().incremental);
    }
}
