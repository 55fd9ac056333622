//! Proposals on their way from their callers to `proposals`.

use crate::change_kind::ChangeKind;
use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;
use strandline_metadata::{Command, Response};
use tokio::sync::oneshot;
use tokio::time::Instant;

/// Most proposals in the queue; further callers wait until there is space.
pub const QUEUE: usize = 4096;
/// Most bytes of one encoded proposal.
pub const MAX_PROPOSAL_BYTES: usize = 16 << 20;

/// Outcome of a proposal.
#[derive(Debug)]
pub enum Outcome {
    /// One response for each command.
    Applied(Vec<Response>),
    /// The commands are certainly in no log.
    NotProposed(String),
    /// The commands may have been applied, or may still be.
    Unknown(String),
}

/// Where and when a proposal is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dispatch {
    /// To the leader, without delay.
    AtOnce,
    /// Without delay, but never to another leader: another node has forwarded the commands, or they are only
    /// right while this node leads.
    OnlyHere,
    /// To the leader, together with others, for which it waits as `linger` describes.
    Linger(Duration),
    /// Offsets that another node has forwarded: never to another leader, and like a linger of zero.
    LingerHere,
}

/// Commands of one caller, which have a common outcome.
pub struct QueuedProposal {
    /// Concatenated encodings of the commands.
    pub commands: Bytes,
    pub count: u32,
    pub deadline: Instant,
    pub dispatch: Dispatch,
    pub state: Arc<ProposalState>,
    pub reply: oneshot::Sender<Outcome>,
}

impl QueuedProposal {
    pub fn is_only_here(&self) -> bool {
        matches!(self.dispatch, Dispatch::OnlyHere | Dispatch::LingerHere)
    }

    /// `None` if it must be sent without delay.
    pub fn linger(&self) -> Option<Duration> {
        match self.dispatch {
            Dispatch::Linger(linger) => Some(linger),
            Dispatch::LingerHere => Some(Duration::ZERO),
            Dispatch::AtOnce | Dispatch::OnlyHere => None,
        }
    }
}

/// State shared between the caller and the queue. It settles whether an attempt had been made when the
/// deadline passed.
#[derive(Default)]
pub struct ProposalState(AtomicU8);

impl ProposalState {
    pub const WAITING: u8 = 0;
    pub const TRYING: u8 = 1;
    pub const CANCELLED: u8 = 2;

    /// Changes the state from `from` to `to`; `false` if it was another one.
    pub fn change(&self, from: u8, to: u8) -> bool {
        self.0.compare_exchange(from, to, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }

    /// Cancels the proposal. Returns `true` if no attempt is or will be in progress.
    pub fn cancel(&self) -> bool {
        self.change(Self::WAITING, Self::CANCELLED)
    }
}

/// Checks commands forwarded by another node: every byte becomes part of the log on all nodes. Returns how
/// they are sent.
pub fn check_forwarded(count: u32, commands: &[u8]) -> Result<Dispatch, String> {
    if commands.len() > MAX_PROPOSAL_BYTES {
        return Err(format!("a proposal of {} bytes is too large", commands.len()));
    }
    let mut rest = commands;
    let mut dispatch = Dispatch::LingerHere;
    for _ in 0..count {
        let (command, behind) = Command::decode_prefix(rest).map_err(|e| e.to_string())?;
        if matches!(command, Command::Batch(_)) {
            return Err("batches cannot be nested".to_owned());
        }
        if ChangeKind::of_command(&command) != ChangeKind::Offsets {
            dispatch = Dispatch::OnlyHere;
        }
        rest = behind;
    }
    if count == 0 || !rest.is_empty() {
        return Err("the number of commands does not match".to_owned());
    }
    Ok(dispatch)
}

/// Encodes and concatenates `commands`.
pub fn encode_commands(commands: &[Command]) -> Bytes {
    match commands {
        [only] => only.encode().into(),
        _ => commands.iter().flat_map(Command::encode).collect::<Vec<u8>>().into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline_record::BrokerId;

    #[test]
    fn forwarded_bytes_that_are_not_exactly_the_announced_commands_are_refused() {
        let commands =
            [Command::AllocateProducerIds { count: 1 }, Command::UnregisterBroker { id: BrokerId(3) }];
        let bytes = encode_commands(&commands);
        assert_eq!(check_forwarded(2, &bytes), Ok(Dispatch::OnlyHere));
        assert!(check_forwarded(1, &bytes).is_err());
        assert!(check_forwarded(3, &bytes).is_err());
        assert!(check_forwarded(0, &[]).is_err());
        assert!(check_forwarded(2, &bytes[..bytes.len() - 1]).is_err());
        assert!(check_forwarded(1, &Command::Batch(commands.to_vec()).encode()).is_err());
    }
}
