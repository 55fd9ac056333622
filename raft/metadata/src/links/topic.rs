//! A topic's state in a link, and cuts of its partitions.

use super::{Link, LinkRejection};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use strandline_record::{LeaderEpoch, Offset, PartitionId, TopicId};
use uuid::Uuid;

/// Most skipped batches of one topic.
pub const MAX_SKIPPED: usize = 1000;
/// Longest text of [`TopicMark::Stopped`], in bytes.
pub const MAX_MARK_BYTES: usize = 1024;

/// The direction of a linked topic.
///
/// ```text
///   Copying ⇄ Closing ──► Open ⇄ Returning ──► Copying
///   Copying ──► Open (promote)      Open ──► Copying (rejoin)
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum LinkState {
    /// Records come from the remote cluster. Clients' writes are refused.
    Copying,
    /// Records come from the remote cluster until the ends match. Clients' writes wait.
    Closing,
    /// Clients write to this cluster.
    Open,
    /// The other side catches up. Clients' writes wait.
    Returning,
}

/// A topic that belongs to a link. It has the same name on both sides.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkedTopic {
    /// Name of the link.
    pub link: Arc<str>,
    /// The topic's remote id; `None` if it is not known (brokers before Kafka 2.8 have no ids).
    pub remote_id: Option<Uuid>,
    pub state: LinkState,
    /// Unix time at which the topic got this state, for display.
    pub state_since_ms: i64,
    /// Unix time before which records are not copied. A compacted topic gets none, nor does one created locally.
    pub since_ms: Option<i64>,
    /// Offsets whose batches become fillers, by an operator's order. At most [`MAX_SKIPPED`].
    pub skipped: BTreeSet<(PartitionId, Offset)>,
    pub mark: Option<TopicMark>,
    /// The log ends, by partition number, on which both sides agreed when the topic last opened. Later partitions
    /// have no entry, and neither has a topic that was never copied.
    pub opened_at: Vec<Offset>,
    /// In a mirror that pulls after a planned switch: the log ends, by partition number, at which the other side opened.
    /// It had the same records below them.
    pub handed_over_at: Vec<Offset>,
    /// A promotion has opened the topic, and neither side has been seen to copy it since.
    pub is_promoted: bool,
    /// The remote offset below which the records of other writers have been added locally (`migrate strays`).
    pub strays_added: BTreeMap<PartitionId, Offset>,
    /// False after `cutover --no-way-back`.
    pub way_back: bool,
    /// Raft index of the last change, or of the last rewind of a partition. The machine sets it.
    pub changed: u64,
}

/// A condition of a linked topic that needs an operator.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TopicMark {
    /// The topic was deleted remotely. Its local records stay.
    Deleted,
    /// The remote topic has another id, or fewer partitions: it was deleted and created again.
    Recreated,
    /// The copy was further behind than `delete.retention.ms`, so deleted keys may still have values locally. Copying
    /// goes on.
    StaleKeys,
    /// Another reason to stop, in at most [`MAX_MARK_BYTES`] bytes.
    Stopped(Arc<str>),
}

/// One topic's part of `Command::SetLinkTopics`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkTopicChange {
    pub topic: TopicId,
    /// `None` takes the topic out of its link: it is an ordinary topic from then on.
    pub next: Option<LinkedTopic>,
    /// If the change rests on log ends: the leader epochs, by partition number, in which they were read. The command
    /// is rejected if the topic has other partitions or epochs by now. Empty: no such condition.
    pub leader_epochs: Vec<LeaderEpoch>,
}

/// An agreed cut of a partition's log. A leader whose log has no record of `leader_epoch` or a later one cuts the log
/// before it serves. The entry stays until `Command::EndRewind`, also if the topic leaves its link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rewind {
    /// The epoch that began with the rewind.
    pub leader_epoch: LeaderEpoch,
    /// The first offset that is removed.
    pub offset: Offset,
}

impl LinkState {
    pub const ALL: [Self; 4] = [Self::Copying, Self::Closing, Self::Open, Self::Returning];

    /// Whether records come from the remote cluster.
    pub fn pulls(self) -> bool {
        matches!(self, Self::Copying | Self::Closing)
    }

    /// Whether the topic is changing its direction.
    pub fn is_turning(self) -> bool {
        matches!(self, Self::Closing | Self::Returning)
    }

    /// Whether a topic in this state may get the state `next`.
    pub fn may_become(self, next: Self) -> bool {
        match next {
            Self::Copying | Self::Open => true,
            Self::Closing => self.pulls(),
            Self::Returning => !self.pulls(),
        }
    }

    /// The response to a write in this state, which is not `Open`.
    pub fn refusal(self, topic: Arc<str>, link: Arc<str>) -> LinkRejection {
        match self {
            Self::Copying => LinkRejection::CopiedTopic { topic, link },
            state => LinkRejection::Switching { topic, link, state },
        }
    }

    /// The name in messages and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Copying => "copying",
            Self::Closing => "closing",
            Self::Open => "open",
            Self::Returning => "returning",
        }
    }
}

impl std::fmt::Display for LinkState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name())
    }
}

impl LinkedTopic {
    /// A topic that joins the link in this state.
    pub fn new(link: &Link, remote_id: Option<Uuid>, state: LinkState, wall_ms: i64) -> Self {
        Self {
            link: link.name.clone(),
            remote_id,
            state,
            state_since_ms: wall_ms,
            since_ms: link.since_ms.filter(|_| state.pulls()),
            skipped: BTreeSet::new(),
            mark: None,
            opened_at: Vec::new(),
            handed_over_at: Vec::new(),
            is_promoted: false,
            strays_added: BTreeMap::new(),
            way_back: true,
            changed: 0,
        }
    }

    /// The same topic in another state.
    pub fn in_state(&self, state: LinkState, wall_ms: i64) -> Self {
        Self { state, state_since_ms: wall_ms, ..self.clone() }
    }

    /// Whether a mark forbids copying, in either direction.
    pub fn is_stopped(&self) -> bool {
        self.mark.as_ref().is_some_and(|mark| *mark != TopicMark::StaleKeys)
    }
}

impl std::fmt::Display for TopicMark {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            TopicMark::Deleted => "the topic was deleted on the other cluster",
            TopicMark::Recreated => "the topic was deleted and created again on the other cluster",
            TopicMark::StaleKeys => {
                "the copy was further behind than delete.retention.ms, so deleted keys may still have values here"
            }
            TopicMark::Stopped(reason) => reason,
        })
    }
}

impl LinkTopicChange {
    /// A change that does not rest on log ends.
    pub fn new(topic: TopicId, next: Option<LinkedTopic>) -> Self {
        Self { topic, next, leader_epochs: Vec::new() }
    }
}
