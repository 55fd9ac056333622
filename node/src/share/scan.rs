//! Short reads of a leader for figures that offsets alone do not give. They count as no client's traffic.

use super::batches::{BatchCache, LogView};
use crate::context::Context;
use crate::partition::Partition;
use std::ops::{ControlFlow, Range};
use strandline_record::{Isolation, Offset, Record};

/// Size of the first read. Each further one is as large as all before it.
const FIRST_READ_BYTES: usize = 4 << 10;
/// Bytes after which a scan starts no further read.
const SCAN_BYTES_MAX: usize = 4 << 20;

/// The records of a partition that a reader with one isolation level gets.
pub struct LogScan<'a> {
    context: &'a Context,
    partition: &'a Partition,
    isolation: Isolation,
    view: LogView,
    visible: Range<Offset>,
}

impl<'a> LogScan<'a> {
    /// Returns `None` if this node does not lead the partition.
    pub async fn new(context: &'a Context, partition: &'a Partition, isolation: Isolation) -> Option<Self> {
        let epoch = partition.leader_epoch().ok()?;
        let visible = partition.visible(epoch, isolation).await.ok()?;
        let view = LogView { tp: partition.tp(), epoch, is_committed: isolation == Isolation::Committed };
        Some(LogScan { context, partition, isolation, view, visible })
    }

    /// Returns the offsets that the reader may see.
    pub fn visible(&self) -> Range<Offset> {
        self.visible.clone()
    }

    /// Passes the records from an offset on to `visit`, until that breaks. Returns `None` if a read fails, or if the
    /// records are too many.
    pub async fn visit(
        &self,
        from: Offset,
        visit: &mut (dyn FnMut(Record) -> ControlFlow<()> + Send),
    ) -> Option<()> {
        // The queues' own cache would lose the batches that workers wait for.
        let batches = BatchCache::default();
        let mut next = from.max(self.visible.start);
        let mut read_bytes = 0;
        while next < self.visible.end {
            let batch = match batches.get(self.view, next) {
                Some(batch) => batch,
                None if read_bytes >= SCAN_BYTES_MAX => return None,
                None => {
                    let offsets = next..self.visible.end;
                    let max_bytes = FIRST_READ_BYTES.max(read_bytes);
                    let read =
                        self.partition.read_visible(self.view.epoch, self.isolation, offsets, max_bytes);
                    let fetched = Box::pin(read).await.ok()?;
                    read_bytes += fetched.batches.len();
                    batches.add(self.view, &fetched)?
                }
            };
            let batch = batches.decode(self.context, self.view, batch, None).await.ok()?;
            if batch.is_unreadable() || batch.header.next_offset() <= next {
                return None;
            }
            if batch.records(next).try_for_each(&mut *visit).is_break() {
                break;
            }
            next = batch.header.next_offset();
            tokio::task::coop::consume_budget().await;
        }
        Some(())
    }
}
