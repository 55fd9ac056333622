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
//! Owners share the sessions and their partitions by the rule of [`FairTable`]. A consumer that gets no session is still
//! served, but must send full requests.
//!
//! Invariants: a session's epoch is the one that its next request must name; the numbers of sessions and of
//! their partitions are bounded; a session in use is never dropped for another one. A request borrows the partitions of
//! its session. If it is abandoned with its connection they are gone, and the client must begin a new session.

use super::api::Code;
use super::fetch_set::{FetchPosition, FetchSet, Key};
use crate::access::owner_of;
use kafka_protocol::error::ResponseError::{
    FetchSessionIdNotFound, FetchSessionTopicIdError, InvalidFetchSessionEpoch,
};
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline_limits::{AffectedClients, Bottleneck, Bottlenecks, ClientName, FairTable, Holding, Limit};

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

/// The fetch to serve, after the session has been applied to the request.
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
    _slot: Holding,
    partition_slots: Holding,
    used_ms: u64,
}

impl Session {
    /// Notes that a request has used the epoch.
    fn advance(&mut self, now_ms: u64) {
        self.used_ms = now_ms;
        self.epoch = if self.epoch == i32::MAX { 1 } else { self.epoch + 1 };
    }
}

impl Drop for Session {
    /// No partition wakes the waiter any more, so a repeated fetch would wait for its whole time.
    fn drop(&mut self) {
        if let Some(partitions) = &self.partitions {
            partitions.waiter().wake();
        }
    }
}

/// The sessions of this node.
#[derive(Debug)]
pub struct Sessions {
    idle_ms: u64,
    sessions: BTreeMap<i32, Session>,
    slots: FairTable,
    partition_slots: FairTable,
    bottlenecks: Bottlenecks,
    /// Time before which no session can have been idle long enough. A full cache is not searched until then.
    none_idle_before_ms: u64,
}

/// The part of a request that concerns its session.
#[derive(Clone, Copy, Debug)]
pub struct FetchSessionRequest {
    pub session: i32,
    pub epoch: i32,
    /// Whether topics are named by id.
    pub by_id: bool,
    /// Id for a new session: positive and random, so that a client cannot hit the session of another.
    pub fresh_id: i32,
    pub now_ms: u64,
}

impl Sessions {
    /// Creates an empty cache, which records in `bottlenecks` when it has no room for a session.
    pub fn new(limits: Limits, bottlenecks: Bottlenecks) -> Self {
        Sessions {
            idle_ms: limits.idle_ms,
            sessions: BTreeMap::new(),
            slots: FairTable::new(limits.sessions),
            partition_slots: FairTable::new(limits.partitions),
            bottlenecks,
            none_idle_before_ms: 0,
        }
    }

    /// Applies a request to its session, and lends out the partitions until [`Sessions::finish`].
    pub fn begin(
        &mut self,
        client: &ClientName,
        request: FetchSessionRequest,
        wanted: Vec<(Key, FetchPosition)>,
        forgotten: &[Key],
    ) -> Result<SessionFetch, Code> {
        if matches!(request.epoch, FINAL_EPOCH | INITIAL_EPOCH) {
            if request.session != NO_SESSION {
                self.sessions.remove(&request.session);
            }
            return Ok(self.begin_full(client, request, wanted));
        }
        let Some(session) = self.sessions.get_mut(&request.session) else {
            return Err(FetchSessionIdNotFound.code());
        };
        if session.by_id != request.by_id {
            return Err(FetchSessionTopicIdError.code());
        }
        let Some(mut partitions) = session.partitions.take_if(|_| session.epoch == request.epoch) else {
            return Err(InvalidFetchSessionEpoch.code());
        };
        for (key, wanted) in wanted {
            partitions.set_position(key, wanted);
        }
        for key in forgotten {
            partitions.forget(key);
        }
        session.advance(request.now_ms);
        let added = partitions.len().saturating_sub(session.partition_slots.amount());
        let has_room = added == 0 || self.partition_slots.has_room(session.partition_slots.owner(), added);
        session.partition_slots.resize(partitions.len());
        if !has_room {
            self.report_refusal(&self.partition_slots);
        }
        if partitions.is_empty() || !has_room {
            self.sessions.remove(&request.session);
            partitions.unsettle();
            return Ok(SessionFetch { session: NO_SESSION, incremental: false, partitions });
        }
        Ok(SessionFetch { session: request.session, incremental: true, partitions })
    }

    /// Applies a request that neither changes nor reads a partition. Returns `false` if the session does not expect it.
    pub fn repeat(&mut self, id: i32, epoch: i32, now_ms: u64) -> bool {
        let Some(session) = self.sessions.get_mut(&id) else { return false };
        let is_expected = session.epoch == epoch && session.partitions.is_some();
        if is_expected {
            session.advance(now_ms);
        }
        is_expected
    }

    fn begin_full(
        &mut self,
        client: &ClientName,
        request: FetchSessionRequest,
        wanted: Vec<(Key, FetchPosition)>,
    ) -> SessionFetch {
        let mut partitions = Box::new(FetchSet::new(wanted));
        let is_possible = request.epoch == INITIAL_EPOCH
            && !partitions.is_empty()
            && !self.sessions.contains_key(&request.fresh_id)
            && partitions.index();
        if !is_possible {
            return SessionFetch { session: NO_SESSION, incremental: false, partitions };
        }
        let owner = Arc::new(owner_of(client));
        while let Some(table) = self.table_without_room(&owner, partitions.len()) {
            if request.now_ms < self.none_idle_before_ms || self.sessions.is_empty() {
                self.report_refusal(table);
                return SessionFetch { session: NO_SESSION, incremental: false, partitions };
            }
            self.drop_oldest_if_idle(request.now_ms);
        }
        let session = Session {
            epoch: 1,
            by_id: request.by_id,
            partitions: None,
            _slot: self.slots.hold(&owner, 1),
            partition_slots: self.partition_slots.hold(&owner, partitions.len()),
            used_ms: request.now_ms,
        };
        self.sessions.insert(request.fresh_id, session);
        SessionFetch { session: request.fresh_id, incremental: false, partitions }
    }

    /// Returns the table that keeps `owner` from beginning a session with so many partitions.
    fn table_without_room(&self, owner: &ClientName, partitions: usize) -> Option<&FairTable> {
        if !self.slots.has_room(owner, 1) {
            return Some(&self.slots);
        }
        if !self.partition_slots.has_room(owner, partitions) {
            return Some(&self.partition_slots);
        }
        None
    }

    /// Notes when the session that has been unused longest becomes idle, and drops it if that time has come.
    fn drop_oldest_if_idle(&mut self, now_ms: u64) {
        let oldest = self.sessions.iter().map(|(id, session)| (session.used_ms, *id)).min();
        let Some((used_ms, id)) = oldest else { return };
        self.none_idle_before_ms = used_ms + self.idle_ms;
        if now_ms >= self.none_idle_before_ms {
            self.sessions.remove(&id);
        }
    }

    fn report_refusal(&self, table: &FairTable) {
        let owner = table.largest_owner();
        self.bottlenecks.refused(Bottleneck {
            limit: Limit::FetchSessions,
            owner,
            affected: AffectedClients::Node,
        });
    }

    /// Takes the partitions of a completed request back, unless its session has ended.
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
    use strandline_limits::Owner;

    fn cache(limits: Limits) -> Sessions {
        Sessions::new(limits, Bottlenecks::default())
    }

    fn user(name: &str) -> ClientName {
        ClientName { user: format!("User:{name}").into(), ..ClientName::default() }
    }

    fn request(session: i32, epoch: i32, now_ms: u64) -> FetchSessionRequest {
        FetchSessionRequest { session, epoch, by_id: false, fresh_id: 100 + now_ms as i32, now_ms }
    }

    /// Begins and finishes a request that names these partitions. Returns the session of the response.
    fn fetch(sessions: &mut Sessions, request: FetchSessionRequest, partitions: &[i32]) -> Result<i32, Code> {
        let begun = sessions.begin(
            &user("a"),
            request,
            partitions.iter().map(|n| (key(*n), at(0))).collect(),
            &[],
        )?;
        let session = begun.session;
        sessions.finish(begun);
        Ok(session)
    }

    #[test]
    fn a_session_keeps_unchanged_partitions_and_drops_forgotten_ones() {
        let mut sessions = cache(Limits::default());
        let full = sessions
            .begin(&user("a"), request(0, 0, 1), (0..3).map(|n| (key(n), at(0))).collect(), &[])
            .unwrap();
        assert_eq!((full.session, full.incremental, due(&full.partitions)), (101, false, vec![0, 1, 2]));
        sessions.finish(full);

        let next = sessions
            .begin(&user("a"), request(101, 1, 2), vec![(key(3), at(0)), (key(0), at(5))], &[key(1)])
            .unwrap();
        assert!(next.incremental);
        assert_eq!(due(&next.partitions), [0, 2, 3], "a new partition comes last");
        assert_eq!(next.partitions.due()[0].wanted, at(5));
        assert_eq!(sessions.partition_slots.total(), 3);
    }

    #[test]
    fn unknown_sessions_and_wrong_epochs_are_refused_with_their_own_codes() {
        let sessions = &mut cache(Limits::default());
        assert_eq!(fetch(sessions, request(0, 0, 1), &[0]), Ok(101));
        assert_eq!(fetch(sessions, request(7, 1, 2), &[]), Err(FetchSessionIdNotFound.code()));
        assert_eq!(fetch(sessions, request(101, 2, 2), &[]), Err(InvalidFetchSessionEpoch.code()));
        let by_id = FetchSessionRequest { by_id: true, ..request(101, 1, 2) };
        assert_eq!(fetch(sessions, by_id, &[]), Err(FetchSessionTopicIdError.code()));
        assert_eq!(fetch(sessions, request(101, 1, 2), &[]), Ok(101));
        assert_eq!(fetch(sessions, request(101, 1, 2), &[]), Err(InvalidFetchSessionEpoch.code()));
    }

    #[test]
    fn a_session_does_not_continue_before_its_last_request_has_its_response() {
        let sessions = &mut cache(Limits::default());
        let in_progress = sessions.begin(&user("a"), request(0, 0, 1), vec![(key(0), at(0))], &[]).unwrap();
        assert_eq!(fetch(sessions, request(101, 1, 2), &[]), Err(InvalidFetchSessionEpoch.code()));
        assert_eq!(fetch(sessions, request(101, 0, 3), &[0, 1]), Ok(103));
        sessions.finish(in_progress);
        assert_eq!((sessions.sessions.len(), sessions.partition_slots.total()), (1, 2));
    }

    #[test]
    fn a_final_epoch_ends_a_session_and_an_initial_epoch_begins_one() {
        let sessions = &mut cache(Limits::default());
        assert_eq!(fetch(sessions, request(0, 0, 1), &[0]), Ok(101));
        assert_eq!(fetch(sessions, request(101, 0, 2), &[0]), Ok(102));
        assert_eq!(fetch(sessions, request(102, -1, 3), &[0]), Ok(NO_SESSION));
        assert_eq!(fetch(sessions, request(0, 0, 4), &[0, 0]), Ok(NO_SESSION), "a partition is named twice");
        assert_eq!((sessions.sessions.len(), sessions.partition_slots.total()), (0, 0));
    }

    #[test]
    fn a_full_cache_drops_only_idle_sessions() {
        let sessions = &mut cache(Limits { sessions: 1, partitions: 10, idle_ms: 100 });
        assert_eq!(fetch(sessions, request(0, 0, 1), &[0]), Ok(101));
        assert_eq!(fetch(sessions, request(0, 0, 50), &[0]), Ok(NO_SESSION));
        assert_eq!(fetch(sessions, request(0, 0, 101), &[0]), Ok(201));
        assert_eq!(fetch(sessions, request(101, 1, 102), &[]), Err(FetchSessionIdNotFound.code()));
        assert_eq!(fetch(sessions, request(0, 0, 900), &Vec::from_iter(0..11)), Ok(NO_SESSION));
    }

    #[test]
    fn a_session_that_outgrows_the_cache_ends_with_all_its_partitions_due() {
        let mut sessions = cache(Limits { sessions: 1, partitions: 1, idle_ms: 100 });
        let mut full = sessions.begin(&user("a"), request(0, 0, 1), vec![(key(0), at(0))], &[]).unwrap();
        full.partitions.settle(0);
        sessions.finish(full);
        let last = sessions.begin(&user("a"), request(101, 1, 2), vec![(key(1), at(0))], &[]).unwrap();
        assert_eq!((last.session, last.incremental, due(&last.partitions)), (NO_SESSION, false, vec![0, 1]));
        assert_eq!(sessions.partition_slots.total(), 0);
    }

    #[test]
    fn a_user_that_abandons_sessions_leaves_room_to_others_and_is_named() {
        let few_sessions = Limits { sessions: 20, ..Limits::default() };
        let few_partitions = Limits { partitions: 20, ..Limits::default() };
        for limits in [few_sessions, few_partitions] {
            let sessions = &mut cache(limits);
            for now_ms in 0..18 {
                assert_ne!(fetch(sessions, request(0, 0, now_ms), &[0]), Ok(NO_SESSION));
            }
            assert_eq!(fetch(sessions, request(0, 0, 18), &[0]), Ok(NO_SESSION));
            let other = sessions.begin(&user("b"), request(0, 0, 19), vec![(key(0), at(0))], &[]).unwrap();
            assert_eq!(other.session, 119);
            assert_eq!(fetch(sessions, request(100, 1, 20), &[]), Ok(100), "its sessions go on");
            assert_eq!(sessions.bottlenecks.recent()[0].bottleneck.owner, Owner::Client(user("a")));
        }
    }

    #[test]
    fn epochs_wrap_to_one() {
        let sessions = &mut cache(Limits::default());
        assert_eq!(fetch(sessions, request(0, 0, 1), &[0]), Ok(101));
        sessions.sessions.get_mut(&101).unwrap().epoch = i32::MAX;
        assert_eq!(fetch(sessions, request(101, i32::MAX, 2), &[]), Ok(101));
        assert_eq!(fetch(sessions, request(101, 1, 3), &[]), Ok(101));
    }
}
