//! Writes rejected records to their topics, each once. A topic need not have a `dedup.key`, so a claim decides.
//!
//! ```text
//!  claim, with the ends of the topics ─► read back: mine? ─► write, with the header ingest-resubmitted ─► mark as done
//! ```
//!
//! If the writer dies in between, its claim expires. The next one then searches the topic from the claim's offsets
//! for the header, and writes only what is not there.

use super::marks::{Claim, Entry, Mark, RESUBMITTED};
use super::{Outcome, Outcomes};
use crate::normalise::EventId;
use crate::pipeline::Ingest;
use crate::record::header;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use strandline_client::{Error, Isolation, OffsetSpec, ReadOptions, Record, TopicPartition};
use strandline_gateway::extension::RecordDraft;
use tokio::time::{Instant, timeout};

/// Header of a resubmitted record, with the id that it has among the rejected events.
const HEADER: &str = "ingest-resubmitted";
/// Time after which a claim expires. It exceeds [`BEGIN_WITHIN`], the producer's timeout and the usual differences
/// between clocks together.
const LEASE_MS: i64 = 60_000;
/// Time after its claim in which a record may be handed to the producer.
const BEGIN_WITHIN: Duration = Duration::from_secs(10);
/// Time for searching a topic.
const SEARCH_WITHIN: Duration = Duration::from_secs(10);

/// A rejected record that now matches its schemas.
pub(super) struct PendingRecord {
    pub(super) id: EventId,
    pub(super) draft: RecordDraft,
    /// The claim of an earlier attempt.
    pub(super) claim: Option<std::sync::Arc<Claim>>,
}

fn is_busy() -> Outcome {
    Outcome::Failed("another attempt has claimed the record; try again in a minute".into())
}

impl Ingest {
    /// Writes the records that nobody else has written or is writing.
    pub(super) async fn write_once(
        &self,
        records: Vec<PendingRecord>,
        outcomes: &mut Outcomes,
    ) -> Result<(), Error> {
        let mut ends = BTreeMap::new();
        let mut searched = BTreeMap::new();
        let mut open = Vec::new();
        for record in records {
            let topic = record.draft.topic.to_string();
            if let Some(claim) = &record.claim {
                if self.client.now_ms() < claim.at_ms.saturating_add(LEASE_MS) {
                    outcomes.insert(record.id, is_busy());
                    continue;
                }
                let key = (claim.offset, topic.clone());
                if !searched.contains_key(&key) {
                    searched.insert(key.clone(), self.search(&topic, claim).await);
                }
                let known = match &searched[&key] {
                    Ok(found) => found.contains(&record.id).then_some(Outcome::Already),
                    Err(why) => Some(Outcome::Failed(format!(
                        "an earlier attempt may have written the record, and the search for its header {HEADER} failed: {why}"
                    ))),
                };
                if let Some(outcome) = known {
                    outcomes.insert(record.id, outcome);
                    continue;
                }
            }
            if !ends.contains_key(&topic) {
                ends.insert(topic.clone(), self.end_offsets(&topic).await);
            }
            match &ends[&topic] {
                Ok(_) => open.push(record),
                Err(error) => drop(outcomes.insert(record.id, Outcome::Failed(error.to_string()))),
            }
        }
        if open.is_empty() {
            return Ok(());
        }
        let producer = self.producer()?;
        let began = Instant::now();
        let replaced =
            |record: &PendingRecord| (record.id.to_string(), record.claim.as_ref().map(|claim| claim.offset));
        let claim = Entry::Claim {
            at_ms: self.client.now_ms(),
            ends: ends.into_iter().filter_map(|(topic, ends)| Some((topic, ends.ok()?))).collect(),
            ids: open.iter().map(replaced).collect(),
        };
        let mine = self.marks.add(&self.client, &producer, &claim).await?;
        let ids: Vec<EventId> = open.iter().map(|record| record.id).collect();
        let mut sent = Vec::new();
        for (record, mark) in open.into_iter().zip(self.marks.of(&self.client, &ids).await?) {
            let outcome = match mark {
                Some(Mark::Claimed(claim))
                    if Some(claim.offset) == mine && began.elapsed() < BEGIN_WITHIN =>
                {
                    let marked = Record::from(record.draft).header(HEADER, record.id.to_string());
                    sent.push((record.id, producer.send(marked).await));
                    continue;
                }
                Some(Mark::Claimed(_)) => is_busy(),
                Some(Mark::Done) => Outcome::Already,
                None => Outcome::Failed(format!(
                    "the topic {RESUBMITTED} has too many marks, or was not read yet"
                )),
            };
            outcomes.insert(record.id, outcome);
        }
        for (id, handle) in sent {
            let written = async { handle?.await }.await;
            outcomes.insert(id, Outcome::of_write(written, None));
        }
        Ok(())
    }

    /// The high watermarks of a topic, by partition.
    async fn end_offsets(&self, topic: &str) -> Result<Vec<i64>, Error> {
        let admin = self.client.admin().with_isolation(Isolation::Uncommitted);
        let count = admin.describe_topic(topic).await?.partitions.len() as i32;
        let all: Vec<_> =
            (0..count).map(|number| (TopicPartition::new(topic, number), OffsetSpec::Latest)).collect();
        Ok(admin.list_offsets(all).await?.into_values().map(|end| end.offset.unwrap_or(0)).collect())
    }

    /// The resubmitted records that a topic has got since a claim.
    async fn search(&self, topic: &str, claim: &Claim) -> Result<BTreeSet<EventId>, String> {
        let search = async {
            // They are written outside of transactions, but may lie behind an open one of another producer.
            let client = self.client.with_isolation(Isolation::Uncommitted);
            let mut found = BTreeSet::new();
            let starts = claim.ends.get(topic).into_iter().flatten().copied().chain(std::iter::repeat(0));
            let starts: Vec<(i64, i64)> = self.end_offsets(topic).await?.into_iter().zip(starts).collect();
            for (number, (end, mut next)) in (0..).zip(starts) {
                let partition = TopicPartition::new(topic, number);
                while next < end {
                    let page =
                        client.read(&partition, OffsetSpec::Offset(next), ReadOptions::default()).await?;
                    found.extend(
                        page.records
                            .iter()
                            .filter_map(|record| EventId::parse(&header(&record.headers, HEADER)?)),
                    );
                    next = page.next_offset;
                }
            }
            Ok::<_, Error>(found)
        };
        let found = timeout(SEARCH_WITHIN, search)
            .await
            .map_err(|_| format!("it took more than {SEARCH_WITHIN:?}"))?;
        found.map_err(|error| error.to_string())
    }
}
