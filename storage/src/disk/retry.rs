//! Retries failed reads at startup. An error of the device may be transient: its connection was
//! reset, or it is still busy with its own recovery. Bytes count as lost only once their reads have failed for some
//! time.

use super::failure::{is_device_error, is_transient};
use super::{BLOCK, Disk, DiskFile};
use std::cell::Cell;
use std::io;
use std::ops::Range;
use std::time::Duration;

/// Total time that the retries of one start may wait. It is shared, so that each further bad sector does not delay
/// the start again.
const RETRY_BUDGET: Duration = Duration::from_secs(12);
/// First pause before a read is repeated. Each further one is twice as long, up to [`PAUSE_MAX`].
const PAUSE: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// Number of unreadable blocks in a row that are tried one by one. After them, each step is twice as long as the one
/// before: a device takes seconds for each read of a bad sector.
const SINGLE_BLOCKS: u32 = 16;

/// Repeats failed reads for a limited time.
#[derive(Debug)]
pub struct RetryingReads<'a> {
    disk: &'a dyn Disk,
    left: Cell<Duration>,
}

/// Result of [`RetryingReads::read_around`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartialRead {
    /// Number of bytes up to the end of the buffer or of the file.
    pub filled: usize,
    /// Positions in the file of the bytes that are unreadable and were replaced by zeros.
    pub gaps: Vec<Range<u64>>,
}

impl<'a> RetryingReads<'a> {
    pub fn new(disk: &'a dyn Disk) -> Self {
        RetryingReads { disk, left: Cell::new(RETRY_BUDGET) }
    }

    /// Repeats a read until it succeeds, its error is permanent, or the time is used up.
    pub fn repeat<T>(&self, mut read: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        let mut pause = PAUSE;
        loop {
            match read() {
                Err(error) if is_transient(&error) && !self.left.get().is_zero() => {
                    let time = pause.min(self.left.get());
                    tracing::warn!(%error, "a read failed and is tried again");
                    self.disk.pause(time);
                    self.left.set(self.left.get() - time);
                    pause = (pause * 2).min(PAUSE_MAX);
                }
                result => return result,
            }
        }
    }

    /// Fills the buffer up to the end of the file. Blocks that stay unreadable become zeros, so that the checksums over
    /// them do not match.
    pub fn read_around(&self, file: &dyn DiskFile, buffer: &mut [u8], at: u64) -> io::Result<PartialRead> {
        let mut filled = 0;
        let mut gaps = Vec::new();
        let mut failed = 0u32;
        while filled < buffer.len() {
            let position = at + filled as u64;
            match self.repeat(|| file.read_at(&mut buffer[filled..], position)) {
                Ok(0) => break,
                Ok(read) => (filled, failed) = (filled + read, 0),
                Err(error) if is_device_error(&error) => {
                    tracing::error!(%error, position, "a part of a file is unreadable");
                    let step = (BLOCK as u64) << failed.saturating_sub(SINGLE_BLOCKS).min(16);
                    failed += 1;
                    let next = (position / BLOCK as u64 * BLOCK as u64 + step).min(file.len()?);
                    if next <= position {
                        break;
                    }
                    let end = buffer.len().min(filled + (next - position) as usize);
                    buffer[filled..end].fill(0);
                    gaps.push(position..at + end as u64);
                    filled = end;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(PartialRead { filled, gaps })
    }
}

#[cfg(test)]
mod tests {
    use super::super::{OpenMode, SimDisk};
    use super::*;
    use std::io::IoSlice;
    use std::path::Path;

    const PATH: &str = "/file";

    fn with_unreadable_pages(pages: &[(u64, Option<u32>)]) -> (SimDisk, Vec<u8>) {
        let disk = SimDisk::new(1);
        let content: Vec<u8> = (0..40_000u32).map(|n| (n % 251 + 1) as u8).collect();
        let file = disk.open(Path::new(PATH), OpenMode::CreateNew).unwrap();
        file.write_all_at(&[IoSlice::new(&content)], 0).unwrap();
        for (page, reads) in pages {
            disk.make_unreadable(Path::new(PATH), page * BLOCK as u64, *reads).unwrap();
        }
        (disk, content)
    }

    #[test]
    fn an_error_that_passes_leaves_no_gap() {
        let (disk, content) = with_unreadable_pages(&[(1, Some(3)), (5, Some(2))]);
        let reads = RetryingReads::new(&disk);
        let file = disk.open(Path::new(PATH), OpenMode::Read).unwrap();
        let mut buffer = vec![0; 50_000];
        let found = reads.read_around(&*file, &mut buffer, 100).unwrap();
        assert_eq!(found, PartialRead { filled: content.len() - 100, gaps: Vec::new() });
        assert_eq!(buffer[..found.filled], content[100..]);
    }

    #[test]
    fn blocks_that_stay_unreadable_become_zeros_and_cost_a_limited_time() {
        let (disk, mut content) = with_unreadable_pages(&[(1, None), (9, None)]);
        let reads = RetryingReads::new(&disk);
        let file = disk.open(Path::new(PATH), OpenMode::Read).unwrap();
        let mut buffer = vec![7; content.len()];
        let found = reads.read_around(&*file, &mut buffer, 0).unwrap();
        assert_eq!(found, PartialRead { filled: content.len(), gaps: vec![4096..8192, 36_864..40_000] });
        content[BLOCK..2 * BLOCK].fill(0);
        content[9 * BLOCK..].fill(0);
        assert_eq!(buffer, content);
        assert_eq!(disk.take_latency(), RETRY_BUDGET);
    }
}
