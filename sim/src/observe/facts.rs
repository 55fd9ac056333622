//! Metadata that a backup must keep.

pub type Facts = std::collections::BTreeMap<String, String>;
