//! The embedded store: one SQLite file per gateway, with the events of all partitions.
//!
//! One thread writes, three serve queries, and one looks up what requests wait for. In WAL mode, readers see
//! the last commit and never block. The file is derived from the log and can be deleted at any time. Commits
//! are atomic but not flushed individually (`synchronous = NORMAL`); the offsets are part of them, so
//! whatever a power loss removes is read again from the log.

mod schema;
mod transaction;

use super::database::{Database, Job, JobOutput, MaintenanceState, TransactionKind};
use super::worker::Worker;
use super::*;
use rusqlite::{Connection, OpenFlags};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Number of threads for queries.
const READERS: usize = 3;

/// A store in a file that only this gateway uses.
pub struct SqliteStore {
    path: PathBuf,
    writer: Worker,
    readers: Worker,
    /// For short lookups, which must not wait behind a long query.
    lookups: Worker,
    maintenance: MaintenanceState,
}

impl fmt::Debug for SqliteStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SqliteStore").field("path", &self.path).finish_non_exhaustive()
    }
}

impl SqliteStore {
    /// Opens the file, or creates it with its directory. `deadline` limits each transaction, but not the
    /// upgrade of an older file, which is complete when this returns.
    ///
    /// # Errors
    /// If the file cannot be opened, belongs to another program or a newer version, or is damaged.
    pub fn open(path: impl AsRef<Path>, deadline: Duration) -> Result<Self, StoreError> {
        let path = path.as_ref().to_owned();
        let advice = |error: StoreError| {
            StoreError::Unavailable(format!(
                "{}: {error}; if the file is damaged, delete it; it is rebuilt from the log",
                path.display()
            ))
        };
        if let Some(directory) = path.parent().filter(|directory| !directory.as_os_str().is_empty()) {
            std::fs::DirBuilder::new().recursive(true).mode(0o700).create(directory).map_err(|error| {
                StoreError::Unavailable(format!(
                    "cannot create the directory {}: {error}",
                    directory.display()
                ))
            })?;
        }
        let writer = connect(&path, OpenFlags::default(), schema::prepare).map_err(advice)?;
        let readers = |name, count: usize| {
            let flags = OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_NO_MUTEX;
            let connections: Result<_, _> = (0..count).map(|_| connect(&path, flags, |_| Ok(()))).collect();
            connections.and_then(|connections| Worker::start(name, connections, deadline)).map_err(advice)
        };
        let (readers, lookups) = (readers("ingest-reader", READERS)?, readers("ingest-look-ups", 1)?);
        let writer = Worker::start("ingest-writer", vec![writer], deadline)?;
        Ok(SqliteStore { path, writer, readers, lookups, maintenance: MaintenanceState::default() })
    }

    /// Runs [`open`](Self::open) on a separate thread: upgrading a large file of an older version takes a
    /// while.
    ///
    /// # Errors
    /// As [`open`](Self::open).
    pub async fn open_aside(path: PathBuf, deadline: Duration) -> Result<Self, StoreError> {
        worker::run_on_thread("ingest-open", move || Self::open(path, deadline)).await
    }
}

fn connect(
    path: &Path,
    flags: OpenFlags,
    prepare: impl FnOnce(&mut Connection) -> Result<(), StoreError>,
) -> Result<Connection, StoreError> {
    let mut connection = Connection::open_with_flags(path, flags)?;
    // Temporary data for sorting and statement journals: a container with a read-only root has no directory
    // for temporary files.
    connection.pragma_update(None, "temp_store", "MEMORY")?;
    // Waits for another process that uses the same file, although none should.
    connection.busy_timeout(Duration::from_secs(1))?;
    connection.set_prepared_statement_cache_capacity(64);
    prepare(&mut connection)?;
    Ok(connection)
}

impl From<rusqlite::Error> for StoreError {
    fn from(error: rusqlite::Error) -> Self {
        use rusqlite::ErrorCode as Code;
        match error.sqlite_error_code() {
            Some(
                Code::CannotOpen
                | Code::DatabaseBusy
                | Code::DatabaseCorrupt
                | Code::DatabaseLocked
                | Code::DiskFull
                | Code::FileLockingProtocolFailed
                | Code::NotADatabase
                | Code::OutOfMemory
                | Code::PermissionDenied
                | Code::ReadOnly
                | Code::SystemIoFailure,
            ) => StoreError::OutOfOrder(error.to_string()),
            _ => StoreError::Unavailable(error.to_string()),
        }
    }
}

#[async_trait]
impl Database for SqliteStore {
    const SHARED: bool = false;

    fn maintenance(&self) -> &MaintenanceState {
        &self.maintenance
    }

    async fn run_job(&self, kind: TransactionKind, job: Job) -> Result<JobOutput, StoreError> {
        let (worker, writes) = match kind {
            TransactionKind::Lookup | TransactionKind::Positions => (&self.lookups, false),
            TransactionKind::Query => (&self.readers, false),
            TransactionKind::Write | TransactionKind::Shared | TransactionKind::Exclusive => {
                (&self.writer, true)
            }
        };
        worker.run(move |connection| transaction::transact(connection, writes, job)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A container with a read-only root has no directory for them.
    #[tokio::test]
    async fn no_connection_needs_temporary_files() {
        let directory = tempfile::tempdir().unwrap();
        let store = SqliteStore::open(directory.path().join("store"), Duration::from_secs(120)).unwrap();
        for worker in [&store.readers, &store.writer, &store.lookups] {
            let in_memory = 2;
            let found = worker.run(|connection| {
                Ok(connection.pragma_query_value(None, "temp_store", |row| row.get::<_, i64>(0))?)
            });
            assert_eq!(found.await.unwrap(), in_memory);
        }
    }
}
