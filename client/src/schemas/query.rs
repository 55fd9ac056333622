//! Arguments that select schemas, and the options of a registration.

use super::types::{SchemaContent, Version};
use crate::error::Result;
use std::collections::BTreeMap;
use strandline_wire::v1;
use strandline_wire::v1::get_schema_request::By;
use strandline_wire::v1::list_registry_request::Of;
use uuid::Uuid;

/// Selects one schema for [`Schemas::get`](super::Schemas::get).
#[derive(Clone, Debug)]
#[must_use]
pub struct SchemaQuery {
    /// The error of an invalid argument is returned when the query is used.
    by: Result<By>,
    /// Without `by`.
    request: v1::GetSchemaRequest,
}

impl SchemaQuery {
    fn new(subject: &str, by: Result<By>) -> Self {
        SchemaQuery {
            by,
            request: v1::GetSchemaRequest { subject: subject.to_owned(), ..Default::default() },
        }
    }

    /// Selects the schema with this id, even if its versions are marked as deleted.
    pub fn id(id: u32) -> Self {
        Self::id_in("", id)
    }

    /// Like [`SchemaQuery::id`], within a subject or a context (`:.name:`).
    pub fn id_in(subject: &str, id: u32) -> Self {
        Self::new(subject, Ok(By::Id(id)))
    }

    /// Selects the schema with this guid, in any context.
    pub fn guid(guid: Uuid) -> Self {
        Self::new("", Ok(By::Guid(guid.to_string())))
    }

    /// Selects a version of a subject.
    pub fn version(subject: &str, version: impl Into<Version>) -> Self {
        Self::new(subject, version.into().wire().map(By::Version))
    }

    /// Selects the version of a subject that has this schema.
    pub fn content(subject: &str, content: &SchemaContent) -> Self {
        Self::new(subject, content.wire().map(By::Content))
    }

    /// Selects the latest version of a subject whose metadata has all these properties.
    pub fn metadata(subject: &str, properties: BTreeMap<String, String>) -> Self {
        Self::new(subject, Ok(By::Metadata(v1::MetadataProperties { properties })))
    }

    /// Sets whether versions that are marked as deleted count. Default: no.
    pub fn deleted(mut self, deleted: bool) -> Self {
        self.request.deleted = deleted;
        self
    }

    /// Sets whether the schema of [`SchemaQuery::content`] is normalized. Only `Some(true)` overrides the settings.
    pub fn normalize(mut self, normalize: Option<bool>) -> Self {
        self.request.normalize = normalize;
        self
    }

    /// Asks for the text in another format: `serialized` for Protobuf's descriptor in base64, `resolved` for Avro with
    /// its references written out. Other types ignore it.
    pub fn format(mut self, format: &str) -> Self {
        format.clone_into(&mut self.request.format);
        self
    }

    /// Sets whether the response has all schemas that the selected one needs. Default: no.
    pub fn with_references(mut self, wanted: bool) -> Self {
        self.request.with_references = wanted;
        self
    }

    /// Sets whether the response has the largest id of the context. Default: no.
    pub fn with_max_id(mut self, wanted: bool) -> Self {
        self.request.with_max_id = wanted;
        self
    }

    /// Returns the request, and its purpose for error messages.
    pub(super) fn wire(self) -> Result<(v1::GetSchemaRequest, String)> {
        let by = self.by?;
        let subject = &self.request.subject;
        let what = match &by {
            By::Id(id) => format!("get schema {id}"),
            By::Guid(guid) => format!("get schema {guid}"),
            By::Version(_) | By::Content(_) | By::Metadata(_) => format!("get a schema of subject {subject}"),
        };
        Ok((v1::GetSchemaRequest { by: Some(by), ..self.request }, what))
    }
}

/// Whether a list has the versions that are marked as deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Deleted {
    /// It leaves them out.
    #[default]
    Without,
    /// It has them and the others.
    With,
    /// It has only them. A list of subjects has those whose versions are all deleted.
    Only,
}

/// Selects the rows of a list. Lists have only what the caller may see.
#[derive(Clone, Debug)]
#[must_use]
pub struct SchemaFilter {
    /// The error of an invalid argument is returned when the filter is used.
    of: Result<Option<Of>>,
    /// Without `of` and `limit`.
    request: v1::ListRegistryRequest,
    limit: Option<u32>,
    pub(super) max_bytes: usize,
}

impl SchemaFilter {
    fn new(subject: &str, of: Result<Option<Of>>) -> Self {
        let request = v1::ListRegistryRequest { subject: subject.to_owned(), ..Default::default() };
        SchemaFilter { of, request, limit: None, max_bytes: usize::MAX }
    }

    /// Selects all subjects of all contexts.
    pub fn all() -> Self {
        Self::prefix(":*:")
    }

    /// Selects the subjects that begin with `prefix`: in the default context, in another one (`:.name:prefix`) or in
    /// all (`:*:prefix`).
    pub fn prefix(prefix: &str) -> Self {
        Self::new(prefix, Ok(None))
    }

    /// Selects one subject, which must exist.
    pub fn subject(subject: &str) -> Self {
        Self::new(subject, Ok(Some(Of::WholeName(true))))
    }

    /// Selects the versions that have the schema with this id. `subject` is empty, or as in [`SchemaQuery::id_in`].
    pub fn id_in(subject: &str, id: u32) -> Self {
        Self::new(subject, Ok(Some(Of::Id(id))))
    }

    /// Selects the versions that have the schema with this guid, in all contexts.
    pub fn guid(guid: Uuid) -> Self {
        Self::new("", Ok(Some(Of::Guid(guid.to_string()))))
    }

    /// Selects the versions that refer directly to a version of a subject.
    pub fn referring_to(subject: &str, version: impl Into<Version>) -> Self {
        Self::new(subject, version.into().wire().map(|version| Some(Of::ReferringTo(version))))
    }

    /// Sets whether versions that are marked as deleted count. Default: no.
    pub fn deleted(mut self, deleted: Deleted) -> Self {
        self.request.set_deleted(match deleted {
            Deleted::Without => v1::DeletedVersions::Without,
            Deleted::With => v1::DeletedVersions::With,
            Deleted::Only => v1::DeletedVersions::Only,
        });
        self
    }

    /// Sets whether only the latest version of each subject counts. Default: no.
    pub fn latest_only(mut self, latest_only: bool) -> Self {
        self.request.latest_only = latest_only;
        self
    }

    /// Leaves out the first rows. Default: 0.
    pub fn offset(mut self, rows: u32) -> Self {
        self.request.offset = rows;
        self
    }

    /// Sets the maximum number of rows. Default: none.
    pub fn limit(mut self, rows: Option<u32>) -> Self {
        self.limit = rows;
        self
    }

    /// Makes the list fail with [`ErrorKind::Invalid`](crate::ErrorKind::Invalid) as soon as its rows have more than
    /// this size. Default: any size.
    pub fn max_bytes(mut self, bytes: usize) -> Self {
        self.max_bytes = bytes;
        self
    }

    /// Returns the first request, and the limit for all.
    pub(super) fn wire(self, rows: v1::RegistryRows) -> Result<(v1::ListRegistryRequest, Option<u32>)> {
        Ok((v1::ListRegistryRequest { of: self.of?, rows: rows as i32, ..self.request }, self.limit))
    }
}

/// Options of [`Schemas::register_with`](super::Schemas::register_with). Begin with `default()` and set fields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RegisterOptions {
    /// Whether the schema is normalized first. Only `Some(true)` overrides the settings.
    pub normalize: Option<bool>,
    /// The id that the schema must get, from 1 to 2³¹ − 1. Needs [`Mode::Import`](super::Mode::Import).
    pub id: Option<u32>,
    /// The number that the version must get. Outside of an import it must be the next one.
    pub version: Option<u32>,
    /// The guid that the schema has elsewhere. Needs [`Mode::Import`](super::Mode::Import).
    pub guid: Option<Uuid>,
    /// Format of the text in the response, as in [`SchemaQuery::format`].
    pub format: Option<String>,
}
