//! Makes held appends durable in their segments, so that the journal only has to refer to them.
//!
//! A sync of the journal waits for all writes that the device has accepted. So bulk goes to the device one file at a
//! time, and a large part of one file in pieces.
//!
//! Files get their own syncs only if they are few, or if half of them have many bytes (`held.rs`). Otherwise one
//! `syncfs` covers all segments. An `fdatasync` for each of many files with few bytes would halve the throughput, and a
//! `syncfs` for all bulk would make a small sync behind it take four times as long.

use super::held::Ticket;
use super::target_chooser::GroupLoad;
use super::writer::Fatal;
use crate::disk::{DiskFile, is_out_of_descriptors};
use crate::segment::{LOGS, log_dir};
use crate::shared::StoreState;
use std::io;
use std::sync::Arc;
use strandline_record::TopicPartition;

/// Bytes of one file that are written back at a time. The sync itself writes up to two pieces.
const PIECE_BYTES: u64 = 2 << 20;
/// Limit on the pieces before a sync, because appends may arrive as fast as the device writes them.
const PIECES_MAX: u64 = 16;

#[derive(Debug)]
pub enum SyncScope {
    /// The segment file `number` of a log, which has stayed open since the write at position `from`.
    File { tp: TopicPartition, number: u64, file: Arc<dyn DiskFile>, from: u64 },
    /// All segments.
    Filesystem,
}

/// One sync, which covers the appends in its scope that were held before `before`.
#[derive(Debug)]
pub struct SegmentSync {
    pub scope: SyncScope,
    pub before: Ticket,
    pub load: GroupLoad,
}

impl SegmentSync {
    /// Syncs, and releases the covered appends to the journal. An error is fatal.
    pub fn run(&self, shared: &StoreState) -> io::Result<()> {
        assert!(shared.allows_segment_commits(), "the journal refers to segments only where that is allowed");
        if let Err(error) = self.sync(shared) {
            shared.fail();
            return Err(Fatal::wrap(error));
        }
        if shared.is_failed() {
            // The failed sync may have covered the same bytes.
            return Err(io::Error::other("an earlier sync or write failed"));
        }
        shared.journal.release_synced(self);
        Ok(())
    }

    fn sync(&self, shared: &StoreState) -> io::Result<()> {
        let SyncScope::File { tp, number, file, from } = &self.scope else {
            return sync_all_segments(shared);
        };
        write_in_pieces(&**file, *from)?;
        file.sync_data()?;
        sync_name(shared, *tp, *number)
    }
}

/// Syncs the bytes and the names of all segments with one call.
fn sync_all_segments(shared: &StoreState) -> io::Result<()> {
    shared.disk.sync_filesystem(&shared.root.join(LOGS))
}

/// Writes a file back from `from` on, until little is left for its sync.
fn write_in_pieces(file: &dyn DiskFile, from: u64) -> io::Result<()> {
    for piece in 0..PIECES_MAX {
        let start = from + piece * PIECE_BYTES;
        if file.len()? < start + 2 * PIECE_BYTES {
            break;
        }
        file.write_back(start, PIECE_BYTES)?;
    }
    Ok(())
}

/// Makes the path of a segment durable, once for each file.
fn sync_name(shared: &StoreState, tp: TopicPartition, number: u64) -> io::Result<()> {
    let log = shared.get(tp);
    if let Some(log) = &log
        && log.lock().named_file == Some(number)
    {
        return Ok(());
    }
    for dir in [log_dir(&shared.root, tp), shared.root.join(LOGS)] {
        match shared.disk.sync_dir(&dir) {
            Ok(()) => {}
            // The directory did not open, so no sync has failed. A sync of the file system opens nothing.
            Err(error) if is_out_of_descriptors(&error) || error.kind() == io::ErrorKind::NotFound => {
                return sync_all_segments(shared);
            }
            Err(error) => return Err(error),
        }
    }
    if let Some(log) = log {
        log.lock().named_file = Some(number);
    }
    Ok(())
}
