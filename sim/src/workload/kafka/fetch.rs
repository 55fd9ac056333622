//! Reads partitions from chosen positions, with one fetch session and one fetch in flight per leading broker.
//! Hands out results as they arrive and keeps the positions.
//!
//! A response counts for a partition only if its position has not changed since the request. Every partition
//! is fetched again after any response.

use super::cluster::{Cluster, ConnectionPurpose, Leader, is_retriable};
use super::records::{self, Read};
use super::session::{FetchDelta, FetchParameters, FetchSession};
use crate::history::{EventKind, Session, Tp};
use kafka_protocol::error::ResponseError::OffsetOutOfRange;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic, ForgottenTopic};
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::{FetchRequest, FetchResponse};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;
use strandline_kafka::RequestError;
use strandline_kafka::requests::{text, topic_name};
use tokio::task::JoinSet;
use tokio::time::Instant;
use uuid::Uuid;

/// Time that a broker may wait for new records. It is Kafka's default; a shorter poll never counts as quiet.
const MAX_WAIT: Duration = Duration::from_millis(500);
/// Deadline of a fetch.
const DEADLINE: Duration = Duration::from_secs(5);
/// Longest wait in one call of `poll`.
const LOOK: Duration = Duration::from_millis(100);
const RETRY: Duration = Duration::from_millis(100);
const BYTES: i32 = 1 << 20;
const BYTES_OF_ONE: i32 = 128 << 10;
/// Time for which a follower named by the leader is read (KIP-392) before the leader is asked again.
const NEAR: Duration = Duration::from_secs(3);
/// First version in which requests use topic ids instead of names.
const TOPIC_IDS: i16 = 13;
/// Kafka's isolation level for readers of committed records.
pub const READ_COMMITTED: i8 = 1;

/// Result of a fetch for one partition.
#[derive(Debug)]
pub enum FetchOutcome {
    Records(Vec<Read>),
    /// The position is below the log start; reading continues at `log_start`.
    OutOfRange {
        position: i64,
        log_start: i64,
    },
    /// Records that were read have been truncated; reading continues at `end`.
    Truncated {
        position: i64,
        end: i64,
    },
    Corrupt(String),
}

impl FetchOutcome {
    /// Passes the matching history events to `put`, including the new position.
    pub fn record(&self, session: Session, tp: &Tp, mut put: impl FnMut(EventKind)) {
        let tp = tp.clone();
        match self {
            FetchOutcome::Records(reads) => reads.iter().for_each(|read| put(read.event(session, &tp))),
            FetchOutcome::OutOfRange { position, log_start } => {
                let position = *position;
                let log_start = *log_start;
                put(EventKind::OutOfRange { session, tp: tp.clone(), position, log_start });
                put(EventKind::Position { session, tp, offset: log_start });
            }
            FetchOutcome::Truncated { position, end } => {
                put(EventKind::Truncated { session, tp: tp.clone(), position: *position, end: *end });
                put(EventKind::Position { session, tp, offset: *end });
            }
            FetchOutcome::Corrupt(why) => put(EventKind::Corrupt { session, tp, why: why.clone() }),
        }
    }
}

#[derive(Debug)]
struct FetchState {
    offset: i64,
    /// Leader epoch of the last record read, or -1.
    epoch: i32,
    /// First offset of each leader epoch read since the position was set.
    epochs: Vec<(i32, i64)>,
    retry_at: Option<Instant>,
    /// Follower to read instead of the leader, and until when.
    near: Option<(i32, Instant)>,
    /// Distinguishes this position from earlier ones of the same partition.
    serial: u64,
    /// Stable end in the last response.
    stable_end: Option<i64>,
}

struct CompletedFetch {
    broker: i32,
    session: FetchSession,
    serials: BTreeMap<Tp, u64>,
    response: Result<FetchResponse, RequestError>,
}

pub struct Fetcher {
    cluster: Rc<Cluster>,
    version: i16,
    /// Rack of this client, empty if it has none.
    rack: String,
    isolation_level: i8,
    states: BTreeMap<Tp, FetchState>,
    /// Sessions with brokers that have no fetch in flight.
    sessions: BTreeMap<i32, FetchSession>,
    /// Separate tasks, so that fetches progress while nobody polls: others may wait for the connection that
    /// they use.
    in_flight: JoinSet<CompletedFetch>,
    busy: BTreeSet<i32>,
    next_serial: u64,
}

impl Fetcher {
    pub fn new(cluster: &Rc<Cluster>, version: i16, rack: &str) -> Fetcher {
        Fetcher {
            cluster: cluster.clone(),
            version,
            rack: rack.to_owned(),
            isolation_level: 0,
            states: BTreeMap::new(),
            sessions: BTreeMap::new(),
            in_flight: JoinSet::new(),
            busy: BTreeSet::new(),
            next_serial: 0,
        }
    }

    /// Makes it read only committed records.
    pub fn read_committed(self) -> Fetcher {
        Fetcher { isolation_level: READ_COMMITTED, ..self }
    }

    /// The stable end that each partition had in its last response.
    pub fn stable_ends(&self) -> impl Iterator<Item = (&Tp, i64)> {
        self.states.iter().filter_map(|(tp, state)| Some((tp, state.stable_end?)))
    }

    /// Moves to `offset`. `epoch`: leader epoch of the record before it, or -1.
    pub fn go_to(&mut self, tp: &Tp, offset: i64, epoch: i32) {
        self.next_serial += 1;
        let near = self.states.get(tp).and_then(|state| state.near);
        let epochs = Vec::new();
        let serial = self.next_serial;
        let state = FetchState { offset, epoch, epochs, retry_at: None, near, serial, stable_end: None };
        self.states.insert(tp.clone(), state);
    }

    pub fn forget(&mut self, tp: &Tp) {
        self.states.remove(tp);
    }

    /// Next offset to read, and the leader epoch of the record before it.
    pub fn position(&self, tp: &Tp) -> Option<(i64, i32)> {
        self.states.get(tp).map(|state| (state.offset, state.epoch))
    }

    /// Sends due fetches and waits briefly for a response. Cancel-safe: nothing is lost if it is dropped.
    pub async fn poll(&mut self) -> Vec<(Tp, FetchOutcome)> {
        self.send_fetches();
        let Ok(Some(landed)) = tokio::time::timeout(LOOK, async {
            match self.in_flight.is_empty() {
                true => std::future::pending().await,
                false => self.in_flight.join_next().await,
            }
        })
        .await
        else {
            return Vec::new();
        };
        let landed = landed.expect("a fetch neither panics nor is aborted");
        self.busy.remove(&landed.broker);
        self.process_response(landed)
    }

    fn send_fetches(&mut self) {
        let now = Instant::now();
        let mut by_broker: BTreeMap<i32, BTreeMap<Tp, FetchParameters>> = BTreeMap::new();
        for (tp, state) in &mut self.states {
            if state.retry_at.is_some_and(|at| at > now) {
                continue;
            }
            state.retry_at = None;
            let leader = self.cluster.leader(tp).and_then(|Leader { broker, epoch }| Some((broker?, epoch)));
            let (Some((broker, leader_epoch)), Some(topic_id)) = (leader, self.cluster.topic_id(&tp.topic))
            else {
                state.retry_at = Some(now + RETRY);
                self.cluster.refresh_soon();
                continue;
            };
            state.near = state.near.filter(|(_, until)| *until > now);
            let broker = state.near.map_or(broker, |(near, _)| near);
            let wanted = FetchParameters {
                topic_id,
                offset: state.offset,
                leader_epoch,
                last_fetched_epoch: state.epoch,
            };
            by_broker.entry(broker).or_default().insert(tp.clone(), wanted);
        }
        for (broker, wanted) in by_broker {
            if !self.busy.insert(broker) {
                continue;
            }
            let mut session = self.sessions.remove(&broker).unwrap_or_default();
            let serials = wanted.keys().map(|tp| (tp.clone(), self.states[tp].serial)).collect();
            let request = request(self.version, &self.rack, session.next(wanted))
                .with_isolation_level(self.isolation_level);
            let cluster = self.cluster.clone();
            let version = self.version;
            self.in_flight.spawn_local(async move {
                let response = match cluster.broker(broker, ConnectionPurpose::Data).await {
                    Ok(connection) => connection.call(version, &request, DEADLINE).await,
                    Err(error) => Err(error),
                };
                CompletedFetch { broker, session, serials, response }
            });
        }
    }

    fn process_response(&mut self, landed: CompletedFetch) -> Vec<(Tp, FetchOutcome)> {
        let CompletedFetch { broker, mut session, serials, response } = landed;
        let mut found = Vec::new();
        let failed = match response {
            Ok(response) => match session.handle_response(response.error_code, response.session_id) {
                Ok(()) => {
                    for topic in response.responses {
                        let name = match self.version >= TOPIC_IDS {
                            true => self.cluster.topic_of(topic.topic_id),
                            false => Some((&**topic.topic).into()),
                        };
                        for data in topic.partitions {
                            let tp = name.as_ref().map(|name| Tp::new(name.clone(), data.partition_index));
                            found.extend(self.take(tp, data, &session, &serials));
                        }
                    }
                    None
                }
                Err(code) => Some(format!("code {code}")),
            },
            Err(RequestError::Malformed(why)) => {
                session.failed();
                let first = serials.keys().next().expect("a fetch asks for something");
                found.push((first.clone(), FetchOutcome::Corrupt(why.clone())));
                Some(why)
            }
            Err(error) => {
                session.failed();
                Some(error.to_string())
            }
        };
        self.sessions.insert(broker, session);
        if let Some(why) = failed {
            self.note(format_args!("fetch from broker {broker}: {why}"));
            serials.keys().for_each(|tp| self.delay(tp));
        }
        found
    }

    /// Processes one partition of a response.
    fn take(
        &mut self,
        tp: Option<Tp>,
        data: PartitionData,
        session: &FetchSession,
        serials: &BTreeMap<Tp, u64>,
    ) -> Option<(Tp, FetchOutcome)> {
        let asked = tp.as_ref().and_then(|tp| session.wanted(tp).copied());
        let (Some(tp), Some(asked)) = (tp.clone(), asked) else {
            let what = format!("the response has partition {tp:?}, which was not requested");
            let first = serials.keys().next().expect("a fetch asks for something");
            return Some((first.clone(), FetchOutcome::Corrupt(what)));
        };
        // The partition was given up or moved in the meantime, or another broker responded first.
        let is_unchanged =
            |state: &&mut FetchState| serials.get(&tp) == Some(&state.serial) && state.offset == asked.offset;
        let state = self.states.get_mut(&tp).filter(is_unchanged)?;
        if data.error_code == OffsetOutOfRange.code() {
            let position = state.offset;
            let log_start = data.log_start_offset.max(0);
            state.near = None;
            self.go_to(&tp, log_start, -1);
            return Some((tp, FetchOutcome::OutOfRange { position, log_start }));
        }
        if data.error_code != 0 {
            self.cluster.learn_leader(&tp, data.current_leader.leader_id.0, data.current_leader.leader_epoch);
            if !is_retriable(data.error_code) {
                self.note(format_args!("fetch of {tp}: code {}", data.error_code));
            }
            self.delay(&tp);
            return None;
        }
        let diverging = &data.diverging_epoch;
        if diverging.epoch >= 0 || diverging.end_offset >= 0 {
            let position = state.offset;
            let end = state.shared_end(diverging.epoch, diverging.end_offset);
            let epoch = diverging.epoch;
            self.go_to(&tp, end, epoch);
            return Some((tp, FetchOutcome::Truncated { position, end }));
        }
        if data.preferred_read_replica.0 >= 0 {
            state.near = Some((data.preferred_read_replica.0, Instant::now() + NEAR));
        }
        state.stable_end = Some(data.last_stable_offset).filter(|end| *end >= 0);
        let aborted =
            data.aborted_transactions.iter().flatten().map(|one| (one.first_offset, one.producer_id.0));
        let bytes = data.records.filter(|bytes| !bytes.is_empty())?;
        match records::read(bytes, asked.offset, aborted.collect()) {
            Ok((reads, next)) => {
                for read in &reads {
                    if state.epoch < read.leader_epoch || state.epochs.is_empty() {
                        state.epochs.push((read.leader_epoch, read.offset));
                    }
                    state.epoch = read.leader_epoch;
                }
                if let Some((offset, epoch)) = next {
                    (state.offset, state.epoch) = (offset, epoch);
                }
                (!reads.is_empty()).then_some((tp, FetchOutcome::Records(reads)))
            }
            Err(why) => {
                self.delay(&tp);
                Some((tp, FetchOutcome::Corrupt(why)))
            }
        }
    }

    fn delay(&mut self, tp: &Tp) {
        if let Some(state) = self.states.get_mut(tp) {
            state.retry_at = Some(Instant::now() + RETRY);
            state.near = None;
        }
        self.cluster.refresh_soon();
    }

    fn note(&self, what: std::fmt::Arguments<'_>) {
        let world = self.cluster.world();
        world.recorder.note(&world.name, what);
    }
}

impl FetchState {
    /// End of the history that the leader shares with what was read. The leader has no epoch between `epoch`
    /// and that of the last record read, and its `epoch` ends at `end`.
    fn shared_end(&self, epoch: i32, end: i64) -> i64 {
        let later = self.epochs.iter().find(|(of, _)| *of > epoch).map(|(_, first)| *first);
        end.min(later.unwrap_or(self.offset)).min(self.offset).max(0)
    }
}

fn request(version: i16, rack: &str, delta: FetchDelta) -> FetchRequest {
    let mut topics: BTreeMap<(std::sync::Arc<str>, Uuid), Vec<FetchPartition>> = BTreeMap::new();
    for (tp, wanted) in delta.changed {
        let partition = FetchPartition::default()
            .with_partition(tp.partition)
            .with_current_leader_epoch(wanted.leader_epoch)
            .with_fetch_offset(wanted.offset)
            .with_last_fetched_epoch(wanted.last_fetched_epoch)
            .with_partition_max_bytes(BYTES_OF_ONE);
        topics.entry((tp.topic, wanted.topic_id)).or_default().push(partition);
    }
    let mut gone: BTreeMap<(std::sync::Arc<str>, Uuid), Vec<i32>> = BTreeMap::new();
    for (tp, id) in delta.forgotten {
        gone.entry((tp.topic, id)).or_default().push(tp.partition);
    }
    let by_id = version >= TOPIC_IDS;
    let topics = topics.into_iter().map(|((name, id), partitions)| {
        let topic = FetchTopic::default().with_partitions(partitions);
        if by_id { topic.with_topic_id(id) } else { topic.with_topic(topic_name(&name)) }
    });
    let gone = gone.into_iter().map(|((name, id), partitions)| {
        let topic = ForgottenTopic::default().with_partitions(partitions);
        if by_id { topic.with_topic_id(id) } else { topic.with_topic(topic_name(&name)) }
    });
    FetchRequest::default()
        .with_max_wait_ms(MAX_WAIT.as_millis() as i32)
        .with_min_bytes(1)
        .with_max_bytes(BYTES)
        .with_session_id(delta.session_id)
        .with_session_epoch(delta.session_epoch)
        .with_topics(topics.collect())
        .with_forgotten_topics_data(gone.collect())
        .with_rack_id(text(rack))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_of_epochs_that_the_leader_lacks_were_truncated() {
        let epochs = vec![(1, 0), (3, 10), (4, 20)];
        let state = FetchState {
            offset: 25,
            epoch: 4,
            epochs,
            retry_at: None,
            near: None,
            serial: 0,
            stable_end: None,
        };
        assert_eq!(state.shared_end(3, 15), 15, "its epoch 3 is shorter than what was read of it");
        assert_eq!(state.shared_end(3, 40), 20, "its epoch 3 is longer, but 4 was read from 20 on");
        assert_eq!(state.shared_end(1, 30), 10);
        assert_eq!(state.shared_end(-1, -1), 0);
    }
}
