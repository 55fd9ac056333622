//! Receiving side of `network`: a tonic service for the node's peer listener.

use crate::handle::OpaqueInner;
use crate::heartbeats::PENDING_RESPONSES_MAX;
use crate::log::LogStore;
use crate::messages::{AppendReply, VoteCall};
use crate::network::{MAX_MESSAGE_BYTES, WRONG_NODE, encode};
use crate::proposal_queue::Outcome;
use crate::proto::raft_server::{Raft, RaftServer};
use crate::proto::{
    Message, MetadataVersionReply, MetadataVersionRequest, Proposal, ProposalReply, ReadIndexReply,
    ReadIndexRequest, SnapshotChunk, proposal_reply,
};
use crate::snapshots::check_size;
use crate::types::{Snapshot, SnapshotMeta, StreamAppendResult, TypeConfig, Vote, scope};
use bytes::BytesMut;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, VoteRequest};
use openraft::storage::RaftLogStorage;
use parking_lot::Mutex;
use serde::{Serialize, de::DeserializeOwned};
use std::collections::VecDeque;
use std::convert::Infallible;
use std::future::ready;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use strandline_metadata::snapshot;
use tonic::body::Body;
use tonic::codegen::http;
use tonic::server::NamedService;
use tonic::{Request, Response, Status, Streaming};

type Append = AppendEntriesRequest<TypeConfig>;

/// The gRPC service for other members. It wraps the generated server, which is generic and would be compiled
/// in the crate that mounts it.
#[derive(Clone)]
pub struct RaftService(RaftServer<Service>);

pub fn service(inner: OpaqueInner) -> RaftService {
    let server = RaftServer::new(Service { inner })
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES);
    RaftService(server)
}

impl NamedService for RaftService {
    const NAME: &'static str = <RaftServer<Service> as NamedService>::NAME;
}

impl tower::Service<http::Request<Body>> for RaftService {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        tower::Service::<http::Request<Body>>::poll_ready(&mut self.0, context)
    }

    #[inline(never)]
    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        tower::Service::call(&mut self.0, request)
    }
}

/// Handles requests of other nodes.
pub struct Service {
    inner: OpaqueInner,
}

impl Service {
    /// Refuses a request meant for another node, whose address this node may have been given.
    fn check(&self, to: u64) -> Result<(), Status> {
        match self.inner.id {
            id if id == to => Ok(()),
            id => Err(Status::failed_precondition(format!("{WRONG_NODE}{id}, not node {to}"))),
        }
    }

    fn open<T: DeserializeOwned>(&self, message: &Message) -> Result<T, Status> {
        self.check(message.to)?;
        if !message.from_address.is_empty() && self.inner.comparison.has_loss() {
            self.inner.peers.learn_address(message.from, &message.from_address);
        }
        postcard::from_bytes(&message.body).map_err(|e| Status::invalid_argument(format!("{e:?}")))
    }

    /// Decodes a request with entries, or without, that may reach Raft.
    ///
    /// # Errors
    /// The request is not for this node or cannot be decoded, the leader's time is over, it lacks committed
    /// entries, or too many entries wait for this node's disk.
    fn open_append(&self, message: &Message) -> Result<Append, Status> {
        let request: Append = self.open(message)?;
        self.inner.comparison.check_leader().map_err(Status::failed_precondition)?;
        self.inner.join_barrier.check_leader(&request.vote).map_err(Status::failed_precondition)?;
        let theirs = request.prev_log_id.into_iter().chain(request.entries.iter().map(|entry| entry.log_id));
        // openraft would cut the log, and continue with a state that the other nodes do not have.
        if let Some(committed) = self.inner.log.contradicted(&request.vote, theirs) {
            return Err(Status::failed_precondition(
                self.inner.join_barrier.contradict(&request.vote, committed),
            ));
        }
        if Some(request.vote) >= self.inner.log.vote() {
            self.inner.peers.elections.note_leader();
        }
        if !request.entries.is_empty() {
            self.inner.log.check_queue().map_err(Status::resource_exhausted)?;
        }
        Ok(request)
    }

    fn open_vote_request(&self, message: &Message) -> Result<VoteRequest<TypeConfig>, Status> {
        let request = self.open::<VoteCall>(message)?.into_request(self.inner.log.vote());
        let barrier = &self.inner.join_barrier;
        barrier
            .check_candidate(self.inner.log.end())
            .and_then(|()| barrier.check_candidates_log(&request.vote, request.last_log_id))
            .and_then(|()| self.inner.comparison.check_candidate(request.last_log_id))
            .map_err(Status::failed_precondition)?;
        Ok(request)
    }

    fn respond<T: Serialize, E: std::fmt::Display>(
        &self,
        to: u64,
        response: Result<T, E>,
    ) -> Result<Response<Message>, Status> {
        let response = response.map_err(|e| Status::unavailable(e.to_string()))?;
        Ok(Response::new(Message { from: self.inner.id, to, body: encode(&response), ..Message::default() }))
    }
}

/// Waits until all entries are durable. openraft acknowledges a heartbeat while later entries wait, so the
/// leader would count a member with a full or hung disk as reached, and might choose it as its successor.
async fn wait_for_disk(log: &LogStore) -> Result<(), Status> {
    if log.queue_load() > 0.0 {
        log.flushed().await.map_err(|e| Status::unavailable(e.to_string()))?;
    }
    Ok(())
}

/// A part of a response stream that is empty, unless `check` returns an error.
fn failure_of(
    check: impl Future<Output = Option<Status>> + Send + 'static,
) -> BoxStream<'static, Result<Message, Status>> {
    futures::stream::once(check).filter_map(|status| ready(status.map(Err))).boxed()
}

#[tonic::async_trait]
impl Raft for Service {
    async fn append(&self, request: Request<Message>) -> Result<Response<Message>, Status> {
        let message = request.into_inner();
        let response = self.inner.raft.append_entries(self.open_append(&message)?).await;
        if matches!(response, Ok(Ok(_))) {
            wait_for_disk(&self.inner.log).await?;
        }
        self.respond(message.from, response.map(AppendReply::from))
    }

    type HeartbeatsStream = BoxStream<'static, Result<Message, Status>>;

    async fn heartbeats(
        &self,
        request: Request<Streaming<Message>>,
    ) -> Result<Response<Self::HeartbeatsStream>, Status> {
        let inner = self.inner.clone();
        let responses = request.into_inner().map(move |message| {
            let service = Service { inner: inner.clone() };
            async move {
                let message = message?;
                if message.is_notice {
                    // A repetition only shows that the leader lives.
                    return service.open_append(&message).map(|_| Message::default());
                }
                service.append(Request::new(message)).await.map(Response::into_inner)
            }
        });
        Ok(Response::new(responses.buffered(PENDING_RESPONSES_MAX).boxed()))
    }

    type StreamAppendStream = Pin<Box<dyn Stream<Item = Result<Message, Status>> + Send>>;

    async fn stream_append(
        &self,
        request: Request<Streaming<Message>>,
    ) -> Result<Response<Self::StreamAppendStream>, Status> {
        let id = self.inner.id;
        let log = self.inner.log.clone();
        // The stream ends at the first message that is refused. The peer then opens another one.
        let receiver = Service { inner: self.inner.clone() };
        let refused = Arc::new(OnceLock::<Status>::new());
        // For each request that Raft has not responded to yet, whether it is a notice. openraft bounds their number.
        let pending = Arc::new(Mutex::new(VecDeque::<bool>::new()));
        let refusal = refused.clone();
        let received = pending.clone();
        let requests = request.into_inner().scan((), move |(), message| {
            let request = message.and_then(|message| {
                received.lock().push_back(message.is_notice);
                receiver.open_append(&message)
            });
            ready(request.map_err(|status| refusal.set(status)).ok())
        });
        let raft = &self.inner.raft;
        let responses =
            scope(self.inner.next_seed(), async move { raft.stream_append(requests).boxed() }).await;
        let responses = responses.filter_map(move |response| {
            let is_notice = pending.lock().pop_front() == Some(true);
            ready(match response {
                Ok(Ok(_)) if is_notice => None,
                Ok(result) => {
                    let result: StreamAppendResult = result.map_err(Into::into);
                    Some(Ok(Message {
                        from: id,
                        body: encode(&result),
                        takes_notices: true,
                        ..Message::default()
                    }))
                }
                Err(fatal) => Some(Err(Status::unavailable(fatal.to_string()))),
            })
        });
        // Entries of an abandoned stream may still be waiting.
        let before = failure_of(async move { wait_for_disk(&log).await.err() });
        // Without an error, the leader would take its log for still in use, and never purge it.
        let after = failure_of(async move { refused.get().cloned() });
        Ok(Response::new(Box::pin(before.chain(responses).chain(after))))
    }

    async fn vote(&self, request: Request<Message>) -> Result<Response<Message>, Status> {
        let message = request.into_inner();
        let request = self.open_vote_request(&message)?;
        let response = match self.inner.defend_leader(&request).await {
            Some(refusal) => Ok(refusal),
            None => self.inner.raft.vote(request).await,
        };
        self.respond(message.from, response)
    }

    async fn pre_vote(&self, request: Request<Message>) -> Result<Response<Message>, Status> {
        let message = request.into_inner();
        let request = self.open_vote_request(&message)?;
        let term = request.vote.leader_id.term;
        let response = match self.inner.defend_leader(&request).await {
            Some(refusal) => Ok(refusal),
            None => self.inner.raft.pre_vote(request).await,
        };
        if message.from < self.inner.id && response.as_ref().is_ok_and(|response| response.vote_granted) {
            self.inner.peers.elections.note_rival(term);
        }
        self.respond(message.from, response)
    }

    async fn transfer_leader(&self, request: Request<Message>) -> Result<Response<Message>, Status> {
        let message = request.into_inner();
        let request: TransferLeaderRequest<TypeConfig> = self.open(&message)?;
        // The successor campaigns even while its elections are disabled.
        if *request.to_node_id() == self.inner.id && self.inner.comparison.has_loss() {
            self.inner
                .comparison
                .check_candidate(self.inner.log.last())
                .map_err(Status::failed_precondition)?;
        }
        self.inner.peers.elections.release(*request.from_leader());
        let response = self.inner.raft.handle_transfer_leader(request).await;
        self.respond(message.from, response)
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<SnapshotChunk>>,
    ) -> Result<Response<Message>, Status> {
        let mut chunks = request.into_inner();
        let first = chunks.message().await?.ok_or_else(|| Status::invalid_argument("no chunks"))?;
        self.check(first.to)?;
        let (vote, meta, total): (Vote, SnapshotMeta, u64) =
            postcard::from_bytes(&first.header).map_err(|e| Status::invalid_argument(format!("{e:?}")))?;
        self.inner.comparison.check_leader().map_err(Status::failed_precondition)?;
        self.inner.join_barrier.check_leader(&vote).map_err(Status::failed_precondition)?;
        check_size(total).map_err(Status::resource_exhausted)?;
        // A snapshot that cannot be written would stop Raft for good. openraft skips one whose entries are
        // committed here, which needs no space.
        let check_room = || {
            let applied = self.inner.raft.metrics().borrow_watched().last_applied;
            match meta.last_log_id > applied {
                true => self.inner.snapshots.check_room(total).map_err(Status::resource_exhausted),
                false => Ok(()),
            }
        };
        check_room()?;
        let mut bytes = BytesMut::new();
        while let Some(chunk) = chunks.message().await? {
            bytes.extend_from_slice(&chunk.data);
            if bytes.len() as u64 > total {
                return Err(Status::invalid_argument("more bytes than announced"));
            }
        }
        if bytes.len() as u64 != total {
            return Err(Status::invalid_argument("fewer bytes than announced"));
        }
        // An invalid snapshot is the sender's fault and must not stop this node.
        let image = snapshot::decode(&bytes).map_err(|e| Status::invalid_argument(e.to_string()))?;
        let own = self.inner.log.clone().get_log_state().await;
        let own = own.map_err(|e| Status::unavailable(e.to_string()))?.last_log_id;
        let barrier = &self.inner.join_barrier;
        barrier.check_recovered(&vote, own, &image).map_err(Status::failed_precondition)?;
        // While the log waits for space, a snapshot would find none either.
        self.inner.log.flushed().await.map_err(|e| Status::unavailable(e.to_string()))?;
        check_room()?;
        let last = meta.last_log_id;
        let snapshot = Snapshot { meta, snapshot: bytes.freeze() };
        let response = self.inner.raft.install_full_snapshot(vote, snapshot).await;
        if response.is_ok() {
            self.inner.join_barrier.note_log(last);
        }
        self.respond(first.from, response)
    }

    async fn report_log(&self, request: Request<Message>) -> Result<Response<Message>, Status> {
        let message = request.into_inner();
        let theirs: Option<uuid::Uuid> = self.open(&message)?;
        let own = self.inner.config.cluster.or(self.inner.feed.image().cluster_id);
        if theirs.zip(own).is_some_and(|(theirs, own)| theirs != own) {
            return Err(Status::failed_precondition("this node belongs to another cluster"));
        }
        self.respond(message.from, Ok::<_, Infallible>(self.inner.log_report()))
    }

    async fn offer_entries(&self, request: Request<Message>) -> Result<Response<Message>, Status> {
        let message = request.into_inner();
        self.inner.comparison.offer(self.open(&message)?);
        self.respond(message.from, Ok::<_, Infallible>(()))
    }

    async fn propose(&self, request: Request<Proposal>) -> Result<Response<ProposalReply>, Status> {
        let Proposal { from, to, count, commands } = request.into_inner();
        self.check(to)?;
        // A removed node that still runs, or is started again, knows the leader's address and would register
        // itself anew.
        if self.inner.address(from).is_none() {
            return Err(Status::failed_precondition(format!("node {from} is not a member of this cluster")));
        }
        let _proposing = self.inner.peers.proposers.enter(from);
        let (outcome, responses, message) = match self.inner.propose_forwarded(count, commands).await {
            Outcome::Applied(responses) => {
                (proposal_reply::Outcome::Applied, encode(&responses), String::new())
            }
            Outcome::NotProposed(why) => (proposal_reply::Outcome::NotLeader, bytes::Bytes::new(), why),
            Outcome::Unknown(why) => (proposal_reply::Outcome::Unknown, bytes::Bytes::new(), why),
        };
        Ok(Response::new(ProposalReply { outcome: outcome.into(), responses, message }))
    }

    type ProposalsStream = BoxStream<'static, Result<ProposalReply, Status>>;

    async fn proposals(
        &self,
        request: Request<Streaming<Proposal>>,
    ) -> Result<Response<Self::ProposalsStream>, Status> {
        let inner = self.inner.clone();
        let responses = request.into_inner().then(move |proposal| {
            let service = Service { inner: inner.clone() };
            async move { service.propose(Request::new(proposal?)).await.map(Response::into_inner) }
        });
        Ok(Response::new(responses.boxed()))
    }

    async fn read_index(
        &self,
        request: Request<ReadIndexRequest>,
    ) -> Result<Response<ReadIndexReply>, Status> {
        self.check(request.into_inner().to)?;
        let index = self.inner.read_index_as_leader().await;
        if let Some(index) = index {
            self.inner.peers.note_read(index);
        }
        Ok(Response::new(ReadIndexReply { leader: index.is_some(), index: index.unwrap_or_default() }))
    }

    async fn metadata_version(
        &self,
        request: Request<MetadataVersionRequest>,
    ) -> Result<Response<MetadataVersionReply>, Status> {
        self.check(request.into_inner().to)?;
        Ok(Response::new(MetadataVersionReply { latest: self.inner.config.metadata_version_max.0 }))
    }
}
