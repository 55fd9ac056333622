//! Reads a partition again on both sides and compares the records, in bounded steps at its local leader.
//!
//! The node keeps nothing between steps: the caller passes a cursor back, so a verification survives a change of leader.
//! It covers the offsets that both sides had committed when it began, and the copy must reach the last stable offset
//! that its original had then. In a compacted topic, a full verification also compares the last value of each key.

use super::Links;
use super::last_values::{LastValues, Side};
use super::pull::records::{
    ResponseComparison, committed_in, compare_response, off_runtime, record_bytes, skips_of,
};
use super::pull::survey::{TAIL_BATCHES, first_record, tail};
use super::remote::{EARLIEST, Isolation, LATEST, Remote, RemoteError};
use crate::error::ServeError;
use crate::partition::{Partition, ReadUpTo};
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::fetch_response::PartitionData;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use strandline_metadata::links::{LinkKind, LinkedTopic};
use strandline_record::{CommittedBatches, LeaderEpoch, Offset, TopicPartition};
use strandline_wire::v1::VerifyLinkResponse;
use tokio::time::{Instant, sleep, timeout};

/// A step ends after this many bytes or this time.
const STEP_BYTES: u64 = 64 << 20;
const STEP_TIME: Duration = Duration::from_secs(2);
/// Size of one read, where everything is compared and where a sample is.
const READ_BYTES: usize = 4 << 20;
const SAMPLE_BYTES: usize = 256 << 10;
/// Smallest read. Reads begin small and grow while the other cluster responds, because a quota refuses large ones for
/// good.
const READ_BYTES_MIN: usize = 16 << 10;
/// Longest wait for one remote read. With [`STEP_TIME`], it is below the SDK's time-out for a request.
const READ_TIME: Duration = Duration::from_secs(6);
/// Most reads in a row that a quota refuses or delays.
const REFUSALS_MAX: u32 = 60;
/// Pause when a side lacks records that it should soon have, and the most such pauses in a row.
const PAUSE: Duration = Duration::from_millis(200);
const PAUSES_MAX: u32 = 75;
/// About this many of the newest bytes are always compared.
const NEWEST_BYTES: u64 = 64 << 20;
/// Of the older offsets, one in this many is.
const SAMPLE_EVERY: u64 = 100;

/// The part of a verification that is left.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Cursor {
    position: i64,
    /// From this offset on, everything is compared.
    whole_from: i64,
    end: i64,
    /// Number of offsets that were compared so far.
    compared: u64,
    start: i64,
    /// The offset that the copy must reach.
    owed: i64,
    read_bytes: usize,
    refusals: u32,
    pauses: u32,
    last_values: Option<LastValues>,
    /// The offset up to which the original is read beyond `end`, for records that replace unmatched values.
    replaced_until: Option<i64>,
}

/// The result of reading one side.
enum ReadOutcome<T> {
    Records(T),
    /// The offset is below this log start offset.
    BeginsAt(Offset),
    /// The read must be repeated, unless it has found a difference.
    Nothing,
}

impl Cursor {
    /// Pauses, and returns `false` once that has happened too often.
    async fn pause(&mut self) -> bool {
        sleep(PAUSE).await;
        self.pauses = self.pauses.saturating_add(1);
        self.pauses <= PAUSES_MAX
    }

    async fn await_records(&mut self, at: Offset) -> Result<(), ServeError> {
        let why = format!("the two clusters return no records to compare at offset {at}; try again");
        if self.pause().await { Ok(()) } else { Err(ServeError::OtherCluster(why)) }
    }

    /// Moves past a sample of `width` offsets. `random` chooses how many are left out after it.
    fn leave_out(&mut self, width: u64, random: u64) {
        let left_out = random % width.saturating_mul(2 * (SAMPLE_EVERY - 1)).saturating_add(1);
        self.position =
            self.position.max(self.position.saturating_add_unsigned(left_out).min(self.whole_from));
    }
}

struct Verifier<'a> {
    links: &'a Links,
    partition: Arc<Partition>,
    epoch: LeaderEpoch,
    linked: Arc<LinkedTopic>,
    remote: Arc<Remote>,
    /// Whether the two logs should still grow together.
    is_copied: bool,
    is_paused: bool,
    response: VerifyLinkResponse,
}

/// Takes one step of comparing a partition that this node leads: everything, or else the newest records and a sample of
/// the rest. `cursor` is that of the previous response, or empty.
pub async fn step(
    links: &Links,
    tp: TopicPartition,
    all: bool,
    cursor: &[u8],
) -> Result<VerifyLinkResponse, ServeError> {
    let image = links.context.image();
    let unlinked = || ServeError::LinkRefused("the topic belongs to no link".to_owned());
    let (link, linked) = image.links.of_topic(tp.topic).ok_or_else(unlinked)?;
    let partition = links.broker.partition_or_error(tp)?;
    let mut verifier = Verifier {
        links,
        epoch: partition.copy_ends()?.leader_epoch,
        partition,
        linked: linked.clone(),
        remote: links.remotes.get(link),
        is_copied: linked.state.pulls() || link.kind == LinkKind::Strandline || image.links.pushes(tp.topic),
        is_paused: link.paused,
        response: VerifyLinkResponse::default(),
    };
    if !verifier.is_copied && linked.opened_at.len() <= tp.partition.get() as usize {
        // The partition was added locally, and has never had a counterpart.
        return Ok(verifier.response);
    }
    let mut cursor = match cursor {
        [] => verifier.begin(all).await?,
        bytes => postcard::from_bytes(bytes).ok().filter(|cursor: &Cursor| cursor.position >= 0).ok_or_else(
            || ServeError::InvalidRequest("the cursor is not that of a verification".to_owned()),
        )?,
    };
    let until = Instant::now() + STEP_TIME;
    while verifier.response.different_offset.is_none() {
        if verifier.response.bytes >= STEP_BYTES || Instant::now() >= until {
            verifier.response.cursor = postcard::to_vec(&cursor).expect("integers can be encoded").into();
            break;
        }
        if cursor.position < cursor.end {
            verifier.compare_next(&mut cursor).await?;
        } else if let Some(values) = cursor.last_values.take() {
            cursor.last_values = verifier.judge_values(values, &mut cursor).await?;
        } else if verifier.is_complete(&mut cursor).await? {
            break;
        }
    }
    links.tracker.update(tp, verifier.epoch, linked.state, |progress| progress.verified = cursor.compared);
    Ok(verifier.response)
}

impl Verifier<'_> {
    /// Chooses the offsets to compare, and checks that the copy is not longer than its original.
    async fn begin(&mut self, all: bool) -> Result<Cursor, ServeError> {
        // The copy's end is read before that of the original, which is local if the topic does not pull.
        self.partition.prepare_append().await;
        let before = self.partition.copy_ends()?;
        let remote_stable_end = self.remote_offset(LATEST, Isolation::Committed).await?;
        let remote_end = self.remote_offset(LATEST, Isolation::Uncommitted).await?;
        let remote_start = self.remote_offset(EARLIEST, Isolation::Uncommitted).await?;
        let ends = self.partition.copy_ends()?;
        let stable_end = ends.stable_end.filter(|_| ends.is_settled).ok_or(ServeError::OffsetNotAvailable)?;
        let mut start = ends.log_start.max(remote_start);
        if self.linked.since_ms.is_some() && ends.log_start == Offset::ZERO {
            start = start.max(first_record(&self.partition, self.epoch).await?.unwrap_or(ends.log_end));
        }
        let mut end = stable_end.min(remote_stable_end);
        if !self.is_copied {
            let number = usize::try_from(self.partition.tp().partition.get()).unwrap_or(usize::MAX);
            end = end.min(self.linked.opened_at.get(number).copied().unwrap_or(Offset::ZERO));
        } else if self.linked.state.pulls() && remote_end < before.high_watermark {
            self.differs(
                remote_end,
                format!("the other log ends, but the copy goes on to offset {}", before.high_watermark),
            );
        } else if !self.linked.state.pulls() && ends.log_end < remote_stable_end {
            self.differs(
                ends.log_end,
                format!("this log ends, but the other one goes on to offset {remote_stable_end}"),
            );
        }
        let mut cursor = Cursor {
            position: start.get(),
            whole_from: start.get(),
            end: end.get(),
            start: start.get(),
            owed: if self.linked.state.pulls() { remote_stable_end.get() } else { stable_end.get() },
            read_bytes: SAMPLE_BYTES,
            last_values: (all && ends.is_compacted).then(LastValues::default),
            ..Cursor::default()
        };
        if !all && start < end {
            // The last batches tell about how many bytes an offset has.
            let last = tail(&self.partition, self.epoch, start..end, TAIL_BATCHES).await?;
            let offsets_in = |bytes: u64| {
                end.get().abs_diff(last.first.get()).saturating_mul(bytes) / last.bytes.max(1) as u64
            };
            cursor.whole_from = cursor.end.saturating_sub_unsigned(offsets_in(NEWEST_BYTES).max(1));
            cursor.leave_out(offsets_in(SAMPLE_BYTES as u64) / 2, self.links.context.random_u64());
        }
        Ok(cursor)
    }

    /// Compares one read of both sides.
    async fn compare_next(&mut self, cursor: &mut Cursor) -> Result<(), ServeError> {
        let tp = self.partition.tp();
        let from = Offset(cursor.position);
        let data = match self.fetch(from, cursor).await? {
            ReadOutcome::Records(data) => data,
            ReadOutcome::BeginsAt(start) => {
                cursor.position = start.get();
                return Ok(());
            }
            ReadOutcome::Nothing => return Ok(()),
        };
        let bytes = record_bytes(&data);
        let own = match self.partition.read_for_copy(self.epoch, from, 2 * bytes, ReadUpTo::StableEnd).await {
            Err(ServeError::OffsetOutOfRange { log_start, .. }) if log_start > from => {
                cursor.position = log_start.get();
                return Ok(());
            }
            own => own?,
        };
        let skips = skips_of(&self.linked, tp.partition);
        let ResponseComparison { comparison, unreadable } =
            compare_response(&self.links.context, tp.topic, own.clone(), data.clone(), skips.clone(), None)
                .await?;
        self.response.bytes += bytes as u64;
        let reached = comparison.difference.map_or(comparison.end, |it| it.offset).get().min(cursor.end);
        let width = reached.abs_diff(cursor.position);
        cursor.position = reached;
        if !cursor.last_values.as_ref().is_some_and(LastValues::is_repeated) {
            self.response.records += comparison.equal;
            cursor.compared = cursor.compared.saturating_add(width);
        }
        if let Some(mut values) = cursor.last_values.take() {
            let take = move || {
                let sides = [own.committed(), committed_in(&data, from, &skips)];
                let [local, remote] =
                    sides.map(|it| it.batches.records().take_while(move |it| it.offset.get() < reached));
                values.take(local, remote);
                values
            };
            cursor.last_values = Some(off_runtime(&self.links.context, bytes, take).await?);
        }
        if width > 0 {
            cursor.pauses = 0;
        }
        match (comparison.difference, unreadable) {
            _ if reached == cursor.end => {}
            (Some(difference), _) => self.differs(difference.offset, difference.kind.to_string()),
            (None, Some(unreadable)) => {
                self.differs(Offset(reached), format!("on the other cluster, {unreadable}"))
            }
            // A new leader on either side may not show the records yet.
            (None, None) if width == 0 => cursor.await_records(from).await?,
            (None, None) => cursor.leave_out(width, self.links.context.random_u64()),
        }
        Ok(())
    }

    /// Takes one step with the values that only one side has at the end of a reading. Returns those left to judge.
    async fn judge_values(
        &mut self,
        mut values: LastValues,
        cursor: &mut Cursor,
    ) -> Result<Option<LastValues>, ServeError> {
        let Some((offset, side)) = values.first() else {
            let rest = values.rest();
            if rest.is_some() {
                (cursor.position, cursor.replaced_until) = (cursor.start, None);
            }
            return Ok(rest);
        };
        // Compaction may have removed a value because of a record that was written after the verification began.
        let original = if self.linked.state.pulls() { Side::There } else { Side::Here };
        let until = match cursor.replaced_until {
            Some(until) => until,
            None => self.stable_end(original).await?.get(),
        };
        cursor.replaced_until = Some(until);
        if cursor.position < until {
            match self.read(original, Offset(cursor.position), cursor).await? {
                ReadOutcome::Records(batches) => {
                    cursor.position = batches.end().get();
                    let bytes = batches.bytes().len();
                    let replace = move || {
                        batches.records().for_each(|record| values.replace(&record));
                        Some(values)
                    };
                    return off_runtime(&self.links.context, bytes, replace).await;
                }
                ReadOutcome::BeginsAt(start) => cursor.position = start.get(),
                ReadOutcome::Nothing => {}
            }
            return Ok(Some(values));
        }
        // It may also have removed the value and its tombstone from this side since the value was read.
        match self.read(side, offset, cursor).await? {
            ReadOutcome::Records(batches) => {
                let end = batches.end();
                let bytes = batches.bytes().len();
                let list = move || batches.records().map(|record| record.offset).collect::<BTreeSet<_>>();
                let present = off_runtime(&self.links.context, bytes, list).await?;
                if present.contains(&offset) {
                    let cluster = if side == Side::Here { "this" } else { "the other" };
                    self.differs(
                        offset,
                        format!("only {cluster} cluster has this record, the last value of its key"),
                    );
                }
                values.forget(side, |at| at < end && !present.contains(&at));
            }
            ReadOutcome::BeginsAt(start) => values.forget(side, |at| at < start),
            ReadOutcome::Nothing => {}
        }
        Ok(Some(values))
    }

    /// Whether the copy has reached the offset that it owes. One that does not get there soon is a difference.
    async fn is_complete(&mut self, cursor: &mut Cursor) -> Result<bool, ServeError> {
        if !self.is_copied || cursor.end >= cursor.owed {
            return Ok(true);
        }
        let end = self.stable_end(if self.linked.state.pulls() { Side::Here } else { Side::There }).await?;
        if end.get() < cursor.owed && (self.is_paused || !cursor.pause().await) {
            self.differs(end, format!("the copy ends, but its original goes on to offset {}", cursor.owed));
        }
        Ok(end.get() >= cursor.owed)
    }

    async fn stable_end(&self, side: Side) -> Result<Offset, ServeError> {
        if side == Side::There {
            return self.remote_offset(LATEST, Isolation::Committed).await;
        }
        self.partition.prepare_append().await;
        self.partition.copy_ends()?.stable_end.ok_or(ServeError::OffsetNotAvailable)
    }

    /// Reads the committed records of one side.
    async fn read(
        &mut self,
        side: Side,
        from: Offset,
        cursor: &mut Cursor,
    ) -> Result<ReadOutcome<CommittedBatches>, ServeError> {
        let context = &self.links.context;
        let skips = skips_of(&self.linked, self.partition.tp().partition);
        let read = match side {
            Side::Here => {
                match self.partition.read_for_copy(self.epoch, from, READ_BYTES, ReadUpTo::StableEnd).await {
                    Ok(own) => off_runtime(context, own.batches.len(), move || own.committed()).await?,
                    Err(ServeError::OffsetOutOfRange { log_start, .. }) if log_start > from => {
                        return Ok(ReadOutcome::BeginsAt(log_start));
                    }
                    Err(error) => return Err(error),
                }
            }
            Side::There => match self.fetch(from, cursor).await? {
                ReadOutcome::Records(data) => {
                    off_runtime(context, record_bytes(&data), move || committed_in(&data, from, &skips))
                        .await?
                }
                ReadOutcome::BeginsAt(start) => return Ok(ReadOutcome::BeginsAt(start)),
                ReadOutcome::Nothing => return Ok(ReadOutcome::Nothing),
            },
        };
        if read.batches.is_empty() {
            return cursor.await_records(from).await.map(|()| ReadOutcome::Nothing);
        }
        Ok(ReadOutcome::Records(read.batches))
    }

    /// Reads the remote log. A throttled response is an order to wait (KIP-219), which the next read obeys.
    async fn fetch(
        &mut self,
        from: Offset,
        cursor: &mut Cursor,
    ) -> Result<ReadOutcome<PartitionData>, ServeError> {
        let most = if cursor.position < cursor.whole_from { SAMPLE_BYTES } else { READ_BYTES };
        let max_bytes = cursor.read_bytes.clamp(READ_BYTES_MIN, most);
        let topic = self.partition.topic();
        let number = self.partition.tp().partition.get();
        let fetch = self.remote.fetch(topic, number, from.get(), max_bytes as i32, Isolation::Committed);
        let fetched = timeout(READ_TIME, fetch).await;
        match fetched {
            Ok(Ok(data)) => {
                (cursor.read_bytes, cursor.refusals) = (max_bytes + max_bytes / 4, 0);
                return Ok(ReadOutcome::Records(data));
            }
            Ok(Err(RemoteError::Code(ResponseError::ThrottlingQuotaExceeded))) | Err(_) => {
                if cursor.refusals >= REFUSALS_MAX {
                    return Err(ServeError::LinkRefused(format!(
                        "the other cluster keeps holding back the batch at offset {from}; raise consumer_byte_rate of \
                         the link's user there"
                    )));
                }
                (cursor.read_bytes, cursor.refusals) = (max_bytes / 2, cursor.refusals + 1);
                // A quota's window may stay full for much longer than the pause that it names.
                sleep(PAUSE * cursor.refusals.min(5)).await;
            }
            Ok(Err(RemoteError::Code(ResponseError::OffsetOutOfRange))) => {
                match self.remote_offset(EARLIEST, Isolation::Uncommitted).await? {
                    start if start > from => return Ok(ReadOutcome::BeginsAt(start)),
                    _ => self.differs(from, "the other log has become shorter".to_owned()),
                }
            }
            Ok(Err(error)) => return Err(other_cluster(error)),
        }
        Ok(ReadOutcome::Nothing)
    }

    async fn remote_offset(&self, timestamp: i64, isolation: Isolation) -> Result<Offset, ServeError> {
        let partition = (&**self.partition.topic(), self.partition.tp().partition.get());
        let listed = self.remote.list_offsets(&[partition], timestamp, isolation).await.pop();
        let listed = listed.expect("there is an answer for each partition").map_err(other_cluster)?;
        Ok(Offset(listed.offset))
    }

    fn differs(&mut self, offset: Offset, difference: String) {
        (self.response.different_offset, self.response.difference) = (Some(offset.get()), difference);
    }
}

fn other_cluster(error: RemoteError) -> ServeError {
    match error.is_transient() {
        true => ServeError::OtherCluster(error.to_string()),
        false => ServeError::LinkRefused(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    #[test]
    fn samples_cover_a_hundredth_and_never_pass_the_newest_records() {
        let mut rng = StdRng::seed_from_u64(1);
        let mut cursor = Cursor { position: 0, whole_from: 10_000_000, end: 10_000_100, ..Cursor::default() };
        while cursor.position < cursor.whole_from {
            (cursor.position, cursor.compared) = (cursor.position + 10, cursor.compared + 10);
            cursor.leave_out(10, rng.random());
        }
        assert!((95_000..105_000).contains(&cursor.compared), "{cursor:?}");
        assert!(cursor.position < cursor.whole_from + 10, "{cursor:?}");
        let before = cursor.clone();
        cursor.leave_out(u64::MAX, u64::MAX - 1);
        assert_eq!(cursor, before);
    }
}
