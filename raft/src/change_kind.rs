//! Kinds of log entries. Offsets and transactions change thousands of times a second, and few tasks or nodes wait for
//! such a change.

use strandline_metadata::{Command, Delta};

/// The part of the metadata that an entry changes. Each kind includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ChangeKind {
    /// Committed offsets, and the progress of share groups.
    Offsets,
    /// The state of transactional ids.
    Transactions,
    /// The markers that partitions must write, and additional offsets, which count for the share of their owner.
    Markers,
    /// Anything else.
    Cluster,
}

impl ChangeKind {
    /// The least that a command changes. [`ChangeKind::of_delta`] may show more. A delta alone does not tell, because
    /// some fields of the image have no key in it.
    pub fn of_command(command: &Command) -> Self {
        match command {
            Command::Batch(commands) => commands.iter().map(Self::of_command).max().unwrap_or(Self::Cluster),
            Command::Ordered { command, .. } => Self::of_command(command),
            Command::CommitOffsets { .. } => Self::Offsets,
            // Members wait for the first progress in a partition.
            Command::SaveShareProgress { saves, .. } if saves.iter().all(|save| save.expected.is_some()) => {
                Self::Offsets
            }
            Command::AddToTransaction { .. }
            | Command::AddTransactionOffsets { .. }
            | Command::EndTransaction { .. }
            | Command::MarkersWritten { .. } => Self::Transactions,
            _ => Self::Cluster,
        }
    }

    /// The least that has changed if this is the delta.
    pub fn of_delta(delta: &Delta) -> Self {
        let ids = delta.transactions.ids.len();
        let closing = delta.transactions.closing.len();
        let frequent = delta.offsets.key_count() + delta.progress.len() + ids + closing;
        let has_flag = delta.full || delta.quotas || delta.acls || delta.node_configs || delta.tiers;
        if has_flag || delta.key_count() > frequent {
            Self::Cluster
        } else if closing > 0 || delta.offsets.has_additions {
            Self::Markers
        } else if ids > 0 {
            Self::Transactions
        } else {
            Self::Offsets
        }
    }
}
