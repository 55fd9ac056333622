//! The operations behind `strandline cluster` and `strandline topic`, as the history records them.

use super::Tp;
use std::sync::Arc;
use std::time::Duration;

/// Time after which the operator's SDK gives up one operation.
pub const OPERATION_TIMEOUT: Duration = Duration::from_secs(4);

/// One call of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Invocation {
    pub command: Command,
    /// `--dry-run`. Only for commands that [have one](Command::has_dry_run).
    pub dry_run: bool,
    /// No state of the cluster allows it: it names an unknown node or topic, or an impossible value.
    pub is_wrong: bool,
}

impl From<Command> for Invocation {
    fn from(command: Command) -> Invocation {
        Invocation { command, dry_run: false, is_wrong: false }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    CreateTopic(TopicSpec),
    DeleteTopic {
        topic: Arc<str>,
    },
    AddPartitions {
        topic: Arc<str>,
        total: i32,
    },
    AlterTopic {
        topic: Arc<str>,
        key: &'static str,
        value: i64,
    },
    SetReplication {
        topic: Arc<str>,
        replicas: usize,
    },
    Reassign {
        topic: Arc<str>,
        partitions: Vec<i32>,
        to: Vec<u64>,
    },
    CancelReassignment {
        tp: Tp,
    },
    CancelMoves {
        topic: Option<Arc<str>>,
    },
    Rebalance,
    Elect {
        tp: Tp,
        to: Option<u64>,
    },
    ElectUnclean {
        tp: Tp,
    },
    /// Accepts the loss of all records of a partition without a running replica.
    ElectEmpty {
        tp: Tp,
    },
    Cordon {
        node: u64,
        cordoned: bool,
    },
    Drain {
        node: u64,
        leaders_only: bool,
    },
    Undrain {
        node: u64,
    },
    Replace {
        node: u64,
        with: Option<u64>,
    },
    Remove {
        node: u64,
    },
    TransferLeadership {
        to: Option<u64>,
    },
    Upgrade,
    AlterSetting {
        node: Option<u64>,
        key: &'static str,
        value: Option<i64>,
    },
    SuspendReplacement {
        node: Option<u64>,
        suspended: bool,
    },
    PauseBalancing,
    Query(Query),
    /// Writes a record with acks=all to each partition. The oracle does not follow these records.
    Write {
        topic: Arc<str>,
        partitions: i32,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicSpec {
    pub topic: Arc<str>,
    pub partitions: i32,
    /// `None`: `default.replication.factor`.
    pub replicas: Option<usize>,
    /// The topic may begin with fewer replicas if the cluster has too few nodes.
    pub may_grow: bool,
    /// The topic's own `min.insync.replicas`.
    pub min_insync: Option<usize>,
}

/// A command that only reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Query {
    Status,
    Doctor,
    Moves,
    Settings,
    Topics,
    Describe(Arc<str>),
    UncleanChoices(Tp),
    CanStop(u64),
    /// Succeeds if the drain of this node has ended, or if the cluster says why it waits.
    Drained(u64),
}

impl Command {
    pub fn has_dry_run(&self) -> bool {
        use Command::{CreateTopic, Drain, Rebalance, Replace, SetReplication, Upgrade};
        matches!(
            self,
            CreateTopic(_) | SetReplication { .. } | Rebalance | Drain { .. } | Replace { .. } | Upgrade
        )
    }

    /// Time within which the command must return, whatever faults occur.
    pub fn deadline(&self) -> Duration {
        use Command::{CancelReassignment, Query, Reassign, Remove, SuspendReplacement, Write};
        match self {
            // These take several operations, or ask one node after another.
            Reassign { .. }
            | CancelReassignment { .. }
            | Remove { .. }
            | SuspendReplacement { .. }
            | Query(_)
            | Write { .. } => Duration::from_secs(90),
            _ => OPERATION_TIMEOUT + Duration::from_secs(2),
        }
    }
}
