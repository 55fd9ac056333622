//! The records that a group skips or reads again when its offsets are moved or deleted.

use super::usage::{FIGURE_TIMEOUT, LogOffsets, Offsets};
use super::{CallerChecks, Preview, plural, records};
use futures::future::BoxFuture;
use serde::Serialize;
use strandline_client::queue::QueueDescription;
use strandline_client::{
    AclResource, Admin, Error, ErrorCode, OffsetAndMetadata, OffsetSpec, TopicPartition,
};
use tokio::time::timeout;
use utoipa::ToSchema;

/// An offset above this is more likely a time, in seconds or milliseconds since 1970.
const LIKE_A_TIME: i64 = 1_000_000_000;

/// New offsets of a group, and their consequences.
#[derive(Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Reset {
    /// Name of the group.
    pub group: String,
    /// Name of the topic; empty if there are several.
    pub topic: String,
    /// True unless the offsets were committed.
    pub dry_run: bool,
    /// Sum of the partitions.
    pub skipped: i64,
    /// Sum of the partitions.
    pub read_again: i64,
    /// Reasons why the effect may differ from the expected one.
    pub notes: Vec<String>,
    /// The partitions that get a new offset.
    pub partitions: Vec<PartitionReset>,
}

/// The new offset of a group in one partition.
#[derive(Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct PartitionReset {
    /// Name of the topic.
    pub topic: String,
    /// Number of the partition.
    pub partition: i32,
    /// The committed offset before the reset. Without one, nothing counts as skipped or read again.
    #[schema(required = true)]
    pub committed: Option<i64>,
    /// The new offset.
    pub offset: i64,
    /// Records that the group has not read and will not read.
    pub skipped: i64,
    /// Records that the group reads a second time.
    pub read_again: i64,
    /// Records between the new offset and the end.
    pub lag: i64,
}

impl PartitionReset {
    fn new(tp: &TopicPartition, committed: Option<i64>, offset: i64, (start, end): (i64, i64)) -> Self {
        // Records outside of the log are neither skipped nor read.
        let [from, to] = [committed.unwrap_or(offset), offset].map(|offset| offset.min(end).max(start));
        let skipped = (to - from).max(0);
        let read_again = (from - to).max(0);
        let lag = (end - to).max(0);
        let topic = tp.topic.to_string();
        let partition = tp.partition;
        PartitionReset { topic, partition, committed, offset, skipped, read_again, lag }
    }
}

impl Reset {
    async fn new(admin: &Admin, group: &str, log: &LogOffsets, targets: &Offsets) -> Result<Reset, Error> {
        let committed = admin.group_offsets(group).await?;
        let mut notes =
            Vec::from_iter(admin.describe_group(group).await.ok().and_then(|it| busy(it.members.len())));
        let mut partitions = Vec::new();
        let mut passed = 0;
        for (tp, offset) in targets {
            let start = log.starts[tp];
            let end = log.ends[tp];
            let committed = committed.get(tp).map(|at| at.position.offset);
            if committed.is_none() {
                passed += (end.min(*offset) - start).max(0);
            }
            if !(start..=end).contains(offset) {
                notes.push(format!(
                    "{tp} has no offset {offset}, so a consumer follows its auto.offset.reset."
                ));
            }
            partitions.push(PartitionReset::new(tp, committed, *offset, (start, end)));
        }
        if passed > 0 {
            let passed = plural(passed, "record");
            notes.push(format!("In partitions without a committed offset, the group starts after {passed}."));
        }
        let only = partitions.first().filter(|first| partitions.iter().all(|p| p.topic == first.topic));
        Ok(Reset {
            group: group.to_owned(),
            topic: only.map(|first| first.topic.clone()).unwrap_or_default(),
            dry_run: true,
            skipped: partitions.iter().map(|p| p.skipped).sum(),
            read_again: partitions.iter().map(|p| p.read_again).sum(),
            notes,
            partitions,
        })
    }

    /// Commits exactly these offsets. Fails if the group has members.
    pub async fn commit(&mut self, admin: &Admin) -> Result<(), Error> {
        let mut offsets = std::collections::BTreeMap::new();
        for p in &self.partitions {
            offsets
                .insert(TopicPartition::new(p.topic.as_str(), p.partition), OffsetAndMetadata::new(p.offset));
        }
        admin.set_group_offsets(&self.group, offsets).await?;
        self.dry_run = false;
        Ok(())
    }
}

fn busy(members: usize) -> Option<String> {
    let members = Some(members as i64).filter(|members| *members > 0)?;
    Some(format!("The group has {}; the change is refused until it has none.", plural(members, "member")))
}

/// Previews a reset of a group to one position in all these partitions.
pub fn reset_group<'a>(
    admin: &'a Admin,
    group: &'a str,
    partitions: &'a [TopicPartition],
    to: OffsetSpec,
) -> BoxFuture<'a, Result<Reset, Error>> {
    Box::pin(async move {
        let (log, targets) = LogOffsets::around(admin, partitions, to).await?;
        let mut reset = Reset::new(admin, group, &log, &targets).await?;
        reset.notes.extend(match to {
            OffsetSpec::Timestamp(_) if targets == log.ends => {
                Some("No record has that time or a later one, so the new position is the end.".to_owned())
            }
            OffsetSpec::Offset(offset @ LIKE_A_TIME..) if log.ends.values().all(|end| *end < offset) => Some(
                format!("{offset} was read as an offset, not as a time, so the new position is the end."),
            ),
            _ => None,
        });
        Ok(reset)
    })
}

/// Previews a commit of these offsets.
pub fn move_group<'a>(
    admin: &'a Admin,
    group: &'a str,
    targets: &'a Offsets,
) -> BoxFuture<'a, Result<Reset, Error>> {
    Box::pin(async move {
        let partitions: Vec<_> = targets.keys().cloned().collect();
        let (log, _) = LogOffsets::around(admin, &partitions, OffsetSpec::Earliest).await?;
        Reset::new(admin, group, &log, targets).await
    })
}

/// Previews the deletion of a group, which may be a share group, as in Kafka. Fails if it does not exist.
pub fn delete_group<'a>(
    admin: &'a Admin,
    checks: CallerChecks,
    group: &'a str,
) -> BoxFuture<'a, Result<Preview, Error>> {
    Box::pin(async move {
        let members = match admin.describe_group(group).await {
            Err(error) if error.code() == Some(ErrorCode::GroupNotFound) => {
                let Ok(queue) = admin.describe_queue(group).await else { return Err(error) };
                return Ok(delete_queue(admin, checks, queue).await);
            }
            described => described?.members.len(),
        };
        let committed = admin.group_offsets(group).await?;
        let count = async {
            let all: Vec<TopicPartition> = committed.keys().cloned().collect();
            let seen = checks.keep_visible(admin, AclResource::Topic, all, |tp| tp.topic.to_string()).await?;
            let (log, _) = LogOffsets::around(admin, &seen, OffsetSpec::Earliest).await.ok()?;
            let mut read = 0;
            let mut unread = 0;
            for tp in &seen {
                let start = log.starts[tp];
                let end = log.ends[tp];
                let next = committed[tp].position.offset.min(end).max(start);
                (read, unread) = (read + next - start, unread + end - next);
            }
            Some((read, unread))
        };
        let (read, unread) = timeout(FIGURE_TIMEOUT, count).await.ok().flatten().unzip();
        let loss = format!(
            "Deletes the group's committed offsets. A consumer that joins later follows its auto.offset.reset: with \
             latest it skips {}, and with earliest it reads {} again.",
            records(unread),
            records(read)
        );
        Ok(Preview {
            records: unread,
            losses: vec![loss],
            notes: Vec::from_iter(busy(members)),
            ..Preview::harmless()
        })
    })
}

async fn delete_queue(admin: &Admin, checks: CallerChecks, queue: QueueDescription) -> Preview {
    let seen = checks
        .keep_visible(admin, AclResource::Topic, queue.partitions, |it| it.partition.topic.to_string())
        .await;
    let unfinished: Option<i64> =
        seen.and_then(|seen| seen.into_iter().map(|it| it.status.map(|status| status.lag as i64)).sum());
    let loss = format!(
        "The group is a queue. Deletes its progress, with {} unfinished. Its settings stay, and a worker that \
         joins later follows share.auto.offset.reset.",
        records(unfinished)
    );
    Preview {
        records: unfinished,
        losses: vec![loss],
        notes: Vec::from_iter(busy(queue.members.len())),
        ..Preview::harmless()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_records_in_the_log_count_as_skipped_or_read_again() {
        let counts = |committed, offset| {
            let reset = PartitionReset::new(&TopicPartition::new("t", 0), committed, offset, (10, 50));
            (reset.skipped, reset.read_again, reset.lag)
        };
        assert_eq!(counts(Some(20), 50), (30, 0, 0));
        assert_eq!(counts(Some(20), 10), (0, 10, 40));
        assert_eq!(counts(Some(3), 15), (5, 0, 35), "retention has removed offsets 3 to 9");
        assert_eq!(counts(Some(i64::MAX), 45), (0, 5, 5));
        assert_eq!(counts(None, 30), (0, 0, 20));
    }
}
