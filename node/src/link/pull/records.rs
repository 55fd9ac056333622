//! Compares fetched records with the local ones, and appends them.

use super::partition::Step;
use super::{Puller, stale};
use crate::context::Context;
use crate::context::journal_room::WriteClass;
use crate::error::ServeError;
use crate::link::losses;
use crate::partition::{OwnBatches, ReadUpTo};
use bytes::Bytes;
use kafka_protocol::messages::fetch_response::PartitionData;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::Ordering;
use strandline_core::link::pull::{ComparisonResult, Pull, PullFailure};
use strandline_limits::{ClientName, Owner};
use strandline_metadata::configs;
use strandline_metadata::links::{LinkKind, LinkedTopic};
use strandline_record::{
    BatchHeader, BatchIter, CommittedBatches, Comparison, ComparisonRules, Conversion, Difference,
    DifferenceKind, FetchedBatches, Offset, PartitionId, ProducerId, Record, TopicId, UnreadableBatch,
    compare_records,
};

/// Fewer bytes than this are checked on the runtime's thread, because a change of threads would cost more.
const INLINE_BYTES_MAX: usize = 32 << 10;

/// Result of [`compare_response`].
#[derive(Debug)]
pub struct ResponseComparison {
    pub comparison: Comparison,
    /// The remote batch at which the comparison ended.
    pub unreadable: Option<UnreadableBatch>,
}

/// The offset below which the records of a response are committed or aborted.
pub fn stable_end_of(data: &PartitionData) -> Offset {
    let known = Some(data.last_stable_offset).filter(|offset| *offset >= 0);
    Offset(known.unwrap_or(i64::MAX).min(data.high_watermark))
}

/// Returns the committed records in the response to a fetch from `from` on with `read_committed`.
pub fn committed_in(data: &PartitionData, from: Offset, skips: &[Offset]) -> Conversion {
    let aborted = data.aborted_transactions.iter().flatten();
    let aborted: Vec<_> = aborted.map(|it| (ProducerId(it.producer_id.0), Offset(it.first_offset))).collect();
    let bytes = data.records.clone().unwrap_or_default();
    FetchedBatches { bytes: &bytes, from, upto: Some(stable_end_of(data)), aborted: &aborted, skips }
        .committed()
}

/// The offsets of a partition whose unreadable batches become fillers.
pub fn skips_of(linked: &LinkedTopic, partition: PartitionId) -> Vec<Offset> {
    let skipped = linked.skipped.range((partition, Offset::ZERO)..=(partition, Offset(i64::MAX)));
    skipped.map(|(_, offset)| *offset).collect()
}

/// Compares the response to a fetch with batches of a local topic that were read from the same offset.
///
/// Compaction keeps the last record of each key that is not deleted. So from `records_end` on, the end of the last
/// local record, it excuses only the absence of deleted keys.
pub async fn compare_response(
    context: &Context,
    topic: TopicId,
    own: OwnBatches,
    data: PartitionData,
    skips: Vec<Offset>,
    records_end: Option<Offset>,
) -> Result<ResponseComparison, ServeError> {
    let image = context.image();
    let setting = |key: &str| image.topics.get(&topic).and_then(|it| configs::effective(&it.configs, key));
    let stamps = setting("message.timestamp.type");
    let tombstones_ms = setting("delete.retention.ms").and_then(|ms| ms.parse::<i64>().ok());
    let expired_ms = context.clock.wall_ms().saturating_sub(tombstones_ms.unwrap_or(i64::MAX));
    // Kafka stamps the records of reverse replication anew.
    let ignores_timestamps = stamps == Some("LogAppendTime")
        && image.links.of_topic(topic).is_some_and(|(link, _)| link.kind == LinkKind::Kafka);
    let rules = ComparisonRules { compacted: own.ends.is_compacted, ignores_timestamps };
    let bytes = own.batches.len() + record_bytes(&data);
    let compare = move || {
        let local = own.committed();
        let remote = committed_in(&data, own.from, &skips);
        if let Some(unreadable) = local.unreadable.filter(|_| local.batches.is_empty()) {
            return Err(ServeError::Storage(unreadable.to_string()));
        }
        let mut comparison = compare_records(&local.batches, &remote.batches, rules);
        if let Some(first) =
            records_end.filter(|first| comparison.difference.is_none() && *first < comparison.end)
        {
            let beyond = || remote.batches.records().filter(move |record| record.offset >= first);
            let missing = first_kept(beyond, expired_ms).filter(|offset| *offset < comparison.end);
            comparison.difference =
                missing.map(|offset| Difference { offset, kind: DifferenceKind::OnlyThere });
        }
        let unreadable = remote.unreadable.filter(|_| remote.batches.end() <= comparison.end);
        Ok(ResponseComparison { comparison, unreadable })
    };
    off_runtime(context, bytes, compare).await?
}

/// Returns the offset of the first record that is not deleted by a tombstone among them from `expired_ms` or before.
fn first_kept<I: Iterator<Item = Record>>(records: impl Fn() -> I, expired_ms: i64) -> Option<Offset> {
    let expired = records().filter(|it| it.value.is_none() && it.timestamp_ms <= expired_ms);
    // Copied, so that a key does not keep its whole decompressed batch in memory.
    let deleted: BTreeMap<Vec<u8>, Offset> =
        expired.filter_map(|it| Some((it.key?.to_vec(), it.offset))).collect();
    let is_deleted = |record: &Record| {
        record.key.as_deref().and_then(|key| deleted.get(key)).is_some_and(|at| record.offset <= *at)
    };
    records().find(|record| !is_deleted(record)).map(|record| record.offset)
}

/// The number of bytes of records in a response.
pub fn record_bytes(data: &PartitionData) -> usize {
    data.records.as_ref().map_or(0, Bytes::len)
}

/// Runs a job that decompresses `bytes` on another thread, unless it is small. The runtime also sends heartbeats.
pub async fn off_runtime<T: Send + 'static>(
    context: &Context,
    bytes: usize,
    job: impl FnOnce() -> T + Send + 'static,
) -> Result<T, ServeError> {
    match bytes < INLINE_BYTES_MAX {
        true => Ok(job()),
        false => context.reads.run(job).await.ok_or(ServeError::ShuttingDown),
    }
}

/// Carries out `PullAction::Compare`.
pub(super) async fn compare(step: &Step, from: Offset, records_end: Offset, data: PartitionData) {
    let copy = &step.copy;
    let compared = async {
        let own =
            copy.partition.read_for_copy(copy.epoch, from, 2 * record_bytes(&data), ReadUpTo::LogEnd).await?;
        let first_end = BatchHeader::parse(&own.batches).map_or(from, |header| header.next_offset());
        // No skips here: a batch that was damaged remotely after it was copied is no reason to cut the good copy.
        let ResponseComparison { comparison, unreadable } = compare_response(
            &copy.links.context,
            copy.partition.tp().topic,
            own,
            data,
            Vec::new(),
            Some(records_end),
        )
        .await?;
        let upto = match comparison.difference {
            Some(difference) => difference.offset,
            None if unreadable.is_some() => comparison.end.max(first_end),
            None => comparison.end,
        };
        let has_equal = comparison.equal > 0;
        let differs = comparison.difference.is_some();
        Ok::<_, ServeError>(ComparisonResult { upto, has_equal, differs })
    };
    match compared.await {
        Ok(compared) => drop(step.report(|pull| pull.compared(compared))),
        Err(error) => step.wait(error),
    }
}

/// Carries out `PullAction::Copy`.
pub(super) async fn append(puller: &Puller, step: &Step, from: Offset, data: PartitionData) {
    let (topic, number) = step.copy.key();
    let skips = skips_of(&step.copy.linked, PartitionId(number));
    let fetched = data.records.clone().unwrap_or_default();
    let converted =
        off_runtime(&puller.links.context, record_bytes(&data), move || committed_in(&data, from, &skips));
    let Conversion { batches, unreadable } = match converted.await {
        Ok(conversion) => conversion,
        Err(error) => return step.wait(error),
    };
    if let Err(error) = stale::check(puller, &step.copy, &fetched, &batches).await {
        return step.wait(error);
    }
    let bytes = batches.bytes().len();
    let link = ClientName { client_id: format!("link {}", puller.name).into(), ..ClientName::default() };
    let mut room = puller.links.context.journal_room.ask(WriteClass::Replication, Owner::Client(link), bytes);
    room.granted().await;
    if write(step, batches).await {
        puller.counters.bytes_in.fetch_add(bytes as u64, Ordering::Relaxed);
    }
    drop(room);
    if let Some(unreadable) = unreadable {
        let is_mirror = puller.link().is_some_and(|link| link.kind == LinkKind::Strandline);
        let command = if is_mirror { "mirror" } else { "migrate" };
        let mut headers = BatchIter::new(&fetched).map_while(Result::ok).map(|(header, _)| header);
        let header = headers.find(|header| header.last_offset() >= unreadable.offset);
        let size = header.map(|it| format!(" (records by its header: {})", it.count())).unwrap_or_default();
        step.fail(PullFailure::Stopped(format!(
            "{unreadable}{size}; let another replica lead the partition there, or give the batch up with \
             `strandline {command} skip {topic}:{number} {}`",
            unreadable.offset
        )));
    }
}

/// Carries out `PullAction::Fill`.
pub(super) async fn fill(puller: &Puller, step: &Step, offsets: Range<Offset>, missed: u64) {
    let fillers = match CommittedBatches::gap(offsets.start, offsets.end) {
        Ok(fillers) => fillers,
        Err(error) => {
            return step.fail(PullFailure::Stopped(format!("the other log begins too far ahead: {error}")));
        }
    };
    let context = &puller.links.context;
    let lost = Offset(offsets.end.get().saturating_sub_unsigned(missed))..offsets.end;
    if missed > 0
        && let Err(error) = losses::note_missed(context, step.copy.partition.tp(), lost, false).await
    {
        return step.wait(error);
    }
    // The log start is about to pass all earlier records.
    step.copy.inspect(|state| state.empty_at_ms = Some(context.now_ms()));
    if write(step, fillers).await && missed > 0 {
        puller.counters.missed_records.fetch_add(missed, Ordering::Relaxed);
        let (topic, partition) = step.copy.key();
        tracing::warn!(%topic, partition, offsets = missed, before = %offsets.end,
            "the other cluster deleted records before they were copied; raise the link's rate or the retention there");
    }
}

/// Appends batches at the log end. Returns whether it did.
async fn write(step: &Step, batches: CommittedBatches) -> bool {
    let end = batches.end();
    let bytes = batches.bytes().len() as u64;
    if batches.is_empty() || step.report(Pull::appending).is_none() {
        return false;
    }
    let appended = step.copy.partition.append_copy(step.copy.epoch, batches).await;
    match &appended {
        Ok(_) => drop(step.report(|pull| pull.appended(end, bytes))),
        Err(error) => step.wait(error),
    }
    appended.is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_expired_tombstone_excuses_missing_records() {
        let record = |offset, value: Option<Bytes>| Record {
            offset: Offset(offset),
            timestamp_ms: 100,
            key: Some(Bytes::from_static(b"k")),
            value,
            headers: Vec::new(),
        };
        let log = [record(5, Some(Bytes::new())), record(6, None), record(7, Some(Bytes::new()))];
        assert_eq!(first_kept(|| log[..2].iter().cloned(), 100), None);
        assert_eq!(first_kept(|| log[..2].iter().cloned(), 99), Some(Offset(5)));
        assert_eq!(first_kept(|| log.iter().cloned(), 100), Some(Offset(7)));
    }
}
