//! Consumer groups that nobody reads for, whose members do not get on, or that have missed records.

use super::Finding;
use super::examine::{add, count};
use super::kinds::{GROUP_ABANDONED, GROUP_MISSED, GROUP_STUCK};
use crate::admin::Admin;
use crate::error::Result;
use crate::metadata::{Broker, TopicDescription};
use crate::read::{Page, ReadOptions};
use crate::types::{OffsetSpec, TopicPartition};
use futures::StreamExt;
use std::collections::BTreeMap;
use std::time::Duration;
use strandline_wire::shell;

/// Maximum number of groups that are examined, the first ones by name.
const MAX_GROUPS: usize = 500;
/// Number of groups that are asked at the same time.
const CONCURRENCY: usize = 16;
/// Maximum number of next records that are looked at, for groups with members and for those without.
const MAX_READS: usize = 50;
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// Time limit for the ends of the partitions.
const ENDS_TIMEOUT: Duration = Duration::from_secs(2);
/// A group makes no progress if a record has waited for so long, and no offset of its partition was committed
/// meanwhile.
const STUCK_MS: i64 = 5 * 60_000;

/// A group that is behind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct GroupFacts {
    pub name: String,
    pub has_members: bool,
    /// Records between its committed offsets and the ends of the partitions.
    pub lag: i64,
    /// Records after its committed offsets that were deleted.
    pub missed: i64,
    /// The partition with the largest lag of those without a recent commit.
    pub waiting: Option<WaitingPartition>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct WaitingPartition {
    pub partition: TopicPartition,
    pub offset: i64,
    pub committed_at_ms: i64,
    /// Timestamp of the record at the committed offset, if it was read.
    pub record_ms: Option<i64>,
}

pub(super) async fn gather(
    admin: &Admin,
    brokers: &[Broker],
    topics: &[TopicDescription],
    skipped: &parking_lot::Mutex<Vec<String>>,
) -> Result<Vec<GroupFacts>> {
    let groups = admin.list_groups().await?;
    if groups.is_empty() {
        return Ok(Vec::new());
    }
    if groups.len() > MAX_GROUPS {
        skipped
            .lock()
            .push(format!("consumer groups: those after the first {MAX_GROUPS} of {}", groups.len()));
    }
    let logs = admin.log_extents(brokers, topics, ENDS_TIMEOUT).await;
    let wall_ms = admin.client.now_ms();
    let living = groups.into_iter().filter(|group| group.state != "Dead").take(MAX_GROUPS);
    let asked = futures::stream::iter(living).map(|group| async move {
        // A group that was deleted meanwhile has no offsets.
        let offsets = admin.group_offsets(&group.group).await.ok()?;
        Some((group, offsets))
    });
    let responses: Vec<_> = asked.buffered(CONCURRENCY).filter_map(std::future::ready).collect().await;
    let mut behind: Vec<GroupFacts> = Vec::new();
    let mut reads_left = MAX_READS;
    for (group, offsets) in responses {
        let mut facts = GroupFacts {
            name: group.group,
            has_members: group.state != "Empty",
            lag: 0,
            missed: 0,
            waiting: None,
        };
        let mut most = 0;
        let mut is_read = !facts.has_members;
        for (partition, committed) in offsets {
            let Some(log) = logs.get(&partition) else { continue };
            let next = committed.position.offset.max(log.start);
            let lag = log.lag(next);
            facts.missed += log.missed(committed.position.offset);
            facts.lag += lag;
            // Most clients commit the offset after their last record, which is before the marker of its transaction.
            if is_read && lag > 0 {
                is_read = reads_left > 0 && {
                    reads_left -= 1;
                    has_no_record(admin, &partition, next, log.end).await
                };
            }
            if lag > most && committed.commit_time_ms >= 0 && wall_ms - committed.commit_time_ms > STUCK_MS {
                most = lag;
                facts.waiting = Some(WaitingPartition {
                    partition,
                    offset: next,
                    committed_at_ms: committed.commit_time_ms,
                    record_ms: None,
                });
            }
        }
        if is_read {
            facts.lag = 0;
        }
        if facts.lag > 0 || facts.missed > 0 {
            behind.push(facts);
        }
    }
    // In a quiet topic the last commit is old, too, so only the time that a record has waited since counts.
    let suspects = behind.iter_mut().filter(|group| group.has_members).filter_map(|g| g.waiting.as_mut());
    for waiting in suspects.take(MAX_READS) {
        let page = read_one(admin, &waiting.partition, waiting.offset).await;
        waiting.record_ms = page.and_then(|page| Some(page.records.first()?.timestamp_ms));
    }
    Ok(behind)
}

/// Whether only markers and aborted records lie between `next` and the `end` of the log.
async fn has_no_record(admin: &Admin, partition: &TopicPartition, next: i64, end: i64) -> bool {
    // A time lag proves a record without a fetch, which would count as a consumer's traffic.
    let next_offsets = BTreeMap::from([(partition.clone(), next)]);
    let backlogs = Box::pin(admin.backlogs(&next_offsets, READ_TIMEOUT)).await;
    if backlogs.get(partition).is_none_or(|backlog| backlog.lag_ms > Some(0)) {
        return false;
    }
    let page = read_one(admin, partition, next).await;
    page.is_some_and(|page| page.records.is_empty() && page.next_offset >= end)
}

/// Reads the next record at or after an offset; `None` if that fails or takes too long.
async fn read_one(admin: &Admin, partition: &TopicPartition, offset: i64) -> Option<Page> {
    let one = ReadOptions { max_records: 1, max_bytes: 1, max_wait: Duration::ZERO };
    let read = admin.client.read(partition, OffsetSpec::Offset(offset), one);
    tokio::time::timeout(READ_TIMEOUT, read).await.ok()?.ok()
}

pub(super) fn examine(groups: &[GroupFacts], wall_ms: i64) -> Vec<Finding> {
    let examined = groups.iter().filter(|group| group.lag > 0).filter_map(|group| {
        let name = shell::word(&group.name);
        let operand = shell::operand(&group.name);
        if !group.has_members {
            return Some(Finding {
                kind: &GROUP_ABANDONED,
                what: format!("group {name} has no members and is {} records behind", group.lag),
                cure: format!(
                    "Start its consumers. If the group is no longer needed, delete it: `strandline group delete {operand}`"
                ),
                nodes: Vec::new(),
                effect_of: None,
            });
        }
        let waiting = group.waiting.as_ref()?;
        let since = waiting.record_ms?.max(waiting.committed_at_ms);
        let minutes = (wall_ms - since) / 60_000;
        (wall_ms - since > STUCK_MS).then(|| Finding {
            kind: &GROUP_STUCK,
            what: format!(
                "group {name} has members, but has not got past offset {} of {} for {minutes} minutes; it is {} records \
                 behind",
                waiting.offset, waiting.partition, group.lag
            ),
            cure: format!(
                "`strandline group describe {operand}` names the member that reads this partition: read its log. Often it \
                 fails at one record again and again, or waits for another service"
            ),
            nodes: Vec::new(),
            effect_of: None,
        })
    });
    let mut findings: Vec<Finding> = examined.collect();
    for group in groups.iter().filter(|group| group.missed > 0) {
        let records = count(group.missed as usize, "record");
        let what = format!(
            "group {} may have missed up to {records}: retention or a purge has passed its committed offsets",
            shell::word(&group.name)
        );
        let cure = format!(
            "`strandline group describe {}` shows the partitions. If producers use transactions, one offset in a \
             partition is usually just a marker. Otherwise lengthen the retention, or add consumers",
            shell::operand(&group.name)
        );
        add(&mut findings, &GROUP_MISSED, Vec::new(), what, cure);
    }
    findings
}
