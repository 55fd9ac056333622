//! `strandline queue list` and `describe`. Figures that depend on a silent leader are unknown, not 0.

use super::name::{QueueName, check_reads};
use super::{existing, redrive};
use crate::commands::watch::count;
use crate::exit::Failure;
use crate::output::{Output, human_age, human_ms};
use crate::table::{list, or_dash, table};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use strandline_client::queue::{DeadJobs, GroupConfig, QueueHold, QueueJob, QueueMember, QueuePartition};
use strandline_client::{Admin, shell};
use strandline_operations::queues::{DEAD_LETTER_TOPIC, without_redrives};

const STATES: [&str; 5] = ["available", "locked", "backoff", "delayed", "dying"];
const NO_TOPIC: &str = "the group reads no topic that this user may see. If its topic was deleted and created \
                        again, jobs count from the next worker or `strandline queue create TOPIC GROUP` on";
const DEAD_UNKNOWN: &str = "the number of dead jobs is unknown: a leader does not report it, or this user may not \
                            describe the dead-letter topic";
const ESTIMATE: &str =
    "some figures come from saved progress, as in a mirror; their delayed records are unknown";

pub async fn show_all(admin: &Admin, out: Output) -> Result<(), Failure> {
    let mut queues = admin.list_queues().await?;
    // Scripts read the unsent letters from the entry of `GROUP.redrive`.
    if !out.json {
        queues = without_redrives(queues);
    }
    let groups: Vec<String> = queues.iter().map(|queue| queue.group.clone()).collect();
    let mut documents = Vec::new();
    let mut rows = Vec::new();
    for (queue, described) in queues.into_iter().zip(admin.describe_queues(&groups).await?) {
        let total = described.as_ref().map_or(Value::Null, |described| total(&described.partitions));
        let dead_jobs = described.as_ref().ok().and_then(|described| described.dead_jobs.clone());
        let dead = or_dash(dead_jobs.as_ref().map(dead_cell));
        let partitions = described.map(|described| described.partitions).unwrap_or_default();
        let [available, locked, backoff, delayed, _] = cells(&partitions);
        documents.push(json!({
            "group": queue.group, "topics": queue.topics, "members": queue.members, "total": total,
            "dead_jobs": dead_jobs.as_ref().map(dead_document),
        }));
        rows.push([queue.group, list(queue.topics), available, locked, backoff, delayed, dead]);
    }
    out.show(&documents, || {
        table(["group", "topics", "available", "locked", "backoff", "delayed", "dead"], rows)
    })
}

/// Returns a line for each queue with dead jobs that can be sent again, as far as the user may know.
#[cfg(feature = "ingest")]
pub async fn dead_job_notes(admin: &Admin) -> Vec<String> {
    let queues = admin.list_queues().await.unwrap_or_default();
    let groups: Vec<String> = queues.into_iter().map(|queue| queue.group).collect();
    let mut notes = Vec::new();
    for queue in admin.describe_queues(&groups).await.unwrap_or_default().into_iter().flatten() {
        if let Some(dead) = queue.dead_jobs.filter(|dead| dead.letters > 0) {
            notes.push(dead_note(&queue.group, &dead));
        }
    }
    notes
}

pub async fn show(admin: &Admin, name: &QueueName, out: Output) -> Result<(), Failure> {
    let (topic, group) = name.parts()?;
    let mut queue = existing(admin, group).await?;
    if let Some(topic) = topic {
        check_reads(&queue, topic)?;
        queue.partitions.retain(|it| *it.partition.topic == *topic);
    }
    let configs = match admin.group_configs(group).await {
        Err(error) if error.is_access_denied() => {
            out.remark(&format!("the settings are left out: {error}"));
            Vec::new()
        }
        configs => configs?,
    };
    let mut partitions = Vec::new();
    let mut rows = Vec::new();
    let mut notes = BTreeSet::new();
    let mut jobs = Vec::new();
    let dead_jobs = queue.dead_jobs.as_ref();
    let mut waiting = dead_jobs.filter(|dead| dead.topic.is_some()).map(|dead| dead.letters);
    let letters = configs.iter().find(|it| it.name == DEAD_LETTER_TOPIC).and_then(|it| it.value.as_deref());
    if dead_jobs.is_none()
        && let Some(topic) = letters
    {
        waiting = redrive::count_waiting(admin, group, topic).await;
        if let Some(unsent @ 1..) = waiting {
            notes.insert(format!(
                "dead letters in {topic} that `strandline queue redrive` has not sent: {unsent}"
            ));
        }
    }
    if queue.partitions.is_empty() {
        notes.insert(NO_TOPIC.to_owned());
    }
    for it in &queue.partitions {
        let tp = &it.partition;
        let status = it.status.clone().unwrap_or_default();
        let records = total(std::slice::from_ref(it));
        let [available, locked, backoff, delayed, dying] = cells(std::slice::from_ref(it));
        let topic = tp.topic.to_string();
        let number = tp.partition.to_string();
        let start = it.start_offset.to_string();
        let oldest = or_dash(status.oldest_age_ms.map(human_age));
        rows.push([topic, number, start, available, locked, backoff, delayed, dying, oldest]);
        partitions.push(json!({
            "topic": &*tp.topic, "partition": tp.partition, "leader": it.leader,
            "start_offset": it.start_offset, "records": records, "oldest_age_ms": status.oldest_age_ms,
            "blocking_offset": status.blocking_offset, "letters_problem": status.letters_problem,
            "holds": Value::from_iter(status.holds.iter().map(hold_document)),
            "estimate": status.is_estimate, "jobs": Value::from_iter(status.jobs.iter().map(job_document)),
            "missed": it.status.as_ref().map(|status| status.missed),
        }));
        if status.missed > 0 {
            notes.insert(format!(
                "missed in {tp}: {}, deleted while unfinished",
                count(status.missed as usize, "job")
            ));
        }
        notes.extend(
            status.holds.iter().map(|it| format!("{tp} holds back {}: {}", it.records, it.explanation)),
        );
        notes.extend(status.is_estimate.then(|| ESTIMATE.to_owned()));
        jobs.extend(status.jobs.iter().map(|job| {
            let left = job.remaining_ms.map(|ms| human_ms(ms as f64));
            let member = job.member.as_ref();
            let offset = job.offset.to_string();
            let deliveries = job.deliveries.to_string();
            [tp.to_string(), offset, job_state(job), deliveries, or_dash(left), or_dash(member)]
        }));
        notes.extend(it.status.is_none().then(|| format!("no leader of {tp} responds")));
        notes.extend(status.letters_problem.map(|why| format!("dead letters wait: {why}")));
        let blocked =
            |offset| format!("{tp} is blocked: too many records are unfinished from offset {offset} on");
        notes.extend(status.blocking_offset.map(blocked));
    }
    let member = |it: &QueueMember| {
        json!({
            "member": it.member_id, "client_id": it.client_id, "client_host": it.client_host,
            "topics": it.topics,
        })
    };
    let config = |it: &GroupConfig| json!({ "name": it.name, "value": it.value, "default": it.is_default });
    let document = json!({
        "group": group, "total": total(&queue.partitions), "partitions": partitions,
        "dead_letters": waiting, "dead_jobs": dead_jobs.map(dead_document),
        "members": Value::from_iter(queue.members.iter().map(member)),
        "configs": Value::from_iter(configs.iter().map(config)),
    });
    out.show(&document, || {
        let header =
            ["topic", "partition", "start", "available", "locked", "backoff", "delayed", "dying", "oldest"];
        let mut parts = vec![table(header, rows)];
        parts.push(dead_jobs.map_or_else(|| DEAD_UNKNOWN.to_owned(), |dead| dead_note(group, dead)));
        parts.extend(notes);
        if !jobs.is_empty() {
            parts.push(table(["partition", "offset", "state", "deliveries", "remaining", "member"], jobs));
            parts.push("`strandline queue accept`, `reject` and `run` settle one job".to_owned());
        }
        if !queue.members.is_empty() {
            let row = |it: QueueMember| [it.member_id, it.client_id, it.client_host, list(it.topics)];
            parts.push(table(["member", "client", "host", "topics"], queue.members.into_iter().map(row)));
        }
        let source = |is_default| if is_default { "default" } else { "group" }.to_owned();
        let row = |it: GroupConfig| [it.name, or_dash(it.value), source(it.is_default)];
        parts.push(table(["key", "value", "source"], configs.into_iter().map(row)));
        parts.join("\n\n")
    })
}

fn dead_cell(dead: &DeadJobs) -> String {
    if dead.is_upper_bound { format!("<={}", dead.count) } else { dead.count.to_string() }
}

fn dead_document(dead: &DeadJobs) -> Value {
    json!({ "count": dead.count, "topic": dead.topic, "upper_bound": dead.is_upper_bound })
}

/// Says how many jobs of a group are dead, and how to send them again.
fn dead_note(group: &str, dead: &DeadJobs) -> String {
    let bound = if dead.is_upper_bound { "up to " } else { "" };
    let jobs = count(dead.count as usize, "dead job");
    match &dead.topic {
        None => format!("queue {group} has no dead-letter topic; its present leaders have dropped {jobs}"),
        Some(_) if dead.count == 0 => format!("queue {group} has no dead jobs"),
        Some(topic) => format!(
            "queue {group} has {bound}{jobs}; `strandline queue redrive {}` sends the letters in {topic} again",
            shell::operand(group)
        ),
    }
}

fn hold_document(it: &QueueHold) -> Value {
    json!({
        "cause": it.cause, "records": it.records, "offset": it.offset, "explanation": it.explanation,
        "fault": it.is_fault,
    })
}

pub fn job_document(it: &QueueJob) -> Value {
    json!({
        "offset": it.offset, "state": it.state, "deliveries": it.deliveries, "remaining_ms": it.remaining_ms,
        "member": it.member, "behind_offset": it.behind_offset,
    })
}

pub fn job_state(job: &QueueJob) -> String {
    job.behind_offset.map_or_else(|| job.state.clone(), |first| format!("behind offset {first}"))
}

/// Returns the unfinished records of the partitions by state; null if a leader has not responded.
fn total(partitions: &[QueuePartition]) -> Value {
    let mut sums = [0_u64; 6];
    for partition in partitions {
        let Some(it) = &partition.status else { return Value::Null };
        let counts = [it.available, it.locked, it.backoff, it.delayed, it.dead, it.lag];
        sums.iter_mut().zip(counts).for_each(|(sum, count)| *sum += count);
    }
    let mut total: Value = STATES.into_iter().chain(["lag"]).zip(sums).collect();
    // Scripts read this count under its former name.
    total["dead"] = total["dying"].clone();
    total
}

fn cells(partitions: &[QueuePartition]) -> [String; 5] {
    let is_estimate = partitions.iter().filter_map(|it| it.status.as_ref()).any(|status| status.is_estimate);
    let total = if partitions.is_empty() { Value::Null } else { total(partitions) };
    STATES.map(|state| or_dash(total[state].as_u64().filter(|_| !is_estimate || state != "delayed")))
}
