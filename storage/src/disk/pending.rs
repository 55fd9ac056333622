//! Operations of the real disk that have begun and not returned. A disk that hangs returns no error: the thread
//! waits in the kernel, and only another one can tell.
//!
//! Each thread has one place for the operation that it is in, so that beginning and ending one costs two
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
    /// Time for which it has been in progress. That of an operation that may take long is divided by what it may
    /// take longer than others.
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
struct Begun {
    operation: &'static str,
    path: Arc<Path>,
    at: Duration,
    lengthy: bool,
}

type Place = Mutex<Option<Begun>>;

/// Operations of a set of threads.
#[derive(Debug)]
struct Operations {
    places: Mutex<Vec<Weak<Place>>>,
    read_failure: Mutex<Option<(String, Duration)>>,
}

/// Operations of this process.
static OPERATIONS: Operations = Operations::new();

thread_local! {
    static PLACE: OnceCell<Arc<Place>> = const { OnceCell::new() };
}

/// An operation of this thread, until it is dropped.
#[derive(Debug)]
pub(super) struct InProgress(Option<Arc<Place>>);

impl Drop for InProgress {
    fn drop(&mut self) {
        if let Some(place) = &self.0 {
            *place.lock() = None;
        }
    }
}

/// Notes that this thread begins an operation. `now` is the time of the disk's clock.
pub(super) fn begin(operation: &'static str, path: &Arc<Path>, lengthy: bool, now: Duration) -> InProgress {
    let begun = Begun { operation, path: path.clone(), at: now, lengthy };
    let place = PLACE.try_with(|place| enter(place.get_or_init(|| OPERATIONS.add_thread()), begun));
    // Without a place the thread is about to end.
    place.unwrap_or(InProgress(None))
}

fn enter(place: &Arc<Place>, begun: Begun) -> InProgress {
    *place.lock() = Some(begun);
    InProgress(Some(place.clone()))
}

pub(super) fn read_failed(error: &std::io::Error, now: Duration) {
    *OPERATIONS.read_failure.lock() = Some((error.to_string(), now));
}

pub(super) fn condition(now: Duration) -> DiskCondition {
    OPERATIONS.condition(now)
}

impl Operations {
    const fn new() -> Self {
        Operations { places: Mutex::new(Vec::new()), read_failure: Mutex::new(None) }
    }

    /// Returns the place of a new thread. It counts until the thread has dropped it.
    fn add_thread(&self) -> Arc<Place> {
        let place = Arc::new(Mutex::new(None));
        let mut places = self.places.lock();
        places.retain(|place| place.strong_count() > 0);
        places.push(Arc::downgrade(&place));
        place
    }

    fn condition(&self, now: Duration) -> DiskCondition {
        let places: Vec<Arc<Place>> = self.places.lock().iter().filter_map(Weak::upgrade).collect();
        let pending = places.iter().filter_map(|place| {
            let place = place.lock();
            let Begun { operation, path, at, lengthy } = place.as_ref()?;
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
            let place = operations.add_thread();
            enter(&place, Begun { operation, path: path.clone(), at: seconds(at), lengthy })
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
        let known: Vec<Arc<Place>> = OPERATIONS.places.lock().iter().filter_map(Weak::upgrade).collect();
        assert!(known.iter().any(|place| Arc::ptr_eq(place, own)));
    }
}
