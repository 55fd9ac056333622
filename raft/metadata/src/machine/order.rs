//! Protection against late copies of commands. A proposal can stay in the queue or the log of an isolated
//! node, and be agreed on after its client has given up and continued through another node. Commands that
//! compare the state themselves are not affected. For the others, [`ProposalOrder`] tells which state their
//! proposer knew.

use super::access_order;
use crate::command::{Command, ProposalOrder, Rejection};
use crate::image::{CommitOrigin, Image};

/// Whether the commit was made after the proposal. Within one proposer the sequence number decides.
/// Otherwise the commit is newer if the proposer did not know of it when it took the request: a client uses
/// one coordinator at a time, so it made the commit after the request.
pub(super) fn is_newer(origin: &CommitOrigin, order: &ProposalOrder) -> bool {
    if origin.proposer == order.proposer {
        origin.sequence > order.sequence
    } else {
        origin.index > order.seen
    }
}

/// The origin of an offset that this proposal commits.
pub(super) fn origin(image: &Image, order: Option<&ProposalOrder>) -> CommitOrigin {
    order.map_or_else(CommitOrigin::default, |order| CommitOrigin {
        proposer: order.proposer,
        sequence: order.sequence,
        index: image.index,
    })
}

/// Rejects a command that would undo a newer change. `offsets` checks `CommitOffsets` for each partition, and
/// `access_order` the changes of users and rules.
pub(super) fn check(image: &Image, order: &ProposalOrder, command: &Command) -> Result<(), Rejection> {
    let newest = |origins: &mut dyn Iterator<Item = CommitOrigin>| {
        origins.filter(|origin| is_newer(origin, order)).map(|origin| origin.index).max()
    };
    let changed = match command {
        Command::UnfenceBroker { id, .. } => image.fenced_at.get(id).copied().filter(|at| *at > order.seen),
        Command::DeleteOffsets { group, partitions } => {
            newest(&mut partitions.iter().filter_map(|tp| Some(image.committed_offset(group, *tp)?.origin)))
        }
        Command::DeleteGroup { group } if image.share_groups.contains_key(group) => {
            image.progress.of_group(group).map(|(_, one)| one.reset).max().filter(|at| *at > order.seen)
        }
        Command::DeleteGroup { group } => {
            newest(&mut image.group_offsets(group).map(|(_, offset)| offset.origin))
        }
        _ => None,
    };
    match changed {
        Some(changed) => Err(Rejection::Outdated { seen: order.seen, changed }),
        None => access_order::check(image, order, command),
    }
}
