//! Deletes the files of erased tenants.

use super::files::Files;
use super::row::Row;
use super::{Archive, ArchiveError};
use crate::removal::{Removal, Removals};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Number of files of one tenant that a round looks at.
const STEP: usize = 50;

/// The number of its tenant's chunks that each erasure has looked at since the gateway started.
#[derive(Default)]
pub(super) struct Eraser(BTreeMap<String, usize>);

impl Eraser {
    /// Deletes some files that have only erased records, and returns whether to call again.
    pub(super) async fn step(
        &mut self,
        archive: &Archive,
        files: &Files,
        removals: &Removals,
    ) -> Result<bool, ArchiveError> {
        let mut more = false;
        let erasures: Vec<Arc<Removal>> =
            removals.all().filter(|removal| removal.is_erasure()).cloned().collect();
        for erasure in erasures {
            let mut chunks =
                archive.ledger.with(|catalog| catalog.chunks_of(&erasure.tenant, &(i64::MIN..i64::MAX)));
            chunks.retain(|chunk| {
                erasure.cut.may_cover(&chunk.span.topic, chunk.span.source(), chunk.span.from)
            });
            let seen = self.0.entry(erasure.id.clone()).or_default();
            for chunk in chunks.iter().skip(*seen).take(STEP) {
                let entry =
                    files.entries(chunk).await?.into_iter().find(|file| file.tenant == erasure.tenant);
                let erasure = erasure.clone();
                let source = chunk.span.source();
                let count = move |rows: Vec<Row>| {
                    Ok(rows.iter().filter(|row| erasure.cut.covers(row.position(source))).count())
                };
                if let Some(entry) = entry {
                    let erased = files.read(entry.clone(), count).await?;
                    if erased == entry.records {
                        files.erase(&entry).await?;
                        tracing::info!(entry.path, "deleted an archived file of an erased tenant");
                    } else if erased > 0 {
                        tracing::warn!(
                            entry.path,
                            erased,
                            "an archived file has erased and later events; it stays"
                        );
                    }
                }
                *seen += 1;
            }
            more |= *seen < chunks.len();
        }
        Ok(more)
    }
}
