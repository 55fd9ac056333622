//! Support for tests that wrap a disk to change a few of its operations.

/// Implements the methods of `Disk` that no test changes, by calling those of `self.disk`.
macro_rules! forward_to_disk {
    () => {
        fn create_dir_all(&self, path: &Path) -> io::Result<()> {
            self.disk.create_dir_all(path)
        }
        fn read_dir(&self, path: &Path) -> io::Result<Vec<strandline_storage::disk::DirEntry>> {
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
        fn space(&self, path: &Path) -> io::Result<strandline_storage::disk::DiskSpace> {
            self.disk.space(path)
        }
        fn lock(&self, path: &Path) -> io::Result<Box<dyn strandline_storage::disk::DiskLock>> {
            self.disk.lock(path)
        }
    };
}
pub(crate) use forward_to_disk;
