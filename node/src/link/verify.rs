//! Reads a partition again on both sides and compares the records, in bounded steps at its leader here.
//!
//! The node keeps nothing between steps: the caller passes a cursor back, so a verification survives a change of leader.
//! It covers the offsets that both sides had committed when it began.

use super::Links;
use super::pull::records::{AnswerComparison, compare_answer, record_bytes, skips_of};
use super::pull::survey::{TAIL_BATCHES, first_record, tail};
use super::remote::{EARLIEST, Isolation, LATEST, Remote, RemoteError};
use crate::error::ServeError;
use crate::partition::{Partition, ReadUpTo};
use kafka_protocol::error::ResponseError;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;
use strandline_metadata::links::{LinkKind, LinkedTopic};
use strandline_record::{LeaderEpoch, Offset, TopicPartition};
use strandline_wire::v1::VerifyLinkResponse;
use tokio::time::Instant;

/// A step ends after this many bytes or this time.
const STEP_BYTES: u64 = 64 << 20;
const STEP_TIME: Duration = Duration::from_secs(2);
/// Size of one read, where everything is compared and where a sample is.
const READ_BYTES: usize = 4 << 20;
const SAMPLE_BYTES: usize = 256 << 10;
/// About this many of the newest bytes are always compared.
const NEWEST_BYTES: u64 = 64 << 20;
/// Of the older offsets, one in this many is.
const SAMPLE_EVERY: u64 = 100;

/// The part of a verification that is left.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Cursor {
    position: i64,
    /// From this offset on, everything is compared.
    whole_from: i64,
    end: i64,
    /// Number of offsets that were compared so far.
    compared: u64,
}

impl Cursor {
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
        response: VerifyLinkResponse::default(),
    };
    let mut cursor = match cursor {
        [] => verifier.begin(all).await?,
        bytes => postcard::from_bytes(bytes).ok().filter(|cursor: &Cursor| cursor.position >= 0).ok_or_else(
            || ServeError::InvalidRequest("the cursor is not that of a verification".to_owned()),
        )?,
    };
    let (first, until) = (cursor.position, Instant::now() + STEP_TIME);
    while cursor.position < cursor.end && verifier.response.different_offset.is_none() {
        if verifier.response.bytes >= STEP_BYTES || Instant::now() >= until {
            if cursor.position == first {
                let why =
                    format!("the two clusters return no records to compare at offset {first}; try again");
                return Err(ServeError::OtherCluster(why));
            }
            verifier.response.cursor = postcard::to_stdvec(&cursor).expect("integers can be encoded").into();
            break;
        }
        verifier.compare_next(&mut cursor).await?;
    }
    links.board.update(tp, verifier.epoch, linked.state, |progress| progress.verified = cursor.compared);
    Ok(verifier.response)
}

impl Verifier<'_> {
    /// Chooses the offsets to compare, and checks that the copy is not longer than its original.
    async fn begin(&mut self, all: bool) -> Result<Cursor, ServeError> {
        // The copy's end is read before that of the original, which is here if the topic does not pull.
        self.partition.prepare_append().await;
        let before = self.partition.copy_ends()?;
        let stable_there = self.offset_there(LATEST, Isolation::Committed).await?;
        let end_there = self.offset_there(LATEST, Isolation::Uncommitted).await?;
        let start_there = self.offset_there(EARLIEST, Isolation::Uncommitted).await?;
        let ends = self.partition.copy_ends()?;
        let stable_end = ends.stable_end.filter(|_| ends.is_settled).ok_or(ServeError::OffsetNotAvailable)?;
        let mut start = ends.log_start.max(start_there);
        if self.linked.since_ms.is_some() && ends.log_start == Offset::ZERO {
            start = start.max(first_record(&self.partition, self.epoch).await?.unwrap_or(ends.log_end));
        }
        let mut end = stable_end.min(stable_there);
        if !self.is_copied {
            let number = usize::try_from(self.partition.tp().partition.get()).unwrap_or(usize::MAX);
            end = end.min(self.linked.opened_at.get(number).copied().unwrap_or(Offset::ZERO));
        } else if self.linked.state.pulls() && end_there < before.high_watermark {
            self.differs(
                end_there,
                format!("the other log ends, but the copy goes on to offset {}", before.high_watermark),
            );
        } else if !self.linked.state.pulls() && ends.log_end < stable_there {
            self.differs(
                ends.log_end,
                format!("this log ends, but the other one goes on to offset {stable_there}"),
            );
        }
        let mut cursor =
            Cursor { position: start.get(), whole_from: start.get(), end: end.get(), compared: 0 };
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
        let (tp, from) = (self.partition.tp(), Offset(cursor.position));
        let is_sample = cursor.position < cursor.whole_from;
        let max_bytes = if is_sample { SAMPLE_BYTES } else { READ_BYTES };
        let (topic, number) = (self.partition.topic(), tp.partition.get());
        let data = match self
            .remote
            .fetch(topic, number, from.get(), max_bytes as i32, Isolation::Committed)
            .await
        {
            Ok(data) => data,
            Err(RemoteError::Code(ResponseError::ThrottlingQuotaExceeded)) => return Ok(()),
            Err(RemoteError::Code(ResponseError::OffsetOutOfRange)) => {
                match self.offset_there(EARLIEST, Isolation::Uncommitted).await? {
                    start if start > from => cursor.position = start.get(),
                    _ => self.differs(from, "the other log has become shorter".to_owned()),
                }
                return Ok(());
            }
            Err(error) => return Err(other_cluster(error)),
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
        let AnswerComparison { comparison, unreadable } =
            compare_answer(&self.links.context, tp.topic, own, data, skips, None).await?;
        self.response.records += comparison.equal;
        self.response.bytes += bytes as u64;
        let reached = comparison.difference.map_or(comparison.end, |it| it.offset).get().min(cursor.end);
        let width = reached.abs_diff(cursor.position);
        (cursor.position, cursor.compared) = (reached, cursor.compared.saturating_add(width));
        match (comparison.difference, unreadable) {
            _ if reached == cursor.end => {}
            (Some(difference), _) => self.differs(difference.offset, difference.kind.to_string()),
            (None, Some(unreadable)) => {
                self.differs(Offset(reached), format!("on the other cluster, {unreadable}"))
            }
            // A new leader on either side may not show the records yet.
            (None, None) if width == 0 => tokio::time::sleep(STEP_TIME / 10).await,
            (None, None) => cursor.leave_out(width, self.links.context.random_u64()),
        }
        Ok(())
    }

    async fn offset_there(&self, timestamp: i64, isolation: Isolation) -> Result<Offset, ServeError> {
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
        let mut cursor = Cursor { position: 0, whole_from: 10_000_000, end: 10_000_100, compared: 0 };
        while cursor.position < cursor.whole_from {
            (cursor.position, cursor.compared) = (cursor.position + 10, cursor.compared + 10);
            cursor.leave_out(10, rng.random());
        }
        assert!((95_000..105_000).contains(&cursor.compared), "{cursor:?}");
        assert!(cursor.position < cursor.whole_from + 10, "{cursor:?}");
        let before = cursor;
        cursor.leave_out(u64::MAX, u64::MAX - 1);
        assert_eq!(cursor, before);
    }
}
