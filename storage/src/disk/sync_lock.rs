//! Serializes the syncs of several threads that share a descriptor.

use parking_lot::Mutex;
use std::io;

/// The kernel reports a write error once for each descriptor, and checkpoints share descriptors with the syncs of
/// bulk. So syncs run one at a time, and after a failure all later syncs fail too.
#[derive(Debug, Default)]
pub(super) struct SyncLock {
    failure: Mutex<Option<(io::ErrorKind, String)>>,
}

impl SyncLock {
    pub fn run(&self, sync: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let mut failure = self.failure.lock();
        if let Some((kind, reason)) = &*failure {
            return Err(io::Error::new(*kind, reason.clone()));
        }
        sync().inspect_err(|error| *failure = Some((error.kind(), error.to_string())))
    }
}
