//! Reads all that is readable of a log, whatever its damage, and writes a new log from it.
//!
//! Only whole frames with the right salt count, so that no stored command is taken for a record. A frame or a header
//! with one wrong bit is corrected by its checksum.

use super::end_note::EndNote;
use super::fragments::{Fragment, Fragments};
use super::frame::{
    self, FIRST_BLOCK_BYTES, FRAME_HEADER_BYTES, Record, SEGMENT_HEADER_BYTES, SegmentHeader,
};
use super::recovery::{LogError, list_segments, segment_path};
use crate::types::{Entry, LogId, Vote};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use strandline_storage::disk::{Disk, OpenMode, RetryingReads};

/// The readable content of a log.
#[derive(Debug, Default)]
pub struct Salvage {
    entries: BTreeMap<u64, Fragment>,
    pub vote: Option<Vote>,
    pub purged: Option<LogId>,
    /// Entries that a record names as committed.
    pub committed: BTreeSet<LogId>,
    pub note: Option<EndNote>,
    pub next_lsn: u64,
    /// The last entry, unless a frame is missing after it.
    pub last: Option<LogId>,
    /// Whether no frame is missing after the last vote.
    pub is_vote_current: bool,
    /// Whether the last segment ends with a good frame.
    pub is_tail_readable: bool,
    /// LSN of the first frame in which a bit was corrected.
    first_corrected: Option<u64>,
    /// Segments of which the disk has not returned a part.
    pub unreadable: Vec<PathBuf>,
}

impl Salvage {
    /// Reads the log in `dir`, and changes nothing.
    pub fn read(disk: &dyn Disk, dir: &Path) -> Result<Self, LogError> {
        let mut salvage = Salvage::default();
        if !disk.exists(dir)? {
            return Ok(salvage);
        }
        let reads = RetryingReads::new(disk);
        let mut segments = Vec::new();
        let mut salts = BTreeSet::new();
        for (number, path) in list_segments(disk, dir)? {
            let file = disk.open(&path, OpenMode::Read)?;
            let mut bytes = vec![0; usize::try_from(file.len()?).expect("a segment fits into memory")];
            let is_whole = reads.read_around(&*file, &mut bytes, 0)?.gaps.is_empty();
            salvage.unreadable.extend((!is_whole).then(|| path.clone()));
            let header =
                SegmentHeader::decode(&bytes).map_err(|version| LogError::Version { path, version })?;
            let salt = header.or_else(|| SegmentHeader::correct(&mut bytes)).map(|header| header.salt);
            salts.extend(salt.map(|salt| frame::segment_salt(salt, number)));
            segments.push((number, salt, bytes, is_whole));
        }
        salvage.note = EndNote::read(disk, dir);
        salts.extend(salvage.note.map(|note| note.salt));
        for (number, salt, mut bytes, is_whole) in segments {
            // The segments that one process has begun have related salts.
            let mut related = salts.iter().map(|salt| frame::segment_salt(*salt, number));
            let salt = salt.or_else(|| related.find(|salt| frame::find_frame(*salt, &bytes, 0).is_some()));
            salvage.is_tail_readable =
                salt.is_some_and(|salt| salvage.read_frames(salt, &mut bytes)) && is_whole;
        }
        Ok(salvage)
    }

    /// Whether frames that had been durable are missing at the end.
    pub fn is_short(&self) -> bool {
        self.note.is_some_and(|note| note.next_lsn > self.next_lsn)
    }

    /// Whether a bit was corrected in a frame that is known to have been durable. Any other may be a torn write.
    pub fn has_flipped_bit(&self) -> bool {
        self.first_corrected.is_some_and(|lsn| {
            let is_last = self.is_tail_readable && lsn.saturating_add(1) == self.next_lsn;
            !is_last || self.note.is_some_and(|note| note.next_lsn > lsn)
        })
    }

    /// The newest readable entry, purged or not.
    pub fn newest(&self) -> Option<LogId> {
        self.entries.values().next_back().map(|fragment| fragment.entry.log_id).max(self.purged)
    }

    pub fn fragments(&self) -> Fragments {
        self.entries.values().cloned().collect::<Vec<_>>().into()
    }

    /// Returns whether the segment ends with a good frame.
    fn read_frames(&mut self, salt: u64, bytes: &mut [u8]) -> bool {
        let end = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        let mut at = SEGMENT_HEADER_BYTES;
        while at < end {
            let mut found = records_of(salt, &bytes[at..]);
            if found.is_none() && frame::correct_frame(salt, &mut bytes[at..]) {
                found = records_of(salt, &bytes[at..]);
                self.first_corrected = self.first_corrected.or(found.as_ref().map(|(lsn, ..)| *lsn));
            }
            let Some((lsn, records, length)) = found.filter(|(lsn, ..)| *lsn >= self.next_lsn) else {
                let Some(next) = frame::find_frame(salt, &bytes[at + 1..], self.next_lsn) else {
                    return false;
                };
                at += 1 + next;
                continue;
            };
            if lsn != self.next_lsn {
                (self.last, self.is_vote_current) = (None, false);
            }
            self.next_lsn = lsn.saturating_add(1);
            records.into_iter().for_each(|record| self.replay(record));
            at = (at + length).max(FIRST_BLOCK_BYTES);
        }
        at > SEGMENT_HEADER_BYTES
    }

    fn replay(&mut self, record: Record) {
        match record {
            Record::Checkpoint { vote, purged, committed } => {
                (self.vote, self.is_vote_current) = (vote, true);
                self.purged = self.purged.max(purged);
                self.committed.extend(committed);
            }
            Record::Vote(vote) => (self.vote, self.is_vote_current) = (Some(vote), true),
            Record::Committed(committed) => self.committed.extend(committed),
            // The entries stay, since they can replace a damaged snapshot.
            Record::Purge(upto) => self.purged = self.purged.max(Some(upto)),
            Record::TruncateAfter(last) => {
                self.truncate(last.map_or(0, |id| id.index + 1));
                self.last = last;
            }
            Record::Entry(entry) => {
                let id = entry.log_id;
                let known = [self.purged, self.last, self.committed.last().copied()];
                let previous = known.into_iter().flatten().find(|known| known.index + 1 == id.index);
                self.truncate(id.index);
                self.entries.insert(id.index, Fragment { previous, entry });
                self.last = Some(id);
            }
        }
    }

    fn truncate(&mut self, from: u64) {
        while let Some(last) = self.entries.last_entry().filter(|last| *last.key() >= from) {
            last.remove();
        }
    }
}

/// Returns the LSN, the records and the length of the frame at the start of `bytes`.
pub(super) fn records_of(salt: u64, bytes: &[u8]) -> Option<(u64, Vec<Record>, usize)> {
    let (lsn, payload) = frame::decode_frame(salt, bytes)?;
    let mut records = Vec::new();
    let mut at = 0;
    while at < payload.len() {
        let (record, length) = frame::decode_record(&payload[at..]).ok()?;
        records.push(record);
        at += length;
    }
    Some((lsn, records, FRAME_HEADER_BYTES + payload.len()))
}

/// The content of a new log.
#[derive(Debug)]
pub struct NewLog {
    pub vote: Option<Vote>,
    pub purged: Option<LogId>,
    pub committed: Option<LogId>,
    pub entries: Vec<Entry>,
}

impl NewLog {
    pub fn last(&self) -> Option<LogId> {
        self.entries.last().map(|entry| entry.log_id).or(self.purged)
    }

    /// Writes the log durably into the empty directory `dir`.
    pub fn write(self, disk: &dyn Disk, dir: &Path, salt: u64) -> io::Result<()> {
        let NewLog { vote, purged, committed, entries } = self;
        let checkpoint = Record::Checkpoint { vote, purged, committed };
        let mut bytes = frame::encode_first_block(SegmentHeader { number: 0, salt }, 0, &checkpoint);
        for (entry, lsn) in entries.into_iter().zip(1..) {
            let record = frame::encode_record(&Record::Entry(entry));
            bytes.extend(frame::encode_frame_header(salt, lsn, &[&record]));
            bytes.extend(record);
        }
        disk.write_file_atomically(&segment_path(dir, 0), &bytes)
    }
}
