//! The embedded store: one SQLite file per gateway, with the events of all partitions.
//!
//! One thread writes, two answer queries, and one looks up what requests wait for. In WAL mode, readers see
//! the last commit and never block. The file is derived from the log and can be deleted at any time. Commits
//! are atomic but not flushed individually (`synchronous = NORMAL`); the offsets are part of them, so
//! whatever a power loss removes is read again from the log. No other module of this crate opens files or
//! starts threads (`ops/docs/design/gateway.md`).

mod apply;
mod queries;
mod schema;
mod worker;

use super::*;
use rusqlite::{Connection, OpenFlags};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use worker::Worker;

/// Number of threads for queries.
const READERS: usize = 2;

/// A store in a file that only this gateway uses.
pub struct SqliteStore {
    path: PathBuf,
    writer: Worker,
    readers: [Worker; READERS],
    next_reader: AtomicUsize,
    /// For short lookups, which must not wait behind a long query.
    lookups: Worker,
}

impl fmt::Debug for SqliteStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SqliteStore").field("path", &self.path).finish_non_exhaustive()
    }
}

impl SqliteStore {
    /// Opens the file, or creates it with its directory. `deadline` limits each call.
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
            std::fs::create_dir_all(directory).map_err(|error| {
                StoreError::Unavailable(format!(
                    "cannot create the directory {}: {error}",
                    directory.display()
                ))
            })?;
        }
        let writer = connect(&path, OpenFlags::default(), schema::prepare).map_err(advice)?;
        let reader = |name| {
            connect(&path, OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_NO_MUTEX, |_| Ok(()))
                .and_then(|connection| Worker::start(name, connection, deadline))
                .map_err(advice)
        };
        let readers = [reader("ingest-reader")?, reader("ingest-reader")?];
        let lookups = reader("ingest-look-ups")?;
        let writer = Worker::start("ingest-writer", writer, deadline)?;
        Ok(SqliteStore { path, writer, readers, next_reader: AtomicUsize::new(0), lookups })
    }

    /// Runs [`open`](Self::open) on a separate thread: extending a large file of an older version takes a
    /// while.
    ///
    /// # Errors
    /// As [`open`](Self::open).
    pub async fn open_aside(path: PathBuf, deadline: Duration) -> Result<Self, StoreError> {
        worker::run_aside("ingest-open", move || Self::open(path, deadline)).await
    }

    async fn query<T: Send + 'static>(
        &self,
        query: impl FnOnce(&mut Connection) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let reader = self.next_reader.fetch_add(1, Ordering::Relaxed) % READERS;
        self.readers[reader].run(query).await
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
impl Store for SqliteStore {
    fn shared(&self) -> bool {
        false
    }

    async fn positions(&self) -> Result<BTreeMap<Source, Position>, StoreError> {
        self.lookups.run(|connection| queries::positions(connection)).await
    }

    async fn rewind(&self, source: Source, next: i64) -> Result<(), StoreError> {
        self.writer.run(move |connection| apply::rewind(connection, source, next)).await
    }

    async fn apply(&self, batches: Arc<[Batch]>) -> Result<Vec<(Source, i64)>, StoreError> {
        self.writer.run(move |connection| apply::apply(connection, &batches)).await
    }

    async fn probe(&self) -> Result<(), StoreError> {
        self.writer
            .run(|connection| {
                connection.execute("UPDATE totals SET probes = probes + 1", [])?;
                Ok(())
            })
            .await
    }

    async fn get(&self, events: Vec<EventLookup>) -> Result<BTreeMap<EventId, StoredEvent>, StoreError> {
        self.lookups.run(move |connection| queries::get(connection, &events)).await
    }

    async fn list(&self, filter: EventFilter) -> Result<Vec<StoredEvent>, StoreError> {
        self.query(move |connection| queries::list(connection, &filter)).await
    }

    async fn aggregate(&self, query: AggregateQuery) -> Result<BTreeMap<GroupKey, Bucket>, StoreError> {
        self.query(move |connection| queries::aggregate(connection, &query)).await
    }

    async fn totals(&self) -> Result<Totals, StoreError> {
        self.lookups.run(|connection| queries::totals(connection)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A container with a read-only root has no directory for them.
    #[tokio::test]
    async fn no_connection_needs_temporary_files() {
        let directory = tempfile::tempdir().unwrap();
        let store = SqliteStore::open(directory.path().join("store"), Duration::from_secs(5)).unwrap();
        for worker in store.readers.iter().chain([&store.writer, &store.lookups]) {
            let in_memory = 2;
            let found = worker.run(|connection| {
                Ok(connection.pragma_query_value(None, "temp_store", |row| row.get::<_, i64>(0))?)
            });
            assert_eq!(found.await.unwrap(), in_memory);
        }
    }
}
