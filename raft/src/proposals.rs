//! Combines many small proposals into few log entries. One proposal of this node is in flight at a time;
//! those that arrive meanwhile form the next one, as a single `Command::Batch`. A follower forwards its batch
//! to the leader, where it is merged with the leader's own proposals.
//!
//! ```text
//!   propose ──► queue ──► batch ──► leader: client_write ──► responses
//!                 ▲         └─────► follower: forwarding ───► the leader's queue
//!                 └── certainly not proposed: retried until each proposal's deadline
//! ```
//! Invariant: a command is retried only if its earlier attempt certainly left nothing in any log. If that is
//! not known, the proposer gets an unknown outcome.

use crate::forwarding::{Forwarding, Leader};
use crate::handle::Inner;
use crate::leadership::hand_over_if_delayed;
use crate::linger::Linger;
use crate::network::was_not_sent;
use crate::proposal_queue::{Dispatch, Outcome, ProposalState, QUEUE, QueuedProposal};
use crate::proto::{self, proposal_reply};
use crate::types::Proposal;
use bytes::{Bytes, BytesMut};
use openraft::errors::{ClientWriteError, RaftError};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use strandline_metadata::{Command, Response};
use tokio::sync::mpsc;
use tokio::time::Instant;

/// Most commands in a batch, unless a single proposal has more.
pub const BATCH_COMMANDS: u32 = 1024;
const BATCH_BYTES: usize = 512 << 10;
/// An attempt is abandoned, with an unknown outcome, after this time. It may wait behind another slow commit.
const ATTEMPT_DEADLINE: Duration = Duration::from_secs(10);
/// Time for the response of a leader that was replaced. A connection attempt fails within it, with a known outcome.
const LAST_RESPONSE: Duration = Duration::from_secs(1);
/// Pause before the next attempt, unless leadership changes earlier.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Builds one log entry from encoded commands, with the same bytes as an encoded `Command::Batch` of them.
fn entry(count: u32, parts: &[&Bytes]) -> Proposal {
    if count == 1 {
        return Proposal(parts[0].clone());
    }
    let mut empty = Command::Batch(Vec::new()).encode();
    assert_eq!(empty.pop(), Some(0), "an empty list ends with its length, 0");
    let mut bytes = BytesMut::with_capacity(empty.len() + 5 + parts.iter().map(|p| p.len()).sum::<usize>());
    bytes.extend_from_slice(&empty);
    bytes.extend_from_slice(&postcard::to_vec(&count).expect("a number can be encoded"));
    parts.iter().for_each(|part| bytes.extend_from_slice(part));
    Proposal(bytes.freeze())
}

/// Runs until the node stops.
pub async fn run(inner: Arc<Inner>, mut incoming: mpsc::Receiver<QueuedProposal>) {
    let mut waiting: VecDeque<QueuedProposal> = VecDeque::new();
    let mut leadership = inner.leadership.clone();
    let mut forwarding = Forwarding::default();
    let mut linger = Linger::new();
    loop {
        if waiting.is_empty() {
            match incoming.recv().await {
                Some(queued) => waiting.push_back(queued),
                None => return,
            }
        }
        let has_lingered = linger.collect(&mut waiting, &mut incoming).await;
        receive_queued(&mut waiting, &mut incoming);
        leadership.borrow_and_update();
        let mut batch = take_batch(&mut waiting, has_lingered);
        if !inner.is_leader() {
            // Forwarding again could go round in circles: the node that forwarded the commands looks for the
            // leader again.
            batch = refuse_unforwardable(batch, "this node is not the leader");
        }
        if batch.is_empty() {
            continue;
        }
        match attempt(&inner, &mut forwarding, &batch).await {
            Outcome::Applied(responses) => {
                receive_queued(&mut waiting, &mut incoming);
                linger.note_applied(&batch, &waiting);
                respond(batch, responses);
            }
            Outcome::Unknown(why) => {
                for queued in batch {
                    let _ = queued.reply.send(Outcome::Unknown(why.clone()));
                }
            }
            Outcome::NotProposed(why) => {
                tracing::debug!(why, commands = batch.len(), "proposals are waiting for a leader");
                let retried = refuse_unforwardable(batch, &why);
                put_back(retried, &mut waiting);
                tokio::select! {
                    biased;
                    changed = leadership.changed() => if changed.is_err() { return },
                    () = tokio::time::sleep(RETRY_PAUSE) => {}
                }
            }
        }
    }
}

/// Moves the proposals that have arrived to `waiting`, as far as it has room.
fn receive_queued(waiting: &mut VecDeque<QueuedProposal>, incoming: &mut mpsc::Receiver<QueuedProposal>) {
    while waiting.len() < QUEUE {
        let Ok(queued) = incoming.try_recv() else { break };
        waiting.push_back(queued);
    }
}

/// Gives each proposer the responses to its own commands.
fn respond(batch: Vec<QueuedProposal>, responses: Vec<Response>) {
    let mut responses = responses.into_iter();
    for queued in batch {
        let own = responses.by_ref().take(queued.count as usize).collect();
        let _ = queued.reply.send(Outcome::Applied(own));
    }
}

/// Refuses the proposals that only this node may append, and returns the others.
fn refuse_unforwardable(batch: Vec<QueuedProposal>, why: &str) -> Vec<QueuedProposal> {
    let (only_here, others) = batch.into_iter().partition(QueuedProposal::is_only_here);
    refuse_all(only_here, why);
    others
}

/// Returns proposals to the front of the queue, in their order. They do not linger again.
fn put_back(batch: Vec<QueuedProposal>, waiting: &mut VecDeque<QueuedProposal>) {
    for mut queued in batch.into_iter().rev() {
        queued.dispatch = Dispatch::AtOnce;
        queued.state.change(ProposalState::TRYING, ProposalState::WAITING);
        waiting.push_front(queued);
    }
}

fn refuse_all(queued: Vec<QueuedProposal>, why: &str) {
    for queued in queued {
        let _ = queued.reply.send(Outcome::NotProposed(why.to_owned()));
    }
}

/// Takes the next proposals within the limits, but at least one. Drops those that are no longer awaited, unless
/// they have lingered: a client may disconnect right after it has sent its last commit.
fn take_batch(waiting: &mut VecDeque<QueuedProposal>, has_lingered: bool) -> Vec<QueuedProposal> {
    let now = Instant::now();
    let mut batch: Vec<QueuedProposal> = Vec::new();
    let mut commands = 0;
    let mut bytes = 0;
    while let Some(next) = waiting.front() {
        let full = commands + next.count > BATCH_COMMANDS || bytes + next.commands.len() > BATCH_BYTES;
        if full && !batch.is_empty() {
            break;
        }
        let next = waiting.pop_front().expect("just seen");
        let outlives_caller = has_lingered && next.linger().is_some();
        if next.deadline <= now || (next.reply.is_closed() && !outlives_caller) {
            if next.state.cancel() {
                let _ = next.reply.send(Outcome::NotProposed("the deadline passed".to_owned()));
            }
            continue;
        }
        if next.state.change(ProposalState::WAITING, ProposalState::TRYING) {
            commands += next.count;
            bytes += next.commands.len();
            batch.push(next);
        }
    }
    batch
}

async fn attempt(inner: &Arc<Inner>, forwarding: &mut Forwarding, batch: &[QueuedProposal]) -> Outcome {
    let latest = batch.iter().map(|q| q.deadline).max().expect("a batch is not empty");
    let deadline = latest.min(Instant::now() + ATTEMPT_DEADLINE);
    let count = batch.iter().map(|q| q.count).sum();
    let parts: Vec<&Bytes> = batch.iter().map(|q| &q.commands).collect();
    let attempt = async {
        match inner.leader() {
            None => Outcome::NotProposed("there is no leader".to_owned()),
            Some((leader, _)) if leader == inner.id => write(inner, count, entry(count, &parts)).await,
            // The leadership has just changed.
            Some(_) if batch.iter().any(QueuedProposal::is_only_here) => {
                Outcome::NotProposed("this node is not the leader".to_owned())
            }
            Some((leader, term)) => match inner.address(leader) {
                None => Outcome::NotProposed(format!("the address of leader {leader} is not known yet")),
                Some(address) => {
                    let commands = match parts[..] {
                        [only] => only.clone(),
                        _ => Bytes::from(parts.iter().map(|part| &part[..]).collect::<Vec<&[u8]>>().concat()),
                    };
                    let to = Leader { id: leader, term, address };
                    tokio::select! {
                        biased;
                        outcome = forward(inner, forwarding, to, count, commands) => outcome,
                        () = replaced(inner, leader) => {
                            Outcome::Unknown(format!("leader {leader} was replaced before it responded"))
                        }
                    }
                }
            },
        }
    };
    tokio::time::timeout_at(deadline, attempt)
        .await
        .unwrap_or_else(|_| Outcome::Unknown("no response within the deadline".to_owned()))
}

/// Completes once another node than `leader` leads, and `leader` has had time to respond. If it is frozen or cut off, it
/// would otherwise hold up all proposals of this node, including those that fence it.
async fn replaced(inner: &Inner, leader: u64) {
    let mut leadership = inner.leadership.clone();
    drop(leadership.wait_for(|now| now.leader.is_some_and(|id| id != leader)).await);
    tokio::time::sleep(LAST_RESPONSE).await;
}

async fn write(inner: &Arc<Inner>, count: u32, proposal: Proposal) -> Outcome {
    inner.await_first_majority().await;
    if hand_over_if_delayed(inner).await || !inner.is_leader() {
        return Outcome::NotProposed("this node has handed its leadership over".to_owned());
    }
    if inner.misses_majority() {
        return Outcome::NotProposed("the leader gets no response from a majority of the voters".to_owned());
    }
    if let Err(why) = inner.log.check_queue() {
        return Outcome::NotProposed(why);
    }
    match inner.raft.client_write(proposal).await {
        Ok(written) => match written.data {
            Response::Batch(responses) if count > 1 => Outcome::Applied(responses),
            response => Outcome::Applied(vec![response]),
        },
        Err(RaftError::APIError(error @ ClientWriteError::LogEntryDiscarded(_))) => {
            Outcome::Unknown(error.to_string())
        }
        Err(RaftError::APIError(error)) => Outcome::NotProposed(error.to_string()),
        Err(RaftError::Fatal(fatal)) => Outcome::Unknown(fatal.to_string()),
    }
}

async fn forward(
    inner: &Inner,
    forwarding: &mut Forwarding,
    leader: Leader,
    count: u32,
    commands: Bytes,
) -> Outcome {
    let request = proto::Proposal { from: inner.id, to: leader.id, count, commands };
    let reply = match forwarding.send(&inner.peers, leader, request).await {
        Ok(reply) => reply,
        Err(status) if was_not_sent(&status) || status.code() == tonic::Code::FailedPrecondition => {
            return Outcome::NotProposed(status.to_string());
        }
        Err(status) => return Outcome::Unknown(status.to_string()),
    };
    match reply.outcome() {
        proposal_reply::Outcome::Applied => match postcard::from_bytes::<Vec<Response>>(&reply.responses) {
            Ok(responses) if responses.len() == count as usize => Outcome::Applied(responses),
            Ok(_) => Outcome::Unknown("the leader's response has the wrong length".to_owned()),
            Err(error) => Outcome::Unknown(format!("the leader's response cannot be decoded: {error}")),
        },
        proposal_reply::Outcome::NotLeader => Outcome::NotProposed(reply.message),
        proposal_reply::Outcome::Unknown => Outcome::Unknown(reply.message),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline_record::BrokerId;

    #[test]
    fn an_entry_made_of_encoded_commands_is_the_encoding_of_their_batch() {
        for count in [1_u64, 2, 3, 127, 128, 300, 20_000] {
            let commands: Vec<Command> =
                (0..count).map(|id| Command::UnregisterBroker { id: BrokerId(id) }).collect();
            let encoded: Vec<Bytes> = commands.iter().map(|c| c.encode().into()).collect();
            let proposal = entry(count as u32, &encoded.iter().collect::<Vec<_>>());
            let expected = match &commands[..] {
                [one] => one.clone(),
                _ => Command::Batch(commands),
            };
            assert_eq!(Command::decode(&proposal.0).unwrap(), expected);
        }
    }
}
