//! The directory that holds a backup's files. The command line implements it with the file system.

use crate::failure::Failure;
use futures::future::LocalBoxFuture;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::path::Path;
use std::rc::Rc;

/// A directory. Names are relative to it, and may contain `/`.
pub trait Directory {
    /// Its path in messages.
    fn path(&self) -> &Path;
    /// Creates the directory unless it exists, and returns whether it is empty.
    fn prepare(&self) -> Result<bool, Failure>;
    /// Returns the names of its own files and subdirectories.
    fn list(&self) -> io::Result<Vec<String>>;
    /// Creates or empties a file, and creates the directories above it.
    fn create(&self, name: &str) -> io::Result<Box<dyn NewFile>>;
    /// Writes a new file durably for its owner alone. Returns `false` if others can read it all the same.
    fn write_secret(&self, name: &str, content: &[u8]) -> io::Result<bool>;
    fn open(&self, name: &str) -> io::Result<Box<dyn Read>>;
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    /// Removes a subdirectory with its files.
    fn remove(&self, name: &str) -> io::Result<()>;
    /// Makes the names in a subdirectory durable; the empty name is the directory itself.
    fn sync(&self, name: &str) -> io::Result<()>;
}

/// A file while it is written.
pub trait NewFile: Write {
    /// Closes the file once it is on disk. That may take seconds, and must not block other tasks.
    fn finish(self: Box<Self>) -> LocalBoxFuture<'static, io::Result<()>>;
}

impl dyn Directory + '_ {
    pub(crate) fn failed(&self, verb: &str, name: &str, error: &io::Error) -> Failure {
        Failure::file(verb, &self.path().join(name), error)
    }

    pub(crate) fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        let mut content = Vec::new();
        self.open(name)?.read_to_end(&mut content)?;
        Ok(content)
    }

    /// Writes a file durably, under another name until it is complete.
    pub(crate) async fn write_atomically(&self, name: &str, content: &[u8]) -> Result<(), Failure> {
        let partial = name.replace(".json", ".partial");
        let written = async {
            let mut file = self.create(&partial)?;
            file.write_all(content)?;
            file.finish().await?;
            self.rename(&partial, name)
        };
        written.await.map_err(|error| self.failed("write", name, &error))?;
        self.sync("").map_err(|error| self.failed("sync", "", &error))
    }
}

/// A directory in memory, for tests. Clones share the same files.
#[derive(Clone, Debug, Default)]
pub struct MemoryDirectory(Rc<RefCell<BTreeMap<String, Vec<u8>>>>);

struct MemoryFile(MemoryDirectory, String);

impl MemoryDirectory {
    pub(crate) fn put(&self, name: &str, content: impl Into<Vec<u8>>) {
        self.0.borrow_mut().insert(name.to_owned(), content.into());
    }

    pub(crate) fn get(&self, name: &str) -> io::Result<Vec<u8>> {
        self.0.borrow().get(name).cloned().ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

impl Directory for MemoryDirectory {
    fn path(&self) -> &Path {
        Path::new("backup")
    }

    fn prepare(&self) -> Result<bool, Failure> {
        Ok(self.0.borrow().is_empty())
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let files = self.0.borrow();
        let mut names: Vec<String> =
            files.keys().filter_map(|file| file.split('/').next()).map(str::to_owned).collect();
        names.dedup();
        Ok(names)
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn NewFile>> {
        self.put(name, []);
        Ok(Box::new(MemoryFile(self.clone(), name.to_owned())))
    }

    fn write_secret(&self, name: &str, content: &[u8]) -> io::Result<bool> {
        self.put(name, content);
        Ok(true)
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn Read>> {
        Ok(Box::new(io::Cursor::new(self.get(name)?)))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let content = self.0.borrow_mut().remove(from).ok_or(io::ErrorKind::NotFound)?;
        self.put(to, content);
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.borrow_mut().retain(|file, _| !Path::new(file).starts_with(name));
        Ok(())
    }

    fn sync(&self, _: &str) -> io::Result<()> {
        Ok(())
    }
}

impl Write for MemoryFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.0.borrow_mut().get_mut(&self.1).ok_or(io::ErrorKind::NotFound)?.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl NewFile for MemoryFile {
    fn finish(self: Box<Self>) -> LocalBoxFuture<'static, io::Result<()>> {
        Box::pin(async { Ok(()) })
    }
}
