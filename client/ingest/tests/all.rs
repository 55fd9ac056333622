//! The contract of the ingest pipeline's stores, tested with SQLite and a real PostgreSQL server.
#![allow(clippy::disallowed_methods, reason = "a test writes files")]

mod contract;
mod events;
mod model;
mod postgres;
mod postgresql;
mod proxy;
mod removal;
mod retention;
mod skip;
mod sqlite;
mod tls;
mod upgrade;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use strandline_ingest::store::*;

/// A guard against hangs.
const DEADLINE: Duration = Duration::from_secs(120);

/// The location of a case's store, which it may open several times.
enum Location {
    File(PathBuf),
    Url(String),
}

impl Location {
    async fn open(&self) -> Arc<dyn Store> {
        match self {
            Location::File(path) => Arc::new(SqliteStore::open(path, DEADLINE).unwrap()),
            Location::Url(url) => Arc::new(PostgresStore::open(url, DEADLINE).await.unwrap()),
        }
    }
}
