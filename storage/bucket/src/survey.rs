//! A partition's log as the bucket alone shows it, for a restore and for the recovery of metadata.

use crate::{Entry, Listed, ObjectName, PartitionDir};
use strandline_record::{LeaderEpoch, Offset, RunName};

/// An object, and how much of it belongs to the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Piece {
    /// The run of the object.
    pub run: RunName,
    /// Its name.
    pub name: ObjectName,
    /// Its size.
    pub bytes: u64,
    /// The end of the object, or the base of a later run that replaces the rest.
    pub end: Offset,
}

/// The objects that make up a partition's log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Survey {
    /// The newest log start, with the epoch of the leader that wrote it.
    pub start: Option<(LeaderEpoch, Offset)>,
    /// The pieces that end above that start, by offset. They do not overlap, but there may be gaps.
    pub pieces: Vec<Piece>,
}

impl Survey {
    /// Evaluates a listing of `dir`, and ignores foreign paths in it.
    ///
    /// A run begins at the agreed remote end. So whatever earlier runs have beyond its base was never
    /// agreed, or was removed by a rewind.
    pub fn of(dir: &PartitionDir, listing: &[Listed]) -> Survey {
        let (mut start, mut pieces) = (None, Vec::new());
        for Listed { path, bytes } in listing {
            match dir.parse(path) {
                Some(Entry::Object(run, name)) => {
                    pieces.push(Piece { run, name, bytes: *bytes, end: name.end })
                }
                Some(Entry::Start(epoch, offset)) => start = start.max(Some((epoch, offset))),
                None => {}
            }
        }
        pieces.sort_unstable();
        let mut limit = Offset(i64::MAX);
        for run in pieces.chunk_by_mut(|a, b| a.run == b.run).rev() {
            for piece in run.iter_mut().rev() {
                piece.end = piece.end.min(limit);
                limit = limit.min(piece.name.base);
            }
            limit = limit.min(run[0].run.base);
        }
        pieces
            .retain(|piece| piece.end > piece.name.base && start.is_none_or(|(_, start)| piece.end > start));
        Survey { start, pieces }
    }
}
