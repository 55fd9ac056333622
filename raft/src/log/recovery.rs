//! Opening the log: reads and checks every segment, and rebuilds the state from its records.
//!
//! * A torn tail (the last frame of the last segment, or a last segment without a complete first frame) was
//!   never acknowledged, so it is cut.
//! * A last frame with one wrong bit is corrected in place. It may be a torn write that lacks only this bit, or an
//!   acknowledged one in which the bit has flipped. Keeping it is safe in both cases.
//! * Zeros up to the end of a segment were written ahead, and stay: cutting them would release the reserved space. If
//!   they have replaced a frame, the next segment begins with another LSN than expected.
//! * Earlier releases could leave a part of a frame at the end of a segment: a full disk interrupted the write,
//!   which was then repeated in the next segment. That segment begins with the LSN of the interrupted frame, so
//!   no durable frame is missing, and the part is skipped.
//! * Any other unreadable part had been durable, and may contain a granted vote or an acknowledged entry. The
//!   log is refused without any change, and `restore` replaces it.

use super::end_note::EndNote;
use super::frame::{self, FIRST_BLOCK_BYTES, Record, SEGMENT_HEADER_BYTES, SegmentHeader};
use super::salvage::records_of;
use super::state::{Location, LogState};
use crate::io::create_dir_durably;
use std::io;
use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use strandline_storage::disk::{Disk, DiskFile, OpenMode, RetryingReads};

/// Reason why the log cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    #[error("raft log: {0}")]
    Io(#[from] io::Error),
    #[error("raft log damaged: {path}, byte {position}: {what}")]
    Damaged { path: PathBuf, position: u64, what: String },
    #[error("raft log {path} has version {version}; this build reads version {}", frame::VERSION)]
    Version { path: PathBuf, version: u32 },
}

/// One segment file of an open log.
#[derive(Debug)]
pub struct Segment {
    pub header: SegmentHeader,
    pub path: PathBuf,
    pub file: Arc<dyn DiskFile>,
    /// Length of the header and all correct frames, in bytes.
    pub len: u64,
    /// End of the zeros that were written behind the frames. There are none unless it is above `len`.
    pub prewritten: u64,
    /// Highest index of any entry in the segment, valid or superseded.
    pub max_index: Option<u64>,
}

/// The log as read from disk.
pub struct RecoveredLog {
    pub segments: Vec<Segment>,
    pub state: LogState,
    pub next_lsn: u64,
    /// The error for an unreadable end of the newest segment, unless the next one proves that no durable frame
    /// is missing.
    unreadable_end: Option<LogError>,
}

pub fn segment_path(dir: &Path, number: u64) -> PathBuf {
    dir.join(segment_name(number))
}

fn segment_name(number: u64) -> String {
    format!("{number:020}.raftlog")
}

fn parse_segment_name(name: &str) -> Option<u64> {
    let number = name.strip_suffix(".raftlog")?.parse().ok()?;
    (segment_name(number) == name).then_some(number)
}

/// Returns the numbers and paths of the segments, oldest first.
pub fn list_segments(disk: &dyn Disk, dir: &Path) -> io::Result<Vec<(u64, PathBuf)>> {
    let mut paths: Vec<(u64, PathBuf)> = disk
        .read_dir(dir)?
        .into_iter()
        .filter(|e| !e.is_dir)
        .filter_map(|e| Some((parse_segment_name(&e.name)?, e.path)))
        .collect();
    paths.sort();
    Ok(paths)
}

/// Opens the log in `dir`, which is created when missing.
pub fn open(disk: &dyn Disk, dir: &Path) -> Result<RecoveredLog, LogError> {
    create_dir_durably(disk, dir)?;
    let paths = list_segments(disk, dir)?;
    let mut recovered =
        RecoveredLog { segments: Vec::new(), state: LogState::default(), next_lsn: 0, unreadable_end: None };
    let files = paths.len();
    let reads = RetryingReads::new(disk);
    for (position, (number, path)) in paths.into_iter().enumerate() {
        let last = position + 1 == files;
        if let Some(before) = recovered.segments.last()
            && before.header.number + 1 != number
        {
            let what = format!("segment {} before it is missing", number - 1);
            return Err(LogError::Damaged { path, position: 0, what });
        }
        recovered.read_segment(disk, &reads, dir, number, path, last)?;
    }
    recovered.state.finish_replay().map_err(|what| LogError::Damaged {
        path: dir.to_owned(),
        position: 0,
        what,
    })?;
    Ok(recovered)
}

impl RecoveredLog {
    fn read_segment(
        &mut self,
        disk: &dyn Disk,
        reads: &RetryingReads,
        dir: &Path,
        number: u64,
        path: PathBuf,
        last: bool,
    ) -> Result<(), LogError> {
        let file = disk.open(&path, OpenMode::ReadWrite)?;
        let mut bytes = vec![0; usize::try_from(file.len()?).expect("a segment fits into memory")];
        let damaged = |position: usize, what: String| LogError::Damaged {
            path: path.clone(),
            position: position as u64,
            what,
        };
        // Unlike wrong bytes, unreadable ones cannot be searched for later frames, so they are no torn tail.
        if let Some(gap) = reads.read_around(&*file, &mut bytes, 0)?.gaps.first() {
            return Err(damaged(gap.start as usize, "the disk does not return it".to_owned()));
        }

        if last && bytes.len() == FIRST_BLOCK_BYTES {
            // It may hold the only copy of the vote. As the newest frame, it is written again below.
            frame::correct_first_block(&mut bytes);
        }
        let header = SegmentHeader::decode(&bytes)
            .map_err(|version| LogError::Version { path: path.clone(), version })?
            .filter(|header| header.number == number);
        let first = header
            .filter(|_| bytes.len() >= FIRST_BLOCK_BYTES)
            .and_then(|h| frame::decode_frame(h.salt, &bytes[SEGMENT_HEADER_BYTES..]));
        if let Some(error) = self.unreadable_end.take()
            && first.is_none_or(|(lsn, _)| lsn != self.next_lsn)
        {
            return Err(error);
        }
        let (Some(header), Some((first_lsn, _))) = (header, first) else {
            // The first block is synced before anything is written after it, and before the note names it.
            let is_noted = EndNote::read(disk, dir).is_some_and(|note| note.next_lsn > self.next_lsn);
            if !last || bytes.len() > FIRST_BLOCK_BYTES || is_noted {
                return Err(damaged(0, "the segment's header or first frame is unreadable".to_owned()));
            }
            tracing::info!(path = %path.display(), "raft log: removed an incomplete new segment");
            disk.remove_file(&path)?;
            disk.sync_dir(dir)?;
            return Ok(());
        };
        if self.segments.is_empty() {
            self.next_lsn = first_lsn;
        }

        let mut max_index = None;
        let mut at = SEGMENT_HEADER_BYTES;
        let mut newest_frame = 0..FIRST_BLOCK_BYTES;
        while bytes[at..].iter().any(|byte| *byte != 0) {
            let Some((lsn, payload)) = frame::decode_frame(header.salt, &bytes[at..]) else {
                let behind = frame::find_frame(header.salt, &bytes[at + 1..], self.next_lsn);
                if let Some(behind) = behind {
                    let what =
                        format!("an unreadable frame is followed by a good one at byte {}", at + 1 + behind);
                    return Err(damaged(at, what));
                }
                if !last {
                    let what = "an unreadable frame is followed by another segment".to_owned();
                    self.unreadable_end = Some(damaged(at, what));
                    break;
                }
                let tail = &mut bytes[at..];
                if frame::correct_frame(header.salt, tail) && records_of(header.salt, tail).is_some() {
                    // As the newest frame, it is written again below.
                    tracing::warn!(path = %path.display(), at, "raft log: corrected one bit of the last frame");
                    continue;
                }
                tracing::warn!(path = %path.display(), at, bytes = bytes.len() - at, "raft log: cut a torn tail");
                file.set_len(at as u64)?;
                file.sync_data()?;
                break;
            };
            if lsn != self.next_lsn {
                return Err(damaged(at, format!("found frame {lsn} instead of frame {}", self.next_lsn)));
            }
            self.next_lsn += 1;
            let mut within = 0;
            let payload_at = at + frame::FRAME_HEADER_BYTES;
            while within < payload.len() {
                let (record, length) = frame::decode_record(&payload[within..])
                    .map_err(|e| damaged(payload_at + within, e.to_string()))?;
                if let Record::Entry(entry) = &record {
                    max_index = max_index.max(Some(entry.log_id.index));
                }
                let location = Location {
                    file: file.clone(),
                    position: (payload_at + within) as u64,
                    bytes: length as u32,
                };
                self.state.replay(record, location).map_err(|what| damaged(payload_at + within, what))?;
                within += length;
            }
            if at > SEGMENT_HEADER_BYTES {
                newest_frame = at..payload_at + payload.len();
            }
            at = (payload_at + payload.len()).max(FIRST_BLOCK_BYTES);
        }
        if last {
            // The previous process may have ended because it could not sync its newest frame. The frame just
            // read is then only in the page cache, where it counts as written, so that another sync would do
            // nothing. It is written again before anything is appended.
            file.write_all_at(&[IoSlice::new(&bytes[newest_frame.clone()])], newest_frame.start as u64)?;
            file.sync_data()?;
            disk.sync_dir(dir)?;
        }
        let prewritten = file.len()?;
        self.segments.push(Segment { header, path, file, len: at as u64, prewritten, max_index });
        Ok(())
    }
}
