//! Dry runs of the commands of links that give up records.

use super::{LinkName, Session, plural, select};
use crate::exit::{Exit, Failure};
use crate::table::{or_dash, table};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use strandline_client::TopicPartition;
use strandline_client::links::{LinkPartition, LinkState, LinkTopic};

/// Counts the records in the copies that `start --again` deletes.
pub(super) async fn again(session: &Session, name: &LinkName, topics: &[String]) -> Result<(), Failure> {
    let status = session.find(name).await?;
    let mut counts = BTreeMap::new();
    for topic in select(&status, topics)? {
        check_state(topic, &[LinkState::Copying])?;
        let records = topic.partitions.iter().map(|p| p.leader.map(|_| p.log_end - p.log_start));
        counts.insert(topic.name.clone(), records.sum::<Option<i64>>());
    }
    show(session, &counts, "would delete these records here, and copy those that the other cluster still has")
}

/// Prints the number of records that each topic would lose; `None` if it is unknown.
pub(super) fn show(
    session: &Session,
    counts: &BTreeMap<String, Option<i64>>,
    text: &str,
) -> Result<(), Failure> {
    let total: Option<i64> = counts.values().copied().sum();
    let topics: Value =
        counts.iter().map(|(name, count)| json!({ "name": name, "deleted_records": count })).collect();
    session.out.show(&json!({ "dry_run": true, "deleted_records": total, "topics": topics }), || {
        let rows = counts.iter().map(|(name, count)| [name.clone(), or_dash(*count)]);
        format!("{text}\n{}", table(["topic", "records"], rows))
    })
}

/// Describes a switch. It gives up only the records of the `open` transactions.
pub(super) fn switch(
    session: &Session,
    link: &str,
    topics: &[String],
    open: &[String],
) -> Result<(), Failure> {
    let document = json!({ "dry_run": true, "link": link, "topics": topics, "open_transactions": open });
    session.out.show(&document, || {
        let ids = super::status::lines("open transaction", open.iter().map(|id| id.escape_debug().to_string()));
        let loss = match open.is_empty() {
            true => "no transaction is open, so no record is lost",
            false => "--yes would abort them; in the primary, `strandline txn abort --dry-run` counts their records",
        };
        format!(
            "would switch {}, unless the mirror lacks something that `strandline mirror verify` names\n{ids}{loss}",
            plural(topics.len(), "topic")
        )
    })
}

/// Describes the batch that `skip` gives up. Only the node that has tried to read it knows its header.
pub(super) fn skip(
    session: &Session,
    topic: &LinkTopic,
    tp: &TopicPartition,
    offset: i64,
) -> Result<(), Failure> {
    check_state(topic, &[LinkState::Copying, LinkState::Closing])?;
    let LinkPartition { stopped, end_there, .. } = &topic.partitions[tp.partition as usize];
    let most = end_there.map(|end| (end - offset).max(0));
    let document =
        json!({ "dry_run": true, "offset": offset, "stopped": stopped, "records_from_offset": most });
    session.out.show(&document, || {
        let rest =
            most.map(|most| format!(", of {} from there on", plural(most, "record"))).unwrap_or_default();
        let state = match stopped {
            Some(why) => format!("has stopped: {why}"),
            None => "has not stopped, and a batch that can be read is copied in any case".to_owned(),
        };
        format!("would leave out the batch at offset {offset}{rest}\n{tp} {state}")
    })
}

fn check_state(topic: &LinkTopic, allowed: &[LinkState]) -> Result<(), Failure> {
    match allowed.contains(&topic.state) {
        true => Ok(()),
        false => Err(Failure::new(
            Exit::Refused,
            format!("topic '{}' is {}, not copying", topic.name, topic.state),
        )),
    }
}
