//! The broker's gRPC services.

use super::{Broker, error, id_bytes};
use crate::error::ErrorCode;
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;
use strandline_wire::v1::operations_server::Operations;
use strandline_wire::v1::strandline_server::Strandline;
use strandline_wire::v1::transactions_server::Transactions;
use strandline_wire::v1::*;
use tokio::sync::mpsc;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

type CallResult<T> = Result<Response<T>, Status>;
type ResponseStream<T> = ReceiverStream<Result<T, Status>>;

macro_rules! calls {
    ($($name:ident: $request:ident -> $response:ident $(= |$state:ident, $asked:ident| $body:expr)?;)*) => {
        $(
            #[allow(unreachable_code, unused_variables, clippy::needless_update)]
            async fn $name(&self, request: Request<$request>) -> CallResult<$response> {
                if let Some(error) = self.0.fault(stringify!($name)).await {
                    return Ok(Response::new($response { error: Some(error), ..Default::default() }));
                }
                $({
                    let mut state = self.0.state.lock();
                    let ($state, $asked) = (&mut *state, request.into_inner());
                    return Ok(Response::new($body));
                })?
                Err(Status::unimplemented(stringify!($name)))
            }
        )*
    };
}

pub(super) struct Service(pub(super) Arc<Broker>);

impl Service {
    /// Spawns `serve` as the task that serves a stream of requests.
    fn stream<Q, A: Send + 'static, F: Future<Output = Option<()>> + Send + 'static>(
        &self,
        request: Request<Q>,
        serve: impl FnOnce(Arc<Broker>, Q, mpsc::Sender<Result<A, Status>>) -> F,
    ) -> CallResult<ResponseStream<A>> {
        let (sender, responses) = mpsc::channel(64);
        tokio::spawn(serve(self.0.clone(), request.into_inner(), sender));
        Ok(Response::new(ReceiverStream::new(responses)))
    }
}

impl Strandline for Service {
    type ProduceStream = ResponseStream<ProduceResponse>;
    type FetchStream = ResponseStream<FetchResponse>;
    type RemoveNodeStream = ResponseStream<RemoveNodeProgress>;

    calls! {
        init_producer_id: InitProducerIdRequest -> InitProducerIdResponse = |state, asked| {
            state.producers += 1;
            let producer_id = if state.is_idempotent { state.producers } else { 7 };
            InitProducerIdResponse { error: None, producer_id, producer_epoch: asked.producer_epoch + 1 }
        };
        delete_records: DeleteRecordsRequest -> DeleteRecordsResponse;
        create_topic: CreateTopicRequest -> CreateTopicResponse;
        delete_topic: DeleteTopicRequest -> AdminResponse;
        add_partitions: AddPartitionsRequest -> AdminResponse;
        alter_topic: AlterTopicRequest -> AdminResponse;
        describe_topic_configs: DescribeTopicConfigsRequest -> DescribeTopicConfigsResponse;
        elect_leader: ElectLeaderRequest -> AdminResponse;
        reassign: ReassignRequest -> AdminResponse;
        cluster_status: ClusterStatusRequest -> ClusterStatusResponse;
        transfer_leadership: TransferLeadershipRequest -> AdminResponse;
        upgrade: UpgradeRequest -> UpgradeResponse;
        restore_records: RestoreRecordsRequest -> RestoreRecordsResponse;
        describe_quotas: DescribeQuotasRequest -> DescribeQuotasResponse;
        alter_quota: AlterQuotaRequest -> AdminResponse;
        find_coordinator: FindCoordinatorRequest -> FindCoordinatorResponse = |_state, _asked| {
            FindCoordinatorResponse { error: None, broker_id: 1, endpoint: "broker-1:7070".into() }
        };
        join_group: JoinGroupRequest -> JoinGroupResponse = |state, asked| state.join(asked);
        sync_group: SyncGroupRequest -> SyncGroupResponse = |state, asked| {
            let error = state.check(&asked.member_id, asked.generation);
            state.awaits_sync &= error.is_some();
            let mut assignment = Bytes::new();
            if let Some(member) = state.member.as_mut().filter(|_| error.is_none()) {
                if let Some(own) = asked.assignments.into_iter().find(|own| own.member_id == member.id) {
                    member.assignment = own.assignment;
                }
                assignment = state.assignment.as_ref().unwrap_or(&member.assignment).clone();
            }
            SyncGroupResponse { error, assignment, protocol: String::new() }
        };
        heartbeat: HeartbeatRequest -> HeartbeatResponse = |state, asked| {
            HeartbeatResponse { error: state.check(&asked.member_id, asked.generation) }
        };
        leave_group: LeaveGroupRequest -> LeaveGroupResponse = |state, asked| {
            state.member = None;
            state.calls.push(format!("leave {}", asked.member_id));
            LeaveGroupResponse::default()
        };
        offset_commit: OffsetCommitRequest -> OffsetCommitResponse = |state, asked| state.commit(asked);
        offset_fetch: OffsetFetchRequest -> OffsetFetchResponse = |state, asked| {
            let found = asked.topics.iter().flat_map(|topic| {
                let id = topic.topic_id[0];
                let commits = &state.commits;
                let first_ms = state.committed_ms;
                let step_ms = state.commit_step_ms;
                topic.partitions.iter().filter_map(move |partition| {
                    let offset = *commits.get(&(id, *partition))?;
                    let topic_id = id_bytes(id);
                    let partition = *partition;
                    Some(CommittedOffset {
                        topic_id, partition, offset, leader_epoch: -1,
                        commit_time_ms: first_ms + i64::from(partition) * step_ms, ..Default::default()
                    })
                })
            });
            OffsetFetchResponse { offsets: found.collect(), ..Default::default() }
        };
        list_groups: ListGroupsRequest -> ListGroupsResponse;
        describe_group: DescribeGroupRequest -> DescribeGroupResponse = |state, asked| {
            let members = state.member.iter().map(|member| GroupMemberInfo {
                member_id: member.id.clone(),
                metadata: member.metadata.clone(),
                assignment: member.assignment.clone(),
                ..Default::default()
            });
            DescribeGroupResponse {
                group: asked.group,
                protocol_type: "consumer".into(),
                members: members.collect(),
                ..Default::default()
            }
        };
        delete_group: DeleteGroupRequest -> AdminResponse;
        delete_offsets: DeleteOffsetsRequest -> AdminResponse;
    }

    async fn metadata(&self, request: Request<MetadataRequest>) -> CallResult<MetadataResponse> {
        self.0.fault("metadata").await;
        Ok(Response::new(self.0.state.lock().metadata(request.get_ref())))
    }

    async fn list_offsets(&self, request: Request<ListOffsetsRequest>) -> CallResult<ListOffsetsResponse> {
        self.0.fault("list_offsets").await;
        let mut state = self.0.state.lock();
        let written_ms = state.written_ms;
        let log_start = state.log_start;
        let find = |asked: ListOffsetsPartition| {
            let end = state.find(&asked.topic_id, asked.partition).copied();
            ListOffsetsResult {
                topic_id: asked.topic_id,
                partition: asked.partition,
                error: if end.is_none() { error(ErrorCode::UnknownTopicOrPartition) } else { None },
                offset: match asked.timestamp_ms {
                    -2 => log_start,
                    -1 => end.unwrap_or(-1),
                    since if since <= written_ms => log_start,
                    _ => -1,
                },
                ..Default::default()
            }
        };
        let partitions = request.into_inner().partitions.into_iter().map(find).collect();
        Ok(Response::new(ListOffsetsResponse { partitions }))
    }

    async fn remove_node(
        &self,
        _: Request<RemoveNodeRequest>,
    ) -> CallResult<ResponseStream<RemoveNodeProgress>> {
        Err(Status::unimplemented("remove_node"))
    }

    async fn produce(
        &self,
        request: Request<Streaming<ProduceRequest>>,
    ) -> CallResult<ResponseStream<ProduceResponse>> {
        self.stream(request, |broker, mut requests, sender| async move {
            loop {
                let request = requests.next().await?.ok()?;
                broker.fault("produce").await;
                let response = broker.state.lock().produce(&request);
                broker.changed.notify_waiters();
                sender.send(Ok(response)).await.ok()?;
                let throttle = broker.state.lock().throttle;
                tokio::time::sleep(throttle).await;
            }
        })
    }

    async fn fetch(
        &self,
        request: Request<Streaming<FetchRequest>>,
    ) -> CallResult<ResponseStream<FetchResponse>> {
        self.stream(request, |broker, mut requests, sender| async move {
            loop {
                let request = requests.next().await?.ok()?;
                let mut response = broker.state.lock().fetch(&request);
                if response.partitions.is_empty() {
                    let wait = Duration::from_millis(u64::from(request.max_wait_ms).min(20));
                    let _ = tokio::time::timeout(wait, broker.changed.notified()).await;
                    response = broker.state.lock().fetch(&request);
                }
                sender.send(Ok(response)).await.ok()?;
            }
        })
    }
}

impl Transactions for Service {
    calls! {
        begin_producer: BeginProducerRequest -> ProducerResponse = |state, _asked| state.begin_producer();
        add_transaction_offsets: AddTransactionOffsetsRequest -> AdminResponse = |state, asked| {
            state.add_offsets(asked)
        };
        end_transaction: EndTransactionRequest -> ProducerResponse = |state, asked| state.end_transaction(&asked);
        list_transactions: ListTransactionsRequest -> TransactionsResponse;
        describe_transaction: DescribeTransactionRequest -> TransactionsResponse;
        abort_transaction: AbortTransactionRequest -> AbortTransactionResponse;
    }
}

impl Operations for Service {
    calls! {
        describe_nodes: DescribeNodesRequest -> DescribeNodesResponse = |state, _asked| {
            state.nodes.pop_front().unwrap_or_default()
        };
        describe_bottlenecks: DescribeBottlenecksRequest -> DescribeBottlenecksResponse = |_state, _asked| {
            DescribeBottlenecksResponse::default()
        };
        set_replication: SetReplicationRequest -> MovesResponse;
        describe_replication: DescribeReplicationRequest -> DescribeReplicationResponse;
        rebalance: RebalanceRequest -> MovesResponse;
        list_moves: ListMovesRequest -> ListMovesResponse;
        cancel_moves: CancelMovesRequest -> CancelMovesResponse;
        elect: ElectRequest -> AdminResponse = |state, asked| {
            state.calls.push(format!("elect {}-{}", asked.topic, asked.partition));
            AdminResponse::default()
        };
        describe_election: DescribeElectionRequest -> DescribeElectionResponse;
        accept_loss: AcceptLossRequest -> AcceptLossResponse;
        cordon: CordonRequest -> AdminResponse = |state, asked| {
            state.calls.push(format!("cordon {} {}", asked.node_id, asked.cordoned));
            AdminResponse::default()
        };
        drain: DrainRequest -> MovesResponse;
        drain_progress: DrainProgressRequest -> DrainProgressResponse;
        replace_node: ReplaceNodeRequest -> MovesResponse;
        preview_topic_configs: AlterTopicRequest -> PreviewResponse;
        preview_settings: AlterSettingsRequest -> PreviewResponse;
        list_settings: ListSettingsRequest -> ListSettingsResponse;
        alter_settings: AlterSettingsRequest -> AdminResponse;
    }
}
