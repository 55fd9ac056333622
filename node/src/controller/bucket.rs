//! The check that all nodes share one bucket, before a topic is tiered.
//!
//! A node writes an object with a random name, all live nodes read it, and Raft agrees on the name. Each attempt
//! has its own name, so a late put replaces nothing, and separate directories never pass for a shared one.

use super::operations::try_out;
use crate::context::Context;
use crate::env::metadata::PROPOSE_DEADLINE;
use crate::error::ServeError;
use futures::future::{BoxFuture, join, join_all};
use std::time::Duration;
use strandline_bucket::{BucketCall, BucketError, id_path};
use strandline_metadata::configs::REMOTE_STORAGE_ENABLE;
use strandline_metadata::tier::TierCommand;
use strandline_metadata::{Command, Image, Rejection};
use strandline_wire::peer::{CheckBucketReply, CheckBucketRequest};
use tokio::time::timeout;
use uuid::Uuid;

/// Time for one request to the bucket, while a client waits.
const BUCKET_DEADLINE: Duration = Duration::from_secs(4);
const PEER_DEADLINE: Duration = Duration::from_secs(5);

/// Checks a command that creates or alters a topic which is or becomes tiered.
pub(super) async fn check_change(
    context: &Context,
    image: &Image,
    command: &Command,
    validate_only: bool,
) -> Result<(), ServeError> {
    if try_out(image, command)?.tiers.logs.size() <= image.tiers.logs.size() {
        return Ok(());
    }
    establish(context, image, validate_only).await
}

/// Makes sure that the cluster has agreed on a bucket that all live nodes read. While no topic is tiered, that
/// may be another one than before. A validation agrees on nothing.
pub(super) fn establish<'a>(
    context: &'a Context,
    image: &'a Image,
    validate_only: bool,
) -> BoxFuture<'a, Result<(), ServeError>> {
    Box::pin(async move {
        let bucket = context.remote.bucket().map_err(|_| {
            // A restore recognizes the first words.
            refusal(format!(
                "remote.log.location is not set on node {}; set it on all nodes, and restart them",
                context.id
            ))
        })?;
        if let Some(agreed) = image.tiers.bucket {
            let read = read_everywhere(context, image, agreed).await;
            if read.is_ok() || !image.tiers.logs.is_empty() {
                return read;
            }
        }
        let id = context.fresh_uuid();
        let path = id_path(image.cluster_id.unwrap_or_default(), id);
        in_time(bucket.put(&path, id.to_string().into())).await.map_err(|error| {
            refusal(format!(
                "node {} cannot write to the bucket: {error}; check its remote.log settings",
                context.id
            ))
        })?;
        let read = read_everywhere(context, image, id).await;
        if read.is_err() || validate_only {
            // An id that stays behind is never used.
            let _ = in_time(bucket.delete(&path)).await;
            return read;
        }
        match context.metadata.propose(Command::Tier(TierCommand::SetBucket { id }), PROPOSE_DEADLINE).await {
            // After a rejection, a concurrent request has passed the same check.
            Ok(_) | Err(ServeError::Rejected(_)) => Ok(()),
            Err(error) => Err(error),
        }
    })
}

async fn read_everywhere(context: &Context, image: &Image, id: Uuid) -> Result<(), ServeError> {
    let asked = image.brokers.values().filter(|broker| !broker.fenced).map(|broker| async move {
        let node = broker.id;
        let request = CheckBucketRequest { id: id.to_string() };
        let ask = async { context.peers.client(node, &broker.endpoints.peer)?.check_bucket(request).await };
        let Ok(Ok(reply)) = timeout(PEER_DEADLINE, ask).await else {
            return Err(ServeError::ClusterNotReady(format!("node {node} did not respond to a check of the bucket")));
        };
        match reply.into_inner().failure {
            None => Ok(()),
            Some(why) => Err(refusal(format!(
                "node {node} cannot use the cluster's bucket: {why}; remote.log.location must name one bucket or \
                 directory that all nodes share"
            ))),
        }
    });
    join_all(asked).await.into_iter().collect()
}

/// Makes the calls of a reader for the node that checks. Leaders report failing puts and deletions, which cost no record.
pub async fn respond(context: &Context, request: &CheckBucketRequest) -> CheckBucketReply {
    let read = async {
        let id = Uuid::parse_str(&request.id).map_err(|error| error.to_string())?;
        let path = id_path(context.image().cluster_id.unwrap_or_default(), id);
        let bucket = context.remote.bucket()?;
        let empty = format!("{path}-trial");
        let (read, listed) = join(in_time(bucket.get_range(&path, 0..1)), in_time(bucket.list(&empty))).await;
        read.map_err(|error| error.to_string())?;
        listed.map_err(|error| format!("{error}; it needs the permission to list objects"))
    };
    CheckBucketReply { failure: read.await.err() }
}

async fn in_time<T>(call: BucketCall<'_, T>) -> Result<T, BucketError> {
    let late = |_| BucketError::Unavailable(format!("no response within {} s", BUCKET_DEADLINE.as_secs()));
    timeout(BUCKET_DEADLINE, call).await.map_err(late)?
}

fn refusal(reason: String) -> ServeError {
    ServeError::Rejected(Rejection::InvalidConfig { key: REMOTE_STORAGE_ENABLE.to_owned(), reason })
}
