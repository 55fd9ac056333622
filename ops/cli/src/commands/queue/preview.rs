//! `--dry-run` of `strandline queue reset` and `delete`.

use crate::exit::{Exit, Failure};
use crate::output::Output;
use serde_json::json;
use std::collections::BTreeMap;
use strandline_client::queue::QueueDescription;
use strandline_client::{Admin, ErrorCode, TopicPartition};
use strandline_metadata::share::{OpenState, SharePosition};

/// Returns the saved progress of a group; none if the group does not exist.
pub async fn positions(
    admin: &Admin,
    group: &str,
) -> Result<BTreeMap<TopicPartition, SharePosition>, Failure> {
    let exported = match admin.export_queue(group).await {
        Err(error) if error.code() == Some(ErrorCode::GroupNotFound) => BTreeMap::new(),
        exported => exported?,
    };
    let decoded = exported.into_iter().map(|(tp, bytes)| SharePosition::decode(&bytes).map(|it| (tp, it)));
    decoded.collect::<Result<_, _>>().map_err(|why| Failure::new(Exit::Failure, why))
}

pub async fn reset(
    admin: &Admin,
    queue: &QueueDescription,
    topic: &str,
    offsets: &BTreeMap<TopicPartition, i64>,
    out: Output,
) -> Result<(), Failure> {
    check_no_members(queue)?;
    let saved = positions(admin, &queue.group).await?;
    let mut documents = Vec::new();
    let mut lines = Vec::new();
    for (tp, &offset) in offsets {
        let (skipped, repeated) = saved.get(tp).map_or((0, 0), |position| effect(position, offset));
        let status = queue.partitions.iter().find(|it| it.partition == *tp).and_then(|it| it.status.as_ref());
        let passes_delayed =
            saved.get(tp).and_then(|it| it.cursor.delayed_from).is_some_and(|it| it.0 < offset);
        let delayed = status.filter(|_| passes_delayed).map_or(0, |status| status.delayed);
        let also = if delayed > 0 { format!(" and up to {delayed} delayed ones") } else { String::new() };
        lines.push(format!(
            "would reset {tp} to offset {offset}: skip {skipped} unfinished records{also}, and deliver up to \
             {repeated} again"
        ));
        documents.push(json!({
            "partition": tp.partition, "offset": offset, "skipped": skipped, "delayed": delayed,
            "repeated": repeated,
        }));
    }
    let document = json!({ "group": queue.group, "topic": topic, "partitions": documents, "dry_run": true });
    out.show(&document, || lines.join("\n"))
}

/// Counts the unfinished offsets below `offset`, and the passed ones from there on.
fn effect(position: &SharePosition, offset: i64) -> (i64, i64) {
    let next = position.cursor.next.0;
    let mut skipped = (offset - next).max(0);
    let mut repeated = (next - offset).max(0);
    for (range, _) in position.open.iter().filter(|(_, state)| *state != OpenState::FINISHED_EARLY) {
        let middle = offset.clamp(range.start.0, range.end.0);
        skipped += middle - range.start.0;
        repeated -= range.end.0 - middle;
    }
    (skipped, repeated)
}

pub fn delete(queue: &QueueDescription, topic: Option<&str>, out: Output) -> Result<(), Failure> {
    check_no_members(queue)?;
    let chosen = queue.partitions.iter().filter(|it| topic.is_none_or(|name| *it.partition.topic == *name));
    let unfinished: Option<u64> = chosen.map(|it| it.status.as_ref().map(|status| status.lag)).sum();
    let group = &queue.group;
    let document = json!({ "group": group, "topic": topic, "unfinished": unfinished, "deleted": false, "dry_run": true });
    out.show(&document, || {
        let part = topic.map(|name| format!("the progress in topic {name} of ")).unwrap_or_default();
        let count = unfinished.map_or_else(|| "an unknown number of".to_owned(), |count| count.to_string());
        format!("would delete {part}group {group}, with {count} unfinished records")
    })
}

fn check_no_members(queue: &QueueDescription) -> Result<(), Failure> {
    if queue.members.is_empty() {
        return Ok(());
    }
    let hint = "stop the members first; `strandline queue describe GROUP` shows them";
    Err(Failure::new(Exit::Refused, format!("group {} has members", queue.group)).hint(hint))
}
