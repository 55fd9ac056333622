//! The scrub of the store's files other than segments and journal. Only a start reads them, so without the scrub one
//! copy could be bad for months until the other fails too. The running store knows their contents, and writes them
//! again.

use crate::disk::{Disk, OpenMode, is_device_error};
use crate::journal::{self, JOURNAL, JournalEnd};
use crate::recovery::LOCK;
use crate::segment::LOGS;
use crate::shared::StoreState;
use crate::store::Store;
use crate::{checkpoint, high_watermarks, volumes};
use std::io;
use std::path::Path;
use strandline_record::crc32c;

/// Length and checksum of the bytes that were written to a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fingerprint {
    len: usize,
    crc: u32,
}

impl Fingerprint {
    pub fn of(bytes: &[u8]) -> Self {
        Fingerprint { len: bytes.len(), crc: crc32c(bytes) }
    }

    /// Whether the file is missing, unreadable or begins with other bytes. A lack of descriptors or memory proves nothing.
    pub fn differs(self, disk: &dyn Disk, path: &Path) -> bool {
        let read = disk.open_without_spares(path, OpenMode::Read).and_then(|file| {
            // Read from the device, not the page cache.
            file.advise_dont_need(0, 0);
            file.read_vec_at(self.len, 0)
        });
        match read {
            Ok(bytes) => Fingerprint::of(&bytes) != self,
            Err(error) if is_device_error(&error) => true,
            Err(error) => matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof),
        }
    }
}

pub(crate) fn report_damage(path: &Path) {
    tracing::error!(path = %path.display(), "a file is damaged or missing, and is written again; check the disk");
}

impl Store {
    /// Checks the small files and the presence of the journal's current file, and replaces those that are damaged or gone.
    /// Waits for the disk. A write that fails for another reason than a full disk ends the process.
    pub fn scrub_small_files(&self) {
        let shared = self.shared();
        // Nothing may be written below the mount point of a volume that has gone.
        let is_mounted = shared.disk.exists(&shared.root.join(LOGS)).unwrap_or(false);
        if shared.is_stopped() || shared.is_failed() || !is_mounted {
            return;
        }
        check_checkpoint(shared);
        high_watermarks::check(shared);
        check_lock(shared);
        match self.check_meta().and_then(|()| check_volumes(shared)) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::StorageFull => shared.space.mark_full(),
            Err(error) => shared.end_process(error),
        }
        journal::check_live_file(shared);
    }
}

fn check_checkpoint(shared: &StoreState) {
    // A checkpoint that runs meanwhile replaces both files anyway.
    let written = || shared.checkpointing.try_lock().and_then(|progress| progress.written);
    let Some(expected) = written() else { return };
    for path in checkpoint::FILES.map(|name| shared.root.join(name)) {
        if expected.differs(&*shared.disk, &path) && written() == Some(expected) {
            report_damage(&path);
            shared.request_checkpoint();
        }
    }
}

/// The lock of a deleted file keeps no other process out.
fn check_lock(shared: &StoreState) {
    let path = shared.root.join(LOCK);
    if matches!(shared.disk.exists(&path), Ok(false))
        && let Some(held) = shared.lock.lock().as_mut()
        && let Ok(lock) = shared.disk.lock(&path)
    {
        report_damage(&path);
        *held = lock;
    }
}

/// Writes `logs/directory.id` again if it is damaged or gone, while the directory of a log shows that the volume is there.
pub(crate) fn check_identity_of_logs(shared: &StoreState) -> io::Result<()> {
    // The scrub and a checkpoint must not write the file at the same time.
    let _turn = shared.repairing_identity.lock();
    let disk = &*shared.disk;
    volumes::repair(disk, &shared.root.join(LOGS), shared.directory_id, || {
        volumes::holds_logs(disk, &shared.root)
    })
}

fn check_volumes(shared: &StoreState) -> io::Result<()> {
    let disk = &*shared.disk;
    let root = &shared.root;
    let directory = shared.directory_id;
    let has_end = || JournalEnd::read(disk, root, directory).is_some();
    check_identity_of_logs(shared)?;
    volumes::repair(disk, &root.join(JOURNAL), directory, || volumes::holds_journal(disk, root, directory))?;
    // The first read may have met a write.
    if !has_end() && !has_end() && shared.has_journal() {
        report_damage(&JournalEnd::path(root));
        // Without its kind, so that a failed sync never passes for a full disk.
        shared.journal.end.lock().rewrite(shared).map_err(io::Error::other)?;
    }
    Ok(())
}
