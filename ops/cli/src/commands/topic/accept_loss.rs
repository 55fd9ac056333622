//! `strandline topic accept-loss`.

use super::{Target, parse_target};
use crate::commands::watch::count;
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::table::table;
use serde_json::{Value, json};
use std::ops::Range;
use strandline_client::{Admin, TopicPartition};

/// Give up damaged records of which no good copy exists, so that readers pass them
///
/// Every replica, and the bucket of a tiered topic, is asked for a copy first. The offsets that all of them lack
/// become a gap, and the damaged files are kept in `orphaned`. A transaction whose marker may have been among them
/// counts as aborted. Lost objects of the bucket become a gap too. Without `--yes`, it only shows the offsets.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
    strandline topic accept-loss orders --dry-run
    strandline topic accept-loss orders:3 --yes

The command needs Alter on the cluster. Intact batches inside a lost range are given up too. If the \
range held a tombstone that compaction had not applied yet, the key's older value is valid again.

The output names each transaction that counts as aborted. If one continued after the gap, its later \
records keep their own outcome. Replicas may disagree about the outcome if the source of a copy has \
compacted, deleted or damaged the transaction's last batch.

Exits with 6 while a replica or the bucket may have a copy and does not respond.")]
pub struct AcceptLossArgs {
    /// Topic, or one partition of it
    #[arg(value_name = "TOPIC[:PARTITION]", value_parser = parse_target)]
    target: Target,
    /// Accept the loss
    #[arg(long)]
    yes: bool,
    /// Only show the offsets that would be given up
    #[arg(long, conflicts_with = "yes")]
    dry_run: bool,
}

pub async fn run(args: &AcceptLossArgs, admin: &Admin, out: Output) -> Result<(), Failure> {
    let mut lost = Vec::new();
    for (partition, _) in args.target.partitions(admin).await? {
        match admin.accept_loss(&partition, !args.yes).await {
            Ok(loss) => {
                for first in loss.aborted_transactions {
                    out.remark(&format!(
                        "the outcome of the transaction at offset {first} of {partition} is lost; its records \
                         before the gap count as aborted"
                    ));
                }
                lost.extend(loss.lost.into_iter().map(|offsets| (partition.clone(), offsets)));
            }
            // The exit code of a refusal would say that nothing was done.
            Err(error) if args.yes && !lost.is_empty() => {
                show(&lost, true, out)?;
                return Err(Failure::from(error).with_exit(Exit::Failure));
            }
            Err(error) => return Err(error.into()),
        }
    }
    show(&lost, args.yes, out)?;
    if args.yes || args.dry_run || lost.is_empty() {
        return Ok(());
    }
    Err(Failure::usage("nothing was given up").hint("to accept the loss, repeat the command with --yes"))
}

fn show(lost: &[(TopicPartition, Range<i64>)], is_done: bool, out: Output) -> Result<(), Failure> {
    let entry = |(tp, offsets): &(TopicPartition, Range<i64>)| {
        json!({
            "topic": &*tp.topic, "partition": tp.partition,
            "first_offset": offsets.start, "last_offset": offsets.end - 1,
        })
    };
    out.show(&json!({ "dry_run": !is_done, "lost": lost.iter().map(entry).collect::<Vec<Value>>() }), || {
        if lost.is_empty() {
            return "nothing to do: no records are known to be lost".to_owned();
        }
        let rows = lost
            .iter()
            .map(|(tp, offsets)| [tp.to_string(), offsets.start.to_string(), (offsets.end - 1).to_string()]);
        let total: i64 = lost.iter().map(|(_, offsets)| offsets.end - offsets.start).sum();
        format!(
            "{}\n\n{} {}",
            table(["partition", "first offset", "last offset"], rows),
            if is_done { "gave up" } else { "would give up" },
            count(total as usize, "offset")
        )
    })
}
