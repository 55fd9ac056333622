//! The subcommand `verify`.

use super::{LinkName, Session, lacks, partitions_of, plural, select, status};
use crate::exit::{Exit, Failure};
use crate::output::human_bytes;
use futures::{StreamExt, TryStreamExt};
use serde_json::json;
use std::cell::Cell;
use std::collections::BTreeSet;
use strandline_client::links::LackKind;

/// Number of partitions that are compared at the same time.
const CONCURRENCY: usize = 4;

#[derive(Debug, clap::Args)]
pub struct VerifyArgs {
    /// Topics to compare; all of the link if none is named
    #[arg(value_name = "TOPIC")]
    topics: Vec<String>,
    /// Compare every record, not only the newest 64 MiB and a random 1 % of each partition
    #[arg(long)]
    all: bool,
    /// First let the link forget its warnings of offsets that were deleted before they were copied, and of deleted keys
    #[arg(long)]
    accept_losses: bool,
    #[command(flatten)]
    name: LinkName,
}

impl VerifyArgs {
    pub(super) async fn run(self, session: &Session) -> Result<(), Failure> {
        let status = session.find(&self.name).await?;
        let link = &status.settings.name;
        session.warn_of_ingest(&super::topic_names(&status.topics), &[]);
        if self.accept_losses {
            session.links.accept_losses(link, &self.topics).await?;
        }
        let found = session.lacks(link, &self.topics, lacks::PATIENCE, |_| true).await?;
        let (deleted, lacking): (Vec<_>, Vec<_>) =
            found.into_iter().partition(|lack| lack.kind == LackKind::Deleted);
        if lacking.iter().any(|lack| lack.kind == LackKind::Unknown) {
            return lacks::refuse(&lacking, Exit::Unreachable, "the comparison is not complete");
        }
        // Topics may have joined the link meanwhile. The records of those that the other cluster lacks cannot be read.
        let newest = session.find(&self.name).await?;
        let absent =
            lacking.iter().filter(|lack| matches!(lack.kind, LackKind::Topic | LackKind::Partitions));
        let absent: BTreeSet<_> = absent.chain(&deleted).filter_map(|lack| lack.topic.as_ref()).collect();
        let topics = select(&newest, &self.topics)?.into_iter().filter(|topic| !absent.contains(&topic.name));
        let partitions: Vec<_> = topics.flat_map(partitions_of).collect();
        let bar = session.out.progress(Some(partitions.len() as u64));
        let bar = &bar.with_finish(indicatif::ProgressFinish::AndClear);
        let bytes = &Cell::new(0_u64);
        let compare = futures::stream::iter(&partitions).map(|partition| async move {
            let mut counted = 0;
            let verified = session.links.verify(link, partition, self.all, |so_far| {
                bytes.set(bytes.get().saturating_add(so_far.bytes - counted));
                counted = so_far.bytes;
                bar.set_message(format!("partitions, {}", human_bytes(bytes.get() as f64)));
            });
            verified.await.map(|verified| (partition, verified)).map_err(|error| match Failure::from(error) {
                failure if failure.exit == Exit::Unreachable => failure.hint(format_args!(
                    "both clusters must respond; `{} status` shows which does not",
                    session.command()
                )),
                failure => failure,
            })
        });
        let mut results = compare.buffer_unordered(CONCURRENCY);
        let mut done = 0_u64;
        let mut records = 0_u64;
        let mut first = None;
        while first.is_none()
            && let Some((partition, verified)) = results.try_next().await?
        {
            (done, records) = (done + 1, records.saturating_add(verified.records));
            bar.set_position(done);
            first = verified.difference.map(|difference| (partition, difference));
        }
        bar.finish_and_clear();
        let difference = first.as_ref().map(|(tp, difference)| {
            json!({
                "topic": &*tp.topic, "partition": tp.partition, "offset": difference.offset,
                "message": difference.message,
            })
        });
        let document = json!({
            "link": link, "all": self.all, "partitions": done, "records": records, "bytes": bytes.get(),
            "difference": difference, "lacks": lacks::document(&lacking), "deleted": lacks::document(&deleted),
        });
        session.out.show(&document, || {
            let records = plural(records, "record");
            let size = human_bytes(bytes.get() as f64);
            let result = if first.is_none() && lacking.is_empty() { "no difference" } else { "they differ" };
            let notes = status::lines("note", deleted.iter().map(|lack| lack.message.clone()));
            format!("{notes}compared {records} ({size}) in {}: {result}", plural(done, "partition"))
        })?;
        let Some((tp, difference)) = first else {
            return lacks::refuse(&lacking, Exit::Failure, "the clusters differ");
        };
        let message = format!("{tp} differs at offset {}: {}", difference.offset, difference.message);
        lacks::refuse(&lacking, Exit::Failure, &format!("{message}; also"))?;
        let again = format!("`{} start --again {}`", session.command(), tp.topic);
        Err(Failure::new(Exit::Failure, message)
            .hint(format_args!("while it is copying, {again} copies it anew")))
    }
}
