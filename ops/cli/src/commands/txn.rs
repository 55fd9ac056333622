//! `strandline txn`.

use super::connect;
use super::watch::count;
use crate::cli::{Global, parse_time};
use crate::exit::{Exit, Failure};
use crate::output::{Output, human_ms, time_of_ms};
use crate::table::{facts, or_dash, table};
use futures::StreamExt;
use serde_json::{Value, json};
use std::time::Duration;
use strandline_client::{
    Admin, Error, ErrorCode, Isolation, OffsetSpec, TopicPartition, TransactionDescription,
};
use strandline_record::BatchIter;

/// Number of partitions whose ends are looked up at the same time.
const CONCURRENCY: usize = 32;
/// Time for such a lookup. A partition without a leader must not keep the others from being shown.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

const STATES: [&str; 6] =
    ["Empty", "Ongoing", "PrepareCommit", "PrepareAbort", "CompleteCommit", "CompleteAbort"];

/// Show and abort transactions
#[derive(Debug, clap::Subcommand)]
pub enum TxnCommand {
    /// List the transactional ids, each with the state of its open or last transaction
    #[command(after_help = "\
Examples:
    strandline txn list
    strandline txn list --state ongoing
    strandline txn list --older-than 5m --json")]
    List {
        /// Only ids in this state; may be repeated
        #[arg(long = "state", value_name = "STATE", value_parser = STATES, ignore_case = true)]
        states: Vec<String>,
        /// Only transactions that have been open for longer than this: 30s, 5m
        #[arg(long, value_name = "TIME", value_parser = parse_time)]
        older_than: Option<Duration>,
    },
    /// Show the partitions and offsets of a transaction, and how far it holds consumers back
    #[command(after_help = "\
Example:
    strandline txn describe billing-1

Consumers of committed records wait at a partition's last stable offset, which is the first offset of its oldest open \
transaction. Exits with 3 if the id does not exist.")]
    Describe {
        /// The transactional id
        id: String,
    },
    /// Abort the open transaction of an id, so that consumers get past it
    #[command(after_help = "\
Example:
    strandline txn abort billing-1

The commit of its producer fails. Exits with 3 if the id does not exist, and with 0 if no transaction is open.")]
    Abort {
        /// The transactional id
        id: String,
        /// Only count the records and offsets that would be discarded
        #[arg(long)]
        dry_run: bool,
    },
}

pub async fn run(command: TxnCommand, global: &Global, out: Output) -> Result<(), Failure> {
    let client = connect(global).await?;
    let admin = client.admin();
    match command {
        TxnCommand::List { states, older_than } => {
            let mut all = admin.list_transactions().await?;
            let wall_ms = client.now_ms();
            all.retain(|found| {
                (states.is_empty() || states.iter().any(|state| state.eq_ignore_ascii_case(&found.state)))
                    && older_than.is_none_or(|limit| open_for(found, wall_ms).is_some_and(|age| age > limit))
            });
            let documents: Vec<Value> = all.iter().map(|found| document(found, wall_ms)).collect();
            out.show(&documents, || {
                let rows = all.iter().map(|found| {
                    [
                        found.transactional_id.clone(),
                        found.state.clone(),
                        found.producer_id.to_string(),
                        found.producer_epoch.to_string(),
                        or_dash(open_for(found, wall_ms).map(human)),
                        human(found.timeout),
                    ]
                });
                table(["transactional id", "state", "producer", "epoch", "open for", "timeout"], rows)
            })
        }
        TxnCommand::Describe { id } => {
            let found = admin.describe_transaction(&id).await.map_err(failure)?;
            let wall_ms = client.now_ms();
            let lookups =
                futures::stream::iter(&found.partitions).map(|tp| PartitionEnds::look_up(&admin, tp));
            let ends: Vec<PartitionEnds> = lookups.buffered(CONCURRENCY).collect().await;
            out.show(&details(&found, &ends, wall_ms), || page(&found, &ends, wall_ms))
        }
        TxnCommand::Abort { id, dry_run: true } => {
            let found = admin.describe_transaction(&id).await.map_err(failure)?;
            let is_open = found.state == "Ongoing";
            let (records, offsets) = match is_open {
                true => (
                    tokio::time::timeout(global.timeout, open_records(&admin, &found)).await.ok().flatten(),
                    found.offsets.len(),
                ),
                false => (Some(0), 0),
            };
            let document = json!({
                "transactional_id": id, "aborted": false, "dry_run": true, "deleted_records": records,
                "pending_offsets": offsets,
            });
            let records =
                records.map_or_else(|| "an unknown number of records".to_owned(), |n| count(n, "record"));
            let offsets = count(offsets, "pending offset");
            out.show(&document, || match is_open {
                true => format!("would abort the transaction of {id}, and discard {records} and {offsets}"),
                false => format!("{id} has no open transaction"),
            })
        }
        TxnCommand::Abort { id, dry_run: false } => {
            let aborted = admin.abort_transaction(&id).await.map_err(failure)?;
            out.show(&json!({ "transactional_id": id, "aborted": aborted }), || match aborted {
                true => format!("aborted the transaction of {id}"),
                false => format!("{id} has no open transaction"),
            })
        }
    }
}

/// Counts the records of an open transaction: those of its producer after that producer's last marker.
async fn open_records(admin: &Admin, found: &TransactionDescription) -> Option<usize> {
    let admin = admin.with_isolation(Isolation::Uncommitted);
    let mut total = 0;
    for tp in &found.partitions {
        let ends = PartitionEnds::look_up(&admin, tp).await;
        let mut next = ends.stable?;
        let mut open = 0;
        while next < ends.high_watermark? {
            let stored = admin.read_batches(tp, next, 1 << 20, Duration::ZERO).await.ok()?;
            for batch in BatchIter::new(&stored.batches) {
                let (header, _) = batch.ok()?;
                if header.producer().is_some_and(|stamp| stamp.id.get() == found.producer_id) {
                    open = if header.is_control() { 0 } else { open + header.count().max(0) as usize };
                }
                next = header.next_offset().get();
            }
        }
        total += open;
    }
    Some(total)
}

fn failure(error: Error) -> Failure {
    match error.code() {
        Some(ErrorCode::UnknownProducerId) => {
            Failure::new(Exit::NotFound, error).hint("`strandline txn list` shows the ids that exist")
        }
        _ => error.into(),
    }
}

/// Age of the open transaction, by this machine's clock.
fn open_for(found: &TransactionDescription, wall_ms: i64) -> Option<Duration> {
    Some(Duration::from_millis(wall_ms.saturating_sub(found.start_time_ms?).max(0) as u64))
}

fn human(time: Duration) -> String {
    human_ms(time.as_secs_f64() * 1000.0)
}

/// The ends of a partition, as far as its leader has told them.
struct PartitionEnds {
    stable: Option<i64>,
    high_watermark: Option<i64>,
}

impl PartitionEnds {
    async fn look_up(admin: &Admin, tp: &TopicPartition) -> PartitionEnds {
        let end = |isolation| async move {
            let admin = admin.with_isolation(isolation);
            let listed = admin.list_offsets([(tp.clone(), OffsetSpec::Latest)]);
            tokio::time::timeout(LOOKUP_TIMEOUT, listed).await.ok()?.ok()?.get(tp)?.offset
        };
        // In this order, so that the stable end is never above the high watermark.
        PartitionEnds {
            stable: end(Isolation::Committed).await,
            high_watermark: end(Isolation::Uncommitted).await,
        }
    }

    /// Offsets that consumers of committed records cannot read yet.
    fn held_back(&self) -> Option<i64> {
        Some((self.high_watermark? - self.stable?).max(0))
    }
}

fn document(found: &TransactionDescription, wall_ms: i64) -> Value {
    json!({
        "transactional_id": found.transactional_id, "state": found.state, "producer_id": found.producer_id,
        "producer_epoch": found.producer_epoch, "timeout_ms": found.timeout.as_millis() as u64,
        "start_time_ms": found.start_time_ms, "open_ms": open_for(found, wall_ms).map(|age| age.as_millis() as u64),
        "last_end_reason": found.end_reason,
    })
}

fn details(found: &TransactionDescription, ends: &[PartitionEnds], wall_ms: i64) -> Value {
    let partitions = found.partitions.iter().zip(ends).map(|(tp, ends)| {
        json!({
            "topic": &*tp.topic, "partition": tp.partition, "stable_end": ends.stable,
            "high_watermark": ends.high_watermark, "held_back": ends.held_back(),
        })
    });
    let offsets = found.offsets.iter().map(|pending| {
        json!({
            "group": pending.group, "topic": &*pending.partition.topic, "partition": pending.partition.partition,
            "offset": pending.offset,
        })
    });
    let mut document = document(found, wall_ms);
    (document["partitions"], document["offsets"]) = (partitions.collect(), offsets.collect());
    document
}

fn page(found: &TransactionDescription, ends: &[PartitionEnds], wall_ms: i64) -> String {
    let mut page = facts([
        ("transactional id", found.transactional_id.clone()),
        ("state", found.state.clone()),
        ("producer", format!("{}, epoch {}", found.producer_id, found.producer_epoch)),
        ("started at", or_dash(found.start_time_ms.map(time_of_ms))),
        ("open for", or_dash(open_for(found, wall_ms).map(human))),
        ("timeout", human(found.timeout)),
        ("last ended by", or_dash(found.end_reason.as_ref())),
    ]);
    if !found.partitions.is_empty() {
        let rows = found.partitions.iter().zip(ends).map(|(tp, ends)| {
            let [stable, high, held] = [ends.stable, ends.high_watermark, ends.held_back()].map(or_dash);
            [tp.topic.to_string(), tp.partition.to_string(), stable, high, held]
        });
        page += &format!(
            "\n{}\n",
            table(["topic", "partition", "last stable offset", "high watermark", "held back"], rows)
        );
    }
    if !found.offsets.is_empty() {
        let rows = found.offsets.iter().map(|pending| {
            let TopicPartition { topic, partition } = &pending.partition;
            [pending.group.clone(), topic.to_string(), partition.to_string(), pending.offset.to_string()]
        });
        page += &format!("\n{}\n", table(["group", "topic", "partition", "pending offset"], rows));
    }
    page
}
