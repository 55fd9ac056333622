//! The check of an open log's files, and the steps that replace damaged ones.

use super::LogStore;
use super::frame::{
    self, FIRST_BLOCK_BYTES, FRAME_HEADER_BYTES, Record, SEGMENT_HEADER_BYTES, SegmentHeader,
};
use super::recovery::segment_path;
use std::io;
use std::path::Path;
use strandline_storage::disk::{Disk, OpenMode, is_device_error};

impl LogStore {
    /// Reads all durable frames from `dir`, and returns the number of the newest damaged segment. Blocks.
    pub(crate) fn find_damage(&self, disk: &dyn Disk, dir: &Path) -> io::Result<Option<u64>> {
        let segments = self.shared.lock().durable.clone();
        for (header, len) in segments.into_iter().rev() {
            let read = disk.open_without_spares(&segment_path(dir, header.number), OpenMode::Read).and_then(
                |file| {
                    file.advise_dont_need(0, len);
                    file.read_vec_at(len as usize, 0)
                },
            );
            let is_good = match read {
                Ok(bytes) => is_intact(header, &bytes),
                Err(error)
                    if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof) =>
                {
                    false
                }
                Err(error) if is_device_error(&error) => false,
                Err(error) => return Err(error),
            };
            // A purge may have removed it meanwhile.
            if !is_good && self.has_segment(header.number) {
                return Ok(Some(header.number));
            }
        }
        Ok(None)
    }

    pub(crate) fn has_segment(&self, number: u64) -> bool {
        self.shared.lock().durable.iter().any(|(header, _)| header.number == number)
    }

    /// Whether a damaged segment waits for a snapshot to replace it.
    pub(crate) fn has_damage(&self) -> bool {
        let damaged = self.shared.lock().damaged;
        damaged.is_some_and(|number| self.has_segment(number))
    }

    /// Continues in a new segment if this one is the active one, and removes it if its entries are purged.
    pub(crate) async fn retire_segment(&self, number: u64) -> io::Result<()> {
        let (purged, committed) = {
            let shared = self.shared.lock();
            (shared.state.purged, shared.state.committed)
        };
        self.write_durably(Record::Committed(committed), purged, |shared| shared.damaged = Some(number)).await
    }

    /// Lets the writer open and write the file `end`: at the start, and later in case it was damaged or deleted.
    pub(crate) fn renew_end_note(&self) {
        self.shared.lock().is_end_note_due = true;
        self.waker.wake();
    }
}

fn is_intact(header: SegmentHeader, bytes: &[u8]) -> bool {
    let mut at = SEGMENT_HEADER_BYTES;
    while at < bytes.len() {
        let Some((_, payload)) = frame::decode_frame(header.salt, &bytes[at..]) else { return false };
        at = (at + FRAME_HEADER_BYTES + payload.len()).max(FIRST_BLOCK_BYTES);
    }
    SegmentHeader::decode(bytes) == Ok(Some(header))
}
