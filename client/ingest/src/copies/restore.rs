//! The marker of an unfinished restore. `strandline cluster restore` creates it before the pipeline's topics, and
//! deletes it when they are complete (`ops/backup/src/ingest.rs`). A mirror that is promoted before it has any rules
//! gets the marker too.
//!
//! The marker also stays if the events came from a bucket alone, if the backup was taken during another restore, or
//! if the marker existed before and the backup has no `ingest.events` to compare with. While it exists, gateways do
//! not recreate deleted topics of the pipeline.

use crate::local_topics::LocalTopics;
use parking_lot::Mutex;
use std::time::Duration;
use strandline_client::{Client, Error, ErrorCode};
use tokio::time::Instant;

/// Name of the marker, a topic without records.
const MARKER: &str = "ingest.restoring";
/// Interval at which an open pipeline looks for the marker. A restore waits for several of these.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// Time for which the cluster is not asked again after a refusal, which is in its audit log.
const RETRY_REFUSED: Duration = Duration::from_secs(600);

/// Why the pipeline waits while the marker exists.
pub(crate) const UNFINISHED: &str = "a restore or a mirror has not completed the ingest topics; if none is \
    running, restore the rest, or accept the topics as they are with `strandline topic delete ingest.restoring`";

/// Looks for the marker.
pub(crate) struct RestoreMarker {
    client: Client,
    refused_at: Mutex<Option<Instant>>,
}

impl RestoreMarker {
    pub(crate) fn new(client: Client) -> Self {
        RestoreMarker { client, refused_at: Mutex::default() }
    }

    /// Whether a restore is unfinished. A user who may not describe the marker sees none.
    pub(crate) async fn exists(&self) -> Result<bool, Error> {
        if self.refused_at.lock().is_some_and(|at| at.elapsed() < RETRY_REFUSED) {
            return Ok(false);
        }
        match self.client.admin().describe_topic(MARKER).await {
            Ok(_) => Ok(true),
            Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => Ok(false),
            Err(error) if error.is_access_denied() => {
                if self.refused_at.lock().replace(Instant::now()).is_none() {
                    tracing::warn!(
                        "this gateway may not describe {MARKER}, so it must not run during a restore"
                    );
                }
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    /// Waits until a restore begins.
    pub(crate) async fn created(&self, local_topics: &LocalTopics) {
        loop {
            local_topics.pause(&[MARKER], LOOK_INTERVAL).await;
            if matches!(self.exists().await, Ok(true)) {
                return;
            }
        }
    }
}
