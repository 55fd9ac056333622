//! The SDK's service for work queues.

use super::fetch::{DEFAULT_MAX_BYTES, MAX_BYTES};
use super::fetch_body::{self, Placeholder};
use super::login::split;
use super::response::{Respond, RpcResult};
use super::{check_listed, convert};
use crate::error::ServeError;
use crate::net::Remote;
use crate::service::share_admin::ShareGroupDescription;
use crate::service::{Caller, Service, TopicRef};
use crate::share::{Acknowledgements, Delivery, Receive};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use strandline_core::share::{JobAction, Outcome, Receipt};
use strandline_limits::{InFlight, Recipient};
use strandline_metadata::share::{OpenState, SharePosition};
use strandline_record::{LeaderEpoch, Offset};
use strandline_wire::v1::queues_server::Queues;
use strandline_wire::v1::{self, *};
use tokio::time::timeout;
use tonic::{Request, Status, Streaming};

/// Time for a client to send the request of a `Receive`, and to close its half after the response.
const STREAM_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest wait of a `Receive`, whose login is checked only when it begins.
const MAX_WAIT: Duration = Duration::from_secs(30);
/// Maximum records in a response. Their receipts are outside of the budget for responses.
const MAX_RECORDS: u32 = 10_000;

pub struct QueuesFront {
    pub service: Arc<Service>,
}

impl Respond for QueuesFront {
    fn error(&self, error: &ServeError) -> v1::Error {
        convert::redirect(&self.service, error)
    }
}

impl QueuesFront {
    async fn acquire(
        &self,
        caller: &Caller,
        request: ReceiveRequest,
        recipient: Recipient,
    ) -> Result<(ReceiveResponse, Option<InFlight>), ServeError> {
        check_listed(request.partitions.len(), "partitions")?;
        let numbers = BTreeSet::from_iter(request.partitions);
        let partitions =
            numbers.into_iter().map(|number| convert::topic_partition(&request.topic_id, number));
        let max_bytes = if request.max_bytes == 0 { DEFAULT_MAX_BYTES } else { request.max_bytes as usize };
        let receive = Receive {
            group: request.group.into(),
            member: None,
            is_new_session: false,
            takes_turns: false,
            partitions: partitions.collect::<Result<_, _>>()?,
            max_records: request.max_records.min(MAX_RECORDS) as usize,
            max_bytes: max_bytes.min(MAX_BYTES),
            wait: Duration::from_millis(request.max_wait_ms.into()).min(MAX_WAIT),
            lock: request.lock_ms.map(|ms| Duration::from_millis(ms.into())),
            recipient,
        };
        let received = caller.receive(receive).await?;
        let partitions = received.partitions.into_iter().map(|(tp, delivery)| ReceivedPartition {
            partition: tp.partition.0,
            ..self.reply(delivery.map(delivered))
        });
        let lock_ms = u32::try_from(received.lock.as_millis()).unwrap_or(u32::MAX);
        Ok((
            ReceiveResponse { error: None, partitions: partitions.collect(), lock_ms },
            received.memory.send(),
        ))
    }
}

impl Queues for QueuesFront {
    type ReceiveStream = Placeholder<ReceiveResponse>;

    async fn receive(&self, request: Request<Streaming<ReceiveRequest>>) -> RpcResult<Self::ReceiveStream> {
        let connection = request.extensions().get::<Remote>().map(|remote| remote.disconnect.clone());
        let (caller, mut requests) = split(request);
        let request = timeout(STREAM_TIMEOUT, requests.message()).await.unwrap_or(Ok(None))?;
        let request = request.ok_or_else(|| Status::invalid_argument("the stream has no request"))?;
        let waits = request.max_wait_ms > 0;
        let recipient = Recipient::new(connection.unwrap_or_default());
        recipient.set_client(caller.name());
        let acquired = tokio::select! {
            biased;
            _ = requests.message(), if waits => Ok(Default::default()),
            acquired = self.acquire(&caller, request, recipient) => acquired,
        };
        let (response, memory) = acquired.unwrap_or_else(|error| (self.reply(Err(error)), None));
        // Ending before the client would reset the stream, and HTTP/2 closes a connection with many resets.
        let closed = async move { drop(timeout(STREAM_TIMEOUT, requests.message()).await) };
        Ok(fetch_body::respond_once(response, memory, closed))
    }

    async fn acknowledge(&self, request: Request<AcknowledgeRequest>) -> RpcResult<AcknowledgeResponse> {
        let (caller, request) = split(request);
        let saved = async {
            check_listed(request.acknowledgements.len(), "acknowledgements")?;
            let tp = convert::topic_partition(&request.topic_id, request.partition)?;
            let outcomes = request.acknowledgements.into_iter().map(outcome).collect::<Result<_, _>>()?;
            let group: Arc<str> = request.group.into();
            let results =
                caller.acknowledge(&group, tp, Acknowledgements::ByReceipt(outcomes)).await?.saved().await?;
            let results = results.into_iter().map(|result| result.err().map(|error| self.error(&error)));
            Ok(AcknowledgeResponse { error: None, results: results.map(Option::unwrap_or_default).collect() })
        };
        self.respond(saved.await)
    }

    async fn settle_job(&self, request: Request<SettleJobRequest>) -> RpcResult<SettleJobResponse> {
        use settle_job_request::Action;
        let (caller, request) = split(request);
        let settled = async {
            let tp = convert::topic_partition(&request.topic_id, request.partition)?;
            let action = match request.action() {
                Action::Unspecified => {
                    return Err(ServeError::InvalidRequest("it names no action".to_owned()));
                }
                Action::Accept => JobAction::Accept,
                Action::Reject => JobAction::Reject(request.reason.as_str().into()),
                Action::Run => JobAction::Run,
            };
            let group: Arc<str> = request.group.as_str().into();
            let offset = Offset(request.offset);
            let before = caller.settle_job(&group, tp, offset, action, request.validate_only).await?;
            Ok(SettleJobResponse { error: None, before: Some(before) })
        };
        self.respond(settled.await)
    }

    async fn list_queues(&self, request: Request<ListQueuesRequest>) -> RpcResult<ListQueuesResponse> {
        self.respond(split(request).0.list_share_groups().await.map(|groups| {
            let queues = groups.into_iter().map(|listed| QueueListing {
                group: listed.group.to_string(),
                members: listed.members as u32,
                topics: listed.topics.iter().map(ToString::to_string).collect(),
            });
            ListQueuesResponse { error: None, queues: queues.collect() }
        }))
    }

    async fn describe_queues(
        &self,
        request: Request<DescribeQueuesRequest>,
    ) -> RpcResult<DescribeQueuesResponse> {
        let (caller, request) = split(request);
        let described = async {
            check_listed(request.groups.len(), "groups")?;
            let groups: Vec<&str> = request.groups.iter().map(String::as_str).collect();
            if BTreeSet::from_iter(&groups).len() < groups.len() {
                return Err(ServeError::InvalidRequest("a request may name each group only once".to_owned()));
            }
            let mut queues = Vec::new();
            for (described, group) in caller.describe_share_groups(&groups).await.into_iter().zip(&groups) {
                queues.push(self.reply(described.map(|described| description(group, described))));
            }
            Ok(DescribeQueuesResponse { error: None, queues })
        };
        self.respond(described.await)
    }

    async fn create_queue(&self, request: Request<CreateQueueRequest>) -> RpcResult<AdminResponse> {
        let (caller, request) = split(request);
        self.done(caller.create_share_group(&request.group, request.defaults).await)
    }

    async fn delete_queue(&self, request: Request<QueueRequest>) -> RpcResult<AdminResponse> {
        let (caller, request) = split(request);
        self.done(caller.delete_share_group(&request.group).await)
    }

    async fn list_group_configs(
        &self,
        request: Request<ListQueuesRequest>,
    ) -> RpcResult<ListGroupConfigsResponse> {
        self.respond(split(request).0.list_group_configs().await.map(|groups| {
            let groups = groups.into_iter().map(|(group, configs)| ConfiguredGroup {
                group: group.to_string(),
                configs: configs.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect(),
            });
            ListGroupConfigsResponse { error: None, groups: groups.collect() }
        }))
    }

    async fn describe_group_configs(
        &self,
        request: Request<QueueRequest>,
    ) -> RpcResult<DescribeGroupConfigsResponse> {
        let (caller, request) = split(request);
        self.respond(caller.group_configs(&request.group).await.map(|mut values| {
            // Clients show these as the settings of a queue, and backups need all that are set.
            values.retain(|value| {
                value.is_set || !value.name.starts_with(strandline_metadata::share::CONSUMER_PREFIX)
            });
            let configs = values.into_iter().map(|value| GroupConfig {
                name: value.name.to_owned(),
                value: value.value,
                is_default: !value.is_set,
                documentation: value.doc.to_owned(),
            });
            DescribeGroupConfigsResponse { error: None, configs: configs.collect() }
        }))
    }

    async fn alter_group_configs(
        &self,
        request: Request<AlterGroupConfigsRequest>,
    ) -> RpcResult<AdminResponse> {
        let (caller, AlterGroupConfigsRequest { group, set, unset }) = split(request);
        self.done(caller.alter_group_configs(&group, set, unset, false).await)
    }

    async fn reset_queue(&self, request: Request<ResetQueueRequest>) -> RpcResult<AdminResponse> {
        let (caller, request) = split(request);
        let reset = async {
            check_listed(request.offsets.len(), "partitions")?;
            let change = caller.begin_share_reset(&request.group).await?;
            let mut offsets = Vec::new();
            for wanted in &request.offsets {
                let tp = change.partition(change.topic(TopicRef::Name(&wanted.topic))?, wanted.partition)?;
                offsets.push((tp, Offset(wanted.offset)));
            }
            change.reset(offsets).await
        };
        self.done(reset.await)
    }

    async fn delete_queue_offsets(
        &self,
        request: Request<DeleteQueueOffsetsRequest>,
    ) -> RpcResult<AdminResponse> {
        let (caller, request) = split(request);
        let deleted = async {
            check_listed(request.topics.len(), "topics")?;
            let change = caller.begin_share_deletion(&request.group).await?;
            let topics: Result<Vec<_>, _> =
                request.topics.iter().map(|name| change.topic(TopicRef::Name(name))).collect();
            change.delete(topics?).await
        };
        self.done(deleted.await)
    }

    async fn export_queue(&self, request: Request<QueueRequest>) -> RpcResult<ExportQueueResponse> {
        let (caller, QueueRequest { group }) = split(request);
        self.respond(caller.export_share_progress(&group).await.map(|(image, partitions)| {
            let mut response = ExportQueueResponse::default();
            for tp in partitions {
                let Some(topic) = image.topics.get(&tp.topic) else { continue };
                let Some(progress) = image.share_progress(&group, tp) else { continue };
                let position = progress.position();
                response.open.push(open_offsets(&position));
                response.partitions.push(QueueProgress {
                    topic: topic.name.to_string(),
                    partition: tp.partition.0,
                    position: position.encode().into(),
                });
            }
            response
        }))
    }

    async fn import_queue(&self, request: Request<ImportQueueRequest>) -> RpcResult<AdminResponse> {
        let (caller, request) = split(request);
        let imported = async {
            check_listed(request.partitions.len(), "partitions")?;
            let change = caller.begin_share_reset(&request.group).await?;
            let mut positions = Vec::new();
            for wanted in &request.partitions {
                let tp = change.partition(change.topic(TopicRef::Name(&wanted.topic))?, wanted.partition)?;
                positions
                    .push((tp, SharePosition::decode(&wanted.position).map_err(ServeError::InvalidRequest)?));
            }
            change.import(positions).await
        };
        self.done(imported.await)
    }
}

fn delivered(delivery: Delivery) -> ReceivedPartition {
    let receipts = delivery.acquired.into_iter().flat_map(|acquired| {
        let receipt = acquired.receipt;
        (acquired.first.0..=acquired.last.0).map(move |offset| v1::Receipt {
            offset,
            reset: receipt.reset,
            leader_epoch: receipt.leader_epoch.0,
            record_epoch: receipt.record_epoch.0,
            serial: receipt.serial,
            deliveries: receipt.deliveries.into(),
        })
    });
    ReceivedPartition { batches: delivery.batches, receipts: receipts.collect(), ..Default::default() }
}

fn outcome(wire: Acknowledgement) -> Result<(Receipt, Outcome), ServeError> {
    let lacks = |what| ServeError::InvalidRequest(format!("an acknowledgement has no valid {what}"));
    let outcome = match wire.outcome() {
        acknowledgement::Outcome::Unspecified => return Err(lacks("outcome")),
        acknowledgement::Outcome::Accept => Outcome::Accept,
        acknowledgement::Outcome::Release => Outcome::Release { delay_ms: wire.delay_ms },
        acknowledgement::Outcome::Reject => Outcome::Reject { reason: wire.reason.into() },
        acknowledgement::Outcome::Renew => Outcome::Renew,
        acknowledgement::Outcome::Return => Outcome::Return,
    };
    let receipt = wire.receipt.filter(|receipt| (0..i64::MAX).contains(&receipt.offset));
    let receipt = receipt.ok_or_else(|| lacks("receipt"))?;
    let receipt = Receipt {
        offset: Offset(receipt.offset),
        reset: receipt.reset,
        leader_epoch: LeaderEpoch(receipt.leader_epoch),
        record_epoch: LeaderEpoch(receipt.record_epoch),
        serial: receipt.serial,
        deliveries: receipt.deliveries.try_into().map_err(|_| lacks("receipt"))?,
    };
    Ok((receipt, outcome))
}

fn description(group: &str, described: ShareGroupDescription) -> QueueDescription {
    let members = described.image.share_group(group).into_iter().flat_map(|group| &group.members);
    let members = members.map(|(id, member)| QueueMember {
        member_id: id.to_string(),
        client_id: member.client_id.to_string(),
        client_host: member.client_host.to_string(),
        topics: member.topics.iter().map(ToString::to_string).collect(),
    });
    let partitions = described.partitions.into_iter().map(|described| QueuePartition {
        topic: described.topic.to_string(),
        partition: described.partition.partition.0,
        leader: described.leader.map(|leader| leader.0),
        start_offset: described.start_offset.0,
        status: described.status,
    });
    QueueDescription {
        error: None,
        members: members.collect(),
        partitions: partitions.collect(),
        dead_jobs: described.dead_jobs,
    }
}

fn open_offsets(position: &SharePosition) -> OpenOffsets {
    let unfinished = position.open.iter().filter(|(_, state)| *state != OpenState::FINISHED_EARLY);
    let (starts, ends) = unfinished.map(|(offsets, _)| (offsets.start.0, offsets.end.0)).unzip();
    OpenOffsets { next: position.cursor.next.0, starts, ends }
}
