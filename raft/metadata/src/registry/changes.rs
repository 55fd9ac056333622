//! Parts of the registry's commands, and the reasons for which `apply` refuses them.

use super::items::{Mode, Settings, StoredSchema};
use super::names::Subject;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// A version to add.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewVersion {
    pub schema: Arc<StoredSchema>,
    /// Given in the modes that import, and only there.
    pub id: Option<u32>,
    /// `None`: the next one. Only imports may give another.
    pub version: Option<u32>,
    pub now_ms: i64,
}

/// The versions that a deletion means.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Versions {
    All,
    One(u32),
}

/// A change of a subject's or context's own settings or mode.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScopeChange {
    /// Replaces all settings.
    Settings(Settings),
    /// Sets or removes the mode. Without `force`, only a scope without living versions begins to import.
    Mode { mode: Option<Mode>, force: bool },
    /// Takes a context without versions off the list.
    DeleteContext,
}

/// Reason why the registry refuses a change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    #[error("Subject '{0}' not found.")]
    UnknownSubject(Subject),
    #[error("Version {1} not found. Subject '{0}' does not have it.")]
    UnknownVersion(Subject, u32),
    #[error("subject '{0}' is marked as deleted already; delete it permanently to remove it")]
    SubjectDeleted(Subject),
    #[error("version {1} of subject '{0}' is marked as deleted already; delete it permanently to remove it")]
    VersionDeleted(Subject, u32),
    #[error("subject '{0}' must be deleted before it can be deleted permanently")]
    SubjectNotDeleted(Subject),
    #[error("version {1} of subject '{0}' must be deleted before it can be deleted permanently")]
    VersionNotDeleted(Subject, u32),
    #[error("other schemas refer to version {1} of subject '{0}'; delete them first, in the same way")]
    Referenced(Subject, u32),
    #[error(
        "the schema refers to version {1} of subject '{0}', which does not exist or is deleted; register it first"
    )]
    MissingReference(Subject, u32),
    #[error("invalid subject: {0}")]
    InvalidSubject(String),
    #[error("invalid version: {0}")]
    InvalidVersion(String),
    #[error("invalid schema: {0}")]
    InvalidSchema(String),
    /// The mode forbids the change, or an id or version belongs to another schema.
    #[error("{0}")]
    NotPermitted(String),
    #[error("context '{0}' still has subjects; delete them permanently first")]
    ContextNotEmpty(Arc<str>),
    #[error(
        "the registry would hold {bytes} bytes, registry.max.bytes is {max_bytes}; delete schemas permanently or \
         raise the limit"
    )]
    Full { bytes: u64, max_bytes: u64 },
    #[error("invalid mode: {0}")]
    InvalidMode(String),
}
