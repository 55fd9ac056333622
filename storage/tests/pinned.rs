//! Batches that stay in the page cache between their check and their delivery.

use crate::common::forward::forward_to_disk;
use crate::common::{NOW, Node, append, batch, files, store_config, tp};
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};
use strandline_record::{LeaderEpoch, LogConfig, Offset};
use strandline_storage::disk::{Disk, DiskFile, OpenMode, RealDisk, SimDisk};
use strandline_storage::worker::ManualHost;
use strandline_storage::{PartitionLog, PinnedBatches, ReadError, Store, StoreConfig};

const MIB: usize = 1 << 20;

/// Opens a store without a cache.
fn open(disk: impl Disk, root: &Path, host: &ManualHost) -> Arc<Store> {
    let config = StoreConfig {
        tail_cache_bytes: 0,
        open_files_max: 512,
        journal_file_bytes: 8 << 20,
        ..store_config()
    };
    Store::open(Arc::new(disk), root, config, host, NOW).unwrap().0
}

/// Appends a batch of two records for each size.
fn fill(store: &Arc<Store>, sizes: &[usize]) -> Arc<PartitionLog> {
    let log = store.open_log(tp(0), &LogConfig::default()).unwrap();
    for (id, size) in sizes.iter().enumerate() {
        log.check_and_append(&batch(id as u64, 2, size / 2), LeaderEpoch(1), NOW).unwrap();
    }
    log
}

fn pin_all(log: &Arc<PartitionLog>) -> Option<PinnedBatches> {
    log.read_pinned(Offset(0), 8 * MIB, true, log.log_end())
}

fn bytes_of(batches: PinnedBatches) -> Vec<u8> {
    let mut bytes = Vec::new();
    for mut piece in batches.pieces {
        bytes.extend_from_slice(piece.read().unwrap());
    }
    bytes
}

#[test]
fn a_pinned_read_returns_the_batches_of_an_ordinary_one() {
    let host = ManualHost::new();
    let store = open(SimDisk::new(1), Path::new("/data"), &host);
    let log = fill(&store, &[300, 300, 5000, 300_000, 300, 130_000, 700, 300]);
    for from in (0..14).map(Offset) {
        for (max_bytes, upto) in [(1, 16), (1000, 16), (MIB, 16), (MIB, 15)] {
            let read = log.read_records(from, max_bytes, true, Offset(upto)).unwrap();
            let pinned = log.read_pinned(from, max_bytes, true, Offset(upto)).unwrap();
            assert_eq!(pinned.offsets, read.base_offset..read.next_offset);
            assert!(bytes_of(pinned) == read.bytes, "{max_bytes} bytes from {from} to {upto}");
        }
    }
    assert!(log.read_pinned(Offset(0), 1, false, Offset(16)).is_none());
    assert!(log.read_pinned(Offset(0), MIB, true, Offset(1)).is_none());
}

#[test]
fn a_damaged_batch_is_left_to_the_ordinary_read() {
    let disk = SimDisk::new(1);
    let host = ManualHost::new();
    let store = open(disk.clone(), Path::new("/data"), &host);
    let log = fill(&store, &[300_000]);
    let (path, _) = files(&disk, ".log").remove(0);
    let intact = disk.peek(&path).unwrap();
    for position in (0..70).chain([131_071, 131_072, intact.len() - 1]) {
        disk.overwrite(&path, position as u64, &[intact[position] ^ 1]).unwrap();
        assert!(pin_all(&log).is_none(), "byte {position}");
        disk.overwrite(&path, position as u64, &[intact[position]]).unwrap();
    }
    assert!(bytes_of(pin_all(&log).unwrap()) == intact);

    disk.overwrite(&path, 1000, b"rot").unwrap();
    assert!(matches!(log.read(Offset(0), MIB, true, Offset(2)), Err(ReadError::DamagedRange { .. })));
    assert!(pin_all(&log).is_none());
}

#[test]
fn unsent_batches_hold_a_bounded_number_of_descriptors() {
    // Its eight descriptors allow one pipe.
    let node = Node::open(&SimDisk::new(1));
    let log = fill(&node.store, &[5000; 4]);
    let unsent = pin_all(&log).unwrap();
    assert!(pin_all(&log).is_none());
    drop(unsent);
    assert!(pin_all(&log).is_some());
}

/// A disk that can pin bytes.
#[derive(Debug)]
struct PinningDisk {
    disk: SimDisk,
    /// Whether it is one of the known local file systems.
    is_local: bool,
    /// A log that is emptied when the next segment is opened.
    truncates: Mutex<Option<Arc<PartitionLog>>>,
}

impl Disk for PinningDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let is_segment = path.extension().is_some_and(|extension| extension == "log");
        let truncated = self.truncates.lock().unwrap().take_if(|_| is_segment);
        if let Some(log) = truncated {
            log.truncate_to(Offset(0)).unwrap();
        }
        self.disk.open(path, mode)
    }
    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.disk.sync_dir(path)
    }
    fn sync_filesystem(&self, path: &Path) -> io::Result<()> {
        self.disk.sync_filesystem(path)
    }
    fn syncs_at_once(&self, _: &Path) -> bool {
        self.is_local
    }
    fn pinned_bytes_min(&self) -> Option<u64> {
        self.disk.pinned_bytes_min()
    }
    forward_to_disk!();
}

/// Such a file system may pin a copy of the pages, so the check would read other bytes than those that are sent.
#[test]
fn nothing_is_pinned_on_an_unknown_file_system() {
    for is_local in [true, false] {
        let disk = PinningDisk { disk: SimDisk::new(1), is_local, truncates: Mutex::default() };
        let host = ManualHost::new();
        let store = open(disk, Path::new("/data"), &host);
        let log = fill(&store, &[300_000]);
        assert_eq!(pin_all(&log).is_some(), is_local);
    }
}

#[test]
fn a_pinned_read_returns_no_batches_that_a_truncation_has_removed_meanwhile() {
    let disk = SimDisk::new(1);
    let pinning = Arc::new(PinningDisk { disk: disk.clone(), is_local: true, truncates: Mutex::default() });
    let node = Node::try_open_through(pinning.clone(), &disk).unwrap();
    let log = node.log(0);
    for id in 0..10 {
        append(&node, 0, id, 5);
    }
    node.checkpoint();
    assert!(pin_all(&log).is_some());
    // Other logs use up the descriptors, so that the next read must open its segment.
    for other in 1..20 {
        append(&node, other, 0, 1);
    }
    node.checkpoint();

    *pinning.truncates.lock().unwrap() = Some(log.clone());
    let pinned = pin_all(&log);
    assert_eq!(log.log_end(), Offset(0));
    assert!(pinned.is_none());
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs splice")]
fn real_pinned_batches_outlive_truncation_and_the_freeing_of_their_file() {
    let dir = tempfile::tempdir().unwrap();
    if !RealDisk::new().syncs_at_once(dir.path()) {
        // A store pins nothing on this file system.
        return;
    }
    let host = ManualHost::new();
    let store = open(RealDisk::new(), dir.path(), &host);
    let log = fill(&store, &[900_000; 3]);
    let expected = log.read(Offset(2), 8 * MIB, true, log.log_end()).unwrap().bytes;
    let pinned = log.read_pinned(Offset(2), 8 * MIB, true, log.log_end()).unwrap();
    assert!(pinned.pieces.iter().all(|piece| piece.pipe().is_some()));

    log.truncate_to(Offset(0)).unwrap();
    log.check_and_append(&batch(9, 1, 1000), LeaderEpoch(2), NOW).unwrap();
    host.run_all().unwrap();
    store.request_checkpoint();
    host.run_all().unwrap();
    for _ in 0..100 {
        host.pass_period().unwrap();
    }
    assert!(bytes_of(pinned) == expected);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs splice")]
fn a_real_file_is_shortened_without_zeroing_pinned_bytes() {
    let dir = tempfile::tempdir().unwrap();
    let file = RealDisk::new().open(&dir.path().join("file"), OpenMode::CreateNew).unwrap();
    file.write_all_at(&[std::io::IoSlice::new(&vec![7; 4 * MIB])], 0).unwrap();
    let mut pinned = file.pin(MIB, 3 * MIB as u64).unwrap();
    for len in (0..4 * MIB).step_by(50_000).rev() {
        file.free_from(len as u64).unwrap();
    }
    assert_eq!(file.len().unwrap(), 0);
    assert!(pinned.read().unwrap() == vec![7; MIB]);
}
