//! The file `journal/end`, which says how far the journal was durable. The journal's files cannot show that
//! themselves: a deleted, shortened or zeroed end looks like one that was never written.
//!
//! The file is overwritten after the sync of each group, before any acknowledgement. So it never claims too much, and it
//! is exact after the death of the process. It is synced only until it names an entry that the last checkpoint does not
//! cover. After a power loss it may therefore lag, but it still shows whether the journal is needed at all.
//!
//! One block, little-endian:
//!
//! ```text
//!   0   8  magic "SLJEND01"
//!   8  16  directory id
//!  24   8  generation of the last durable group
//!  32   8  sequence number of its last entry
//!  40   4  CRC-32C of the bytes before
//! ```
//!
//! An older release does not update this file. Its generation is then below the checkpoint's, and it is ignored.
//!
//! If the file is damaged or unreadable after a crash, the segments of the journaled logs decide: if any holds an
//! append that the replay has not reached, the end of the journal is considered lost. An append that was in progress at the
//! crash looks the same, so under load, damage of this file alone can mark the node's logs.
//!
//! A lost end goes unnoticed if this file is missing or empty, or if it is damaged and no segment holds an append of
//! the lost groups. After a power loss, damage of the groups behind its position looks like a torn write. Only the
//! comparison with other replicas finds such a loss.

use super::JOURNAL;
use crate::disk::{BLOCK, Disk, DiskFile, OpenMode, RetryingReads, is_device_error};
use crate::shared::StoreState;
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use strandline_record::crc32c;
use uuid::Uuid;

const MAGIC: &[u8; 8] = b"SLJEND01";
const CRC_AT: usize = 40;

/// The last durable entry of the journal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct JournalEnd {
    pub generation: u64,
    pub seq: u64,
}

/// The file as it was found on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoredEnd {
    /// It was never written: the last run was of an earlier release, or had no space for it.
    Missing,
    Known(JournalEnd),
    Damaged,
}

impl StoredEnd {
    pub fn known(self) -> Option<JournalEnd> {
        match self {
            StoredEnd::Known(end) => Some(end),
            StoredEnd::Missing | StoredEnd::Damaged => None,
        }
    }
}

impl JournalEnd {
    pub fn path(root: &Path) -> PathBuf {
        root.join(JOURNAL).join("end")
    }

    /// `None`: the file is missing or damaged, or belongs to another directory.
    pub fn read(disk: &dyn Disk, root: &Path, directory: Uuid) -> Option<JournalEnd> {
        Self::decode(&Self::read_start(disk, root).ok()?, directory)
    }

    /// Reads the file at startup, and retries failed reads.
    pub fn find(
        disk: &dyn Disk,
        reads: &RetryingReads,
        root: &Path,
        directory: Uuid,
    ) -> io::Result<StoredEnd> {
        match reads.repeat(|| Self::read_start(disk, root)) {
            Ok(bytes) if bytes.is_empty() => Ok(StoredEnd::Missing),
            Ok(bytes) => Ok(Self::decode(&bytes, directory).map_or(StoredEnd::Damaged, StoredEnd::Known)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(StoredEnd::Missing),
            Err(error) if is_device_error(&error) => Ok(StoredEnd::Damaged),
            Err(error) => Err(error),
        }
    }

    /// Returns the bytes up to the end of the checksum, or fewer if the file is shorter. Later bytes mean nothing.
    fn read_start(disk: &dyn Disk, root: &Path) -> io::Result<Vec<u8>> {
        let file = disk.open(&Self::path(root), OpenMode::Read)?;
        let len = file.len()?.min(CRC_AT as u64 + 4);
        file.read_vec_at(len as usize, 0)
    }

    fn decode(bytes: &[u8], directory: Uuid) -> Option<JournalEnd> {
        let bytes = bytes.get(..CRC_AT + 4)?;
        let generation = u64::from_le_bytes(*bytes[24..].first_chunk()?);
        let seq = u64::from_le_bytes(*bytes[32..].first_chunk()?);
        let end = JournalEnd { generation, seq };
        // This also compares the magic, the directory id and the checksum.
        if end.encode(directory).starts_with(bytes) { Some(end) } else { None }
    }

    /// Returns a whole block, because the system would have to read a page of which only a part is written.
    fn encode(&self, directory: Uuid) -> [u8; BLOCK] {
        let mut block = [0; BLOCK];
        block[..8].copy_from_slice(MAGIC);
        block[8..24].copy_from_slice(directory.as_bytes());
        block[24..32].copy_from_slice(&self.generation.to_le_bytes());
        block[32..CRC_AT].copy_from_slice(&self.seq.to_le_bytes());
        let crc = crc32c(&block[..CRC_AT]);
        block[CRC_AT..CRC_AT + 4].copy_from_slice(&crc.to_le_bytes());
        block
    }
}

/// The writer of the file. It tolerates a full disk, since an older value is true as well. Its errors are fatal.
#[derive(Debug, Default)]
pub struct EndFile {
    file: Option<Arc<dyn DiskFile>>,
    end: JournalEnd,
    synced_seq: u64,
}

impl EndFile {
    pub fn advance(&mut self, shared: &StoreState, end: JournalEnd) -> io::Result<()> {
        assert!(end.generation >= self.end.generation, "the durable end never returns to an earlier file");
        self.end = end;
        let is_new = self.file.is_none();
        let file = match self.write(shared) {
            Ok(file) => file,
            Err(error)
                if matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) =>
            {
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        if is_new || self.synced_seq < shared.journal.checkpointed_seq() {
            file.sync_data()?;
            self.synced_seq = end.seq;
        }
        if is_new {
            shared.disk.sync_dir(&shared.root.join(JOURNAL))?;
        }
        Ok(())
    }

    /// Replaces a file that is missing or damaged.
    pub fn rewrite(&mut self, shared: &StoreState) -> io::Result<()> {
        self.file = None;
        self.advance(shared, self.end)
    }

    fn write(&mut self, shared: &StoreState) -> io::Result<Arc<dyn DiskFile>> {
        let file = match self.file.take() {
            Some(file) => file,
            None => shared.disk.open(&JournalEnd::path(&shared.root), OpenMode::ReadWriteCreate)?,
        };
        file.write_all_at(&[IoSlice::new(&self.end.encode(shared.directory_id))], 0)?;
        self.file = Some(file.clone());
        Ok(file)
    }
}
