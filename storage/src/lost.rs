//! Records that a rewind has cut from a log. They stay in `orphaned/` until an operator deletes them.
//!
//! ```text
//!   orphaned/<log>.cut-<leader epoch>/<first offset>-<end offset>-<records>.log
//!   orphaned/<log>.cut-<leader epoch>.spare-<from>-<until>/<first offset>-<end offset>-<records>.log
//! ```
//!
//! The second kind holds *spare* records: records below the rewind's offset that had to be removed too. The other
//! cluster has them, so they are deleted once they have been copied again.
//!
//! Each file holds about [`FILE_BYTES`] of batches, as a segment does, without markers and aborted records. The directory
//! gets its name when all files are durable, so it is complete or missing.

use crate::checkpoint::{orphaned_root, sync_dir_or_end};
use crate::disk::{Disk, OpenMode, TEMPORARY_SUFFIX};
use crate::error::ReadError;
use crate::log::{BatchesAndAborted, PartitionLog};
use crate::segment::{LOGS, ORPHANED, log_dir_name, parse_log_dir};
use crate::shared::StoreState;
use crate::store::Store;
use bytes::Bytes;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use strandline_record::{
    AbortedTransaction, BatchHeader, BatchIter, LeaderEpoch, Offset, TopicPartition, committed_in_log,
};

/// Size of one file, unless a single batch is larger.
const FILE_BYTES: usize = 2 << 20;
/// Largest file that is read: the largest batch that the format allows.
const FILE_BYTES_MAX: u64 = i32::MAX as u64;
const INFIX: &str = ".cut-";
const SPARE_INFIX: &str = ".spare-";

/// The records that one rewind has cut from one log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostRange {
    /// Name of the directory in `orphaned/`, for [`Store::read_lost`].
    pub id: String,
    /// The partition; its topic may have been deleted since.
    pub tp: TopicPartition,
    /// The leader epoch that began with the rewind. Several nodes may keep records of the same rewind.
    pub leader_epoch: LeaderEpoch,
    /// The records lay below the rewind's offset, so the other cluster had them.
    pub is_spare: bool,
    /// No record is below this offset.
    pub start: Offset,
    /// All records are below this offset.
    pub end: Offset,
    /// Number of records, with those of the first file that lie below `start`.
    pub records: u64,
    /// Size of the files.
    pub bytes: u64,
}

/// One part of a [`LostRange`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LostBatches {
    /// Whole batches without markers and aborted records. The first ones may begin before the requested offset.
    pub batches: Bytes,
    /// The offset at which to continue; `None` after the last part.
    pub next_offset: Option<Offset>,
}

/// The parts of a directory's name.
#[derive(PartialEq, Eq)]
struct RangeId {
    tp: TopicPartition,
    leader_epoch: LeaderEpoch,
    is_spare: bool,
}

/// A file, as its name describes it.
struct LostFile {
    path: PathBuf,
    start: Offset,
    end: Offset,
    records: u64,
    bytes: u64,
}

impl PartitionLog {
    /// Copies the records from `from` on to `orphaned/`, before the rewind that began `epoch` cuts them. They are durable
    /// when it returns. A second call for the same epoch keeps the first copy. Waits for the disk; the log must not change
    /// meanwhile.
    pub fn keep_lost(self: &Arc<Self>, from: Offset, epoch: LeaderEpoch) -> Result<(), ReadError> {
        self.keep(epoch, None, from..self.log_end())
    }

    /// Like [`keep_lost`](Self::keep_lost), for the records below `until` that a truncation to `to` removes. It removes
    /// whole batches, so the last copied batch may have records from `until` on.
    pub fn keep_spare(
        self: &Arc<Self>,
        to: Offset,
        until: Offset,
        epoch: LeaderEpoch,
    ) -> Result<(), ReadError> {
        let to = to.max(self.log_start());
        let end = self.log_end();
        let until = until.min(end);
        if to >= end || until <= self.log_start() {
            return Ok(());
        }
        let from = self.batch_at(to)?.base_offset().max(self.log_start());
        if from >= until {
            return Ok(());
        }
        self.keep(epoch, Some(until), from..self.batch_at(until.plus(-1))?.next_offset())
    }

    /// Deletes the spare records of the rewind that began `epoch` below `copied`, because the log has them again. `None`:
    /// all of them. Waits for the disk. A power loss may bring them back.
    pub fn drop_spare(&self, epoch: LeaderEpoch, copied: Option<Offset>) -> Result<(), ReadError> {
        let disk = &*self.shared.disk;
        let copied = copied.unwrap_or(Offset(i64::MAX));
        let wanted = Some(RangeId { tp: self.topic_partition(), leader_epoch: epoch, is_spare: true });
        let mut dirs = Vec::new();
        for orphaned_path in orphaned_roots(disk, &self.shared.root).map_err(failed)? {
            dirs.extend(disk.read_dir(&orphaned_path).map_err(failed)?);
        }
        for dir in dirs {
            if !dir.is_dir || parse_id(&dir.name) != wanted {
                continue;
            }
            let files = lost_files(disk, &dir.path).map_err(failed)?;
            if files.iter().all(|file| file.end <= copied) {
                disk.remove_dir_all(&dir.path).map_err(failed)?;
                continue;
            }
            for file in files.iter().filter(|file| file.start < copied) {
                if file.end <= copied {
                    disk.remove_file(&file.path).map_err(failed)?;
                } else {
                    // Readers begin at the offset in the name.
                    let shortened = dir.path.join(file_name(copied, file.end, file.records));
                    disk.rename(&file.path, &shortened).map_err(failed)?;
                }
            }
        }
        Ok(())
    }

    fn batch_at(self: &Arc<Self>, offset: Offset) -> Result<BatchHeader, ReadError> {
        BatchHeader::parse(&self.read(offset, 1, true, self.log_end())?.bytes).map_err(failed)
    }

    /// Copies records of this log. `offsets` ends where a batch ends.
    fn keep(
        self: &Arc<Self>,
        epoch: LeaderEpoch,
        spare_until: Option<Offset>,
        offsets: Range<Offset>,
    ) -> Result<(), ReadError> {
        let Some(mut copy) = self.begin_lost(epoch, spare_until, &offsets, 0)? else { return Ok(()) };
        let mut next = offsets.start.max(self.log_start());
        let end = offsets.end;
        while next < end {
            next = match self.read_to_keep(next, end) {
                Ok((read, aborted)) => copy.add(next, &read.bytes, &aborted)?,
                Err(ReadError::DamagedRange { to, .. }) => to,
                Err(error) => return Err(error),
            };
        }
        copy.finish()
    }

    fn read_to_keep(self: &Arc<Self>, from: Offset, end: Offset) -> Result<BatchesAndAborted, ReadError> {
        match self.read_with_aborted(|| self.read(from, FILE_BYTES, true, end)) {
            // Records are kept too if the outcome of their transaction is in a damaged range.
            Err(ReadError::DamagedRange { .. }) => Ok((self.read(from, FILE_BYTES, true, end)?, Vec::new())),
            read => read,
        }
    }

    /// Begins a copy of the records at `offsets`, of which about `remote_bytes` are not in this log. They are spare
    /// records if `spare_until` is given. `None`: the copy exists, and is durable. Waits for the disk.
    pub fn begin_lost(
        &self,
        epoch: LeaderEpoch,
        spare_until: Option<Offset>,
        offsets: &Range<Offset>,
        remote_bytes: u64,
    ) -> Result<Option<LostCopy>, ReadError> {
        let mut name = format!("{}{INFIX}{epoch}", log_dir_name(self.topic_partition()));
        if let Some(until) = spare_until {
            name = format!("{name}{SPARE_INFIX}{}-{}", offsets.start.get(), until.get());
        }
        let disk = &*self.shared.disk;
        let orphaned = orphaned_root(&self.shared).map_err(failed)?;
        let kept = orphaned.join(&name);
        let temporary = orphaned.join(name + TEMPORARY_SUFFIX);
        if disk.exists(&kept).map_err(failed)? {
            sync_dir_or_end(&self.shared, &orphaned).map_err(failed)?;
            return Ok(None);
        }
        if disk.exists(&temporary).map_err(failed)? {
            disk.remove_dir_all(&temporary).map_err(failed)?;
        }
        self.check_room_for_lost(offsets, remote_bytes)?;
        disk.create_dir_all(&temporary).map_err(failed)?;
        let shared = self.shared.clone();
        Ok(Some(LostCopy { shared, orphaned, kept, temporary, has_records: false, is_kept: false }))
    }

    /// Refuses a copy for whose whole segments the disk has no room. Each attempt would otherwise fill the disk, and stop
    /// the appends of all other logs.
    fn check_room_for_lost(&self, offsets: &Range<Offset>, remote_bytes: u64) -> Result<(), ReadError> {
        let needed: u64 = self
            .lock()
            .segments
            .iter()
            .filter(|segment| offsets.contains(&segment.base))
            .fold(remote_bytes, |sum, segment| sum + segment.bytes);
        self.shared.measure_space();
        let space = self.shared.space();
        let room = space.free_bytes.saturating_sub(space.reserved_bytes);
        // A total of 0 means that no measurement has succeeded.
        if space.total_bytes > 0 && needed > room {
            return Err(failed(format_args!(
                "they need {needed} bytes of free disk space above the reserve"
            )));
        }
        Ok(())
    }
}

/// A directory of cut records that is being written. Its methods wait for the disk, and so does dropping it, which
/// removes an unfinished directory.
pub struct LostCopy {
    shared: Arc<StoreState>,
    orphaned: PathBuf,
    kept: PathBuf,
    temporary: PathBuf,
    has_records: bool,
    is_kept: bool,
}

impl std::fmt::Debug for LostCopy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "LostCopy({})", self.kept.display())
    }
}

impl LostCopy {
    /// Writes the committed records of `batches` from `from` on to one file. Returns the offset at which to continue.
    pub fn add(
        &mut self,
        from: Offset,
        batches: &Bytes,
        aborted: &[AbortedTransaction],
    ) -> Result<Offset, ReadError> {
        let committed = committed_in_log(batches, from, aborted).batches;
        let (bytes, after, records) = if !committed.is_empty() {
            (committed.bytes().clone(), committed.end(), committed.count())
        } else if let Some(Ok((header, batch))) = BatchIter::new(batches).next() {
            // A batch with malformed records, which old releases accepted, is kept as it is.
            (batches.slice_ref(batch), header.next_offset(), header.count().unsigned_abs().into())
        } else {
            return Err(ReadError::Failed(format!("the log has no batch at offset {from}")));
        };
        if records > 0 {
            self.shared.admit(bytes.len()).map_err(failed)?;
            let path = self.temporary.join(file_name(from, after, records));
            let file = self.shared.disk.open(&path, OpenMode::CreateNew).map_err(failed)?;
            file.write_all_at(&[IoSlice::new(&bytes)], 0).map_err(failed)?;
            file.sync_data().map_err(failed)?;
            self.has_records = true;
        }
        Ok(after)
    }

    /// Gives the directory its name, durably. A directory without records is removed.
    pub fn finish(mut self) -> Result<(), ReadError> {
        if !self.has_records {
            return Ok(());
        }
        sync_dir_or_end(&self.shared, &self.temporary).map_err(failed)?;
        self.shared.disk.rename(&self.temporary, &self.kept).map_err(failed)?;
        self.is_kept = true;
        sync_dir_or_end(&self.shared, &self.orphaned).map_err(failed)
    }
}

impl Drop for LostCopy {
    fn drop(&mut self) {
        if !self.is_kept {
            // The next attempt removes it if this fails.
            let _ = self.shared.disk.remove_dir_all(&self.temporary);
        }
    }
}

impl Store {
    /// Lists the records that rewinds have cut on this node, by partition and epoch. Waits for the disk.
    pub fn lost_ranges(&self) -> io::Result<Vec<LostRange>> {
        let mut ranges = Vec::new();
        for orphaned_path in orphaned_roots(&*self.shared().disk, &self.shared().root)? {
            for entry in self.shared().disk.read_dir(&orphaned_path)? {
                if !entry.is_dir {
                    continue;
                }
                let Some(RangeId { tp, leader_epoch, is_spare }) = parse_id(&entry.name) else { continue };
                let files = lost_files(&*self.shared().disk, &entry.path)?;
                let (Some(first), Some(last)) = (files.first(), files.last()) else { continue };
                ranges.push(LostRange {
                    id: entry.name,
                    tp,
                    leader_epoch,
                    is_spare,
                    start: first.start,
                    end: last.end,
                    records: files.iter().fold(0, |sum, file| file.records.saturating_add(sum)),
                    bytes: files.iter().map(|file| file.bytes).sum(),
                });
            }
        }
        ranges.sort_by_key(|range| (range.tp, range.leader_epoch));
        Ok(ranges)
    }

    /// Reads about 2 MiB of a [`LostRange`], from the part that holds `from` or follows it. The reader checks the
    /// batches when it decodes them. Waits for the disk.
    ///
    /// # Errors
    /// `NotFound` if this node has no range with that id.
    pub fn read_lost(&self, id: &str, from: Offset) -> io::Result<LostBatches> {
        let disk = &*self.shared().disk;
        // The id comes from a client, so it becomes a path only in the form that `keep_lost` gives it.
        let is_valid = parse_id(id).is_some();
        for orphaned_path in orphaned_roots(disk, &self.shared().root)? {
            if is_valid && disk.exists(&orphaned_path.join(id))? {
                let mut files =
                    lost_files(disk, &orphaned_path.join(id))?.into_iter().filter(|file| file.end > from);
                let Some(file) = files.next() else { return Ok(LostBatches::default()) };
                let batches = disk.read_file(&file.path, FILE_BYTES_MAX)?.into();
                let next_offset = if files.next().is_some() { Some(file.end) } else { None };
                return Ok(LostBatches { batches, next_offset });
            }
        }
        Err(io::Error::new(io::ErrorKind::NotFound, "this node keeps no cut records under that name"))
    }
}

/// The `orphaned` directories that exist. The second is used if the logs have their own file system.
fn orphaned_roots(disk: &dyn Disk, root: &Path) -> io::Result<Vec<PathBuf>> {
    let mut roots = Vec::new();
    for orphaned_path in [root.join(ORPHANED), root.join(LOGS).join(ORPHANED)] {
        if disk.exists(&orphaned_path)? {
            roots.push(orphaned_path);
        }
    }
    Ok(roots)
}

fn parse_id(id: &str) -> Option<RangeId> {
    let (log, rest) = id.split_once(INFIX)?;
    let (epoch, is_spare) = match rest.split_once(SPARE_INFIX) {
        Some((epoch, offsets)) if offsets.split('-').all(|offset| offset.parse::<u64>().is_ok()) => {
            (epoch, true)
        }
        _ => (rest, false),
    };
    Some(RangeId { tp: parse_log_dir(log)?, leader_epoch: epoch.parse().ok()?, is_spare })
}

fn file_name(start: Offset, end: Offset, records: u64) -> String {
    format!("{:020}-{end}-{records}.log", start.get())
}

/// Lists the files of one range, in the order of their offsets.
fn lost_files(disk: &dyn Disk, dir: &Path) -> io::Result<Vec<LostFile>> {
    let files = disk.read_dir(dir)?.into_iter().filter_map(|entry| {
        let mut parts = entry.name.strip_suffix(".log")?.split('-');
        let start = parts.next()?.parse().ok()?;
        let end = parts.next()?.parse().ok()?;
        let records = parts.next()?.parse().ok()?;
        if file_name(start, end, records) != entry.name {
            return None;
        }
        Some(LostFile { start, end, records, bytes: entry.len, path: entry.path })
    });
    Ok(files.collect())
}

fn failed(error: impl std::fmt::Display) -> ReadError {
    ReadError::Failed(error.to_string())
}
