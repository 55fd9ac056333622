//! Raft's calls to other nodes, over tonic. Every call has a deadline set here. The injected [`Connect`]
//! opens two connections to each peer: one for small messages on which liveness depends (heartbeats, votes,
//! proposals), and one for messages that may be large (entries, snapshots).
//!
//! Entries travel on a bidirectional stream with many requests in flight; a stream with an overdue response is
//! abandoned.

use crate::commit_notices::{CommitNotices, Delivery, EntryKinds, Proposers};
use crate::elections::Elections;
use crate::heartbeats::Heartbeats;
use crate::held_entries;
use crate::io::{BoxedIo, Connect, ConnectAttempts, first_connected};
use crate::log::LogStore;
use crate::messages::{AppendReply, VoteCall};
use crate::progress::RoundTrips;
use crate::proto::raft_client::RaftClient;
use crate::proto::{Message, SnapshotChunk};
use crate::types::{AppendResult, Snapshot, StreamAppendResult, TypeConfig, Vote};
use bytes::Bytes;
use futures::{Stream, StreamExt};
use openraft::errors::{
    NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout as TimeoutError, Unreachable,
};
use openraft::network::v2::RaftNetworkV2;
use openraft::network::{RPCOption, RaftNetworkFactory, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use openraft::{BasicNode, OptionalSend, RPCTypes};
use parking_lot::Mutex;
use serde::{Serialize, de::DeserializeOwned};
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tonic::transport::{Channel, Endpoint};

/// Largest message; proposals are limited to much less.
pub const MAX_MESSAGE_BYTES: usize = 64 << 20;
/// Room for a message with a commit of offsets.
const USUAL_BYTES: usize = 256;
const SNAPSHOT_CHUNK_BYTES: usize = 1 << 20;
const SNAPSHOT_DEADLINE: Duration = Duration::from_secs(60);
const CONNECT_DEADLINE: Duration = Duration::from_millis(1000);
/// Time within which a request must get a response. It covers a round trip and two syncs of 2 s each. No failover waits
/// for it.
pub const RESPONSE_DEADLINE: Duration = Duration::from_secs(8);
/// A connection is pinged at this interval, and abandoned if no response comes within the timeout.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(3);

type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;
type BoxStream<'a, T> = Pin<Box<dyn Stream<Item = T> + Send + 'a>>;
type Rpc = RPCError<TypeConfig>;

/// Selects one of the two connections to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TrafficClass {
    /// Small messages on which liveness depends.
    Urgent,
    /// Messages that may be large.
    Bulk,
}

/// Connections to peers, opened when first used and again after they broke.
pub struct Peers {
    pub id: u64,
    pub proposers: Proposers,
    pub entry_kinds: EntryKinds,
    /// The highest index that this node has confirmed for another node's read.
    pub read_index: watch::Sender<u64>,
    learners: Mutex<BTreeSet<u64>>,
    pub elections: Elections,
    pub round_trips: RoundTrips,
    /// This node's address in the membership.
    pub own_address: Mutex<String>,
    connect: Connect,
    channels: Mutex<BTreeMap<(u64, TrafficClass), (String, Channel)>>,
    /// Alternative addresses, by which members find each other if all of them have moved: from the
    /// configuration, and those at which a member was found.
    fallback_addresses: Arc<Mutex<BTreeMap<u64, String>>>,
}

impl Peers {
    pub fn new(id: u64, connect: Connect, fallback_addresses: BTreeMap<u64, String>) -> Self {
        let fallback_addresses = Arc::new(Mutex::new(fallback_addresses));
        Peers {
            id,
            proposers: Proposers::default(),
            entry_kinds: EntryKinds::default(),
            read_index: watch::Sender::default(),
            learners: Mutex::default(),
            elections: Elections::new(),
            round_trips: RoundTrips::default(),
            own_address: Mutex::default(),
            connect,
            channels: Mutex::default(),
            fallback_addresses,
        }
    }

    /// Returns a client for `target` at `address`.
    pub fn client(&self, target: u64, address: &str, class: TrafficClass) -> RaftClient<Channel> {
        let mut channels = self.channels.lock();
        let entry = channels.entry((target, class));
        let (known, channel) = entry.or_insert_with(|| (address.to_owned(), self.channel(target, address)));
        if known != address {
            *known = address.to_owned();
            *channel = self.channel(target, address);
        }
        RaftClient::new(channel.clone())
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES)
    }

    pub fn message(&self, to: u64, body: Bytes) -> Message {
        Message {
            from: self.id,
            to,
            body,
            from_address: self.own_address.lock().clone(),
            ..Message::default()
        }
    }

    /// Drops the connections to `target` if another node has responded at its address.
    pub fn note_failure(&self, target: u64, status: &tonic::Status) {
        if is_wrong_node(status) {
            self.channels.lock().retain(|(id, _), _| *id != target);
        }
    }

    /// Drops the channels to nodes that have left, each of which has a task. Calls under way keep theirs.
    pub fn retain_members(&self, is_member: impl Fn(u64) -> bool) {
        self.channels.lock().retain(|(id, _), _| is_member(*id));
    }

    /// Sets the members that have no vote.
    pub fn set_learners(&self, learners: BTreeSet<u64>) {
        *self.learners.lock() = learners;
    }

    /// Whether a member has no vote.
    pub fn is_learner(&self, id: u64) -> bool {
        self.learners.lock().contains(&id)
    }

    /// Notes that another node's read waits for the entries up to `index`.
    pub fn note_read(&self, index: u64) {
        self.read_index.send_modify(|highest| *highest = index.max(*highest));
    }

    /// Opens a separate connection, to find out whether a process listens.
    pub async fn connect(&self, target: u64, address: String) -> io::Result<BoxedIo> {
        let fallback = self.fallback_addresses.lock().get(&target).cloned();
        dial(&self.connect, address, fallback).await
    }

    /// Sets the alternative address of a member. Returns whether it is a new one.
    pub fn learn_address(&self, target: u64, address: &str) -> bool {
        let known = self.fallback_addresses.lock().insert(target, address.to_owned());
        known.is_none_or(|known| known != address)
    }

    pub fn learnt_addresses(&self) -> Vec<(u64, String)> {
        self.fallback_addresses.lock().iter().map(|(id, address)| (*id, address.clone())).collect()
    }

    fn channel(&self, target: u64, address: &str) -> Channel {
        let connect = self.connect.clone();
        let address = address.to_owned();
        let fallbacks = self.fallback_addresses.clone();
        let attempts = ConnectAttempts::default();
        Endpoint::from_static("http://raft.strandline")
            .initial_stream_window_size(1 << 20)
            .initial_connection_window_size(4 << 20)
            // A connection whose packets are lost for good (for example because a firewall forgot it) looks
            // alive and never responds. Without pings, every new stream would be opened on it and time out,
            // for as long as TCP retransmits.
            .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
            .keep_alive_timeout(KEEPALIVE_TIMEOUT)
            .keep_alive_while_idle(true)
            .connect_with_connector_lazy(tower::service_fn(move |_: tonic::codegen::http::Uri| {
                let connect = connect.clone();
                let address = address.clone();
                let fallback = fallbacks.lock().get(&target).cloned();
                let attempt = Box::pin(async move { dial(&connect, address, fallback).await });
                let connecting = attempts.clone().connect(attempt, CONNECT_DEADLINE);
                async move { connecting.await.map(hyper_util::rt::TokioIo::new) }
            }))
    }
}

/// Connects to `address`, or to `fallback` if that takes too long. The receiving node checks whether a
/// message is meant for it.
async fn dial(connect: &Connect, address: String, fallback: Option<String>) -> io::Result<BoxedIo> {
    let fallback = fallback.filter(|other| *other != address);
    first_connected(std::iter::once(address).chain(fallback).map(|address| connect(address)).collect()).await
}

/// Start of the error message for a request meant for another node. Other versions compare it: do not change
/// it.
pub const WRONG_NODE: &str = "this is node ";

/// Whether an error says that a request reached another node than the intended one.
fn is_wrong_node(status: &tonic::Status) -> bool {
    status.code() == tonic::Code::FailedPrecondition && status.message().starts_with(WRONG_NODE)
}

/// Whether no connection could be opened, so that the request was certainly not sent.
pub fn was_not_sent(status: &tonic::Status) -> bool {
    let mut cause: Option<&(dyn std::error::Error + 'static)> = std::error::Error::source(status);
    while let Some(error) = cause {
        if error.is::<tonic::ConnectError>() {
            return true;
        }
        cause = error.source();
    }
    false
}

pub struct Network {
    pub peers: Arc<Peers>,
    pub log: LogStore,
    /// Interval at which a heartbeat without a response is repeated.
    pub repeat_after: Duration,
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, node: &BasicNode) -> Peer {
        Peer {
            peers: self.peers.clone(),
            log: self.log.clone(),
            repeat_after: self.repeat_after,
            target,
            address: node.addr.clone(),
            class: TrafficClass::Bulk,
            heartbeats: Heartbeats::default(),
        }
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &BasicNode) -> Peer {
        Peer { class: TrafficClass::Urgent, ..self.new_client(target, node).await }
    }
}

/// Client for one other node.
pub struct Peer {
    peers: Arc<Peers>,
    log: LogStore,
    repeat_after: Duration,
    target: u64,
    address: String,
    /// Connection for entries; votes and leadership transfers always use the urgent one.
    class: TrafficClass,
    heartbeats: Heartbeats,
}

impl Peer {
    fn client(&self, class: TrafficClass) -> RaftClient<Channel> {
        self.peers.client(self.target, &self.address, class)
    }

    fn timed_out(&self, action: RPCTypes, timeout: Duration) -> Rpc {
        let id = self.peers.id;
        let target = self.target;
        RPCError::Timeout(TimeoutError { action, id, target, timeout })
    }

    /// Converts a failure, and drops the connections if another node has responded.
    fn failure(&self, status: &tonic::Status) -> Rpc {
        self.peers.note_failure(self.target, status);
        rpc_error(status)
    }

    /// Sends `request` with `call` and decodes the response, within the deadline.
    async fn call<Q, A, F>(
        &self,
        action: RPCTypes,
        request: &Q,
        option: &RPCOption,
        call: impl FnOnce(Message) -> F,
    ) -> Result<A, Rpc>
    where
        Q: Serialize,
        A: DeserializeOwned,
        F: Future<Output = Result<tonic::Response<Message>, tonic::Status>>,
    {
        let deadline = option.soft_ttl().max(RESPONSE_DEADLINE);
        let call = call(self.peers.message(self.target, encode(request)));
        match tokio::time::timeout(deadline, call).await {
            Err(_) => Err(self.timed_out(action, deadline)),
            Ok(Err(status)) => Err(self.failure(&status)),
            Ok(Ok(response)) => decode(&response.into_inner().body),
        }
    }
}

impl RaftNetworkV2<TypeConfig> for Peer {
    type SnapshotData = Bytes;

    /// Sends a heartbeat. Entries use `stream_append`.
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult, Rpc> {
        let client = self.client(self.class);
        // It is put back only after a response.
        let mut heartbeats = std::mem::take(&mut self.heartbeats);
        let route = &mut heartbeats;
        let log = self.log.clone();
        let vote = request.vote;
        let interval = self.repeat_after;
        let leads = move || log.vote() == Some(vote);
        let call = move |message| Heartbeats::send(route, client, message, interval, leads);
        let began = Instant::now();
        let reply: AppendReply = self.call(RPCTypes::AppendEntries, &request, &option, call).await?;
        self.heartbeats = heartbeats;
        self.peers.round_trips.note(began.elapsed());
        reply.into_result(&request).map_err(|error| RPCError::Network(NetworkError::new(&error)))
    }

    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult, Rpc>>, Rpc>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        // openraft asks for a stream for each heartbeat.
        if self.class == TrafficClass::Urgent {
            return stream_append_sequential(self, input, option);
        }
        Box::pin(async move {
            // The stream is opened only once there is a request, so that an idle leader does not keep trying.
            let Some(first) = input.next().await else {
                return Ok(Box::pin(futures::stream::empty()) as BoxStream<'s, _>);
            };
            let input = futures::stream::once(std::future::ready(first)).chain(input);
            let input = held_entries::merged(input, self.peers.clone(), self.target);
            let sent_requests = Arc::new(SentRequests::default());
            let peers = self.peers.clone();
            let to = self.target;
            let sent = sent_requests.clone();
            let mut notices = CommitNotices::default();
            let requests = input.filter_map(move |request| {
                let delivery = notices.next(&request, peers.proposers.contains(to), &peers.entry_kinds);
                if delivery == Delivery::Skipped {
                    return std::future::ready(None);
                }
                let is_notice = delivery == Delivery::Notice && sent.takes_notices.load(Ordering::Relaxed);
                if !is_notice {
                    sent.sent.fetch_add(1, Ordering::AcqRel);
                    sent.more.notify_one();
                }
                let body = encode(&request);
                std::future::ready(Some(Message {
                    from: peers.id,
                    to,
                    body,
                    is_notice,
                    ..Message::default()
                }))
            });
            let mut client = self.client(TrafficClass::Bulk);
            let responses =
                match tokio::time::timeout(RESPONSE_DEADLINE, client.stream_append(requests)).await {
                    Err(_) => return Err(self.timed_out(RPCTypes::AppendEntries, RESPONSE_DEADLINE)),
                    Ok(Err(status)) => return Err(self.failure(&status)),
                    Ok(Ok(responses)) => responses.into_inner(),
                };
            let this = &*self;
            let responses = futures::stream::unfold(Some((responses, 0)), move |state| {
                let sent_requests = sent_requests.clone();
                async move {
                    let (mut responses, received) = state?;
                    let item = tokio::select! {
                        biased;
                        response = responses.message() => match response {
                            // Peers of earlier releases end the stream without an error when they refuse a
                            // request. openraft would take it for still in use, and never purge its entries.
                            Ok(None) if sent_requests.sent.load(Ordering::Acquire) > received => {
                                let no_response = io::Error::other("the peer ended the stream without a response");
                                Err(RPCError::Network(NetworkError::new(&no_response)))
                            }
                            Ok(None) => return None,
                            Ok(Some(message)) => {
                                sent_requests.takes_notices.store(message.takes_notices, Ordering::Relaxed);
                                decode::<StreamAppendResult>(&message.body).map(|result| result.map_err(Into::into))
                            }
                            Err(status) => Err(this.failure(&status)),
                        },
                        () = sent_requests.overdue(received) => {
                            Err(this.timed_out(RPCTypes::AppendEntries, RESPONSE_DEADLINE))
                        }
                    };
                    let next = matches!(item, Ok(Ok(_))).then(|| (responses, received + 1));
                    Some((item, next))
                }
            });
            Ok(Box::pin(responses) as BoxStream<'s, _>)
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, Rpc> {
        let mut client = self.client(TrafficClass::Urgent);
        let call = async |message| client.vote(message).await;
        self.call(RPCTypes::Vote, &VoteCall::from(request), &option, call).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, Rpc> {
        let mut client = self.client(TrafficClass::Urgent);
        let call = async |message| client.pre_vote(message).await;
        let term = request.vote.leader_id.term;
        let began = Instant::now();
        let response: VoteResponse<TypeConfig> =
            self.call(RPCTypes::PreVote, &VoteCall::from(request), &option, call).await?;
        if response.vote_granted {
            self.peers.elections.yield_to_rival(term, began.elapsed() + self.log.vote_sync().took).await;
        }
        Ok(response)
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, Rpc> {
        let mut client = self.client(TrafficClass::Urgent);
        let call = async |message| client.transfer_leader(message).await;
        self.call(RPCTypes::TransferLeader, &request, &option, call).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let from = self.peers.id;
        let to = self.target;
        let total = snapshot.snapshot.len() as u64;
        let header = encode(&(vote, &snapshot.meta, total));
        let first = SnapshotChunk { from, to, header, data: Bytes::new() };
        let mut rest = snapshot.snapshot;
        let data = std::iter::from_fn(move || {
            let chunk = rest.split_to(rest.len().min(SNAPSHOT_CHUNK_BYTES));
            (!chunk.is_empty()).then(|| SnapshotChunk { from, to, header: Bytes::new(), data: chunk })
        });
        let chunks = futures::stream::iter(std::iter::once(first).chain(data));
        let mut client = self.client(TrafficClass::Bulk);
        let call = tokio::time::timeout(SNAPSHOT_DEADLINE, client.install_snapshot(chunks));
        let response = tokio::select! {
            biased;
            closed = cancel => return Err(StreamingError::Closed(closed)),
            response = call => response,
        };
        match response {
            Err(_) => Err(self.timed_out(RPCTypes::InstallSnapshot, SNAPSHOT_DEADLINE).into()),
            Ok(Err(status)) => Err(self.failure(&status).into()),
            Ok(Ok(response)) => Ok(decode(&response.into_inner().body)?),
        }
    }
}

/// Number of requests sent on a stream, from which an overdue response is recognised.
#[derive(Default)]
struct SentRequests {
    sent: AtomicU64,
    more: Notify,
    /// Whether the peer sends no responses to notices. They are not counted then.
    takes_notices: AtomicBool,
}

impl SentRequests {
    /// Waits until more than `received` requests have been sent, and then for as long as a response may take.
    async fn overdue(&self, received: u64) {
        while self.sent.load(Ordering::Acquire) <= received {
            self.more.notified().await;
        }
        tokio::time::sleep(RESPONSE_DEADLINE).await;
    }
}

pub fn encode<T: Serialize>(message: &T) -> Bytes {
    let mut bytes = Vec::<u8>::with_capacity(USUAL_BYTES);
    postcard::to_extend(message, &mut bytes).expect("Raft's messages can be encoded");
    bytes.into()
}

fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, Rpc> {
    postcard::from_bytes(body).map_err(|error| {
        let cause = std::io::Error::other(format!("the peer's response cannot be decoded: {error:?}"));
        RPCError::Network(NetworkError::new(&cause))
    })
}

fn rpc_error(status: &tonic::Status) -> Rpc {
    if was_not_sent(status) {
        RPCError::Unreachable(Unreachable::new(status))
    } else {
        RPCError::Network(NetworkError::new(status))
    }
}
