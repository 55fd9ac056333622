//! Reads a copy of the topic in which Confluent's registry, Karapace and Redpanda keep their state.
//!
//! Key and value of a record are JSON. The key's `keytype` says what the value sets; a record without a value removes it.

use crate::commands::lost_progress;
use crate::exit::{Exit, Failure};
use crate::output::Output;
use serde::Deserialize;
use serde_json::{Map, Value};
use std::collections::BTreeMap;
use std::time::Duration;
use strandline_backup::schemas::scopes;
use strandline_backup::schemas::snapshot::{Entry, Snapshot, plain, split};
use strandline_client::{AutoOffsetReset, Client, OffsetSpec, TopicPartition};
use tokio::time::Instant;

const POLL_RECORDS: usize = 1000;
const POLL_WAIT: Duration = Duration::from_millis(200);

#[derive(Deserialize)]
struct Key {
    keytype: String,
    subject: Option<String>,
    version: Option<u32>,
}

/// Returns the state after the topic's last record. Fails if no record arrives for `timeout`.
pub async fn read(client: &Client, topic: &str, timeout: Duration, out: Output) -> Result<Snapshot, Failure> {
    let partitions = client.topic(topic).await?.partitions.len();
    if partitions != 1 {
        return Err(Failure::usage(format_args!(
            "topic {topic} has {partitions} partitions; the records of a registry are in order only in a topic with one"
        )));
    }
    let partition = TopicPartition::new(topic, 0);
    let ends = client.admin().list_offsets([(partition.clone(), OffsetSpec::Latest)]).await?;
    let end = ends[&partition].offset.unwrap_or(0);
    let mut consumer =
        client.consumer().auto_offset_reset(AutoOffsetReset::Earliest).auto_commit(false).build()?;
    consumer.assign([partition.clone()])?;
    let mut state = State::default();
    let mut progress = Instant::now();
    let mut position = 0;
    while position < end {
        for record in consumer.poll(POLL_RECORDS, POLL_WAIT).await? {
            state.apply(record.key.as_deref().unwrap_or_default(), record.value.as_deref()).map_err(
                |error| {
                    let offset = record.offset;
                    Failure::new(
                        Exit::Failure,
                        format_args!(
                            "the record at offset {offset} of {topic} is not one of a registry: {error}"
                        ),
                    )
                },
            )?;
        }
        // The position also moves past aborted records.
        if let Some(next) = consumer.position(&partition).filter(|next| *next > position) {
            (position, progress) = (next, Instant::now());
        }
        if progress.elapsed() > timeout {
            return Err(Failure::new(
                Exit::Unreachable,
                format_args!("no record of {topic} arrived within {timeout:?}"),
            ));
        }
    }
    lost_progress::report(&consumer, out);
    consumer.close_within(timeout).await?;
    Ok(Snapshot { versions: state.versions.into_values().collect(), ..state.rest })
}

#[derive(Default)]
struct State {
    versions: BTreeMap<(String, u32), Entry>,
    /// Without versions.
    rest: Snapshot,
}

impl State {
    fn apply(&mut self, key: &[u8], value: Option<&[u8]>) -> serde_json::Result<()> {
        let Key { keytype, subject, version } = serde_json::from_slice(key)?;
        let subject = plain(&subject.unwrap_or_default());
        let value = value.filter(|value| !value.is_empty());
        let members = || value.map_or(Ok(Map::new()), serde_json::from_slice::<Map<String, Value>>);
        match (keytype.as_str(), value) {
            ("SCHEMA", Some(value)) => {
                let entry = Entry { subject, ..serde_json::from_slice(value)? };
                self.rest.note_id(entry.context(), entry.id);
                self.versions.insert(entry.key(), entry);
            }
            ("SCHEMA", None) => drop(self.versions.remove(&(subject, version.unwrap_or(0)))),
            ("CONFIG", _) => {
                self.rest.scopes.entry(subject).or_default().settings = scopes::known(members()?)
            }
            ("MODE", _) => {
                let mode = members()?.get("mode").and_then(Value::as_str).map(str::to_owned);
                self.rest.scopes.entry(subject).or_default().mode = mode;
            }
            ("DELETE_SUBJECT", Some(_)) => {
                let last: Option<u32> =
                    serde_json::from_value(members()?.remove("version").unwrap_or_default())?;
                let marked =
                    self.versions.range_mut((subject.clone(), 0)..=(subject, last.unwrap_or(u32::MAX)));
                marked.for_each(|(_, entry)| entry.deleted = true);
            }
            // Written when the mode IMPORT begins: it removes the deleted versions of a subject or a context.
            ("CLEAR_SUBJECT", Some(_)) => self.versions.retain(|_, entry| {
                let is_meant = entry.subject == subject || split(&subject) == (entry.context(), "");
                !(entry.deleted && is_meant)
            }),
            // The others are about elections, contexts, and features that this registry does not have.
            _ => {}
        }
        Ok(())
    }
}
