//! Reasons for which a link refuses a command or a write.

use super::LinkState;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Reason why a command about links, or a write to a linked topic, had no effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum LinkRejection {
    /// A write to a topic that is copying. A retry fails again.
    #[error(
        "topic '{topic}' is a read-only copy that link '{link}' keeps; write to the other cluster, or open the topic \
         with `strandline migrate cutover` or `strandline mirror switch`"
    )]
    CopiedTopic { topic: Arc<str>, link: Arc<str> },
    /// A write to a topic that is closing or returning. A retry may succeed.
    #[error(
        "topic '{topic}' is {state}: link '{link}' is changing its direction; nothing was written, try again"
    )]
    Switching { topic: Arc<str>, link: Arc<str>, state: LinkState },
    #[error("there is no link '{0}'")]
    UnknownLink(Arc<str>),
    #[error("link '{0}' leads to that cluster already")]
    ClusterLinked(Arc<str>),
    #[error("link '{0}' leads to another cluster, or is of another kind; choose another name")]
    OtherCluster(Arc<str>),
    #[error("{topics} topics still belong to link '{link}'")]
    HasTopics { link: Arc<str>, topics: u64 },
    #[error("topic '{topic}' belongs to link '{link}'")]
    OtherLink { topic: Arc<str>, link: Arc<str> },
    #[error("topic '{0}' is not being copied from another cluster")]
    NotCopied(Arc<str>),
    #[error("topic '{topic}' is {from} and cannot become {to}")]
    WrongState { topic: Arc<str>, from: LinkState, to: LinkState },
    /// A topic cannot begin to pull while a marker may still be appended to it. Making it returning aborts its
    /// transactions, and their markers follow within moments.
    #[error("topic '{0}' has transactions that have not ended; try again")]
    TransactionsOpen(Arc<str>),
    #[error("group '{0}' runs on this cluster, so its offsets are not copied")]
    GroupRunsHere(Arc<str>),
}
