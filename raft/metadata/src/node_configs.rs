//! Configuration keys of nodes that were changed while the nodes run. They override a node's file, environment and flags
//! until they are removed. Which keys can be changed decides the node, not this table.

use crate::image::TopicConfigs;
use std::collections::BTreeMap;
use strandline_record::BrokerId;

/// Values by node; `None` applies to every node without its own value.
pub type NodeConfigs = BTreeMap<Option<BrokerId>, TopicConfigs>;

/// Most keys of one node.
pub const MAX_KEYS: usize = 64;
/// Longest key or value, in bytes.
pub const MAX_TEXT_BYTES: usize = 1024;
