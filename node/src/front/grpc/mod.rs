//! The SDK's gRPC service: decodes requests, calls the broker, encodes responses. Errors are part of the
//! response, as `Error`, so that a client always learns whether it may retry and whether the operation may
//! have happened.

mod access;
mod body;
mod convert;
mod fetch;
mod groups;
mod login;
mod metadata;
mod operations;
mod produce;
mod registry;
mod restore;
mod rules;
mod stream_rights;

pub use access::AccessFront;
pub use login::FrontLayer;
pub use operations::OperationsFront;
pub use registry::RegistryFront;

use crate::access::Resource;
use crate::access::quota::Traffic;
use crate::config::{ValueSource, topic_values};
use crate::context::Context;
use crate::controller::{Controller, NewTopic};
use crate::error::ServeError;
use crate::group::Groups;
use crate::partition::broker::Broker;
use futures::Stream;
use login::Caller;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use strandline_metadata::{AclOperation, Command, Election, Rejection, configs};
use strandline_raft::MetadataVersions;
use strandline_record::{BrokerId, Offset, PartitionId, TopicPartition};
use strandline_wire::v1::strandline_server::Strandline;
use strandline_wire::v1::{self, *};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

pub struct GrpcFront {
    pub broker: Arc<Broker>,
    pub groups: Arc<Groups>,
    pub controller: Arc<Controller>,
}

/// Time for the metadata leader to confirm the answer to a question about the cluster's state.
const CONFIRM_DEADLINE: Duration = Duration::from_secs(1);
/// Time for a new metadata version to be committed.
const UPGRADE_DEADLINE: Duration = Duration::from_secs(5);
/// Maximum topics or partitions that a request may name, and topics in a response.
const MAX_LISTED: usize = 100_000;

type Answer<T> = Result<Response<T>, Status>;
type Out<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

impl GrpcFront {
    fn context(&self) -> &Arc<Context> {
        self.broker.context()
    }

    fn error(&self, error: &ServeError) -> Option<v1::Error> {
        Some(convert::error(self.context(), error))
    }

    /// Makes the cluster use the newest metadata version that every member supports. From then on no member can
    /// return to an older build. Returns the versions from before.
    async fn raise_version(&self, dry_run: bool) -> Result<MetadataVersions, ServeError> {
        let versions = self.context().raft.metadata_versions().await;
        // The reason names the member that does not answer or must be upgraded first.
        let versions = versions.map_err(|why| ServeError::Rejected(Rejection::Invalid(why)))?;
        if !dry_run && versions.possible > versions.used {
            let command = Command::SetMetadataVersion { version: versions.possible };
            self.context().metadata.propose(command, UPGRADE_DEADLINE).await?;
            tracing::info!(version = %versions.possible, "the cluster uses a new metadata version");
        }
        Ok(versions)
    }

    fn admin(&self, result: Result<(), ServeError>) -> Answer<AdminResponse> {
        Ok(Response::new(AdminResponse { error: result.err().and_then(|error| self.error(&error)) }))
    }

    /// Checks the right of the caller's method on the topic with this id. An unknown topic is left to the
    /// method.
    fn may_use(&self, caller: &Caller, topic_id: &[u8]) -> Result<(), ServeError> {
        if !caller.is_limited() {
            return Ok(());
        }
        let id = convert::topic_id_of(topic_id)?;
        match self.context().image().topics.get(&id) {
            Some(topic) => caller.topic(&topic.name),
            None => Ok(()),
        }
    }

    /// Creates missing topics that a producer or consumer names.
    async fn auto_create(&self, caller: &Caller, names: &[String]) {
        let on_cluster = caller.sees(AclOperation::Create, Resource::Cluster);
        let may_create = |name: &str| match on_cluster {
            true => caller.may_for(AclOperation::Create, Resource::Cluster, &format!("topic {name}")),
            false => caller.may(AclOperation::Create, Resource::Topic(name)),
        };
        for name in names {
            if self.context().image().topic_by_name(name).is_none() && may_create(name).is_ok() {
                let new = NewTopic {
                    name: name.clone(),
                    partitions: None,
                    replication: None,
                    assignments: None,
                    configs: Default::default(),
                    validate_only: false,
                };
                if let Err(error) = self.controller.create_topic(new).await {
                    tracing::debug!(topic = %name, %error, "cannot create the topic on first use");
                }
            }
        }
    }

    /// Brings this node's image up to date. Returns `false` if no majority confirms it in time.
    async fn is_current(&self) -> bool {
        let confirmed = tokio::time::timeout(CONFIRM_DEADLINE, self.context().metadata.linearize()).await;
        matches!(confirmed, Ok(Ok(())))
    }

    /// Returns an error until this process is registered, because its image may date from before the restart.
    fn not_ready(&self) -> Option<v1::Error> {
        if self.context().broker_epoch().is_none() {
            return self.error(&ServeError::ClusterNotReady("this node is still starting".to_owned()));
        }
        None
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

#[tonic::async_trait]
impl Strandline for GrpcFront {
    type ProduceStream = produce::Responses;
    type FetchStream = ReceiverStream<Result<FetchResponse, Status>>;
    type RemoveNodeStream = Out<RemoveNodeProgress>;

    async fn produce(&self, mut request: Request<Streaming<ProduceRequest>>) -> Answer<Self::ProduceStream> {
        let body = produce::kept_body(&mut request)?;
        let caller = Caller::of(request.extensions());
        Ok(Response::new(produce::serve(self.broker.clone(), caller, body)))
    }

    async fn fetch(&self, request: Request<Streaming<FetchRequest>>) -> Answer<Self::FetchStream> {
        let caller = Caller::of(request.extensions());
        let answers = fetch::serve(self.broker.clone(), caller, request.into_inner());
        Ok(Response::new(ReceiverStream::new(answers)))
    }

    async fn list_offsets(&self, request: Request<ListOffsetsRequest>) -> Answer<ListOffsetsResponse> {
        let caller = Caller::of(request.extensions());
        let request = request.into_inner();
        check_listed(request.partitions.len(), "partitions").map_err(invalid)?;
        let mut partitions = Vec::with_capacity(request.partitions.len());
        for wanted in request.partitions {
            let partition = self
                .may_use(&caller, &wanted.topic_id)
                .and_then(|()| convert::topic_partition(&wanted.topic_id, wanted.partition))
                .and_then(|tp| self.broker.partition_or_error(tp));
            let epoch = convert::epoch_of(wanted.leader_epoch);
            let found = match partition {
                Ok(partition) => partition.list_offset(wanted.timestamp_ms, epoch).await,
                Err(error) => Err(error),
            };
            let blank = ListOffsetsResult {
                topic_id: wanted.topic_id,
                partition: wanted.partition,
                offset: -1,
                timestamp_ms: -1,
                leader_epoch: -1,
                error: None,
            };
            partitions.push(match found {
                Ok((offset, timestamp_ms, epoch)) => ListOffsetsResult {
                    offset: offset.map_or(-1, Offset::get),
                    timestamp_ms,
                    leader_epoch: epoch.0,
                    ..blank
                },
                Err(error) => ListOffsetsResult { error: self.error(&error), ..blank },
            });
        }
        Ok(Response::new(ListOffsetsResponse { partitions }))
    }

    async fn init_producer_id(
        &self,
        request: Request<InitProducerIdRequest>,
    ) -> Answer<InitProducerIdResponse> {
        if let Err(error) = Caller::of(request.extensions()).produce() {
            let error = self.error(&error);
            return Ok(Response::new(InitProducerIdResponse { error, producer_id: -1, producer_epoch: -1 }));
        }
        let request = request.into_inner();
        // A producer whose state was lost gets a new epoch under its id, and after the last epoch a new id
        // (KIP-360).
        if request.producer_id >= 0 && (0..i32::from(i16::MAX) - 1).contains(&request.producer_epoch) {
            return Ok(Response::new(InitProducerIdResponse {
                error: None,
                producer_id: request.producer_id,
                producer_epoch: request.producer_epoch + 1,
            }));
        }
        Ok(Response::new(match self.controller.allocate_producer_ids(1).await {
            Ok(producer_id) => InitProducerIdResponse { error: None, producer_id, producer_epoch: 0 },
            Err(error) => {
                InitProducerIdResponse { error: self.error(&error), producer_id: -1, producer_epoch: -1 }
            }
        }))
    }

    async fn delete_records(&self, request: Request<DeleteRecordsRequest>) -> Answer<DeleteRecordsResponse> {
        let caller = Caller::of(request.extensions());
        let request = request.into_inner();
        let before = (request.before_offset != -1).then_some(Offset(request.before_offset));
        let partition = self
            .may_use(&caller, &request.topic_id)
            .and_then(|()| convert::topic_partition(&request.topic_id, request.partition))
            .and_then(|tp| self.broker.partition_or_error(tp));
        let deleted = async { partition?.delete_records(before).await }.await;
        Ok(Response::new(match deleted {
            Ok(log_start) => DeleteRecordsResponse { error: None, log_start_offset: log_start.0 },
            Err(error) => DeleteRecordsResponse { error: self.error(&error), log_start_offset: -1 },
        }))
    }

    async fn metadata(&self, request: Request<MetadataRequest>) -> Answer<MetadataResponse> {
        let caller = Caller::of(request.extensions());
        let request = request.into_inner();
        check_listed(request.topics.len(), "topics").map_err(invalid)?;
        if request.allow_auto_create && self.context().config.auto_create_topics_enable {
            self.auto_create(&caller, &request.topics).await;
        }
        if self.context().broker_epoch().is_none() {
            // An image from before the restart must not be shown.
            return Err(Status::unavailable("this node is still starting"));
        }
        if request.confirmed && !self.is_current().await {
            return Err(Status::unavailable(
                "no majority has confirmed that this node's metadata is current",
            ));
        }
        let image = self.context().image();
        let mut answer = metadata::metadata(self.context(), &image, &request);
        if caller.is_limited() && request.all_topics {
            answer.topics.retain(|topic| caller.sees_topic(&topic.name));
        } else if caller.is_limited() {
            // The same answer for existing and missing topics, so that it does not tell which exist.
            for topic in &mut answer.topics {
                if let Err(error) = caller.topic(&topic.name) {
                    let name = std::mem::take(&mut topic.name);
                    *topic = TopicInfo { name, error: self.error(&error), ..Default::default() };
                }
            }
        }
        Ok(Response::new(answer))
    }

    async fn create_topic(&self, request: Request<CreateTopicRequest>) -> Answer<CreateTopicResponse> {
        let caller = Caller::of(request.extensions());
        let request = request.into_inner();
        if let Err(error) = caller.topic(&request.name) {
            let error = self.error(&error);
            return Ok(Response::new(CreateTopicResponse { error, ..Default::default() }));
        }
        let new = NewTopic {
            name: request.name,
            partitions: wanted(request.partitions),
            replication: wanted(request.replication_factor),
            assignments: None,
            configs: request.configs.into_iter().collect(),
            validate_only: request.validate_only,
        };
        let created = match request.may_grow {
            true => self.controller.create_growing_topic(new).await,
            false => self.controller.create_topic(new).await,
        };
        Ok(Response::new(match created {
            Ok(created) => CreateTopicResponse {
                error: None,
                topic_id: convert::topic_id_bytes(created.id),
                partitions: created.partitions,
                replication_factor: created.replication,
            },
            Err(error) => CreateTopicResponse { error: self.error(&error), ..Default::default() },
        }))
    }

    async fn delete_topic(&self, request: Request<DeleteTopicRequest>) -> Answer<AdminResponse> {
        let caller = Caller::of(request.extensions());
        let name = request.into_inner().name;
        match caller.topic(&name) {
            Ok(()) => self.admin(self.controller.delete_topic(&name).await),
            Err(error) => self.admin(Err(error)),
        }
    }

    async fn add_partitions(&self, request: Request<AddPartitionsRequest>) -> Answer<AdminResponse> {
        let caller = Caller::of(request.extensions());
        let request = request.into_inner();
        match caller.topic(&request.name) {
            Ok(()) => {
                self.admin(self.controller.add_partitions(&request.name, request.total, None, false).await)
            }
            Err(error) => self.admin(Err(error)),
        }
    }

    async fn alter_topic(&self, request: Request<AlterTopicRequest>) -> Answer<AdminResponse> {
        let caller = Caller::of(request.extensions());
        let request = request.into_inner();
        if let Err(error) = caller.topic(&request.name) {
            return self.admin(Err(error));
        }
        let set = request.set.into_iter().collect();
        self.admin(self.controller.alter_topic(&request.name, set, request.unset, false).await)
    }

    async fn describe_topic_configs(
        &self,
        request: Request<DescribeTopicConfigsRequest>,
    ) -> Answer<DescribeTopicConfigsResponse> {
        let caller = Caller::of(request.extensions());
        let name = request.into_inner().name;
        if let Err(error) = caller.topic(&name) {
            let error = self.error(&error);
            return Ok(Response::new(DescribeTopicConfigsResponse { error, configs: Vec::new() }));
        }
        let image = self.context().image();
        let Some(topic) = image.topic_by_name(&name) else {
            let error = self.error(&ServeError::UnknownTopic(name));
            return Ok(Response::new(DescribeTopicConfigsResponse { error, configs: Vec::new() }));
        };
        let first = TopicPartition { topic: topic.id, partition: PartitionId(0) };
        let replication = image.partition(first).map_or(1, |partition| partition.target_replication());
        let inherited = image.inherited_configs.get(&topic.id);
        let values = topic_values(&topic.configs, inherited, self.context().topic_defaults(), replication);
        // Keys without effect are listed only if the topic sets them.
        let listed = values.into_iter().filter(|value| {
            value.source == ValueSource::Topic || configs::has_effect(value.key.name, &value.value)
        });
        let configs = listed.map(|value| ConfigEntry {
            name: value.key.name.to_owned(),
            value: value.value.to_string(),
            is_default: value.source != ValueSource::Topic,
            documentation: value.documentation().into_owned(),
            r#type: value.key.kind.to_string(),
        });
        Ok(Response::new(DescribeTopicConfigsResponse { error: None, configs: configs.collect() }))
    }

    async fn elect_leader(&self, request: Request<ElectLeaderRequest>) -> Answer<AdminResponse> {
        let request = request.into_inner();
        let kind = if request.unclean { Election::Unclean } else { Election::Preferred };
        match convert::topic_partition(&request.topic_id, request.partition) {
            Ok(tp) => self.admin(self.controller.elect_leader(tp, kind).await),
            Err(error) => self.admin(Err(error)),
        }
    }

    async fn reassign(&self, request: Request<ReassignRequest>) -> Answer<AdminResponse> {
        let request = request.into_inner();
        if let Err(error) = check_listed(request.replicas.len(), "replicas") {
            return self.admin(Err(error));
        }
        let target = (!request.cancel).then(|| request.replicas.iter().copied().map(BrokerId).collect());
        match convert::topic_partition(&request.topic_id, request.partition) {
            Ok(tp) => self.admin(self.controller.reassign(tp, target).await),
            Err(error) => self.admin(Err(error)),
        }
    }

    async fn cluster_status(&self, _: Request<ClusterStatusRequest>) -> Answer<ClusterStatusResponse> {
        // A node without a majority still answers with what it knows, marked as unconfirmed.
        let confirmed = self.is_current().await;
        let image = self.context().image();
        let mut status = metadata::cluster_status(self.context(), &image);
        status.unconfirmed = !confirmed;
        status.error = self.not_ready();
        Ok(Response::new(status))
    }

    async fn remove_node(&self, request: Request<RemoveNodeRequest>) -> Answer<Self::RemoveNodeStream> {
        let id = BrokerId(request.into_inner().id);
        let progress = operations::remove_node(self.controller.clone(), self.context().clone(), id);
        Ok(Response::new(progress))
    }

    async fn transfer_leadership(
        &self,
        request: Request<TransferLeadershipRequest>,
    ) -> Answer<AdminResponse> {
        let to = Some(request.into_inner().to).filter(|to| *to != 0);
        if !self.context().raft.is_leader() {
            let leader = self.context().raft.leader();
            return self.admin(Err(ServeError::NotController(leader.map(|(id, _)| BrokerId(id)))));
        }
        self.admin(self.context().transfer_metadata_leadership(to).await)
    }

    async fn upgrade(&self, request: Request<UpgradeRequest>) -> Answer<UpgradeResponse> {
        Ok(Response::new(match self.raise_version(request.into_inner().dry_run).await {
            Ok(versions) => {
                UpgradeResponse { error: None, used: versions.used.0, possible: versions.possible.0 }
            }
            Err(error) => UpgradeResponse { error: self.error(&error), ..Default::default() },
        }))
    }

    async fn restore_records(
        &self,
        request: Request<RestoreRecordsRequest>,
    ) -> Answer<RestoreRecordsResponse> {
        let caller = Caller::of(request.extensions());
        match self.may_use(&caller, &request.get_ref().topic_id) {
            Ok(()) => {
                caller.paid(Traffic::Produced, produce::MAX_THROTTLE).await;
                caller.count(Traffic::Produced, request.get_ref().batches.len());
                self.restore(request.into_inner()).await
            }
            Err(error) => Ok(Response::new(RestoreRecordsResponse { error: self.error(&error) })),
        }
    }

    async fn describe_quotas(&self, _: Request<DescribeQuotasRequest>) -> Answer<DescribeQuotasResponse> {
        self.list_quotas().await
    }

    async fn alter_quota(&self, request: Request<AlterQuotaRequest>) -> Answer<AdminResponse> {
        self.set_quota(request.into_inner().quota.unwrap_or_default()).await
    }

    async fn find_coordinator(
        &self,
        request: Request<FindCoordinatorRequest>,
    ) -> Answer<FindCoordinatorResponse> {
        match Caller::of(request.extensions()).group(&request.get_ref().group) {
            Ok(()) => self.find_coordinator_of(&request.into_inner().group),
            Err(error) => {
                let error = self.error(&error);
                Ok(Response::new(FindCoordinatorResponse { error, ..Default::default() }))
            }
        }
    }

    async fn join_group(&self, request: Request<JoinGroupRequest>) -> Answer<JoinGroupResponse> {
        match Caller::of(request.extensions()).group(&request.get_ref().group) {
            Ok(()) => self.join(request).await,
            Err(error) => {
                let error = self.error(&error);
                Ok(Response::new(JoinGroupResponse { error, generation: -1, ..Default::default() }))
            }
        }
    }

    async fn sync_group(&self, request: Request<SyncGroupRequest>) -> Answer<SyncGroupResponse> {
        match Caller::of(request.extensions()).group(&request.get_ref().group) {
            Ok(()) => self.sync(request.into_inner()).await,
            Err(error) => {
                Ok(Response::new(SyncGroupResponse { error: self.error(&error), ..Default::default() }))
            }
        }
    }

    async fn heartbeat(&self, request: Request<HeartbeatRequest>) -> Answer<HeartbeatResponse> {
        match Caller::of(request.extensions()).group(&request.get_ref().group) {
            Ok(()) => self.beat(request.into_inner()),
            Err(error) => Ok(Response::new(HeartbeatResponse { error: self.error(&error) })),
        }
    }

    async fn leave_group(&self, request: Request<LeaveGroupRequest>) -> Answer<LeaveGroupResponse> {
        match Caller::of(request.extensions()).group(&request.get_ref().group) {
            Ok(()) => self.leave(request.into_inner()),
            Err(error) => Ok(Response::new(LeaveGroupResponse { error: self.error(&error) })),
        }
    }

    async fn offset_commit(&self, request: Request<OffsetCommitRequest>) -> Answer<OffsetCommitResponse> {
        let caller = Caller::of(request.extensions());
        self.commit(request.into_inner(), &caller).await
    }

    async fn offset_fetch(&self, request: Request<OffsetFetchRequest>) -> Answer<OffsetFetchResponse> {
        let caller = Caller::of(request.extensions());
        self.committed(request.into_inner(), &caller).await
    }

    async fn list_groups(&self, request: Request<ListGroupsRequest>) -> Answer<ListGroupsResponse> {
        self.list(&Caller::of(request.extensions())).await
    }

    async fn describe_group(&self, request: Request<DescribeGroupRequest>) -> Answer<DescribeGroupResponse> {
        let caller = Caller::of(request.extensions());
        self.describe(&request.into_inner().group, &caller).await
    }

    async fn delete_group(&self, request: Request<DeleteGroupRequest>) -> Answer<AdminResponse> {
        let caller = Caller::of(request.extensions());
        let group = request.into_inner().group;
        match caller.group(&group) {
            Ok(()) => self.admin(self.groups.delete(&group).await),
            Err(error) => self.admin(Err(error)),
        }
    }

    async fn delete_offsets(&self, request: Request<DeleteOffsetsRequest>) -> Answer<AdminResponse> {
        let caller = Caller::of(request.extensions());
        let request = request.into_inner();
        let allowed = caller.group(&request.group).and_then(|()| {
            groups::check_partitions(&request.topics)?;
            request.topics.iter().try_for_each(|topic| self.may_use(&caller, &topic.topic_id))
        });
        match allowed.and_then(|()| groups::partitions(&request.topics)) {
            Ok(partitions) => self.admin(self.groups.delete_offsets(&request.group, partitions).await),
            Err(error) => self.admin(Err(error)),
        }
    }
}
