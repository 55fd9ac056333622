//! Syncs of several threads through one descriptor.

use parking_lot::Mutex;
use std::io;

/// The kernel reports a write error once for each descriptor, and checkpoints share descriptors with the syncs of
/// bulk. So syncs take turns, and all fail after the first that did.
#[derive(Debug, Default)]
pub(super) struct SyncTurns {
    failure: Mutex<Option<(io::ErrorKind, String)>>,
}

impl SyncTurns {
    pub fn run(&self, sync: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let mut failure = self.failure.lock();
        if let Some((kind, reason)) = &*failure {
            return Err(io::Error::new(*kind, reason.clone()));
        }
        sync().inspect_err(|error| *failure = Some((error.kind(), error.to_string())))
    }
}
