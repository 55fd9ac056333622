//! Shares the machine among the tests, so that they do not slow each other down: its cores and its disk.

use std::cell::Cell;
use std::path::Path;
use std::sync::{Condvar, LazyLock, Mutex};
use tempfile::TempDir;

/// Unoptimized nodes and gateways that one core serves. They mostly wait.
const SERVERS_PER_CORE: usize = 6;
/// The file system in memory of Linux.
const MEMORY_DIRECTORY: &str = "/dev/shm";
/// A container often has only 64 MiB there.
const MEMORY_FREE_MIN_BYTES: u64 = 4 << 30;

/// The servers of all running tests.
static SERVERS: Mutex<usize> = Mutex::new(0);
static TEST_ENDED: Condvar = Condvar::new();

/// The servers of one test. They count until its thread ends, so a test never waits between a stop and a restart.
struct Permits(Cell<usize>);

impl Drop for Permits {
    fn drop(&mut self) {
        *SERVERS.lock().unwrap() -= self.0.get();
        TEST_ENDED.notify_all();
    }
}

thread_local! {
    static PERMITS: Permits = const { Permits(Cell::new(0)) };
}

/// Takes one permit for each of `count` nodes or gateways that the test is about to start.
///
/// Only a test's first call waits. If a test waited while it had permits, all tests could wait for each other.
pub fn admit_servers(count: usize) {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let servers_max = cores * SERVERS_PER_CORE;
    // The test harness names its threads. Any other thread belongs to a test that may have permits.
    let is_test_thread = std::thread::current().name().is_some_and(|name| name.contains("::"));
    PERMITS.with(|Permits(held)| {
        let mut servers = SERVERS.lock().unwrap();
        if is_test_thread && held.get() == 0 {
            while *servers > 0 && *servers + count > servers_max {
                servers = TEST_ENDED.wait(servers).unwrap();
            }
        }
        *servers += count;
        held.set(held.get() + count);
    });
}

/// Creates a temporary directory, in memory if the machine has room there.
///
/// On a disk, a node's sync also waits for what other tests and the compiler have written to the same file system.
/// Tests of disks, files and recovery call `tempfile::tempdir` instead.
pub fn tempdir() -> std::io::Result<TempDir> {
    static HAS_MEMORY: LazyLock<bool> = LazyLock::new(|| {
        let directory = Path::new(MEMORY_DIRECTORY);
        tempfile::tempdir_in(directory).is_ok() && super::free_bytes(directory) >= MEMORY_FREE_MIN_BYTES
    });
    if *HAS_MEMORY { tempfile::tempdir_in(MEMORY_DIRECTORY) } else { tempfile::tempdir() }
}
