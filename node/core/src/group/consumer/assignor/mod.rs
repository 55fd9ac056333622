//! Server-side assignors (KIP-848): pure functions that distribute partitions among members.
//!
//! Each assignor guarantees:
//! * every partition of a topic to which some member subscribes goes to exactly one of those members;
//! * every member has an entry in the result;
//! * the result depends only on the arguments.

mod range;
mod uniform;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use strandline_metadata::Partitions;
use strandline_record::TopicId;

/// The assignors, under Kafka's names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Assignor {
    /// `uniform`: balances over all topics together and moves few partitions.
    Uniform,
    /// `range`: assigns the same ranges of each topic to the same members, so that topics with equally many
    /// partitions are co-partitioned.
    Range,
}

/// Topics to assign, and the members that subscribe to them.
#[derive(Clone, Debug, Default)]
pub struct AssignmentInput {
    /// Number of partitions of each topic.
    pub topics: BTreeMap<TopicId, i32>,
    /// By member id.
    pub members: BTreeMap<Arc<str>, Assignee>,
}

/// A member as an assignor sees it.
#[derive(Clone, Debug, Default)]
pub struct Assignee {
    /// `group.instance.id` of a static member, which keeps its position when its member id changes.
    pub instance_id: Option<Arc<str>>,
    /// Subscribed topics, all contained in the input's `topics`. Members with equal subscriptions share the
    /// set.
    pub subscribed: Arc<BTreeSet<TopicId>>,
    /// The member's previous target assignment.
    pub previous: Partitions,
}

impl Assignor {
    pub const ALL: [Assignor; 2] = [Assignor::Uniform, Assignor::Range];

    pub fn name(self) -> &'static str {
        match self {
            Self::Uniform => "uniform",
            Self::Range => "range",
        }
    }

    pub fn by_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|assignor| assignor.name() == name)
    }

    /// Returns the partitions of each member.
    pub fn assign(self, input: &AssignmentInput) -> BTreeMap<Arc<str>, Partitions> {
        match self {
            Self::Uniform => uniform::assign(input),
            Self::Range => range::assign(input),
        }
    }
}

impl std::fmt::Display for Assignor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name())
    }
}
