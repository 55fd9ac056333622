//! Queues that have dead jobs, whose dead letters cannot be written, that hold jobs back, or that have lost their topic.

use super::Finding;
use super::examine::{add, count, some};
use super::kinds::{DEAD_JOBS, JOBS_HELD, LETTERS_WAIT, QUEUE_BLOCKED, QUEUE_WITHOUT_TOPIC};
use crate::admin::Admin;
use crate::error::{ErrorCode, Reason, Result};
use crate::queue::{QueueDescription, QueueHold};
use crate::types::TopicPartition;
use std::collections::BTreeMap;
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
    let mut queues = Vec::new();
    let mut failure = None;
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
        let name = shell::word(&queue.group);
        let operand = shell::operand(&queue.group);
        let known = || queue.partitions.iter().filter_map(|it| Some((&it.partition, it.status.as_ref()?)));
        if let Some(problem) = known().find_map(|(_, status)| status.letters_problem.as_ref()) {
            let dead = count(known().map(|(_, status)| status.dead as usize).sum(), "dead record");
            let what = format!("group {name} has {dead} without a letter: {problem}");
            let cure = "Remove that cause before retention deletes the records; the letters then follow";
            add(&mut findings, &LETTERS_WAIT, Vec::new(), what, cure);
        }
        if let Some(dead) = queue.dead_jobs.as_ref().filter(|dead| dead.letters > 0)
            && let Some(topic) = &dead.topic
        {
            let bound = if dead.is_upper_bound { "up to " } else { "" };
            let what = format!("group {name} has {bound}{}", count(dead.count as usize, "dead job"));
            let cure = format!(
                "Their letters in topic {topic} have the reasons. Remove the cause, and send the jobs again: \
                 `strandline queue redrive {operand}`"
            );
            add(&mut findings, &DEAD_JOBS, Vec::new(), what, cure);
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
                 release every record, or fail at one for whose key all others wait. {}",
                settling(&operand)
            );
            add(&mut findings, &QUEUE_BLOCKED, Vec::new(), what, cure);
        }
        let mut by_cause = BTreeMap::<&str, (u64, &TopicPartition, &QueueHold)>::new();
        for (tp, status) in known() {
            for hold in status.holds.iter().filter(|hold| hold.cause != "open-limit") {
                by_cause.entry(hold.cause.as_str()).or_insert((0, tp, hold)).0 += hold.records;
            }
        }
        for (records, tp, hold) in by_cause.into_values() {
            let jobs = count(records as usize, "job");
            let what = format!("group {name} holds back {jobs}; in {tp}, {}", hold.explanation);
            let cure =
                format!("`strandline queue describe {operand}` shows each partition. {}", settling(&operand));
            add(
                &mut findings,
                if hold.is_fault { &QUEUE_BLOCKED } else { &JOBS_HELD },
                Vec::new(),
                what,
                cure,
            );
        }
        if queue.partitions.is_empty() && queue.members.is_empty() {
            let what =
                format!("group {name} reads no topic that this user may see, so no figure shows its jobs");
            let cure =
                format!("If its topic was created again, run `strandline queue create TOPIC {operand}`");
            add(&mut findings, &QUEUE_WITHOUT_TOPIC, Vec::new(), what, cure);
        }
    }
    findings
}

fn settling(group: &str) -> String {
    format!(
        "`strandline queue reject --partition N --offset N TOPIC {group}` ends one job; see also `accept` and `run`"
    )
}
