//! Share sessions: the partitions that a member fetches from this node, and the order of its requests.
//!
//! A session and its locks outlast the connection, because clients close one that is idle during a long job.
//! Closing the session releases the locks, and a new session of the member takes them over (KAFKA-19950).
//!
//! Owners share the sessions and their partitions by the rule of [`FairTable`].
//!
//! Clients fetch ahead, and send one request at a time. So a waiting fetch holds back acknowledgements, and
//! with them the next record of a key. While some are due, it waits only half the time since the delivery.

use super::request::{AcknowledgementBatch, SessionRequest};
use super::{Status, status};
use crate::access::owner_of;
use crate::front::kafka::late_requests::ConnectionNumber;
use crate::share::{AcquiredRange, Shares};
use kafka_protocol::error::ResponseError::{
    InvalidRequest, InvalidShareSessionEpoch, ShareSessionLimitReached, ShareSessionNotFound,
};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use strandline_limits::{AffectedClients, Bottleneck, Bottlenecks, ClientName, FairTable, Holding, Limit};
use strandline_record::TopicPartition;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

pub(super) const OPEN_EPOCH: i32 = 0;
pub(super) const CLOSE_EPOCH: i32 = -1;
/// Kafka's default of `group.share.max.share.sessions`.
const MAX_SESSIONS: usize = 2000;
/// Maximum partitions of all sessions.
const MAX_PARTITIONS: usize = 1_000_000;
/// Lower limit of a wait that is shortened for acknowledgements.
const SHORTEST_WAIT: Duration = Duration::from_millis(5);

/// Group and member.
type Key = (Arc<str>, Arc<str>);

/// The share sessions of this node. Locks are released under its mutex, so that no lock of a newer session is released.
pub struct ShareSessions {
    sessions: Mutex<BTreeMap<Key, Session>>,
    slots: FairTable,
    partition_slots: FairTable,
    bottlenecks: Bottlenecks,
}

struct Session {
    /// The connection of the last request, while it is open.
    connection: Option<ConnectionNumber>,
    next_epoch: i32,
    partitions: BTreeSet<TopicPartition>,
    ended: CancellationToken,
    /// Delivered records about which the client has not decided, whether or not their locks still hold.
    undecided: u64,
    delivered_at: Option<Instant>,
    /// Whether it continues a session that this node has lost, and so may lack some of its partitions.
    is_resumed: bool,
    _slot: Holding,
    partition_slots: Holding,
}

impl Drop for Session {
    fn drop(&mut self) {
        self.ended.cancel();
    }
}

/// A request's view of its session.
pub(super) struct SessionView {
    /// The partitions to fetch.
    pub partitions: Vec<TopicPartition>,
    /// Longest wait for records.
    pub wait: Duration,
    /// Cancelled when the session is closed or replaced.
    pub ended: CancellationToken,
}

impl ShareSessions {
    /// Creates an empty table, which records its refusals in `bottlenecks`.
    pub fn new(bottlenecks: Bottlenecks) -> Self {
        ShareSessions {
            sessions: Mutex::default(),
            slots: FairTable::new(MAX_SESSIONS),
            partition_slots: FairTable::new(MAX_PARTITIONS),
            bottlenecks,
        }
    }

    /// Opens or continues the session of a request. After an error, the client opens a new one.
    pub(super) fn begin(
        &self,
        client: &ClientName,
        request: &SessionRequest,
        connection: ConnectionNumber,
        shares: &Shares,
    ) -> Result<SessionView, Status> {
        let key = (request.group.clone(), request.member.clone());
        let mut sessions = self.sessions.lock();
        if request.epoch == OPEN_EPOCH {
            if !request.is_fetch {
                return Err(status(InvalidShareSessionEpoch, "only ShareFetch opens a share session"));
            }
            if request.partitions.values().any(|batches| !batches.is_empty()) {
                return Err(status(
                    InvalidRequest,
                    "a request that opens a share session cannot acknowledge",
                ));
            }
            let owner = Arc::new(owner_of(client));
            if !sessions.contains_key(&key) {
                self.make_room(&mut sessions, &owner, &request.group)?;
            }
            sessions.insert(key.clone(), self.new_session(&owner, connection, OPEN_EPOCH, Vec::new()));
        } else if request.epoch > OPEN_EPOCH && request.partitions.values().all(Vec::is_empty) {
            self.resume(&mut sessions, client, request, connection, shares);
        }
        let Some(session) = sessions.get(&key) else {
            // After a restart of this node, the client would drop its acknowledgements with the session.
            let mut named = request.partitions.iter().filter(|(_, batches)| !batches.is_empty());
            if named.any(|(tp, _)| shares.has_saved_lock(&request.group, &request.member, *tp)) {
                return Ok(SessionView {
                    partitions: Vec::new(),
                    wait: request.wait,
                    ended: CancellationToken::new(),
                });
            }
            return Err(status(ShareSessionNotFound, "the member has no share session here; open one"));
        };
        let mut view =
            SessionView { partitions: Vec::new(), wait: request.wait, ended: session.ended.clone() };
        if request.epoch == CLOSE_EPOCH {
            return Ok(view);
        }
        if request.epoch != session.next_epoch {
            let why =
                format!("the share session expects epoch {}, not {}", session.next_epoch, request.epoch);
            return Err(status(InvalidShareSessionEpoch, &why));
        }
        let is_new = |tp: &TopicPartition| request.is_fetch && !session.partitions.contains(tp);
        let added: Vec<_> = request.partitions.keys().copied().filter(is_new).collect();
        if !added.is_empty() && !self.partition_slots.has_room(session.partition_slots.owner(), added.len()) {
            let why = format!(
                "the share sessions of a node have at most {MAX_PARTITIONS} partitions, and this client has its share \
                 of them; stop some consumers"
            );
            return Err(self.refuse(&self.partition_slots, &request.group, &why));
        }
        let session = sessions.get_mut(&key).expect("found above");
        session.connection = Some(connection);
        session.next_epoch = session.next_epoch.checked_add(1).unwrap_or(1);
        // A client names and forgets a partition in one request if it only acknowledges there.
        session.partitions.extend(added);
        for tp in &request.forgotten {
            session.partitions.remove(tp);
        }
        session.partition_slots.resize(session.partitions.len());
        if request.max_records > 0 {
            view.partitions.extend(&session.partitions);
        }
        let decided = request.partitions.values().flatten().map(AcknowledgementBatch::decided);
        session.undecided = decided.fold(session.undecided, u64::saturating_sub);
        if let Some(delivered_at) = session.delivered_at.filter(|_| session.undecided > 0) {
            view.wait = view.wait.min(SHORTEST_WAIT.max(delivered_at.elapsed() / 2));
        }
        Ok(view)
    }

    /// Checks that `owner` may open another session. If necessary, it drops the sessions without a connection.
    fn make_room(
        &self,
        sessions: &mut BTreeMap<Key, Session>,
        owner: &ClientName,
        group: &Arc<str>,
    ) -> Result<(), Status> {
        if !self.slots.has_room(owner, 1) {
            // Their members keep their locks, and can still acknowledge.
            sessions.retain(|_, session| session.connection.is_some());
        }
        if self.slots.has_room(owner, 1) {
            return Ok(());
        }
        let why = format!(
            "a node has at most {MAX_SESSIONS} share sessions, and this client has its share of them; stop some \
             consumers"
        );
        Err(self.refuse(&self.slots, group, &why))
    }

    /// Records a refusal with the owner that holds most of `table`, and returns the status for the client.
    fn refuse(&self, table: &FairTable, group: &Arc<str>, why: &str) -> Status {
        let owner = table.largest_owner();
        let affected = AffectedClients::Group(group.clone());
        self.bottlenecks.refused(Bottleneck { limit: Limit::ShareSessions, owner, affected });
        status(ShareSessionLimitReached, why)
    }

    fn new_session(
        &self,
        owner: &Arc<ClientName>,
        connection: ConnectionNumber,
        next_epoch: i32,
        partitions: Vec<TopicPartition>,
    ) -> Session {
        let partitions = BTreeSet::from_iter(partitions);
        Session {
            connection: Some(connection),
            next_epoch,
            ended: CancellationToken::new(),
            undecided: 0,
            delivered_at: None,
            is_resumed: next_epoch != OPEN_EPOCH,
            _slot: self.slots.hold(owner, 1),
            partition_slots: self.partition_slots.hold(owner, partitions.len()),
            partitions,
        }
    }

    /// Notes the records in the response to a request.
    pub(super) fn delivered(&self, request: &SessionRequest, acquired: &[AcquiredRange]) {
        if let Some(session) = self.sessions.lock().get_mut(&(request.group.clone(), request.member.clone()))
        {
            session.undecided += acquired.iter().map(|run| run.last.0.abs_diff(run.first.0) + 1).sum::<u64>();
            session.delivered_at = Some(Instant::now());
        }
    }

    /// Ends the session of `view`, unless it has ended already.
    pub(super) fn close(&self, request: &SessionRequest, view: &SessionView, shares: &Arc<Shares>) {
        let mut sessions = self.sessions.lock();
        if !view.ended.is_cancelled() {
            sessions.remove(&(request.group.clone(), request.member.clone()));
            shares.release_member(&request.group, &request.member);
        }
    }

    /// Handles the end of a connection. A client that is no member of its group has no other sign of life, so
    /// it loses its session and its locks.
    pub fn disconnect(&self, connection: ConnectionNumber, shares: &Arc<Shares>) {
        self.sessions.lock().retain(|(group, member), session| {
            let has_ended = session.connection.take_if(|own| *own == connection).is_some();
            if has_ended {
                std::mem::take(&mut session.ended).cancel();
            }
            let stays = session.connection.is_some() || shares.is_member(group, member);
            if has_ended && !stays {
                shares.release_member(group, member);
            }
            stays
        });
    }

    /// Continues a session from before a restart while the member holds records of it, because franz-go does not
    /// acknowledge those in a new session. Afterwards, a session that lacks partitions ends.
    fn resume(
        &self,
        sessions: &mut BTreeMap<Key, Session>,
        client: &ClientName,
        request: &SessionRequest,
        connection: ConnectionNumber,
        shares: &Shares,
    ) {
        let group = &request.group;
        let member = &request.member;
        let key = (group.clone(), member.clone());
        let is_incomplete = |session: &Session| {
            session.is_resumed
                && shares.led_for(group, member).iter().any(|tp| !session.partitions.contains(tp))
        };
        if sessions.get(&key).is_none_or(is_incomplete) {
            // The client may come for another partition first, or know of the return before this node does.
            let has_partitions = !request.partitions.is_empty()
                || sessions.get(&key).is_some_and(|it| !it.partitions.is_empty());
            let held = shares.returned_partitions(group, member);
            let Some(held) = held.filter(|held| has_partitions || !held.is_empty()) else {
                sessions.remove(&key);
                return;
            };
            let owner = Arc::new(owner_of(client));
            if self.slots.has_room(&owner, 1) {
                sessions
                    .entry(key)
                    .or_insert_with(|| self.new_session(&owner, connection, request.epoch, held));
            }
        }
    }
}
