//! `strandline queue receive`. A record is accepted or rejected only after it was written to the output.

use super::existing;
use super::name::{QueueName, check_reads, one_topic};
use crate::cli::parse_time;
use crate::commands::consume::writer::{Writer, standard_output};
use crate::exit::Failure;
use crate::output::Output;
use crate::record_format::{self, RecordFormat};
use std::time::Duration;
use strandline_client::Client;
use strandline_client::queue::{Outcome, ReceiveOptions};
use strandline_operations::queues::{RECORDS_AT_ONCE, acknowledge};

/// Take records from a queue as a worker does, and write them to standard output
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
    strandline queue receive mail senders
    strandline queue receive mail senders --max-messages 10 --then return --json | jq .delivery_count
    strandline queue receive mail senders --then reject --reason 'no such address'

Exits with 0 also if no record arrives. After an interruption, records come again when their locks expire.")]
pub struct ReceiveArgs {
    #[command(flatten)]
    name: QueueName,
    /// Stop after this many records
    #[arg(long, value_name = "N", default_value = "1")]
    max_messages: usize,
    /// Stop when no record has arrived for this time
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = parse_time)]
    wait: Duration,
    /// Acknowledgement of each record that was written
    #[arg(long, value_name = "OUTCOME", default_value = "accept")]
    then: Decision,
    /// Reason in the dead letters of --then reject
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    #[arg(
        long,
        value_name = "FORMAT",
        help = format!("Output for each record, and a line end [default: %v]: {}", record_format::HELP)
    )]
    format: Option<RecordFormat>,
}

/// The values of `--then`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Decision {
    /// The record is finished
    Accept,
    /// It is delivered again after the group's backoff
    Release,
    /// It is dead
    Reject,
    /// It is available again, and this delivery does not count
    Return,
}

pub async fn run(args: ReceiveArgs, client: &Client, out: Output) -> Result<(), Failure> {
    let outcome = match (args.then, args.reason) {
        (Decision::Reject, reason) => Outcome::Reject(reason.unwrap_or("rejected by an operator".to_owned())),
        (_, Some(_)) => return Err(Failure::usage("--reason needs --then reject")),
        (Decision::Accept, None) => Outcome::Accept,
        (Decision::Release, None) => Outcome::Release,
        (Decision::Return, None) => Outcome::Return,
    };
    let (topic, group) = args.name.parts()?;
    let mut writer = Writer::with_format(args.format.as_ref(), "%v", out, standard_output()?)?;
    let queue = existing(&client.admin(), group).await?;
    let topic = one_topic(topic, &queue)?;
    // A wrong topic would stay in the group, and all its records would count as unfinished.
    if !queue.partitions.is_empty() {
        check_reads(&queue, topic)?;
    }
    // Records that go back are held until the end, or this run would get them again. It then waits only for
    // the first ones, so that their locks do not expire.
    let is_final = matches!(args.then, Decision::Accept | Decision::Reject);
    let mut held = Vec::new();
    let mut left = args.max_messages;
    let written = async {
        while left > 0 {
            let wait = if held.is_empty() { args.wait } else { Duration::ZERO };
            let options = ReceiveOptions::default().max_records(left.min(RECORDS_AT_ONCE)).max_wait(wait);
            let records = client.receive(topic, group, options).await?;
            if records.is_empty() {
                break;
            }
            left = left.saturating_sub(records.len());
            for locked in records {
                writer.add_delivered(&locked.record, locked.deliveries);
                held.push(locked.receipt);
            }
            writer.flush()?;
            if is_final {
                acknowledge(client, topic, group, std::mem::take(&mut held), &outcome).await?;
            }
        }
        Ok::<(), Failure>(())
    };
    let written = written.await;
    let outcome = if written.is_ok() { outcome } else { Outcome::Return };
    written.and(acknowledge(client, topic, group, held, &outcome).await.map_err(Failure::from))?;
    if left == args.max_messages {
        out.remark(&format!("no record is available for group {group}"));
    }
    Ok(())
}
