//! A data directory on several file systems, and volumes that are not mounted.

use crate::common::{Node, ROOT, check_consistent, files, tp};
use crate::unreadable::{append, checkpointed, pass, read_all};
use std::path::{Path, PathBuf};
use strandline_record::Offset;
use strandline_storage::disk::sim::UnsyncedData;
use strandline_storage::disk::{Disk, SimDisk};
use strandline_storage::{AppendError, OpenError};

/// Moves a part of the data directory away, as if its volume was not mounted. Returns where it is.
fn unmount(disk: &SimDisk, part: &str) -> PathBuf {
    let path = Path::new(ROOT).join(part);
    let away = Path::new("/away").to_owned();
    disk.rename(&path, &away).unwrap();
    disk.create_dir_all(&path).unwrap();
    disk.sync_dir(Path::new("/")).unwrap();
    disk.sync_dir(Path::new(ROOT)).unwrap();
    away
}

#[test]
fn a_store_does_not_start_without_the_volume_of_its_logs_or_its_journal() {
    for clean in [false, true] {
        for with_checkpoint in [false, true] {
            for part in ["logs", "journal"] {
                let disk = SimDisk::new(7);
                let node = Node::open(&disk);
                for id in 0..5 {
                    append(&node, 0, id).unwrap();
                }
                node.host.run_named("journal").unwrap();
                if with_checkpoint {
                    node.checkpoint();
                }
                if clean {
                    node.store.close_clean(None).unwrap();
                }
                let disk = node.kill();
                let away = unmount(&disk, part);
                let before = disk.files();
                let error = Node::try_open(&disk).map(|_| ()).unwrap_err();
                assert!(matches!(&error, OpenError::NotMounted { path } if path.ends_with(part)), "{error}");
                assert_eq!(disk.files(), before, "nothing is changed");
                let path = Path::new(ROOT).join(part);
                disk.remove_dir_all(&path).unwrap();
                disk.rename(&away, &path).unwrap();
                let node = Node::open(&disk);
                assert_eq!((node.report.damaged.clone(), node.report.clean), (vec![], clean));
                assert_eq!(check_consistent(&node.log(0)).end, 5);
            }
        }
    }
}

#[test]
fn logs_that_are_unmounted_from_a_running_store_are_not_damaged() {
    let disk = checkpointed();
    let node = Node::open(&disk);
    let away = unmount(&disk, "logs");
    for second in 0..30 {
        let _ = read_all(&node, 0);
        pass(&node, second..second + 1);
    }
    assert!(matches!(append(&node, 2, 50), Err(AppendError::Unreadable(_))));
    assert_eq!(files(&disk, "/data/logs/"), [], "nothing is written below the mount point");
    let logs = Path::new(ROOT).join("logs");
    disk.remove_dir_all(&logs).unwrap();
    disk.rename(&away, &logs).unwrap();
    assert_eq!(node.log(0).lost_end_mark(), None);
    assert_eq!(read_all(&node, 0).unwrap(), Offset(20));
    assert_eq!(append(&node, 2, 50).unwrap(), Offset(0));
}

#[test]
fn each_file_system_of_a_store_is_synced() {
    for part in ["logs", "journal"] {
        let disk = SimDisk::new(3);
        disk.mount(&Path::new(ROOT).join(part));
        let mut node = Node::open(&disk);
        for round in 0..4 {
            for log in 0..8 {
                append(&node, log, round).unwrap();
            }
            node.run();
            node.checkpoint();
            drop(node);
            disk.power_loss_with(UnsyncedData::Lost);
            node = Node::open(&disk);
            for log in 0..8 {
                assert_eq!(check_consistent(&node.log(log)).end, round as i64 + 1);
            }
        }
        // Directories move only within their file system.
        assert!(node.store.quarantine_log(tp(0)));
        node.checkpoint();
        let orphaned = if part == "logs" { "/data/logs/orphaned/" } else { "/data/orphaned/" };
        assert!(!files(&disk, orphaned).is_empty());
        drop(node);
        disk.power_loss_with(UnsyncedData::Lost);
        let node = Node::open(&disk);
        assert_eq!(node.report.unknown, Vec::<String>::new());
        assert!(node.store.get(tp(0)).is_none());
    }
}

#[test]
fn a_store_starts_again_after_it_has_lost_the_identity_of_its_logs_and_deleted_the_last_one() {
    let node = Node::open(&SimDisk::new(1));
    append(&node, 0, 1).unwrap();
    node.checkpoint();
    node.disk.erase(Path::new("/data/logs/directory.id")).unwrap();
    assert!(node.store.delete_log(tp(0)));
    node.store.close_clean(None).unwrap();
    assert_eq!(Node::open(&node.kill()).store.logs(), []);
}

#[test]
fn a_directory_is_created_ahead_only_for_an_open_log_on_a_mounted_volume() {
    let node = Node::open(&SimDisk::new(1));
    let directories =
        || node.disk.read_dir(Path::new("/data/logs")).unwrap().iter().filter(|it| it.is_dir).count();
    let log = node.log(0);
    log.create_directory().unwrap();
    assert_eq!(directories(), 1);

    assert!(node.store.quarantine_log(tp(0)));
    node.checkpoint();
    log.create_directory().unwrap();
    assert_eq!(directories(), 0);
    assert!(!node.disk.exists(Path::new("/data/orphaned")).unwrap(), "an empty directory is no orphan");

    unmount(&node.disk, "logs");
    node.log(1).create_directory().unwrap();
    assert_eq!(directories(), 0);
}
