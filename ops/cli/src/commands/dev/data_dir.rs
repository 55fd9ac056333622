//! The data directory of `strandline dev`: its lock, and the state of the nodes in it.
//!
//! ```text
//! DATA_DIR/dev.lock         locked while `dev` runs, with its pid; the lock ends with the process
//! DATA_DIR/bucket           the objects of tiered topics, unless remote.log.location is set
//! DATA_DIR/node-ID/meta     written by the node; names the cluster that it belongs to
//! DATA_DIR/node-ID/joins    written before the start of a node that joins an existing cluster
//! DATA_DIR/node-ID/removed  written when the node has reported that it was removed from the cluster
//! ```

use crate::exit::{Exit, Failure};
use std::collections::BTreeMap;
use std::fs::{File, OpenOptions, TryLockError};
use std::io::{ErrorKind, Read, Write};
use std::path::{Path, PathBuf};

/// Maximum number of bytes to read from `meta` and `dev.lock`, which are always smaller.
const TEXT_BYTES_MAX: u64 = 4096;

/// State of a node, as far as its directory shows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeState {
    /// It belongs to a cluster.
    Member,
    /// It was started to form a cluster, and stopped before it learned that the cluster was formed.
    Forming,
    /// It was started to join a cluster, and stopped before it was a member.
    Joining,
    /// It was removed from its cluster.
    Removed,
}

/// State by node id. Nodes without data are left out.
pub type NodeStates = BTreeMap<u64, NodeState>;

/// The data directory with its lock.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    lock: Option<File>,
}

impl DataDir {
    /// Locks the directory if it exists. Creates nothing.
    pub fn open(path: &Path) -> Result<DataDir, Failure> {
        let mut dir = DataDir { path: path.to_owned(), lock: None };
        if path.is_dir() {
            dir.lock()?;
        }
        Ok(dir)
    }

    /// Creates and locks the directory if it did not exist.
    pub fn create(&mut self) -> Result<(), Failure> {
        if self.lock.is_none() {
            std::fs::create_dir_all(&self.path).map_err(|error| Failure::file("use", &self.path, &error))?;
            self.lock()?;
        }
        Ok(())
    }

    fn lock(&mut self) -> Result<(), Failure> {
        let path = self.path.join("dev.lock");
        let file = OpenOptions::new().create(true).truncate(false).read(true).write(true).open(&path);
        let mut file = file.map_err(|error| Failure::file("use", &path, &error))?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                let holder = text_of(&path).ok().flatten().unwrap_or_default();
                let holder = holder.trim();
                let who = if holder.is_empty() { String::new() } else { format!(" (pid {holder})") };
                let message = format!("another `strandline dev`{who} uses {}", self.path.display());
                return Err(Failure::new(Exit::Failure, message).hint(
                    "nothing was started; stop the other one, or choose another --data-dir and other ports",
                ));
            }
            Err(TryLockError::Error(error)) => return Err(Failure::file("use", &path, &error)),
        }
        // Tells a second `dev` who holds the lock.
        let written = file.set_len(0).and_then(|()| writeln!(file, "{}", std::process::id()));
        written.map_err(|error| Failure::file("use", &path, &error))?;
        self.lock = Some(file);
        Ok(())
    }

    pub fn node_dir(&self, id: u64) -> PathBuf {
        self.path.join(format!("node-{id}"))
    }

    /// Reads the state of every node.
    pub fn node_states(&self) -> Result<NodeStates, Failure> {
        let mut states = NodeStates::default();
        let entries = match std::fs::read_dir(&self.path) {
            Ok(entries) => entries,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(states),
            Err(error) => return Err(Failure::file("use", &self.path, &error)),
        };
        for entry in entries {
            let entry = entry.map_err(|error| Failure::file("use", &self.path, &error))?;
            let name = entry.file_name();
            let Some(id) = name.to_str().and_then(|name| name.strip_prefix("node-")?.parse().ok()) else {
                continue;
            };
            if let Some(state) = self.node_state(id)? {
                states.insert(id, state);
            }
        }
        Ok(states)
    }

    fn node_state(&self, id: u64) -> Result<Option<NodeState>, Failure> {
        let dir = self.node_dir(id);
        if dir.join("removed").exists() {
            return Ok(Some(NodeState::Removed));
        }
        // The node repairs one of these files from the other.
        let [meta, copy] = ["meta", "meta.copy"].map(|name| text_of(&dir.join(name)));
        let text = match (meta, copy) {
            (meta, Ok(Some(copy))) => Some(format!("{}\n{copy}", meta.ok().flatten().unwrap_or_default())),
            (meta, _) => meta.map_err(|error| Failure::file("use", &dir.join("meta"), &error))?,
        };
        let joins = dir.join("joins").exists();
        Ok(match text {
            Some(text) if text.lines().any(|line| line.starts_with("cluster ")) => Some(NodeState::Member),
            _ if joins => Some(NodeState::Joining),
            Some(_) => Some(NodeState::Forming),
            None => None,
        })
    }

    /// Records that a node is not one of those that formed the cluster.
    pub fn mark_joining(&self, id: u64) -> Result<(), Failure> {
        self.mark(id, "joins", "This node joined a cluster that existed before it.\n")
    }

    /// Records that a node was removed from its cluster. This holds until its directory is deleted.
    pub fn mark_removed(&self, id: u64) -> Result<(), Failure> {
        let text = "This node was removed from its cluster, so `strandline dev` does not start it. To get a new node \
                    with this id, delete the directory that contains this file.\n";
        self.mark(id, "removed", text)
    }

    fn mark(&self, id: u64, name: &str, text: &str) -> Result<(), Failure> {
        let dir = self.node_dir(id);
        let path = dir.join(name);
        let written = std::fs::create_dir_all(&dir).and_then(|()| std::fs::write(&path, text));
        written.map_err(|error| Failure::file("use", &path, &error))
    }
}

/// Reads a small text file; `None` if it does not exist.
fn text_of(path: &Path) -> std::io::Result<Option<String>> {
    let file = match File::open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let mut bytes = Vec::new();
    file.take(TEXT_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(Some(String::from_utf8_lossy(&bytes).into_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_user_is_refused_with_the_pid_of_the_first_until_that_ends() {
        let place = tempfile::tempdir().unwrap();
        let path = place.path().join("data");
        let mut first = DataDir::open(&path).unwrap();
        assert!(!path.exists(), "opening creates nothing");
        first.create().unwrap();
        let failure = DataDir::open(&path).unwrap_err();
        assert!(failure.message.contains(&format!("(pid {})", std::process::id())), "{failure:?}");
        drop(first);
        DataDir::open(&path).unwrap();
    }

    #[test]
    fn the_state_of_each_node_is_read_from_its_directory() {
        let place = tempfile::tempdir().unwrap();
        let dir = DataDir::open(place.path()).unwrap();
        assert_eq!(dir.node_states().unwrap(), NodeStates::default());
        for (id, meta) in
            [(1, Some("head\ncluster 7\n")), (2, Some("head\nnode 2\n")), (3, None), (10, Some("cluster 7"))]
        {
            std::fs::create_dir(dir.node_dir(id)).unwrap();
            if let Some(meta) = meta {
                std::fs::write(dir.node_dir(id).join("meta"), meta).unwrap();
            }
        }
        std::fs::write(place.path().join("node-x"), "").unwrap();
        dir.mark_removed(10).unwrap();
        dir.mark_joining(4).unwrap();
        let expected = [
            (1, NodeState::Member),
            (2, NodeState::Forming),
            (4, NodeState::Joining),
            (10, NodeState::Removed),
        ];
        assert_eq!(dir.node_states().unwrap(), NodeStates::from(expected));
    }
}
