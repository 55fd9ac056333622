//! The checks of the ingest store and its archive for `strandline config check`.

use crate::exit::Failure;
use std::time::Duration;
use strandline_bucket::Credentials;
use strandline_ingest::IngestConfig;
use strandline_ingest::store::StoreError;

const DEADLINE: Duration = Duration::from_secs(5);

/// Whether the archive has valid settings, and takes its credentials from the process that opens it.
pub fn archive_depends_on_caller(config: &IngestConfig) -> bool {
    let archive = config.archive.as_ref();
    archive.is_some_and(|archive| archive.credentials != Credentials::Keys && archive.check().is_ok())
}

/// Refuses a database that cannot hold a store. Returns a warning if it is unreachable, because a gateway waits for it.
pub async fn check_store(config: &IngestConfig) -> Result<Option<String>, Failure> {
    let Some(store) = &config.store else { return Ok(None) };
    match store.check(DEADLINE).await {
        Ok(()) => Ok(None),
        Err(StoreError::Unavailable(why)) => Err(Failure::usage(format_args!("ingest.store: {why}"))),
        Err(error) => Ok(Some(format!("ingest.store could not be checked: {error}"))),
    }
}
