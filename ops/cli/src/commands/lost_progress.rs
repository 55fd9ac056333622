//! Warnings of commands that consume: records that were skipped, or that the group will read again.

use crate::output::Output;
use std::io::Write as _;
use strandline_client::{ConsumerHandle, ErrorKind, LostProgress};

/// Warns of all records that the consumer has lost since the last call.
pub fn report(consumer: &ConsumerHandle, out: Output) {
    for lost in consumer.take_lost_progress().iter().filter(|lost| !lost.offsets.is_empty()) {
        warn(lost, out);
    }
}

/// Like [`report`], for skipped records only. After `close`, its result says whether a commit is missing.
pub fn report_skipped(consumer: &ConsumerHandle, out: Output) {
    for lost in consumer.take_lost_progress().iter().filter(|lost| is_skipped(lost)) {
        warn(lost, out);
    }
}

fn is_skipped(lost: &LostProgress) -> bool {
    matches!(lost.cause.kind(), ErrorKind::OffsetOutOfRange { .. })
}

fn warn(lost: &LostProgress, out: Output) {
    let text = if out.json {
        let warning = serde_json::json!({
            "warning": lost.to_string(),
            "topic": &*lost.partition.topic,
            "partition": lost.partition.partition,
            "from": lost.offsets.start,
            "to": lost.offsets.end,
            "skipped": is_skipped(lost),
        });
        warning.to_string()
    } else {
        format!("warning: {lost}")
    };
    // A lost warning is no reason for the command to fail.
    let _ = writeln!(std::io::stderr(), "{text}");
}
