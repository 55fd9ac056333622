//! Brokers that the controller has found slow. Such a broker keeps copying, but nothing waits for it where others can do
//! its work: it gives up leadership, the coordination of groups, and its place in the ISR.

use crate::image::Image;
use serde::{Deserialize, Serialize};
use std::fmt;
use strandline_record::BrokerId;

/// The part of a broker that delays the cluster. An earlier cause also shows as the later ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum SlowCause {
    Pauses,
    Disk,
    Network,
    Replication,
}

impl SlowCause {
    pub const ALL: [Self; 4] = [Self::Pauses, Self::Disk, Self::Network, Self::Replication];

    /// The name in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Pauses => "pauses",
            Self::Disk => "disk",
            Self::Network => "network",
            Self::Replication => "replication",
        }
    }
}

/// The measurement for which a broker counts as slow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Slowness {
    pub cause: SlowCause,
    pub delay_ms: u64,
}

impl fmt::Display for Slowness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ms = self.delay_ms;
        match self.cause {
            SlowCause::Pauses => write!(f, "its process pauses for {ms} ms at a time"),
            SlowCause::Disk => write!(f, "writes wait {ms} ms for its disk"),
            SlowCause::Network => write!(f, "its responses take {ms} ms over the network"),
            SlowCause::Replication => write!(f, "it acknowledges copied records {ms} ms late"),
        }
    }
}

/// The measure that the cluster takes because of a broker's delays. The first two variants are encoded like the
/// `Option<Slowness>` of version 13.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SlowState {
    /// None any more.
    Returned,
    /// Nothing waits for the broker where others can do its work.
    Marked(Slowness),
    /// The broker gives up only its leadership, because its disk is slow and it cannot be marked.
    Demoted(Slowness),
    /// The broker keeps its work, because the delays moved to another broker with it.
    Overloaded(Slowness),
}

/// A broker that is slow, or was so recently.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlowBroker {
    pub state: SlowState,
    /// Number of times that it became slow again soon after a return.
    pub relapses: u32,
    /// Raft index of the last change.
    pub changed_at: u64,
}

/// A step of [`Command::SetSlow`](crate::Command::SetSlow).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SlowChange {
    Mark(Slowness),
    Return,
    /// Forgets mark and relapses: the broker has been well for long, or an operator says that it is.
    Forget,
    /// Leads to [`SlowState::Demoted`].
    Demote(Slowness),
    /// Leads to [`SlowState::Overloaded`].
    Overload(Slowness),
}

impl Image {
    /// The reason why this broker is marked as slow, if it is.
    pub fn slowness(&self, id: BrokerId) -> Option<Slowness> {
        match self.slow.get(&id)?.state {
            SlowState::Marked(slowness) => Some(slowness),
            _ => None,
        }
    }

    /// The reason why this broker is marked or demoted, if it is.
    pub fn slowness_or_demotion(&self, id: BrokerId) -> Option<Slowness> {
        match self.slow.get(&id)?.state {
            SlowState::Marked(slowness) | SlowState::Demoted(slowness) => Some(slowness),
            SlowState::Returned | SlowState::Overloaded(_) => None,
        }
    }

    /// Whether other brokers lead in place of this one because of its delays.
    pub fn is_slow_or_demoted(&self, id: BrokerId) -> bool {
        self.slowness_or_demotion(id).is_some()
    }

    /// The delay that this broker's load causes on any broker, if it is overloaded.
    pub fn overload(&self, id: BrokerId) -> Option<Slowness> {
        match self.slow.get(&id)?.state {
            SlowState::Overloaded(slowness) => Some(slowness),
            _ => None,
        }
    }

    pub fn is_slow(&self, id: BrokerId) -> bool {
        self.slowness(id).is_some()
    }

    /// Whether the slow brokers would still be a minority of the unfenced ones with one more.
    pub fn may_mark_slow(&self) -> bool {
        let slow = self.unfenced_ids().filter(|id| self.is_slow(*id)).count();
        (slow + 1) * 2 < self.unfenced_ids().count()
    }

    pub(crate) fn unfenced_ids(&self) -> impl Iterator<Item = BrokerId> + '_ {
        self.brokers.values().filter(|broker| !broker.fenced).map(|broker| broker.id)
    }
}
