//! The offsets that a search covers in each partition, and their form in cursors.

use super::{Order, SearchRequest};
use crate::http::consume::IsolationLevel;
use crate::http::problem::Problem;
use axum::http::StatusCode;
use futures::future::join_all;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;
use strandline_client::{Admin, Client, Error, Isolation, OffsetSpec, TopicDescription, TopicPartition};

/// Time for a leader to look up its offsets. The search goes on without the partitions of a silent one.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(4);

/// Offsets by partition; `None` if they could not be looked up yet.
pub(super) type Ranges = BTreeMap<i32, Option<Range<i64>>>;

#[derive(Default)]
pub(super) struct RangeLookup {
    pub(super) ranges: BTreeMap<i32, Range<i64>>,
    /// An empty range at the end of each partition.
    pub(super) ends: Ranges,
    /// Partitions whose offsets are unknown, with the reason.
    pub(super) unavailable: BTreeMap<i32, String>,
    /// Offsets that follow the ranges and cannot be read, because a transaction is open.
    pub(super) held_back: i64,
    /// Offsets that were written after `since`, and are deleted already.
    pub(super) deleted: i64,
}

/// Takes the ranges from the request's cursor, and asks the leaders for those that it lacks.
pub(super) async fn locate(
    client: &Client,
    topic: &TopicDescription,
    request: &SearchRequest,
) -> Result<RangeLookup, Problem> {
    let since = request.since.as_deref().map(|since| parse(topic, since)).transpose()?.unwrap_or_default();
    let wanted = match (&request.cursor, request.partition) {
        (Some(cursor), _) => parse(topic, cursor)?,
        (None, Some(partition)) => Ranges::from([(partition, None)]),
        (None, None) => topic.partitions.iter().map(|found| (found.partition, None)).collect(),
    };
    let mut located = RangeLookup { ends: since.clone(), ..RangeLookup::default() };
    let mut by_leader: BTreeMap<u64, Vec<TopicPartition>> = BTreeMap::new();
    for (partition, range) in wanted {
        let described = usize::try_from(partition).ok().and_then(|index| topic.partitions.get(index));
        if let Some(range) = range {
            located.ranges.insert(partition, range);
        } else if let Some(leader) = described.and_then(|described| described.leader) {
            by_leader.entry(leader).or_default().push(TopicPartition::new(topic.name.clone(), partition));
        } else {
            located.unavailable.insert(partition, "the partition has no leader".to_owned());
        }
    }
    let admin = client.admin();
    let lookups: Vec<_> = by_leader.values().map(|partitions| look_up(&admin, partitions, request)).collect();
    let responses = join_all(lookups).await;
    for (partitions, response) in by_leader.values().zip(responses) {
        match response {
            Err(why) => located.unavailable.extend(partitions.iter().map(|tp| (tp.partition, why.clone()))),
            Ok(found) => {
                for (tp, (range, end, held_back)) in partitions.iter().zip(found) {
                    located.held_back += held_back;
                    let seen = since.get(&tp.partition).and_then(Option::as_ref).map(|seen| seen.end);
                    if let (Some(seen), None) = (seen, request.offset.or(request.timestamp)) {
                        located.deleted += range.start.saturating_sub(seen).max(0);
                    }
                    let seen = seen.unwrap_or(0);
                    located.ranges.insert(tp.partition, range.start.max(seen).min(range.end)..range.end);
                    // A new leader may report a lower end for a moment.
                    located.ends.insert(tp.partition, Some(end.max(seen)..end.max(seen)));
                }
            }
        }
    }
    Ok(located)
}

/// Returns for each partition of one leader: the range to search, the end, and the offsets that are held back.
async fn look_up(
    admin: &Admin,
    partitions: &[TopicPartition],
    request: &SearchRequest,
) -> Result<Vec<(Range<i64>, i64, i64)>, String> {
    // Backwards, the range ends behind the offset or time with which the search begins.
    let step = i64::from(request.order == Order::Newest);
    let at_time = async {
        let Some(time) = request.timestamp else { return Ok(Vec::new()) };
        offsets(admin, partitions, OffsetSpec::Timestamp(time.saturating_add(step))).await
    };
    let high_watermarks = async {
        if matches!(request.isolation, IsolationLevel::Uncommitted) {
            return Ok(Vec::new());
        }
        offsets(&admin.with_isolation(Isolation::Uncommitted), partitions, OffsetSpec::Latest).await
    };
    let all = async {
        // First, so that an end is below its high watermark only because of a transaction.
        let high_watermarks = high_watermarks.await?;
        let starts = offsets(admin, partitions, OffsetSpec::Earliest);
        let found = tokio::try_join!(starts, offsets(admin, partitions, OffsetSpec::Latest), at_time)?;
        Ok::<_, Error>((high_watermarks, found))
    };
    let (high_watermarks, (starts, ends, at_time)) = tokio::time::timeout(LOOKUP_TIMEOUT, all)
        .await
        .map_err(|_| {
            format!("the leader did not respond within {LOOKUP_TIMEOUT:?}, or cannot read its disk or bucket")
        })?
        .map_err(|error| error.message().to_owned())?;
    let ranges = starts.into_iter().zip(ends).enumerate().map(|(index, (start, end))| {
        let end = end.unwrap_or(0);
        let start = start.unwrap_or(0).min(end);
        let of_time = at_time.get(index).map(|found| found.unwrap_or(end));
        let origin = request.offset.map(|offset| offset.saturating_add(step)).or(of_time);
        let range = match (origin.map(|origin| origin.clamp(start, end)), request.order) {
            (None, _) => start..end,
            (Some(origin), Order::Newest) => start..origin,
            (Some(origin), Order::Oldest) => origin..end,
        };
        let high_watermark = high_watermarks.get(index).copied().flatten().unwrap_or(end);
        let held_back = if range.end == end { (high_watermark - end).max(0) } else { 0 };
        (range, end, held_back)
    });
    Ok(ranges.collect())
}

async fn offsets(
    admin: &Admin,
    partitions: &[TopicPartition],
    spec: OffsetSpec,
) -> Result<Vec<Option<i64>>, Error> {
    let wanted: Vec<_> = partitions.iter().map(|tp| (tp.clone(), spec)).collect();
    let found = admin.list_offsets(wanted).await?;
    Ok(partitions.iter().map(|tp| found.get(tp)?.offset).collect())
}

/// Writes ranges as `TOPIC-ID,0:10-25,1:?`.
pub(super) fn token(topic: &TopicDescription, ranges: &Ranges) -> String {
    let entries = ranges.iter().map(|(partition, range)| match range {
        Some(range) => format!(",{partition}:{}-{}", range.start, range.end),
        None => format!(",{partition}:?"),
    });
    std::iter::once(topic.id.0.simple().to_string()).chain(entries).collect()
}

fn parse(topic: &TopicDescription, token: &str) -> Result<Ranges, Problem> {
    let invalid = || Problem::invalid("cursor and since must be those of an earlier response");
    let mut parts = token.split(',');
    let id = parts.next().and_then(|id| uuid::Uuid::try_parse(id).ok()).ok_or_else(invalid)?;
    if id != topic.id.0 {
        let detail = format!("topic {} was deleted and created again since the search began", topic.name);
        return Err(
            Problem::new(StatusCode::CONFLICT, "topic-replaced", detail).hint("begin the search again")
        );
    }
    let entry = |entry: &str| {
        let (partition, range) = entry.split_once(':')?;
        let partition = partition.parse::<i32>().ok()?;
        topic.partitions.get(usize::try_from(partition).ok()?)?;
        if range == "?" {
            return Some((partition, None));
        }
        let (start, end) = range.split_once('-')?;
        let range = start.parse::<i64>().ok()?..end.parse::<i64>().ok()?;
        (range.start <= range.end).then_some((partition, Some(range)))
    };
    parts.map(entry).collect::<Option<Ranges>>().ok_or_else(invalid)
}
