//! Queues whose dead letters cannot be written, or whose list of unfinished records is full.

use super::Finding;
use super::examine::{add, count, some};
use super::kinds::{LETTERS_WAIT, QUEUE_BLOCKED};
use crate::admin::Admin;
use crate::error::{ErrorCode, Reason, Result};
use crate::queue::QueueDescription;
use strandline_wire::shell;

/// Maximum number of share groups that are examined, the first ones by name.
const MAX_GROUPS: usize = 500;

pub(super) async fn gather(
    admin: &Admin,
    skipped: &parking_lot::Mutex<Vec<String>>,
) -> Result<Vec<QueueDescription>> {
    let all = match admin.list_queues().await {
        Err(error) if error.reason() == Some(Reason::Unsupported) => return Ok(Vec::new()),
        all => all?,
    };
    if all.len() > MAX_GROUPS {
        skipped.lock().push(format!("queues: those after the first {MAX_GROUPS} of {}", all.len()));
    }
    let groups: Vec<String> = all.into_iter().take(MAX_GROUPS).map(|queue| queue.group).collect();
    let (mut queues, mut failure) = (Vec::new(), None);
    for described in admin.describe_queues(&groups).await? {
        match described {
            Ok(queue) => queues.push(queue),
            Err(error) if error.code() == Some(ErrorCode::GroupNotFound) => {}
            Err(error) => failure = Some(format!("queues: {error}")),
        }
    }
    skipped.lock().extend(failure);
    Ok(queues)
}

pub(super) fn examine(queues: &[QueueDescription]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for queue in queues {
        let (name, operand) = (shell::word(&queue.group), shell::operand(&queue.group));
        let known = || queue.partitions.iter().filter_map(|it| Some((&it.partition, it.status.as_ref()?)));
        if let Some(problem) = known().find_map(|(_, status)| status.letters_problem.as_ref()) {
            let dead = count(known().map(|(_, status)| status.dead as usize).sum(), "dead record");
            let what = format!("group {name} has {dead} without a letter: {problem}");
            let cure = "Remove that cause before retention deletes the records; the letters then follow";
            add(&mut findings, &LETTERS_WAIT, Vec::new(), what, cure);
        }
        let blocked: Vec<String> =
            known().filter_map(|(tp, it)| Some(format!("offset {} of {tp}", it.blocking_offset?))).collect();
        if !blocked.is_empty() {
            let what = format!(
                "group {name} gets no further records, because too many are unfinished from {} on",
                some(&blocked)
            );
            let cure = format!(
                "`strandline queue describe {operand}` shows their states. Read the workers' logs: they \
                 release every record, or fail at one for whose key all others wait"
            );
            add(&mut findings, &QUEUE_BLOCKED, Vec::new(), what, cure);
        }
    }
    findings
}
