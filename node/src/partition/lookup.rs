//! Lookups in both tiers of a log: offsets by time, and leader epochs.

use super::{Partition, ReadRequest, ServeError, State};
use crate::remote::Miss;
use std::sync::Arc;
use strandline_record::{Isolation, LeaderEpoch, Offset};
use strandline_storage::{PartitionLog, ReadError};

const LATEST: i64 = -1;
const EARLIEST: i64 = -2;
const MAX_TIMESTAMP: i64 = -3;
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;

impl Partition {
    /// Returns where the client's log diverges from this one, if the record before the requested offset
    /// differs (KIP-320).
    pub(super) fn divergence(
        &self,
        state: &State,
        log_start: Offset,
        request: &ReadRequest,
    ) -> Option<(Option<LeaderEpoch>, Offset)> {
        let last = request.last_fetched_epoch?;
        match self.stored_epoch(state, last) {
            Some((epoch, end)) if epoch != last || end < request.from => Some((Some(epoch), end)),
            Some(_) => None,
            // All records of that epoch have been deleted, so the log start offset decides.
            None if request.from <= log_start => None,
            None => Some((None, log_start)),
        }
    }

    /// Finds the first visible record at or after a timestamp; `-1` stands for the latest, `-2` for the
    /// earliest offset, `-3` for the record with the largest timestamp, `-4` for the local start and `-5` for
    /// the last uploaded offset (KIP-1005). Returns offset, timestamp and leader epoch. For committed records
    /// the log ends at the stable end; the result may be an aborted one or a marker, as in Kafka.
    pub async fn list_offset(
        &self,
        timestamp_ms: i64,
        leader_epoch: Option<LeaderEpoch>,
        isolation: Isolation,
    ) -> Result<(Option<Offset>, i64, LeaderEpoch), ServeError> {
        let (epoch, mut end) = {
            let state = self.state.view();
            let leading = self.leading(&state, leader_epoch)?;
            let epoch = leading.core.epoch();
            let end = leading.core.high_watermark();
            let local_start = leading.core.log_start();
            let is_current = leading.core.offsets_available();
            let log_start = state.log_start(local_start);
            match timestamp_ms {
                EARLIEST => return Ok((Some(log_start), -1, epoch)),
                EARLIEST_LOCAL => return Ok((Some(local_start.max(log_start)), -1, epoch)),
                LATEST_TIERED => {
                    let last = state.tier.remote().and_then(|log| log.runs.last());
                    return Ok((last.map(|run| run.end.plus(-1)), -1, epoch));
                }
                _ if !is_current => return Err(ServeError::OffsetNotAvailable),
                _ => (epoch, end),
            }
        };
        if isolation == Isolation::Committed && self.log.has_transactions() {
            if self.stable_end_for(isolation, end).await? < end {
                end = self.log.exact_last_stable_offset(end).map_err(|error| self.read_error(error))?;
            }
            self.still_leads(epoch)?;
        }
        if timestamp_ms == LATEST {
            return Ok((Some(end), -1, epoch));
        }
        let find = move |log: &Arc<PartitionLog>| match timestamp_ms {
            MAX_TIMESTAMP => log.max_timestamp(end),
            _ => log.offset_for_timestamp(timestamp_ms),
        };
        let found = self.on_reader(find).await;
        self.still_leads(epoch)?;
        let is_tiered = self.state.view().tier.is_tiered();
        let mut found = found.map_err(|error| match error {
            // Local retention has overtaken the search.
            ReadError::OutOfRange { .. } if is_tiered => ServeError::OffsetNotAvailable,
            error => self.read_error(error),
        })?;
        if is_tiered {
            let earlier = Box::pin(self.find_remote(timestamp_ms, found)).await;
            self.still_leads(epoch)?;
            found = earlier.map_err(|miss| ServeError::Bucket(miss.to_string()))?.or(found);
            // The local start follows the agreed one a moment later.
            if found.is_some_and(|(offset, _)| offset < self.clients_start()) {
                return Err(ServeError::OffsetNotAvailable);
            }
        }
        match found {
            Some((offset, at)) if offset < end => Ok((Some(offset), at, epoch)),
            _ => Ok((None, -1, epoch)),
        }
    }

    /// Finds a remote record that precedes the `local` result. The local log must be searched first, so that
    /// records which leave it meanwhile are found here.
    async fn find_remote(
        &self,
        timestamp_ms: i64,
        local: Option<(Offset, i64)>,
    ) -> Result<Option<(Offset, i64)>, Miss> {
        let Some(part) = self.remote_part(&self.state.view()) else { return Ok(None) };
        let threads = &self.context.reads;
        let time_ms = match timestamp_ms {
            MAX_TIMESTAMP => part.largest_time(local.map_or(0, |(_, at)| at), threads).await?,
            time_ms => time_ms,
        };
        part.find_time(time_ms, threads).await
    }

    /// The log start of clients, which is below the local start if the bucket has older records.
    pub(super) fn clients_start(&self) -> Offset {
        self.state.view().log_start(self.log.log_start())
    }

    /// Returns the leader epoch of the record at an offset or, at the log end, of the last record.
    pub fn epoch_at(&self, offset: Offset) -> Option<LeaderEpoch> {
        self.log.epoch_at(offset).or_else(|| self.remote_part_with(offset)?.epoch_at(offset))
    }

    /// Returns the largest leader epoch that is at most `asked`, and its end offset (KIP-320). An epoch
    /// without records ends where it began. If all records of an epoch were deleted, only the start of the
    /// next epoch is known; that is the response, as in Kafka, because a client that has read the epoch ended
    /// there.
    pub fn end_of_epoch(
        &self,
        asked: LeaderEpoch,
        leader_epoch: Option<LeaderEpoch>,
    ) -> Result<Option<(LeaderEpoch, Offset)>, ServeError> {
        let state = self.state.view();
        let leading = self.leading(&state, leader_epoch)?;
        let current = leading.core.epoch();
        Ok(match self.stored_epoch(&state, asked) {
            _ if asked > current || asked < LeaderEpoch(0) => None,
            _ if asked == current => Some((current, self.log.log_end())),
            None => Some((asked, self.start_above(&state, asked))),
            found => found,
        })
    }

    /// Returns the largest epoch with records that is at most `asked`, and its end.
    fn stored_epoch(&self, state: &State, asked: LeaderEpoch) -> Option<(LeaderEpoch, Offset)> {
        self.log.end_of_epoch(asked).or_else(|| {
            let (epoch, _) = *self.remote_part(state)?.log.epochs.iter().rfind(|(it, _)| *it <= asked)?;
            Some((epoch, self.start_above(state, asked)))
        })
    }

    /// Returns the first offset of an epoch above `asked`, or else the log end.
    fn start_above(&self, state: &State, asked: LeaderEpoch) -> Offset {
        // The local log comes first: whatever retention removes from it afterwards is in the remote part.
        let local = self.log.epoch_start_above(asked).unwrap_or_else(|| self.log.log_end());
        let Some(part) = self.remote_part(state) else { return local };
        let above = part.log.epochs.iter().find(|(epoch, _)| *epoch > asked);
        above.map_or(local, |(_, first)| part.log.log_start.max(*first))
    }
}
