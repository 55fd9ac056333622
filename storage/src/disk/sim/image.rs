//! Content of one simulated file: what reads see, what is certain to survive, and the changes in between.
//!
//! Unsynced writes are tracked by page. A truncation seals the pages written before it. Whether the
//! truncation survives decides about everything after it, because a file system journals truncations in
//! order. Between two truncations (a write period), pages survive independently of each other: whole, in part (by
//! sector) or not at all; the same applies to the length.

use rand::RngExt;
use rand::rngs::StdRng;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

pub(super) const PAGE: u64 = 4096;
const SECTOR: usize = 512;
/// Unsynced truncations that are tracked; beyond that the oldest counts as written back.
const SEALED_MAX: usize = 16;

/// Copies of slices and comparisons with them are fast in debug builds too, unlike loops over bytes.
static ZEROS: [u8; PAGE as usize] = [0; PAGE as usize];

type Page = Arc<[u8; PAGE as usize]>;

/// Bytes and length of a file. A missing page is all zeros; there is no data at or after `len`.
#[derive(Clone, Debug, Default)]
pub(super) struct Image {
    pages: BTreeMap<u64, Page>,
    len: u64,
}

impl Image {
    pub fn len(&self) -> u64 {
        self.len
    }

    /// Reads up to the end of the file and returns the number of bytes.
    pub fn read(&self, buf: &mut [u8], offset: u64) -> usize {
        let len = self.len.saturating_sub(offset).min(buf.len() as u64) as usize;
        for (page, at, part) in parts(offset, len) {
            let out = &mut buf[part];
            match self.pages.get(&page) {
                Some(bytes) => out.copy_from_slice(&bytes[at..at + out.len()]),
                None => out.copy_from_slice(&ZEROS[..out.len()]),
            }
        }
        len
    }

    fn write(&mut self, data: &[u8], offset: u64) {
        for (page, at, part) in parts(offset, data.len()) {
            let data = &data[part];
            // Pages that hold only zeros take no memory.
            if self.pages.contains_key(&page) || !is_zero(data) {
                Arc::make_mut(self.pages.entry(page).or_insert_with(zeros))[at..at + data.len()]
                    .copy_from_slice(data);
            }
        }
        self.len = self.len.max(offset + data.len() as u64);
    }

    /// Truncates or extends, and restores the invariant that there is no data after the end.
    fn set_len(&mut self, len: u64) {
        self.len = len;
        self.pages.split_off(&len.div_ceil(PAGE));
        let used = (len % PAGE) as usize;
        if used != 0
            && let Some(last) = self.pages.get_mut(&(len / PAGE))
            && !is_zero(&last[used..])
        {
            Arc::make_mut(last)[used..].fill(0);
        }
    }

    fn page(&self, page: u64) -> Option<Page> {
        self.pages.get(&page).cloned()
    }

    fn put(&mut self, page: u64, bytes: Option<Page>) {
        match bytes {
            Some(bytes) => self.pages.insert(page, bytes),
            None => self.pages.remove(&page),
        };
    }

    fn flip_bit(&mut self, offset: u64, bit: u8) {
        if offset < self.len {
            let page = self.pages.entry(offset / PAGE).or_insert_with(zeros);
            Arc::make_mut(page)[(offset % PAGE) as usize] ^= 1 << bit;
        }
    }
}

fn is_zero(part_of_page: &[u8]) -> bool {
    part_of_page == &ZEROS[..part_of_page.len()]
}

fn zeros() -> Page {
    Arc::new([0; PAGE as usize])
}

/// Splits a range of a file at page boundaries: page, offset in the page, range of the caller's buffer.
fn parts(offset: u64, len: usize) -> impl Iterator<Item = (u64, usize, std::ops::Range<usize>)> {
    let mut done = 0;
    std::iter::from_fn(move || {
        if done == len {
            return None;
        }
        let position = offset + done as u64;
        let at = (position % PAGE) as usize;
        let part = done..len.min(done + PAGE as usize - at);
        done = part.end;
        Some((position / PAGE, at, part))
    })
}

/// Part of the unsynced data that survives a power loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnsyncedData {
    /// Nothing.
    Lost,
    /// Everything.
    Kept,
    /// Anything in between, drawn from the seed; the two extremes are drawn often.
    Random,
}

impl UnsyncedData {
    /// Draws what `Random` means for one file or directory.
    pub(super) fn draw(self, rng: &mut StdRng) -> UnsyncedData {
        match (self, rng.random_range(0..8)) {
            (UnsyncedData::Random, 0..=2) => UnsyncedData::Lost,
            (UnsyncedData::Random, 3) => UnsyncedData::Kept,
            (other, _) => other,
        }
    }

    pub(super) fn keeps(self, rng: &mut StdRng) -> bool {
        match self {
            UnsyncedData::Lost => false,
            UnsyncedData::Kept => true,
            UnsyncedData::Random => rng.random_bool(0.5),
        }
    }
}

/// Pages written between two truncations (or between the last sync and the first truncation).
#[derive(Clone, Debug)]
struct WritePeriod {
    pages: BTreeMap<u64, Option<Page>>,
    len: u64,
    truncated_to: u64,
}

/// State of one file.
#[derive(Clone, Debug, Default)]
pub(super) struct FileState {
    /// Content that reads see: the page cache.
    current: Image,
    /// Content that is certain to survive a power loss.
    durable: Image,
    /// Periods that ended with an unsynced truncation, oldest first.
    sealed: Vec<WritePeriod>,
    /// Pages of `current` written since the last truncation or sync.
    dirty: BTreeSet<u64>,
    /// Earlier versions of dirty pages, from before the first truncation, that may have reached the disk: the
    /// kernel can write pages back at any time.
    written_back: BTreeMap<u64, Option<Page>>,
    /// Space reserved by `allocate`, in bytes.
    pub reserved: u64,
    /// Operation number and end position of the newest write.
    pub last_write: (u64, u64),
    /// Unreadable pages, like bad sectors, each with the number of reads that fail before it is readable again.
    unreadable_pages: BTreeMap<u64, u32>,
    /// Pages that were dropped unwritten.
    dropped: BTreeSet<u64>,
}

impl FileState {
    pub fn current(&self) -> &Image {
        &self.current
    }

    pub fn durable(&self) -> &Image {
        &self.durable
    }

    /// Disk space that the file takes, in bytes.
    pub fn allocated(&self) -> u64 {
        self.current.len().max(self.reserved).next_multiple_of(PAGE)
    }

    pub fn is_synced(&self) -> bool {
        self.dirty.is_empty() && self.sealed.is_empty() && self.current.len == self.durable.len
    }

    pub fn write(&mut self, data: &[u8], offset: u64, rng: &mut StdRng) {
        for (page, _, _) in parts(offset, data.len()) {
            self.dropped.remove(&page);
            if !self.dirty.insert(page) && self.sealed.is_empty() && rng.random_ratio(1, 16) {
                self.written_back.insert(page, self.current.page(page));
            }
        }
        self.current.write(data, offset);
    }

    pub fn set_len(&mut self, len: u64) {
        if len < self.current.len {
            let pages = std::mem::take(&mut self.dirty).into_iter();
            let pages = pages.map(|page| (page, self.current.page(page))).collect();
            self.sealed.push(WritePeriod { pages, len: self.current.len, truncated_to: len });
            if self.sealed.len() > SEALED_MAX {
                let oldest = self.sealed.remove(0);
                self.write_back(oldest);
            }
        }
        self.current.set_len(len);
    }

    fn write_back(&mut self, period: WritePeriod) {
        self.written_back.clear();
        for (page, bytes) in period.pages {
            self.durable.put(page, bytes);
        }
        self.durable.set_len(period.truncated_to);
    }

    pub fn sync(&mut self) {
        for period in std::mem::take(&mut self.sealed) {
            self.write_back(period);
        }
        // Only dirty pages are written: a page that an earlier failed sync marked clean stays lost.
        for page in std::mem::take(&mut self.dirty) {
            self.durable.put(page, self.current.page(page));
        }
        self.written_back.clear();
        self.durable.set_len(self.current.len);
    }

    /// Fails a sync as Linux does: some pages may have been written, and the others are marked clean. Reads
    /// still see them, but the next sync has nothing to write and reports success.
    pub fn fail_sync(&mut self, rng: &mut StdRng) {
        self.apply_written_back(rng);
        for period in std::mem::take(&mut self.sealed) {
            apply_pages(&mut self.durable, period.pages, period.len, UnsyncedData::Random, rng);
            self.durable.set_len(period.truncated_to);
        }
        let dirty = self.take_dirty();
        apply_pages(&mut self.durable, dirty, self.current.len, UnsyncedData::Random, rng);
    }

    fn apply_written_back(&mut self, rng: &mut StdRng) {
        for (page, bytes) in std::mem::take(&mut self.written_back) {
            if rng.random_bool(0.5) {
                self.durable.put(page, bytes);
            }
        }
    }

    fn take_dirty(&mut self) -> BTreeMap<u64, Option<Page>> {
        let dirty = std::mem::take(&mut self.dirty).into_iter();
        dirty.map(|page| (page, self.current.page(page))).collect()
    }

    pub fn power_loss(&mut self, unsynced: UnsyncedData, rng: &mut StdRng) {
        if unsynced == UnsyncedData::Random {
            self.apply_written_back(rng);
        }
        self.written_back.clear();
        let mut eras = std::mem::take(&mut self.sealed);
        // The last period does not end with a truncation.
        eras.push(WritePeriod { pages: self.take_dirty(), len: self.current.len, truncated_to: u64::MAX });
        let last_surviving = match unsynced {
            UnsyncedData::Lost => 0,
            UnsyncedData::Kept => eras.len() - 1,
            UnsyncedData::Random => rng.random_range(0..eras.len()),
        };
        let mut in_place = u64::MAX;
        for (i, period) in eras.into_iter().enumerate() {
            if i <= last_surviving {
                apply_pages(&mut self.durable, period.pages, period.len, unsynced, rng);
                if i < last_surviving {
                    self.durable.set_len(period.truncated_to);
                } else {
                    in_place = period.truncated_to;
                }
                continue;
            }
            // The truncation is lost, but pages of the part that it kept may have been rewritten in place.
            for (page, bytes) in period.pages {
                if page.saturating_mul(PAGE) < in_place
                    && unsynced == UnsyncedData::Random
                    && rng.random_ratio(1, 8)
                {
                    self.durable.put(page, bytes);
                }
            }
            in_place = in_place.min(period.truncated_to);
            self.durable.set_len(self.durable.len);
        }
        self.reserved = 0;
        self.current = self.durable.clone();
    }

    pub fn flip_bit(&mut self, offset: u64, bit: u8) {
        self.current.flip_bit(offset, bit);
        self.durable.flip_bit(offset, bit);
    }

    pub fn overwrite(&mut self, data: &[u8], offset: u64) {
        for image in [&mut self.current, &mut self.durable].into_iter().filter(|image| offset < image.len) {
            image.write(&data[..data.len().min((image.len - offset) as usize)], offset);
        }
    }

    pub fn shorten(&mut self, len: u64) {
        for image in [&mut self.current, &mut self.durable] {
            image.set_len(len.min(image.len));
        }
    }

    /// The current content, with zeros for the pages that stay unreadable.
    pub fn peek(&self) -> Vec<u8> {
        let mut bytes = vec![0; self.current.len as usize];
        self.current.read(&mut bytes, 0);
        for (page, content) in (0..).zip(bytes.chunks_mut(PAGE as usize)) {
            if self.unreadable_pages.get(&page) == Some(&u32::MAX) {
                content.fill(0);
            }
        }
        bytes
    }

    /// Drops the unsynced pages, as ext4 does if it finds no blocks for them. Reads return zeros.
    pub fn drop_dirty(&mut self) {
        self.dropped = std::mem::take(&mut self.dirty);
        for page in &self.dropped {
            self.current.put(*page, None);
        }
    }

    pub fn is_allocated(&self, range: Range<u64>) -> bool {
        // As with `SEEK_HOLE`, the end of the file counts as a hole.
        range.is_empty()
            || range.end <= self.current.len
                && self.dropped.range(range.start / PAGE..range.end.div_ceil(PAGE)).next().is_none()
    }

    pub fn heal(&mut self) {
        self.unreadable_pages.clear();
    }

    /// Makes the page that holds `offset` unreadable for this many reads.
    pub fn make_unreadable(&mut self, offset: u64, reads: u32) {
        self.unreadable_pages.insert(offset / PAGE, reads);
    }

    /// Returns the number of readable bytes from `offset` on, at most `len`. `None`: the first one is unreadable.
    pub fn readable(&mut self, offset: u64, len: usize) -> Option<usize> {
        let end = (offset + len as u64).min(self.current.len).max(offset);
        match self.unreadable_pages.range(offset / PAGE..end.div_ceil(PAGE)).next() {
            Some((page, _)) if page * PAGE > offset => Some((page * PAGE - offset) as usize),
            Some((page, _)) if offset < end => {
                let page = *page;
                self.fail_read(page);
                None
            }
            _ => Some(len),
        }
    }

    fn fail_read(&mut self, page: u64) {
        if let Some(left) = self.unreadable_pages.get_mut(&page).filter(|left| **left < u32::MAX) {
            *left -= 1;
            if *left == 0 {
                self.unreadable_pages.remove(&page);
            }
        }
    }

    /// Whether bytes can be written here. The rest of a page that is written in part must be read first. A page that is
    /// written as a whole becomes readable, as a device replaces a bad sector.
    pub fn can_write(&mut self, offset: u64, len: u64) -> bool {
        let end = offset + len;
        let in_part = |page: u64| page * PAGE < offset || (page + 1) * PAGE > end && end < self.current.len;
        let touched: Vec<u64> =
            self.unreadable_pages.range(offset / PAGE..end.div_ceil(PAGE)).map(|(page, _)| *page).collect();
        if touched.iter().any(|page| in_part(*page)) {
            return false;
        }
        self.unreadable_pages.retain(|page, _| !touched.contains(page));
        true
    }

    /// Whether the file can get this length. The page in which it is cut must be read.
    pub fn can_set_len(&mut self, len: u64) -> bool {
        if len < self.current.len
            && !len.is_multiple_of(PAGE)
            && self.unreadable_pages.contains_key(&(len / PAGE))
        {
            return false;
        }
        self.unreadable_pages.split_off(&len.div_ceil(PAGE));
        true
    }
}

/// Writes some pages of a period to the durable state, and applies some of its growth.
fn apply_pages(
    durable: &mut Image,
    pages: BTreeMap<u64, Option<Page>>,
    len: u64,
    unsynced: UnsyncedData,
    rng: &mut StdRng,
) {
    for (page, bytes) in pages {
        if unsynced == UnsyncedData::Random && rng.random_ratio(1, 8) {
            let new = bytes.unwrap_or_else(zeros);
            let mut torn = durable.page(page).unwrap_or_else(zeros);
            for sector in (0..PAGE as usize).step_by(SECTOR) {
                if rng.random_bool(0.5) {
                    Arc::make_mut(&mut torn)[sector..sector + SECTOR]
                        .copy_from_slice(&new[sector..sector + SECTOR]);
                }
            }
            durable.put(page, Some(torn));
        } else if unsynced.keeps(rng) {
            durable.put(page, bytes);
        }
    }
    let old = durable.len;
    let kept = match unsynced {
        UnsyncedData::Lost => old,
        UnsyncedData::Kept => len,
        UnsyncedData::Random if len <= old => old,
        UnsyncedData::Random => match rng.random_range(0..3) {
            0 => old,
            1 => len,
            _ => rng.random_range(old..=len),
        },
    };
    durable.set_len(kept);
}
