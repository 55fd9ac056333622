//! Resets of a group's offsets, as by `strandline group reset`, with the records that are skipped or read again.

use super::usage::partitions;
use crate::app::{AppState, check_topic_name};
use crate::http::access;
use crate::http::extract::{PathParams, WriteRequest};
use crate::http::groups::check_group;
use crate::http::problem::Problem;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use strandline_client::{Isolation, OffsetAndMetadata, OffsetSpec};
use utoipa::ToSchema;

/// Request body for resetting the offsets of a group in one topic.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct ResetRequest {
    topic: String,
    /// All partitions by default.
    partitions: Option<Vec<i32>>,
    to: ResetTarget,
    /// Only shows the new offsets. The group may have members.
    #[serde(default)]
    dry_run: bool,
}

/// The new position: `"earliest"`, `"latest"`, `{"timestamp":MILLISECONDS}` or `{"offset":NUMBER}`.
#[derive(Clone, Copy, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
enum ResetTarget {
    Earliest,
    Latest,
    /// The first record with this timestamp or a later one; the end if there is none.
    Timestamp(i64),
    /// This offset; the nearer end of a partition that does not have it.
    Offset(i64),
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct Reset {
    group: String,
    topic: String,
    dry_run: bool,
    /// Sums of the partitions.
    skipped: i64,
    read_again: i64,
    partitions: Vec<PartitionReset>,
}

#[derive(Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct PartitionReset {
    partition: i32,
    /// The committed offset before the reset. Without one, nothing counts as skipped or read again.
    committed: Option<i64>,
    /// The new offset.
    offset: i64,
    /// Records that the group has not read and will not read.
    skipped: i64,
    /// Records that the group reads a second time.
    read_again: i64,
    /// Records between the new offset and the end.
    lag: i64,
}

impl PartitionReset {
    fn new(partition: i32, committed: Option<i64>, offset: i64, (start, end): (i64, i64)) -> Self {
        // Records outside of the log are neither skipped nor read.
        let next = committed.map_or(offset, |committed| committed.min(end).max(start));
        let (skipped, read_again) = ((offset - next).max(0), (next - offset).max(0));
        PartitionReset { partition, committed, offset, skipped, read_again, lag: (end - offset).max(0) }
    }
}

/// Reset the offsets of a group that has no members
#[utoipa::path(
    post,
    path = "/v1/groups/{group}/reset",
    operation_id = "reset_group",
    tag = "groups",
    params(("group" = String, Path, description = "Name of the group")),
    request_body(content = ResetRequest),
    responses((status = 200, description = "The new offsets, and what they skip or repeat", body = Reset))
)]
pub(super) async fn reset(
    State(app): State<AppState>,
    PathParams(group): PathParams<String>,
    request: WriteRequest,
) -> Result<Json<Reset>, Problem> {
    check_group(&group)?;
    let ResetRequest { topic, partitions: wanted, to, dry_run } = request.json()?;
    let to = match to {
        ResetTarget::Earliest => OffsetSpec::Earliest,
        ResetTarget::Latest => OffsetSpec::Latest,
        ResetTarget::Timestamp(ms @ 0..) => OffsetSpec::Timestamp(ms),
        ResetTarget::Offset(offset @ 0..) => OffsetSpec::Offset(offset),
        _ => return Err(Problem::invalid("a timestamp or an offset must not be negative")),
    };
    check_topic_name(&topic)?;
    access::topic(&topic).await?;
    let admin = app.client.admin();
    let mut chosen = partitions(&admin.describe_topic(&topic).await?);
    if let Some(mut wanted) = wanted {
        if wanted.is_empty() {
            return Err(Problem::invalid("partitions is empty").hint("leave it out for all partitions"));
        }
        if let Some(wrong) = wanted.iter().find(|p| !usize::try_from(**p).is_ok_and(|p| p < chosen.len())) {
            let detail = format!("topic {topic} has no partition {wrong}");
            return Err(Problem::new(StatusCode::NOT_FOUND, "unknown-partition", detail));
        }
        wanted.sort_unstable();
        chosen.retain(|tp| wanted.binary_search(&tp.partition).is_ok());
    }
    let committed = admin.group_offsets(&group).await?;
    // In this order, so that a log that grows has each target between its start and its end.
    let starts = admin.reset_targets(&chosen, OffsetSpec::Earliest).await?;
    let targets = admin.reset_targets(&chosen, to).await?;
    let ends =
        admin.with_isolation(Isolation::Uncommitted).reset_targets(&chosen, OffsetSpec::Latest).await?;
    if !dry_run {
        let commits = targets.iter().map(|(tp, offset)| (tp.clone(), OffsetAndMetadata::new(*offset)));
        admin.set_group_offsets(&group, commits.collect()).await?;
    }
    // The three maps have the same keys.
    let logs = starts.into_values().zip(ends.into_values());
    let rows = targets.iter().zip(logs).map(|((tp, offset), log)| {
        PartitionReset::new(tp.partition, committed.get(tp).map(|at| at.position.offset), *offset, log)
    });
    let partitions: Vec<PartitionReset> = rows.collect();
    Ok(Json(Reset {
        group,
        topic,
        dry_run,
        skipped: partitions.iter().map(|p| p.skipped).sum(),
        read_again: partitions.iter().map(|p| p.read_again).sum(),
        partitions,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_records_in_the_log_count_as_skipped_or_read_again() {
        let counts = |committed, offset| {
            let reset = PartitionReset::new(0, committed, offset, (10, 50));
            (reset.skipped, reset.read_again, reset.lag)
        };
        assert_eq!(counts(Some(20), 50), (30, 0, 0));
        assert_eq!(counts(Some(20), 10), (0, 10, 40));
        assert_eq!(counts(Some(3), 15), (5, 0, 35), "retention has removed offsets 3 to 9");
        assert_eq!(counts(Some(i64::MAX), 45), (0, 5, 5));
        assert_eq!(counts(None, 30), (0, 0, 20));
    }
}
