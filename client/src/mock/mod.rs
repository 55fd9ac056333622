//! A cluster of one broker in memory, for tests of how the client reacts to responses. It coordinates one
//! member of one group. Of each log it keeps only the end; the value of each record is its offset.

pub(crate) mod fixtures;
mod service;
mod transactions;

use self::service::Service;
use crate::client::{Client, ClientBuilder};
use crate::connection::Io;
use crate::consumer::testing::batches;
use crate::error::ErrorCode;
use crate::inner::Task;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use strandline_record::BatchIter;
use strandline_wire::v1::operations_server::OperationsServer;
use strandline_wire::v1::strandline_server::StrandlineServer;
use strandline_wire::v1::transactions_server::TransactionsServer;
use strandline_wire::v1::*;
use tokio::io::DuplexStream;
use tokio::sync::{Notify, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

/// Limits of a node for one request.
const PRODUCE_BATCHES_MAX: usize = 4096;
const FETCH_PARTITIONS_MAX: usize = 10_000;

/// Effect of a fault on a call, before or instead of its response.
pub(crate) enum Fault {
    Refuse(ErrorCode),
    Wait(Arc<Notify>),
}

#[derive(Clone, Default)]
struct Topic {
    id: u8,
    /// End offset of each partition.
    ends: Vec<i64>,
}

#[derive(Default)]
struct Member {
    id: String,
    instance: String,
    metadata: Bytes,
    assignment: Bytes,
}

#[derive(Default)]
pub(crate) struct State {
    index: u64,
    topics: BTreeMap<String, Topic>,
    next_id: u8,
    /// Committed offsets by topic id and partition.
    commits: BTreeMap<(u8, i32), i64>,
    /// Time for which each produce request holds back the next one, as for a client over its quota.
    pub(crate) throttle: Duration,
    /// Whether a batch that is sent again is recognised. Otherwise it is appended again, which shows retries.
    pub(crate) is_idempotent: bool,
    /// The error that each fetch gets.
    pub(crate) fetch_refusal: Option<ErrorCode>,
    /// The log start offset of all partitions.
    pub(crate) log_start: i64,
    /// Number of further fetches before each of which the log start moves by one record.
    pub(crate) deletions: usize,
    /// Base offsets by partition, producer id and base sequence.
    appended: BTreeMap<(i32, i64, i32), i64>,
    /// Number of producer ids that were handed out.
    producers: i64,
    /// Time of all records and of all commits, for lookups.
    pub(crate) written_ms: i64,
    pub(crate) committed_ms: i64,
    /// Time by which the commit of each partition is later than that of the one before it.
    pub(crate) commit_step_ms: i64,
    /// Accepted calls that change something, and metadata requests, in order.
    pub(crate) calls: Vec<String>,
    /// Responses to the next calls of `DescribeNodes`.
    pub(crate) nodes: VecDeque<DescribeNodesResponse>,
    /// The assignment that members get, as if another member led the group.
    pub(crate) assignment: Option<Bytes>,
    pub(crate) transactions: transactions::Transactions,
    faults: BTreeMap<&'static str, VecDeque<Fault>>,
    generation: i32,
    /// Whether the member has joined and not synced. A coordinator refuses commits then.
    awaits_sync: bool,
    member: Option<Member>,
    members: u32,
    /// A member id that was handed out and has not joined yet.
    pending: Option<String>,
}

#[derive(Default)]
pub(crate) struct Broker {
    pub(crate) state: Mutex<State>,
    changed: Notify,
}

impl Broker {
    /// Starts a broker. Returns it together with the task that serves it and the options for a client. Its
    /// address is `broker-1`; at `refusing-1` it refuses every login to the service `Operations`.
    pub(crate) fn start() -> (Arc<Broker>, Task, ClientBuilder) {
        Broker::start_release(true)
    }

    /// Starts a broker of a release without the services `Operations` and `Transactions`.
    pub(crate) fn start_old() -> (Arc<Broker>, Task, ClientBuilder) {
        Broker::start_release(false)
    }

    fn start_release(has_operations: bool) -> (Arc<Broker>, Task, ClientBuilder) {
        let broker = Arc::new(Broker::default());
        let (accept, incoming) = mpsc::channel::<std::io::Result<DuplexStream>>(16);
        let service = StrandlineServer::new(Service(broker.clone()))
            .max_decoding_message_size(strandline_wire::produce::MESSAGE_BYTES_MAX);
        let operations = has_operations.then(|| OperationsServer::new(Service(broker.clone())));
        let transactions = has_operations.then(|| TransactionsServer::new(Service(broker.clone())));
        let (accept_refusing, incoming_refusing) = mpsc::channel::<std::io::Result<DuplexStream>>(16);
        let refuse = |_| Err(Status::unauthenticated("unknown user"));
        let refusing =
            tonic::codegen::InterceptedService::new(OperationsServer::new(Service(broker.clone())), refuse);
        let server = Task::spawn(async move {
            let server = tonic::transport::Server::builder().add_service(service);
            let server = server.add_optional_service(operations).add_optional_service(transactions);
            let refusing = tonic::transport::Server::builder().add_service(refusing);
            let _ = tokio::join!(
                server.serve_with_incoming(ReceiverStream::new(incoming)),
                refusing.serve_with_incoming(ReceiverStream::new(incoming_refusing))
            );
        });
        let connector: crate::Connector = Arc::new(move |address| {
            let accept = accept.clone();
            let accept_refusing = accept_refusing.clone();
            Box::pin(async move {
                let refused = || std::io::Error::new(std::io::ErrorKind::ConnectionRefused, address.clone());
                let accept = match address.split_once(':') {
                    Some(("broker-1", _)) => accept,
                    Some(("refusing-1", _)) => accept_refusing,
                    _ => return Err(refused()),
                };
                let (near, far) = tokio::io::duplex(1 << 20);
                accept.send(Ok(far)).await.map_err(|_| refused())?;
                Ok(Box::new(near) as Box<dyn Io>)
            })
        });
        let client = Client::builder()
            .bootstrap("broker-1:7070")
            .connector(connector)
            .seed(1)
            .retry_backoff(Duration::from_millis(2), Duration::from_millis(10))
            .metadata_max_age(Duration::from_millis(50));
        (broker, server, client)
    }

    /// Creates a topic, or replaces one by a new topic of the same name.
    pub(crate) fn create(&self, name: &str, ends: &[i64]) {
        let mut state = self.state.lock();
        (state.index, state.next_id) = (state.index + 1, state.next_id + 1);
        let topic = Topic { id: state.next_id, ends: ends.to_vec() };
        state.topics.insert(name.to_owned(), topic);
        self.changed.notify_waiters();
    }

    pub(crate) fn delete(&self, name: &str) {
        let mut state = self.state.lock();
        state.index += 1;
        state.topics.remove(name);
        self.changed.notify_waiters();
    }

    /// Sets the end offset of a partition, which is created if it does not exist.
    pub(crate) fn set_end(&self, name: &str, partition: usize, end: i64) {
        let mut state = self.state.lock();
        state.index += 1;
        let ends = &mut state.topics.get_mut(name).unwrap().ends;
        ends.resize(ends.len().max(partition + 1), 0);
        ends[partition] = end;
        self.changed.notify_waiters();
    }

    pub(crate) fn end(&self, name: &str, partition: usize) -> i64 {
        self.state.lock().end(name, partition)
    }

    pub(crate) fn committed(&self, name: &str, partition: i32) -> Option<i64> {
        let state = self.state.lock();
        let id = state.topics.get(name)?.id;
        state.commits.get(&(id, partition)).copied()
    }

    /// Sets the group's offset, as another member would.
    pub(crate) fn set_committed(&self, name: &str, partition: i32, offset: i64) {
        let mut state = self.state.lock();
        let id = state.topics[name].id;
        state.commits.insert((id, partition), offset);
    }

    /// Removes the member as if its session had timed out.
    pub(crate) fn expel(&self) {
        self.state.lock().member = None;
    }

    /// Adds a fault for the next call of this name that has none yet.
    pub(crate) fn inject(&self, call: &'static str, fault: Fault) {
        self.state.lock().faults.entry(call).or_default().push_back(fault);
    }

    async fn fault(&self, call: &'static str) -> Option<Error> {
        let fault = self.state.lock().faults.get_mut(call).and_then(VecDeque::pop_front)?;
        match fault {
            Fault::Refuse(code) => error(code),
            Fault::Wait(until) => {
                until.notified().await;
                None
            }
        }
    }

    /// Waits until `holds` returns true, for at most 10 seconds.
    pub(crate) async fn until(&self, what: &str, holds: impl Fn(&State) -> bool) {
        for _ in 0..2000 {
            if holds(&self.state.lock()) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        panic!("{what}: {:?}", self.state.lock().calls);
    }
}

fn error(code: ErrorCode) -> Option<Error> {
    Some(Error { code: code as i32, ..Default::default() })
}

fn id_bytes(id: u8) -> Bytes {
    Bytes::copy_from_slice(&[id; 16])
}

impl State {
    pub(crate) fn end(&self, name: &str, partition: usize) -> i64 {
        self.topics[name].ends[partition]
    }

    fn find(&mut self, topic_id: &Bytes, partition: i32) -> Option<&mut i64> {
        let topic = self.topics.values_mut().find(|topic| id_bytes(topic.id) == *topic_id)?;
        topic.ends.get_mut(usize::try_from(partition).ok()?)
    }

    fn metadata(&mut self, request: &MetadataRequest) -> MetadataResponse {
        self.calls.push(format!("metadata {}", request.topics.join(" ")));
        let describe = |name: &String| match self.topics.get(name) {
            None => TopicInfo {
                name: name.clone(),
                error: error(ErrorCode::UnknownTopicOrPartition),
                ..Default::default()
            },
            Some(topic) => TopicInfo {
                name: name.clone(),
                topic_id: id_bytes(topic.id),
                partitions: (0..topic.ends.len() as i32)
                    .map(|partition| PartitionInfo { partition, leader: Some(1), ..Default::default() })
                    .collect(),
                ..Default::default()
            },
        };
        let names =
            if request.all_topics { self.topics.keys().cloned().collect() } else { request.topics.clone() };
        MetadataResponse {
            cluster_id: "mock".into(),
            metadata_index: self.index,
            brokers: vec![BrokerInfo { id: 1, grpc: "broker-1:7070".into(), ..Default::default() }],
            topics: names.iter().map(describe).collect(),
            ..Default::default()
        }
    }

    fn fetch(&mut self, request: &FetchRequest) -> FetchResponse {
        if request.partitions.len() > FETCH_PARTITIONS_MAX {
            let failed =
                FetchPartitionResult { error: error(ErrorCode::InvalidRequest), ..Default::default() };
            return FetchResponse { request_id: request.request_id, partitions: vec![failed] };
        }
        if self.deletions > 0 {
            self.deletions -= 1;
            self.log_start += 1;
        }
        let log_start = self.log_start;
        let read = |wanted: &FetchPartition| {
            let mut result = FetchPartitionResult {
                topic_id: wanted.topic_id.clone(),
                partition: wanted.partition,
                ..Default::default()
            };
            if let Some(code) = self.fetch_refusal {
                result.error = error(code);
                return Some(result);
            }
            match self.find(&wanted.topic_id, wanted.partition) {
                None => result.error = error(ErrorCode::UnknownTopicOrPartition),
                Some(end) => {
                    result.high_watermark = *end;
                    result.log_start_offset = log_start;
                    match *end - wanted.offset {
                        _ if wanted.offset < log_start => result.error = error(ErrorCode::OffsetOutOfRange),
                        0 => return None,
                        new @ 1.. => result.batches = batches(wanted.offset, 1, &[new as usize]),
                        _ => result.error = error(ErrorCode::OffsetOutOfRange),
                    }
                }
            }
            Some(result)
        };
        FetchResponse {
            request_id: request.request_id,
            partitions: request.partitions.iter().filter_map(read).collect(),
        }
    }

    fn produce(&mut self, request: &ProduceRequest) -> ProduceResponse {
        let throttle_ms = self.throttle.as_millis() as u32;
        if request.partitions.len() > PRODUCE_BATCHES_MAX {
            let failed =
                ProducePartitionResult { error: error(ErrorCode::InvalidRequest), ..Default::default() };
            let partitions = vec![failed];
            return ProduceResponse { request_id: request.request_id, throttle_ms, partitions };
        }
        let write = |part: &ProducePartition| {
            let header = BatchIter::new(&part.batches).next().unwrap().unwrap().0;
            let stamp = header.producer().filter(|_| self.is_idempotent);
            let key = stamp.map(|stamp| (part.partition, stamp.id.get(), stamp.base_sequence));
            let mut result = ProducePartitionResult {
                topic_id: part.topic_id.clone(),
                partition: part.partition,
                log_append_time_ms: -1,
                ..Default::default()
            };
            if !request.transactional_id.is_empty()
                && let Some(error) = self.transactions.check(part)
            {
                return ProducePartitionResult { error: Some(error), ..result };
            }
            if let Some(offset) = key.and_then(|key| self.appended.get(&key)) {
                result.base_offset = *offset;
                return result;
            }
            match self.find(&part.topic_id, part.partition) {
                None => result.error = error(ErrorCode::UnknownTopicOrPartition),
                Some(end) => {
                    result.base_offset = *end;
                    *end += i64::from(header.count());
                    self.appended.extend(key.map(|key| (key, result.base_offset)));
                }
            }
            result
        };
        ProduceResponse {
            request_id: request.request_id,
            throttle_ms,
            partitions: request.partitions.iter().map(write).collect(),
        }
    }

    fn check(&self, member: &str, generation: i32) -> Option<Error> {
        match &self.member {
            None if generation < 0 => None,
            Some(known) if known.id == member && generation == self.generation => None,
            Some(known) if known.id == member => error(ErrorCode::IllegalGeneration),
            _ => error(ErrorCode::UnknownMemberId),
        }
    }

    fn join(&mut self, request: JoinGroupRequest) -> JoinGroupResponse {
        let refuse =
            |code, member_id| JoinGroupResponse { error: error(code), member_id, ..Default::default() };
        let known = self.member.as_ref().is_some_and(|member| member.id == request.member_id);
        let returns = !request.instance_id.is_empty()
            && self.member.as_ref().is_some_and(|member| member.instance == request.instance_id)
            && !known;
        let id = match request.member_id.as_str() {
            "" => {
                self.members += 1;
                format!("m-{}", self.members)
            }
            id => id.to_owned(),
        };
        if request.member_id.is_empty() && request.instance_id.is_empty() {
            self.pending = Some(id.clone());
            return refuse(ErrorCode::MemberIdRequired, id);
        }
        if !request.member_id.is_empty() && !known && self.pending.take().as_ref() != Some(&id) {
            return refuse(ErrorCode::UnknownMemberId, id);
        }
        let protocol = &request.protocols[0];
        if !returns {
            self.generation += 1;
        }
        let assignment = self.member.take().map(|member| member.assignment).unwrap_or_default();
        self.calls.push(format!("join {id}"));
        self.awaits_sync = true;
        self.member = Some(Member {
            id: id.clone(),
            instance: request.instance_id.clone(),
            metadata: protocol.metadata.clone(),
            assignment,
        });
        let member = JoinedMember {
            member_id: id.clone(),
            instance_id: request.instance_id,
            metadata: protocol.metadata.clone(),
        };
        JoinGroupResponse {
            error: None,
            generation: self.generation,
            protocol: protocol.name.clone(),
            leader: if returns && !request.can_skip_assignment { "before".to_owned() } else { id.clone() },
            member_id: id,
            members: vec![member],
            skip_assignment: returns && request.can_skip_assignment,
        }
    }

    fn commit(&mut self, request: OffsetCommitRequest) -> OffsetCommitResponse {
        if let Some(error) = self.check(&request.member_id, request.generation) {
            return OffsetCommitResponse { error: Some(error), partitions: Vec::new() };
        }
        if self.awaits_sync && self.member.is_some() {
            return OffsetCommitResponse {
                error: error(ErrorCode::RebalanceInProgress),
                partitions: Vec::new(),
            };
        }
        let mut partitions = Vec::new();
        for wanted in request.partitions {
            let error = match self.find(&wanted.topic_id, wanted.partition) {
                Some(_) => {
                    self.commits.insert((wanted.topic_id[0], wanted.partition), wanted.offset);
                    self.calls.push(format!("commit {} {}", wanted.partition, wanted.offset));
                    None
                }
                None => error(ErrorCode::UnknownTopicOrPartition),
            };
            partitions.push(PartitionError { topic_id: wanted.topic_id, partition: wanted.partition, error });
        }
        OffsetCommitResponse { error: None, partitions }
    }
}
