//! Plans the fetches that are due, and applies their responses to the positions.

use super::{Positions, ReadState, Slot};
use crate::consumer::progress::{AutoOffsetReset, Chunk, FetchedPartition, PlannedFetch};
use crate::error::{Error, ErrorKind};
use crate::types::TopicPartition;
use strandline_record::BatchIter;
use tokio::time::Instant;

impl Positions {
    pub(crate) fn buffered(&self) -> usize {
        self.buffered
    }

    /// Returns the partitions to fetch: they are being read, not paused, not busy, and have less than
    /// `partition_bytes` buffered. A broker fills its response in the order of the request, so the partitions that
    /// have received the least come first.
    pub(crate) fn due_fetches(&self, now: Instant, partition_bytes: usize) -> Vec<PlannedFetch> {
        let due = |slot: &Slot| {
            matches!(slot.state, ReadState::Reading)
                && !slot.busy
                && !slot.paused
                && slot.retry_at.is_none_or(|at| at <= now)
                && slot.buffered() < partition_bytes
        };
        let want = |(tp, slot): (&TopicPartition, &Slot)| PlannedFetch {
            partition: tp.clone(),
            topic: slot.topic,
            incarnation: slot.incarnation,
            offset: slot.fetch_offset,
            last_fetched_epoch: slot.fetch_epoch,
            hot: slot.hot,
        };
        let mut slots: Vec<_> = self.slots.iter().filter(|(_, slot)| due(slot)).collect();
        slots.sort_by_key(|(_, slot)| slot.served);
        slots.into_iter().map(want).collect()
    }

    /// Holds back the next fetch until a fetch or a lookup of the partition has ended.
    pub(crate) fn fetching(&mut self, tp: &TopicPartition, incarnation: u64) {
        if let Some(slot) = self.current(tp, incarnation) {
            slot.busy = true;
        }
    }

    /// Delays the next fetch until `retry_at`, without counting a failure.
    pub(crate) fn delay(&mut self, tp: &TopicPartition, incarnation: u64, retry_at: Instant) {
        if let Some(slot) = self.current(tp, incarnation) {
            slot.retry_at = Some(retry_at);
        }
    }

    /// Returns the time after `now` when the next delayed partition is due.
    pub(crate) fn next_retry(&self, now: Instant) -> Option<Instant> {
        self.slots
            .values()
            .filter(|slot| !slot.busy)
            .filter_map(|slot| slot.retry_at)
            .filter(|at| *at > now)
            .min()
    }

    /// Handles the response to a fetch. Returns whether there is something for the application.
    pub(crate) fn fetched(
        &mut self,
        tp: &TopicPartition,
        incarnation: u64,
        response: &FetchedPartition,
    ) -> bool {
        let reset = self.reset;
        let Some(slot) = self.current(tp, incarnation) else { return false };
        slot.busy = false;
        (slot.retry_at, slot.failures) = (None, 0);
        slot.error = None;
        if let Some((epoch, end_offset)) = response.diverging {
            let (position, read) = slot.progress.handed_out();
            if position <= end_offset && read <= epoch {
                // Only records that were fetched ahead are gone, and the application has not seen them. The
                // next fetch carries the epoch of the records handed out, and so checks whether the leader
                // still has those.
                self.fetch_from(tp, position, if read < 0 { epoch } else { read });
                return false;
            }
            // The consumer may have read an epoch that the leader does not have, below the end of the
            // leader's log.
            let end_offset = slot.shared_end(epoch, end_offset);
            slot.progress.records().truncate(end_offset);
            let error = Error::new(
                ErrorKind::Truncated { partition: tp.clone(), position, epoch, end_offset },
                format!(
                    "the log of {tp} was truncated to offset {end_offset} (epoch {epoch}) after this consumer had read \
                     to {position}: records that were read are gone"
                ),
            );
            match reset {
                AutoOffsetReset::Error => self.stop(tp, error),
                _ => {
                    self.errors.push_back(error);
                    self.start_at(tp, end_offset, epoch);
                }
            }
            return true;
        }
        slot.high_watermark = slot.high_watermark.max(response.high_watermark);
        slot.log_start = slot.log_start.max(response.log_start);
        let asked = slot.fetch_offset;
        let mut end = asked;
        let mut epoch = slot.fetch_epoch;
        let mut from = None;
        let mut batches = BatchIter::new(&response.batches);
        let mut damaged = None;
        let mut covered = 0;
        let mut first = asked;
        loop {
            let begin = batches.position();
            match batches.next() {
                None => break,
                Some(Ok((header, _))) => {
                    if header.next_offset().get() <= end {
                        // The batch ends before the requested offset.
                        continue;
                    }
                    from.get_or_insert(begin);
                    slot.note_epoch(header.leader_epoch().get(), first);
                    first = header.next_offset().get();
                    (end, epoch) = (header.next_offset().get(), header.leader_epoch().get());
                    covered = batches.position();
                }
                Some(Err(error)) if error.is_truncated() => break,
                Some(Err(error)) => {
                    damaged = Some(error);
                    break;
                }
            }
        }
        slot.hot = from.is_some();
        if let Some(from) = from {
            slot.looked_up_for = None;
            let bytes = response.batches.slice(from..covered);
            self.buffered += bytes.len();
            self.bytes_fetched += bytes.len() as u64;
            let slot = self.slots.get_mut(tp).expect("found above");
            // A partition that was quiet for long gains the precedence of only a few chunks.
            self.chunk_bytes_max = self.chunk_bytes_max.max(bytes.len() as u64);
            let floor = self.served_max.saturating_sub(2 * self.chunk_bytes_max);
            slot.served = slot.served.max(floor) + bytes.len() as u64;
            self.served_max = self.served_max.max(slot.served);
            if slot.chunks.is_empty() && slot.stream.is_none() {
                self.ready.push_back(tp.clone());
            }
            slot.chunks.push_back(Chunk { bytes, end, epoch, aborted: response.aborted.clone() });
            (slot.fetch_offset, slot.fetch_epoch) = (end, epoch);
        } else if let Some(error) = damaged {
            let error = Error::new(
                ErrorKind::Corrupt(tp.clone()),
                format!("the batch of {tp} at offset {asked} is damaged: {error}; seek past it to continue"),
            );
            self.stop(tp, error);
        }
        true
    }

    /// Handles the leader's response that the requested offset is not in the log.
    pub(crate) fn out_of_range(
        &mut self,
        tp: &TopicPartition,
        incarnation: u64,
        log_start: i64,
        high_watermark: i64,
    ) {
        let reset = self.reset;
        let Some(slot) = self.current(tp, incarnation) else { return };
        let position = slot.progress.position();
        slot.progress.records().forget_earlier(position..log_start);
        if let Some(spec) = slot.looked_up_for
            && spec.begins_at_log_start(position, log_start)
        {
            self.start_for(tp, spec, log_start);
            return;
        }
        if (log_start..=high_watermark).contains(&position) {
            // Only records that were fetched ahead are gone.
            self.resume_at_position(tp);
            return;
        }
        let what =
            if position < log_start { "has been removed by retention" } else { "is past the end of the log" };
        let error = Error::new(
            ErrorKind::OffsetOutOfRange {
                partition: tp.clone(),
                position,
                log_start_offset: log_start,
                high_watermark,
            },
            format!(
                "offset {position} of {tp} {what}: the log starts at {log_start} and ends before {high_watermark}"
            ),
        );
        let Some(spec) = reset.spec() else { return self.stop(tp, error) };
        if position > high_watermark {
            // A position never goes back silently.
            self.errors.push_back(error);
            self.unresolve(tp, spec);
            return;
        }
        tracing::warn!(partition = %tp, position, log_start, "position reset: {error}");
        match self.open_record_before_reset(tp, position) {
            Some(offset) => self.skip_to(tp, offset, error),
            None => {
                self.unresolve(tp, spec);
                self.slots.get_mut(tp).expect("found above").skip_cause = Some(error);
            }
        }
    }
}
