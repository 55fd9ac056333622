//! Notification of an application about its partitions.

use super::handle::ConsumerHandle;
use crate::types::TopicPartition;
use async_trait::async_trait;

tokio::task_local! {
    /// The partitions of the running [`RebalanceListener::on_assigned`].
    static NEW_PARTITIONS: Vec<TopicPartition>;
}

/// Tells the listener of new partitions, in which its seeks choose the start.
pub(super) async fn notify_assigned(
    listener: &dyn RebalanceListener,
    consumer: &ConsumerHandle,
    partitions: &[TopicPartition],
) {
    NEW_PARTITIONS.scope(partitions.to_vec(), listener.on_assigned(consumer, partitions)).await;
}

/// Whether the caller is the listener that is being told of this partition. A worker may seek at the same time.
pub(super) fn chooses_start_of(partition: &TopicPartition) -> bool {
    NEW_PARTITIONS.try_with(|partitions| partitions.contains(partition)).unwrap_or(false)
}

/// Callbacks for changes of the partitions that a group assigns to this member. Set with
/// [`ConsumerBuilder::rebalance_listener`](super::ConsumerBuilder::rebalance_listener). All methods have
/// default implementations.
///
/// A rebalance begins only while the application waits for a record, never while it processes one, and continues when
/// the listener returns. If the listener panics, the consumer leaves its group and its stream ends with an error.
///
/// `recv` and `poll` do not return while the listener runs. The application runs beside it only if it drops such a
/// future, as `select!` does, or uses [`acknowledge_records`](super::ConsumerBuilder::acknowledge_records).
///
/// ```
/// use strandline_client::{ConsumerHandle, RebalanceListener, TopicPartition, async_trait};
///
/// struct Log;
///
/// #[async_trait]
/// impl RebalanceListener for Log {
///     async fn on_revoked(&self, consumer: &ConsumerHandle, partitions: &[TopicPartition]) {
///         // Write what is half done, then commit: the next owner begins there.
///         if let Err(error) = consumer.commit().await {
///             eprintln!("commit of {partitions:?}: {error}");
///         }
///     }
/// }
/// ```
#[async_trait]
pub trait RebalanceListener: Send + Sync + 'static {
    /// Called before partitions go to other members. Automatic commits have been made; the listener may still
    /// commit offsets of these partitions. Does nothing by default.
    async fn on_revoked(&self, consumer: &ConsumerHandle, partitions: &[TopicPartition]) {
        let _ = (consumer, partitions);
    }

    /// Called after partitions were assigned, before their first record is handed out. With a cooperative
    /// assignor, `partitions` holds only the new ones, and may be empty. Does nothing by default.
    ///
    /// The listener may seek in them, for example to offsets that the application stores itself. Unacknowledged records
    /// of an earlier assignment before that start then hold back no commit. After a seek to the end or to a timestamp,
    /// none of them does.
    async fn on_assigned(&self, consumer: &ConsumerHandle, partitions: &[TopicPartition]) {
        let _ = (consumer, partitions);
    }

    /// Called when the group has removed this member, or has responded to no heartbeat for the session timeout. Its
    /// partitions may belong to others already, so their offsets can no longer be committed. Calls
    /// [`on_revoked`](Self::on_revoked) by default.
    async fn on_lost(&self, consumer: &ConsumerHandle, partitions: &[TopicPartition]) {
        self.on_revoked(consumer, partitions).await;
    }
}
