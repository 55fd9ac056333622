//! The ballast file, which reserves disk space for a checkpoint on a full disk. Files of a log are removed only after
//! a checkpoint that no longer lists them, and on a disk that other programs have filled completely no
//! checkpoint could be written.
//!
//! The content of the file has no meaning. It may be missing (already removed, or never written) and is
//! written again once there is room.

use crate::disk::OpenMode;
use crate::shared::StoreState;
use std::io;

/// File name, in the same directory as the checkpoints.
pub(crate) const NAME: &str = "ballast";
/// Size of the file. A checkpoint takes about a hundred bytes per log.
const BYTES: usize = 1 << 20;

/// Removes the file to free its space. `false`: there was none.
pub(crate) fn give_up(shared: &StoreState) -> bool {
    match shared.disk.remove_file(&shared.root.join(NAME)) {
        Ok(()) => {
            tracing::warn!("the disk is completely full: the space reserved for checkpoints is released");
            true
        }
        Err(error) => {
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(%error, "cannot release the space reserved for checkpoints");
            }
            false
        }
    }
}

/// Writes the file if it is missing or short and there is room beyond the reserve. Errors are only logged, since the
/// next checkpoint tries again.
pub(crate) fn restore(shared: &StoreState) {
    let path = shared.root.join(NAME);
    let room = || -> io::Result<bool> {
        let free = shared.disk.free_bytes(&shared.root)?;
        let len = match shared.disk.open(&path, OpenMode::Read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => 0,
            file => file?.len()?,
        };
        Ok(free >= shared.config.reserved_bytes + 2 * BYTES as u64 && len < BYTES as u64)
    };
    let restored = room().and_then(|room| match room {
        true => shared.disk.write_file_atomically(&path, &vec![0; BYTES]),
        false => Ok(()),
    });
    if let Err(error) = restored {
        tracing::warn!(%error, "cannot reserve space for checkpoints");
    }
}
