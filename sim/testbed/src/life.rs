//! One life of a process, from start to crash. Everything that belongs to a finished life must stop acting at
//! once: a process may die in the middle of a step, and between that moment and the end of the step no byte
//! may leave its host.

use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Clones share the same life.
#[derive(Clone, Debug, Default)]
pub struct Life(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    dead: AtomicBool,
    cause: Mutex<Option<String>>,
}

impl Life {
    /// Ends the life. The first cause is kept.
    pub fn end(&self, cause: impl Into<String>) {
        self.0.cause.lock().get_or_insert_with(|| cause.into());
        self.0.dead.store(true, Ordering::Relaxed);
    }

    pub fn is_over(&self) -> bool {
        self.0.dead.load(Ordering::Relaxed)
    }

    /// Why the process ended itself; `None` while it runs.
    pub fn cause(&self) -> Option<String> {
        self.0.cause.lock().clone()
    }
}
