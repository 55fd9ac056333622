//! Responses with an `error` field. A failed call is an ordinary response, so that a client always learns whether
//! it may retry and whether the operation may have happened.

use crate::error::ServeError;
use strandline_wire::v1::{self, *};
use tonic::{Response, Status};

pub type Answer<T> = Result<Response<T>, Status>;

/// A response, or a part of one, that can report a failure.
pub trait Reply {
    fn failed(error: v1::Error) -> Self;
}

/// Implements [`Reply`]. A failure leaves the other fields at their defaults, except those in braces.
macro_rules! replies {
    ($($reply:ident $({ $($field:ident: $value:expr),* })?,)*) => {$(
        impl Reply for $reply {
            #[allow(clippy::needless_update, reason = "some responses have no other field")]
            fn failed(error: v1::Error) -> Self {
                $reply { error: Some(error), $($($field: $value,)*)? ..Default::default() }
            }
        }
    )*};
}

replies! {
    // Records and topics.
    ProducePartitionResult { base_offset: -1, log_append_time_ms: -1 },
    ListOffsetsResult { offset: -1, timestamp_ms: -1, leader_epoch: -1 },
    InitProducerIdResponse { producer_id: -1, producer_epoch: -1 },
    DeleteRecordsResponse { log_start_offset: -1 },
    RestoreRecordsResponse, TopicInfo, CreateTopicResponse, DescribeTopicConfigsResponse, AdminResponse,
    PreviewResponse,
    // Groups.
    JoinGroupResponse { generation: -1 },
    FindCoordinatorResponse, SyncGroupResponse, HeartbeatResponse, LeaveGroupResponse, OffsetCommitResponse,
    OffsetFetchResponse, ListGroupsResponse, DescribeGroupResponse,
    // Transactions.
    ProducerResponse, TransactionsResponse, AbortTransactionResponse,
    // Queues.
    ReceiveResponse, ReceivedPartition, AcknowledgeResponse, ListQueuesResponse, DescribeQueuesResponse,
    QueueDescription, ListGroupConfigsResponse, DescribeGroupConfigsResponse, ExportQueueResponse,
    SettleJobResponse,
    // Links.
    CheckLinkResponse, MovedTopicsResponse, LinkStatusResponse, VerifyLinkResponse, ListLostResponse,
    LinkRecordsResponse, AddStraysResponse, CompareLinkResponse,
    // The cluster.
    UpgradeResponse, DescribeQuotasResponse, DescribeNodesResponse, MovesResponse, DescribeReplicationResponse,
    ListMovesResponse, CancelMovesResponse, DescribeElectionResponse, DrainProgressResponse, ListSettingsResponse,
    AcceptLossResponse,
    // Users and rules.
    ListUsersResponse, ExportUsersResponse, DeleteUserResponse, ListAclsResponse, RemoveAclsResponse,
    CheckAccessResponse,
}

/// A gRPC service that turns results into responses.
pub trait Answers {
    /// Converts an error, in the wording of this service.
    fn error(&self, error: &ServeError) -> v1::Error;

    fn reply<R: Reply>(&self, result: Result<R, ServeError>) -> R {
        result.unwrap_or_else(|error| R::failed(self.error(&error)))
    }

    fn answer<R: Reply>(&self, result: Result<R, ServeError>) -> Answer<R> {
        Ok(Response::new(self.reply(result)))
    }

    /// Answers with a response that has nothing but the error.
    fn done<R: Reply + Default>(&self, result: Result<(), ServeError>) -> Answer<R> {
        self.answer(result.map(|()| R::default()))
    }
}
