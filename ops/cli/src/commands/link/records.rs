//! The subcommands `lost` and `strays`, for records that only one side has.

use super::{LinkName, Session, lacks, partitions_of, plural, select};
use crate::commands::consume::writer::{Writer, standard_output};
use crate::exit::{Exit, Failure};
use crate::output::{Output, human_bytes};
use crate::record_format::RecordFormat;
use crate::table::{list, table};
use serde_json::{Value, json};
use std::fs::File;
use strandline_client::TopicPartition;
use strandline_client::links::{Lack, LackKind, LinkPage, LinkState, LostRange};

const DEFAULT_FORMAT: &str = "%t %p %o %k %v";

#[derive(Debug, clap::Args)]
pub struct LostArgs {
    /// Only these topics
    #[arg(value_name = "TOPIC")]
    topics: Vec<String>,
    /// Print the records instead of their ranges of offsets
    #[arg(long)]
    records: bool,
    /// Format of a record, as for `strandline consume`; '%t %p %o %k %v' if not given
    #[arg(long, value_name = "FORMAT", requires = "records")]
    format: Option<RecordFormat>,
    /// Only those of this link; without it, also those of links that have ended
    #[arg(long, value_name = "NAME")]
    link: Option<String>,
}

#[derive(Debug, clap::Args)]
pub struct StraysArgs {
    /// Only these topics
    #[arg(value_name = "TOPIC")]
    topics: Vec<String>,
    /// Append them to their partitions in this cluster, as new records
    #[arg(long)]
    add: bool,
    /// Format of a record, as for `strandline consume`; '%t %p %o %k %v' if not given
    #[arg(long, value_name = "FORMAT", conflicts_with = "add")]
    format: Option<RecordFormat>,
    #[command(flatten)]
    name: LinkName,
}

impl LostArgs {
    pub(super) async fn run(self, session: &Session) -> Result<(), Failure> {
        let mut lost = session.links.lost(self.link.as_deref().unwrap_or_default()).await?;
        let is_named = |topic: &str| self.topics.is_empty() || self.topics.iter().any(|name| name == topic);
        lost.ranges.retain(|range| is_named(&range.partition.topic));
        if self.records {
            let mut writer = writer(self.format, session.out)?;
            for range in &lost.ranges {
                let mut next = Some(range.first_offset);
                while let Some(offset) = next {
                    next = write(&mut writer, &session.links.read_lost(range, offset).await?)?;
                }
            }
        } else {
            let ranges: Value = lost.ranges.iter().map(range_document).collect();
            let document = json!({ "ranges": ranges, "silent_nodes": lost.silent_nodes });
            session.out.show(&document, || range_table(&lost.ranges))?;
        }
        match lost.silent_nodes.as_slice() {
            [] => Ok(()),
            nodes => {
                let message = format!("nodes that did not respond may keep more records: {}", list(nodes));
                Err(Failure::new(Exit::Warning, message))
            }
        }
    }
}

fn range_document(range: &LostRange) -> Value {
    json!({
        "topic": &*range.partition.topic, "partition": range.partition.partition, "first_offset": range.first_offset,
        "end_offset": range.end_offset, "bytes": range.bytes, "node": range.node_id, "id": range.id,
    })
}

fn range_table(ranges: &[LostRange]) -> String {
    if ranges.is_empty() {
        return "no records were cut".to_owned();
    }
    let rows = ranges.iter().map(|range| {
        [
            range.partition.topic.to_string(),
            range.partition.partition.to_string(),
            range.first_offset.to_string(),
            range.end_offset.to_string(),
            human_bytes(range.bytes as f64),
            range.node_id.to_string(),
        ]
    });
    table(["topic", "partition", "first offset", "end offset", "size", "kept by node"], rows)
}

impl StraysArgs {
    pub(super) async fn run(self, session: &Session) -> Result<(), Failure> {
        let status = session.find(&self.name).await?;
        let link = &status.settings.name;
        let mut topics = select(&status, &self.topics)?;
        topics.retain(|topic| matches!(topic.state, LinkState::Open | LinkState::Returning));
        let partitions: Vec<_> = topics.into_iter().flat_map(partitions_of).collect();
        let is_hiding = |lack: &Lack| lack.kind == LackKind::Partitions && !lack.may_pass;
        let hidden = session.lacks(link, &self.topics, lacks::PATIENCE, is_hiding).await?;
        let complete = lacks::refuse(&hidden, Exit::Warning, "there may be more strays");
        if self.add {
            return add_strays(session, link, &partitions).await.and(complete);
        }
        let mut writer = writer(self.format, session.out)?;
        let mut count = 0;
        for partition in &partitions {
            let mut offset = None;
            loop {
                let page = session.links.read_strays(link, partition, offset).await?;
                count += page.records.len();
                offset = write(&mut writer, &page)?;
                if offset.is_none() {
                    break;
                }
            }
        }
        session.out.remark(&format!("{} written there after the cutover", plural(count, "record")));
        complete
    }
}

async fn add_strays(session: &Session, link: &str, partitions: &[TopicPartition]) -> Result<(), Failure> {
    let mut added = Vec::new();
    let mut total = 0_u64;
    for tp in partitions {
        let records = session.links.add_strays(link, tp).await.map_err(|error| {
            Failure::from(error).context(format_args!("after adding {}", plural(total, "record")))
        })?;
        if records > 0 {
            total = total.saturating_add(records);
            added.push(json!({ "topic": &*tp.topic, "partition": tp.partition, "records": records }));
        }
    }
    session.out.show(&json!({ "link": link, "added": total, "partitions": added }), || {
        format!("added {} to {}", plural(total, "record"), plural(added.len(), "partition"))
    })
}

fn writer(format: Option<RecordFormat>, out: Output) -> Result<Writer<File>, Failure> {
    Writer::with_format(format.as_ref(), DEFAULT_FORMAT, out, standard_output()?)
}

/// Prints a page, and returns the offset of the next one.
fn write(writer: &mut Writer<File>, page: &LinkPage) -> Result<Option<i64>, Failure> {
    page.records.iter().for_each(|record| writer.add(record));
    writer.flush()?;
    Ok(page.next_offset)
}
