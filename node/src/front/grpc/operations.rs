//! The service `Operations`: replicas, leadership and nodes, for the person who runs the cluster.

use super::login::split;
use super::response::Respond;
use super::{ResponseStream, RpcResult, configs, convert, metadata};
use crate::access::Resource;
use crate::context::Context;
use crate::controller::settings::{Settings, SettingsChange};
use crate::controller::{Controller, Move, removal_cancelled};
use crate::error::ServeError;
use crate::health::report;
use crate::partition::repair;
use crate::service::{Caller, Service};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use strandline_core::controller::shortfall;
use strandline_metadata::{AclOperation, BrokerState, Image, Rejection, Topic, TopicSettings};
use strandline_record::{BrokerId, PartitionId, TopicPartition};
use strandline_wire::health::REPORT_LIST_MAX;
use strandline_wire::peer::ReportRequest;
use strandline_wire::v1::operations_server::Operations;
use strandline_wire::v1::{self, *};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response};

/// Time for a drained node to leave Raft.
const LEAVE_DEADLINE: Duration = Duration::from_secs(60);

pub struct OperationsFront {
    pub service: Arc<Service>,
}

impl Respond for OperationsFront {
    fn error(&self, error: &ServeError) -> v1::Error {
        let mut wire = in_words(self.service.context(), error);
        convert::add_address(&self.service, &mut wire);
        wire
    }
}

impl OperationsFront {
    /// Returns the image, once this process is registered.
    fn image(&self) -> Result<Arc<Image>, ServeError> {
        self.service.ready().map(|()| self.service.context().image())
    }

    async fn newest_image(&self) -> Result<Arc<Image>, ServeError> {
        self.service.ready()?;
        self.service.newest_image().await
    }

    /// Looks up a partition in metadata that is as new as the request.
    async fn partition(&self, topic: &str, partition: i32) -> Result<TopicPartition, ServeError> {
        let image = self.newest_image().await?;
        let found = image.topic_by_name(topic).ok_or_else(|| ServeError::UnknownTopic(topic.to_owned()))?;
        match (0..found.partitions).contains(&partition) {
            true => Ok(TopicPartition { topic: found.id, partition: PartitionId(partition) }),
            false => Err(ServeError::UnknownPartition),
        }
    }

    fn moves(&self, ordered: Result<Vec<Move>, ServeError>) -> RpcResult<MovesResponse> {
        self.respond(
            ordered.map(|moves| MovesResponse { error: None, moves: moves.iter().map(wire_move).collect() }),
        )
    }
}

/// Converts an error for a person: a refusal is a whole sentence and needs no "invalid command" before it.
fn in_words(context: &Context, error: &ServeError) -> v1::Error {
    let wire = convert::error(context, error);
    match error {
        ServeError::InvalidRequest(why) | ServeError::Rejected(Rejection::Invalid(why)) => {
            v1::Error { message: why.clone(), ..wire }
        }
        _ => wire,
    }
}

fn wire_move(change: &Move) -> ReplicaMove {
    let ids = |nodes: &[BrokerId]| nodes.iter().map(|id| id.0).collect();
    ReplicaMove {
        topic: change.topic.to_string(),
        partition: change.tp.partition.0,
        from: ids(&change.from),
        to: ids(&change.to),
    }
}

fn intended(image: &Image, topic: &Topic) -> TopicReplication {
    let partitions = || {
        let partition = |number| TopicPartition { topic: topic.id, partition: PartitionId(number) };
        (0..topic.partitions).map(partition)
    };
    let minimum = |tp: TopicPartition| {
        let counted = image.partition(tp).map_or(1, |partition| image.counted_replicas(tp, partition));
        TopicSettings::agreed(image.metadata_version, &image.agreed_configs(topic), counted)
            .min_insync_replicas as u32
    };
    TopicReplication {
        topic: topic.name.to_string(),
        intended: partitions().map(|tp| image.intended_replicas(tp) as u32).collect(),
        awaited: image.awaited_replicas.get(&topic.id).copied().unwrap_or(0),
        minimums: partitions().map(minimum).collect(),
        pinned: partitions().filter(|tp| image.is_pinned(*tp)).map(|tp| tp.partition.0).collect(),
    }
}

/// Returns the reasons for which the cluster falls short on purpose, with the partitions that the caller may describe.
fn shortfalls(caller: &Caller, image: &Image) -> Vec<Shortfall> {
    let context = caller.context();
    let voters: BTreeSet<BrokerId> = context.raft.voters().into_keys().map(BrokerId).collect();
    let balancing = image.balancing(context.config.auto_balance_enable);
    let suspended = image.brokers.keys().filter(|id| Settings::of(image, **id).is_replacement_suspended());
    let suspended: BTreeSet<BrokerId> = suspended.copied().collect();
    let mut listed = Vec::new();
    for found in shortfall::shortfalls(image, &voters, balancing, &suspended) {
        let visible = found.partitions.iter().filter_map(|tp| {
            let topic = image.topics.get(&tp.topic).filter(|topic| caller.sees_topic(&topic.name))?;
            Some(ShortfallPartition { topic: topic.name.to_string(), partition: tp.partition.0 })
        });
        listed.push(Shortfall {
            reason: found.reason.name().to_owned(),
            nodes: found.nodes.iter().map(|id| id.0).collect(),
            partitions: visible.take(REPORT_LIST_MAX).collect(),
            partition_count: found.partitions.len() as u32,
            concerns_voters: found.concerns_voters,
        });
    }
    listed
}

impl Operations for OperationsFront {
    async fn describe_nodes(
        &self,
        request: Request<DescribeNodesRequest>,
    ) -> RpcResult<DescribeNodesResponse> {
        let (caller, DescribeNodesRequest { figures, shortfalls: wants_shortfalls }) = split(request);
        let image = match self.image() {
            Ok(image) => image,
            Err(error) => return self.respond(Err(error)),
        };
        let context = self.service.context();
        let asked = image.brokers.values().map(|broker| {
            let cordoned = image.cordoned.contains(&broker.id);
            let standby = broker.draining || image.standby.contains(&broker.id);
            let slow = image.slowness(broker.id).filter(|_| !broker.fenced).map(|why| why.to_string());
            let lacks_listener = image.lacking_listener.contains(&broker.id);
            let replacement_suspended = Settings::of(&image, broker.id).is_replacement_suspended();
            let state = image.broker_state(broker.id);
            async move {
                let report = if broker.id == context.id {
                    Ok(report::own(&self.service.broker, figures))
                } else if state == BrokerState::Replaced {
                    // A machine that is gone would delay every status until the deadline.
                    Err("it has been replaced, and is not asked".to_owned())
                } else {
                    let request = ReportRequest { figures, only_bottlenecks: false };
                    report::of_peer(context, broker.id, &broker.endpoints.peer, request).await
                };
                let unreachable = report.as_ref().err().cloned().unwrap_or_default();
                NodeAnswer {
                    node_id: broker.id.0,
                    report: report.ok(),
                    unreachable,
                    cordoned,
                    standby,
                    replacement_suspended,
                    lacks_listener,
                    slow: slow.unwrap_or_default(),
                    state: state.name().to_owned(),
                }
            }
        });
        let nodes = futures::future::join_all(asked).await;
        let shortfalls = if wants_shortfalls { shortfalls(&caller, &image) } else { Vec::new() };
        Ok(Response::new(DescribeNodesResponse { error: None, nodes, shortfalls }))
    }

    async fn describe_bottlenecks(
        &self,
        request: Request<DescribeBottlenecksRequest>,
    ) -> RpcResult<DescribeBottlenecksResponse> {
        let (caller, DescribeBottlenecksRequest { topics, group }) = split(request);
        self.respond(caller.describe_bottlenecks(&topics, group.as_deref()).await)
    }

    async fn set_replication(&self, request: Request<SetReplicationRequest>) -> RpcResult<MovesResponse> {
        let SetReplicationRequest { topic, partition, replicas, dry_run } = request.into_inner();
        self.moves(self.service.controller.set_replication(&topic, partition, replicas, dry_run).await)
    }

    async fn describe_replication(
        &self,
        request: Request<DescribeReplicationRequest>,
    ) -> RpcResult<DescribeReplicationResponse> {
        let (caller, DescribeReplicationRequest { topics: names }) = split(request);
        self.respond(self.image().map(|image| {
            let mut topics: Vec<_> = match names.is_empty() {
                true => image.topics.values().collect(),
                false => metadata::distinct(&names).filter_map(|name| image.topic_by_name(name)).collect(),
            };
            if !caller.sees(AclOperation::Describe, Resource::Cluster) {
                topics.retain(|topic| caller.sees_topic(&topic.name));
            }
            let topics = topics.into_iter().map(|topic| intended(&image, topic)).collect();
            DescribeReplicationResponse { error: None, topics }
        }))
    }

    async fn rebalance(&self, request: Request<RebalanceRequest>) -> RpcResult<MovesResponse> {
        self.moves(self.service.controller.rebalance(request.into_inner().dry_run).await)
    }

    async fn list_moves(&self, request: Request<ListMovesRequest>) -> RpcResult<ListMovesResponse> {
        if let Err(error) = self.service.ready() {
            return self.respond(Err(error));
        }
        let moves = self.service.controller.moves().await.into_iter().map(|progress| MoveProgress {
            r#move: Some(wire_move(&progress.change)),
            copying: progress.copying,
            bytes_left: progress.bytes_left,
            rule: progress.rule.to_owned(),
        });
        let context = self.service.context();
        let balancing = context.image().balancing(context.config.auto_balance_enable).name().to_owned();
        let moves = moves.collect();
        let (caller, request) = split(request);
        let waits = self.service.controller.waits(request, &|topic| caller.sees_topic(topic)).await;
        self.respond(waits.map(|waits| ListMovesResponse { error: None, moves, balancing, waits }))
    }

    async fn cancel_moves(&self, request: Request<CancelMovesRequest>) -> RpcResult<CancelMovesResponse> {
        let topic = Some(request.into_inner().topic).filter(|topic| !topic.is_empty());
        let cancelled = self.service.controller.cancel_moves(topic.as_deref()).await;
        self.respond(cancelled.map(|count| CancelMovesResponse { error: None, cancelled: count as u32 }))
    }

    async fn elect(&self, request: Request<ElectRequest>) -> RpcResult<AdminResponse> {
        let ElectRequest { topic, partition, to, unclean, empty } = request.into_inner();
        let to = (to != 0).then_some(BrokerId(to));
        let tp = match self.partition(&topic, partition).await {
            Ok(tp) => tp,
            Err(error) => return self.done(Err(error)),
        };
        self.done(match unclean {
            true if empty => self.service.controller.elect_empty(tp, to).await,
            true => self.service.controller.elect_unclean(tp, to).await,
            false => self.service.controller.elect(tp, to).await,
        })
    }

    async fn describe_election(
        &self,
        request: Request<DescribeElectionRequest>,
    ) -> RpcResult<DescribeElectionResponse> {
        let DescribeElectionRequest { topic, partition } = request.into_inner();
        let described = async {
            let choices =
                self.service.controller.unclean_choices(self.partition(&topic, partition).await?).await?;
            let choices = choices.into_iter().map(|choice| UncleanChoice {
                node_id: choice.node.0,
                log_end: choice.log_end.0,
                high_watermark: choice.high_watermark.map(|offset| offset.0),
                best: choice.best,
            });
            Ok(DescribeElectionResponse { error: None, choices: choices.collect() })
        };
        self.respond(described.await)
    }

    async fn accept_loss(&self, request: Request<AcceptLossRequest>) -> RpcResult<AcceptLossResponse> {
        let AcceptLossRequest { topic, partition, dry_run } = request.into_inner();
        self.respond(match self.partition(&topic, partition).await {
            Ok(tp) => repair::accept_loss(self.service.context(), tp, dry_run).await,
            Err(error) => Err(error),
        })
    }

    async fn cordon(&self, request: Request<CordonRequest>) -> RpcResult<AdminResponse> {
        let CordonRequest { node_id, cordoned } = request.into_inner();
        self.done(self.service.controller.cordon(BrokerId(node_id), cordoned).await)
    }

    async fn drain(&self, request: Request<DrainRequest>) -> RpcResult<MovesResponse> {
        let DrainRequest { node_id, leaders_only, undo, dry_run } = request.into_inner();
        let node = BrokerId(node_id);
        self.moves(match undo {
            true => self.service.controller.keep(node).await.map(|()| Vec::new()),
            false => self.service.controller.drain(node, !leaders_only, dry_run).await,
        })
    }

    async fn drain_progress(
        &self,
        request: Request<DrainProgressRequest>,
    ) -> RpcResult<DrainProgressResponse> {
        let node = BrokerId(request.into_inner().node_id);
        // An older image could show a node as empty that has got replicas since.
        if let Err(error) = self.newest_image().await {
            return self.respond(Err(error));
        }
        let progress = self.service.controller.drain_progress(node).await;
        Ok(Response::new(DrainProgressResponse {
            error: None,
            leads: progress.leads as u32,
            replicas_left: progress.replicas_left as u32,
            stuck: progress.stuck as u32,
            orphaned: progress.orphaned as u32,
        }))
    }

    async fn list_settings(&self, _: Request<ListSettingsRequest>) -> RpcResult<ListSettingsResponse> {
        self.respond(self.service.newest_image().await.map(|image| {
            let settings = image.node_configs.iter().flat_map(|(node, values)| {
                values.iter().map(move |(key, value)| NodeSetting {
                    node_id: node.map(|id| id.0),
                    key: key.to_string(),
                    value: value.to_string(),
                })
            });
            ListSettingsResponse { error: None, settings: settings.collect() }
        }))
    }

    async fn alter_settings(&self, request: Request<AlterSettingsRequest>) -> RpcResult<AdminResponse> {
        let (caller, AlterSettingsRequest { node_id, set, unset }) = split(request);
        let change = SettingsChange { node: node_id.map(BrokerId), set, unset, validate_only: false };
        self.done(caller.alter_settings(change).await)
    }

    async fn preview_settings(&self, request: Request<AlterSettingsRequest>) -> RpcResult<PreviewResponse> {
        let (caller, AlterSettingsRequest { node_id, set, unset }) = split(request);
        let change = SettingsChange { node: node_id.map(BrokerId), set, unset, validate_only: true };
        let images = caller.preview_settings(change).await;
        self.respond(images.map(|(before, after)| configs::of_cluster(&caller, [&*before, &after])))
    }

    async fn preview_topic_configs(&self, request: Request<AlterTopicRequest>) -> RpcResult<PreviewResponse> {
        let (caller, AlterTopicRequest { name, set, unset }) = split(request);
        let images = caller.preview_topic(&name, set, unset).await;
        self.respond(images.map(|(before, after)| configs::of_topic(&caller, &name, [&*before, &after])))
    }

    async fn replace_node(&self, request: Request<ReplaceNodeRequest>) -> RpcResult<MovesResponse> {
        let ReplaceNodeRequest { node_id, with, dry_run } = request.into_inner();
        let with = (with != 0 && with != node_id).then_some(BrokerId(with));
        self.moves(self.service.controller.replace(BrokerId(node_id), &[], with, dry_run).await)
    }
}

/// Moves all replicas off a node and removes it, and reports the progress. The work continues when the client
/// has left, until it is done or the node is kept after all.
pub fn remove_node(
    controller: Arc<Controller>,
    context: Arc<Context>,
    id: BrokerId,
) -> ResponseStream<RemoveNodeProgress> {
    let (client, progress) = mpsc::channel(4);
    crate::env::spawn(async move {
        let stopping = context.stopping.clone();
        tokio::select! {
            biased;
            () = stopping.cancelled() => {}
            () = remove(&controller, &context, id, &client) => {}
        }
    });
    Box::pin(ReceiverStream::new(progress))
}

async fn remove(
    controller: &Controller,
    context: &Arc<Context>,
    id: BrokerId,
    client: &mpsc::Sender<Result<RemoveNodeProgress, tonic::Status>>,
) {
    let say = async |step: &str, left: usize, done: bool, error: Option<ServeError>| {
        let error = error.map(|error| in_words(context, &error));
        let step = RemoveNodeProgress { error, step: step.to_owned(), replicas_left: left as u32, done };
        // The client may have left.
        let _ = client.send(Ok(step)).await;
    };
    let begun = match controller.check_removal(id).await {
        Ok(()) => controller.begin_removal(id).await,
        Err(error) => Err(error),
    };
    if let Err(error) = begun {
        return say("refused", 0, true, Some(error)).await;
    }
    let mut marked = false;
    loop {
        let progress = controller.drain_progress(id).await;
        let draining = context.image().broker(id).is_some_and(|broker| broker.draining);
        marked |= draining;
        if marked && !draining && context.image().broker(id).is_some() {
            return say("cancelled", 0, true, Some(removal_cancelled(id))).await;
        }
        if progress.replicas_left == 0 {
            break;
        }
        say(&controller.removal_step(id).await, progress.replicas_left, false, None).await;
    }
    say("leaving the cluster", 0, false, None).await;
    let error = match tokio::time::timeout(LEAVE_DEADLINE, controller.finish_removal(id)).await {
        Ok(Ok(())) => None,
        Ok(Err(error)) => Some(error),
        Err(_) => {
            let why = "the node did not leave Raft in time; try again";
            Some(ServeError::ClusterNotReady(why.to_owned()))
        }
    };
    say("removed", 0, true, error).await;
}
