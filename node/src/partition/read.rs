//! Reads from the leader: records, offsets by time, leader epochs and idempotent producers.

use super::{FetchWaiter, Partition, ServeError};
use bytes::Bytes;
use std::sync::Arc;
use strandline_core::partition::{Leader, ReadCheck};
use strandline_record::{LeaderEpoch, Offset};
use strandline_storage::{KnownProducer, PartitionLog, ReadBatches, ReadError};

const MAX_LISTED_PRODUCERS: usize = 10_000;
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;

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
}

/// Whole batches below the high watermark. The first one may begin before the requested offset.
#[derive(Clone, Debug)]
pub struct Fetched {
    pub batches: Bytes,
    /// Offset at which to continue. With `only_records` it may have advanced although `batches` is empty.
    pub next_offset: Offset,
    pub high_watermark: Offset,
    pub log_start: Offset,
    pub leader_epoch: LeaderEpoch,
    /// Set if the client's log diverges from this one: the largest epoch at or below the one that the client
    /// named, and the end offset of that epoch.
    pub diverging: Option<(Option<LeaderEpoch>, Offset)>,
}

impl Partition {
    /// Registers a waiter that is woken once, when the high watermark advances or the role ends.
    pub fn wake_on_change(&self, waiter: &Arc<FetchWaiter>) {
        self.state.lock().waiters.add(waiter);
    }

    /// Reads visible records.
    pub async fn read(&self, request: &ReadRequest) -> Result<Fetched, ServeError> {
        let fetched = self.read_as_leader(request).await?;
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
        let confirmed = tokio::time::timeout(DEADLINE, self.context.metadata.linearize()).await;
        matches!(confirmed, Ok(Ok(_)))
            && self.context.image().partition(self.tp).is_some_and(|agreed| agreed.leader_epoch == epoch)
    }

    async fn read_as_leader(&self, request: &ReadRequest) -> Result<Fetched, ServeError> {
        let (end, mut fetched) = {
            let mut state = self.state.lock();
            let leading = self.leading(&mut state, request.leader_epoch)?;
            let core = &leading.core;
            let fetched = Fetched {
                batches: Bytes::new(),
                next_offset: request.from,
                high_watermark: core.high_watermark(),
                log_start: core.log_start(),
                leader_epoch: core.epoch(),
                diverging: None,
            };
            if let Some(diverging) = self.divergence(core, request) {
                return Ok(Fetched { diverging: Some(diverging), ..fetched });
            }
            match core.read_check(request.from) {
                ReadCheck::Ready { end } => (end, fetched),
                ReadCheck::AtEnd => return Ok(fetched),
                ReadCheck::NotAvailable => return Err(ServeError::OffsetNotAvailable),
                ReadCheck::OutOfRange { log_start, .. } => {
                    return Err(ServeError::OffsetOutOfRange { log_start, end: core.high_watermark() });
                }
            }
        };
        if request.max_bytes == 0 && !request.min_one_batch {
            return Ok(fetched);
        }
        // Below the high watermark nothing changes within a leader epoch, so this needs no lock. The result
        // counts only if the epoch still holds afterwards: otherwise the log may have been truncated and have
        // grown again.
        let read = self.read_log(request, end).await;
        self.still_leads(fetched.leader_epoch)?;
        match read {
            Ok(read) => {
                (fetched.batches, fetched.next_offset) = (read.bytes, read.next_offset);
                Ok(fetched)
            }
            Err(error) => Err(self.read_error(error)),
        }
    }

    /// Reads from memory if possible, otherwise on a thread that may wait for the disk.
    pub(super) async fn read_log(
        &self,
        request: &ReadRequest,
        upto: Offset,
    ) -> Result<ReadBatches, ReadError> {
        let &ReadRequest { from, max_bytes, min_one_batch, only_records, .. } = request;
        let cached = match only_records {
            true => self.log.read_cached_records(from, max_bytes, min_one_batch, upto)?,
            false => self.log.read_cached(from, max_bytes, min_one_batch, upto)?,
        };
        if let Some(read) = cached {
            return Ok(read);
        }
        let read = move |log: &Arc<PartitionLog>| match only_records {
            true => log.read_records(from, max_bytes, min_one_batch, upto),
            false => log.read(from, max_bytes, min_one_batch, upto),
        };
        self.on_reader(read).await
    }

    /// Runs a read that may wait for the disk on a reader thread.
    pub(super) async fn on_reader<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Arc<PartitionLog>) -> Result<T, ReadError> + Send + 'static,
    ) -> Result<T, ReadError> {
        let log = self.log.clone();
        let read = self.context.reads.run(move || read(&log)).await;
        read.unwrap_or_else(|| Err(ReadError::Failed("the read was cancelled".to_owned())))
    }

    pub(super) fn read_error(&self, error: ReadError) -> ServeError {
        match error {
            ReadError::OutOfRange { log_start, log_end } => {
                ServeError::OffsetOutOfRange { log_start, end: log_end }
            }
            ReadError::Damaged { from } => {
                self.check_for_damage();
                ServeError::Damaged(from)
            }
            error => ServeError::Storage(error.to_string()),
        }
    }

    /// Returns where the client's log diverges from this one, if the record before the requested offset
    /// differs (KIP-320).
    fn divergence(&self, core: &Leader, request: &ReadRequest) -> Option<(Option<LeaderEpoch>, Offset)> {
        let last = request.last_fetched_epoch?;
        match self.log.end_of_epoch(last) {
            Some((epoch, end)) if epoch != last || end < request.from => Some((Some(epoch), end)),
            Some(_) => None,
            // All records of that epoch have been deleted, so the log start offset decides.
            None if request.from <= core.log_start() => None,
            None => Some((None, core.log_start())),
        }
    }

    /// Finds the first visible record at or after a timestamp; `-1` stands for the latest, `-2` for the
    /// earliest offset, `-3` for the record with the largest timestamp. Returns offset, timestamp and leader
    /// epoch.
    pub async fn list_offset(
        &self,
        timestamp_ms: i64,
        leader_epoch: Option<LeaderEpoch>,
    ) -> Result<(Option<Offset>, i64, LeaderEpoch), ServeError> {
        let (epoch, end) = {
            let mut state = self.state.lock();
            let leading = self.leading(&mut state, leader_epoch)?;
            let (epoch, end) = (leading.core.epoch(), leading.core.high_watermark());
            if timestamp_ms == EARLIEST {
                return Ok((Some(leading.core.log_start()), -1, epoch));
            }
            if !leading.core.offsets_available() {
                return Err(ServeError::OffsetNotAvailable);
            }
            if timestamp_ms == LATEST {
                return Ok((Some(end), -1, epoch));
            }
            (epoch, end)
        };
        let find = move |log: &Arc<PartitionLog>| match timestamp_ms {
            MAX_TIMESTAMP => log.max_timestamp(),
            _ => log.offset_for_timestamp(timestamp_ms),
        };
        let found = self.on_reader(find).await;
        self.still_leads(epoch)?;
        match found.map_err(|error| self.read_error(error))? {
            Some((offset, at)) if offset < end => Ok((Some(offset), at, epoch)),
            _ => Ok((None, -1, epoch)),
        }
    }

    /// Returns the leader epoch of the record at an offset or, at the log end, of the last record.
    pub fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        self.log.epoch_at(offset)
    }

    /// Returns the largest leader epoch that is at most `asked`, and its end offset (KIP-320). An epoch
    /// without records ends where it began. If all records of an epoch were deleted, only the start of the
    /// next epoch is known; that is the answer, as in Kafka, because a client that has read the epoch ended
    /// there.
    pub fn end_of_epoch(
        &self,
        asked: LeaderEpoch,
        leader_epoch: Option<LeaderEpoch>,
    ) -> Result<Option<(LeaderEpoch, Offset)>, ServeError> {
        let mut state = self.state.lock();
        let leading = self.leading(&mut state, leader_epoch)?;
        let current = leading.core.epoch();
        Ok(match self.log.end_of_epoch(asked) {
            _ if asked > current || asked < LeaderEpoch(0) => None,
            _ if asked == current => Some((current, self.log.log_end())),
            None => Some((asked, self.log.epoch_start_above(asked).unwrap_or_else(|| self.log.log_end()))),
            found => found,
        })
    }

    /// Lists the idempotent producers that wrote to this replica. As in Kafka, followers answer too.
    pub async fn producers(&self) -> Result<Vec<KnownProducer>, ServeError> {
        let known = self.on_reader(|log| log.producers(MAX_LISTED_PRODUCERS)).await;
        known.map_err(|error| self.read_error(error))
    }
}
