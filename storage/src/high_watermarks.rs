//! The high watermarks that this node knew, kept for its next start. Without them a replica that starts alone could
//! show nothing of its log until the others return.
//!
//! The file is overwritten in place, so that no append waits for the file system, and consists of blocks that can be
//! decoded independently. Layout of a block of 4096 bytes, little-endian:
//!
//! ```text
//!   0   8  magic "SLHWMRK1"
//!   8   4  CRC-32C of bytes 12 to the end of the entries
//!  12   4  entries n, at most 127
//!  16 32n  topic id (16), partition (4), leader epoch in which it was learnt (4), offset (8)
//! ```
//!
//! Invariant: a new offset is at most the log's flushed end when it is saved, so a power loss changes nothing below it.
//! An older value is valid too: it is a lower bound, and its leader epoch identifies the history. For a log without the
//! journal, the offset is valid only after a clean stop.

use crate::disk::{Disk, OpenMode};
use crate::shared::StoreState;
use crate::small_files::{Fingerprint, report_damage};
use crate::store::Store;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::path::Path;
use strandline_record::{LeaderEpoch, Offset, PartitionId, TopicId, TopicPartition, crc32c};
use uuid::Uuid;

const FILE: &str = "high-watermarks";
const MAGIC: &[u8; 8] = b"SLHWMRK1";
const BLOCK: usize = 4096;
const HEADER: usize = 16;
const ENTRY: usize = 32;
const ENTRIES_MAX: usize = (BLOCK - HEADER) / ENTRY;
const FILE_BYTES_MAX: u64 = 256 << 20;

/// A high watermark, and the leader epoch in which this replica learnt it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KnownHighWatermark {
    pub epoch: LeaderEpoch,
    pub offset: Offset,
}

type HighWatermarks = BTreeMap<TopicPartition, KnownHighWatermark>;

/// The file's contents as found at startup, and as last written.
#[derive(Debug, Default)]
pub(crate) struct SavedHighWatermarks {
    found: Mutex<HighWatermarks>,
    written: Mutex<Vec<u8>>,
}

impl SavedHighWatermarks {
    /// Drops the value of a deleted log.
    pub fn forget(&self, tp: TopicPartition) {
        self.found.lock().remove(&tp);
    }
}

/// Reads the file. Missing or damaged entries are treated as unknown.
pub(crate) fn read(shared: &StoreState, clean: bool) {
    let mut known = match shared.disk.read_file(&shared.root.join(FILE), FILE_BYTES_MAX) {
        Ok(bytes) => decode(&bytes),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return,
        Err(error) => {
            tracing::warn!(%error, "cannot read the high watermarks of the last run");
            return;
        }
    };
    known.retain(|tp, _| shared.get(*tp).is_some_and(|log| clean || log.lock().journaled));
    *shared.high_watermarks.found.lock() = known;
}

impl Store {
    /// The high watermark that was known before the last stop. If it is above the log end, the disk has lost records.
    pub fn saved_high_watermark(&self, tp: TopicPartition) -> Option<KnownHighWatermark> {
        self.shared().high_watermarks.found.lock().get(&tp).copied()
    }

    /// Saves the high watermarks for the next start. Call it every few seconds, and before the store is closed. Logs
    /// that are missing in `known`, because their partitions are still being opened, keep the value of the last run.
    ///
    /// # Errors
    /// If the file cannot be written. Nothing depends on it, so the next call may succeed.
    pub fn save_high_watermarks(
        &self,
        known: impl Iterator<Item = (TopicPartition, KnownHighWatermark)>,
    ) -> io::Result<()> {
        let shared = self.shared();
        if shared.is_stopped() || shared.is_failed() {
            return Ok(());
        }
        let found = shared.high_watermarks.found.lock().clone();
        let mut written = shared.high_watermarks.written.lock();
        let mut saved = HighWatermarks::new();
        // A value in `known` replaces the value of the last run.
        for (tp, mut value) in found.clone().into_iter().chain(known) {
            let Some(log) = shared.get(tp) else { continue };
            // The value of the last run stays unchanged: it may be the only sign that the log has lost its tail.
            if found.get(&tp) != Some(&value) {
                value.offset = value.offset.min(log.flushed_end());
            }
            saved.insert(tp, value);
        }
        let mut bytes = encode(&saved);
        if *written == bytes {
            return Ok(());
        }
        write(&*shared.disk, &shared.root, &mut bytes)?;
        *written = bytes;
        Ok(())
    }
}

/// Makes the next save write the file if it is damaged or missing.
pub(crate) fn check(shared: &StoreState) {
    let path = shared.root.join(FILE);
    let written = &shared.high_watermarks.written;
    let expected = written.lock().clone();
    if !expected.is_empty() && Fingerprint::of(&expected).differs(&*shared.disk, &path) {
        let mut written = written.lock();
        if *written == expected {
            report_damage(&path);
            written.clear();
        }
    }
}

fn write(disk: &dyn Disk, root: &Path, bytes: &mut Vec<u8>) -> io::Result<()> {
    assert!(bytes.len().is_multiple_of(BLOCK), "the file consists of whole blocks");
    let file = disk.open(&root.join(FILE), OpenMode::ReadWriteCreate)?;
    let len = usize::try_from(file.len()?.min(FILE_BYTES_MAX)).unwrap_or(0);
    let content = bytes.len();
    // Overwrites blocks that are no longer needed; the file never shrinks.
    bytes.resize(content.max(len), 0);
    file.write_all_at(&[IoSlice::new(bytes)], 0)?;
    file.sync_data()?;
    bytes.truncate(content);
    if len == 0 {
        // The name of a new file must be durable too.
        disk.sync_dir(root)?;
    }
    Ok(())
}

fn encode(known: &HighWatermarks) -> Vec<u8> {
    let entries: Vec<_> = known.iter().collect();
    let mut out = Vec::with_capacity(entries.len().div_ceil(ENTRIES_MAX) * BLOCK);
    for entries in entries.chunks(ENTRIES_MAX) {
        let mut body = (entries.len() as u32).to_le_bytes().to_vec();
        for (tp, known) in entries {
            body.extend_from_slice(tp.topic.0.as_bytes());
            body.extend_from_slice(&tp.partition.get().to_le_bytes());
            body.extend_from_slice(&known.epoch.get().to_le_bytes());
            body.extend_from_slice(&known.offset.get().to_le_bytes());
        }
        out.extend_from_slice(MAGIC);
        out.extend_from_slice(&crc32c(&body).to_le_bytes());
        out.extend_from_slice(&body);
        out.resize(out.len().next_multiple_of(BLOCK), 0);
    }
    out
}

fn decode(bytes: &[u8]) -> HighWatermarks {
    let mut known = HighWatermarks::new();
    let (blocks, _) = bytes.as_chunks::<BLOCK>();
    for (tp, found) in blocks.iter().filter_map(decode_block).flatten() {
        // After a power loss, the file may mix blocks of several saves.
        let newest = known.entry(tp).or_insert(found);
        *newest = found.max(*newest);
    }
    known
}

fn decode_block(block: &[u8; BLOCK]) -> Option<Vec<(TopicPartition, KnownHighWatermark)>> {
    let (crc, body) = block.strip_prefix(MAGIC)?.split_first_chunk::<4>()?;
    let count = u32::from_le_bytes(*body.first_chunk::<4>()?) as usize;
    let body = body.get(..4 + count.min(ENTRIES_MAX + 1) * ENTRY)?;
    if crc32c(body) != u32::from_le_bytes(*crc) {
        return None;
    }
    let (entries, _) = body[4..].as_chunks::<ENTRY>();
    entries.iter().map(decode_entry).collect()
}

fn decode_entry(bytes: &[u8; ENTRY]) -> Option<(TopicPartition, KnownHighWatermark)> {
    let (topic, rest) = bytes.split_first_chunk::<16>()?;
    let (partition, rest) = rest.split_first_chunk::<4>()?;
    let (epoch, offset) = rest.split_first_chunk::<4>()?;
    let offset = Offset(i64::from_le_bytes(*offset.first_chunk::<8>()?));
    if offset < Offset::ZERO {
        return None;
    }
    let tp = TopicPartition {
        topic: TopicId(Uuid::from_bytes(*topic)),
        partition: PartitionId(i32::from_le_bytes(*partition)),
    };
    Some((tp, KnownHighWatermark { epoch: LeaderEpoch(i32::from_le_bytes(*epoch)), offset }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::SimDisk;
    use crate::log::testing::{batch_of, open_store, partition};
    use strandline_record::{FlushMode, LogConfig};

    fn at(epoch: i32, offset: i64) -> KnownHighWatermark {
        KnownHighWatermark { epoch: LeaderEpoch(epoch), offset: Offset(offset) }
    }

    #[test]
    fn a_high_watermark_is_known_after_a_power_loss_as_far_as_the_log_was_flushed() {
        let disk = SimDisk::new(1);
        let (store, host, _) = open_store(&disk);
        let os = LogConfig { flush: FlushMode::Os, ..LogConfig::default() };
        let logs = [(0, LogConfig::default()), (1, LogConfig::default()), (2, os)]
            .map(|(n, config)| store.open_log(partition(n), &config).unwrap());
        host.run_all().unwrap();
        let append = |sequence| {
            for log in &logs {
                let batch = batch_of(1, 0, sequence, 1, b"value").into();
                log.check_and_append(&batch, LeaderEpoch(1), 0).unwrap();
            }
        };
        (0..5).for_each(append);
        host.run_all().unwrap();
        append(5);
        let save = |epoch, offset| {
            store.save_high_watermarks((0..3).map(|n| (partition(n), at(epoch, offset)))).unwrap();
        };
        save(7, 3);
        save(8, 6);
        assert!(store.delete_log(partition(1)));
        host.run_all().unwrap();
        drop((logs, store));
        disk.power_loss();
        let (store, ..) = open_store(&disk);
        let found = [0, 1, 2].map(|n| store.saved_high_watermark(partition(n)));
        assert_eq!(found, [Some(at(8, 5)), None, None]);
        store.close_clean(None).unwrap();
    }

    #[test]
    fn a_node_that_ends_while_it_opens_its_partitions_forgets_no_high_watermark() {
        let disk = SimDisk::new(1);
        let (store, host, _) = open_store(&disk);
        for n in 0..2 {
            let log = store.open_log(partition(n), &LogConfig::default()).unwrap();
            log.check_and_append(&batch_of(1, 0, 0, 3, b"value").into(), LeaderEpoch(1), 0).unwrap();
        }
        host.run_all().unwrap();
        store.save_high_watermarks((0..2).map(|n| (partition(n), at(1, 3)))).unwrap();
        drop(store);
        for epoch in 2..4 {
            disk.power_loss();
            let (store, ..) = open_store(&disk);
            let found = [0, 1].map(|n| store.saved_high_watermark(partition(n)));
            assert_eq!(found, [Some(at(epoch - 1, 3)), Some(at(1, 3))]);
            store.save_high_watermarks([(partition(0), at(epoch, 3))].into_iter()).unwrap();
        }
    }

    #[test]
    fn damaged_blocks_are_skipped_and_the_newest_value_counts() {
        let of = |range: std::ops::Range<i32>, epoch| -> HighWatermarks {
            range.map(|n| (partition(n), at(epoch, i64::from(n)))).collect()
        };
        let old = encode(&of(0..300, 1));
        let new = encode(&of(0..300, 2));
        assert_eq!((old.len(), decode(&new)), (3 * BLOCK, of(0..300, 2)));
        let torn = [&new[..BLOCK], &old[BLOCK..2 * BLOCK], &[0; BLOCK]].concat();
        let mut expected = of(0..127, 2);
        expected.extend(of(127..254, 1));
        assert_eq!(decode(&torn), expected);
        let both = [&old[..], &new[..]].concat();
        assert_eq!(decode(&both), of(0..300, 2));
        for at in (0..BLOCK).step_by(7) {
            let mut damaged = new[..BLOCK].to_vec();
            damaged[at] ^= 0x40;
            let found = decode(&damaged);
            assert!(found.is_empty() || found == of(0..127, 2), "byte {at}");
        }
    }
}
