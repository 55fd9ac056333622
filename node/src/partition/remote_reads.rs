//! Chooses the tier for a read that the log's own cache cannot serve.

use super::read::{BatchData, Tier};
use super::{Partition, ReadRequest, RoleState, State};
use crate::remote::{Miss, RemotePart, RemoteRead};
use bytes::Bytes;
use strandline_record::{Isolation, Offset};
use strandline_storage::{ReadBatches, ReadError};

impl Partition {
    /// Whether this replica would read the offset from the bucket.
    pub fn is_remote(&self, offset: Offset) -> bool {
        self.remote_part_with(offset).is_some()
    }

    pub(super) fn remote_part_with(&self, offset: Offset) -> Option<RemotePart<'_>> {
        let part = self.remote_part(&self.state.view())?;
        (part.log.log_start..part.local_start).contains(&offset).then_some(part)
    }

    /// Returns the records between log start and local start, if any. A follower has none: its local
    /// start comes from the leader, and may be ahead of its image.
    pub(super) fn remote_part(&self, state: &State) -> Option<RemotePart<'_>> {
        let log = state.tier.remote().filter(|_| !matches!(state.role, RoleState::Follower(_)))?;
        let remote = &self.context.remote;
        let local_start = self.log.log_start();
        (state.tier.log_start_as_leader(local_start) < local_start).then(|| {
            let dir = remote.dir(&self.context.image(), self.tp, log.tier);
            RemotePart { remote, dir, log: log.clone(), local_start }
        })
    }

    /// Reads from a file or from the bucket's cache. After a miss there, the result has no batches.
    pub(super) async fn read_stored(
        &self,
        mut request: ReadRequest,
        upto: Offset,
    ) -> Result<(BatchData, Tier), ReadError> {
        loop {
            let ReadRequest { from, max_bytes, min_one_batch, .. } = request;
            let Some(part) = self.remote_part_with(from) else {
                match self.read_disk(&request, upto).await {
                    // Local retention has overtaken the read.
                    Err(ReadError::OutOfRange { .. }) if self.is_remote(from) => continue,
                    found => return Ok((found?, Tier::Local)),
                }
            };
            let (mut read, mut aborted) = match part.read(RemoteRead { from, upto, max_bytes, min_one_batch })
            {
                Ok(found) => found,
                Err(miss) => {
                    let miss = match miss {
                        Miss::Failed(why) => Miss::Failed(self.remote_read_failed(from, why)),
                        loading => loading,
                    };
                    let none = ReadBatches { bytes: Bytes::new(), base_offset: from, next_offset: from };
                    return Ok((BatchData::Memory((none, Vec::new())), Tier::Missed(miss)));
                }
            };
            if request.only_records {
                read = read.only_records(from);
            }
            if request.isolation == Isolation::Uncommitted {
                aborted.clear();
            }
            if !read.bytes.is_empty() || read.next_offset == from {
                return Ok((BatchData::Memory((read, aborted)), Tier::Remote));
            }
            request.from = read.next_offset;
            tokio::task::coop::consume_budget().await;
        }
    }
}
