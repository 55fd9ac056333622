//! The cluster's metadata as a node uses it: reads of the image, and proposals. Raft's errors become [`ServeError`]s
//! here.

use crate::error::ServeError;
use std::sync::Arc;
use std::time::Duration;
use strandline_metadata::{Command, Image, Response};
use strandline_raft::{ImageReceiver, ProposeError, RaftHandle};

/// Time for which a proposal is retried when the caller gives no deadline.
pub const PROPOSE_DEADLINE: Duration = Duration::from_secs(10);

/// Handle to the metadata. Cheap to clone.
#[derive(Clone)]
pub struct Metadata(pub RaftHandle);

impl Metadata {
    /// The newest image that this node has applied.
    pub fn image(&self) -> Arc<Image> {
        self.0.image()
    }

    /// Subscribes to changes other than those of offsets and transactions.
    pub fn images(&self) -> ImageReceiver {
        self.0.images()
    }

    /// Proposes a command and waits until it has been applied.
    pub async fn propose(&self, command: Command, deadline: Duration) -> Result<Response, ServeError> {
        outcome(self.0.propose(command, deadline).await)
    }

    /// Proposes a command that may wait up to `linger` for others to share its log entry.
    pub async fn propose_lingering(
        &self,
        command: Command,
        linger: Duration,
    ) -> Result<Response, ServeError> {
        outcome(self.0.propose_lingering(command, PROPOSE_DEADLINE, linger).await)
    }

    /// Proposes a decision of this node's controller, which must not be forwarded to a later leader.
    pub async fn propose_as_leader(
        &self,
        command: Command,
        deadline: Duration,
    ) -> Result<Response, ServeError> {
        outcome(self.0.propose_as_leader(command, deadline).await)
    }

    /// Waits until this node's image contains every metadata change that any node has acknowledged before
    /// this call.
    pub async fn linearize(&self) -> Result<(), ServeError> {
        // Boxed, because callers nest deeply, and the compiler limits the depth of a future's type.
        let read = Box::pin(self.0.ensure_linearizable(PROPOSE_DEADLINE)).await;
        read.map(|_| ()).map_err(|error| ServeError::ClusterNotReady(error.to_string()))
    }

    /// Runs `read`, which calls [`Metadata::linearize`]. Gives up after `patience`, so that callers learn soon of a
    /// missing majority. A majority that is only slow gets up to [`PROPOSE_DEADLINE`].
    pub async fn unless_no_majority<T>(
        &self,
        patience: Duration,
        read: impl Future<Output = T>,
    ) -> Option<T> {
        let mut read = Box::pin(read);
        let began = tokio::time::Instant::now();
        loop {
            let done = tokio::time::timeout(patience, &mut read).await.ok();
            if done.is_some() || !self.0.awaits_slow_majority() || began.elapsed() >= PROPOSE_DEADLINE {
                return done;
            }
        }
    }

    /// Whether [`Metadata::linearize`] succeeds, see [`Metadata::unless_no_majority`].
    pub async fn confirm(&self, patience: Duration) -> bool {
        matches!(self.unless_no_majority(patience, self.linearize()).await, Some(Ok(())))
    }

    /// Waits until this node's image contains everything up to Raft index `index`, so that a client sees its
    /// own change when it asks this node next.
    pub async fn image_at(&self, index: u64, deadline: Duration) -> Result<Arc<Image>, ServeError> {
        let images = self.images();
        tokio::time::timeout(deadline, images.wait_applied(index)).await.map_err(|_| {
            ServeError::ClusterNotReady("this node has not received the latest metadata yet".to_owned())
        })
    }
}

fn outcome(proposed: Result<Response, ProposeError>) -> Result<Response, ServeError> {
    match proposed {
        Ok(Response::Rejected(rejection)) => Err(ServeError::Rejected(rejection)),
        Ok(response) => Ok(response),
        Err(ProposeError::NotSent(why)) => Err(ServeError::ClusterNotReady(why)),
        Err(ProposeError::Unknown(why)) => Err(ServeError::ProposalUnknown(why)),
    }
}
