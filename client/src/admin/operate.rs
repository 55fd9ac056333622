//! Calls of the service `Operations`, which any node serves.

use super::Admin;
use crate::call::{CallFuture, CallResponse, Effect, impl_call_response};
use crate::connection::{Channel, MAX_MESSAGE_BYTES};
use crate::error::Result;
use strandline_wire::v1;
use strandline_wire::v1::operations_client::OperationsClient;

pub(super) type Wire = OperationsClient<Channel>;

impl_call_response!(
    DescribeNodesResponse,
    DescribeBottlenecksResponse,
    MovesResponse,
    DescribeReplicationResponse,
    ListMovesResponse,
    PreviewResponse,
    CancelMovesResponse,
    DescribeElectionResponse,
    AcceptLossResponse,
    DrainProgressResponse,
    ListSettingsResponse,
);

impl Admin {
    /// Makes a call to one node after another until one responds, for at most the operation time-out. Nodes of
    /// a release without the service are passed over.
    pub(super) async fn operate<T: CallResponse>(
        &self,
        what: String,
        effect: Effect,
        call: impl Fn(Wire) -> CallFuture<T> + Sync,
    ) -> Result<T> {
        self.operate_at(None, what, effect, call).await
    }

    /// Like [`operate`](Self::operate). The node at `first` is asked before the others.
    pub(super) async fn operate_at<T: CallResponse>(
        &self,
        first: Option<&str>,
        what: String,
        effect: Effect,
        call: impl Fn(Wire) -> CallFuture<T> + Sync,
    ) -> Result<T> {
        let call =
            |channel| call(OperationsClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES));
        self.client.inner.call_service_at(first, what, effect, call).await
    }
}

#[cfg(test)]
mod tests {
    use crate::error::{ErrorCode, ErrorKind};
    use crate::mock::{Broker, Fault};
    use crate::types::TopicPartition;

    #[tokio::test]
    async fn a_node_without_the_service_is_named_as_the_reason() {
        let (broker, _server, client) = Broker::start_old();
        broker.create("t", &[1]);
        let error = client.build().unwrap().admin().moves().await.unwrap_err();
        let text = "broker-1:7070 does not have this operation: it runs an older release";
        assert!(error.to_string().contains(text), "{error}");
        assert_eq!(error.code(), Some(ErrorCode::Rejected));
        assert!(!error.may_have_happened() && !error.is_retriable());
    }

    #[tokio::test]
    async fn a_node_that_refuses_the_login_is_passed_over() {
        let (_broker, _server, client) = Broker::start();
        let admin = client.bootstrap("refusing-1:7070,broker-1:7070").build().unwrap().admin();
        // The nodes are asked in random order.
        for _ in 0..8 {
            admin.cordon(1).await.unwrap();
        }
        let (_broker, _server, client) = Broker::start();
        let admin = client.bootstrap("refusing-1:7070").build().unwrap().admin();
        let error = admin.cordon(1).await.unwrap_err();
        assert_eq!(error.kind(), &ErrorKind::Authentication);
        assert!(error.to_string().contains("refusing-1:7070 refused the credentials"), "{error}");
    }

    #[tokio::test]
    async fn changes_are_repeated_only_if_that_is_harmless() {
        let (broker, _server, client) = Broker::start();
        broker.create("t", &[1]);
        let admin = client.build().unwrap().admin();
        broker.inject("cordon", Fault::Refuse(ErrorCode::OutcomeUnknown));
        admin.cordon(1).await.unwrap();
        broker.inject("elect", Fault::Refuse(ErrorCode::OutcomeUnknown));
        let partition = TopicPartition::new("t", 0);
        let error = admin.elect_unclean(&partition, None).await.unwrap_err();
        assert!(error.may_have_happened(), "{error}");
        broker.inject("elect", Fault::Refuse(ErrorCode::ClusterNotReady));
        admin.elect_unclean(&partition, None).await.unwrap();
        assert_eq!(broker.state.lock().calls, ["cordon 1 true", "elect t-0"]);
        // The first attempt may have raised the version. A question about it changes nothing.
        for (may_have_happened, dry_run) in [(true, false), (false, true)] {
            broker.inject("upgrade", Fault::Refuse(ErrorCode::OutcomeUnknown));
            broker.inject("upgrade", Fault::Refuse(ErrorCode::Rejected));
            let asked = if dry_run { admin.metadata_versions().await } else { admin.upgrade().await };
            assert_eq!(asked.unwrap_err().may_have_happened(), may_have_happened);
        }
    }
}
