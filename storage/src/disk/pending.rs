//! Operations of the real disk that have begun and not returned. A disk that hangs returns no error: the thread
//! waits in the kernel, and only another thread can notice that.
//!
//! Each thread has one slot for its current operation, so that beginning and ending an operation costs two
//! uncontended locks. There is one list for the process, because the threads belong to it.

use parking_lot::Mutex;
use std::cell::OnceCell;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// Factor by which an operation that may have much to do, such as a sync of the whole file system, may take
/// longer than others before it counts as stalled.
pub const LENGTHY_FACTOR: u32 = 10;

/// An operation in progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingOperation {
    /// A verb, as in "cannot write".
    pub operation: &'static str,
    pub path: Arc<Path>,
    /// Time for which it has been in progress. For a lengthy operation it is divided by `LENGTHY_FACTOR`.
    pub weight: Duration,
    /// Time for which it has been in progress.
    pub lasted: Duration,
}

/// A read that failed because of the device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadFailure {
    pub error: String,
    /// Time since the failure.
    pub ago: Duration,
}

/// Condition of a disk, as the disk reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DiskCondition {
    /// The operation that has been in progress for longest, by its weight.
    pub longest: Option<PendingOperation>,
    /// The last read that failed because of the device.
    pub read_failure: Option<ReadFailure>,
}

#[derive(Debug)]
struct StartedOperation {
    operation: &'static str,
    path: Arc<Path>,
    at: Duration,
    lengthy: bool,
}

type ThreadSlot = Mutex<Option<StartedOperation>>;

/// Operations of a set of threads.
#[derive(Debug)]
struct Operations {
    slots: Mutex<Vec<Weak<ThreadSlot>>>,
    read_failure: Mutex<Option<(String, Duration)>>,
}

/// Operations of this process.
static OPERATIONS: Operations = Operations::new();

thread_local! {
    static SLOT: OnceCell<Arc<ThreadSlot>> = const { OnceCell::new() };
}

/// Marks an operation of this thread as in progress until it is dropped.
#[derive(Debug)]
pub(super) struct OperationGuard(Option<Arc<ThreadSlot>>);

impl Drop for OperationGuard {
    fn drop(&mut self) {
        if let Some(slot) = &self.0 {
            *slot.lock() = None;
        }
    }
}

/// Notes that this thread begins an operation. `now` is the time of the disk's clock.
pub(super) fn begin(
    operation: &'static str,
    path: &Arc<Path>,
    lengthy: bool,
    now: Duration,
) -> OperationGuard {
    let started = StartedOperation { operation, path: path.clone(), at: now, lengthy };
    let slot = SLOT.try_with(|slot| enter(slot.get_or_init(|| OPERATIONS.add_thread()), started));
    // Without a slot the thread is about to end.
    slot.unwrap_or(OperationGuard(None))
}

fn enter(slot: &Arc<ThreadSlot>, started: StartedOperation) -> OperationGuard {
    *slot.lock() = Some(started);
    OperationGuard(Some(slot.clone()))
}

pub(super) fn read_failed(error: &std::io::Error, now: Duration) {
    *OPERATIONS.read_failure.lock() = Some((error.to_string(), now));
}

pub(super) fn condition(now: Duration) -> DiskCondition {
    OPERATIONS.condition(now)
}

impl Operations {
    const fn new() -> Self {
        Operations { slots: Mutex::new(Vec::new()), read_failure: Mutex::new(None) }
    }

    /// Returns the slot of a new thread. The slot stays listed until the thread drops it.
    fn add_thread(&self) -> Arc<ThreadSlot> {
        let slot = Arc::new(Mutex::new(None));
        let mut slots = self.slots.lock();
        slots.retain(|slot| slot.strong_count() > 0);
        slots.push(Arc::downgrade(&slot));
        slot
    }

    fn condition(&self, now: Duration) -> DiskCondition {
        let slots: Vec<Arc<ThreadSlot>> = self.slots.lock().iter().filter_map(Weak::upgrade).collect();
        let pending = slots.iter().filter_map(|slot| {
            let slot = slot.lock();
            let StartedOperation { operation, path, at, lengthy } = slot.as_ref()?;
            let lasted = now.saturating_sub(*at);
            let weight = if *lengthy { lasted / LENGTHY_FACTOR } else { lasted };
            Some(PendingOperation { operation, path: path.clone(), weight, lasted })
        });
        let longest = pending.max_by_key(|pending| pending.weight);
        let failure = self.read_failure.lock();
        let read_failure = failure
            .as_ref()
            .map(|(error, at)| ReadFailure { error: error.clone(), ago: now.saturating_sub(*at) });
        DiskCondition { longest, read_failure }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_operation_is_found_until_it_returns() {
        // A separate list: other tests of this process use the real disk, with another clock.
        let operations = Operations::new();
        let seconds = Duration::from_secs;
        let path = |name: &str| Arc::from(Path::new(name));
        let sync = path("/sync");
        let write = path("/write");
        let begin = |operation, path: &Arc<Path>, lengthy, at| {
            let slot = operations.add_thread();
            enter(&slot, StartedOperation { operation, path: path.clone(), at: seconds(at), lengthy })
        };
        let longest = |now| operations.condition(seconds(now)).longest.map(|longest| longest.path);
        assert_eq!(longest(2_000), None);
        let syncing = begin("sync", &sync, true, 1_000);
        let writing = begin("write", &write, false, 1_500);
        assert_eq!(longest(2_000), Some(write), "a sync may take ten times as long");
        assert_eq!(longest(1_501), Some(sync.clone()));
        drop(writing);
        assert_eq!(longest(2_000), Some(sync));
        drop(syncing);
        assert_eq!(longest(2_000), None);
    }

    #[test]
    fn an_operation_of_this_thread_is_in_the_list_of_the_process() {
        let writing = begin("write", &Arc::from(Path::new("/file")), false, Duration::ZERO);
        let own = writing.0.as_ref().unwrap();
        let known: Vec<Arc<ThreadSlot>> = OPERATIONS.slots.lock().iter().filter_map(Weak::upgrade).collect();
        assert!(known.iter().any(|slot| Arc::ptr_eq(slot, own)));
    }
}
