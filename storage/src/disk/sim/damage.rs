//! Damages and inspects stored data directly, bypassing the disk's interface. These calls do not count as operations,
//! take no time and trigger no injected fault.

use super::SimDisk;
use super::image::FileState;
use std::io::{self, ErrorKind};
use std::path::Path;

impl SimDisk {
    /// Returns what reads of a file would return, with zeros for lasting bad sectors. `None` if there is no such file.
    pub fn peek(&self, path: &Path) -> Option<Vec<u8>> {
        let mut state = self.state.lock();
        let inode = state.look_up(path).ok().filter(|inode| !state.is_dir(*inode))?;
        Some(state.file(inode).peek())
    }

    /// Replaces bytes of a file, both at rest and in what reads return. The file keeps its length.
    pub fn overwrite(&self, path: &Path, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.damage(path, |file| file.overwrite(bytes, offset))
    }

    /// Cuts off the end of a file, both at rest and in what reads return.
    pub fn shorten(&self, path: &Path, len: u64) -> io::Result<()> {
        self.damage(path, |file| file.shorten(len))
    }

    /// Removes a file durably. Open handles keep working.
    pub fn erase(&self, path: &Path) -> io::Result<()> {
        self.damage(path, |_| {})?;
        let mut state = self.state.lock();
        let name = state.look_up_name(path)?;
        let inode = state.look_up(path)?;
        let directory = name.0;
        state.names.remove(name);
        state.names.sync_dirs(|synced| synced == directory);
        state.unlink(inode);
        Ok(())
    }

    /// Replaces all content by that of an earlier [fork](SimDisk::fork). Faults, capacity and counters stay.
    pub fn restore(&self, snapshot: &SimDisk) {
        let old = snapshot.state.lock();
        let mut state = self.state.lock();
        (state.nodes, state.names, state.used) = (old.nodes.clone(), old.names.clone(), old.used);
        state.counters.flips += 1;
        state.end_life();
    }

    fn damage(&self, path: &Path, change: impl FnOnce(&mut FileState)) -> io::Result<()> {
        let mut state = self.state.lock();
        let inode = state.look_up(path)?;
        if state.is_dir(inode) {
            return Err(ErrorKind::IsADirectory.into());
        }
        change(state.file(inode));
        state.charge(inode);
        state.counters.flips += 1;
        Ok(())
    }
}
