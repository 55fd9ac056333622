//! The SDK's gRPC services: they decode requests, call [`crate::service`] and encode responses.

mod access;
mod body;
mod configs;
mod convert;
mod fetch;
mod fetch_body;
mod forwarded;
mod groups;
mod links;
mod login;
mod metadata;
mod operations;
mod produce;
mod queues;
mod registry;
mod response;
mod restore;
mod roles;
mod rules;
mod shape;
mod stream_permissions;
mod transactions;

pub use access::AccessFront;
pub use links::LinksFront;
pub use login::LoginLayer;
pub use operations::OperationsFront;
pub use queues::QueuesFront;
pub use registry::RegistryFront;
pub use transactions::TransactionsFront;

use crate::access::Resource;
use crate::context::Context;
use crate::controller::NewTopic;
use crate::error::ServeError;
use crate::health::tiers;
use crate::health::time_lag::{FirstUnread, LOOKUP_TIME};
use crate::net::Remote;
use crate::service::{Service, TopicRef};
use futures::{Stream, StreamExt, stream};
use login::{Login, split};
use response::{Respond, RpcResult};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use strandline_core::group::GroupError;
use strandline_metadata::{AclOperation, Command, Rejection};
use strandline_record::{BrokerId, Offset};
use strandline_wire::v1::strandline_server::Strandline;
use strandline_wire::v1::{self, *};
use tonic::{Request, Response, Status, Streaming};

pub struct GrpcFront {
    pub service: Arc<Service>,
}

/// Timeout for the metadata leader to confirm that this node's image is current.
const CONFIRM_DEADLINE: Duration = Duration::from_secs(1);
/// Time for a new metadata version to be committed.
const UPGRADE_DEADLINE: Duration = Duration::from_secs(5);
/// Maximum topics or partitions that a request may name, and topics in a response.
const MAX_LISTED: usize = 100_000;
/// A request of a stream with more partitions is served off the runtime's workers.
const LONG_LIST: usize = 4096;

type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

impl Respond for GrpcFront {
    fn error(&self, error: &ServeError) -> v1::Error {
        convert::redirect(&self.service, error)
    }
}

impl GrpcFront {
    fn context(&self) -> &Arc<Context> {
        self.service.context()
    }

    /// Makes the cluster use the newest metadata version that every member supports. From then on no member can
    /// return to an older build. Returns the versions from before.
    async fn raise_version(&self, dry_run: bool) -> Result<UpgradeResponse, ServeError> {
        let versions = self.context().raft.metadata_versions().await;
        // The reason names the member that does not respond or must be upgraded first.
        let versions = versions.map_err(|why| ServeError::Rejected(Rejection::Invalid(why)))?;
        if !dry_run && versions.possible > versions.used {
            let command = Command::SetMetadataVersion { version: versions.possible };
            self.context().metadata.propose(command, UPGRADE_DEADLINE).await?;
            tracing::info!(version = %versions.possible, "the cluster uses a new metadata version");
        }
        Ok(UpgradeResponse { error: None, used: versions.used.0, possible: versions.possible.0 })
    }

    /// Brings this node's image up to date. Returns `false` if no majority confirms it in time.
    async fn is_current(&self) -> bool {
        self.context().metadata.confirm(CONFIRM_DEADLINE).await
    }
}

/// Refuses a request that names too many `things`.
fn check_listed(count: usize, things: &str) -> Result<(), ServeError> {
    if count > MAX_LISTED {
        return Err(ServeError::InvalidRequest(format!(
            "a request may name at most {MAX_LISTED} {things}, not {count}"
        )));
    }
    Ok(())
}

/// Converts an error for methods whose response has none.
fn invalid(error: ServeError) -> Status {
    Status::invalid_argument(error.to_string())
}

fn wanted(value: i32) -> Option<i32> {
    // 0 means that the client omitted the field; -1 is Kafka's notation for the default.
    (value != 0 && value != -1).then_some(value)
}

impl Strandline for GrpcFront {
    type ProduceStream = produce::Responses;
    type FetchStream = fetch_body::Placeholder;
    type RemoveNodeStream = ResponseStream<RemoveNodeProgress>;

    async fn produce(
        &self,
        mut request: Request<Streaming<ProduceRequest>>,
    ) -> RpcResult<Self::ProduceStream> {
        let body = produce::kept_body(&mut request)?;
        Ok(Response::new(produce::serve(Login::take(&mut request), body)))
    }

    async fn fetch(&self, mut request: Request<Streaming<FetchRequest>>) -> RpcResult<Self::FetchStream> {
        let connection = request.extensions().get::<Remote>().map(|remote| remote.disconnect.clone());
        let login = Login::take(&mut request);
        Ok(fetch_body::respond(fetch::serve(login, connection.unwrap_or_default(), request.into_inner())))
    }

    async fn list_offsets(&self, request: Request<ListOffsetsRequest>) -> RpcResult<ListOffsetsResponse> {
        let (caller, request) = split(request);
        check_listed(request.partitions.len(), "partitions").map_err(invalid)?;
        let isolation = convert::isolation(request.isolation);
        let with_sizes = request.with_sizes && caller.sees(AclOperation::Describe, Resource::Cluster);
        // A check lists the bucket, so one request must not cause thousands.
        let caller = &caller;
        let check = request.check_bucket && request.partitions.len() == 1;
        let mut named = strandline_limits::RepeatLimit::default();
        let counted: Vec<_> = request
            .partitions
            .into_iter()
            .map(|wanted| (named.count((wanted.partition, wanted.topic_id.clone())), wanted))
            .collect();
        let lag_deadline = tokio::time::Instant::now() + LOOKUP_TIME;
        let lookups = stream::iter(counted).map(|(counted, wanted)| async move {
            let found = async {
                counted.map_err(ServeError::InvalidRequest)?;
                let replicas =
                    caller.replicas(AclOperation::Describe, convert::topic_ref(&wanted.topic_id)?)?;
                let epoch = convert::epoch_of(wanted.leader_epoch);
                let found =
                    replicas.list_offset(wanted.partition, wanted.timestamp_ms, epoch, isolation).await?;
                let tier = match with_sizes {
                    true => tiers::checked_report(&found.partition, &caller.context().image(), check).await,
                    false => None,
                };
                let first_unread = match wanted.unread_from {
                    Some(next) => {
                        FirstUnread::find(caller.context(), &found.partition, Offset(next), lag_deadline)
                            .await
                    }
                    None => None,
                };
                Ok(ListOffsetsResult {
                    offset: found.offset.map_or(-1, Offset::get),
                    timestamp_ms: found.timestamp_ms,
                    leader_epoch: found.leader_epoch.0,
                    size_bytes: with_sizes.then(|| found.partition.size_and_lag().0),
                    tier,
                    log_start: Some(found.partition.offsets().log_start.0),
                    lag_ms: first_unread.and_then(|first| first.age_ms(caller.context().clock.wall_ms())),
                    ..Default::default()
                })
            };
            let result = self.reply(found.await);
            ListOffsetsResult { topic_id: wanted.topic_id, partition: wanted.partition, ..result }
        });
        let partitions = lookups.buffered(caller.service.lookups_at_once()).collect().await;
        Ok(Response::new(ListOffsetsResponse { partitions }))
    }

    async fn init_producer_id(
        &self,
        request: Request<InitProducerIdRequest>,
    ) -> RpcResult<InitProducerIdResponse> {
        let (caller, request) = split(request);
        let given = caller.init_producer_id(request.producer_id, request.producer_epoch).await;
        self.respond(given.map(|(producer_id, epoch)| InitProducerIdResponse {
            error: None,
            producer_id,
            producer_epoch: epoch.into(),
        }))
    }

    async fn delete_records(
        &self,
        request: Request<DeleteRecordsRequest>,
    ) -> RpcResult<DeleteRecordsResponse> {
        let (caller, request) = split(request);
        let deleted = async {
            let replicas = caller.replicas(AclOperation::Delete, convert::topic_ref(&request.topic_id)?)?;
            let log_start = replicas.delete_records(request.partition, request.before_offset).await?;
            Ok(DeleteRecordsResponse { error: None, log_start_offset: log_start.0 })
        };
        self.respond(deleted.await)
    }

    async fn metadata(&self, request: Request<MetadataRequest>) -> RpcResult<MetadataResponse> {
        let (caller, request) = split(request);
        check_listed(request.topics.len(), "topics").map_err(invalid)?;
        if request.allow_auto_create {
            caller.auto_create(&request.topics).await;
        }
        self.service.ready().map_err(|_| Status::unavailable("this node is still starting"))?;
        if request.confirmed && !self.is_current().await {
            return Err(Status::unavailable(
                "no majority has confirmed that this node's metadata is current",
            ));
        }
        Ok(Response::new(metadata::metadata(&caller, &request)))
    }

    async fn create_topic(&self, request: Request<CreateTopicRequest>) -> RpcResult<CreateTopicResponse> {
        let (caller, request) = split(request);
        let new = NewTopic {
            name: request.name,
            partitions: wanted(request.partitions),
            replication: wanted(request.replication_factor),
            assignments: None,
            configs: request.configs.into_iter().collect(),
            validate_only: request.validate_only,
        };
        self.respond(caller.create_topic(new, request.may_grow).await.map(|created| CreateTopicResponse {
            error: None,
            topic_id: convert::topic_id_bytes(created.id),
            partitions: created.partitions,
            replication_factor: created.replication,
        }))
    }

    async fn delete_topic(&self, request: Request<DeleteTopicRequest>) -> RpcResult<AdminResponse> {
        let (caller, request) = split(request);
        self.done(caller.delete_topic(TopicRef::Name(&request.name)).await.map(drop))
    }

    async fn add_partitions(&self, request: Request<AddPartitionsRequest>) -> RpcResult<AdminResponse> {
        let (caller, request) = split(request);
        self.done(caller.add_partitions(&request.name, request.total, None, false).await)
    }

    async fn alter_topic(&self, request: Request<AlterTopicRequest>) -> RpcResult<AdminResponse> {
        let (caller, AlterTopicRequest { name, set, unset }) = split(request);
        self.done(caller.alter_topic(&name, set.into_iter().collect(), unset, false).await)
    }

    async fn describe_topic_configs(
        &self,
        request: Request<DescribeTopicConfigsRequest>,
    ) -> RpcResult<DescribeTopicConfigsResponse> {
        let (caller, request) = split(request);
        let mut values = caller.topic_configs(&request.name);
        // The topic may just have been created through another node.
        if matches!(values, Err(ServeError::UnknownTopic(_))) && self.is_current().await {
            values = caller.topic_configs(&request.name);
        }
        self.respond(
            values.map(|values| DescribeTopicConfigsResponse {
                error: None,
                configs: configs::entries(values),
            }),
        )
    }

    async fn elect_leader(&self, request: Request<ElectLeaderRequest>) -> RpcResult<AdminResponse> {
        let request = request.into_inner();
        let controller = &self.service.controller;
        let elected = match convert::topic_partition(&request.topic_id, request.partition) {
            Ok(tp) if request.unclean => controller.force_election(tp).await,
            Ok(tp) => controller.elect_preferred(tp).await,
            Err(error) => Err(error),
        };
        self.done(elected)
    }

    async fn reassign(&self, request: Request<ReassignRequest>) -> RpcResult<AdminResponse> {
        let request = request.into_inner();
        let ordered = async {
            check_listed(request.replicas.len(), "replicas")?;
            let tp = convert::topic_partition(&request.topic_id, request.partition)?;
            let target = (!request.cancel).then(|| request.replicas.iter().copied().map(BrokerId).collect());
            self.service.controller.reassign(tp, target).await
        };
        self.done(ordered.await)
    }

    async fn cluster_status(&self, _: Request<ClusterStatusRequest>) -> RpcResult<ClusterStatusResponse> {
        // A node without a majority still responds with its own image, marked as unconfirmed.
        let confirmed = self.is_current().await;
        let image = self.context().image();
        let mut status = metadata::cluster_status(&self.service, &image);
        status.unconfirmed = !confirmed;
        status.error = self.service.ready().err().map(|error| self.error(&error));
        Ok(Response::new(status))
    }

    async fn remove_node(&self, request: Request<RemoveNodeRequest>) -> RpcResult<Self::RemoveNodeStream> {
        let id = BrokerId(request.into_inner().id);
        let progress = operations::remove_node(self.service.controller.clone(), self.context().clone(), id);
        Ok(Response::new(progress))
    }

    async fn transfer_leadership(
        &self,
        request: Request<TransferLeadershipRequest>,
    ) -> RpcResult<AdminResponse> {
        let to = Some(request.into_inner().to).filter(|to| *to != 0);
        if !self.context().raft.is_leader() {
            let leader = self.context().raft.leader();
            return self.done(Err(ServeError::NotController(leader.map(|(id, _)| BrokerId(id)))));
        }
        self.done(self.context().transfer_metadata_leadership(to).await)
    }

    async fn upgrade(&self, request: Request<UpgradeRequest>) -> RpcResult<UpgradeResponse> {
        self.respond(self.raise_version(request.into_inner().dry_run).await)
    }

    async fn restore_records(
        &self,
        request: Request<RestoreRecordsRequest>,
    ) -> RpcResult<RestoreRecordsResponse> {
        let (caller, request) = split(request);
        self.done(restore::records(&caller, request).await)
    }

    async fn describe_quotas(&self, _: Request<DescribeQuotasRequest>) -> RpcResult<DescribeQuotasResponse> {
        self.respond(restore::list_quotas(&self.service).await)
    }

    async fn alter_quota(&self, request: Request<AlterQuotaRequest>) -> RpcResult<AdminResponse> {
        let (caller, request) = split(request);
        self.done(restore::alter_quota(&caller, request).await)
    }

    async fn find_coordinator(
        &self,
        request: Request<FindCoordinatorRequest>,
    ) -> RpcResult<FindCoordinatorResponse> {
        let (caller, request) = split(request);
        self.respond(groups::find_coordinator(&caller, &request.group))
    }

    async fn join_group(&self, request: Request<JoinGroupRequest>) -> RpcResult<JoinGroupResponse> {
        let host = request.extensions().get::<Remote>().map(|remote| remote.address.clone());
        let (caller, request) = split(request);
        let joined = groups::join(&caller, &request, host.unwrap_or_default()).await;
        let member_id = match &joined {
            Ok(joined) => joined.member_id.clone(),
            Err(ServeError::Group(GroupError::MemberIdRequired { member_id })) => member_id.to_string(),
            Err(_) => request.member_id,
        };
        Ok(Response::new(JoinGroupResponse { member_id, ..self.reply(joined) }))
    }

    async fn sync_group(&self, request: Request<SyncGroupRequest>) -> RpcResult<SyncGroupResponse> {
        let (caller, request) = split(request);
        self.respond(groups::sync(&caller, request).await)
    }

    async fn heartbeat(&self, request: Request<HeartbeatRequest>) -> RpcResult<HeartbeatResponse> {
        let (caller, request) = split(request);
        let instance = groups::instance(&request.instance_id);
        self.done(caller.heartbeat(&request.group, &request.member_id, instance, request.generation))
    }

    async fn leave_group(&self, request: Request<LeaveGroupRequest>) -> RpcResult<LeaveGroupResponse> {
        let (caller, request) = split(request);
        let member = (&*request.member_id, groups::instance(&request.instance_id));
        self.done(caller.leave_group(&request.group, [member]).and_then(|mut left| left.remove(0)))
    }

    async fn offset_commit(&self, request: Request<OffsetCommitRequest>) -> RpcResult<OffsetCommitResponse> {
        let (caller, request) = split(request);
        self.respond(groups::commit(&caller, request).await)
    }

    async fn offset_fetch(&self, request: Request<OffsetFetchRequest>) -> RpcResult<OffsetFetchResponse> {
        let (caller, request) = split(request);
        self.respond(groups::committed(&caller, request).await)
    }

    async fn list_groups(&self, request: Request<ListGroupsRequest>) -> RpcResult<ListGroupsResponse> {
        self.respond(groups::list(&split(request).0).await)
    }

    async fn describe_group(
        &self,
        request: Request<DescribeGroupRequest>,
    ) -> RpcResult<DescribeGroupResponse> {
        let (caller, DescribeGroupRequest { group }) = split(request);
        let described = self.reply(groups::describe(&caller, &group).await);
        Ok(Response::new(DescribeGroupResponse { group, ..described }))
    }

    async fn delete_group(&self, request: Request<DeleteGroupRequest>) -> RpcResult<AdminResponse> {
        let (caller, request) = split(request);
        self.done(caller.delete_group(&request.group).await)
    }

    async fn delete_offsets(&self, request: Request<DeleteOffsetsRequest>) -> RpcResult<AdminResponse> {
        let (caller, request) = split(request);
        self.done(groups::delete_offsets(&caller, request).await)
    }
}
