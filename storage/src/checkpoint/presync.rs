//! Syncs the dirty files of many logs in small steps, before a checkpoint syncs all of them with one call.
//!
//! That call would hand thousands of writes to the device at once, and each acknowledgement would wait for them.
//! Logs are written to during a pass, so shorter passes follow until few files are left. Durability does not depend
//! on this module.

use super::Pauses;
use crate::disk::OpenMode;
use crate::files::FileKey;
use crate::log::{PartitionLog, segment_path};
use crate::segment::Segment;
use crate::shared::StoreState;
use std::collections::BTreeMap;
use std::io;
use std::time::Duration;
use strandline_record::TopicPartition;

/// Files that are synced between two pauses.
const STEP_FILES: usize = 16;
/// Time after which the checkpoint begins, however many files are left.
const TIME_LIMIT: Duration = Duration::from_secs(15);

/// Syncs files until at most `dirty_max` are dirty, or a caller waits for the checkpoint. An error is fatal.
pub fn run(shared: &StoreState, dirty_max: usize) -> io::Result<()> {
    let mut pauses = Pauses::for_at_most(shared, TIME_LIMIT);
    let mut synced_lengths = BTreeMap::new();
    let mut last_pass = usize::MAX;
    while pauses.has_time() {
        let dirty: Vec<_> =
            shared.all_logs().iter().flat_map(|log| grown_segments(log, &synced_lengths)).collect();
        let is_shrinking = dirty.len() < last_pass / 4 * 3;
        if dirty.len() <= dirty_max || !is_shrinking {
            break;
        }
        last_pass = dirty.len();
        for step in dirty.chunks(STEP_FILES) {
            if !pauses.has_time() {
                break;
            }
            sync_files(shared, step)?;
            for (tp, segment) in step {
                synced_lengths.insert((*tp, segment.number), segment.bytes);
            }
            pauses.step();
        }
    }
    Ok(())
}

/// Returns the unsynced segments of a log whose length has changed since an earlier pass synced them.
fn grown_segments(
    log: &PartitionLog,
    synced_lengths: &BTreeMap<FileKey, u64>,
) -> Vec<(TopicPartition, Segment)> {
    let tp = log.topic_partition();
    let state = log.lock();
    let unsynced = state.segments.iter().filter(|segment| state.dirty.contains(&segment.number));
    let grown = unsynced.filter(|segment| synced_lengths.get(&(tp, segment.number)) != Some(&segment.bytes));
    grown.map(|segment| (tp, *segment)).collect()
}

fn sync_files(shared: &StoreState, segments: &[(TopicPartition, Segment)]) -> io::Result<()> {
    let mut files = Vec::new();
    for (tp, segment) in segments {
        // The cache of open files would close other files to make room. The checkpoint covers a file that does not open.
        let path = segment_path(shared, *tp, segment);
        if let Ok(file) = shared.disk.open_without_spares(&path, OpenMode::Read) {
            file.start_write_back(0, 0)?;
            files.push(file);
        }
    }
    // The write-back alone would leave a block of metadata for each file.
    for file in &files {
        file.sync_data()?;
    }
    Ok(())
}
