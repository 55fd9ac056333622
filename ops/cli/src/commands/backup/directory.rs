//! The directory of a backup or an export in the file system.

use futures::future::LocalBoxFuture;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;
use strandline_backup::{Directory, Failure, NewFile};

const OWNER_ONLY: u32 = 0o600;
/// Permission bits of the group and of others.
const GROUP_AND_OTHERS: u32 = 0o077;

pub struct LocalDirectory<'a>(pub &'a Path);

struct LocalFile(File);

impl Directory for LocalDirectory<'_> {
    fn path(&self) -> &Path {
        self.0
    }

    fn prepare(&self) -> Result<bool, Failure> {
        fs::create_dir_all(self.0).map_err(|error| Failure::file("create", self.0, &error))?;
        let mut files = fs::read_dir(self.0).map_err(|error| Failure::file("read", self.0, &error))?;
        Ok(files.next().is_none())
    }

    fn list(&self) -> io::Result<Vec<String>> {
        fs::read_dir(self.0)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn NewFile>> {
        let path = self.0.join(name);
        fs::create_dir_all(path.parent().expect("it lies in a directory"))?;
        Ok(Box::new(LocalFile(File::create(path)?)))
    }

    fn write_secret(&self, name: &str, content: &[u8]) -> io::Result<bool> {
        let mut file =
            OpenOptions::new().write(true).create_new(true).mode(OWNER_ONLY).open(self.0.join(name))?;
        file.write_all(content)?;
        file.sync_all()?;
        Ok(file.metadata()?.permissions().mode() & GROUP_AND_OTHERS == 0)
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn Read>> {
        Ok(Box::new(File::open(self.0.join(name))?))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.0.join(from), self.0.join(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_dir_all(self.0.join(name))
    }

    fn sync(&self, name: &str) -> io::Result<()> {
        File::open(self.0.join(name))?.sync_all()
    }
}

impl Write for LocalFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

impl NewFile for LocalFile {
    fn finish(self: Box<Self>) -> LocalBoxFuture<'static, io::Result<()>> {
        Box::pin(async {
            tokio::task::spawn_blocking(move || self.0.sync_all()).await.map_err(io::Error::other)?
        })
    }
}
