//! Reads from the leader: records and idempotent producers.
//!
//! A reader of committed records gets the stored batches and a list of the aborted transactions among them, and skips
//! those itself, so the node copies nothing.
//!
//! The SDK searches a time up to the high watermark; ListOffsets ends at the last stable offset, as in Kafka. For a
//! reader of committed records, the SDK reports the last stable offset as the end, so that a program that reads up to
//! the end finishes although it does not know of transactions. Lag in the command line and the dashboard counts to the
//! real high watermark, so that a held reader shows.

use super::{FetchWaiter, Partition, PartitionOffsets, ServeError};
use crate::remote::{LOAD_WAIT, Load, Miss};
use bytes::Bytes;
use std::sync::Arc;
use strandline_core::partition::ReadCheck;
use strandline_limits::{AffectedClients, Bottleneck, Limit, Position, ReadMemory, Reservation};
use strandline_record::{AbortedTransaction, BatchHeader, BatchIter, Isolation, LeaderEpoch, Offset};
use strandline_storage::{BatchesAndAborted, KnownProducer, PartitionLog, PinnedBatches, ReadError};
use tokio::time::{Instant, timeout_at};

/// Up to this size, batches from a file are copied out of the buffer of their read, which may be much larger.
const COPIED_BYTES_MAX: usize = 16 << 10;

/// Batches, and the aborted transactions that may have some of them.
pub(super) enum BatchData {
    Memory(BatchesAndAborted),
    Pinned((PinnedBatches, Vec<AbortedTransaction>)),
}

impl BatchData {
    fn size_in_bytes(&self) -> usize {
        match self {
            BatchData::Memory((read, _)) => read.bytes.len(),
            BatchData::Pinned((pinned, _)) => pinned.size_in_bytes(),
        }
    }

    fn next_offset(&self) -> Offset {
        match self {
            BatchData::Memory((read, _)) => read.next_offset,
            BatchData::Pinned((pinned, _)) => pinned.offsets.end,
        }
    }
}

/// A consumer's read request.
#[derive(Clone, Copy, Debug)]
pub struct ReadRequest {
    pub from: Offset,
    /// The leader epoch known to the client.
    pub leader_epoch: Option<LeaderEpoch>,
    /// Leader epoch of the record before `from`, as the client read it (KIP-320).
    pub last_fetched_epoch: Option<LeaderEpoch>,
    pub max_bytes: usize,
    pub min_one_batch: bool,
    /// Leave out batches without records, which Kafka clients cannot all read past.
    pub only_records: bool,
    /// Whether the caller can send [`Fetched::pinned`].
    pub may_pin: bool,
    pub isolation: Isolation,
}

impl ReadRequest {
    /// Chooses the offset below which this request gets records.
    pub(super) fn end(&self, high_watermark: Offset, stable_end: Offset) -> Offset {
        match self.isolation {
            Isolation::Uncommitted => high_watermark,
            Isolation::Committed => stable_end,
        }
    }
}

/// Whole batches below the high watermark or, for committed records, the stable end. The first one may begin before
/// the requested offset.
#[derive(Debug)]
pub struct Fetched {
    pub batches: Bytes,
    /// In place of `batches`, if they have stayed in the page cache. Only with [`ReadRequest::may_pin`].
    pub pinned: Option<PinnedBatches>,
    /// Offset at which to continue. With `only_records` it may have advanced although `batches` is empty.
    pub next_offset: Offset,
    pub high_watermark: Offset,
    /// First offset of the oldest transaction that is undecided at the high watermark; at most the high watermark.
    pub stable_end: Offset,
    /// For committed records: the aborted transactions that have a batch or their marker in `batches`. The reader
    /// skips their batches.
    pub aborted: Vec<AbortedTransaction>,
    pub log_start: Offset,
    pub leader_epoch: LeaderEpoch,
    /// Set if the client's log diverges from this one: the largest epoch at or below the one that the client
    /// named, and the end offset of that epoch.
    pub diverging: Option<(Option<LeaderEpoch>, Offset)>,
    pub tier: Tier,
}

/// The place from which a read got its batches.
#[derive(Clone, Debug)]
pub enum Tier {
    Local,
    Remote,
    /// They are in the bucket, and the read has none.
    Missed(Miss),
}

impl Fetched {
    /// A result without batches, as for a log without transactions.
    pub fn empty(from: Offset, log_start: Offset, high_watermark: Offset, leader_epoch: LeaderEpoch) -> Self {
        Fetched {
            batches: Bytes::new(),
            pinned: None,
            next_offset: from,
            high_watermark,
            stable_end: high_watermark,
            aborted: Vec::new(),
            log_start,
            leader_epoch,
            diverging: None,
            tier: Tier::Local,
        }
    }

    /// Whether it has batches from the bucket. Waiting for new records would not add to them.
    pub fn is_remote(&self) -> bool {
        matches!(self.tier, Tier::Remote) && !self.batches.is_empty()
    }

    /// Whether a limit of size ended the read before the visible end. Waiting for new records would not add to it.
    pub fn is_cut_short(&self, isolation: Isolation) -> bool {
        let end = if isolation == Isolation::Committed { self.stable_end } else { self.high_watermark };
        self.next_offset < end && !matches!(self.tier, Tier::Missed(_))
    }

    /// The load from the bucket after which the read should be repeated. The result has no batches then.
    pub fn load(&self) -> Option<Load> {
        if let Tier::Missed(Miss::Loading(load)) = &self.tier { Some(load.clone()) } else { None }
    }

    /// The headers of its batches, pinned or not.
    pub fn headers(&self) -> impl Iterator<Item = BatchHeader> {
        let pinned = self.pinned.iter().flat_map(|pinned| pinned.headers.iter().copied());
        BatchIter::new(&self.batches).flatten().map(|(header, _)| header).chain(pinned)
    }

    fn fill(&mut self, found: BatchData) {
        self.next_offset = found.next_offset();
        let mut aborted = match found {
            BatchData::Memory((read, aborted)) => {
                self.batches = read.bytes;
                aborted
            }
            BatchData::Pinned((pinned, aborted)) => {
                self.pinned = Some(pinned);
                aborted
            }
        };
        retain_present(&mut aborted, self.headers());
        self.aborted = aborted;
    }
}

impl Partition {
    /// Registers a waiter that is woken once, when the high watermark or a leader's log start advances, or the role
    /// ends. The stable end waits for markers to be below the high watermark, so it needs no event of its own.
    pub fn wake_on_change(&self, waiter: &Arc<FetchWaiter>) {
        self.event(|state, deferred| {
            deferred.skips_tick = true;
            state.waiters.add(waiter);
        });
    }

    /// Reads visible records, as far as the `memory` of their response allows. Does not wait for the bucket:
    /// see [`Fetched::load`].
    pub async fn read(&self, request: &ReadRequest, memory: &Reservation) -> Result<Fetched, ServeError> {
        let fetched = self.read_as_leader(request, memory).await?;
        let current = fetched.leader_epoch;
        match request.last_fetched_epoch {
            // The client has read from a successor of this leader, or its epoch is that of another log. Only in the
            // second case has it diverged; in the first it would go back and read records again.
            Some(asked) if asked > current && !Box::pin(self.is_newest_epoch(current)).await => {
                Err(ServeError::UnknownLeaderEpoch { asked, current })
            }
            _ => Ok(fetched),
        }
    }

    /// Whether the cluster confirms in time that the partition has no later leader epoch.
    async fn is_newest_epoch(&self, epoch: LeaderEpoch) -> bool {
        const DEADLINE: std::time::Duration = std::time::Duration::from_secs(1);
        self.context.metadata.confirm(DEADLINE).await
            && self.context.image().partition(self.tp).is_some_and(|agreed| agreed.leader_epoch == epoch)
    }

    async fn read_as_leader(
        &self,
        request: &ReadRequest,
        memory: &Reservation,
    ) -> Result<Fetched, ServeError> {
        let (check, is_current, mut fetched) = {
            let state = self.state.view();
            let leading = self.leading(&state, request.leader_epoch)?;
            let core = &leading.core;
            let local_start = core.log_start();
            let end = core.high_watermark();
            let log_end = core.log_end();
            let local = core.read_check(request.from);
            let is_current = core.offsets_available();
            let epoch = core.epoch();
            let log_start = state.log_start(local_start);
            let check = match request.from {
                from if from < log_start => ReadCheck::OutOfRange { log_start, log_end },
                from if from < local_start => ReadCheck::Ready { end },
                _ => local,
            };
            let diverging = self.divergence(&state, log_start, request);
            (check, is_current, Fetched { diverging, ..Fetched::empty(request.from, log_start, end, epoch) })
        };
        let visible_end = if let ReadCheck::Ready { end } = check { end } else { fetched.high_watermark };
        fetched.stable_end = self.stable_end_for(request.isolation, visible_end).await?;
        let upto = request.end(visible_end, fetched.stable_end);
        let is_held = request.isolation == Isolation::Committed
            && (fetched.stable_end..visible_end).contains(&request.from);
        if is_held && fetched.diverging.is_none() {
            // A reader that waits because of a damaged range gets the reason.
            self.log.exact_last_stable_offset(visible_end).map_err(|error| self.read_error(error))?;
        }
        match check {
            _ if fetched.diverging.is_some() => return Ok(fetched),
            ReadCheck::Ready { .. } if request.from < upto => {}
            // As at the high watermark: the leader before may have shown a later stable end (KIP-207).
            ReadCheck::Ready { .. } if !is_current => return Err(ServeError::OffsetNotAvailable),
            ReadCheck::Ready { .. } | ReadCheck::AtEnd => return Ok(fetched),
            ReadCheck::NotAvailable => return Err(ServeError::OffsetNotAvailable),
            ReadCheck::OutOfRange { .. } => {
                let Fetched { log_start, high_watermark, .. } = fetched;
                return Err(ServeError::OffsetOutOfRange { log_start, end: high_watermark.max(log_start) });
            }
        }
        if request.max_bytes == 0 && !request.min_one_batch {
            return Ok(fetched);
        }
        // Below the high watermark nothing changes within a leader epoch, so this needs no lock. The result
        // counts only if the epoch still holds afterwards: otherwise the log may have been truncated and have
        // grown again.
        let read = self.read_within(request, upto, &mut fetched, memory).await;
        self.still_leads(fetched.leader_epoch)?;
        read.map_err(|error| self.read_error(error))?;
        match fetched.tier {
            Tier::Missed(Miss::Failed(why)) => Err(ServeError::Bucket(why)),
            _ => Ok(fetched),
        }
    }

    /// Returns the stable end at a high watermark. Only a reader of committed records gets an error if the log cannot
    /// tell it; others are told the local start.
    pub(super) async fn stable_end_for(
        &self,
        isolation: Isolation,
        high_watermark: Offset,
    ) -> Result<Offset, ServeError> {
        if !self.log.has_transactions() {
            return Ok(high_watermark);
        }
        // Otherwise the log would load its transactions on this thread.
        self.prepare_append().await;
        let end = match isolation {
            Isolation::Uncommitted => Ok(self.stable_end_in_memory(high_watermark)),
            Isolation::Committed if self.log.is_ready_to_append() => {
                self.log.try_last_stable_offset(high_watermark)
            }
            // The load has failed, and the next attempt waits for the disk too.
            Isolation::Committed => {
                self.on_reader(move |log| log.try_last_stable_offset(high_watermark)).await
            }
        };
        end.map_err(|error| self.read_error(error))
    }

    /// Returns the stable end without waiting for the disk, or the local start if it is not in memory.
    fn stable_end_in_memory(&self, high_watermark: Offset) -> Offset {
        self.log
            .cached_last_stable_offset(high_watermark)
            .unwrap_or_else(|| self.log.log_start().min(high_watermark))
    }

    /// Returns the offsets of this replica, and the stable end at their high watermark.
    pub fn offsets_with_stable_end(&self) -> (PartitionOffsets, Offset) {
        let offsets = self.offsets();
        let stable_end = self.stable_end_in_memory(offsets.high_watermark);
        (offsets, stable_end)
    }

    /// Takes memory for the first read of a response. A long wait is recorded with the client that holds most.
    pub(crate) async fn wait_for_memory<'m>(
        &self,
        memory: &'m Reservation,
        bytes: usize,
        position: Position,
    ) -> ReadMemory<'m> {
        if let Some(part) = memory.try_take(bytes, position) {
            return part;
        }
        let describe = || Bottleneck {
            limit: Limit::ResponseMemory,
            owner: self.context.responses.largest_holder(),
            affected: AffectedClients::Topic(self.topic().clone()),
        };
        Box::pin(self.context.bottlenecks.during(describe, memory.take(bytes, position))).await
    }

    /// Like [`Partition::read_log`], but takes the batches' size from the budget for responses. When that is short, the
    /// first read of a response (`min_one_batch`) waits for it, and later ones return nothing.
    pub(super) async fn read_within(
        &self,
        request: &ReadRequest,
        upto: Offset,
        fetched: &mut Fetched,
        memory: &Reservation,
    ) -> Result<(), ReadError> {
        let is_first = request.min_one_batch;
        let take = |bytes, position| async move {
            if is_first {
                Some(self.wait_for_memory(memory, bytes, position).await)
            } else {
                memory.try_take(bytes, position)
            }
        };
        let mut limited = ReadRequest { max_bytes: request.max_bytes.min(memory.room()), ..*request };
        let mut taken = None;
        loop {
            let found = match self.read_cache(&limited, upto)? {
                Some(found) => found,
                None => {
                    if taken.is_none() {
                        let batch = if is_first { memory.usual_batch() } else { 0 };
                        taken = take(limited.max_bytes.max(batch), Position::Behind).await;
                    }
                    if taken.is_none() {
                        break;
                    }
                    let (mut found, tier) = self.read_stored(limited, upto).await?;
                    fetched.tier = tier;
                    if let BatchData::Memory((read, _)) = &mut found
                        && read.bytes.len() <= COPIED_BYTES_MAX
                    {
                        read.bytes = Bytes::copy_from_slice(&read.bytes);
                    }
                    found
                }
            };
            let bytes = found.size_in_bytes();
            let position = if found.next_offset() >= upto { Position::Tail } else { Position::Behind };
            if bytes == 0
                || taken
                    .take()
                    .or_else(|| memory.try_take(bytes, position))
                    .is_some_and(|part| part.keep(bytes))
            {
                if limited.max_bytes < request.max_bytes
                    && position == Position::Behind
                    && (bytes > 0 || !is_first)
                {
                    memory.cut_short();
                }
                fetched.fill(found);
                return Ok(());
            }
            // The size is known now. The batches are read again when there is room for them.
            drop(found);
            limited.max_bytes = limited.max_bytes.min(bytes);
            taken = take(bytes, position).await;
            if taken.is_none() {
                break;
            }
        }
        memory.cut_short();
        Ok(())
    }

    /// Adds the batches below `upto` to `fetched`: from memory if possible, otherwise from the disk or the
    /// bucket. Fails if the bucket takes longer than [`LOAD_WAIT`]; its load continues for the next call.
    pub(super) async fn read_log(
        &self,
        request: &ReadRequest,
        upto: Offset,
        fetched: &mut Fetched,
    ) -> Result<(), ReadError> {
        if let Some(found) = self.read_cache(request, upto)? {
            fetched.fill(found);
            return Ok(());
        }
        let deadline = Instant::now() + LOAD_WAIT;
        loop {
            let (found, tier) = self.read_stored(*request, upto).await?;
            let Tier::Missed(miss) = tier else {
                fetched.fill(found);
                return Ok(());
            };
            let has_loaded = match &miss {
                Miss::Loading(load) => timeout_at(deadline, load.ended()).await.is_ok(),
                Miss::Failed(_) => false,
            };
            if !has_loaded {
                let error = ServeError::Bucket(miss.to_string());
                return Err(ReadError::Failed(error.to_string()));
            }
        }
    }

    /// Returns `None` if the read needs a file or the bucket.
    fn read_cache(&self, request: &ReadRequest, upto: Offset) -> Result<Option<BatchData>, ReadError> {
        let &ReadRequest { from, max_bytes, min_one_batch, only_records, isolation, .. } = request;
        let read = || {
            if only_records {
                self.log.read_cached_records(from, max_bytes, min_one_batch, upto)
            } else {
                self.log.read_cached(from, max_bytes, min_one_batch, upto)
            }
        };
        let found = match isolation {
            Isolation::Uncommitted => read().map(|read| Some((read?, Vec::new()))),
            Isolation::Committed => self.log.read_cached_with_aborted(read),
        };
        match found {
            Err(ReadError::OutOfRange { .. }) if self.is_remote(from) => Ok(None),
            found => Ok(found?.map(BatchData::Memory)),
        }
    }

    pub(super) async fn read_disk(
        &self,
        request: &ReadRequest,
        upto: Offset,
    ) -> Result<BatchData, ReadError> {
        let &ReadRequest { from, max_bytes, min_one_batch, only_records, isolation, .. } = request;
        let request = *request;
        self.on_reader_for_consumer(move |log| {
            if request.may_pin
                && let Some(found) = read_pinned(log, &request, upto)
            {
                return Ok(found);
            }
            let read = || {
                if only_records {
                    log.read_records(from, max_bytes, min_one_batch, upto)
                } else {
                    log.read(from, max_bytes, min_one_batch, upto)
                }
            };
            match isolation {
                Isolation::Uncommitted => Ok(BatchData::Memory((read()?, Vec::new()))),
                Isolation::Committed => log.read_with_aborted(read).map(BatchData::Memory),
            }
        })
        .await
    }

    /// Runs a read that may wait for the disk on a reader thread.
    pub(super) async fn on_reader<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Arc<PartitionLog>) -> Result<T, ReadError> + Send + 'static,
    ) -> Result<T, ReadError> {
        let log = self.log.clone();
        let read = self.context.reads.run_for(self.tp.topic, move || read(&log)).await;
        read.unwrap_or_else(cancelled)
    }

    /// Like [`Partition::on_reader`], and records a long wait for a thread.
    async fn on_reader_for_consumer<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Arc<PartitionLog>) -> Result<T, ReadError> + Send + 'static,
    ) -> Result<T, ReadError> {
        let log = self.log.clone();
        let context = &self.context;
        let read =
            context
                .reads
                .run_for_consumer(self.tp.topic, &self.topic, &context.bottlenecks, move || read(&log));
        read.await.unwrap_or_else(cancelled)
    }

    /// Converts an error of the local log. Locks the state.
    pub(super) fn read_error(&self, error: ReadError) -> ServeError {
        match error {
            ReadError::OutOfRange { log_start, log_end } => ServeError::OffsetOutOfRange {
                log_start: self.state.view().log_start(log_start),
                end: log_end,
            },
            ReadError::Damaged { from } => {
                self.check_for_damage();
                ServeError::Damaged(from)
            }
            ReadError::DamagedRange { from, to } => self.range_error(from..to),
            error => ServeError::Storage(error.to_string()),
        }
    }

    /// Lists the idempotent producers that wrote to this replica. As in Kafka, followers respond too.
    pub async fn producers(&self) -> Result<Vec<KnownProducer>, ServeError> {
        let known = self.on_reader(|log| log.producers(usize::MAX)).await;
        known.map_err(|error| self.read_error(error))
    }
}

/// Returns `None` if the request needs an ordinary read.
fn read_pinned(log: &Arc<PartitionLog>, request: &ReadRequest, upto: Offset) -> Option<BatchData> {
    let read = || log.read_pinned(request.from, request.max_bytes, request.min_one_batch, upto);
    match request.isolation {
        Isolation::Uncommitted => Some(BatchData::Pinned((read()?, Vec::new()))),
        Isolation::Committed => log.read_pinned_with_aborted(read).map(BatchData::Pinned),
    }
}

/// Keeps the transactions that have a batch or their marker in `batches`, which bounds the list by the batches.
///
/// A Kafka client skips all batches of a listed producer until it meets the marker. If compaction has removed a
/// transaction that is still listed, it would skip the producer's next transaction instead.
///
/// They are ordered by their first batches in `batches`: kafkajs looks only at the head of the list, once for each record.
fn retain_present(aborted: &mut Vec<AbortedTransaction>, batches: impl Iterator<Item = BatchHeader>) {
    if aborted.is_empty() {
        return;
    }
    let transactional = batches.filter(|header| header.is_transactional());
    let mut present: Vec<_> =
        transactional.filter_map(|header| Some((header.producer()?.id, header.base_offset()))).collect();
    present.sort_unstable();
    let first_batch = |it: &AbortedTransaction| {
        let first = present.partition_point(|batch| *batch < (it.producer, it.first_offset));
        present
            .get(first)
            .filter(|batch| **batch <= (it.producer, it.marker_offset))
            .map(|(_, offset)| *offset)
    };
    aborted.retain(|it| first_batch(it).is_some());
    aborted.sort_by_key(first_batch);
}

/// Returns the result of a read that has panicked, or whose node has stopped.
fn cancelled<T>() -> Result<T, ReadError> {
    Err(ReadError::Failed("the read was cancelled".to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline_record::{BatchBuilder, ProducerEpoch, ProducerId, ProducerStamp};

    #[test]
    fn only_aborted_transactions_with_a_batch_in_the_result_are_listed() {
        let batch = |producer, offset| {
            let stamp = ProducerStamp { id: ProducerId(producer), epoch: ProducerEpoch(0), base_sequence: 0 };
            let mut builder = BatchBuilder::default();
            builder.set_base_offset(Offset(offset)).set_producer(Some(stamp)).set_transactional(true);
            builder.append(0, None, None, &[]);
            BatchHeader::parse(&builder.build()).unwrap()
        };
        let aborted = |producer, first, marker| AbortedTransaction {
            producer: ProducerId(producer),
            first_offset: Offset(first),
            marker_offset: Offset(marker),
        };
        let batches = [batch(2, 10), batch(1, 14), batch(3, 15)];
        let ends = aborted(2, 3, 10);
        let begins = aborted(3, 15, 40);
        let removed = aborted(1, 11, 13);
        let around = aborted(4, 0, 50);
        let mut listed = vec![ends, removed, begins, around];
        retain_present(&mut listed, batches.into_iter());
        assert_eq!(listed, [ends, begins]);

        let second = aborted(1, 2, 30);
        let third = aborted(3, 1, 20);
        let mut listed = vec![ends, third, second];
        retain_present(&mut listed, batches.into_iter());
        assert_eq!(listed, [ends, second, third], "in the order in which a reader meets them");
    }
}
