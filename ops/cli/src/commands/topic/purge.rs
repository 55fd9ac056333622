//! `strandline topic purge`.

use crate::commands::group::chosen_partitions;
use crate::commands::preview;
use crate::commands::watch::count;
use crate::exit::{Exit, Failure};
use crate::output::{Output, time_of_ms};
use crate::position::{self, Position};
use serde_json::json;
use strandline_client::{Client, OffsetSpec};
use strandline_operations::preview::{CallerChecks, Purge};

/// Delete the records of a topic, or its oldest ones; settings and offsets stay
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
    strandline topic purge orders --dry-run
    strandline topic purge orders --before 2026-01-31
    strandline topic purge orders --partition 3 --before 1042

Exits with 6 for a time in the future or an offset past the end, which would delete everything.")]
pub struct PurgeArgs {
    /// Name of the topic
    name: String,
    /// Only this partition; may be repeated. All partitions if not given
    #[arg(long = "partition", value_name = "N", value_parser = clap::value_parser!(i32).range(0..))]
    partitions: Vec<i32>,
    #[arg(long, value_name = "WHERE", default_value = "latest",
        help = format!("First record that stays: {}", position::HELP))]
    before: Position,
    /// Only show how many records would be deleted, and who has not read them
    #[arg(long)]
    dry_run: bool,
}

pub async fn run(args: PurgeArgs, client: &Client, out: Output) -> Result<(), Failure> {
    let PurgeArgs { name, partitions, before, dry_run } = args;
    let admin = client.admin();
    let partitions = chosen_partitions(&admin, &name, partitions).await?;
    let purge = Purge::plan(&admin, &partitions, before.0).await?;
    let mistake = match before.0 {
        OffsetSpec::Timestamp(ms) if ms > client.now_ms() => {
            Some(format!("{} is in the future", time_of_ms(ms)))
        }
        OffsetSpec::Offset(offset) => {
            let short = purge.cuts().iter().find(|(_, end)| **end < offset);
            short.map(|(tp, end)| format!("{tp} ends at offset {end}, before {offset}"))
        }
        _ => None,
    };
    if let Some(mistake) = mistake {
        return Err(Failure::new(Exit::Refused, mistake).hint("to delete all records, leave out --before"));
    }
    if dry_run {
        let action = format!("purge topic {name}");
        let deletion = purge.preview(CallerChecks::OWN_USER, &name).await?;
        return preview::show(&deletion, &action, json!({ "name": name }), out);
    }
    let (deleted, failure) = purge.run().await;
    let records = count(deleted.max(0) as usize, "record");
    match failure {
        Some(error) => Err(Failure::from(error).context(format_args!("after deleting {records}"))),
        None => out.show(&json!({ "name": name, "deleted_records": deleted }), || {
            format!("deleted {records} of topic {name}")
        }),
    }
}
