//! Repair from the output of a repair or compaction that no checkpoint listed before a crash. Such a file may hold the last
//! good copy of a batch, and the crash may have come before the damaged range was recorded.
//!
//! Known limitations:
//! * Batches from which compaction or an idempotency key has removed records may have to be fetched again, and batches
//!   after a lost end are not served. In both cases the file moves to `orphaned/`.
//! * A file that is shorter than the old segment is treated as unfinished, and is removed. So is the source of a partial
//!   repair if the segment begins before the end of an accepted loss, because it could revive aborted records.
//! * A power loss may bring back a segment that was replaced and deleted. The start deletes it unread, even if its
//!   replacement has been damaged since. It reads a file that a repair or compaction wrote only if that damage is
//!   already known.

use super::repair::RangeRepair;
use super::walk::SegmentWalk;
use super::{Boundary, DamagedRange, SegmentPart, lacks_records};
use crate::checkpoint::set_aside;
use crate::disk::{DiskFile, OpenMode, is_device_error};
use crate::error::RepairError;
use crate::log::{PartitionLog, segment_path};
use crate::segment::{Scanner, Segment};
use std::ops::ControlFlow;
use std::sync::Arc;
use strandline_record::BatchHeader;

/// The state of an unlisted file after a repair from it.
pub(crate) enum UnlistedFile {
    Obsolete,
    /// Its segment is still damaged, perhaps because its batches could revive a record.
    MayBeNeeded,
}

impl PartitionLog {
    /// Repairs the log from an unlisted file, and removes the file. If the segment is still damaged, the file moves to
    /// `orphaned/` instead. After a failure it stays for [`recheck_damaged_ranges`](Self::recheck_damaged_ranges).
    pub(crate) fn dispose_of_unlisted(self: &Arc<Self>, unlisted: Segment) {
        let shared = &self.shared;
        let tp = self.topic_partition();
        let path = segment_path(shared, tp, &unlisted);
        match self.repair_from_unlisted(&unlisted) {
            // If this fails, the next start removes it.
            Ok(UnlistedFile::Obsolete) => drop(shared.disk.remove_file(&path)),
            Ok(UnlistedFile::MayBeNeeded) => match set_aside(shared, tp, &[unlisted]) {
                Ok(()) => {}
                Err(error) if !is_device_error(&error) => {
                    tracing::warn!(file = %path.display(), %error, "cannot set this file aside now");
                    self.lock().unlisted.push(unlisted);
                }
                Err(error) => shared.write_failed(tp, error),
            },
            Err(error) => {
                tracing::warn!(file = %path.display(), %error, "cannot repair a segment from this file now");
                self.lock().unlisted.push(unlisted);
            }
        }
    }

    /// Repairs the segment that `unlisted` was about to replace.
    pub(crate) fn repair_from_unlisted(
        self: &Arc<Self>,
        unlisted: &Segment,
    ) -> Result<UnlistedFile, RepairError> {
        let shared = &self.shared;
        let tp = self.topic_partition();
        let snapshot = self.lock().snapshot(tp);
        let Some(old) = snapshot.segment_of(unlisted.base) else { return Ok(UnlistedFile::Obsolete) };
        // A shorter file is unfinished or compacted, and not worth delaying the start.
        if old.base != unlisted.base || unlisted.bytes < old.bytes {
            return Ok(UnlistedFile::Obsolete);
        }
        // The crash may have come before the damaged ranges were recorded.
        let walk = snapshot.walk(shared, old).with_unreadable_as_damage(true);
        walk.run(Boundary::start_of(&old), |_| ControlFlow::Continue(()))?;
        let mut state = self.lock();
        state.note_findings(shared, tp, &snapshot);
        let ranges = state.damage.of(&old).to_vec();
        drop(state);
        let Some(mut repair) = self.begin_repair(old.base, false)? else { return Ok(UnlistedFile::Obsolete) };
        let file = shared.disk.open_without_spares(&segment_path(shared, tp, unlisted), OpenMode::Read)?;
        let walk = snapshot
            .walk(shared, old)
            .through_damaged_ranges()
            .with_unreadable_as_damage(false)
            .in_file(Some(file.clone()));
        let offered = offer_batches(&mut repair, &ranges, &*file, &walk);
        // The batches before a failed read are installed too.
        repair.finish()?;
        offered?;
        let is_still_damaged =
            self.damaged_ranges().iter().any(|left| left.start < old.end && old.base < left.end);
        Ok(if is_still_damaged { UnlistedFile::MayBeNeeded } else { UnlistedFile::Obsolete })
    }
}

/// Passes the intact batches that `file` has in the place of `ranges` to the repair. `walk` reads the same file.
fn offer_batches(
    repair: &mut RangeRepair,
    ranges: &[DamagedRange],
    file: &dyn DiskFile,
    walk: &SegmentWalk<'_>,
) -> Result<(), RepairError> {
    for range in ranges {
        // After a truncation, the end of a damaged range has no exact position, which a walk needs.
        let mut from = range.from;
        let mut scanner = Scanner::new(file, from.position, range.to.position, from.offset, true);
        while from.precedes(range.to)
            && let Some(Ok((at, header))) = scanner.next_batch()?
        {
            offer(repair, &header, scanner.batch_bytes(at, header.size_in_bytes()))?;
            from = from.after(&header);
        }
        walk.between::<RepairError>(from, range.to, |part| {
            if let SegmentPart::Batch(header, batch) = part {
                offer(repair, header, batch)?;
            }
            Ok(ControlFlow::Continue(()))
        })?;
    }
    Ok(())
}

/// Passes a batch to the repair, if it fits. Compaction may have written it, with any tombstone removed.
fn offer(repair: &mut RangeRepair, header: &BatchHeader, batch: &[u8]) -> Result<(), RepairError> {
    if lacks_records(header) && !repair.is_compacted {
        return Ok(());
    }
    repair.skip_to(header.base_offset());
    match repair.push(batch, repair.end()) {
        Err(RepairError::Rejected(_)) => Ok(()),
        pushed => pushed,
    }
}
