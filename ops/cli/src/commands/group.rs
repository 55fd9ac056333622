//! `strandline group`.

use super::bottlenecks::Bottlenecks;
use super::watch::count;
use super::{connect, preview};
use crate::cli::Global;
use crate::exit::{Exit, Failure};
use crate::output::{Output, grouped, human_age, time_of_ms};
use crate::position::{self, ResetTarget};
use crate::table::{facts, or_dash, table};
use futures::StreamExt;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;
use strandline_client::{
    Admin, Backlog, CommittedOffset, ErrorCode, GroupDescription, GroupListing, OffsetSpec, TopicPartition,
    shell,
};
use strandline_operations::preview::{CallerChecks, Reset, delete_group, reset_group, shift_group};

/// Number of groups whose lag is looked up at the same time.
const CONCURRENCY: usize = 16;

const LIST_HINT: &str = "`strandline group list` shows the groups that exist";

/// Show, reset and delete consumer groups
#[derive(Debug, clap::Subcommand)]
pub enum GroupCommand {
    /// List all groups
    #[command(after_help = "Examples:\n    strandline group list\n    strandline group list --lag")]
    List {
        /// Show how far each group is behind, in records and in time, and the records that it has missed
        #[arg(long)]
        lag: bool,
    },
    /// Show the members, committed offsets and lag of a group
    #[command(after_help = "\
Examples:
    strandline group describe billing
    strandline group describe billing --json | jq .total_lag

The lag counts the unread records, and the time lag is the age of the oldest one. Missed records were deleted \
before the group had read them; they count until it commits a later offset. Their number is an upper bound, \
because a deleted offset may have held the marker of a transaction.")]
    Describe {
        /// Name of the group
        group: String,
    },
    /// Set the committed offsets of a group without members
    #[command(
        group = clap::ArgGroup::new("target").args(["to", "by"]).required(true),
        after_help = "\
Examples:
    strandline group reset billing --topic orders --to earliest
    strandline group reset billing --topic orders --to latest --dry-run
    strandline group reset billing --topic orders --partition 3 --to 1042
    strandline group reset billing --topic orders --partition 3 --by 1
    strandline group reset billing --topic orders --by -10
    strandline group reset billing --topic orders --to 2026-01-31T12:00:00Z
    strandline group reset billing --topic orders --to latest --create

--by N counts aborted records too, because consumers with read_uncommitted get them; a note then names the \
offset for read_committed. Without --partition, it is refused if it would skip records in several partitions. \
Above 10 000 in either direction, --by counts offsets, which include markers of transactions and gaps.

An offset outside a partition is replaced by the nearest end of the partition, with a note. Exits with 6 while \
the group has members: stop them first. Exits with 3 if the group does not exist, unless --create is given."
    )]
    Reset {
        /// Name of the group
        group: String,
        /// Topic whose offsets are set
        #[arg(long)]
        topic: String,
        /// Only this partition; may be repeated. All partitions if not given
        #[arg(long = "partition", value_name = "N", value_parser = clap::value_parser!(i32).range(0..))]
        partitions: Vec<i32>,
        #[arg(long, value_name = "WHERE", allow_hyphen_values = true, help = format!("New position: {}", position::HELP))]
        to: Option<ResetTarget>,
        /// Move from the committed offset: N skips N records, and -N reads N again in each partition
        #[arg(long, value_name = "N", allow_negative_numbers = true)]
        by: Option<i64>,
        /// Create the group if it does not exist
        #[arg(long)]
        create: bool,
        /// Only show the new offsets, and the records that would be skipped or read again
        #[arg(long)]
        dry_run: bool,
    },
    /// Delete a group and its committed offsets; it must have no members
    #[command(after_help = "Example:\n    strandline group delete billing")]
    Delete {
        /// Name of the group
        group: String,
        /// Only show the records that a later consumer would skip or read again
        #[arg(long)]
        dry_run: bool,
    },
}

pub async fn run(command: GroupCommand, global: &Global, out: Output) -> Result<(), Failure> {
    let client = connect(global).await?;
    let admin = client.admin();
    match command {
        GroupCommand::List { lag: true } => list_with_lag(&admin, global.timeout, out).await,
        GroupCommand::List { lag: false } => {
            let groups = admin.list_groups().await?;
            let documents: Vec<Value> = groups.iter().map(listing_document).collect();
            out.show(&documents, || {
                let rows = groups.iter().map(|g| [g.group.clone(), g.state.clone(), g.protocol_type.clone()]);
                table(["group", "state", "type"], rows)
            })
        }
        GroupCommand::Describe { group } => {
            let description = existing(&admin, &group, LIST_HINT).await?;
            let progress = progress(&admin, &description, global.timeout).await?;
            if progress.values().any(|partition| partition.committed.is_none() && partition.end > Some(0)) {
                out.remark("note: the lag leaves out partitions in which the group has committed no offset");
            }
            let pending = pending_offsets(&admin, &group).await?;
            let mut document = document(&description, &progress);
            document["pending_offsets"] = pending.iter().map(PendingOffset::document).collect();
            let bottlenecks = Bottlenecks::receive(admin.group_bottlenecks(&description), out).await;
            document["bottlenecks"] = bottlenecks.document();
            let sections = [page(&description, &progress), pending_table(&pending), bottlenecks.section()];
            out.show(&document, || sections.concat())
        }
        GroupCommand::Reset { group, topic, partitions, to, by, create, dry_run } => {
            let to = match by {
                Some(records) => ResetTarget::Shift(records),
                None => to.expect("clap demands --to or --by"),
            };
            if !create {
                existing(&admin, &group, &format!("{LIST_HINT}; --create creates this one")).await?;
            }
            let named = !partitions.is_empty();
            let partitions = chosen_partitions(&admin, &topic, partitions).await?;
            let mut reset = match to {
                ResetTarget::At(spec) => reset_group(&admin, &group, &partitions, spec).await?,
                ResetTarget::Shift(records) => {
                    shift_group(&client, &group, &partitions, named, records).await?
                }
            };
            if !dry_run {
                reset.commit(&admin).await?;
            }
            show_moves(&reset, to, out)
        }
        GroupCommand::Delete { group, dry_run: true } => {
            let names = json!({ "group": group, "deleted": false });
            let deletion = delete_group(&admin, CallerChecks::OWN_USER, &group).await?;
            preview::show(&deletion, &format!("delete group {group}"), names, out)
        }
        GroupCommand::Delete { group, dry_run: false } => {
            admin.delete_group(&group).await?;
            out.show(&json!({ "group": group, "deleted": true }), || format!("deleted group {group}"))
        }
    }
}

fn listing_document(listed: &GroupListing) -> Value {
    json!({ "group": listed.group, "state": listed.state, "protocol_type": listed.protocol_type })
}

async fn list_with_lag(admin: &Admin, timeout: Duration, out: Output) -> Result<(), Failure> {
    let asked = futures::stream::iter(admin.list_groups().await?).map(|listed| async move {
        let totals = match totals_of(admin, &listed.group, timeout).await {
            Ok(totals) => totals,
            Err(failure) => {
                out.remark(&format!("a lag is unknown: {}", failure.message));
                Totals::default()
            }
        };
        (listed, totals)
    });
    let groups: Vec<_> = asked.buffered(CONCURRENCY).collect().await;
    let mut documents = Vec::new();
    let mut rows = Vec::new();
    for (listed, totals) in groups {
        let mut document = listing_document(&listed);
        totals.add_to(&mut document);
        documents.push(document);
        let time_lag = or_dash(totals.lag_ms.map(human_age));
        rows.push([listed.group, listed.state, or_dash(totals.lag), missed_text(totals.missed), time_lag]);
    }
    out.show(&documents, || table(["group", "state", "lag", "missed", "time lag"], rows))
}

/// Shows missed offsets as an upper bound, because the log no longer tells which of them held records.
fn missed_text(offsets: Option<i64>) -> String {
    match offsets {
        Some(offsets) if offsets > 0 => format!("up to {}", grouped(offsets.unsigned_abs())),
        other => or_dash(other),
    }
}

async fn totals_of(admin: &Admin, group: &str, timeout: Duration) -> Result<Totals, Failure> {
    let description = admin.describe_group(group).await?;
    Ok(Totals::of(&progress(admin, &description, timeout).await?))
}

/// Prints the new offsets of a group with the previous ones, which undo the reset.
fn show_moves(reset: &Reset, to: ResetTarget, out: Output) -> Result<(), Failure> {
    let Reset { group, topic, dry_run, skipped, read_again, notes, partitions } = reset;
    let verb = if *dry_run { "would commit" } else { "committed" };
    for p in partitions.iter().filter(|p| moved(to, p.offset)) {
        out.remark(&format!(
            "the offset is outside {topic}-{}; {verb} the nearest end, {}",
            p.partition, p.offset
        ));
    }
    notes.iter().for_each(|note| out.remark(&format!("note: {note}")));
    let documents = partitions.iter().map(|p| {
        json!({
            "partition": p.partition, "offset": p.offset, "moved_into_range": moved(to, p.offset),
            "previous_offset": p.committed, "skipped": p.skipped, "read_again": p.read_again, "lag": p.lag,
        })
    });
    let document = json!({
        "group": group, "topic": topic, "dry_run": dry_run, "skipped": skipped, "read_again": read_again,
        "notes": notes, "partitions": documents.collect::<Value>(),
    });
    let rows = partitions.iter().map(|p| {
        let [skipped, read_again] =
            [p.skipped, p.read_again].map(|count| or_dash(p.committed.and(Some(count))));
        [
            topic.clone(),
            p.partition.to_string(),
            p.offset.to_string(),
            or_dash(p.committed),
            skipped,
            read_again,
        ]
    });
    out.show(&document, || {
        table(["topic", "partition", "offset", "previous", "skipped", "read again"], rows)
    })?;
    let will = if *dry_run { "would" } else { "will" };
    let skipped = count(*skipped as usize, "unread record");
    if partitions.iter().any(|p| p.committed.is_some()) {
        out.remark(&format!("group {group} {will} skip {skipped}, and read {read_again} again"));
    }
    Ok(())
}

/// An offset of a group in an open transaction.
pub(super) struct PendingOffset {
    pub partition: TopicPartition,
    offset: i64,
    transactional_id: String,
}

impl PendingOffset {
    fn document(&self) -> Value {
        json!({
            "topic": &*self.partition.topic, "partition": self.partition.partition, "offset": self.offset,
            "transactional_id": self.transactional_id,
        })
    }

    /// Says what the offset means for a consumer.
    pub(super) fn remark(&self) -> String {
        format!(
            "a consumer that starts on {} waits for the transaction that has an offset for it; `strandline txn describe {}` \
             shows that transaction",
            self.partition,
            shell::operand(&self.transactional_id)
        )
    }
}

pub(super) async fn pending_offsets(admin: &Admin, group: &str) -> Result<Vec<PendingOffset>, Failure> {
    let transactions = match admin.group_transactions(group).await {
        // Nodes of an older release have none.
        Err(error) if error.code() == Some(ErrorCode::Rejected) => Vec::new(),
        found => found?,
    };
    let mut all = Vec::new();
    for transaction in transactions {
        for pending in transaction.offsets.into_iter().filter(|pending| pending.group == group) {
            let transactional_id = transaction.transactional_id.clone();
            all.push(PendingOffset {
                partition: pending.partition,
                offset: pending.offset,
                transactional_id,
            });
        }
    }
    Ok(all)
}

fn pending_table(pending: &[PendingOffset]) -> String {
    let Some(first) = pending.first() else { return String::new() };
    let rows = pending.iter().map(|PendingOffset { partition: tp, offset, transactional_id }| {
        [tp.topic.to_string(), tp.partition.to_string(), offset.to_string(), transactional_id.clone()]
    });
    format!(
        "\n\n{}\n\n{}",
        table(["topic", "partition", "pending offset", "transactional id"], rows),
        first.remark()
    )
}

/// Describes a group. Commands call it first, so that a mistyped name does not create one. A missing group gets
/// `hint`, unless a queue has its name.
async fn existing(admin: &Admin, group: &str, hint: &str) -> Result<GroupDescription, Failure> {
    let error = match admin.describe_group(group).await {
        Err(error) if error.code() == Some(ErrorCode::GroupNotFound) => error,
        described => return described.map_err(Failure::from),
    };
    if admin.describe_queue(group).await.is_err() {
        return Err(Failure::from(error).hint(hint));
    }
    let hint = format!("use `strandline queue`, as in `strandline queue describe {}`", shell::operand(group));
    Err(Failure::new(Exit::NotFound, format!("{group} is a queue, not a consumer group")).hint(hint))
}

/// Returns the partitions of a topic with these numbers; all of them if there is none.
pub(super) async fn chosen_partitions(
    admin: &Admin,
    topic: &str,
    numbers: Vec<i32>,
) -> Result<Vec<TopicPartition>, Failure> {
    let known = admin.describe_topic(topic).await?.partitions.len();
    if let Some(wrong) = numbers.iter().find(|number| **number as usize >= known) {
        return Err(super::no_partition(topic, *wrong, known));
    }
    let numbers = if numbers.is_empty() { (0..known as i32).collect() } else { numbers };
    Ok(numbers.into_iter().map(|number| TopicPartition::new(topic, number)).collect())
}

/// Prints the offsets that a reset to `to` has set.
pub(super) fn show_reset(
    group: &str,
    topic: &str,
    to: OffsetSpec,
    offsets: &BTreeMap<TopicPartition, i64>,
    out: Output,
) -> Result<(), Failure> {
    let to = ResetTarget::At(to);
    let documents: Vec<Value> = offsets
        .iter()
        .map(|(tp, offset)| {
            json!({ "partition": tp.partition, "offset": offset, "moved_into_range": moved(to, *offset) })
        })
        .collect();
    for (tp, offset) in offsets.iter().filter(|(_, offset)| moved(to, **offset)) {
        out.remark(&format!("the offset is outside {tp}; committed the nearest end, {offset}"));
    }
    out.show(&json!({ "group": group, "topic": topic, "partitions": documents }), || {
        table(
            ["topic", "partition", "offset"],
            offsets
                .iter()
                .map(|(tp, offset)| [tp.topic.to_string(), tp.partition.to_string(), offset.to_string()]),
        )
    })
}

/// Whether the requested offset is outside the partition.
fn moved(to: ResetTarget, offset: i64) -> bool {
    matches!(to, ResetTarget::At(OffsetSpec::Offset(wanted)) if wanted != offset)
}

/// Progress in a partition that a member owns or that has a committed offset.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Progress {
    committed: Option<i64>,
    commit_time_ms: Option<i64>,
    end: Option<i64>,
    /// `None` without a committed offset, or if the leader has not responded.
    backlog: Option<Backlog>,
    owner: Option<String>,
}

impl Progress {
    fn lag(&self) -> Option<i64> {
        Some(self.backlog?.lag)
    }

    fn lag_ms(&self) -> Option<u64> {
        self.backlog?.lag_ms
    }

    fn missed(&self) -> Option<i64> {
        self.backlog?.missed
    }
}

async fn progress(
    admin: &Admin,
    group: &GroupDescription,
    timeout: Duration,
) -> Result<BTreeMap<TopicPartition, Progress>, Failure> {
    let mut progress: BTreeMap<TopicPartition, Progress> = BTreeMap::new();
    let committed: BTreeMap<TopicPartition, CommittedOffset> = admin.group_offsets(&group.group).await?;
    for (tp, offset) in committed {
        let entry = progress.entry(tp).or_default();
        entry.committed = Some(offset.position.offset);
        entry.commit_time_ms = Some(offset.commit_time_ms).filter(|ms| *ms >= 0);
    }
    for member in &group.members {
        for tp in &member.partitions {
            progress.entry(tp.clone()).or_default().owner = Some(member.member_id.clone());
        }
    }
    // Without a committed offset, only the end of the partition is wanted.
    let next_offsets: BTreeMap<TopicPartition, i64> =
        progress.iter().map(|(tp, entry)| (tp.clone(), entry.committed.unwrap_or(i64::MAX))).collect();
    for (tp, backlog) in admin.backlogs(&next_offsets, timeout).await {
        let entry = progress.entry(tp).or_default();
        entry.end = Some(backlog.high_watermark);
        entry.backlog = entry.committed.and(Some(backlog));
    }
    Ok(progress)
}

/// The figures of all partitions with a committed offset. Each is `None` if it is unknown for one of them.
#[derive(Default)]
struct Totals {
    lag: Option<i64>,
    lag_ms: Option<u64>,
    missed: Option<i64>,
}

impl Totals {
    fn of(progress: &BTreeMap<TopicPartition, Progress>) -> Self {
        let committed = || progress.values().filter(|partition| partition.committed.is_some());
        Totals {
            lag: committed().map(Progress::lag).sum(),
            lag_ms: committed().try_fold(0, |oldest: u64, partition| Some(oldest.max(partition.lag_ms()?))),
            missed: committed().map(Progress::missed).sum(),
        }
    }

    fn add_to(&self, document: &mut Value) {
        document["total_lag"] = json!(self.lag);
        document["lag_ms"] = json!(self.lag_ms);
        document["total_missed"] = json!(self.missed);
    }
}

fn document(group: &GroupDescription, progress: &BTreeMap<TopicPartition, Progress>) -> Value {
    let members: Vec<Value> = group
        .members
        .iter()
        .map(|m| {
            let partitions: Vec<Value> = m
                .partitions
                .iter()
                .map(|tp| json!({ "topic": &*tp.topic, "partition": tp.partition }))
                .collect();
            json!({
                "member": m.member_id, "instance": m.instance_id, "client_id": m.client_id,
                "client_host": m.client_host, "partitions": partitions,
            })
        })
        .collect();
    let partitions: Vec<Value> = progress
        .iter()
        .map(|(tp, p)| {
            json!({
                "topic": &*tp.topic, "partition": tp.partition, "committed": p.committed,
                "high_watermark": p.end, "lag": p.lag(), "commit_time_ms": p.commit_time_ms, "member": p.owner,
                "lag_ms": p.lag_ms(), "missed": p.missed(),
            })
        })
        .collect();
    let mut document = json!({
        "group": group.group, "state": group.state, "generation": group.generation,
        "protocol_type": group.protocol_type, "protocol": group.protocol, "coordinator": group.coordinator,
        "members": members, "partitions": partitions,
    });
    Totals::of(progress).add_to(&mut document);
    document
}

fn page(group: &GroupDescription, progress: &BTreeMap<TopicPartition, Progress>) -> String {
    let totals = Totals::of(progress);
    let summary = facts([
        ("group", group.group.clone()),
        ("state", group.state.clone()),
        ("generation", group.generation.to_string()),
        ("assignor", if group.protocol.is_empty() { "-".to_owned() } else { group.protocol.clone() }),
        ("coordinator", format!("node {}", group.coordinator)),
        ("lag", or_dash(totals.lag.map(|lag| grouped(lag.unsigned_abs())))),
        ("time lag", or_dash(totals.lag_ms.map(human_age))),
        ("missed", missed_text(totals.missed)),
    ]);
    let members = group.members.iter().map(|m| {
        [
            m.member_id.clone(),
            or_dash(m.instance_id.as_ref()),
            m.client_id.clone(),
            m.client_host.clone(),
            m.partitions.len().to_string(),
        ]
    });
    let partitions = progress.iter().map(|(tp, p)| {
        [
            tp.topic.to_string(),
            tp.partition.to_string(),
            or_dash(p.committed),
            or_dash(p.end),
            or_dash(p.lag()),
            p.commit_time_ms.map_or_else(|| "-".to_owned(), time_of_ms),
            or_dash(p.owner.as_ref()),
            missed_text(p.missed()),
            or_dash(p.lag_ms().map(human_age)),
        ]
    });
    format!(
        "{summary}\n{}\n\n{}",
        table(["member", "instance", "client", "host", "partitions"], members),
        table(
            [
                "topic",
                "partition",
                "committed",
                "high watermark",
                "lag",
                "committed at",
                "member",
                "missed",
                "time lag"
            ],
            partitions
        )
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline_client::GroupMember;

    #[test]
    fn unknown_offsets_are_shown_as_dashes() {
        let group = GroupDescription {
            group: "billing".into(),
            state: "Stable".into(),
            generation: 7,
            protocol_type: "consumer".into(),
            protocol: "range".into(),
            coordinator: 2,
            members: vec![GroupMember {
                member_id: "m-1".into(),
                instance_id: None,
                client_id: "c".into(),
                client_host: "h".into(),
                partitions: vec![TopicPartition::new("orders", 1)],
            }],
        };
        let mut backlog = Backlog::default();
        backlog.lag = 15;
        backlog.lag_ms = Some(10_800_000);
        let progress = BTreeMap::from([
            (
                TopicPartition::new("orders", 0),
                Progress {
                    committed: Some(10),
                    commit_time_ms: Some(0),
                    end: Some(25),
                    backlog: Some(backlog),
                    owner: None,
                },
            ),
            (
                TopicPartition::new("orders", 1),
                Progress { end: Some(5), owner: Some("m-1".into()), ..Progress::default() },
            ),
        ]);
        let text = page(&group, &progress);
        let rows: Vec<Vec<&str>> = text.lines().map(|line| line.split_whitespace().collect()).collect();
        assert!(
            rows.contains(&vec![
                "orders",
                "0",
                "10",
                "25",
                "15",
                "1970-01-01T00:00:00.000Z",
                "-",
                "-",
                "3.0",
                "h"
            ]),
            "{text}"
        );
        assert!(rows.contains(&vec!["orders", "1", "-", "5", "-", "-", "m-1", "-", "-"]), "{text}");
        assert!(rows.contains(&vec!["m-1", "-", "c", "h", "1"]), "{text}");
        let known = document(&group, &progress);
        assert_eq!((&known["total_lag"], &known["partitions"][1]["lag"]), (&json!(15), &Value::Null));

        // Without the end of a partition with a committed offset, the sum is unknown.
        let mut unknown = progress;
        unknown.get_mut(&TopicPartition::new("orders", 0)).unwrap().backlog = None;
        assert_eq!(document(&group, &unknown)["total_lag"], Value::Null);
        let text = page(&group, &unknown);
        assert!(text.lines().any(|line| line.split_whitespace().eq(["lag", "-"])), "{text}");
    }
}
