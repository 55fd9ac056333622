//! The deletion of a log while another thread creates its directory ahead.

use crate::common::{Node, tp};
use std::io;
use std::path::Path;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use strandline_storage::disk::{DirEntry, Disk, DiskFile, DiskLock, DiskSpace, OpenMode, SimDisk};

/// Time in which the deletion could overtake the creation. A correct store passes the test with any value.
const HEAD_START: Duration = Duration::from_millis(200);

#[derive(Debug)]
struct Pause {
    has_begun: Sender<()>,
    ends: Receiver<()>,
}

/// A disk that pauses before it creates the next directory.
#[derive(Debug)]
struct PausingDisk {
    disk: SimDisk,
    pause: Mutex<Option<Pause>>,
}

impl Disk for PausingDisk {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let pause = self.pause.lock().unwrap().take();
        if let Some(pause) = pause {
            pause.has_begun.send(()).unwrap();
            let _ = pause.ends.recv_timeout(HEAD_START);
        }
        self.disk.create_dir_all(path)
    }
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        self.disk.open(path, mode)
    }
    fn read_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        self.disk.read_dir(path)
    }
    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.disk.exists(path)
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.rename(from, to)
    }
    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.disk.remove_file(path)
    }
    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.disk.remove_dir_all(path)
    }
    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.disk.sync_dir(path)
    }
    fn sync_filesystem(&self, path: &Path) -> io::Result<()> {
        self.disk.sync_filesystem(path)
    }
    fn space(&self, path: &Path) -> io::Result<DiskSpace> {
        self.disk.space(path)
    }
    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        self.disk.lock(path)
    }
}

#[test]
fn a_log_that_is_deleted_while_its_directory_is_created_leaves_none() {
    let disk = SimDisk::new(1);
    let pausing = Arc::new(PausingDisk { disk: disk.clone(), pause: Mutex::default() });
    let node = Node::try_open_through(pausing.clone(), &disk).unwrap();
    let log = node.log(0);
    let (has_begun, begins) = channel();
    let (end_pause, ends) = channel();
    *pausing.pause.lock().unwrap() = Some(Pause { has_begun, ends });

    let creation = std::thread::spawn(move || log.create_directory());
    begins.recv_timeout(Duration::from_secs(120)).expect("the directory is created");
    assert!(node.store.delete_log(tp(0)));
    node.checkpoint();
    drop(end_pause);
    // The directory may be gone before its sync.
    let _ = creation.join().unwrap();

    let entries = disk.read_dir(Path::new("/data/logs")).unwrap();
    assert!(entries.iter().all(|entry| !entry.is_dir), "{entries:?}");
}
