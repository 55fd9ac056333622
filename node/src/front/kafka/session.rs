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
//! their partitions are bounded; a session in use is never dropped for another one. A request borrows the partitions of
//! its session. If it is abandoned with its connection they are gone, and the client must begin a new session.

use super::api::Code;
use super::fetch_set::{FetchPosition, FetchSet, Key};
use kafka_protocol::error::ResponseError::{
    FetchSessionIdNotFound, FetchSessionTopicIdError, InvalidFetchSessionEpoch,
};
use std::collections::BTreeMap;

/// `session_epoch` of a request that ends its session.
pub const FINAL_EPOCH: i32 = -1;
/// `session_epoch` of a request that begins a session.
pub const INITIAL_EPOCH: i32 = 0;
/// `session_id` of requests and responses without a session.
pub const NO_SESSION: i32 = 0;

#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// Maximum sessions, as Kafka's `max.incremental.fetch.session.cache.slots`.
    pub sessions: usize,
    /// Maximum partitions of all sessions together.
    pub partitions: usize,
    /// Time without use after which a session may be dropped for another one.
    pub idle_ms: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Limits { sessions: 10_000, partitions: 1_000_000, idle_ms: 120_000 }
    }
}

/// The fetch to be answered, after the session has been applied to the request.
#[derive(Debug)]
pub struct SessionFetch {
    /// [`NO_SESSION`] if there is none.
    pub session: i32,
    /// Whether the response contains only partitions with changes.
    pub incremental: bool,
    pub partitions: Box<FetchSet>,
}

#[derive(Debug)]
struct Session {
    epoch: i32,
    by_id: bool,
    /// `None` while a request has them.
    partitions: Option<Box<FetchSet>>,
    partition_count: usize,
    used_ms: u64,
}

/// The sessions of this node.
#[derive(Debug)]
pub struct Sessions {
    limits: Limits,
    sessions: BTreeMap<i32, Session>,
    partitions: usize,
    /// Time before which no session can have been idle long enough. A full cache is not searched until then.
    none_idle_before_ms: u64,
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
        Sessions { limits, sessions: BTreeMap::new(), partitions: 0, none_idle_before_ms: 0 }
    }

    /// Applies a request to its session, and lends out the partitions until [`Sessions::finish`].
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
        let Some(mut partitions) = session.partitions.take_if(|_| session.epoch == ask.epoch) else {
            return Err(InvalidFetchSessionEpoch.code());
        };
        for (key, wanted) in wanted {
            partitions.set_position(key, wanted);
        }
        for key in forgotten {
            partitions.forget(key);
        }
        session.used_ms = ask.now_ms;
        session.epoch = if session.epoch == i32::MAX { 1 } else { session.epoch + 1 };
        self.partitions = self.partitions + partitions.len() - session.partition_count;
        session.partition_count = partitions.len();
        if partitions.is_empty() || self.partitions > self.limits.partitions {
            self.remove(ask.session);
            partitions.unsettle();
            return Ok(SessionFetch { session: NO_SESSION, incremental: false, partitions });
        }
        Ok(SessionFetch { session: ask.session, incremental: true, partitions })
    }

    fn begin_full(&mut self, ask: Ask, wanted: Vec<(Key, FetchPosition)>) -> SessionFetch {
        let mut partitions = Box::new(FetchSet::new(wanted));
        let partition_count = partitions.len();
        let keeps = ask.epoch == INITIAL_EPOCH
            && partition_count > 0
            && !self.sessions.contains_key(&ask.fresh_id)
            && partitions.index()
            && self.has_room(partition_count, ask.now_ms);
        if !keeps {
            return SessionFetch { session: NO_SESSION, incremental: false, partitions };
        }
        let session =
            Session { epoch: 1, by_id: ask.by_id, partitions: None, partition_count, used_ms: ask.now_ms };
        self.partitions += partition_count;
        self.sessions.insert(ask.fresh_id, session);
        SessionFetch { session: ask.fresh_id, incremental: false, partitions }
    }

    /// Makes room for a session, if necessary by dropping the one that has been idle longest.
    fn has_room(&mut self, partitions: usize, now_ms: u64) -> bool {
        while self.sessions.len() >= self.limits.sessions
            || self.partitions + partitions > self.limits.partitions
        {
            if now_ms < self.none_idle_before_ms {
                return false;
            }
            let oldest = self.sessions.iter().map(|(id, session)| (session.used_ms, *id)).min();
            let Some((used_ms, id)) = oldest else { return false };
            self.none_idle_before_ms = used_ms + self.limits.idle_ms;
            if now_ms >= self.none_idle_before_ms {
                self.remove(id);
            }
        }
        true
    }

    fn remove(&mut self, id: i32) {
        if let Some(session) = self.sessions.remove(&id) {
            self.partitions -= session.partition_count;
        }
    }

    /// Takes the partitions of an answered request back, unless its session has ended.
    pub fn finish(&mut self, fetch: SessionFetch) {
        if let Some(session) = self.sessions.get_mut(&fetch.session) {
            session.partitions = Some(fetch.partitions);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::fetch_set::tests::{at, due, key};
    use super::*;

    fn ask(session: i32, epoch: i32, now_ms: u64) -> Ask {
        Ask { session, epoch, by_id: false, fresh_id: 100 + now_ms as i32, now_ms }
    }

    /// Begins and finishes a request that names these partitions. Returns the session of the response.
    fn fetch(sessions: &mut Sessions, ask: Ask, partitions: &[i32]) -> Result<i32, Code> {
        let begun = sessions.begin(ask, partitions.iter().map(|n| (key(*n), at(0))).collect(), &[])?;
        let session = begun.session;
        sessions.finish(begun);
        Ok(session)
    }

    #[test]
    fn a_session_keeps_unchanged_partitions_and_drops_forgotten_ones() {
        let mut sessions = Sessions::new(Limits::default());
        let full = sessions.begin(ask(0, 0, 1), (0..3).map(|n| (key(n), at(0))).collect(), &[]).unwrap();
        assert_eq!((full.session, full.incremental, due(&full.partitions)), (101, false, vec![0, 1, 2]));
        sessions.finish(full);

        let next = sessions.begin(ask(101, 1, 2), vec![(key(3), at(0)), (key(0), at(5))], &[key(1)]).unwrap();
        assert!(next.incremental);
        assert_eq!(due(&next.partitions), [0, 2, 3], "a new partition comes last");
        assert_eq!(next.partitions.due()[0].wanted, at(5));
        assert_eq!(sessions.partitions, 3);
    }

    #[test]
    fn unknown_sessions_and_wrong_epochs_are_refused_with_their_own_codes() {
        let sessions = &mut Sessions::new(Limits::default());
        assert_eq!(fetch(sessions, ask(0, 0, 1), &[0]), Ok(101));
        assert_eq!(fetch(sessions, ask(7, 1, 2), &[]), Err(FetchSessionIdNotFound.code()));
        assert_eq!(fetch(sessions, ask(101, 2, 2), &[]), Err(InvalidFetchSessionEpoch.code()));
        let by_id = Ask { by_id: true, ..ask(101, 1, 2) };
        assert_eq!(fetch(sessions, by_id, &[]), Err(FetchSessionTopicIdError.code()));
        assert_eq!(fetch(sessions, ask(101, 1, 2), &[]), Ok(101));
        assert_eq!(fetch(sessions, ask(101, 1, 2), &[]), Err(InvalidFetchSessionEpoch.code()));
    }

    #[test]
    fn a_session_does_not_continue_before_its_last_request_is_answered() {
        let sessions = &mut Sessions::new(Limits::default());
        let unanswered = sessions.begin(ask(0, 0, 1), vec![(key(0), at(0))], &[]).unwrap();
        assert_eq!(fetch(sessions, ask(101, 1, 2), &[]), Err(InvalidFetchSessionEpoch.code()));
        assert_eq!(fetch(sessions, ask(101, 0, 3), &[0, 1]), Ok(103));
        sessions.finish(unanswered);
        assert_eq!((sessions.sessions.len(), sessions.partitions), (1, 2));
    }

    #[test]
    fn a_final_epoch_ends_a_session_and_an_initial_epoch_begins_one() {
        let sessions = &mut Sessions::new(Limits::default());
        assert_eq!(fetch(sessions, ask(0, 0, 1), &[0]), Ok(101));
        assert_eq!(fetch(sessions, ask(101, 0, 2), &[0]), Ok(102));
        assert_eq!(fetch(sessions, ask(102, -1, 3), &[0]), Ok(NO_SESSION));
        assert_eq!(fetch(sessions, ask(0, 0, 4), &[0, 0]), Ok(NO_SESSION), "a partition is named twice");
        assert_eq!((sessions.sessions.len(), sessions.partitions), (0, 0));
    }

    #[test]
    fn a_full_cache_drops_only_idle_sessions() {
        let sessions = &mut Sessions::new(Limits { sessions: 1, partitions: 10, idle_ms: 100 });
        assert_eq!(fetch(sessions, ask(0, 0, 1), &[0]), Ok(101));
        assert_eq!(fetch(sessions, ask(0, 0, 50), &[0]), Ok(NO_SESSION));
        assert_eq!(fetch(sessions, ask(0, 0, 101), &[0]), Ok(201));
        assert_eq!(fetch(sessions, ask(101, 1, 102), &[]), Err(FetchSessionIdNotFound.code()));
        assert_eq!(fetch(sessions, ask(0, 0, 900), &Vec::from_iter(0..11)), Ok(NO_SESSION));
    }

    #[test]
    fn a_session_that_outgrows_the_cache_ends_with_all_its_partitions_due() {
        let mut sessions = Sessions::new(Limits { sessions: 1, partitions: 1, idle_ms: 100 });
        let mut full = sessions.begin(ask(0, 0, 1), vec![(key(0), at(0))], &[]).unwrap();
        full.partitions.settle(0);
        sessions.finish(full);
        let last = sessions.begin(ask(101, 1, 2), vec![(key(1), at(0))], &[]).unwrap();
        assert_eq!((last.session, last.incremental, due(&last.partitions)), (NO_SESSION, false, vec![0, 1]));
        assert_eq!(sessions.partitions, 0);
    }

    #[test]
    fn epochs_wrap_to_one() {
        let sessions = &mut Sessions::new(Limits::default());
        assert_eq!(fetch(sessions, ask(0, 0, 1), &[0]), Ok(101));
        sessions.sessions.get_mut(&101).unwrap().epoch = i32::MAX;
        assert_eq!(fetch(sessions, ask(101, i32::MAX, 2), &[]), Ok(101));
        assert_eq!(fetch(sessions, ask(101, 1, 3), &[]), Ok(101));
    }
}
