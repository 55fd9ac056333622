//! Free disk space: appends are refused while less than the reserve is left.

use crate::error::AppendError;
use crate::shared::StoreState;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

/// Whether the disk has room for appends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskState {
    Ok,
    /// Less than the reserve is free: the store is read-only until there is space again.
    Full,
}

/// Disk space left above the reserve. It is estimated by subtracting appended bytes, and measured again when
/// the estimate is used up.
#[derive(Debug, Default)]
pub(crate) struct Space {
    left: AtomicI64,
    full: AtomicBool,
    /// Results of the last measurement.
    free_bytes: AtomicU64,
    total_bytes: AtomicU64,
    /// Number of times that a write found no space.
    refused: AtomicU64,
}

/// Space of the store's disk, as last measured: of the fullest one, if there are several.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreSpace {
    pub total_bytes: u64,
    pub free_bytes: u64,
    /// Free space below which appends are refused.
    pub reserved_bytes: u64,
    /// Number of writes since the start that found no space, whatever was measured: files or quotas may be used
    /// up.
    pub refused: u64,
}

impl Space {
    /// Appended bytes after which free space is measured again at the latest, since other programs use the
    /// disk too.
    const MEASURE_EVERY: i64 = 64 << 20;
    /// Divisor of the space left: it is measured again after this fraction, so that several nodes on one disk
    /// do not use up the reserve between two measurements.
    const SHARE: i64 = 8;

    pub fn mark_full(&self) {
        self.refused.fetch_add(1, Ordering::Relaxed);
        self.left.store(0, Ordering::Relaxed);
        self.full.store(true, Ordering::Relaxed);
    }
}

impl StoreState {
    /// Checks whether `bytes` may be appended now.
    pub fn admit(&self, bytes: usize) -> Result<(), AppendError> {
        if self.is_failed() || self.is_stopped() {
            return Err(AppendError::Stopped);
        }
        let bytes = i64::try_from(bytes).unwrap_or(i64::MAX);
        if self.space.left.fetch_sub(bytes, Ordering::Relaxed) > bytes {
            return Ok(());
        }
        if self.measure_space() == DiskState::Full { Err(AppendError::StorageFull) } else { Ok(()) }
    }

    pub fn measure_space(&self) -> DiskState {
        let left = match self.volumes.space(&*self.disk) {
            Ok(measured) => {
                self.space.free_bytes.store(measured.free_bytes, Ordering::Relaxed);
                self.space.total_bytes.store(measured.total_bytes, Ordering::Relaxed);
                let left = measured.free_bytes.saturating_sub(self.config.reserved_bytes);
                i64::try_from(left).unwrap_or(i64::MAX)
            }
            Err(error) => {
                tracing::warn!(%error, "cannot measure the free disk space");
                Space::MEASURE_EVERY
            }
        };
        self.space.left.store((left / Space::SHARE).min(Space::MEASURE_EVERY), Ordering::Relaxed);
        let full = left == 0;
        if self.space.full.swap(full, Ordering::Relaxed) != full {
            // The node reports the condition to its operator. Around the limit it may come and go.
            tracing::debug!(full, "whether the disk is full has changed");
        }
        if full { DiskState::Full } else { DiskState::Ok }
    }

    pub fn is_full(&self) -> bool {
        self.space.full.load(Ordering::Relaxed)
    }

    /// The last measurement. Does no I/O.
    pub fn space(&self) -> StoreSpace {
        StoreSpace {
            total_bytes: self.space.total_bytes.load(Ordering::Relaxed),
            free_bytes: self.space.free_bytes.load(Ordering::Relaxed),
            reserved_bytes: self.config.reserved_bytes,
            refused: self.space.refused.load(Ordering::Relaxed),
        }
    }
}
