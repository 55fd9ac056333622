//! The section `schemas`: subjects with their versions and settings, and the settings of contexts.
//!
//! A version is recognized by its content. Ids and numbers are the registry's own, so one file fits several clusters.

mod entries;
mod planner;
mod registry;

pub use entries::{DeclaredSubject, export, read, with_hidden_references};
pub use planner::{plan, prune};
pub use registry::Registry;

/// The settings of a subject or a context, under their names in the registry's HTTP API.
pub type ScopeConfig = serde_json::Map<String, serde_json::Value>;
