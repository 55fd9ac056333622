//! The response to a command, and small types within commands.

use crate::image::Partition;
use crate::rejection::Rejection;
use crate::transactions::TransactionReply;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use strandline_record::{BrokerEpoch, BrokerId, Generation, TopicId};

/// Position of a proposal relative to others. A proposal can stay in the queue or the log of an isolated
/// node, and be agreed on after its client has given up and continued through another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProposalOrder {
    /// Identifies one run of one node.
    pub proposer: u64,
    /// Number of the proposal within that run.
    pub sequence: u64,
    /// Raft index of the proposer's image.
    pub seen: u64,
}

/// The member that commits offsets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitMember {
    /// The member epoch in a group of the consumer protocol.
    pub generation: Generation,
    pub member_id: Arc<str>,
}

/// Kind of leader election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Election {
    /// Moves leadership to the first replica of the list, if it is in the ISR and unfenced.
    Preferred,
    /// Only if the topic sets `unclean.leader.election.enable` and no member of the ISR or the ELR is alive.
    Unclean,
    /// Moves leadership to this replica, if it is in the ISR and unfenced (used at shutdown and while
    /// draining).
    To(BrokerId),
}

/// Response of `apply` to one command. Equal commands on equal states give equal responses on every node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Response {
    Done,
    Registered { epoch: BrokerEpoch },
    Partition(Partition),
    TopicCreated { id: TopicId },
    ProducerIds { first: i64, count: u32 },
    Generation(Generation),
    Batch(Vec<Response>),
    Rejected(Rejection),
    SchemaRegistered { id: u32, version: u32 },
    SchemasDeleted(Vec<u32>),
    Transaction(TransactionReply),
    SharesSaved(Vec<bool>),
}
