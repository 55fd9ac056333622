//! The topic that remembers which rejected events were resubmitted. It has one partition, so every reader agrees on
//! which of two claims came first. It is created at the first resubmission.
//!
//! ```text
//!  {"done":[ID,…]}                                          these were written
//!  {"claim":{"at_ms","ends":{TOPIC:[OFFSET,…]},"ids":[[ID,OFFSET of the claim that it replaces, or null],…]}}
//! ```

use crate::normalise::EventId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use strandline_client::{
    Client, Error, ErrorCode, NewTopic, OffsetSpec, Producer, ReadOptions, Record, TopicPartition,
};
use tokio::sync::Mutex;
use tokio::time::Instant;

/// Topic of the marks.
pub const RESUBMITTED: &str = "ingest.resubmitted";

/// Most marks in memory. Beyond that, events are no longer marked; their identity still lets them count once.
const MAX_MARKS: usize = 1_000_000;
/// Most marks with which records of topics can still be claimed.
const MAX_WITH_CLAIMS: usize = 2_000_000;
/// Time for which lists do without marks after the cluster has refused them. Each refusal is in its audit log.
const RETRY_REFUSED: Duration = Duration::from_secs(60);
/// Time for which a list waits for the marks.
const LIST_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Entry {
    Done(Vec<String>),
    Claim { at_ms: i64, ends: BTreeMap<String, Vec<i64>>, ids: Vec<(String, Option<i64>)> },
}

/// The announcement that somebody is about to write records to their topics.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Claim {
    /// Its offset among the marks.
    pub(super) offset: i64,
    /// Its time, in milliseconds since the Unix epoch.
    pub(super) at_ms: i64,
    /// The end offsets of the topics' partitions before the records were written.
    pub(super) ends: BTreeMap<String, Vec<i64>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Mark {
    Done,
    Claimed(Arc<Claim>),
}

#[derive(Default)]
struct MarksState {
    topic_id: Option<[u8; 16]>,
    next: i64,
    marks: BTreeMap<EventId, Mark>,
    refused_at: Option<Instant>,
}

impl MarksState {
    fn apply(&mut self, offset: i64, entry: Entry) {
        match entry {
            Entry::Done(ids) => {
                for id in ids.iter().filter_map(|id| EventId::parse(id)) {
                    if self.marks.len() < MAX_MARKS || self.marks.contains_key(&id) {
                        self.marks.insert(id, Mark::Done);
                    }
                }
            }
            Entry::Claim { at_ms, ends, ids } => {
                let claim = Arc::new(Claim { offset, at_ms, ends });
                for (id, replaces) in ids {
                    let Some(id) = EventId::parse(&id) else { continue };
                    let holds = match self.marks.get(&id) {
                        None => self.marks.len() < MAX_WITH_CLAIMS,
                        Some(Mark::Claimed(earlier)) => replaces == Some(earlier.offset),
                        Some(Mark::Done) => false,
                    };
                    if holds {
                        self.marks.insert(id, Mark::Claimed(claim.clone()));
                    }
                }
            }
        }
    }

    /// Reads the topic to its end. If this is cancelled, the pages so far are kept.
    async fn catch_up(&mut self, client: &Client) -> Result<(), Error> {
        let id = match client.admin().describe_topic(RESUBMITTED).await {
            Ok(topic) => Some(*topic.id.0.as_bytes()),
            Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => return Ok(()),
            Err(error) => return Err(error),
        };
        if self.topic_id != id {
            *self = MarksState { topic_id: id, ..MarksState::default() };
        }
        loop {
            let from = if self.next == 0 { OffsetSpec::Earliest } else { OffsetSpec::Offset(self.next) };
            let page =
                client.read(&TopicPartition::new(RESUBMITTED, 0), from, ReadOptions::default()).await?;
            for record in &page.records {
                if let Ok(entry) = serde_json::from_slice(record.value.as_deref().unwrap_or_default()) {
                    self.apply(record.offset, entry);
                }
            }
            self.next = page.next_offset;
            if self.next >= page.high_watermark {
                return Ok(());
            }
        }
    }
}

/// One process's copy of the marks. Callers set the deadlines.
#[derive(Default)]
pub(crate) struct Marks(Mutex<MarksState>);

impl Marks {
    /// The current marks of these rejected events.
    pub(super) async fn of(&self, client: &Client, ids: &[EventId]) -> Result<Vec<Option<Mark>>, Error> {
        let mut state = self.0.lock().await;
        let caught_up = state.catch_up(client).await;
        state.refused_at = caught_up.as_ref().is_err_and(Error::is_access_denied).then(Instant::now);
        caught_up.map(|()| ids.iter().map(|id| state.marks.get(id).cloned()).collect())
    }

    /// Those of these rejected events that were resubmitted, as far as that can be found out quickly.
    pub(crate) async fn done(&self, client: &Client, ids: &[EventId]) -> Vec<EventId> {
        if ids.is_empty() {
            return Vec::new();
        }
        let look = async {
            let is_refused = self.0.lock().await.refused_at.is_some_and(|at| at.elapsed() < RETRY_REFUSED);
            if is_refused { None } else { self.of(client, ids).await.ok() }
        };
        let marks = tokio::time::timeout(LIST_TIMEOUT, look).await.ok().flatten().unwrap_or_default();
        ids.iter().zip(marks).filter(|(_, mark)| *mark == Some(Mark::Done)).map(|(id, _)| *id).collect()
    }

    /// Appends an entry, and returns its offset.
    pub(super) async fn add(
        &self,
        client: &Client,
        producer: &Producer,
        entry: &Entry,
    ) -> Result<Option<i64>, Error> {
        if client.known_topic(RESUBMITTED).is_none() {
            let topic = NewTopic::new(RESUBMITTED)
                .partitions(1)
                .config("retention.ms", "-1")
                .config("retention.bytes", "-1");
            if client.admin().describe_topic(RESUBMITTED).await.is_err()
                && let Err(error) = client.admin().create_topic(topic).await
                && error.code() != Some(ErrorCode::TopicExists)
            {
                return Err(error);
            }
            client.topic(RESUBMITTED).await?;
        }
        let value = serde_json::to_vec(entry).expect("strings are JSON");
        Ok(producer.send_and_wait(Record::to(RESUBMITTED).partition(0).value(value)).await?.offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_claim_holds_until_one_names_it_or_the_record_is_written() {
        let id = EventId::of(b"a");
        let claim = |replaces| Entry::Claim {
            at_ms: 0,
            ends: BTreeMap::new(),
            ids: vec![(id.to_string(), replaces)],
        };
        let mut state = MarksState::default();
        let entries = [
            (claim(None), Some(0)),
            (claim(None), Some(0)),
            (claim(Some(0)), Some(2)),
            (claim(Some(0)), Some(2)),
            (Entry::Done(vec![id.to_string()]), None),
            (claim(Some(2)), None),
        ];
        for (offset, (entry, holder)) in (0..).zip(entries) {
            state.apply(offset, serde_json::from_str(&serde_json::to_string(&entry).unwrap()).unwrap());
            let found = if let Mark::Claimed(claim) = &state.marks[&id] { Some(claim.offset) } else { None };
            assert_eq!(found, holder, "{offset}");
        }
    }
}
