//! No single one of the store's small files is needed for a start, and each is written again.

use crate::common::*;
use crate::lost_journal::{CORRUPTIONS, Corruption};
use std::path::{Path, PathBuf};
use strandline_record::{BrokerEpoch, LeaderEpoch, Offset};
use strandline_storage::disk::{Disk, SimDisk};
use strandline_storage::{KnownHighWatermark, ScrubProgress, Store};
use uuid::Uuid;

const CLUSTER: Uuid = Uuid::from_u128(9);

fn progress() -> ScrubProgress {
    ScrubProgress { position: Some((tp(0), Offset(1))), completed_ms: Some(NOW) }
}

/// Saves what a node saves from time to time.
fn save(node: &Node) {
    let known = KnownHighWatermark { epoch: LeaderEpoch(1), offset: Offset(2) };
    node.store.save_high_watermarks([(tp(0), known)].into_iter()).unwrap();
    node.store.set_scrub_progress(progress());
    node.store.save_scrub_progress();
}

fn running() -> Node {
    let node = Node::open(&SimDisk::new(1));
    node.store.bind_cluster(CLUSTER).unwrap();
    append(&node, 0, 0, 1);
    node.checkpoint();
    append(&node, 0, 1, 1);
    node.run();
    save(&node);
    node
}

fn small_files(disk: &SimDisk) -> Vec<PathBuf> {
    let is_data = |path: &PathBuf| path.extension().is_some_and(|kind| kind == "log" || kind == "journal");
    disk.files().into_iter().map(|(path, _)| path).filter(|path| !is_data(path)).collect()
}

#[test]
fn damage_of_one_file_never_prevents_the_start() {
    for clean in [false, true] {
        let node = running();
        if clean {
            node.store.close_clean(Some(BrokerEpoch(4))).unwrap();
        }
        let disk = node.kill();
        // Bytes 7, 16 and 19 are the versions of a checkpoint, of `directory.id` and of `meta`.
        for (corruption, at) in
            CORRUPTIONS.into_iter().flat_map(|corruption| [0, 7, 16, 19, 30].map(|at| (corruption, at)))
        {
            // Each start repairs its file, so that the next one may fail.
            let disk = disk.fork(at);
            for path in small_files(&disk) {
                corruption.apply(&disk, &path, at);
                assert!(!Store::is_new(&disk, Path::new(ROOT)).unwrap());
                let node =
                    Node::try_open(&disk).unwrap_or_else(|error| panic!("{corruption:?} at {at}: {error}"));
                assert_eq!((node.store.cluster_id(), check_consistent(&node.log(0)).end), (Some(CLUSTER), 2));
                if clean {
                    node.store.close_clean(Some(BrokerEpoch(4))).unwrap();
                }
                node.kill();
            }
        }
    }
}

#[test]
fn a_crash_never_passes_for_a_clean_stop() {
    let node = running();
    let meta = Path::new("/data/meta");
    let copy = Path::new("/data/meta.copy");
    node.store.close_clean(Some(BrokerEpoch(4))).unwrap();
    let disk = node.kill();
    let [old_meta, old_copy] = [meta, copy].map(|path| disk.read_file(path, 4096).unwrap());
    assert_eq!(Node::open(&disk).store.clean_epoch(), Some(BrokerEpoch(4)));
    // A release without the copy leaves it as it was.
    disk.write_file_atomically(copy, &old_copy).unwrap();
    Corruption::Flip.apply(&disk, meta, 30);
    assert_eq!(Node::open(&disk).store.clean_epoch(), None);
    disk.write_file_atomically(meta, &old_meta).unwrap();
    assert_eq!(Node::open(&disk).store.clean_epoch(), None);
}

#[test]
fn the_scrub_writes_damaged_files_again_and_no_others() {
    let node = running();
    let scrub = || {
        let before = node.disk.op_count();
        node.store.scrub_small_files();
        node.run();
        node.disk.op_count() - before
    };
    // The contents of the ballast mean nothing.
    for path in small_files(&node.disk).into_iter().filter(|path| !path.ends_with("ballast")) {
        let read = |path: &Path| node.disk.read_file(path, 1 << 20).unwrap();
        for corruption in CORRUPTIONS {
            assert_eq!(scrub(), 0);
            let before = read(&path);
            corruption.apply(&node.disk, &path, before.len().min(20) as u64);
            scrub();
            save(&node);
            assert_eq!(read(Path::new("/data/checkpoint")), read(Path::new("/data/checkpoint.copy")));
            assert!(
                path.file_stem().unwrap() == "checkpoint" || read(&path) == before,
                "{corruption:?} {path:?}"
            );
        }
    }
}

#[test]
fn the_progress_of_the_scrub_outlasts_the_process() {
    let node = Node::open(&running().power_loss());
    assert_eq!(node.store.scrub_progress(), progress());
    let later = ScrubProgress { position: None, ..progress() };
    node.store.set_scrub_progress(later);
    node.store.close_clean(None).unwrap();
    assert_eq!(Node::open(&node.kill()).store.scrub_progress(), later);
}
