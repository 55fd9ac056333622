//! The version of commands, fields and rules that a cluster uses.

use serde::{Deserialize, Serialize};

/// The version that every node of the cluster supports, as agreed (`Command::SetMetadataVersion`). A cluster
/// starts with the first version. When all members run a build that supports a later one, Raft's leader
/// proposes it. From then on nodes of older builds stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MetadataVersion(pub u32);

impl MetadataVersion {
    /// Strandline 0.1 as first released.
    pub const V1: Self = Self(1);
    pub const V2: Self = Self(2);
    pub const V3: Self = Self(3);
    pub const V4: Self = Self(4);
    pub const V5: Self = Self(5);
    /// Transactions.
    pub const V6: Self = Self(6);
    /// Links to other clusters.
    pub const V7: Self = Self(7);
    /// Stored roles and losses of links, and further rules for transactions and schemas.
    pub const V8: Self = Self(8);
    /// Named listeners, and defaults of topics that change at run time.
    pub const V9: Self = Self(9);
    /// Share groups, settings of groups, and delayed records.
    pub const V10: Self = Self(10);
    /// Tiered storage.
    pub const V11: Self = Self(11);
    /// Elections that compare logs after a crash, and the repair of damaged ranges.
    pub const V12: Self = Self(12);
    /// Slow nodes, topic settings that act on writes, and further operations on queues and buckets.
    pub const V13: Self = Self(13);
    /// The newest version that this build supports.
    pub const LATEST: Self = Self::V13;
}

impl Default for MetadataVersion {
    fn default() -> Self {
        Self::V1
    }
}

impl std::fmt::Display for MetadataVersion {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}
