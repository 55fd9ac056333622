//! The schema registry in a backup: the file of `strandline schema export`, if there is anything in it.
//! `strandline schema import` and `export` use the same modules.

pub mod cluster;
pub mod import;
pub mod scopes;
pub mod snapshot;

use super::format::hex;
use super::{Report, is_refused, is_user_refused};
use crate::directory::Directory;
use crate::failure::{Cause, Failure};
use import::Importer;
use serde::{Deserialize, Serialize};
use snapshot::{FILE, Snapshot};
use strandline_client::schemas::{Schemas, code};
use strandline_metadata::inventory::StateKind;

/// The manifest's entry for the file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SchemasBackup {
    /// Number of versions of all subjects.
    pub versions: usize,
    sha256: String,
}

/// Writes the file. Call it after the records are copied, so that it has every schema that they name.
pub(crate) async fn save(
    schemas: &Schemas,
    directory: &dyn Directory,
    report: &mut Report,
) -> Result<Option<SchemasBackup>, Failure> {
    let snapshot = match cluster::read(schemas).await {
        Ok(snapshot) => snapshot,
        Err(error) if is_user_refused(&error) => {
            report.note_refusal(StateKind::Schemas, "schemas", &error);
            return Ok(None);
        }
        // The nodes' release or the cluster's metadata version has no registry.
        Err(error)
            if is_refused(&error) && error.registry_code().is_none_or(|code| code == code::NOT_PERMITTED) =>
        {
            return Ok(None);
        }
        Err(error) => return Err(error.into()),
    };
    if let Some(warning) = cluster::warn_of_hidden(schemas).await? {
        report.warnings.push(warning);
        report.lacking.insert(StateKind::Schemas.name());
    }
    if snapshot == Snapshot::default() {
        return Ok(None);
    }
    Ok(Some(SchemasBackup {
        versions: snapshot.versions.len(),
        sha256: hex(&snapshot.write(directory).await?),
    }))
}

/// The schemas of a backup, checked and ready to be restored.
pub(crate) struct CheckedSchemas {
    importer: Importer,
    snapshot: Snapshot,
}

impl CheckedSchemas {
    /// Reads the file, and makes sure that none of its ids belongs to another schema in the cluster.
    pub async fn new(
        saved: &SchemasBackup,
        schemas: Schemas,
        directory: &dyn Directory,
    ) -> Result<Self, Failure> {
        let (snapshot, sha256) = Snapshot::read(directory)?;
        if hex(&sha256) != saved.sha256 {
            let path = directory.path().join(FILE);
            let message = format!("{} is damaged: its checksum is not that of the manifest", path.display());
            return Err(Failure::new(Cause::Other, message));
        }
        let mut importer = Importer::new(schemas);
        importer.check_ids(&snapshot).await.map_err(|failure| {
            failure.context("the schemas cannot be restored, and nothing else was").hint(
                "--topic restores topics without schemas, and `strandline schema import --from DIRECTORY --context .NAME` \
                 the schemas with their own ids",
            )
        })?;
        Ok(CheckedSchemas { importer, snapshot })
    }

    /// Adds what the cluster does not have, and returns warnings about the differences, and the number of versions and
    /// changes that were refused.
    pub async fn restore(mut self) -> Result<(Vec<String>, usize), Failure> {
        let report = self.importer.import(&self.snapshot).await?;
        let warning = |difference| format!("the schemas differ from the backup: {difference}");
        Ok((report.differences.into_iter().map(warning).collect(), report.refused))
    }
}
