//! The work of Raft's leader in the bucket. It marks deleted tiers, removes their objects after
//! `remote.log.delete.delay.ms`, and writes the bucket's id if a link has created the first tiered topic.

use super::{PROPOSE_DEADLINE, bucket};
use crate::context::Context;
use futures::future::try_join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use strandline_bucket::{Bucket, BucketError, topic_path};
use strandline_metadata::tier::TierCommand;
use strandline_metadata::{Command, Image};
use strandline_record::{PartitionId, TierId, TopicId, TopicPartition};
use tokio::time::Instant;

const PROBLEM: &str = "bucket:controller";
/// Times during the delay that a deleted tier's age is stored. A change of the leader loses at most one step.
const AGE_STEPS: u32 = 24;
const MIN_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(10);
const MAX_AGES_PER_COMMAND: usize = 10_000;
const CONCURRENT_DELETES: usize = 16;

/// For each deleted tier, when this leader first saw it, and its age in milliseconds then.
type FirstSeen = BTreeMap<(TopicId, TierId), (Instant, u64)>;

/// Runs until the node stops.
pub async fn run(context: Arc<Context>) {
    let mut leadership = context.raft.leadership();
    loop {
        let is_leader = leadership.borrow_and_update().is_leader;
        tokio::select! {
            biased;
            () = context.stopping.cancelled() => return,
            Ok(()) = leadership.changed() => context.problems.clear(PROBLEM),
            () = lead(&context), if is_leader => {}
            () = mark_deleted(&context), if is_leader => {}
        }
    }
}

async fn lead(context: &Context) {
    let mut images = context.raft.images();
    let mut seen = FirstSeen::new();
    let step = (context.config.remote_log_delete_delay / AGE_STEPS).max(MIN_PAUSE);
    loop {
        let image = context.image();
        let outcome = if image.tiers.bucket.is_none() && !image.tiers.logs.is_empty() {
            bucket::establish(context, &image, false).await.map_err(|error| error.to_string())
        } else if !image.tiers.deleted.is_empty() {
            expire(context, &image, step, &mut seen).await
        } else {
            drop(image);
            context.problems.clear(PROBLEM);
            images.changed_image().await;
            continue;
        };
        match outcome {
            Ok(()) => context.problems.clear(PROBLEM),
            Err(why) => context.problems.set(PROBLEM, why),
        }
        tokio::time::sleep(step.min(MAX_PAUSE)).await;
    }
}

/// Marks each deleted tier at once, so that a restore from the bucket alone does not take it for a live topic.
async fn mark_deleted(context: &Context) {
    let Ok(bucket) = context.remote.bucket() else { return std::future::pending().await };
    // Without a delay, a mark could arrive after the deletion of its directory.
    if context.config.remote_log_delete_delay.is_zero() {
        return std::future::pending().await;
    }
    let mut images = context.raft.images();
    let mut marked = BTreeSet::<(TopicId, TierId)>::new();
    loop {
        let image = context.image();
        marked.retain(|key| image.tiers.deleted.contains_key(key));
        let next = image.tiers.deleted.keys().find(|key| !marked.contains(*key)).copied();
        let Some((topic, tier)) = next else {
            drop(image);
            images.changed_image().await;
            continue;
        };
        let path =
            context.remote.dir(&image, TopicPartition { topic, partition: PartitionId(0) }, tier).ended();
        if context.remote.verify_id(&image).await.is_ok()
            && bucket.put(&path, Default::default()).await.is_ok()
        {
            marked.insert((topic, tier));
        } else {
            tokio::time::sleep(MAX_PAUSE).await;
        }
    }
}

/// Stores the ages that have grown by `step`, and deletes the tiers that are old enough.
async fn expire(
    context: &Context,
    image: &Image,
    step: Duration,
    seen: &mut FirstSeen,
) -> Result<(), String> {
    let delay_ms = context.config.remote_log_delete_delay.as_millis() as u64;
    seen.retain(|key, _| image.tiers.deleted.contains_key(key));
    let mut ages = Vec::new();
    let mut due = Vec::new();
    for (&(topic, tier), deleted) in &image.tiers.deleted {
        let (since, before_ms) = *seen.entry((topic, tier)).or_insert((Instant::now(), deleted.age_ms));
        let age_ms = before_ms.saturating_add(since.elapsed().as_millis() as u64);
        if age_ms >= delay_ms {
            due.push((topic, tier, &deleted.name));
        } else if age_ms.saturating_sub(deleted.age_ms) >= step.as_millis() as u64 {
            ages.push((topic, tier, age_ms));
        }
    }
    for ages in ages.chunks(MAX_AGES_PER_COMMAND) {
        propose(context, TierCommand::AgeDeletedTiers { ages: ages.to_vec() }).await;
    }
    let mut outcome = Ok(());
    for (topic, tier, name) in due {
        let is_unused = image.tiers.logs.is_empty();
        let cure =
            if is_unused { ". If the bucket is gone, remove remote.log.location from all nodes" } else { "" };
        let failed =
            |why: String| format!("cannot delete the old objects of topic {name} in the bucket: {why}{cure}");
        if is_unused && context.remote.bucket().is_err() {
            tracing::warn!(
                "remote.log.location is not set, so the old objects of topic {name} are not deleted"
            );
        } else if image.tiers.bucket.is_some()
            && let Some(cluster) = image.cluster_id
        {
            // In a wrong bucket the directory would look empty.
            context.remote.verify_id(image).await.map_err(failed)?;
            let bucket = context.remote.bucket().map_err(failed)?;
            if let Err(error) = delete_directory(&**bucket, &topic_path(cluster, topic, tier)).await {
                outcome = Err(failed(error.to_string()));
                continue;
            }
            context.remote.verify_id(image).await.map_err(failed)?;
            tracing::info!("deleted the old objects of topic {name} in the bucket");
        }
        propose(context, TierCommand::ForgetTier { topic, tier }).await;
    }
    outcome
}

/// Deletes a topic's directory, with one listing for each partition.
async fn delete_directory(bucket: &dyn Bucket, topic: &str) -> Result<(), BucketError> {
    for partition in bucket.directories(topic).await? {
        for objects in bucket.list(&format!("{topic}/{partition}")).await?.chunks(CONCURRENT_DELETES) {
            let deletes: Vec<_> = objects.iter().map(|object| bucket.delete(&object.path)).collect();
            try_join_all(deletes).await?;
        }
    }
    Ok(())
}

async fn propose(context: &Context, command: TierCommand) {
    if let Err(error) = context.metadata.propose(Command::Tier(command), PROPOSE_DEADLINE).await {
        tracing::debug!(%error, "cannot change a tombstone; the next pass repeats it");
    }
}
