//! Bodies of calls between nodes whose types openraft has changed since the first release. All releases send
//! the same bytes, so that they can form one cluster. The other bodies are openraft's own types; the tests
//! pin the bytes of all.

use crate::types::{AppendResult, LogId, TypeConfig, Vote};
use openraft::raft::{AppendEntriesRequest, AppendError, VoteRequest};
use serde::{Deserialize, Serialize};
use std::io;

/// A request for a vote or a pre-vote.
#[derive(Debug, Serialize, Deserialize)]
pub struct VoteCall {
    vote: Vote,
    last_log_id: Option<LogId>,
    /// Whether the candidate takes over from the leader of the preceding term, whose lease no longer counts.
    is_transfer: bool,
}

impl From<VoteRequest<TypeConfig>> for VoteCall {
    fn from(request: VoteRequest<TypeConfig>) -> Self {
        let VoteRequest { vote, last_log_id, leadership_transfer_from } = request;
        VoteCall { vote, last_log_id, is_transfer: leadership_transfer_from.is_some() }
    }
}

impl VoteCall {
    /// Converts the call for a voter that has the vote `own`. openraft ignores a lease only if the request
    /// names its holder. A term has at most one leader, so the preceding term identifies it.
    pub fn into_request(self, own: Option<Vote>) -> VoteRequest<TypeConfig> {
        let VoteCall { vote, last_log_id, is_transfer } = self;
        let preceding = vote.leader_id.term.checked_sub(1);
        let from = own.filter(|own| is_transfer && Some(own.leader_id.term) == preceding);
        VoteRequest { vote, last_log_id, leadership_transfer_from: from }
    }
}

/// The response to a single `Append` call.
#[derive(Debug, Serialize, Deserialize)]
pub enum AppendReply {
    Success,
    /// Keeps the numbers of the following variants; no release sends it.
    Reserved,
    Conflict,
    HigherVote(Vote),
}

impl From<AppendResult> for AppendReply {
    fn from(result: AppendResult) -> Self {
        match result {
            Ok(_) => AppendReply::Success,
            Err(AppendError::Conflict { .. }) => AppendReply::Conflict,
            Err(AppendError::HigherVote(vote)) => AppendReply::HigherVote(vote),
        }
    }
}

impl AppendReply {
    /// Completes the response with the log ids of its request.
    ///
    /// # Errors
    /// The request cannot have this response.
    pub fn into_result(self, request: &AppendEntriesRequest<TypeConfig>) -> io::Result<AppendResult> {
        match (self, request.prev_log_id) {
            (AppendReply::Success, _) => Ok(Ok(request.last_log_id())),
            (AppendReply::Conflict, Some(log_id)) => Ok(Err(AppendError::Conflict { log_id, hint: None })),
            (AppendReply::HigherVote(vote), _) => Ok(Err(AppendError::HigherVote(vote))),
            (reply, _) => Err(io::Error::other(format!("invalid response {reply:?} to {request}"))),
        }
    }
}

#[cfg(test)]
mod tests;
