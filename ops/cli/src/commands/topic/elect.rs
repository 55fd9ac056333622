//! `strandline topic elect-leader`.

use super::{Target, parse_target};
use crate::commands::cluster::names;
use crate::commands::watch::{count, parse_node};
use crate::exit::{Exit, Failure};
use crate::output::{Output, grouped};
use crate::table::table;
use serde_json::{Value, json};
use strandline_client::{Admin, ErrorCode, PartitionDescription, TopicPartition, UncleanChoice};

/// Hand the leadership of a topic, or of one of its partitions, to another replica
///
/// Without options, the preferred replicas lead again. `--unclean` is for partitions without a leader whose
/// in-sync replicas are lost: it shows what each living replica has, and elects only with `--yes`.
///
/// With `--empty`, a partition of which no replica is running begins again, empty, on another node. All its records are
/// lost, except those in the bucket of a tiered topic, and groups continue with its first new record.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
    strandline topic elect-leader orders
    strandline topic elect-leader orders:3 --to 2
    strandline topic elect-leader orders --unclean           shows what would be lost
    strandline topic elect-leader orders --unclean --yes

--to pins the partition, so that balancing does not undo the choice. If the partition is being moved, the \
node becomes the first of the move's target. A node that is short of disk space is refused, because it would \
hand the leadership over again.")]
pub struct ElectArgs {
    /// Topic, or one partition of it
    #[arg(value_name = "TOPIC[:PARTITION]", value_parser = parse_target)]
    target: Target,
    /// Node that is to lead; the preferred replica if not given
    #[arg(long, value_name = "NODE", value_parser = parse_node)]
    to: Option<u64>,
    /// Elect a replica that may lack acknowledged records, where no other is left
    #[arg(long)]
    unclean: bool,
    /// Also give up all records of a partition of which no replica is running
    #[arg(long, requires = "unclean")]
    empty: bool,
    /// Accept the loss that --unclean has shown
    #[arg(long, requires = "unclean")]
    yes: bool,
    /// Only show what would be elected
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
}

pub async fn run(args: &ElectArgs, admin: &Admin, out: Output) -> Result<(), Failure> {
    let partitions = args.target.partitions(admin).await?;
    if args.unclean {
        unclean(args, partitions, admin, out).await
    } else {
        clean(args, partitions, admin, out).await
    }
}

async fn clean(
    args: &ElectArgs,
    partitions: Vec<(TopicPartition, PartitionDescription)>,
    admin: &Admin,
    out: Output,
) -> Result<(), Failure> {
    let mut elected = Vec::new();
    let mut refused = Vec::new();
    let passed_over = if args.to.is_none() { nodes_lacking_listener(admin).await } else { Vec::new() };
    for (partition, now) in partitions {
        let preferred = now.replicas.iter().copied().min_by_key(|id| passed_over.contains(id));
        let Some(to) = args.to.or(preferred) else { continue };
        let leads_already = now.leader == Some(to);
        // A chosen leader is ordered all the same, because a move of balancing may be about to replace it.
        if leads_already && args.to.is_none() {
            continue;
        }
        let done = if !args.dry_run {
            admin.move_leadership(&partition, args.to).await.map_err(Failure::from)
        } else if now.isr.contains(&to) {
            Ok(())
        } else {
            Err(Failure::new(
                Exit::Refused,
                format_args!("the replica of {partition} on node {to} is not in sync"),
            ))
        };
        match done {
            Ok(()) if leads_already => {}
            Ok(()) => elected.push((partition, now.leader, to)),
            Err(failure) => refused.push((partition, failure)),
        }
    }
    let document = json!({
        "dry_run": args.dry_run,
        "elected": elected.iter().map(|(partition, from, to)| json!({
            "topic": &*partition.topic, "partition": partition.partition, "from": from, "to": to,
        })).collect::<Vec<Value>>(),
        "refused": refused_document(&refused),
    });
    let is_done = !elected.is_empty() && !args.dry_run;
    if !refused.is_empty() && elected.is_empty() && !out.json {
        return Err(summary_of(refused, is_done));
    }
    out.show(&document, || {
        let rows = elected.iter().map(|(partition, from, to)| {
            [partition.to_string(), crate::table::or_dash(*from), to.to_string()]
        });
        match elected.len() {
            0 => "nothing to do: the partitions have these leaders already".to_owned(),
            some if args.dry_run => format!(
                "{}\n\nwould hand over {}",
                table(["partition", "leader", "new leader"], rows),
                count(some, "partition")
            ),
            some => format!("handed over {}", count(some, "partition")),
        }
    })?;
    if refused.is_empty() { Ok(()) } else { Err(summary_of(refused, is_done)) }
}

/// The nodes that the cluster does not prefer as leaders, as far as it tells this user.
async fn nodes_lacking_listener(admin: &Admin) -> Vec<u64> {
    let nodes = admin.describe_nodes().await.unwrap_or_default();
    nodes.iter().filter(|node| node.lacks_listener).map(|node| node.id).collect()
}

/// One failure for several partitions, with the number of the others. An election whose outcome is unknown comes
/// first. The exit codes of refusals say that nothing was done, so they do not fit if other partitions have a new
/// leader (`is_done`).
fn summary_of(mut refused: Vec<(TopicPartition, Failure)>, is_done: bool) -> Failure {
    let more = refused.len() - 1;
    let unknown = refused.iter().position(|(_, failure)| failure.exit == Exit::OutcomeUnknown);
    let (_, failure) = refused.swap_remove(unknown.unwrap_or(0));
    let others = if more > 0 { format!(" (and {more} more)") } else { String::new() };
    let message = format!("{}{others}", failure.message);
    let exit = if is_done { Exit::Failure } else { failure.exit };
    failure.with_message(message).with_exit(exit)
}

async fn unclean(
    args: &ElectArgs,
    partitions: Vec<(TopicPartition, PartitionDescription)>,
    admin: &Admin,
    out: Output,
) -> Result<(), Failure> {
    let leaderless: Vec<TopicPartition> = partitions
        .into_iter()
        .filter(|(_, now)| now.leader.is_none())
        .map(|(partition, _)| partition)
        .collect();
    let mut choices = Vec::new();
    for partition in leaderless {
        let found = admin.unclean_choices(&partition).await?;
        choices.push((partition, found));
    }
    if choices.is_empty() {
        return out.show(&json!({ "elected": [], "choices": [], "emptied": [] }), || {
            "nothing to do: every partition has a leader".to_owned()
        });
    }
    if args.yes {
        return elect_unclean(args, choices, admin, out).await;
    }
    let document: Vec<Value> = choices
        .iter()
        .flat_map(|(partition, found)| found.iter().map(move |choice| choice_document(partition, choice)))
        .collect();
    let emptied = partitions_document(&without_replica(&choices));
    let flags = if args.empty || emptied.is_empty() { "--yes" } else { "--empty --yes" };
    out.show(&json!({ "elected": [], "choices": document, "emptied": emptied }), || page(&choices))?;
    if args.dry_run {
        return Ok(());
    }
    let failure = Failure::usage("an unclean election gives up records; nothing was elected");
    Err(failure.hint(format_args!(
        "first try to start a node that the ISR or the ELR names (`strandline topic describe TOPIC`); to accept the \
         loss, repeat the command with {flags}"
    )))
}

async fn elect_unclean(
    args: &ElectArgs,
    choices: Vec<(TopicPartition, Vec<UncleanChoice>)>,
    admin: &Admin,
    out: Output,
) -> Result<(), Failure> {
    let mut emptied = without_replica(&choices);
    let mut elected = Vec::new();
    let mut refused = Vec::new();
    for (partition, found) in choices {
        let done = if found.is_empty() && args.empty {
            elect_empty(&partition, args.to, admin).await
        } else {
            elect_one(&partition, &found, args.to, admin).await
        };
        match done {
            Ok(()) => elected.push(partition),
            Err(failure) => refused.push((partition, failure)),
        }
    }
    emptied.retain(|partition| elected.contains(partition));
    let document = json!({
        "elected": partitions_document(&elected),
        "emptied": partitions_document(&emptied),
        "refused": refused_document(&refused),
    });
    if !elected.is_empty() || out.json {
        out.show(&document, || {
            let verb = if elected.len() == 1 { "is" } else { "are" };
            let mut text = format!("{} {verb} led again", count(elected.len(), "partition"));
            if !emptied.is_empty() {
                text += &format!("; begun again with an empty replica: {}", names(&emptied));
            }
            text
        })?;
    }
    if refused.is_empty() { Ok(()) } else { Err(summary_of(refused, !elected.is_empty())) }
}

/// Lets a partition without a running replica begin again.
async fn elect_empty(partition: &TopicPartition, to: Option<u64>, admin: &Admin) -> Result<(), Failure> {
    match admin.elect_empty(partition, to).await {
        // Older nodes take the request for an ordinary unclean election.
        Err(error) if error.code() == Some(ErrorCode::LeaderNotAvailable) => Err(Failure::from(error).hint(
            "only nodes newer than 0.4.0 can begin a partition again; upgrade them, or start a replica",
        )),
        elected => Ok(elected?),
    }
}

/// Elects one of the replicas that were `found`.
async fn elect_one(
    partition: &TopicPartition,
    found: &[UncleanChoice],
    to: Option<u64>,
    admin: &Admin,
) -> Result<(), Failure> {
    if found.is_empty() {
        let failure = Failure::new(Exit::Unreachable, format_args!("no replica of {partition} is alive"));
        return Err(failure.hint(format_args!(
            "start a node that `strandline topic describe {}` names. If their disks are lost, a backup or the bucket \
             of a tiered topic may have the records (`strandline cluster restore --help`). Otherwise --empty gives up \
             all records of the partition",
            partition.topic
        )));
    }
    if let Some(to) = to.filter(|to| found.iter().all(|choice| choice.node_id != *to)) {
        let failure =
            Failure::new(Exit::Refused, format_args!("node {to} has no living replica of {partition}"));
        return Err(failure.hint(format_args!(
            "`strandline topic describe {}` shows the nodes with replicas; start one of them",
            partition.topic
        )));
    }
    Ok(admin.elect_unclean(partition, to).await?)
}

/// The partitions that can only begin again, empty.
fn without_replica(choices: &[(TopicPartition, Vec<UncleanChoice>)]) -> Vec<TopicPartition> {
    choices.iter().filter(|(_, found)| found.is_empty()).map(|(partition, _)| partition.clone()).collect()
}

fn partitions_document(partitions: &[TopicPartition]) -> Vec<Value> {
    partitions.iter().map(|it| json!({ "topic": &*it.topic, "partition": it.partition })).collect()
}

fn refused_document(refused: &[(TopicPartition, Failure)]) -> Vec<Value> {
    let document = |(partition, failure): &(TopicPartition, Failure)| {
        json!({
            "topic": &*partition.topic, "partition": partition.partition, "reason": failure.message,
        })
    };
    refused.iter().map(document).collect()
}

/// Number of records that this choice is known to give up.
fn known_loss(choice: &UncleanChoice) -> Option<u64> {
    choice.high_watermark.map(|end| u64::try_from(end - choice.log_end).unwrap_or(0))
}

fn choice_document(partition: &TopicPartition, choice: &UncleanChoice) -> Value {
    json!({
        "topic": &*partition.topic, "partition": partition.partition, "node": choice.node_id,
        "log_end": choice.log_end, "high_watermark": choice.high_watermark, "known_loss": known_loss(choice),
        "best": choice.best,
    })
}

fn page(choices: &[(TopicPartition, Vec<UncleanChoice>)]) -> String {
    let rows = choices.iter().flat_map(|(partition, found)| {
        let row = move |choice: &UncleanChoice| {
            [
                partition.to_string(),
                format!("{}{}", choice.node_id, if choice.best { " (chosen)" } else { "" }),
                choice.log_end.to_string(),
                crate::table::or_dash(choice.high_watermark),
                known_loss(choice).map_or_else(|| "unknown".to_owned(), grouped),
            ]
        };
        let none =
            || [partition.to_string(), "none alive".to_owned(), "-".into(), "-".into(), "all records".into()];
        if found.is_empty() { vec![none()] } else { found.iter().map(row).collect() }
    });
    let mut page = table(["partition", "node", "log end", "high watermark", "known loss"], rows) + "\n";
    let emptied = without_replica(choices);
    if emptied.len() < choices.len() {
        page += "\nThe nodes that are lost may have had more records than these.";
    }
    if !emptied.is_empty() {
        page += &format!(
            "\nWith --empty, {} would begin again, empty: {}. All records would be lost, except those in the bucket of \
             a tiered topic. A mirror of this cluster would cut its copy too.",
            count(emptied.len(), "partition"),
            names(&emptied)
        );
    }
    page
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_without_a_living_replica_is_shown_to_lose_all_records() {
        let page = page(&[(TopicPartition::new("t", 1), Vec::new())]);
        assert!(
            page.contains("1 partition would begin again, empty: t-1. All records would be lost"),
            "{page}"
        );
    }

    #[test]
    fn several_refusals_become_one_failure() {
        let refused =
            |number| (TopicPartition::new("t", number), Failure::new(Exit::Refused, "no replica is in sync"));
        let failure = summary_of(vec![refused(0), refused(1), refused(2)], false);
        assert_eq!(failure.message, "no replica is in sync (and 2 more)");
        assert_eq!(failure.exit, Exit::Refused);
        assert_eq!(summary_of(vec![refused(7)], false).message, "no replica is in sync");
        // Exit code 6 promises that nothing was done.
        assert_eq!(summary_of(vec![refused(7)], true).exit, Exit::Failure);
        let lost = (TopicPartition::new("t", 1), Failure::new(Exit::OutcomeUnknown, "no response"));
        assert_eq!(summary_of(vec![refused(0), lost], false).exit, Exit::OutcomeUnknown);
    }
}
