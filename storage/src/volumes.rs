//! The file systems that hold a store. `logs/` and `journal/` may be mount points or links: a large disk for the
//! segments, a fast one for the journal.
//!
//! Each of the two directories has a file with the identity of the data directory. The file reveals a missing or wrong
//! volume. Without it, all segments would seem lost, and new ones would be written to the disk below the mount point.
//!
//! If the file is missing but the directory has other contents, only the file was lost, and it is written again.
//!
//! Releases without these files leave existing ones alone and remove the mark from the checkpoint. A checkpoint
//! without the mark allows a directory to be empty if it relies on nothing in it.

use crate::disk::{Disk, DiskSpace, OpenMode, RetryingReads, is_device_error};
use crate::error::OpenError;
use crate::journal::{self, JOURNAL, JournalEnd};
use crate::segment::{LOGS, ORPHANED, parse_log_dir};
use crate::small_files::{Fingerprint, report_damage};
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use strandline_record::crc32c;
use uuid::Uuid;

/// Name of the file with the identity, in `logs/` and in `journal/`.
pub const IDENTITY: &str = "directory.id";
/// The line before the identity and its CRC-32C.
const HEAD: &str = "strandline-part 1";
const BYTES_MAX: u64 = 4096;

/// One directory for each file system that the store uses, the store's own first.
#[derive(Debug)]
pub struct Volumes(Vec<PathBuf>);

impl Volumes {
    pub fn find(disk: &dyn Disk, root: &Path) -> io::Result<Volumes> {
        let mut known = Vec::new();
        let mut paths = Vec::new();
        for path in [root.to_owned(), root.join(LOGS), root.join(JOURNAL)] {
            let filesystem = disk.filesystem(&path)?;
            if !known.contains(&filesystem) {
                known.push(filesystem);
                paths.push(path);
            }
        }
        Ok(Volumes(paths))
    }

    /// Makes everything durable that was written to the store's file systems.
    pub fn sync(&self, disk: &dyn Disk) -> io::Result<()> {
        self.0.iter().try_for_each(|path| disk.sync_filesystem(path))
    }

    /// Call it before the first write.
    pub fn watch(&self, disk: &dyn Disk) -> io::Result<()> {
        self.0.iter().try_for_each(|path| disk.watch_filesystem(path))
    }

    /// Space of the file system that has the least left.
    pub fn space(&self, disk: &dyn Disk) -> io::Result<DiskSpace> {
        let mut least: Option<DiskSpace> = None;
        for path in &self.0 {
            let space = disk.space(path)?;
            least = Some(least.filter(|least| least.free_bytes <= space.free_bytes).unwrap_or(space));
        }
        Ok(least.unwrap_or_default())
    }
}

/// The last checkpoint's record of a part of the directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpectedContents {
    /// It holds the identity file, or data.
    Files,
    /// It may be empty.
    Nothing,
}

/// Checks that a part of the data directory (`logs/` or `journal/`) is the right one, and changes nothing. `holds_files`
/// tells whether any of the files are there that the checkpoint relies on.
pub fn check(
    disk: &dyn Disk,
    reads: &RetryingReads,
    part: &Path,
    directory: Uuid,
    expected: ExpectedContents,
    holds_files: impl FnOnce() -> io::Result<bool>,
) -> Result<(), OpenError> {
    let failed = |source| OpenError::Io { path: part.to_owned(), source };
    let is_missing = match reads.repeat(|| disk.read_file(&part.join(IDENTITY), BYTES_MAX)) {
        Ok(bytes) => match parse(&bytes) {
            Some(found) if found != directory => {
                return Err(OpenError::OtherVolume { path: part.to_owned(), found, expected: directory });
            }
            _ => false,
        },
        Err(error) if error.kind() == io::ErrorKind::NotFound => match expected {
            ExpectedContents::Files => {
                !disk.exists(part).map_err(failed)? || !holds_files().map_err(failed)?
            }
            ExpectedContents::Nothing => false,
        },
        // A damaged file, which is written again.
        Err(error) if is_device_error(&error) || error.kind() == io::ErrorKind::InvalidData => false,
        Err(error) => return Err(failed(error)),
    };
    if is_missing { Err(OpenError::NotMounted { path: part.to_owned() }) } else { Ok(()) }
}

/// Writes the identity into `logs/` and `journal/`, unless it is there. It is durable with the next checkpoint, which says
/// that it is.
pub fn mark(disk: &dyn Disk, root: &Path, directory: Uuid) -> io::Result<()> {
    let content = encode(directory);
    for part in [LOGS, JOURNAL] {
        let path = root.join(part).join(IDENTITY);
        if !disk.read_file(&path, BYTES_MAX).is_ok_and(|found| found == content.as_bytes()) {
            let file = disk.open(&path, OpenMode::ReadWriteCreate)?;
            file.set_len(0)?;
            file.write_all_at(&[IoSlice::new(content.as_bytes())], 0)?;
        }
    }
    Ok(())
}

/// Writes the identity of a running store's part again if it is damaged or gone, unless the whole volume is gone.
pub fn repair(
    disk: &dyn Disk,
    part: &Path,
    directory: Uuid,
    holds_files: impl FnOnce() -> io::Result<bool>,
) -> io::Result<()> {
    let path = part.join(IDENTITY);
    let content = encode(directory);
    if !Fingerprint::of(content.as_bytes()).differs(disk, &path)
        || check(disk, &RetryingReads::new(disk), part, directory, ExpectedContents::Files, holds_files)
            .is_err()
    {
        return Ok(());
    }
    report_damage(&path);
    disk.write_file_atomically(&path, content.as_bytes())
}

/// Whether `logs/` has the directory of any log.
pub fn holds_logs(disk: &dyn Disk, root: &Path) -> io::Result<bool> {
    Ok(disk.read_dir(&root.join(LOGS))?.iter().any(|entry| parse_log_dir(&entry.name).is_some()))
}

/// Whether `journal/` has any file of the journal.
pub fn holds_journal(disk: &dyn Disk, root: &Path, directory: Uuid) -> io::Result<bool> {
    Ok(JournalEnd::read(disk, root, directory).is_some() || !journal::list(disk, root)?.is_empty())
}

fn encode(directory: Uuid) -> String {
    let id = directory.to_string();
    format!("{HEAD}\n{id} {:08x}\n", crc32c(id.as_bytes()))
}

/// Returns the identity; `None` if the file is damaged.
fn parse(bytes: &[u8]) -> Option<Uuid> {
    let text = std::str::from_utf8(bytes).ok()?;
    let (id, _) = text.strip_prefix(HEAD)?.trim_start().split_once(' ')?;
    id.parse().ok().filter(|id| encode(*id) == text)
}

/// Whether an entry of `logs/` or `journal/` is neither a log nor a journal file, but belongs there.
pub fn is_beside_data(name: &str) -> bool {
    name.starts_with(IDENTITY) || name == ORPHANED
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::SimDisk;
    use std::io::ErrorKind;

    const ROOT: &str = "/data";

    fn empty() -> SimDisk {
        let disk = SimDisk::new(1);
        for part in [LOGS, JOURNAL] {
            disk.create_dir_all(&Path::new(ROOT).join(part)).unwrap();
        }
        disk
    }

    fn look(
        disk: &SimDisk,
        directory: u128,
        expected: ExpectedContents,
        holds_files: bool,
    ) -> Result<(), OpenError> {
        let reads = RetryingReads::new(disk);
        let part = Path::new(ROOT).join(LOGS);
        check(disk, &reads, &part, Uuid::from_u128(directory), expected, || Ok(holds_files))
    }

    #[test]
    fn a_part_that_is_missing_or_of_another_directory_is_refused() {
        let disk = empty();
        assert!(matches!(look(&disk, 1, ExpectedContents::Files, false), Err(OpenError::NotMounted { .. })));
        look(&disk, 1, ExpectedContents::Files, true).unwrap();
        mark(&disk, Path::new(ROOT), Uuid::from_u128(1)).unwrap();
        look(&disk, 1, ExpectedContents::Files, false).unwrap();
        let other = look(&disk, 2, ExpectedContents::Files, true).unwrap_err();
        assert!(other.to_string().contains(&Uuid::from_u128(1).to_string()), "{other}");
    }

    #[test]
    fn a_damaged_identity_is_no_other_identity() {
        let disk = empty();
        let root = Path::new(ROOT);
        let mark = || mark(&disk, root, Uuid::from_u128(1)).unwrap();
        mark();
        let path = root.join(LOGS).join(IDENTITY);
        let content = disk.read_file(&path, BYTES_MAX).unwrap();
        for at in 0..=content.len() as u64 {
            match at.checked_sub(content.len() as u64) {
                None => disk.flip_bit(&path, at, (at % 8) as u8).unwrap(),
                Some(_) => disk.make_unreadable(&path, 0, None).unwrap(),
            }
            look(&disk, 1, ExpectedContents::Files, false).unwrap();
            mark();
            assert_eq!(disk.read_file(&path, BYTES_MAX).unwrap(), content);
        }
    }

    #[test]
    fn each_file_system_is_synced_once() {
        let disk = SimDisk::new(1);
        let root = Path::new("/data");
        assert_eq!(Volumes::find(&disk, root).unwrap_err().kind(), ErrorKind::NotFound);
        for part in [LOGS, JOURNAL] {
            disk.create_dir_all(&root.join(part)).unwrap();
        }
        assert_eq!(Volumes::find(&disk, root).unwrap().0, [root]);
        disk.mount(&root.join(LOGS));
        let volumes = Volumes::find(&disk, root).unwrap();
        assert_eq!(volumes.0, [root.to_owned(), root.join(LOGS)]);
        volumes.sync(&disk).unwrap();
        assert_eq!(disk.counters().filesystem_syncs, 2);
    }
}
