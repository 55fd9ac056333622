//! The status of a link as JSON. Unknown values are null.

use serde_json::{Value, json};
use std::time::Duration;
use strandline_client::links::{LinkGroup, LinkPartition, LinkStatus, LinkTopic, NameFilter};

pub(super) fn link(status: &LinkStatus) -> Value {
    let settings = &status.settings;
    let counters = &status.counters;
    let filter = |names: &NameFilter| json!({ "include": names.include, "exclude": names.exclude });
    json!({
        "link": settings.name, "kind": settings.kind.to_string(), "bootstrap": settings.bootstrap,
        "cluster_id_there": status.cluster_id_there, "login": status.login, "paused": status.paused,
        "stopped": status.is_stopped(), "records_behind": status.records_behind(),
        "behind_ms": status.behind().map(millis), "listing": status.listing,
        "settings": {
            "topics": filter(&settings.topics), "groups": filter(&settings.groups),
            "bytes_per_second": Some(settings.bytes_per_second).filter(|rate| *rate > 0),
            "since_ms": settings.since_ms, "follow_deletes": settings.follow_deletes,
            "hold_deletes": settings.hold_deletes, "quiet_ms": millis(status.quiet), "fence": status.fence,
            "way_back": status.way_back,
        },
        "bytes_in": counters.bytes_in, "bytes_out": counters.bytes_out, "cut_records": counters.cut_records,
        "missed_records": counters.missed_records, "stray_writes": counters.stray_writes,
        "problems": status.problems, "silent_nodes": status.silent_nodes,
        "topics": status.topics.iter().map(topic).collect::<Value>(),
        "groups": status.groups.iter().map(group).collect::<Value>(),
    })
}

fn topic(topic: &LinkTopic) -> Value {
    json!({
        "topic": topic.name, "state": topic.state.to_string(), "records_behind": topic.records_behind(),
        "behind_ms": topic.behind().map(millis), "stopped": topic.stopped, "note": topic.note,
        "partitions": topic.partitions.iter().map(partition).collect::<Value>(),
    })
}

fn partition(partition: &LinkPartition) -> Value {
    let reported = |offset: i64| partition.leader.map(|_| offset);
    json!({
        "partition": partition.partition, "leader": partition.leader, "log_start": reported(partition.log_start),
        "log_end": reported(partition.log_end), "high_watermark": reported(partition.high_watermark),
        "joined": partition.joined, "end_there": partition.end_there, "safe_offset": partition.safe_offset,
        "records_behind": partition.records_behind, "behind_ms": partition.behind.map(millis),
        "stopped": partition.stopped, "waiting": partition.waiting,
        "verified_offsets": partition.verified_offsets, "opened_at": partition.opened_at,
        "writers_there": partition.writers_there,
    })
}

pub(super) fn group(group: &LinkGroup) -> Value {
    json!({
        "group": group.name, "runs": side(group), "members_here": group.members_here,
        "members_there": group.members_there, "synced_ms_ago": group.synced_ago.map(millis),
        "problem": group.problem,
    })
}

/// The side on which a group runs.
pub(super) fn side(group: &LinkGroup) -> &'static str {
    if group.runs_here { "here" } else { "there" }
}

pub(super) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
