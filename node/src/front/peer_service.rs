//! The gRPC service between nodes: probes, joining and broker sessions.

use crate::context::Context;
use crate::controller::{Controller, SessionEvent, bucket, log_ends};
use crate::error::{ProcessLocation, RunError};
use crate::link::{Links, control};
use crate::partition::broker::Broker;
use crate::partition::repair;
use crate::share::{Shares, dead_letters, status};
use futures::Stream;
use prost::Message;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use strandline_record::BrokerId;
use strandline_wire::peer::peer_server::Peer;
use strandline_wire::peer::{
    CheckBucketReply, CheckBucketRequest, ForgetReply, ForgetRequest, Introduction, JoinReply, JoinRequest,
    LinkCall, LinkReply, LogEndsReply, LogEndsRequest, PingReply, PingRequest, ProbeReply, ProbeRequest,
    QueuesReply, QueuesRequest, ReadRangeReply, ReadRangeRequest, RepairRangesReply, RepairRangesRequest,
    ReportReply, ReportRequest, SessionBeat, SessionReply, WriteLettersReply, WriteLettersRequest,
};
use strandline_wire::peer::{ForwardOutcomesReply, ForwardOutcomesRequest};
use tokio::sync::mpsc;
use tonic::{Request, Response, Status, Streaming};
use uuid::Uuid;

/// Time for a new node to catch up with the metadata as a learner. After it, the node is told to ask again.
const JOIN_STEP: Duration = Duration::from_secs(8);
/// Heartbeats and replies of one session that may be queued.
const SESSION_QUEUE: usize = 16;
/// Time for the registered process of a node to respond, before another one may report a new address.
const MOVED_PROBE: Duration = Duration::from_millis(300);

pub struct PeerService {
    pub broker: Arc<Broker>,
    pub controller: Arc<Controller>,
    pub links: Arc<Links>,
    pub shares: Arc<Shares>,
}

/// Admission of a node: the cluster, the term of the leader that admits it, and the index of that leader's
/// last committed entry.
struct Admission {
    cluster_id: String,
    term: u64,
    committed: u64,
}

/// Reason for not admitting a node.
enum Refusal {
    /// The node should ask again.
    Retry(String),
    Final(String),
    /// Another process still runs as the node that reports a new address.
    TakenBy(ProcessLocation),
}

type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

impl PeerService {
    fn context(&self) -> &Arc<Context> {
        self.broker.context()
    }

    async fn admit(&self, request: &JoinRequest) -> Result<Admission, Refusal> {
        let context = self.context();
        // Stale metadata must not decide which directory an id belongs to.
        context.metadata.linearize().await.map_err(|error| Refusal::Retry(error.to_string()))?;
        let term = context.raft.metrics().term;
        let image = context.image();
        let Some(cluster_id) = image.cluster_id else {
            return Err(Refusal::Retry("this node is not part of a formed cluster yet".to_owned()));
        };
        if !request.cluster_id.is_empty() && request.cluster_id != cluster_id.to_string() {
            return Err(Refusal::Final(format!(
                "this is cluster {cluster_id}, the node wants to join cluster {}",
                request.cluster_id
            )));
        }
        let id = BrokerId(request.broker_id);
        if let Some(known) = image.broker(id) {
            if known.directory.to_string() != request.directory {
                context.wiped_nodes.note_attempt(&image, id, &request.directory);
                let cluster = cluster_id.to_string();
                return Err(Refusal::Final(RunError::WipedNode { id, cluster }.to_string()));
            }
            if request.moved
                && *known.endpoints.peer != *request.peer_endpoint
                && let Some(other) =
                    self.other_process(id, cluster_id, &known.endpoints.peer, &request.run).await
            {
                return Err(Refusal::TakenBy(other));
            }
        } else if request.moved {
            return Err(Refusal::Final(format!("node {id} is not registered here")));
        } else if context.raft.voters().contains_key(&id.0) {
            return Err(Refusal::Final(format!(
                "node id {id} is taken by a voter that has not registered yet"
            )));
        }
        if request.check_only {
            // The new node's log is empty, so it is not the member that had the id before and received
            // entries.
            if image.broker(id).is_none() && context.raft.learners().contains_key(&id.0) {
                context.raft.remove(id.0).await.map_err(|error| Refusal::Retry(error.to_string()))?;
            }
            // If the removal of the id's previous owner fails, that node may become a voter again.
            if context.raft.membership().changing {
                return Err(Refusal::Retry("another membership change is in progress".to_owned()));
            }
        } else {
            if image.broker(id).is_none() {
                self.controller.admit_member(id);
            }
            context
                .raft
                .add_learner(id.0, request.peer_endpoint.clone())
                .await
                .map_err(|error| Refusal::Retry(error.to_string()))?;
        }
        let committed = context.raft.metrics().committed.unwrap_or_default();
        Ok(Admission { cluster_id: cluster_id.to_string(), term, committed })
    }

    /// Returns the process that responds as node `id` of this cluster at its registered address, unless it is
    /// the run that asks.
    async fn other_process(
        &self,
        id: BrokerId,
        cluster: Uuid,
        registered: &str,
        run: &str,
    ) -> Option<ProcessLocation> {
        let context = self.context();
        let reply = context.peers.probe(registered, context.id.0, MOVED_PROBE).await.ok()?;
        let is_node = reply.broker_id == id.0 && reply.cluster_id == cluster.to_string();
        let is_other = is_node && !run.is_empty() && reply.run != run;
        is_other.then(|| ProcessLocation { host: reply.host, address: registered.to_owned() })
    }

    /// Takes note of a question that another process asks about this very node, and of members that have
    /// moved.
    fn note_asker(&self, asker: &Introduction) {
        let context = self.context();
        if context.store.cluster_id().is_none_or(|cluster| cluster.to_string() != asker.cluster_id) {
            return;
        }
        if asker.broker_id == context.id.0 {
            if asker.run != context.identity.process.run.to_string() {
                let place =
                    ProcessLocation { host: asker.host.clone(), address: asker.peer_endpoint.clone() };
                tracing::warn!(
                    "refused a second process as node {}: {place} was started with a copy of the data \
                     directory",
                    context.id
                );
            }
            return;
        }
        let members = context.raft.membership().addresses;
        if members.get(&asker.broker_id).is_some_and(|known| *known != asker.peer_endpoint) {
            context.raft.learn_address(asker.broker_id, &asker.peer_endpoint);
        }
    }

    #[allow(clippy::result_large_err, reason = "the error type of tonic")]
    fn probe_reply(&self, asker: BrokerId) -> Result<ProbeReply, Status> {
        let context = self.context();
        let image = context.image();
        if context.store.cluster_id().is_some() && image.cluster_id.is_none() {
            // It is not known yet which directory belongs to the asking node; that node asks again.
            return Err(Status::unavailable("this node is still recovering the metadata"));
        }
        let members = context.raft.voters();
        let own = &context.identity.process;
        let raft = context.raft.metrics();
        let mut reply = ProbeReply {
            broker_id: context.id.0,
            broker_epoch: context.broker_epoch().map_or(0, |epoch| epoch.0),
            cluster_id: image.cluster_id.map(|id| id.to_string()).unwrap_or_default(),
            asker_is_member: members.contains_key(&asker.0) || context.raft.learners().contains_key(&asker.0),
            has_state: !members.is_empty(),
            metadata_index: image.index,
            forming: match (&context.config.form_cluster, members.is_empty()) {
                (Some(nodes), true) => nodes.to_string(),
                _ => String::new(),
            },
            run: own.run.to_string(),
            host: own.host.to_string(),
            term: raft.term,
            committed: raft.committed.unwrap_or_default(),
            ..ProbeReply::default()
        };
        if let Some(broker) = image.broker(asker) {
            reply.asker_directory = broker.directory.to_string();
            reply.asker_endpoint = broker.endpoints.peer.to_string();
            reply.asker_epoch = broker.epoch.0;
            reply.asker_fenced = broker.fenced;
            reply.asker_served = !broker.fenced || image.fenced_at.contains_key(&asker);
            reply.asker_log_end = context.log_ends.of(&context.raft, broker);
        }
        if let Some(process) = image.processes.get(&asker) {
            reply.asker_run = process.run.to_string();
            reply.asker_host = process.host.to_string();
        }
        Ok(reply)
    }
}

impl Peer for PeerService {
    type SessionStream = ResponseStream<SessionReply>;

    async fn session(
        &self,
        request: Request<Streaming<SessionBeat>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        let mut beats = request.into_inner();
        let (tx, rx) = mpsc::channel(SESSION_QUEUE);
        let controller = self.controller.clone();
        let stopping = self.context().stopping.clone();
        crate::env::spawn(async move {
            let mut session = None;
            let mut tx = Some(tx);
            loop {
                let beat = tokio::select! {
                    biased;
                    () = stopping.cancelled() => break,
                    beat = beats.message() => beat,
                };
                let Ok(Some(beat)) = beat else { break };
                let broker = BrokerId(beat.broker_id);
                let (broker, number) = *session.get_or_insert_with(|| {
                    // Only the controller holds the sending end, so that dropping it ends the stream.
                    let replies = tx.take().expect("a session is opened once");
                    (broker, controller.open_session(broker, replies))
                });
                controller.send(SessionEvent::Beat { broker, session: number, beat });
            }
            if let Some((broker, number)) = session {
                controller.send(SessionEvent::Closed { broker, session: number });
            }
        });
        Ok(Response::new(Box::pin(tokio_stream::wrappers::ReceiverStream::new(rx))))
    }

    async fn probe(&self, request: Request<ProbeRequest>) -> Result<Response<ProbeReply>, Status> {
        let context = self.context();
        let request = request.into_inner();
        if request.confirm {
            context.metadata.linearize().await.map_err(|error| Status::unavailable(error.to_string()))?;
        }
        let asker = BrokerId(request.broker_id);
        context.wiped_nodes.note_attempt(&context.image(), asker, &request.new_directory);
        Ok(Response::new(self.probe_reply(asker)?))
    }

    async fn ping(&self, request: Request<PingRequest>) -> Result<Response<PingReply>, Status> {
        Ok(Response::new(crate::health::delays::respond_to_ping(self.context(), request.get_ref())))
    }

    async fn introduce(&self, request: Request<Introduction>) -> Result<Response<ProbeReply>, Status> {
        let asker = request.into_inner();
        self.note_asker(&asker);
        Ok(Response::new(self.probe_reply(BrokerId(asker.broker_id))?))
    }

    async fn forget(&self, request: Request<ForgetRequest>) -> Result<Response<ForgetReply>, Status> {
        let request = request.into_inner();
        let known = self.context().image().cluster_id.map(|id| id.to_string());
        if known.as_ref() != Some(&request.cluster_id) {
            return Err(Status::failed_precondition("that is another cluster"));
        }
        self.controller.remove_member(BrokerId(request.broker_id));
        Ok(Response::new(ForgetReply {}))
    }

    async fn log_ends(&self, request: Request<LogEndsRequest>) -> Result<Response<LogEndsReply>, Status> {
        Ok(Response::new(log_ends::respond(&self.broker, request.get_ref())))
    }

    async fn report(&self, request: Request<ReportRequest>) -> Result<Response<ReportReply>, Status> {
        let ReportRequest { figures, only_bottlenecks } = request.into_inner();
        let report = if only_bottlenecks {
            let bottlenecks = crate::health::bottlenecks::own(self.context());
            strandline_wire::v1::NodeReport { bottlenecks, ..Default::default() }
        } else {
            crate::health::report::own(&self.broker, figures)
        };
        let report = report.encode_to_vec().into();
        let disk_room_bytes = Some(self.context().disk.room_bytes());
        Ok(Response::new(ReportReply { report, disk_room_bytes }))
    }

    async fn check_bucket(
        &self,
        request: Request<CheckBucketRequest>,
    ) -> Result<Response<CheckBucketReply>, Status> {
        Ok(Response::new(bucket::respond(self.context(), request.get_ref()).await))
    }

    async fn read_range(
        &self,
        request: Request<ReadRangeRequest>,
    ) -> Result<Response<ReadRangeReply>, Status> {
        repair::read_range(self.context(), request.into_inner()).await.map(Response::new)
    }

    async fn repair_ranges(
        &self,
        request: Request<RepairRangesRequest>,
    ) -> Result<Response<RepairRangesReply>, Status> {
        repair::repair_ranges(&self.broker, request.into_inner()).await.map(Response::new)
    }

    async fn link(&self, request: Request<LinkCall>) -> Result<Response<LinkReply>, Status> {
        Ok(Response::new(LinkReply {
            answer: control::nodes::respond(&self.links, request.into_inner()).await?,
        }))
    }

    async fn write_letters(
        &self,
        request: Request<WriteLettersRequest>,
    ) -> Result<Response<WriteLettersReply>, Status> {
        dead_letters::append(&self.broker, request.into_inner()).await.map(Response::new)
    }

    async fn forward_outcomes(
        &self,
        request: Request<ForwardOutcomesRequest>,
    ) -> Result<Response<ForwardOutcomesReply>, Status> {
        self.shares.take_forwarded(request.into_inner()).await.map(Response::new)
    }

    async fn queues(&self, request: Request<QueuesRequest>) -> Result<Response<QueuesReply>, Status> {
        status::respond(&self.broker, &self.shares, request.into_inner()).await.map(Response::new)
    }

    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinReply>, Status> {
        let context = self.context();
        let request = request.into_inner();
        if !context.raft.is_leader() {
            let leader = context.raft.leader().and_then(|(id, _)| {
                let image = context.image();
                image.broker(BrokerId(id)).map(|b| b.endpoints.peer.to_string())
            });
            return Ok(Response::new(JoinReply {
                accepted: false,
                message: "this node is not the metadata leader".to_owned(),
                leader_endpoint: leader.unwrap_or_default(),
                retriable: true,
                ..Default::default()
            }));
        }
        let reply = match tokio::time::timeout(JOIN_STEP, self.admit(&request)).await {
            Ok(Ok(Admission { cluster_id, term, committed })) => {
                JoinReply { accepted: true, cluster_id, term, committed, ..Default::default() }
            }
            Ok(Err(Refusal::Retry(message))) => JoinReply { message, retriable: true, ..Default::default() },
            Ok(Err(Refusal::Final(message))) => JoinReply { message, ..Default::default() },
            Ok(Err(Refusal::TakenBy(other))) => JoinReply {
                message: format!("node {} still runs on {other}", request.broker_id),
                taken_by_host: other.host,
                taken_by_endpoint: other.address,
                ..Default::default()
            },
            Err(_) => JoinReply {
                accepted: false,
                message: "the new node is still catching up".to_owned(),
                retriable: true,
                ..Default::default()
            },
        };
        Ok(Response::new(reply))
    }
}
